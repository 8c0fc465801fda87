//! Connects the role `order` to the archive's thread, and to the archives of its peers.
//!
//! - `feed` passes the numbered transactions on.
//! - `cache` gives readers what the ledger no longer has. `retries` answers late retries from it (R-LATE).
//! - `peers` knows what all archives hold. `fetch` fills this one's holes from the others.
//! - `backlogs` frees the backlogs of what a majority has archived (R-ARCHIVED). `backfill` archives what only a
//!   backlog still has.
//!
//! **Invariants**: a turn neither waits, locks nor allocates for the archive. A server without one still takes part:
//! it says so, and sends readers to those that have one.
//! **Not here**: the files (`ordain_archive`), and what a command does (`protocol::ledger`).

mod backfill;
mod backlogs;
pub(super) mod cache;
pub(super) mod feed;
mod fetch;
mod peers;
pub(super) mod retries;

use std::time::Duration;

use ordain_archive::{Exchange, Job, Link, Status, View};
use ordain_protocol::replica::{Now, Outbox as _, Sender, To};
use ordain_types::{Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId, Span, Timestamp};
use ordain_wire::BodyWriter;
use ordain_wire::archive::{ArchiveMessage, Health, Report};
use ordain_wire::data::read::Cursor;
use ordain_wire::peer::{PeerMessage, messages};

use self::backfill::Backfill;
use self::cache::Cache;
use self::feed::Feed;
use self::fetch::{Fetcher, Serving};
use self::peers::Peers;
use self::retries::LateRetries;
use super::{Order, Out};

/// How often the thread and the peers are told how things stand, and how often at most.
const REPORT_EVERY: Span = Span::millis(100);
const POLL_EVERY: Span = Span::micros(500);
/// What is appended is synced within this time.
const SYNC_EVERY: Span = Span::secs(1);
/// A thread that takes longer over an exchange is stalled.
const STALLED: Span = Span::secs(2);
/// How long a server that ends waits for its archive.
const FINISH_MAX: Duration = Duration::from_secs(5);

/// The memory that passes between the two threads.
#[derive(Clone, Copy, Debug)]
pub struct Buffers {
    /// There are so many batches, and as many chunks.
    pub count: usize,
    /// The size of each.
    pub bytes: usize,
}

impl Buffers {
    /// How many jobs that makes, with those of `fetch` and `backfill`, and the exchange.
    #[must_use]
    pub const fn jobs(self) -> usize {
        2 * self.count + fetch::BATCHES + 2
    }

    /// With the late retries, and the index of the open files.
    pub(crate) const fn memory(self) -> usize {
        self.jobs() * self.bytes + LateRetries::bytes(self.count) + self.count * self.bytes
    }
}

/// What the role knows of its own archive and of the others.
#[derive(Debug)]
pub(super) struct Archive {
    /// `None` while the thread has it, or if there is no thread.
    exchange: Option<Box<Exchange>>,
    exchanged_at: LocalTime,
    sync_at: LocalTime,
    status: Status,
    /// Whose ledger is archived, and how often that has changed.
    source: (Instance, Incarnation),
    generation: u64,
    peers: Peers,
    fetcher: Fetcher,
    backfill: Backfill,
    serving: Serving,
    /// Where the last burst to each peer has begun.
    served: [Cursor; SERVERS_MAX],
    /// The last report that was sent, and when.
    told: Option<(Report, LocalTime)>,
    /// When the next poll is due, and when the last was, with the entries that were delivered then.
    due: LocalTime,
    polled: (LocalTime, u64),
    full_noted_at: LocalTime,
}

impl Archive {
    pub(super) fn new(me: ServerId, servers: usize) -> Box<Self> {
        let (exchange, exchanged_at, sync_at, status, source, generation) = Default::default();
        let (fetcher, backfill, serving, served, told, due, polled, full_noted_at) = Default::default();
        let peers = Peers::new(me, servers);
        Box::new(Self {
            exchange,
            exchanged_at,
            sync_at,
            status,
            source,
            generation,
            peers,
            fetcher,
            backfill,
            serving,
            served,
            told,
            due,
            polled,
            full_noted_at,
        })
    }

