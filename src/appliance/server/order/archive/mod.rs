//! Connects the role `order` to the archive's thread, and to the archives of its peers.
//!
//! | file | does |
//! |---|---|
//! | `buffers`, `feed` | sizes the memory between the threads; passes the numbered transactions on |
//! | `cache`, `slot` | gives readers what the ledger no longer has; holds one chunk |
//! | `lookups` | finds the places of late retries |
//! | `report` | tells how this archive stands, and takes what the peers say |
//! | `confirm` | gets fresh reports before a reader hears that something is gone |
//! | `fetch`, `serve` | fills this archive's holes; those of the peers |
//! | `backlogs`, `backfill` | frees what a majority has archived (R-ARCHIVED); archives what only a backlog has |
//! | `due` | says when to poll all of these next |
//!
//! **Invariants**: a turn neither waits, locks nor allocates for the archive. A server without one still takes part:
//! it says so, and sends readers and late retries to those that have one.
//! **Not here**: the files (`ordain_archive`), what the archives decide together (`ordain_archive::rules`), and
//! what a command does (`protocol::ledger`).
//!
//! **Terms.** In an *exchange*, the thread gets a *view* of the ledger and the peers, and returns its *status*. The
//! *feed* passes it new transactions. An archive is *whole* if it has all that cursors need.

mod backfill;
mod backlogs;
mod buffers;
pub(super) mod cache;
mod confirm;
mod due;
pub(super) mod feed;
mod fetch;
pub(crate) mod lookups;
mod report;
mod serve;
pub(super) mod slot;

use std::time::Duration;

use ordain_archive::chain::Mark;
use ordain_archive::rules::gone::seen_by_readable;
use ordain_archive::rules::reports::{Heard, Reports};
use ordain_archive::rules::stall::{Pace, SYNC_AT_EIGHTHS, Stall, who_waits_for_majority};
use ordain_archive::{Exchange, Job, Link, Status, View, buffer_len};
use ordain_flow::Work;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::replica::Replica;
use ordain_protocol::replica::{Now, Sender};
use ordain_protocol::restore::Roster;
use ordain_types::{Incarnation, Instance, LocalTime, OrderNo, Reading, SERVERS_MAX, ServerId, Span, mutate};
use ordain_wire::archive::{ArchiveMessage, ArchiveNeed, Health, Keeping};

use self::backfill::Backfill;
pub use self::buffers::Buffers;
use self::buffers::SEARCH_CHUNKS;
use self::cache::Cache;
use self::due::Due;
use self::feed::Feed;
use self::fetch::Fetcher;
use self::report::{POLL_EVERY, REPORT_EVERY};
use self::serve::Serving;
use self::slot::Position;
use crate::order::Out;
use crate::order::Waiter;
use crate::order::queries::Readers;
use crate::order::readiness::Readiness;
use crate::time::Timekeeper;

/// What is appended is synced within this time.
const SYNC_EVERY: Span = Span::secs(1);
/// How long a server that ends waits for its archive.
const FINISH_MAX: Duration = Duration::from_secs(5);
/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);

impl Buffers {
    /// With the index of the open files.
    pub(crate) const fn memory(self) -> usize {
        let jobs = (self.jobs() - SEARCH_CHUNKS) * buffer_len(self.bytes) + SEARCH_CHUNKS * buffer_len(0);
        jobs + self.count * self.bytes + Roster::LEN_MAX
    }
}

/// The timekeeper, with the reading of the oscillator at which the turn began.
#[derive(Clone, Copy)]
pub(super) struct HostClock<'a> {
    pub(super) clock: &'a Timekeeper,
    pub(super) oscillator: Reading,
}

