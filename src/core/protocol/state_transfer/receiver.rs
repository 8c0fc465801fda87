//! Receives a snapshot, into a spare ledger that replaces the server's own once it is whole.
//!
//! **How.** The first request gives a credit of bytes, so the oldest records leave before they expire. The rest comes
//! by selective repeat (`ranges`).
//! **Limits**: one snapshot at a time. A source that sends nothing for
//! [`SILENT_TIMEOUTS`] retransmission timeouts has failed. It has at least [`SILENCE`], unless a server with state is
//! still waiting for its first row: the order may be waiting too, and asking another source loses nothing.
use alloc::boxed::Box;
use core::fmt;

use ordain_types::{Incarnation, Instance, LocalTime, ServerId, Span, mutate};
use ordain_wire::congestion::RttEstimator;
use ordain_wire::peer::{Snap, SnapRequest};
use ordain_wire::snapshot::{Moment, Row, rows};

use super::lagging::{Lag, RETRY_MIN};
use super::ranges::{Buffered, RangeRequests, Ranges};
use super::spare::{Acquired, Spare};
use crate::configuration::Configuration;
use crate::interface::events::Event;
use crate::interface::io::{Now, Outbox, Sender};
use crate::interface::ledger_plan::LedgerPlan;
use crate::interface::settings::Settings;
use crate::ledger::{Ledger, SnapshotLoader};
use crate::log::StreamRows;

/// The bytes of the first credit, which fit a default socket buffer.
const CREDIT: u32 = 96 * 1024;
/// What is missing of the first credit is lost if nothing has come for this long.
const CREDIT_TIMEOUT: Span = Span::millis(1);
const SILENCE: Span = Span::millis(450);
const SILENT_TIMEOUTS: u64 = 8;
const RETRY_MAX: Span = Span::millis(100);
/// The retry delay after there was not enough memory, so that other servers can get a snapshot meanwhile.
const NO_MEMORY_BACKOFF: Span = Span::secs(5);
/// How often a host that lacks memory is asked for it again.
const MEMORY_EVERY: Span = Span::millis(100);
/// How often the host is asked whether it has built the spare ledger.
const SPARE_EVERY: Span = Span::millis(1);

/// Memory that the host has refused, and when to ask for it again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shortage {
    pub(crate) bytes: usize,
    pub(crate) ask_at: LocalTime,
}

impl Shortage {
    pub(crate) fn new(now: LocalTime, bytes: usize) -> Self {
        Self { bytes, ask_at: now.plus(MEMORY_EVERY) }
    }
}

/// A snapshot contradicts itself, or what this server holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contradiction;

/// R-SNAP: a server goes on with the ledger that has delivered more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    OwnLedger,
    SnapshotLedger,
}

/// What a row of the snapshot was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loaded {
    /// It was the ledger's first, so the preamble is complete.
    EndOfPreamble,
    Other,
}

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
    memory_lacking: usize,
    source: ServerId,
    /// The source's process, once that is known.
    incarnation: Option<Incarnation>,
    /// The id of the source's snapshot, and its end; zero before the first reply.
    id: u64,
    end: u64,
    /// The position up to which rows were handed to the caller.
    next: u64,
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

impl Transfer {
    fn comes_from(&self, sender: Sender) -> bool {
        sender.instance == self.instance
            && sender.server == self.source
            && self.incarnation.is_none_or(|known| known == sender.incarnation)
    }

    /// Whether the receiving server has a ledger already, and only catches up.
    #[inline(always)]
    fn receiver_has_state(&self) -> bool {
        self.lag.is_some()
    }

    /// Whether the source has sent the snapshot's first datagram.
    fn has_begun(&self) -> bool {
        self.id != 0
    }

    fn use_credit(&mut self, snap: &Snap<'_>) {
        self.credit = self.credit.saturating_sub(snap.rows.len() + Snap::FIXED_LEN);
    }

    /// Moves past the snapshot's first SNAP. The rest of the credit may still be on its way.
    fn begin(&mut self, now: LocalTime, from: Sender, snap: &Snap<'_>) {
        self.incarnation = Some(from.incarnation);
        self.id = snap.id;
        self.end = snap.end;
        self.next = snap.to;
        self.heard_at = Some(now);
        self.use_credit(snap);
        self.request_at = now.plus(CREDIT_TIMEOUT);
    }
}

