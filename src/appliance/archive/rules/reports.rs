//! What all archives have last reported, this server's included, and what follows for a majority of them.

use ordain_types::{Incarnation, LocalTime, OrderNo, SERVERS_MAX, ServerId, ServerSet, Span, majority_of, mutate};
use ordain_wire::archive::{ArchiveRedundancy, Health, Holding, Keeping, Report};

use super::gone::SILENCE_TIMEOUT;
use super::held;
use crate::jobs::{Claim, PeerArchive};

/// An older report does not count.
const CURRENT: Span = Span::secs(1);

/// What a peer's envelopes say of archives. Of several peers, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Word {
    /// It knows of none. Or it is down, and the others speak for it.
    NoArchive,
    /// It takes part in the order, and was not heard yet.
    Awaited,
    /// It has one, or the report of one.
    Archive,
}

/// Where archived transactions can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// No server is known to have an archive.
    #[default]
    AllOff,
    Here,
    /// At another server, or here once the disk can be read.
    NotHere,
    /// Not here, and some peer has yet to say whether it has one.
    Unheard,
}

impl Access {
    /// An archive stores before the ledger knows of it, so only the word of the peers rules one out.
    #[must_use]
    #[inline]
    pub fn may_any_be_on(self) -> bool {
        mutate!(AwaitWordOfPeers if matches!(self, Self::Unheard) => return false);
        match self {
            Self::AllOff => false,
            Self::Here | Self::NotHere | Self::Unheard => true,
        }
    }
}

/// What a server has said of its archive, and when.
#[derive(Clone, Copy, Debug)]
pub struct Heard {
    pub report: Report,
    pub holding: Holding,
    pub incarnation: Incarnation,
    pub at: LocalTime,
}

/// How far one archive has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) report: Report,
    pub(super) is_writer: bool,
}

/// What an archive must have for a backlog or a cursor to rely on it.
#[derive(Clone, Copy, Debug)]
pub struct Reliance {
    /// All from this number on,
    pub first: OrderNo,
    /// or only the transactions of the backlog with this code, which begins there.
    pub backlog: Option<u64>,
    /// It must know the cursors after so many entries.
    pub seen: u64,
}

#[derive(Debug)]
pub struct Reports {
    me: ServerId,
    servers: usize,
    heard: [Option<Heard>; SERVERS_MAX],
    members: [Incarnation; SERVERS_MAX],
    writers: ServerSet,
    /// After so many entries, this server had delivered all that it has freed on the word of former members.
    settled: Option<u64>,
    /// `None` while this server is no member.
    joined_at: Option<LocalTime>,
    /// When the report of an archive was last forgotten, because its server has restarted.
    outdated_at: LocalTime,
    now: LocalTime,
    /// For how long a silent archive counts.
    silence_timeout: Span,
}

impl Reports {
    #[must_use]
    pub fn new(me: ServerId, servers: usize) -> Self {
        Self {
            me,
            servers,
            heard: [None; SERVERS_MAX],
            members: Default::default(),
            writers: ServerSet::all(servers),
            settled: None,
            joined_at: None,
            outdated_at: LocalTime::default(),
            now: LocalTime::default(),
            silence_timeout: SILENCE_TIMEOUT,
        }
    }

    /// Sets for how long a silent archive counts. A simulated schedule is shorter than the default.
    pub const fn set_silence_timeout(&mut self, silence_timeout: Span) {
        self.silence_timeout = silence_timeout;
    }

    pub const fn forget(&mut self) {
        self.heard = [None; SERVERS_MAX];
        self.joined_at = None;
        self.settled = None;
    }

    #[must_use]
    #[inline]
    pub const fn has_joined(&self) -> bool {
        self.joined_at.is_some()
    }

    pub const fn note_joined(&mut self, now: LocalTime) {
        assert!(!self.has_joined(), "the waits for the peers' reports begin only once");
        self.joined_at = Some(now);
    }

