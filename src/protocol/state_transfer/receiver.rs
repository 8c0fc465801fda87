//! Receives a snapshot, into a spare ledger that replaces the server's own once it is whole.
//!
//! **How.** The first request gives a credit of bytes, so the oldest records leave before they expire. The rest comes
//! by selective repeat (`ranges`). An older source gets more credit instead, and resends all rows from a lost one on.
//! **Limits**: one snapshot at a time. A source that sends nothing for
//! [`SILENT_TIMEOUTS`] retransmission timeouts has failed. It has at least [`SILENCE`], unless a server with state is
//! still waiting for its first row: the order may be waiting too, and asking another source loses nothing.
use alloc::boxed::Box;
use core::fmt;

use ordain_types::{Incarnation, Instance, LocalTime, ServerId, Span};
use ordain_wire::peer::{Snap, SnapRequest};
use ordain_wire::snapshot::{Moment, Row, rows};
use ordain_wire::transfer::RttEstimator;

use super::lagging::{Lag, RETRY_MIN};
use super::ranges::{Buffered, RangeRequests, Ranges};
use super::spare::Spare;
use crate::configuration::Configuration;
use crate::interface::events::Event;
use crate::interface::io::{Now, Outbox, Sender};
use crate::interface::ledger_plan::LedgerPlan;
use crate::interface::settings::Settings;
use crate::ledger::{Ledger, SnapshotLoader};
use crate::log::StreamRows;
use crate::mutations::{Mutation, RemovedRule};

/// The bytes of one credit. At most one and a half are in flight, which fits a default socket buffer.
const CREDIT: u32 = 96 * 1024;
const HALF_CREDIT: usize = CREDIT as usize / 2;
/// What is missing of the first credit is lost if nothing has come for this long.
const CREDIT_TIMEOUT: Span = Span::millis(1);
const SILENCE: Span = Span::millis(450);
const SILENT_TIMEOUTS: u64 = 8;
const RETRY_MAX: Span = Span::millis(100);
/// The retry delay after there was not enough memory, so that other servers can get a snapshot meanwhile.
const NO_MEMORY_BACKOFF: Span = Span::secs(5);
/// How often a host that lacks memory is asked for it again.
pub(crate) const MEMORY_EVERY: Span = Span::millis(100);
/// How often the host is asked whether it has built the spare ledger.
const SPARE_EVERY: Span = Span::millis(1);

/// What a SNAP leaves for the caller to do.
pub(crate) enum Arrival {
    Ignored,
    /// The source has abandoned the snapshot.
    Aborted,
    /// Apply its rows.
    InOrder,
    /// Apply what [`SnapshotReceiver::pop`] returns.
    Buffered,
}

/// The rows of a snapshot before the ledger's, as far as they have arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct Preamble {
    pub(crate) configuration: Option<Configuration>,
    pub(crate) moment: Option<Moment>,
    pub(crate) streams: StreamRows,
}

/// The snapshot that is being received.
#[derive(Debug, Default)]
struct Transfer {
    instance: Instance,
    /// Why a server with state needs it; `None` for a stateless process.
    lag: Option<Lag>,
    /// The bytes of memory that it waits for.
    lacks: usize,
    source: ServerId,
    /// The source's process, once that is known.
    incarnation: Option<Incarnation>,
    /// The id of the source's snapshot, and its end; zero before the first reply.
    id: u64,
    end: u64,
    /// The position up to which rows were handed to the caller.
    next: u64,
    /// Whether the rest is requested in ranges.
    uses_ranges: bool,
    /// Bytes of credit that the source has not used.
    credit: usize,
    request_at: LocalTime,
    tries: u32,
    /// When the source last answered, or was first asked.
    heard_at: Option<LocalTime>,
    /// The nonce of the source's last CHALLENGE.
    nonce: u64,
    preamble: Preamble,
    /// How many entries the source had delivered; `None` before the first row of the ledger.
    delivered: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    transfer: Option<Transfer>,
    ranges: Box<Ranges>,
    loader: Box<SnapshotLoader>,
    pub(crate) spare: Spare,
    backoff_until: LocalTime,
    /// The bytes that were lacking, and when to ask for them again.
    shortage: (usize, LocalTime),
}