    fn health(&self, is_on: bool, now: LocalTime) -> Health {
        let is_current = now.since(self.exchanged_at) < STALLED && self.status.health != Health::Off;
        match (is_on, is_current) {
            (false, _) => Health::Off,
            (true, false) => Health::Waiting,
            (true, true) => self.status.health,
        }
    }
}

impl Order {
    /// Turns the archive on. The link must have room for [`Buffers::jobs`].
    pub(crate) fn with_archive(mut self, archive: Option<(Link, Buffers)>) -> Self {
        if let Some((link, buffers)) = archive {
            self.start_archive(link, buffers);
        }
        self
    }

    pub(super) fn start_archive(&mut self, link: Link, buffers: Buffers) {
        self.out.feed = Some(Feed::new(link, buffers));
        self.out.late = Some(LateRetries::new(buffers.count));
        self.archive.backfill = Backfill::new(buffers);
        *self.readers.cache() = Cache::new(buffers);
        (self.archive.exchange, self.archive.fetcher) = (Some(Box::default()), Fetcher::new(buffers));
    }

    #[inline]
    pub(super) fn has_archive_news(&self) -> bool {
        self.out.feed.as_ref().is_some_and(|feed| feed.link.has_news())
    }

    /// Takes back the jobs that are done.
    #[inline(never)]
    pub(super) fn take_archive_news(&mut self, now: Now) {
        let (Some(feed), archive) = (&mut self.out.feed, &mut self.archive) else { return };
        let mut has_chunks = false;
        while let Some(job) = feed.link.receive() {
            match job {
                Job::Append(batch) => feed.take_back(batch),
                Job::Patch(batch) => archive.fetcher.take_back(batch),
                Job::Backfill(batch) => archive.backfill.take_back(batch),
                Job::Read(chunk) => {
                    self.readers.cache().take_back(chunk, now.local);
                    has_chunks = true;
                }
                Job::Exchange(exchange) => {
                    if exchange.view.generation == archive.generation {
                        archive.status = exchange.status;
                        feed.follow_status(&archive.status, self.replica.ledger());
                    }
                    archive.exchange = Some(exchange);
                }
            }
        }
        archive.due = LocalTime::default();
        if has_chunks {
            self.readers.on_chunks();
        }
    }

    /// After the readers, whose reads it passes on. Returns when to call it again.
    #[inline]
    pub(super) fn poll_archive(&mut self, now: Now) -> LocalTime {
        let (archive, is_on) = (&mut self.archive, self.out.feed.is_some());
        if is_on && (archive.polled.1 != self.replica.ledger().delivered() || self.out.has_late_retries()) {
            archive.due = archive.due.min(archive.polled.0.plus(POLL_EVERY));
        }
        if now.local < archive.due && !(is_on && self.readers.cache().has_asks()) {
            return archive.due;
        }
        self.poll_archive_now(now)
    }

    #[inline(never)]
    fn poll_archive_now(&mut self, now: Now) -> LocalTime {
        let (stamped, queued) = (self.replica.counters().stamped, self.out.waiting.len());
        self.note_source();
        self.archive.polled = (now.local, self.replica.ledger().delivered());
        let own = self.own_report(now.local);
        self.archive.peers.note_own(own, now.local);
        let (peers, replica) = (&self.archive.peers, &mut self.replica);
        replica.wait_for_archives(peers.are_too_slow());
        self.readers.cache().note(own.health, peers, replica);

        let mut due = now.local.plus(REPORT_EVERY);
        if self.replica.is_member() {
            self.answer_late_retries(now);
            let needs_sync = self.may_number() && self.relieve_backlogs(now);
            due = due.min(self.poll_fetching(now.local)).min(self.tell_peers(own, now.local));
            due = due.min(self.poll_thread(now, needs_sync));
        } else {
            self.out.forget_late_retries();
        }
        if let Some(feed) = &mut self.out.feed {
            self.readers.cache().send_asks(feed, self.replica.ledger());
        }
        self.archive.due = due;
        // Only the next turn sends what this has queued.
        let has_queued = (stamped, queued) != (self.replica.counters().stamped, self.out.waiting.len());
        if has_queued { LocalTime::default() } else { due }
    }