/// What the role knows of its own archive and of the others.
#[derive(Debug)]
pub(super) struct Archive {
    /// `None` while the thread has it, or if there is no thread.
    exchange: Option<Box<Exchange>>,
    /// Some server may have an archive.
    is_any_on: bool,
    exchanged_at: LocalTime,
    sync_at: LocalTime,
    /// A backlog can be freed as soon as this archive has synced.
    is_sync_awaited: bool,
    status: Status,
    /// Says which of the sequences that cursors need the thread checks next.
    sequence_turn: usize,
    /// How many of them in a row it has found whole, since a member was last replaced.
    whole_sequences: usize,
    /// Whose ledger is archived, and how often that has changed.
    instance: Instance,
    incarnation: Incarnation,
    generation: u64,
    /// That ledger has come past all that a predecessor has delivered, so files may be deleted on its word.
    is_ledger_current: bool,
    peers: Reports,
    stall: Stall,
    /// The last order number when this server became a member.
    joined_after: Option<OrderNo>,
    fetcher: Fetcher,
    backfill: Backfill,
    serving: [Serving; SERVERS_MAX],
    /// The last report that was sent.
    told: Option<Heard>,
    /// Since when the ledger has stayed at so many entries, although a peer has reported more.
    overtaken: Option<(LocalTime, u64)>,
    /// When the next poll is due, when the last was, and how many entries were delivered then.
    due: Due,
    polled_at: LocalTime,
    polled_entries: u64,
    full_noted_at: LocalTime,
}

impl Archive {
    pub(super) fn new(me: ServerId, servers: usize) -> Box<Self> {
        Box::new(Self {
            exchange: None,
            is_any_on: false,
            exchanged_at: LocalTime::default(),
            sync_at: LocalTime::default(),
            is_sync_awaited: false,
            status: Status::default(),
            sequence_turn: 0,
            whole_sequences: 0,
            instance: Instance::default(),
            incarnation: Incarnation::default(),
            generation: 0,
            is_ledger_current: false,
            peers: Reports::new(me, servers),
            stall: Stall::default(),
            joined_after: None,
            fetcher: Fetcher::default(),
            backfill: Backfill::default(),
            serving: [Serving::default(); SERVERS_MAX],
            told: None,
            overtaken: None,
            due: Due::default(),
            polled_at: LocalTime::default(),
            polled_entries: 0,
            full_noted_at: LocalTime::default(),
        })
    }

    pub(super) const fn hole(&self) -> Option<ordain_archive::Hole> {
        self.status.hole
    }

    pub(super) fn who_waits(&self) -> ordain_protocol::replica::WhoWaits {
        self.stall.who_waits()
    }

    pub(super) const fn set_stall_limit(&mut self, limit: Span) {
        self.stall.limit = limit;
    }

    pub(super) const fn set_silence_timeout(&mut self, timeout: Span) {
        self.peers.set_silence_timeout(timeout);
    }

    fn note_status(&mut self, status: &Status) {
        let counts = status.keeping == Keeping::Whole && status.is_of_one_sequence;
        self.whole_sequences = if counts { self.whole_sequences.saturating_add(1) } else { 0 };
        self.status = *status;
    }

    /// Whether the status says "whole" of one sequence, while some of the others have not had their turn.
    fn is_checking(&self, sequences: impl Iterator) -> bool {
        self.status.keeping == Keeping::Whole
            && self.status.is_of_one_sequence
            && self.whole_sequences < sequences.count()
    }

    /// Whether the thread must sync without waiting for `sync_at`.
    fn must_sync(&self, feed: &Feed, ledger: &Ledger) -> bool {
        // After a power cut, the archive must find in the ledger all that it had not synced.
        let synced = self.status.synced;
        let is_much_unsynced = ledger.eighths_after(synced) >= SYNC_AT_EIGHTHS;
        let can_sync_more = self.status.health == Health::Working && feed.has_passed(synced.get());
        can_sync_more && (self.is_sync_awaited || is_much_unsynced)
    }

    /// When the next exchange with the thread is due: soon if anything waits for it.
    fn exchange_due(&self, feed: &Feed, ledger: &Ledger, must_sync: bool, slack: Span) -> Due {
        let has_fetched = self.status.wanted.is_some_and(|wanted| self.fetcher.has_ended(&wanted));
        let is_checking =
            self.is_checking(ledger.sequences_in_archives()) && self.peers.is_informed(ledger.delivered());
        let is_urgent = must_sync || is_checking || has_fetched || feed.is_new();
        if is_urgent {
            Due::at(self.exchanged_at.plus(POLL_EVERY))
        } else {
            Due::with_slack(self.exchanged_at.plus(REPORT_EVERY), slack)
        }
    }