/// Beginning and ending a transfer.
impl SnapshotReceiver {
    pub(crate) fn new(settings: &Settings, plan: LedgerPlan) -> Self {
        Self {
            transfer: None,
            ranges: Box::new(Ranges::new(settings)),
            loader: Box::new(SnapshotLoader::new()),
            spare: Spare::new(plan),
            backoff_until: LocalTime::default(),
            shortage: Default::default(),
        }
    }

    /// The bytes that `new` allocates.
    pub(crate) fn memory(settings: &Settings) -> usize {
        Ranges::memory(settings)
    }

    #[inline]
    pub(crate) fn source(&self) -> Option<ServerId> {
        self.transfer.as_ref().map(|transfer| transfer.source)
    }

    pub(crate) fn instance(&self) -> Option<Instance> {
        self.transfer.as_ref().map(|transfer| transfer.instance)
    }

    /// Whether a stateless process is receiving its first snapshot.
    #[inline]
    pub(crate) fn is_first(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.lag.is_none())
    }

    /// Why a server with state is receiving a snapshot, if it is.
    #[inline]
    pub(crate) fn lag(&self) -> Option<&Lag> {
        self.transfer.as_ref()?.lag.as_ref()
    }

    pub(crate) fn may_begin(&self, now: LocalTime) -> bool {
        self.transfer.is_none() && now >= self.backoff_until
    }

    /// A stateless process asks this member for a snapshot, if it [may](Self::may_begin).
    pub(crate) fn begin_first(&mut self, now: LocalTime, member: Sender) {
        if self.may_begin(now) {
            let (instance, source, incarnation) = (member.instance, member.server, Some(member.incarnation));
            self.transfer = Some(Transfer { instance, source, incarnation, ..Transfer::default() });
        }
    }

    pub(crate) fn begin_catch_up(&mut self, instance: Instance, source: ServerId, lag: Lag) {
        self.transfer = Some(Transfer { instance, source, lag: Some(lag), ..Transfer::default() });
    }

    /// A request for the snapshot's end, which frees its source for another server.
    pub(crate) fn last_request(&self) -> Option<(ServerId, SnapRequest)> {
        let Transfer { source, id, end, .. } = *self.transfer.as_ref()?;
        (id != 0).then_some((source, SnapRequest { id, from: end, credit: 0 }))
    }

    pub(crate) fn abort(&mut self, ledger: &mut Ledger) {
        self.transfer = None;
        self.spare.abort(ledger);
    }

    /// Whether the transfer has a ledger to load. Nothing is requested before, since the source's snapshot would grow old.
    pub(crate) fn poll_spare<W>(&mut self, now: LocalTime, out: &mut impl Outbox<W>) -> bool {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.lag.is_some()) else { return true };
        if transfer.lacks > 0 && now < transfer.request_at {
            return false;
        }
        let was_short = core::mem::take(&mut transfer.lacks) > 0;
        match self.spare.acquire(now, out) {
            Ok(true) => return true,
            Ok(false) => transfer.request_at = now.plus(SPARE_EVERY),
            Err(bytes) => (transfer.lacks, transfer.request_at) = (bytes, now.plus(MEMORY_EVERY)),
        }
        if transfer.lacks > 0 && !was_short {
            out.event(Event::LacksMemory { bytes: transfer.lacks });
        }
        false
    }

    /// The bytes of the spare ledger, while the host has no room for it.
    pub(crate) fn memory_lacking(&self) -> usize {
        self.transfer.as_ref().map_or(0, |transfer| transfer.lacks)
    }

    #[cold]
    pub(crate) fn release_unused_spare<W>(&mut self, now: LocalTime, out: &mut impl Outbox<W>) {
        if self.lag().is_none() {
            self.spare.release(now, out);
        }
    }

    pub(crate) fn on_no_memory(&mut self, now: LocalTime, bytes: usize) {
        (self.backoff_until, self.shortage) = (now.plus(NO_MEMORY_BACKOFF), (bytes, now.plus(MEMORY_EVERY)));
    }

    /// Ends that delay once the host has the memory.
    pub(crate) fn poll_memory(&mut self, now: LocalTime, has_memory: impl FnOnce(usize) -> bool) {
        let (bytes, ask_at) = &mut self.shortage;
        if (*ask_at..self.backoff_until).contains(&now) {
            *ask_at = now.plus(MEMORY_EVERY);
            if has_memory(*bytes) {
                self.backoff_until = now;
            }
        }
    }
}