    /// A process that has given up its ledger may get another history.
    fn note_source(&mut self) {
        let (archive, Sender { instance, incarnation, .. }) = (&mut self.archive, self.replica.sender());
        let has_gone_back = self.out.feed.as_ref().is_some_and(|feed| feed.is_ahead_of(self.replica.ledger()));
        if std::mem::replace(&mut archive.source, (instance, incarnation)) != (instance, incarnation) || has_gone_back {
            (archive.generation, archive.status) = (archive.generation + 1, Status::default());
            archive.peers.forget();
            self.out.feed.iter_mut().for_each(|feed| feed.pause());
            self.readers.cache().clear();
        }
    }

    fn own_report(&self, now: LocalTime) -> Report {
        let Status { seen, oldest, from, synced, .. } = self.archive.status;
        let health = self.archive.health(self.out.feed.is_some(), now);
        let is_behind = self.out.feed.as_ref().is_some_and(|feed| feed.is_behind(self.replica.ledger()));
        let (backlog, backfilled) = self.archive.backfill.done(&self.archive.status);
        Report { health, is_behind, seen, oldest, from, synced, backlog, backfilled }
    }

    /// Passes on what is new, and exchanges view and status. Returns when that is due next.
    fn poll_thread(&mut self, now: Now, needs_sync: bool) -> LocalTime {
        let (Some(feed), archive, ledger) = (&mut self.out.feed, &mut self.archive, self.replica.ledger()) else {
            return LocalTime::NEVER;
        };
        let feed_due = feed.poll(ledger, now.local);
        let (fetched, synced) = (archive.fetcher.done(), archive.status.synced.get());
        // Half of what is retained is not synced. After a power cut, the archive must find the rest in the ledger.
        let middle = ledger.retained_from().get().midpoint(ledger.last_order().get());
        let is_wanted = needs_sync || (synced < middle && ledger.retained_from().get() > 1);
        let hurries = is_wanted && archive.status.health == Health::Working && feed.has_passed(synced);
        let is_due = hurries || fetched.is_some_and(|(id, _)| archive.status.wanted.is_some_and(|it| it.id == id));
        let due = archive.exchanged_at.plus(if is_due || feed.is_new() { POLL_EVERY } else { REPORT_EVERY });
        let Some(mut exchange) = archive.exchange.take_if(|_| now.local >= due) else {
            return if archive.exchange.is_some() { due.min(feed_due) } else { feed_due };
        };
        let syncs = hurries || now.local >= archive.sync_at;
        if syncs {
            archive.sync_at = now.local.plus(SYNC_EVERY);
        }
        exchange.view = View {
            instance: self.replica.instance(),
            ancestry: *ledger.ancestry(),
            generation: archive.generation,
            delivered: ledger.delivered(),
            last: ledger.last_order(),
            keep_from: ledger.keep_from(),
            is_current: self.replica.is_past_predecessor(),
            now: now.local,
            clock: if self.clock.is_known() { now.clock.max(ledger.time()) } else { ledger.time() },
            peers: archive.peers.readable(),
            peers_reach: archive.peers.reach(),
            syncs,
            fetched,
        };
        archive.exchanged_at = now.local;
        feed.exchange(exchange);
        feed_due
    }

