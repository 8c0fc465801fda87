//! Sends a snapshot of this member's state at one moment, while ordering continues.
//!
//! **Why one moment.** A ledger from one moment with streams from another would miss entries or number some twice (S21,
//! S26). So configuration, clock, streams and ledger all come from the same turn. The receiver pulls later frames in
//! the normal way.
//! **How.** A receiver names the ranges that it wants, and each gets one datagram ([`ordain_wire::transfer`]). The
//! first request gives a credit of bytes instead, which is used for the first rows.
//! **Limits**: one snapshot at a time, and a member's goes before a learner's, since the order may wait for its vote. A
//! datagram scans a limited number of positions, so that a turn stays short. A transfer ends when its receiver requests
//! its end, sends JOIN, or requests no more for [`IDLE_TIMEOUT`]. At most [`RANGES_MAX`] ranges wait; the receiver
//! repeats others.
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use core::ops::Range;

use ordain_types::{LocalTime, Span, Timestamp};
use ordain_wire::bulk::pad;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::peer::{Snap, SnapRange, SnapRequest};
use ordain_wire::snapshot::{LimitsRow, Moment, Row};
use ordain_wire::transfer::STRIDE_MAX;
use ordain_wire::{BodyWriter, Full, PAYLOAD_MIN, body_max};

use super::row_writer::RowWriter;
use super::throttle::{has_too_many_frames, has_too_many_records};
use crate::configuration::Configuration;
use crate::interface::io::Sender;
use crate::interface::settings::Settings;
use crate::ledger::{Ledger, Overtaken, Snapshot};
use crate::log::{StreamRows, Streams};

/// Maximum number of requested ranges that wait.
const RANGES_MAX: usize = 1024;
/// A transfer is abandoned if its receiver requests no more for this long.
const IDLE_TIMEOUT: Span = Span::millis(1_000);

/// What a request leaves for the caller to do.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NextStep {
    Nothing,
    /// The receiver has made progress, so the brake may have to change.
    Progress,
    /// Begin a snapshot, if the request echoes a nonce.
    Begin,
    /// Reply that the snapshot no longer exists.
    Gone,
    /// The range is not valid.
    Refused,
}

/// The rows of one SNAP, which wait in the sender's buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chunk {
    from: u64,
    to: u64,
    len: usize,
    body_max: usize,
}

/// The snapshot that is being sent.
#[derive(Debug)]
struct Transfer {
    to: Sender,
    configuration: Configuration,
    moment: Moment,
    streams: StreamRows,
    limits: LimitsRow,
    snapshot: Snapshot,
    /// The position from which `credit` bytes may be sent.
    next: u64,
    credit: usize,
    /// The furthest position requested.
    furthest: u64,
    requested_at: LocalTime,
    /// The brake was applied before it began.
    was_busy: bool,
}

impl Transfer {
    /// The number of positions before the ledger's: configuration, moment, streams, limits.
    const fn preamble_len(&self) -> u64 {
        3 + self.streams.len() as u64
    }

    const fn end(&self) -> u64 {
        self.preamble_len() + self.snapshot.end()
    }

    fn goes_to(&self, process: Sender) -> bool {
        self.to.server == process.server && self.to.incarnation == process.incarnation
    }

    const fn has_credit(&self) -> bool {
        self.credit > 0 && self.next < self.end()
    }

    fn preamble_row(&self, position: u64) -> Row {
        // The streams follow the first two rows, and the limits follow the last stream.
        let stream = || self.streams.as_slice().get(usize::try_from(position - 2).ok()?);
        match position {
            0 => Row::Configuration(self.configuration.body()),
            1 => Row::Moment(self.moment),
            _ => stream().map_or(Row::Limits(self.limits), |row| Row::Stream(*row)),
        }
    }

    /// Writes as many rows of a range to `buffer` as fit a body of `body_max` bytes.
    fn fill(&self, ledger: &Ledger, range: Range<u64>, body_max: usize, buffer: &mut [u8]) -> Result<Chunk, Overtaken> {
        let mut writer = RowWriter::new(&mut buffer[..body_max - HEAD_LEN - Snap::FIXED_LEN]);
        let from = range.start;
        let to = self.write_rows(ledger, range, &mut writer)?;
        Ok(Chunk { from, to, len: writer.len(), body_max })
    }