/// Requests and replies.
impl SnapshotReceiver {
    /// When the next request is due.
    #[inline]
    pub(crate) fn due(&self) -> LocalTime {
        self.transfer.as_ref().map_or(LocalTime::NEVER, |transfer| transfer.request_at)
    }

    /// Whether the source has been silent for too long. `initial_rto` stands in for the round trip until it answers.
    pub(crate) fn poll_timeout(&mut self, now: Now, initial_rto: Span) -> bool {
        let Some(transfer) = &mut self.transfer else { return false };
        if transfer.heard_at.is_none() {
            *self.ranges.round_trip() = RttEstimator::new(initial_rto.max(RETRY_MIN));
        }
        let least = if transfer.lag.is_some() && transfer.id == 0 { Span::default() } else { SILENCE };
        let timeout = least.max(Span::new(self.ranges.round_trip().timeout(0).get() * SILENT_TIMEOUTS));
        now.heard >= transfer.heard_at.get_or_insert(now.local).plus(timeout)
    }

    /// The first request, which echoes the source's `nonce`, or a later one to an older source, if that is due.
    pub(crate) fn poll_credit(&mut self, now: LocalTime, nonce: u64) -> Option<SnapRequest> {
        let transfer = self.transfer.as_mut().filter(|transfer| !transfer.uses_ranges && now >= transfer.request_at)?;
        transfer.request_at = now.plus(self.ranges.round_trip().timeout(transfer.tries).clamp(RETRY_MIN, RETRY_MAX));
        transfer.tries += 1;
        // Requested bytes that did not arrive in time count as lost.
        transfer.credit = 2 * HALF_CREDIT + if transfer.credit > HALF_CREDIT { 0 } else { transfer.credit };
        let from = if transfer.id == 0 { nonce } else { transfer.next };
        Some(SnapRequest { id: transfer.id, from, credit: CREDIT })
    }

    /// The requests for ranges that are due, once the first credit is used or lost.
    pub(crate) fn poll_ranges(&mut self, now: LocalTime) -> Option<RangeRequests> {
        let is_due =
            |transfer: &&mut Transfer| transfer.uses_ranges && (transfer.credit == 0 || now >= transfer.request_at);
        let transfer = self.transfer.as_mut().filter(is_due)?;
        let (requests, due) = self.ranges.poll(now, transfer.id);
        (transfer.credit, transfer.request_at) = (0, due);
        requests
    }

    /// Repeats the first request at once if the source has sent a new nonce. It may be a new process by now.
    pub(crate) fn on_challenge(&mut self, now: LocalTime, from: ServerId, nonce: u64, mutation: Mutation) {
        let is_news = |transfer: &&mut Transfer| transfer.id == 0 && transfer.source == from && transfer.nonce != nonce;
        if let Some(transfer) = self.transfer.as_mut().filter(is_news) {
            (transfer.request_at, transfer.tries, transfer.nonce, transfer.heard_at) = (now, 0, nonce, None);
            transfer.incarnation.take_if(|_| !mutation.is(RemovedRule::IgnoreSuccessor));
        }
    }

    /// Handles SNAP. `uses_ranges` says that both ends support selective repeat.
    pub(crate) fn on_snap(&mut self, now: LocalTime, from: Sender, snap: &Snap<'_>, uses_ranges: bool) -> Arrival {
        let is_source = |transfer: &&mut Transfer| {
            (from.instance, from.server) == (transfer.instance, transfer.source)
                && transfer.incarnation.is_none_or(|known| known == from.incarnation)
        };
        let Some(transfer) = self.transfer.as_mut().filter(is_source) else { return Arrival::Ignored };
        if snap.end == 0 {
            return if snap.id == transfer.id { Arrival::Aborted } else { Arrival::Ignored };
        }
        let credit = transfer.credit.saturating_sub(snap.rows.len() + Snap::FIXED_LEN);
        if transfer.uses_ranges && snap.id == transfer.id {
            if self.ranges.insert(now, snap) {
                transfer.heard_at = Some(now);
            }
            (transfer.credit, transfer.request_at) = (credit, now.plus(CREDIT_TIMEOUT));
            return Arrival::Buffered;
        }
        let begins = transfer.id == 0 && snap.from == 0;
        if !(begins || snap.id == transfer.id) || snap.from != transfer.next {
            return Arrival::Ignored;
        }
        if begins && transfer.lag.is_some() && !self.spare.begin() {
            // It answers the request of an earlier transfer.
            return Arrival::Ignored;
        }
        (transfer.incarnation, transfer.id, transfer.end) = (Some(from.incarnation), snap.id, snap.end);
        (transfer.uses_ranges, transfer.tries, transfer.heard_at) = (uses_ranges, 0, Some(now));
        (transfer.next, transfer.credit) = (snap.to, credit);
        let wait = if credit <= HALF_CREDIT { Span::default() } else { RETRY_MIN };
        transfer.request_at = now.plus(if uses_ranges { CREDIT_TIMEOUT } else { wait });
        if begins {
            self.ranges.begin(snap);
            self.loader.clear();
        }
        Arrival::InOrder
    }

