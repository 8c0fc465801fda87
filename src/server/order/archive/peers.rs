//! What all archives have last reported, this server's included, and what follows for a majority of them.

use ordain_types::{LocalTime, OrderNo, SERVERS_MAX, ServerId, ServerSet, Span, majority_of};
use ordain_wire::archive::{Health, Report};

/// An older report does not count.
const CURRENT: Span = Span::secs(1);

#[derive(Debug)]
pub(crate) struct Peers {
    me: ServerId,
    servers: usize,
    reports: [Option<(Report, LocalTime)>; SERVERS_MAX],
}

impl Peers {
    pub(super) const fn new(me: ServerId, servers: usize) -> Self {
        Self { me, servers, reports: [None; SERVERS_MAX] }
    }

    pub(super) fn forget(&mut self) {
        self.reports = [None; SERVERS_MAX];
    }

    pub(super) fn note(&mut self, server: ServerId, report: Report, now: LocalTime) {
        self.reports[server.index()] = Some((report, now));
    }

    pub(super) fn note_own(&mut self, report: Report, now: LocalTime) {
        self.reports.iter_mut().for_each(|it| _ = it.take_if(|(_, at)| now.since(*at) >= CURRENT));
        self.note(self.me, report, now);
    }

    pub(super) fn of(&self, server: ServerId) -> Option<Report> {
        self.reports[server.index()].map(|(report, _)| report)
    }

    fn those(&self, are: impl Fn(Report) -> bool) -> ServerSet {
        ServerSet::all(self.servers).filter(|server| self.of(server).is_some_and(&are))
    }

    pub(super) fn is_majority(&self, is: impl Fn(Report) -> bool) -> bool {
        self.those(is).len() >= majority_of(self.servers)
    }

    /// The peers whose archives can be read.
    pub(super) fn readable(&self) -> ServerSet {
        self.those(|it| it.health.is_readable()).without(self.me)
    }

    pub(super) fn working(&self) -> usize {
        self.those(|it| it.health == Health::Working).len()
    }

    pub(super) fn is_any_on(&self) -> bool {
        !self.those(|it| it.health != Health::Off).is_empty()
    }

    pub(super) fn are_all_heard(&self) -> bool {
        self.those(|it| it.health != Health::Waiting).len() == self.servers
    }

    /// Whether all are heard, and none has synced more than this server.
    pub(super) fn has_newest(&self) -> bool {
        let own = self.of(self.me).map(|it| it.synced);
        self.those(|it| it.health == Health::Off || (it.health.is_readable() && Some(it.synced) <= own)).len()
            == self.servers
    }

    /// The oldest number that any peer has, and the oldest from which any has all.
    pub(super) fn reach(&self) -> [OrderNo; 2] {
        let all = self.readable().into_iter().filter_map(|peer| self.of(peer)).filter(|it| it.oldest.get() > 0);
        all.fold([OrderNo::new(u64::MAX); 2], |[oldest, from], it| [oldest.min(it.oldest), from.min(it.from)])
    }

    /// Whether no archive has anything older than this server's, and none is starting or broken.
    pub(super) fn has_oldest(&self) -> bool {
        let own = self.of(self.me).map(|it| it.oldest).filter(|it| it.get() > 0).unwrap_or(OrderNo::new(u64::MAX));
        own <= self.reach()[0] && self.those(|it| it.health != Health::Off && !it.health.is_readable()).is_empty()
    }

    /// Whether a majority would keep up at a lower rate. For disks that have failed or stalled, nobody waits.
    pub(super) fn are_too_slow(&self) -> bool {
        self.is_majority(|it| it.health == Health::Working)
            && !self.is_majority(|it| it.health == Health::Working && !it.is_behind)
    }

    /// The last number up to which a majority has synced all from `first` on, knowing the cursors after `seen` entries.
    /// Of a `backlog` that begins there, its own transactions are enough. With `one_is_enough`, a test has removed that rule.
    pub(super) fn synced(
        &self,
        first: OrderNo,
        (backlog, seen): (Option<u64>, u64),
        one_is_enough: bool,
    ) -> Option<OrderNo> {
        let has_first = |it: &Report| it.from <= first || (Some(it.backlog), it.backfilled) == (backlog, first);
        let counts = |it: &Report| it.health.is_readable() && has_first(it) && first <= it.synced && it.seen >= seen;
        let mut synced = self.reports.map(|it| it.map(|(report, _)| report).filter(counts).map(|it| it.synced));
        synced.sort_unstable();
        synced[SERVERS_MAX - if one_is_enough { 1 } else { majority_of(self.servers) }]
    }
}