    /// Returns the position after the last row that has fitted.
    fn write_rows(&self, ledger: &Ledger, range: Range<u64>, writer: &mut RowWriter<'_>) -> Result<u64, Overtaken> {
        let preamble_len = self.preamble_len();
        for position in range.start..range.end.min(preamble_len) {
            if !writer.put(&self.preamble_row(position)) {
                return Ok(position);
            }
        }
        if range.end <= preamble_len {
            return Ok(range.end);
        }
        // The ledger counts its positions from the preamble's end.
        let from = range.start.max(preamble_len);
        let to = ledger.tell(&self.snapshot, from - preamble_len, range.end - from, |row| writer.put(row))?;
        Ok(preamble_len + to)
    }
}

#[derive(Debug)]
pub(crate) struct SnapshotSender {
    transfer: Option<Transfer>,
    /// The requested ranges that are still to be sent.
    ranges: VecDeque<SnapRange>,
    buffer: Box<[u8]>,
}

impl SnapshotSender {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            transfer: None,
            ranges: VecDeque::with_capacity(RANGES_MAX),
            buffer: vec![0; settings.body_max].into_boxed_slice(),
        }
    }

    /// The bytes that `new` allocates.
    pub(crate) fn memory(settings: &Settings) -> usize {
        RANGES_MAX * size_of::<SnapRange>() + settings.body_max
    }

    /// The receiver and the id of the snapshot that is being sent.
    #[inline]
    pub(crate) fn current(&self) -> Option<(Sender, u64)> {
        self.transfer.as_ref().map(|transfer| (transfer.to, transfer.snapshot.number()))
    }

    /// Handles SNAP_REQ, which begins or ends a transfer.
    /// `has_priority` says that the requester goes before the current receiver.
    pub(crate) fn on_request(
        &mut self,
        now: LocalTime,
        from: Sender,
        request: &SnapRequest,
        has_priority: bool,
        ledger: &mut Ledger,
    ) -> NextStep {
        let credit = usize::try_from(request.credit).unwrap_or(0);
        let is_first_request = request.id == 0;
        if is_first_request {
            return self.on_first_request(now, from, credit, has_priority);
        }
        let Some(transfer) = &mut self.transfer else { return NextStep::Gone };
        if !transfer.goes_to(from) || request.id != transfer.snapshot.number() || request.from > transfer.end() {
            return NextStep::Gone;
        }
        // By asking for the end, the receiver frees this server for another transfer.
        if request.from == transfer.end() {
            self.finish(from, ledger);
        }
        NextStep::Nothing
    }

    /// Handles a SNAP_REQ that names no snapshot yet.
    fn on_first_request(&mut self, now: LocalTime, from: Sender, credit: usize, has_priority: bool) -> NextStep {
        let Some(transfer) = &mut self.transfer else { return NextStep::Begin };
        debug_assert!(transfer.snapshot.number() != 0, "snapshots are numbered from 1");
        if transfer.goes_to(from) && transfer.furthest == 0 {
            // The first request was delayed, or the rows are in flight. A new snapshot would abort the current one.
            transfer.next = 0;
            transfer.credit = credit;
            return NextStep::Nothing;
        }
        // A recent nonce proves that this is the server's current process, so a transfer to a predecessor may end.
        let is_same_server = transfer.to.server == from.server;
        let is_idle = now.since(transfer.requested_at) >= IDLE_TIMEOUT;
        if is_same_server || is_idle || has_priority { NextStep::Begin } else { NextStep::Nothing }
    }

    /// Handles SNAP_RANGE. Counts a range in `dropped` if too many wait.
    pub(crate) fn on_range(&mut self, now: LocalTime, from: Sender, range: &SnapRange, dropped: &mut u64) -> NextStep {
        let Some(transfer) = &mut self.transfer else { return NextStep::Gone };
        if !transfer.goes_to(from) || range.id != transfer.snapshot.number() {
            return NextStep::Gone;
        }
        if range.from >= transfer.end() || usize::from(range.room) < body_max(PAYLOAD_MIN) {
            return NextStep::Refused;
        }
        if self.ranges.len() < RANGES_MAX {
            self.ranges.push_back(*range);
        } else {
            *dropped += 1;
        }
        transfer.requested_at = now;
        if range.from <= transfer.furthest {
            return NextStep::Nothing;
        }
        transfer.furthest = range.from;
        NextStep::Progress
    }

    /// Takes a snapshot of this moment. It replaces any other.
    pub(crate) fn begin(&mut self, now: LocalTime, to: Sender, credit: u32, source: Source<'_>) {
        let Source { configuration, hlc, streams, ledger, was_busy } = source;

        self.ranges.clear();
        self.transfer = Some(Transfer {
            to,
            configuration,
            moment: Moment { hlc, max_ts: streams.max_ts(), merged: streams.last_delivered() },
            streams: streams.positions(),
            limits: ledger.limits_row(),
            snapshot: ledger.begin_snapshot(),
            next: 0,
            credit: usize::try_from(credit).unwrap_or(0),
            furthest: 0,
            requested_at: now,
            was_busy,
        });
    }

    /// Ends the transfer to a process, if there is one. Another may then request a snapshot.
    pub(crate) fn finish(&mut self, to: Sender, ledger: &mut Ledger) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.goes_to(to)) {
            self.transfer = None;
            ledger.end_snapshot();
        }
    }

    /// Forgets the transfer, because its ledger was cleared or replaced.
    pub(crate) fn abort(&mut self) {
        self.transfer = None;
    }

    /// Whether clients must slow down for the transfer to succeed.
    pub(crate) fn needs_brake(&self, ledger: &Ledger, streams: &Streams) -> bool {
        let Some(transfer) = &self.transfer else { return false };
        let Transfer { snapshot, furthest, was_busy, streams: rows, .. } = transfer;
        // Parts or data may fill the ledger long before `retain_entries` does. But one that has dropped nothing yet has
        // more room than records.
        let records = snapshot.records_before(u64::MAX);
        let retained = if ledger.retained_from().get() > 1 { records } else { ledger.limits().retain_entries as u64 };
        // A busy order gives the transfer a head start, which covers the requests in flight at each later brake.
        let lacks_head_start = *was_busy && snapshot.records_before(*furthest) < records / 4;
        lacks_head_start
            || has_too_many_records(ledger, snapshot, retained, *furthest)
            || has_too_many_frames(streams, rows.as_slice(), *furthest, transfer.end())
    }

    /// When the transfer is abandoned, unless the receiver requests more.
    pub(crate) fn expires_at(&self) -> LocalTime {
        self.transfer.as_ref().map_or(LocalTime::NEVER, |transfer| transfer.requested_at.plus(IDLE_TIMEOUT))
    }

    pub(crate) fn has_more_to_send(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.has_credit() || !self.ranges.is_empty())
    }

    /// Prepares the next datagram, if one is requested. `path_max` is the largest body that reaches the receiver whole.
    pub(crate) fn next_chunk(&mut self, ledger: &Ledger, path_max: usize) -> Result<Option<Chunk>, Overtaken> {
        let Some(transfer) = &mut self.transfer else { return Ok(None) };
        if let Some(SnapRange { from, positions, room, .. }) = self.ranges.pop_front() {
            let range = from..from + STRIDE_MAX.min(positions.into());
            let chunk = transfer.fill(ledger, range, path_max.min(room.into()), &mut self.buffer)?;
            return Ok(Some(chunk));
        }
        if !transfer.has_credit() {
            return Ok(None);
        }
        // No range waits, so this chunk is sent on credit. It may exceed `path_max`, and is then left to the transport.
        let range = transfer.next..transfer.next + STRIDE_MAX;
        let chunk = transfer.fill(ledger, range, self.buffer.len(), &mut self.buffer)?;
        transfer.next = chunk.to;
        transfer.credit = transfer.credit.saturating_sub(chunk.len + Snap::FIXED_LEN);
        Ok(Some(chunk))
    }

    /// Writes the chunk that was just prepared as a SNAP.
    pub(crate) fn put(&self, chunk: Chunk, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let Chunk { from, to, len, body_max } = chunk;
        let Some(transfer) = &self.transfer else { return Ok(()) };
        Snap { id: transfer.snapshot.number(), from, to, end: transfer.end(), rows: &self.buffer[..len] }.put(body)?;
        pad(body, body_max);
        Ok(())
    }
}

/// The state that a snapshot is taken of.
pub(crate) struct Source<'a> {
    pub(crate) configuration: Configuration,
    pub(crate) hlc: Timestamp,
    pub(crate) streams: &'a Streams,
    pub(crate) ledger: &'a mut Ledger,
    /// Whether the brake is on.
    pub(crate) was_busy: bool,
}