    /// The next buffered rows, if they have arrived. The caller applies them, and [gives them back](Self::give_back).
    pub(crate) fn pop(&mut self) -> Option<Buffered> {
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.uses_ranges)?;
        let (buffered, next) = self.ranges.pop()?;
        transfer.next = next;
        Some(buffered)
    }

    pub(crate) fn give_back(&mut self, buffered: Buffered) {
        self.ranges.give_back(buffered);
    }
}

/// Loading the rows. `None` means that the snapshot contradicts itself.
impl SnapshotReceiver {
    /// By how many bytes the spare ledger has to grow for the limits that these rows announce.
    pub(super) fn memory_needed(&mut self, encoded: &[u8]) -> usize {
        // The limits come before the records, so later rows need not be read twice.
        let Some(spare) = self.spare.ledger().filter(|_| self.loader.is_early()) else { return 0 };
        rows(encoded).flatten().map(|row| spare.growth_for(&row)).sum()
    }

    /// Loads the next row. Returns true if it ends the preamble.
    pub(super) fn load(&mut self, row: &Row, settings: &Settings) -> Option<bool> {
        let (transfer, spare) = (self.transfer.as_mut()?, self.spare.ledger()?);
        let (in_preamble, preamble) = (transfer.delivered.is_none(), &mut transfer.preamble);
        match row {
            Row::Session(_) | Row::Slots(_) | Row::Ended(_) if settings.omits(RemovedRule::SnapshotWithoutSessions) => {
            }
            Row::Configuration(body) if in_preamble => {
                let fits = body.instance == transfer.instance && body.incs.len() == settings.servers;
                preamble.configuration = Some(Configuration::from_body(body).filter(|_| fits)?);
            }
            Row::Moment(moment) if in_preamble => preamble.moment = Some(*moment),
            Row::Stream(stream) if in_preamble => preamble.streams.push(*stream).ok()?,
            Row::Limits(limits) if in_preamble => spare.prepare(limits).then_some(())?,
            Row::Head(head) if in_preamble => {
                self.loader.row(spare, row).ok()?;
                transfer.delivered = Some(head.delivered());
                return Some(true);
            }
            // The ledger refuses the rows above if they come out of turn.
            _ => self.loader.row(spare, row).ok()?,
        }
        Some(false)
    }

    pub(super) fn preamble(&self) -> Option<&Preamble> {
        self.transfer.as_ref().map(|transfer| &transfer.preamble)
    }

    /// Whether the snapshot's ledger is, or may be, further than one that has `delivered` so many entries.
    pub(super) fn needs_ledger(&self, delivered: u64) -> Option<bool> {
        let transfer = self.transfer.as_ref()?;
        Some(transfer.lag.is_none() || transfer.delivered.is_none_or(|there| there > delivered))
    }

    /// Completes the spare ledger if all rows are loaded. Returns whether they are.
    pub(super) fn try_complete_ledger(&mut self) -> Option<bool> {
        let is_whole = self.transfer.as_ref().is_some_and(|transfer| transfer.next == transfer.end);
        if is_whole {
            self.loader.finish(self.spare.ledger()?).ok()?;
        }
        Some(is_whole)
    }
}

impl fmt::Display for SnapshotReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.transfer)
    }
}
