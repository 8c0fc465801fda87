//! What all archives have last reported, this server's included, and what follows for a majority of them.

use ordain_archive::{Claim, PeerArchive};
use ordain_types::{Incarnation, LocalTime, OrderNo, SERVERS_MAX, ServerId, ServerSet, Span, majority_of};
use ordain_wire::archive::{Custody, Health, Holding, Keeping, Report};

/// An older report does not count.
const CURRENT: Span = Span::secs(1);
/// For so long after a process was replaced, backlogs may still be freed on the word of its archive.
const SETTLING: Span = Span::millis(100);
/// A server that joins waits so long for a report before it concludes that no peer has an archive. Those without one
/// say nothing.
const LISTENING: Span = Span::millis(200);

/// Which reports know of all that was left to the archives of former members.
#[derive(Clone, Copy, Debug)]
enum Informed {
    /// None yet, since a member was replaced at this time.
    NotSince(LocalTime),
    /// Those that have seen so many entries.
    After(u64),
}

/// Where archived transactions can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Access {
    /// No server is known to have an archive.
    #[default]
    AllOff,
    Here,
    /// At another server, or here once the disk can be read.
    NotHere,
    /// Not here, and the peers have had no time yet to report theirs.
    Unheard,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Heard {
    pub(super) report: Report,
    /// `None` from a release without HOLDING.
    pub(super) holding: Option<Holding>,
    pub(super) incarnation: Incarnation,
    pub(super) at: LocalTime,
}

/// What an archive must have for a backlog or a cursor to rely on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reliance {
    /// All from this number on,
    pub(super) first: OrderNo,
    /// or only the transactions of the backlog with this code, which begins there.
    pub(super) backlog: Option<u64>,
    /// It must know the cursors after so many entries.
    pub(super) seen: u64,
}

#[derive(Debug)]
pub(super) struct Peers {
    me: ServerId,
    servers: usize,
    heard: [Option<Heard>; SERVERS_MAX],
    members: [Incarnation; SERVERS_MAX],
    informed: Informed,
    /// When the peers' archives have had time to report; `None` while this server is no member.
    listens_until: Option<LocalTime>,
    now: LocalTime,
    /// About the first number that cursors need, as far as this server's archive can tell.
    needed_from: OrderNo,
}

impl Peers {
    pub(super) fn new(me: ServerId, servers: usize) -> Self {
        Self {
            me,
            servers,
            heard: [None; SERVERS_MAX],
            members: Default::default(),
            informed: Informed::After(0),
            listens_until: None,
            now: LocalTime::default(),
            needed_from: OrderNo::default(),
        }
    }

    pub(super) const fn forget(&mut self) {
        self.heard = [None; SERVERS_MAX];
        self.listens_until = None;
        self.informed = Informed::NotSince(self.now);
    }

    #[inline]
    pub(super) const fn has_joined(&self) -> bool {
        self.listens_until.is_some()
    }

    /// A founder need not wait: nothing was archived before it was there.
    pub(super) const fn note_joined(&mut self, now: LocalTime, is_founder: bool) {
        let waits = !is_founder && self.servers > 1;
        self.listens_until = Some(if waits { now.plus(LISTENING) } else { self.now });
    }

    pub(super) fn note(&mut self, server: ServerId, heard: Heard) {
        self.heard[server.index()] = Some(heard);
    }

    /// Forgets what earlier processes of a server have said. This one may be on another host, or have no archive.
    pub(super) fn note_member(&mut self, server: ServerId, member: Incarnation) {
        if self.members[server.index()] != member {
            self.members[server.index()] = member;
            self.informed = Informed::NotSince(self.now);
        }
        let heard = &mut self.heard[server.index()];
        if member.get() != 0 && heard.is_some_and(|heard| heard.incarnation != member) {
            *heard = None;
        }
    }

    pub(super) fn note_own(&mut self, own: Heard, needed_from: OrderNo) {
        self.now = own.at;
        self.needed_from = needed_from;
        self.note(self.me, own);
    }

    pub(super) fn note_delivered(&mut self, entries: u64) {
        if matches!(self.informed, Informed::NotSince(at) if self.now.since(at) >= SETTLING) {
            self.informed = Informed::After(entries);
        }
    }

    fn current(&self, server: ServerId) -> Option<Heard> {
        self.heard[server.index()].filter(|heard| self.now.since(heard.at) < CURRENT)
    }

    fn those(&self, are: impl Fn(Report) -> bool) -> ServerSet {
        ServerSet::all(self.servers).filter(|server| self.current(server).is_some_and(|heard| are(heard.report)))
    }

    pub(super) const fn majority(&self) -> usize {
        majority_of(self.servers)
    }

    pub(super) fn is_majority(&self, is: impl Fn(Report) -> bool) -> bool {
        self.those(is).len() >= self.majority()
    }

    pub(super) fn readable(&self) -> ServerSet {
        self.those(|it| it.health.is_readable())
    }

    pub(super) fn working(&self) -> usize {
        self.those(|it| it.health == Health::Working).len()
    }

    pub(super) fn is_any_on(&self) -> bool {
        !self.those(|it| it.health != Health::Off).is_empty()
    }