    /// The oldest number that the ledger has, or that a backfill has yet to archive.
    fn in_memory_from(&self, ledger: &Ledger) -> OrderNo {
        let first_in_ledger = OrderNo::new(Position { participant: None, number: 1 }.first_in(ledger));
        let backfilled_from = self.backfill.pending_from(&self.status);
        backfilled_from.map_or(first_in_ledger, |first| first.min(first_in_ledger))
    }

    /// Whether the ledger is current because it was before. Only an open stream shows that it is past its predecessor,
    /// and a server that is set aside has none, although its archive must still make room.
    #[inline(always)]
    fn stays_current(&self) -> bool {
        mutate!(DeleteWhileAside => return false);
        self.is_ledger_current
    }

    /// Has the thread check the next sequence. One with a gap keeps its turn, so that the alarm stays on.
    #[inline(always)]
    fn check_next_sequence_if_whole(&mut self) {
        if self.status.keeping == Keeping::Whole {
            self.sequence_turn = self.sequence_turn.wrapping_add(1);
        }
    }

    #[inline]
    fn poll_soon(&mut self, slack: Span) {
        self.due = self.due.and(Due::with_slack(self.polled_at.plus(POLL_EVERY), slack));
    }

    /// Turns the archive on in a server whose ledger may already have transactions.
    pub(super) fn resume(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        link: Link,
        buffers: Buffers,
    ) {
        self.start_archive(replica, out, cache, link, buffers);
        // The first turn may deliver before it polls the archive.
        self.note_ledger(replica, out, cache);
        Self::feed_before_membership(replica, out);
    }

    pub(super) fn start_archive(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        link: Link,
        buffers: Buffers,
    ) {
        replica.set_archive_starting(true);
        replica.set_knows_archive(true);
        out.feed = Some(Feed::new(link, buffers));
        self.is_any_on = true;
        *cache = Cache::new(buffers);
        self.backfill = Backfill::new(buffers);
        self.fetcher = Fetcher::new(buffers);
        self.exchange = Some(Box::default());
    }

    #[inline]
    pub(super) fn has_archive_news(out: &Out) -> bool {
        out.feed.as_ref().is_some_and(|feed| feed.link.has_news())
    }

    /// Takes back the jobs that are done.
    #[inline(never)]
    pub(super) fn take_archive_news(
        &mut self,
        replica: &Replica<Waiter>,
        out: &mut Out,
        readers: &mut Readers,
        now: Now,
    ) {
        let Some(feed) = &mut out.feed else { return };
        let mut wakes_readers = false;
        while let Some(job) = feed.link.receive() {
            match job {
                Job::Append(batch) => feed.take_back(batch),
                Job::Roster(memory) => feed.take_back_roster(memory),
                Job::Patch(batch) => self.fetcher.take_back(batch),
                Job::Backfill(batch) => self.backfill.take_back(batch),
                Job::Read(chunk) => {
                    readers.cache().take_back(chunk, now.local);
                    wakes_readers = true;
                }
                Job::Exchange(exchange) => {
                    // A status that answers the view of an earlier ledger says nothing about this one.
                    if exchange.view.generation == self.generation {
                        if exchange.status.feed_id != self.status.feed_id {
                            // A chunk may be from a file that has turned out to be of another history.
                            readers.cache().clear();
                            out.lookups.restart();
                            wakes_readers = true;
                        }
                        if exchange.status.revision != self.status.revision {
                            readers.cache().forget_denials();
                        }
                        if readers.cache().suspicions.has_waiting() {
                            readers.cache().note_peers_seen(seen_by_readable(&exchange.view.peers), now.local);
                            wakes_readers = true;
                        }
                        self.note_status(&exchange.status);
                        feed.follow_status(&self.status, replica.ledger());
                    }
                    self.exchange = Some(exchange);
                }
            }
        }
        // What has come back may let other work go on, so the next poll is due at once.
        self.due = Due::default();
        if wakes_readers {
            self.wake_archive_readers(replica, out, readers, now.local);
        }
    }

    /// Lets peers and readers go on after the cache has changed.
    fn wake_archive_readers(
        &mut self,
        replica: &Replica<Waiter>,
        out: &mut Out,
        readers: &mut Readers,
        now: LocalTime,
    ) {
        // Peers come first. A reader that is at the same number would use their chunk up, and have it overwritten.
        let serves_peers = replica.is_member();
        if serves_peers {
            self.note_ledger(replica, out, readers.cache());
            self.serve_fetches(replica, out, readers.cache(), now);
        }
        readers.on_chunks();
    }

