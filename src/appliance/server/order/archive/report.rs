//! Tells the peers and the operator how this server's archive stands, and takes what the peers say.
//!
//! **Terms.** A *report* says which order numbers an archive has, and how many entries it has `seen`. The *holding*
//! that goes with it has its *keeping*: how much it has of what cursors need.

use ordain_archive::rules::reports::{Heard, Word};
use ordain_protocol::replica::Replica;
use ordain_protocol::replica::{Now, Sender};
use ordain_types::{LocalTime, ServerId, Span, mutate};
use ordain_wire::archive::{ArchiveMessage, ArchiveRedundancy, Health, Holding, Keeping, Report};
use ordain_wire::peer::{PeerMessage, messages};

use super::due::Due;
use crate::order::Out;
use crate::order::Waiter;
use crate::order::archive::Archive;
use crate::order::archive::cache::Cache;

/// How often the thread and the peers are told how things stand, and how often at most.
pub(super) const REPORT_EVERY: Span = Span::millis(100);
pub(super) const POLL_EVERY: Span = Span::micros(500);
/// A thread that takes longer over an exchange is stalled.
const STALLED: Span = Span::secs(2);
/// A peer gets no report once no datagram has made the round trip for this long.
const OUT_OF_TOUCH: Span = Span::secs(1);

/// What is known of the archive's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Thread {
    Absent,
    /// It has sent no status for this ledger yet.
    Starting,
    Stalled,
    Running,
}

impl Archive {
    fn archive_thread(&self, out: &Out, now: LocalTime) -> Thread {
        // An overdue exchange is the thread's fault only while the thread has it. Otherwise the status is just too old.
        let is_overdue = now.since(self.exchanged_at) >= STALLED;
        if out.feed.is_none() {
            Thread::Absent
        } else if is_overdue && self.exchange.is_none() {
            Thread::Stalled
        } else if is_overdue || self.status.health == Health::Off {
            Thread::Starting
        } else {
            Thread::Running
        }
    }

    pub(super) fn archive_health(&self, out: &Out, now: LocalTime) -> Health {
        match self.archive_thread(out, now) {
            Thread::Absent => Health::Off,
            Thread::Starting | Thread::Stalled => Health::Waiting,
            Thread::Running => self.status.health,
        }
    }

    /// How much this server's archive has of the transactions that cursors need.
    fn archive_keeping(&self, replica: &Replica<Waiter>, out: &Out, now: LocalTime) -> Keeping {
        match self.archive_thread(out, now) {
            Thread::Absent => Keeping::Off,
            // The server may be on a new host, with an empty archive. `Fetching` keeps a rolling restart from stopping
            // the next server before the thread has found out.
            Thread::Starting => Keeping::Fetching,
            Thread::Stalled => Keeping::Unknown,
            Thread::Running if self.is_checking(replica.ledger().sequences_in_archives()) => Keeping::Fetching,
            Thread::Running => self.status.keeping,
        }
    }

    /// Brings what is known of all archives up to date. Returns this server's own report.
    pub(super) fn note_reports(&mut self, replica: &mut Replica<Waiter>, out: &Out, now: LocalTime) -> Heard {
        self.peers.note_member(replica.sender().server, self.incarnation);
        for peer in out.others {
            let incarnation = replica.configuration().and_then(|held| held.incarnation(peer)).unwrap_or_default();
            self.peers.note_member(peer, incarnation);
        }
        if let Some(configuration) = replica.configuration() {
            self.peers.note_writers(configuration.writers());
        }
        // R-HELD: a change of members is settled here once all commands are delivered by which this server, or a former
        // member, has freed backlogs.
        if !self.peers.is_settled() && replica.is_member() && replica.has_delivered_freeing() {
            self.peers.note_settled(replica.ledger().delivered());
        }
        // `whole_sequences` counts the sequences found without a gap, and the archive is whole once that is all of
        // them. The count begins again while the archive may not know all that was freed before a change of members.
        if self.whole_sequences > 0 && !self.peers.is_informed(self.status.seen) {
            self.whole_sequences = 0;
        }
        let own = self.own_report(replica, out, now);
        self.peers.note_own(own);
        replica.set_knows_archive(self.peers.knows_archive());
        own
    }

    /// Whether any peer has an archive, as far as the peers' ordinary datagrams show. That is known before their
    /// archives report. The answer that speaks most for an archive wins: `Archive`, `Awaited`, `NoArchive`.
    pub(super) fn peers_advertisement(replica: &Replica<Waiter>, out: &Out) -> Word {
        out.others.into_iter().map(|peer| Self::advertisement_of(replica, peer)).max().unwrap_or(Word::NoArchive)
    }