#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    transfer: Option<Transfer>,
    ranges: Box<Ranges>,
    loader: Box<SnapshotLoader>,
    pub(crate) spare: Spare,
    backoff_until: LocalTime,
    /// What has caused that back-off.
    shortage: Shortage,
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
            self.transfer = Some(Transfer {
                instance: member.instance,
                source: member.server,
                incarnation: Some(member.incarnation),
                ..Transfer::default()
            });
        }
    }

    pub(crate) fn begin_catch_up(&mut self, instance: Instance, source: ServerId, lag: Lag) {
        assert!(self.transfer.is_none(), "a server receives one snapshot at a time");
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

    /// Tries to acquire the spare ledger, and sets when to try again. Returns whether the transfer has a ledger to
    /// load. Nothing is requested before, since the source's snapshot would grow old.
    pub(crate) fn poll_spare<W>(&mut self, now: LocalTime, out: &mut impl Outbox<W>) -> bool {
        // A stateless process loads into its own ledger.
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.receiver_has_state()) else {
            return true;
        };
        if transfer.memory_lacking > 0 && now < transfer.request_at {
            return false;
        }
        let was_short = transfer.memory_lacking > 0;
        transfer.memory_lacking = 0;
        match self.spare.acquire(now, out) {
            Acquired::Ready => return true,
            Acquired::BeingBuilt => transfer.request_at = now.plus(SPARE_EVERY),
            Acquired::NoMemory { bytes } => {
                transfer.memory_lacking = bytes;
                transfer.request_at = now.plus(MEMORY_EVERY);
                if !was_short {
                    out.event(Event::LacksMemory { bytes });
                }
            }
        }
        false
    }

    /// The bytes of the spare ledger, while the host has no room for it.
    pub(crate) fn memory_lacking(&self) -> usize {
        self.transfer.as_ref().map_or(0, |transfer| transfer.memory_lacking)
    }

    #[cold]
    pub(crate) fn release_unused_spare<W>(&mut self, now: LocalTime, out: &mut impl Outbox<W>) {
        if self.lag().is_none() {
            self.spare.release(now, out);
        }
    }

    pub(crate) fn on_no_memory(&mut self, now: LocalTime, bytes: usize) {
        self.backoff_until = now.plus(NO_MEMORY_BACKOFF);
        self.shortage = Shortage::new(now, bytes);
    }

    /// Ends the back-off that `on_no_memory` has begun, once the host has the memory.
    pub(crate) fn poll_memory(&mut self, now: LocalTime, has_memory: impl FnOnce(usize) -> bool) {
        if now < self.shortage.ask_at || now >= self.backoff_until {
            return;
        }
        self.shortage.ask_at = now.plus(MEMORY_EVERY);
        if has_memory(self.shortage.bytes) {
            self.backoff_until = now;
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
        // The source is new or has sent a new nonce, so its round trip and its silence are measured from here.
        if transfer.heard_at.is_none() {
            *self.ranges.round_trip() = RttEstimator::new(initial_rto.max(RETRY_MIN));
        }
        let heard_at = *transfer.heard_at.get_or_insert(now.local);
        // The order may be waiting for a server with state. Before the first row, a change of source loses nothing, so
        // such a server does not wait for `SILENCE`.
        let least = if transfer.receiver_has_state() && !transfer.has_begun() { Span::default() } else { SILENCE };
        let timeout = least.max(Span::new(self.ranges.round_trip().timeout(0).get() * SILENT_TIMEOUTS));
        // `now.heard` is the local time up to which all input is read. A reply that is still unread is no silence.
        now.heard >= heard_at.plus(timeout)
    }

    /// The first SNAP_REQ, or its repetition, if that is due. It echoes the source's `nonce`.
    pub(crate) fn poll_first_request(&mut self, now: LocalTime, nonce: u64) -> Option<SnapRequest> {
        let transfer = self.transfer.as_mut()?;
        if transfer.has_begun() || now < transfer.request_at {
            return None;
        }
        transfer.request_at = now.plus(self.ranges.round_trip().timeout(transfer.tries).clamp(RETRY_MIN, RETRY_MAX));
        transfer.tries += 1;
        transfer.credit = CREDIT as usize;
        // This request has no position, so that field carries the nonce.
        Some(SnapRequest { id: 0, from: nonce, credit: CREDIT })
    }

    /// The requests for ranges that are due, once the first credit is used or lost.
    pub(crate) fn poll_ranges(&mut self, now: LocalTime) -> Option<RangeRequests> {
        let transfer = self.transfer.as_mut()?;
        let awaits_credit = transfer.credit > 0 && now < transfer.request_at;
        if !transfer.has_begun() || awaits_credit {
            return None;
        }
        let (requests, due) = self.ranges.poll(now, transfer.id);
        transfer.credit = 0;
        transfer.request_at = due;
        requests
    }

    /// Repeats the first request at once if the source has sent a new nonce. It may be a new process by now.
    pub(crate) fn on_challenge(&mut self, now: LocalTime, from: ServerId, nonce: u64) {
        let Some(transfer) = &mut self.transfer else { return };
        if transfer.has_begun() || transfer.source != from || transfer.nonce == nonce {
            return;
        }
        transfer.nonce = nonce;
        transfer.request_at = now;
        transfer.tries = 0;
        transfer.heard_at = None;
        transfer.incarnation = None;
    }

    /// Handles SNAP.
    pub(crate) fn on_snap(&mut self, now: LocalTime, from: Sender, snap: &Snap<'_>) -> Arrival {
        let Some(transfer) = &mut self.transfer else { return Arrival::Ignored };
        if !transfer.comes_from(from) {
            return Arrival::Ignored;
        }
        let is_current = snap.id == transfer.id;
        if snap.end == 0 {
            // An end of zero says that the source no longer has that snapshot.
            return if is_current { Arrival::Aborted } else { Arrival::Ignored };
        }
        if is_current && transfer.has_begun() {
            let is_new = self.ranges.insert(now, snap);
            if is_new {
                transfer.heard_at = Some(now);
            }
            transfer.use_credit(snap);
            transfer.request_at = now.plus(CREDIT_TIMEOUT);
            return Arrival::Buffered;
        }

        let is_first = !transfer.has_begun() && snap.from == 0;
        if !is_first {
            return Arrival::Ignored;
        }
        // A server with state keeps its ledger meanwhile, and loads the snapshot into a spare ledger.
        if transfer.receiver_has_state() {
            if !self.spare.is_ready() {
                // Nothing is requested before the spare ledger is ready, so this answers an earlier transfer.
                return Arrival::Ignored;
            }
            self.spare.begin();
        }
        self.ranges.begin(snap, CREDIT as usize);
        // The loader may still hold the progress of an earlier transfer.
        self.loader.clear();
        transfer.begin(now, from, snap);
        Arrival::InOrder
    }

    /// The next buffered rows, if they have arrived. The caller applies them, and [gives them back](Self::give_back).
    pub(crate) fn pop(&mut self) -> Option<Buffered> {
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.has_begun())?;
        let (buffered, next) = self.ranges.pop()?;
        transfer.next = next;
        Some(buffered)
    }

    pub(crate) fn give_back(&mut self, buffered: Buffered) {
        self.ranges.give_back(buffered);
    }
}