    /// Does the archive's work if any is due, and returns when to call it again. It runs after the readers' turn,
    /// because it passes their reads on.
    #[inline]
    pub(super) fn poll_archive(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        readiness: Readiness<'_>,
        now: Now,
        host: HostClock<'_>,
    ) -> LocalTime {
        // This server has just become a member. Its readers must learn at once where archived transactions are, even if
        // no poll is due.
        if !self.peers.has_joined() && replica.is_member() {
            self.update_access(replica, out, cache, now.local);
        }
        let is_on = out.feed.is_some();
        // A server without an archive follows the order too, since its senders must wait for the archives of its peers.
        let has_order_grown = self.is_any_on && self.polled_entries != replica.ledger().delivered();
        if has_order_grown || !out.lookups.is_empty() {
            self.poll_soon(Span::default());
        }
        // Any turn from `due.from` on does the work. `due.wake` is the latest time for it, which needs a timer.
        if now.local < self.due.from && !(is_on && (cache.has_queued_reads() || cache.suspicions.has_new())) {
            return self.due.wake;
        }
        self.poll_archive_now(replica, out, cache, readiness, now, host)
    }

    /// Does one round of all work for the archives, and returns when the next is due. Only a member talks to peers,
    /// and exchanges view and status with the archive's thread.
    #[inline(never)]
    fn poll_archive_now(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        readiness: Readiness<'_>,
        now: Now,
        host: HostClock<'_>,
    ) -> LocalTime {
        let stamped = replica.counters().stamped;
        let queued = out.waiting.len();
        // First forget what was known of a replaced ledger, then update the reports. All later steps act on those.
        self.note_ledger(replica, out, cache);
        self.polled_at = now.local;
        self.polled_entries = replica.ledger().delivered();
        let own_report = self.note_reports(replica, out, now.local);
        self.pace_senders(replica, now.local);
        // R-KEEP-UP: slower senders help only an archive that works.
        let feed = out.feed.as_ref().filter(|_| self.archive_health(out, now.local) == Health::Working);
        let waiting = feed.map_or(0, |feed| feed.percent_waiting(replica.ledger()));
        replica.flow().set_backlog(Work::Archive, waiting);
        self.update_access(replica, out, cache, now.local);

        let slack = replica.timer_slack(now.local);
        let mut due = Due::with_slack(now.local.plus(REPORT_EVERY), slack);
        out.answer_lookups(replica, cache, readiness, now);
        if replica.is_member() {
            Self::poll_suspicions(replica, cache, readiness, now);
            self.relieve_backlogs(replica, out, readiness, now);
            self.serve_fetches(replica, out, cache, now.local);
            due = due.and(Due::at(self.poll_fetcher(replica, out, now.local)));
            due = due.and(self.tell_peers(replica, out, own_report, slack));
            due = due.and(self.poll_thread(replica, out, cache, now, host, slack));
            if self.has_archive_started(replica, out) {
                replica.set_archive_starting(false);
            }
        } else {
            cache.suspicions.drop_waiting();
            Self::feed_before_membership(replica, out);
        }
        if let Some(feed) = &mut out.feed {
            cache.send_reads(feed, replica.ledger());
        }
        self.due = due;
        // Only the next turn sends what this has queued.
        let has_queued = stamped != replica.counters().stamped || queued != out.waiting.len();
        if has_queued { AT_ONCE } else { due.wake }
    }

    /// R-STALL: lets senders wait while the archives are behind.
    fn pace_senders(&mut self, replica: &mut Replica<Waiter>, now: LocalTime) {
        let ledger = replica.ledger();
        // The archive's thread begins only once its server is a member, so the time must not run before.
        let pace = if replica.is_member() {
            let joined_after = *self.joined_after.get_or_insert(ledger.last_order());
            // An archive's lag is how many eighths of the ledger's retention its unsynced transactions fill.
            Pace::of(&self.peers, joined_after, |synced| ledger.eighths_after(synced))
        } else {
            self.joined_after = None;
            Pace::Stopped
        };
        self.stall.note(pace, now);
        // Senders wait for a limited time while no archive keeps up. They also wait while a majority of the archives
        // works, but no majority keeps up.
        let who = self.stall.who_waits().max(who_waits_for_majority(&self.peers));
        replica.wait_for_archives(who);
    }