    /// Whether `peer` advertises an archive. If it has said neither yes nor no, the result says what to wait for.
    #[inline(always)]
    fn advertisement_of(replica: &Replica<Waiter>, peer: ServerId) -> Word {
        match replica.knows_archive(peer) {
            Some(true) => Word::Archive,
            Some(false) => Word::NoArchive,
            // The peer was not heard yet, but takes part in the order, so it should be heard soon.
            None if replica.configuration().is_some_and(|held| held.writers().contains(peer)) => Word::Awaited,
            // The peer is taken to be down. The others advertise its archive, if they have a report of it.
            None => Word::NoArchive,
        }
    }

    /// Builds this server's report and holding from the thread's last status.
    fn own_report(&self, replica: &Replica<Waiter>, out: &Out, now: LocalTime) -> Heard {
        let status = &self.status;
        let health = match self.archive_health(out, now) {
            // To a peer the two are the same: it stores nothing, and can be read.
            Health::Failed if status.is_readable => Health::Full,
            health => health,
        };
        let backfilled = self.backfill.done(status);
        let report = Report {
            health,
            is_behind: out.feed.as_ref().is_some_and(|feed| feed.is_behind(replica.ledger())),
            seen: status.seen,
            oldest: status.may_hold_from,
            from: status.from,
            synced: status.synced,
            // Without a finished backfill, both of these are 0.
            backlog: backfilled.map_or(0, |backlog| super::backfill::code(backlog.of)),
            backfilled: backfilled.map(|backlog| backlog.first).unwrap_or_default(),
        };
        let keeping = self.archive_keeping(replica, out, now);
        let (members, settled) = self.peers.settlement();
        let holding = Holding { keeping, revision: status.revision, newest: status.may_hold_through, members, settled };
        Heard { report, holding, incarnation: self.incarnation, at: now }
    }

    /// Sends the peers `own`: this archive's report of the numbers that it has, and its holding, which says whether
    /// those are all that cursors need. Returns when that is due next.
    pub(super) fn tell_peers(&mut self, replica: &Replica<Waiter>, out: &mut Out, own: Heard, slack: Span) -> Due {
        // The report was made in this poll.
        let now = own.at;
        let is_awaited =
            self.told.is_some_and(|told| Self::is_barrier_between(replica, told.report.seen, own.report.seen));
        let ledger = replica.ledger();
        let are_archives_in_use =
            self.peers.is_any_on() || ledger.is_archiving() || ledger.left_to_archives().is_some();
        if !are_archives_in_use {
            return Due::at(LocalTime::NEVER);
        }
        if let Some(told) = self.told {
            // `seen` changes with every entry, so it alone is news only behind a barrier.
            let has_news = Report { seen: own.report.seen, ..told.report } != own.report || told.holding != own.holding;
            let due = if has_news || is_awaited {
                Due::at(told.at.plus(POLL_EVERY))
            } else {
                Due::with_slack(told.at.plus(REPORT_EVERY), slack)
            };
            if now < due.from {
                return due;
            }
        }
        self.told = Some(own);
        if self.is_stuck(ledger.delivered(), now) {
            return Due::with_slack(now.plus(REPORT_EVERY), slack);
        }
        let messages = [ArchiveMessage::Report(own.report), ArchiveMessage::Holding(own.holding)];
        for peer in out.others.filter(|peer| Self::is_reported_to(replica, peer, now)) {
            Self::send_to_archive(replica, out, peer, &messages);
        }
        Due::with_slack(now.plus(REPORT_EVERY), slack)
    }

    /// Whether the peers have gone on, and this server has delivered nothing since. R-GONE: they wait until every archive
    /// that reports has seen their barrier. So this one falls silent, as it would if it knew that it is excluded.
    fn is_stuck(&mut self, delivered: u64, now: LocalTime) -> bool {
        let is_overtaken = self.peers.most_seen() > delivered;
        let earlier = self.overtaken.filter(|(_, entries)| *entries == delivered);
        self.overtaken = earlier.or(is_overtaken.then_some((now, delivered)));
        self.overtaken.is_some_and(|(since, _)| now.since(since) >= OUT_OF_TOUCH)
    }