    pub const fn note(&mut self, server: ServerId, heard: Heard) {
        debug_assert!(server.index() < self.servers, "only the reports of this cluster's servers count");
        self.heard[server.index()] = Some(heard);
    }

    /// Forgets what earlier processes of a server have said. This one may be on another host, or have no archive.
    pub fn note_member(&mut self, server: ServerId, member: Incarnation) {
        if self.members[server.index()] != member {
            self.members[server.index()] = member;
            self.settled = None;
        }
        let Some(heard) = self.heard[server.index()] else { return };
        // Incarnation 0 means that no member is known, which outdates no report.
        if member.get() == 0 || heard.incarnation == member {
            return;
        }
        self.heard[server.index()] = None;
        if heard.report.health != Health::Off {
            self.outdated_at = self.now;
        }
    }

    /// Whether [`Self::note_member`] has been told of this member.
    #[must_use]
    pub fn knows_member(&self, server: ServerId, member: Incarnation) -> bool {
        self.members[server.index()] == member
    }

    pub const fn note_writers(&mut self, writers: ServerSet) {
        self.writers = writers;
    }

    pub const fn note_own(&mut self, own: Heard) {
        self.now = own.at;
        self.note(self.me, own);
    }

    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.settled.is_some()
    }

    pub const fn note_settled(&mut self, entries: u64) {
        // A count that grew with the order would never be reached by the archives that wait for it.
        assert!(!self.is_settled(), "a change of members is settled only once");
        self.settled = Some(entries);
    }

    /// [`Holding::members`] and [`Holding::settled`] of this server.
    #[must_use]
    pub fn settlement(&self) -> (u64, u64) {
        let members = self.members.iter().map(|member| member.get()).fold(0, u64::wrapping_add);
        self.settled.map_or((0, 0), |entries| (members, entries))
    }

    /// How many entries an archive must have seen to know of all that was left to the archives of former members.
    /// `None` while some server may still free a backlog on their word.
    fn informed_after(&self) -> Option<u64> {
        let mut entries = self.settled?;
        let (members, _) = self.settlement();
        for Heard { holding, .. } in ServerSet::all(self.servers).into_iter().filter_map(|server| self.current(server))
        {
            if holding.members != members {
                return None;
            }
            entries = entries.max(holding.settled);
        }
        Some(entries)
    }

    /// Whether an archive that has seen so many entries knows of all that.
    #[must_use]
    pub fn is_informed(&self, seen: u64) -> bool {
        self.informed_after().is_some_and(|entries| seen >= entries)
    }

    fn current(&self, server: ServerId) -> Option<Heard> {
        self.heard[server.index()].filter(|heard| self.now.since(heard.at) < CURRENT)
    }

    /// The most entries that an archive has lately reported to have seen.
    #[must_use]
    pub fn most_seen(&self) -> u64 {
        self.progress().map(|progress| progress.report.seen).max().unwrap_or(0)
    }

    fn matching(&self, is_wanted: impl Fn(Report) -> bool) -> ServerSet {
        ServerSet::all(self.servers).filter(|server| self.current(server).is_some_and(|heard| is_wanted(heard.report)))
    }

    #[must_use]
    pub const fn majority(&self) -> usize {
        majority_of(self.servers)
    }

    #[must_use]
    pub fn is_majority(&self, is_wanted: impl Fn(Report) -> bool) -> bool {
        self.matching(is_wanted).len() >= self.majority()
    }

    #[must_use]
    pub fn readable(&self) -> ServerSet {
        self.matching(|report| report.health.is_readable())
    }

    #[must_use]
    pub fn working(&self) -> usize {
        self.matching(|report| report.health == Health::Working).len()
    }

    #[must_use]
    pub fn is_any_on(&self) -> bool {
        !self.matching(|report| report.health != Health::Off).is_empty()
    }

    /// Whether any server has reported an archive. An old report counts: a server that is silent still has its files.
    #[must_use]
    pub fn knows_archive(&self) -> bool {
        let mut on = self.heard.iter().flatten().filter(|heard| heard.report.health != Health::Off);
        on.any(|heard| self.now.since(heard.at) < self.silence_timeout)
    }

    /// Where archived transactions can be read. `is_archiving` says that, by the ledger, a majority has had archives.
    /// `word` is what the peers' envelopes say, which counts only if neither reports nor the ledger tell of one.
    #[must_use]
    pub fn access(&self, is_archiving: bool, word: Word) -> Access {
        if self.readable().contains(self.me) {
            Access::Here
        } else if self.knows_archive() {
            Access::NotHere
        } else if is_archiving && !self.is_majority(|report| report.health == Health::Off) {
            // The ledger knows of archives, and no majority denies it. Their reports may be yet to come, as after a
            // start.
            Access::NotHere
        } else {
            self.access_without_report(word)
        }
    }

    /// Goes by the peers' envelopes while no report tells of an archive. Each word counts only for a while after
    /// this server has joined, or a server with an archive has restarted (S364). So a report which never comes does not
    /// hold up readers for ever.
    fn access_without_report(&self, word: Word) -> Access {
        let Some(joined_at) = self.joined_at else { return Access::Unheard };
        let waited = self.now.since(joined_at.max(self.outdated_at));
        mutate!(AwaitRestartedArchive => let waited = self.now.since(joined_at));
        match word {
            Word::Archive if waited < self.silence_timeout => Access::NotHere,
            Word::Awaited if waited < self.silence_timeout => Access::Unheard,
            _ => Access::AllOff,
        }
    }

    /// How far each archive has come whose report is current.
    pub(super) fn progress(&self) -> impl Iterator<Item = Progress> + Clone {
        let progress_of = |index| {
            let server = ServerId::from_index(index)?;
            let report = self.current(server)?.report;
            Some(Progress { report, is_writer: self.writers.contains(server) })
        };
        (0..self.servers).filter_map(progress_of)
    }

    /// The last number up to which so many archives have synced what is relied on.
    #[must_use]
    pub fn synced(&self, reliance: Reliance, archives: usize) -> Option<OrderNo> {
        assert!((1..=self.servers).contains(&archives), "a backlog relies on at least one archive, and at most all");
        let Reliance { first, backlog, seen } = reliance;
        let mut synced = [None; SERVERS_MAX];
        for server in self.readable() {
            let Some(Heard { report, .. }) = self.current(server) else { continue };
            // An archive counts if it has all from `first` on, or at least this backlog's part of that. It must also
            // have seen enough entries to know the cursors.
            let has_backlog = Some(report.backlog) == backlog && report.backfilled == first;
            if (report.from <= first || has_backlog) && first <= report.synced && report.seen >= seen {
                synced[server.index()] = Some(report.synced);
            }
        }
        // `None` sorts first, so counting from the end gives the highest number that so many archives have reached.
        synced.sort_unstable();
        synced[SERVERS_MAX - archives]
    }

    /// Whether a majority may have all from this number on, once the archives have synced and reported.
    #[must_use]
    pub fn may_soon_have(&self, first: OrderNo) -> bool {
        let will_have = |report: Report| report.health == Health::Working && report.from <= first;
        let is_lacking =
            |report: Report| report.health == Health::Off || (report.health.is_readable() && !will_have(report));
        // If no archive is known to lack the numbers, those that are silent or unreadable may still make a majority.
        self.is_majority(will_have) || self.matching(is_lacking).is_empty()
    }

    /// How safely the archives keep what cursors need, if they need anything.
    #[must_use]
    pub fn redundancy(&self) -> ArchiveRedundancy {
        let mut keepings = [Keeping::Unknown; SERVERS_MAX];
        for server in ServerSet::all(self.servers) {
            if let Some(heard) = self.current(server) {
                let is_informed = self.is_informed(heard.report.seen);
                keepings[server.index()] = match heard.holding.keeping {
                    // Cursors may need more by now, of which the replaced host had one of the copies.
                    Keeping::Whole if !is_informed => Keeping::Fetching,
                    keeping => keeping,
                };
            }
        }
        held::redundancy(&keepings[..self.servers])
    }

    /// The other archives, for this one's thread.
    #[must_use]
    pub fn archives(&self) -> [Option<PeerArchive>; SERVERS_MAX] {
        let mut archives = [None; SERVERS_MAX];
        for peer in ServerSet::all(self.servers).without(self.me) {
            archives[peer.index()] = Some(match self.current(peer) {
                Some(heard) if heard.report.health == Health::Off => PeerArchive::Off,
                Some(Heard { report, holding, .. }) if report.health.is_readable() => {
                    PeerArchive::Readable(Claim { oldest: report.oldest, seen: report.seen, holding })
                }
                _ => PeerArchive::Silent,
            });
        }
        archives
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Fix, Mutated};

    use super::*;

    fn server(index: usize) -> ServerId {
        ServerId::from_index(index).unwrap()
    }

    /// A report that says "whole", after so many entries.
    fn report(health: Health, second: u64, seen: u64, (members, settled): (u64, u64)) -> Heard {
        let zero = OrderNo::default();
        Heard {
            report: Report {
                health,
                is_behind: false,
                seen,
                oldest: zero,
                from: zero,
                synced: zero,
                backlog: 0,
                backfilled: zero,
            },
            holding: Holding { keeping: Keeping::Whole, revision: 0, newest: zero, members, settled },
            incarnation: Incarnation::default(),
            at: LocalTime::default().plus(Span::secs(second)),
        }
    }

    #[test]
    fn a_server_without_an_archive_says_gone_on_the_word_of_its_peers() {
        for (word, second, access) in [
            (Word::NoArchive, 0, Access::AllOff),
            (Word::Archive, 0, Access::NotHere),
            (Word::Archive, 599, Access::NotHere),
            (Word::Archive, 600, Access::AllOff),
            (Word::Awaited, 599, Access::Unheard),
            (Word::Awaited, 600, Access::AllOff),
        ] {
            let mut peers = Reports::new(server(0), 3);
            peers.note_own(report(Health::Off, second, 0, (0, 0)));
            assert_eq!(peers.access(false, word), Access::Unheard, "it is no member yet");
            peers.note_joined(LocalTime::default());
            assert_eq!(peers.access(false, word), access, "{word:?} after {second} s");
        }
    }

    #[test]
    fn a_server_rules_out_no_archive_before_the_word_of_its_peers() {
        let mut peers = Reports::new(server(0), 3);
        peers.note_joined(LocalTime::default());
        for (undone, may_be_on) in [(Mutated::new(Fix::AwaitWordOfPeers), false), (Mutated::NONE, true)] {
            Fix::undo(undone);
            assert_eq!(peers.access(false, Word::Awaited).may_any_be_on(), may_be_on);
        }
    }

    #[test]
    fn after_a_replacement_whole_counts_only_past_what_each_server_has_freed_before() {
        for (case, settlement, seen, redundancy) in [
            ("a peer still counts on the former member", (7, 10), 99, ArchiveRedundancy::Fetching),
            ("its entry is still in flight", (0, 0), 99, ArchiveRedundancy::Fetching),
            ("the archives have not seen that entry", (8, 60), 59, ArchiveRedundancy::Fetching),
            ("they have", (8, 60), 60, ArchiveRedundancy::Safe),
        ] {
            let mut peers = Reports::new(server(0), 3);
            peers.note_settled(10);
            peers.note_member(server(2), Incarnation::new(8));
            assert!(!peers.is_settled());
            peers.note_settled(50);
            let informed = report(Health::Working, 3_600, seen, peers.settlement());
            peers.note_own(informed);
            peers.note(server(2), informed);
            peers.note(server(1), report(Health::Working, 3_600, seen, settlement));
            assert_eq!(peers.redundancy(), redundancy, "{case}");
        }
    }
}