    /// Starts or pauses a feed that the archive's thread does not know of yet. An heir, which is a process restarted
    /// from its journal, delivers before it is a member, and the feed must not miss that.
    ///
    /// A process that the configuration names, but that still lacks some of the frames that a member must hold, is
    /// between the two cases. Its feed stays as it is.
    fn feed_before_membership(replica: &Replica<Waiter>, out: &mut Out) {
        let Some(feed) = out.feed.as_mut().filter(|feed| !feed.is_announced()) else { return };
        if replica.is_member_or_heir() {
            feed.begin(replica.ledger());
        } else if !replica.is_named_or_heir() {
            // A snapshot may replace this ledger.
            feed.pause();
        }
    }

    /// Tells readers and late retries where archived transactions can be read.
    #[inline(never)]
    fn update_access(&mut self, replica: &Replica<Waiter>, out: &mut Out, cache: &mut Cache, now: LocalTime) {
        let advertised_by_peers = Self::peers_advertisement(replica, out);
        let peers = &mut self.peers;
        if !peers.has_joined() && replica.is_member() {
            peers.note_joined(now);
        }
        let access = peers.access(replica.ledger().is_archiving(), advertised_by_peers);
        cache.note(access, replica);
        self.is_any_on = out.feed.is_some() || access.may_any_be_on();
    }

    /// Whether the archive has been given all that the ledger retains, or cannot take it.
    fn has_archive_started(&self, replica: &Replica<Waiter>, out: &Out) -> bool {
        let has_caught_up = out.feed.as_ref().is_some_and(|feed| feed.has_caught_up(replica.ledger()));
        has_caught_up || matches!(self.status.health, Health::Full | Health::Failed)
    }

    /// Forgets what is known of the archives if the ledger was replaced, since the new one may have another history.
    fn note_ledger(&mut self, replica: &Replica<Waiter>, out: &mut Out, cache: &mut Cache) {
        let Sender { instance, incarnation, .. } = replica.sender();
        let has_gone_back = out.feed.as_ref().is_some_and(|feed| feed.is_ahead_of(replica.ledger()));
        if instance == self.instance && incarnation == self.incarnation && !has_gone_back {
            return;
        }
        self.instance = instance;
        self.incarnation = incarnation;
        self.generation += 1;
        self.is_ledger_current = false;
        self.status = Status { counters: self.status.counters, ..Status::default() };
        self.peers.forget();
        self.overtaken = None;
        if let Some(feed) = &mut out.feed {
            feed.pause();
        }
        cache.forget_ledger();
        out.lookups.restart();
    }

    /// Sends the next FETCH if one is due. Returns when the fetcher is due again.
    fn poll_fetcher(&mut self, replica: &Replica<Waiter>, out: &mut Out, now: LocalTime) -> LocalTime {
        let Some(feed) = &mut out.feed else { return LocalTime::NEVER };
        let wanted = self.status.wanted;
        let round_trip = replica.max_round_trip(now);
        if let Some((peer, fetch)) = self.fetcher.poll(wanted, &mut feed.link, round_trip, now) {
            Self::send_to_archive(replica, out, peer, &[ArchiveMessage::Fetch(fetch)]);
        }
        self.fetcher.due()
    }