    /// Whether a peer gets reports: it has lately heard this server. R-GONE: a peer waits without a limit
    /// for an archive that reports, so an archive that its fetches may not reach stays silent.
    fn is_reported_to(replica: &Replica<Waiter>, peer: ServerId, now: LocalTime) -> bool {
        now.since(replica.last_heard_by(peer)) < OUT_OF_TOUCH
    }

    /// Handles a peer's datagram for the archive.
    #[inline(never)]
    pub(in crate::order) fn archive_datagram(
        &mut self,
        replica: &Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        from: Sender,
        body: &[u8],
        received_at: LocalTime,
    ) {
        let peer = from.server;
        if !replica.is_member() || from.instance != replica.instance() || !out.others.contains(peer) {
            return;
        }
        let mut messages = messages(body).map_while(|message| match message {
            Ok(PeerMessage::Archive(message)) => Some(message),
            _ => None,
        });
        match (messages.next(), &mut out.feed) {
            (Some(ArchiveMessage::Report(report)), _) => {
                // A report always comes with its holding.
                let Some(ArchiveMessage::Holding(holding)) = messages.next() else { return };
                self.peers.note(peer, Heard { report, holding, incarnation: from.incarnation, at: received_at });
                let is_awaited = cache.suspicions.has_waiting();
                self.poll_soon(if is_awaited { Span::default() } else { replica.timer_slack(received_at) });
                return;
            }
            (Some(ArchiveMessage::Fetch(fetch)), _) => self.serving[peer.index()].note(fetch, received_at),
            (Some(ArchiveMessage::Fetched(fetched)), Some(feed)) => {
                self.fetcher.on_fetched(peer, &fetched, &mut feed.link, received_at);
            }
            _ => return,
        }
        self.poll_soon(Span::default());
    }

    /// How safely all archives keep what cursors need (R-HELD).
    pub(in crate::order) fn archive_redundancy(&self, replica: &Replica<Waiter>, out: &Out) -> ArchiveRedundancy {
        let are_needed = replica.ledger().left_to_archives().is_some();
        mutate!(AwaitWholeArchives => let are_needed = false);
        if !are_needed {
            return ArchiveRedundancy::Safe;
        }
        // The reports are brought up to date only now and then, so one may still be that of a replaced host.
        let member = |peer| replica.configuration().and_then(|held| held.incarnation(peer)).unwrap_or_default();
        let knows_members = out.others.into_iter().all(|peer| self.peers.knows_member(peer, member(peer)));
        mutate!(JudgePresentMembers => let knows_members = true);
        if knows_members { self.peers.redundancy() } else { ArchiveRedundancy::Fetching }
    }

    /// Sets the archive's metrics.
    pub(in crate::order) fn publish_archive(&self, replica: &Replica<Waiter>, out: &Out, cache: &mut Cache, now: Now) {
        let reads = cache.counters;
        let redundancy = self.archive_redundancy(replica, out);
        let status = &self.status;
        let metrics = &out.metrics;
        metrics.archive_state.set(self.archive_health(out, now.local) as u64);
        metrics.archive_keeping.set(self.archive_keeping(replica, out, now.local) as u64);
        metrics.archive_custody.set(redundancy as u64);
        metrics.archive_lacks_needed.set((redundancy == ArchiveRedundancy::Lost).into());
        metrics.archives_working.set(self.peers.working() as u64);
        metrics.archive_in_force.set(replica.ledger().is_archiving().into());
        metrics.archive_bytes.set(status.bytes);
        metrics.archive_needed_bytes.set(status.needed_bytes);
        metrics.archive_limit_bytes.set(status.limit_bytes);
        metrics.archive_oldest.set(status.oldest.get());
        metrics.archive_synced.set(status.synced.get());
        metrics.archive_reach_ns.set(if status.oldest.get() > 0 { now.clock.since(status.oldest_ts).get() } else { 0 });
        metrics.archive_missing.set(status.missing);
        let hole = status.hole.unwrap_or_default();
        metrics.archive_hole_first.set(hole.first);
        metrics.archive_hole_last.set(hole.last);
        metrics.archive_holes_missing.set(hole.total);
        metrics.archive_stall_ns.set(self.stall.lasted().get());
        metrics.archive_lost.set(status.lost);
        metrics.archive_unreadable.set(status.unreadable_files);
        metrics.archive_fetched.set(status.counters.fetched_transactions);
        metrics.archive_damaged.set(status.counters.damaged_files);
        metrics.archive_deleted_unasked.set(status.counters.unasked_deletions);
        metrics.archive_reads.set(reads.reads);
        metrics.archive_reads_refused.set(reads.refused_reads);
    }
}