/// Loading the rows.
impl SnapshotReceiver {
    /// By how many bytes the spare ledger has to grow for the limits that these rows announce.
    pub(super) fn memory_needed(&mut self, encoded: &[u8]) -> usize {
        // The limits come before the records, so later rows need not be read twice.
        if !self.loader.is_early() {
            return 0;
        }
        let Some(spare) = self.spare.ledger() else { return 0 };
        rows(encoded).flatten().map(|row| spare.growth_for(&row)).sum()
    }

    /// Loads the next row.
    pub(super) fn load(&mut self, row: &Row, settings: &Settings) -> Result<Loaded, Contradiction> {
        let transfer = self.transfer.as_mut().ok_or(Contradiction)?;
        let spare = self.spare.ledger().ok_or(Contradiction)?;
        let in_preamble = transfer.delivered.is_none();
        let preamble = &mut transfer.preamble;
        mutate!(SnapshotWithoutSessions in settings.mutation(), if matches!(row, Row::Session(_) | Row::Slots(_) | Row::Ended(_)) => return Ok(Loaded::Other));
        match row {
            Row::Configuration(body) if in_preamble => {
                if body.instance != transfer.instance || body.incs.len() != settings.servers {
                    return Err(Contradiction);
                }
                preamble.configuration = Some(Configuration::from_body(body).ok_or(Contradiction)?);
            }
            Row::Moment(moment) if in_preamble => preamble.moment = Some(*moment),
            Row::Stream(stream) if in_preamble => preamble.streams.push(*stream).map_err(|_| Contradiction)?,
            Row::Limits(limits) if in_preamble => {
                if !spare.prepare(limits) {
                    return Err(Contradiction);
                }
            }
            Row::Head(head) if in_preamble => {
                self.loader.row(spare, row).map_err(|_| Contradiction)?;
                transfer.delivered = Some(head.delivered());
                return Ok(Loaded::EndOfPreamble);
            }
            // The ledger refuses the rows above if they come out of turn.
            _ => self.loader.row(spare, row).map_err(|_| Contradiction)?,
        }
        Ok(Loaded::Other)
    }

    pub(super) fn preamble(&self) -> Result<Preamble, Contradiction> {
        let transfer = self.transfer.as_ref().ok_or(Contradiction)?;
        Ok(transfer.preamble.clone())
    }

    /// Chooses between the snapshot's ledger and one that has `delivered` so many entries. Until the snapshot has said
    /// how far it is, it counts as further.
    pub(super) fn ledger_to_keep(&self, delivered: u64) -> Result<Keep, Contradiction> {
        let transfer = self.transfer.as_ref().ok_or(Contradiction)?;
        let is_stateless = transfer.lag.is_none();
        let is_further = transfer.delivered.is_none_or(|at_source| at_source > delivered);
        Ok(if is_stateless || is_further { Keep::SnapshotLedger } else { Keep::OwnLedger })
    }

    pub(super) fn has_all_rows(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.next == transfer.end)
    }

    /// Completes the spare ledger after its last row.
    pub(super) fn complete_ledger(&mut self) -> Result<(), Contradiction> {
        let spare = self.spare.ledger().ok_or(Contradiction)?;
        self.loader.finish(spare).map_err(|_| Contradiction)
    }
}

impl fmt::Display for SnapshotReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.transfer)
    }
}