    /// Passes new transactions to the archive's thread. If it is time, also sends it the `Exchange`: the one buffer
    /// that carries a view of the ledger there, and the thread's status back. Returns when to call this again.
    fn poll_thread(
        &mut self,
        replica: &Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        now: Now,
        host: HostClock<'_>,
        slack: Span,
    ) -> Due {
        let due_for_suspicions = self.exchange_due_for_suspicions(replica, cache);
        let Some(feed) = &mut out.feed else { return Due::at(LocalTime::NEVER) };
        let ledger = replica.ledger();
        let feed_due = Due::at(feed.poll(ledger, now.local));

        let must_sync = self.must_sync(feed, ledger);
        let due = self.exchange_due(feed, ledger, must_sync, slack).and(due_for_suspicions);
        if self.exchange.is_some() && now.local < due.from {
            return due.and(feed_due);
        }
        // While the thread has the exchange, no timer is needed for it: its return makes the next poll due.
        let Some(mut exchange) = self.exchange.take() else { return feed_due };

        let syncs = must_sync || now.local >= self.sync_at;
        if syncs {
            self.sync_at = now.local.plus(SYNC_EVERY);
        }
        self.check_next_sequence_if_whole();
        // The thread deletes files only once the ledger has come past all that this server delivered before its
        // restart. An older ledger may lack cursors that need those files.
        self.is_ledger_current = self.stays_current() || replica.is_past_predecessor();
        let to_check = sequence_to_check(ledger, self.sequence_turn);
        let in_memory_from = self.in_memory_from(ledger);
        exchange.view = View {
            instance: replica.instance(),
            ancestry: *ledger.ancestry(),
            generation: self.generation,
            delivered: ledger.delivered(),
            retained_from: ledger.retained_from(),
            last: ledger.last_order(),
            // The ledger's oldest and newest transactions, with which files are compared.
            anchors: [ledger.retained_from(), ledger.last_order()].map(|order| mark_of(ledger, order)),
            in_memory_from,
            need: to_check.map(|sequence| sequence.need),
            freed_seq: to_check.map_or(0, |sequence| sequence.freed_seq),
            keep_from: ledger.keep_from(),
            is_current: self.is_ledger_current,
            now: now.local,
            // The age of files is judged by this. It is never behind the time of the ledger.
            clock: if host.clock.is_known() { now.clock.max(ledger.time()) } else { ledger.time() },
            wall: host.clock.wall(host.oscillator),
            peers: self.peers.archives(),
            syncs,
            fetched: self.fetcher.ended(),
        };
        self.exchanged_at = now.local;
        feed.exchange(exchange, ledger);
        feed_due
    }

    /// After the last turn: archives the rest, and closes the open file.
    pub(super) fn finish_archive(replica: &Replica<Waiter>, out: &mut Out) {
        if let Some(feed) = out.feed.take() {
            feed.finish(replica.ledger()).finish(FINISH_MAX);
        }
    }
}

/// How many reads the archive's thread has been given.
pub(super) const fn reads_given(cache: &Cache) -> u64 {
    cache.counters.reads
}

fn mark_of(ledger: &Ledger, order: OrderNo) -> Option<Mark> {
    ledger.record(order)?.with_encoded(Mark::of)
}

/// A sequence of which cursors need transactions that its backlog has freed.
#[derive(Clone, Copy)]
struct SequenceToCheck {
    /// The numbers that cursors need and only archives have.
    need: ArchiveNeed,
    /// The last number that the backlog has freed. The ledger may still retain it.
    freed_seq: u64,
}

/// Picks the sequence that the archive's thread checks for gaps next. The thread checks one at a time, and a rising
/// `turn` rotates through them. `None` if no cursor relies on the archives.
///
/// Say the slowest cursor needs 5 next, the backlog has freed up to 20, and the ledger retains all from 16 on. Then the
/// archive must have `5..=15`. If the ledger still retains 5, the range is `5..=4`, which is meant to be empty.
fn sequence_to_check(ledger: &Ledger, turn: usize) -> Option<SequenceToCheck> {
    let need_of_all = ledger.archive_need()?;
    let index = turn.checked_rem(ledger.sequences_in_archives().count())?;
    let (participant, numbers) = ledger.sequences_in_archives().nth(index)?;
    let (first_seq, freed_seq) = numbers.into_inner();
    let first_in_ledger = Position { participant, number: first_seq }.first_in(ledger);
    let last_seq = freed_seq.min(first_in_ledger.saturating_sub(1));
    let need = ArchiveNeed { participant, first_seq, last_seq, ..need_of_all };
    Some(SequenceToCheck { need, freed_seq })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_with_a_hole_is_whole_only_once_each_sequence_has_had_its_turn() {
        let mut archive = Archive::new(ServerId::default(), 3);
        for (keeping, is_of_one_sequence, is_checking) in [
            (Keeping::Whole, false, false),
            (Keeping::Whole, true, true),
            (Keeping::Lost, true, false),
            (Keeping::Whole, true, true),
            (Keeping::Whole, true, false),
        ] {
            archive.note_status(&Status { keeping, is_of_one_sequence, ..Status::default() });
            assert_eq!(archive.is_checking(0..2), is_checking);
        }
    }
}