    /// `is_archiving` is the ledger's word that a majority has had archives.
    pub(super) fn access(&self, is_archiving: bool) -> Access {
        if self.readable().contains(self.me) {
            Access::Here
        } else if self.heard.iter().flatten().any(|heard| heard.report.health != Health::Off) {
            // An old report counts here: a server that is silent still has its files.
            Access::NotHere
        } else if is_archiving && !self.is_majority(|it| it.health == Health::Off) {
            // This server has only just started.
            Access::NotHere
        } else if self.listens_until.is_none_or(|until| self.now < until) {
            Access::Unheard
        } else {
            Access::AllOff
        }
    }

    /// Whether a majority would keep up at a lower rate. For disks that have failed or stalled, nobody waits.
    pub(super) fn are_too_slow(&self) -> bool {
        self.is_majority(|it| it.health == Health::Working)
            && !self.is_majority(|it| it.health == Health::Working && !it.is_behind)
    }

    /// The last number up to which so many archives have synced what is relied on.
    pub(super) fn synced(&self, reliance: Reliance, archives: usize) -> Option<OrderNo> {
        let Reliance { first, backlog, seen } = reliance;
        let mut synced = [None; SERVERS_MAX];
        for server in self.readable() {
            let Some(Heard { report, .. }) = self.current(server) else { continue };
            let has_backlog = Some(report.backlog) == backlog && report.backfilled == first;
            if (report.from <= first || has_backlog) && first <= report.synced && report.seen >= seen {
                synced[server.index()] = Some(report.synced);
            }
        }
        synced.sort_unstable();
        synced[SERVERS_MAX - archives]
    }

    /// Whether a majority may have all from this number on, once the archives have synced and reported.
    pub(super) fn may_soon_have(&self, first: OrderNo) -> bool {
        let will_have = |report: Report| report.health == Health::Working && report.from <= first;
        let is_lacking =
            |report: Report| report.health == Health::Off || (report.health.is_readable() && !will_have(report));
        self.is_majority(will_have) || self.those(is_lacking).is_empty()
    }

    /// How safely the archives keep what cursors need, if they need anything.
    pub(super) fn custody(&self) -> Custody {
        let mut keepings = [Keeping::Unknown; SERVERS_MAX];
        for server in ServerSet::all(self.servers) {
            if let Some(heard) = self.current(server) {
                let is_informed = matches!(self.informed, Informed::After(entries) if heard.report.seen >= entries);
                keepings[server.index()] = match self.holding(heard).keeping {
                    // Cursors may need more by now, of which the replaced host had one of the copies.
                    Keeping::Whole if !is_informed => Keeping::Fetching,
                    keeping => keeping,
                };
            }
        }
        Custody::of(&keepings[..self.servers])
    }

    /// The other archives, for this one's thread.
    pub(super) fn archives(&self) -> [Option<PeerArchive>; SERVERS_MAX] {
        let mut archives = [None; SERVERS_MAX];
        for peer in ServerSet::all(self.servers).without(self.me) {
            archives[peer.index()] = Some(match self.current(peer) {
                Some(heard) if heard.report.health == Health::Off => PeerArchive::Off,
                Some(heard @ Heard { report, .. }) if report.health.is_readable() => PeerArchive::Readable(Claim {
                    oldest: report.oldest,
                    seen: report.seen,
                    holding: self.holding(heard),
                }),
                _ => PeerArchive::Silent,
            });
        }
        archives
    }

    /// What a server has sent, or else what its report suggests.
    fn holding(&self, heard: Heard) -> Holding {
        let report = heard.report;
        heard.holding.unwrap_or_else(|| Holding {
            keeping: self.keeping_of_older(report),
            // One of the two moves whenever it has filled its newest hole, or has got older transactions.
            revision: report.from.get().rotate_left(32) ^ report.oldest.get(),
            newest: if report.health == Health::Full { report.synced } else { OrderNo::new(u64::MAX) },
        })
    }

    /// A release without HOLDING is judged by how far back its archive reaches.
    fn keeping_of_older(&self, report: Report) -> Keeping {
        if report.health == Health::Off {
            return Keeping::Off;
        }
        if !report.health.is_readable() {
            return Keeping::Unknown;
        }
        let Some(own) = self.current(self.me).filter(|own| own.report.health.is_readable()) else {
            // There is nothing to compare it with.
            return if report.from == report.oldest { Keeping::Whole } else { Keeping::Unknown };
        };
        let own_keeping = own.holding.map_or(Keeping::Unknown, |holding| holding.keeping);
        let reaches_as_far = report.oldest <= self.needed_from.max(own.report.oldest)
            && report.from <= self.needed_from.max(own.report.from);
        let has_no_hole = report.health == Health::Working && report.from <= self.needed_from.max(report.oldest);
        match own_keeping {
            Keeping::Lost => Keeping::Lost,
            _ if !reaches_as_far => Keeping::Partial,
            // That this archive is too small says nothing against one that stores everything.
            _ if has_no_hole => Keeping::Whole,
            _ => own_keeping,
        }
    }
}