    /// Reports to the peers. A server without an archive does so only while somebody cares.
    fn tell_peers(&mut self, own: Report, now: LocalTime) -> LocalTime {
        let archive = &mut self.archive;
        if own.health == Health::Off && !archive.peers.is_any_on() && !self.replica.ledger().is_archiving() {
            return LocalTime::NEVER;
        }
        let is_new = |told: Report| Report { seen: own.seen, ..told } != own;
        let due = archive.told.map_or(now, |(told, at)| at.plus(if is_new(told) { POLL_EVERY } else { REPORT_EVERY }));
        if now < due {
            return due;
        }
        archive.told = Some((own, now));
        for peer in self.out.others.filter(|peer| self.replica.speaks_of_archives(peer)) {
            self.out.send_to_archive(peer, self.replica.sender(), &ArchiveMessage::Report(own));
        }
        now.plus(REPORT_EVERY)
    }

    /// Handles a peer's datagram for the archive.
    #[inline(never)]
    pub(super) fn archive_datagram(&mut self, from: Sender, body: &[u8], came: LocalTime) {
        let is_peer = self.replica.is_member() && from.instance == self.replica.instance();
        let Some(Ok(PeerMessage::Archive(message))) = messages(body).next() else { return };
        if !is_peer || !self.out.others.contains(from.server) {
            return;
        }
        let archive = &mut self.archive;
        match (message, &mut self.out.feed) {
            (ArchiveMessage::Report(report), _) => archive.peers.note(from.server, report, came),
            (ArchiveMessage::Fetch(fetch), Some(_)) => archive.serving[from.server.index()] = Some((fetch, came)),
            (ArchiveMessage::Fetched(it), Some(feed)) => archive.fetcher.on_fetched(from.server, &it, feed, came),
            (ArchiveMessage::Holding(_), _) | (_, None) => {}
        }
        archive.due = archive.due.min(archive.polled.0.plus(POLL_EVERY));
    }

    pub(super) fn publish_archive(&mut self, now: Now) {
        let (status, metrics) = (&self.archive.status, &self.out.metrics);
        metrics.archive_state.set(self.archive.health(self.out.feed.is_some(), now.local) as u64);
        metrics.archives_working.set(self.archive.peers.working() as u64);
        metrics.archive_in_force.set(self.replica.ledger().is_archiving().into());
        metrics.archive_bytes.set(status.bytes);
        metrics.archive_needed_bytes.set(status.needed_bytes);
        metrics.archive_limit_bytes.set(status.limit_bytes);
        metrics.archive_oldest.set(status.oldest.get());
        metrics.archive_synced.set(status.synced.get());
        metrics.archive_reach_ns.set(if status.oldest.get() > 0 { now.clock.since(status.oldest_ts).get() } else { 0 });
        metrics.archive_missing.set(status.missing);
        let lacks = |ts: Timestamp| status.oldest.get() == 0 || (1..status.oldest_ts.get()).contains(&ts.get());
        let lacks = status.wanted.is_none()
            && self.archive.peers.has_oldest()
            && self.replica.ledger().left_to_archives().is_some_and(lacks);
        metrics.archive_lacks_needed.set(lacks.into());
        metrics.archive_fetched.set(status.fetched.max(metrics.archive_fetched.get()));
        metrics.archive_damaged.set(status.damaged.max(metrics.archive_damaged.get()));
        let [reads, refused] = self.readers.cache().counts;
        metrics.archive_reads.set(reads);
        metrics.archive_reads_refused.set(refused);
    }

    /// After the last turn: archives the rest, and closes the open file.
    pub(super) fn finish_archive(&mut self) {
        if let Some(feed) = self.out.feed.take() {
            feed.finish(self.replica.ledger()).finish(FINISH_MAX);
        }
    }
}

impl Out {
    fn send_to_archive(&mut self, peer: ServerId, me: Sender, message: &ArchiveMessage<'_>) {
        let len = match message {
            ArchiveMessage::Fetched(it) => fetch::OVERHEAD + it.bytes.len(),
            _ => fetch::OVERHEAD + Report::LEN,
        };
        let Some(space) = self.body_space(len) else { return self.metrics.peer_out_full.add(1) };
        let mut body = BodyWriter::new(space);
        let fits = message.put(&mut body);
        debug_assert!(fits.is_ok(), "the space is of its size");
        let len = body.len();
        self.datagram_in_place(To::One(peer), me, len);
    }
}
