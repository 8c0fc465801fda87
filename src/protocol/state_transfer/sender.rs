//! Sends a snapshot of this member's state at one moment, while ordering continues.
//!
//! **Why one moment.** A ledger from one moment with streams from another would miss entries or number some twice (S21,
//! S26). So configuration, clock, streams and ledger all come from the same round. The receiver pulls later frames in
//! the normal way.
//! **Why a nonce.** The request that starts a snapshot must echo a single-use nonce from this member. Otherwise anybody
//! could keep a server out by replaying its old request.
//! **How.** A receiver names the ranges that it wants, and each gets one datagram ([`crate::wire::transfer`]). The first
//! request, and all of an older build, name a position and a credit of bytes instead.
//! **Limits**: one snapshot at a time, and a member's goes before a learner's, since the order may wait for its vote. A
//! round sends [`DATAGRAMS`] datagrams and scans a limited number of positions for each, so that it stays short. A
//! snapshot ends when its receiver requests its end, asks for admission, or requests no more for [`PATIENCE`]. At
//! most [`WANTED_MAX`] ranges wait; the receiver repeats others. **Not here**: slowing clients down (`brake`).
use core::ops::Range;

use crate::protocol::configuration::Configuration;
use crate::protocol::ledger::Snapshot;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, Sender, To};
use crate::types::{LocalTime, SERVERS_MAX, Span};
use crate::wire::bulk::pad;
use crate::wire::bytes::HEAD_LEN;
use crate::wire::peer::{Snap, SnapRange, SnapRequest};
use crate::wire::snapshot::{LimitsRow, Moment, Row, StreamRow};
use crate::wire::transfer::STRIDE_MAX;
use crate::wire::{Features, Few, PAYLOAD_MIN, body_max};

/// Maximum number of snapshot datagrams per round.
const DATAGRAMS: usize = 8;
/// Maximum number of requested ranges that wait.
pub(crate) const WANTED_MAX: usize = 1024;
/// A snapshot is abandoned if its receiver requests no more for this long.
const PATIENCE: Span = Span::millis(1_000);
/// A place that needs another snapshot within this time has probably failed with the last one.
const AGAIN_WITHIN: Span = Span::secs(5);
/// Maximum number of streams that a server holds.
const STREAMS_MAX: usize = 2 * SERVERS_MAX;

/// A snapshot that is being sent.
#[derive(Clone, Debug)]
pub(crate) struct Giving {
    pub(crate) to: Sender,
    pub(crate) snapshot: Snapshot,
    configuration: Configuration,
    moment: Moment,
    pub(crate) streams: Few<StreamRow, STREAMS_MAX>,
    /// The ledger's limits, if the receiver supports them.
    limits: Option<LimitsRow>,
    at: u64,
    /// The furthest position requested, and when it was requested.
    pub(crate) furthest: u64,
    asked: LocalTime,
    credit: usize,
    /// The last snapshot for this place has probably failed.
    pub(crate) is_again: bool,
}

impl Giving {
    /// The number of positions before the ledger's: configuration, moment, streams, limits.
    const fn before(&self) -> u64 {
        3 + self.streams.len() as u64
    }

    pub(crate) const fn end(&self) -> u64 {
        self.before() + self.snapshot.end()
    }

    fn goes_to(&self, process: Sender) -> bool {
        (self.to.server, self.to.incarnation) == (process.server, process.incarnation)
    }

    const fn has_credit(&self) -> bool {
        self.credit > 0 && self.at < self.end()
    }

    fn row(&self, at: u64) -> Option<Row> {
        match usize::try_from(at).ok()? {
            0 => Some(Row::Configuration(self.configuration.body())),
            1 => Some(Row::Moment(self.moment)),
            more => {
                let stream = self.streams.as_slice().get(more - 2).map(|row| Row::Stream(*row));
                stream.or(self.limits.map(Row::Limits))
            }
        }
    }
}

impl<W: Copy> Replica<W> {
    /// Handles SNAP_REQ.
    pub(crate) fn on_snap_request(&mut self, now: Now, from: Sender, got: &SnapRequest, out: &mut impl Outbox<W>) {
        if !self.is_member() || self.lacks_quota(from) || self.lacks_idempotency(now, from) {
            return;
        }
        let credit = usize::try_from(got.credit).unwrap_or(0);
        let another = |giving: &Giving| {
            let gives_way = self.is_named(from) && !self.is_named(giving.to);
            giving.to.server != from.server && now.local.since(giving.asked) < PATIENCE && !gives_way
        };
        let is_busy = self.state.sending.as_ref().is_some_and(another);
        let of_this = |giving: &&mut Giving| {
            giving.goes_to(from) && got.id == giving.snapshot.number() && got.from <= giving.end()
        };
        if let Some(giving) = self.state.sending.as_mut().filter(of_this) {
            if got.from == giving.end() {
                self.snapshot_taken(from);
            } else if got.from > giving.furthest {
                // The receiver made progress, so this credit adds to what is in flight. A repeated request would not
                // prove it alive.
                (giving.furthest, giving.asked) = (got.from, now.local);
                (giving.at, giving.credit) = (giving.at.max(got.from), (giving.credit + credit).min(2 * credit));
                self.note_given(now, from);
            } else if got.from == giving.furthest {
                (giving.at, giving.credit) = (got.from, credit);
            }
        } else if got.id != 0 {
            self.snapshot_over(from, got.id, out);
        } else if is_busy {
            // The requester will retry soon.
        } else if let Some(giving) = self.state.sending.as_mut().filter(|held| held.goes_to(from) && held.furthest == 0)
        {
            // The first request was delayed, or the rows are in transit. A new snapshot would abort the current one.
            (giving.at, giving.credit) = (0, credit);
        } else if self.spends_nonce(now, from.server, got.from) {
            // A recent nonce proves that this is the current process at its place, so abort any snapshot for a
            // predecessor.
            self.begin_giving(now, from, got);
        } else {
            self.challenge(now, from.server, out);
        }
    }

    /// Handles SNAP_RANGE.
    pub(crate) fn on_snap_range(&mut self, now: Now, from: Sender, got: &SnapRange, out: &mut impl Outbox<W>) {
        let of_this = |giving: &&mut Giving| giving.goes_to(from) && got.id == giving.snapshot.number();
        let Some(giving) = self.state.sending.as_mut().filter(of_this) else {
            return self.snapshot_over(from, got.id, out);
        };
        if got.from >= giving.end() || usize::from(got.room) < body_max(PAYLOAD_MIN) {
            self.counters.messages_refused += 1;
            return;
        }
        giving.asked = now.local;
        if got.from > giving.furthest {
            giving.furthest = got.from;
            self.note_given(now, from);
        }
        if self.join.wanted.len() < WANTED_MAX {
            self.join.wanted.push_back(*got);
        } else {
            self.counters.snapshot_requests_dropped += 1;
        }
    }

    /// The receiver has made progress.
    fn note_given(&mut self, now: Now, to: Sender) {
        self.join.gave[to.server.index()] = Some(now.local);
        self.set_brake(now);
    }

    fn begin_giving(&mut self, now: Now, to: Sender, got: &SnapRequest) {
        let Some(configuration) = self.state.configuration else { return };
        let mut streams = Few::new();
        for (row, stream) in self.streams.live().iter().enumerate() {
            // Include all rows, because they are addressed by index, and other streams only if they have undelivered
            // entries.
            if row < self.streams.listed().len() || !stream.is_delivered() {
                let fits = streams.push(stream.told());
                assert!(fits.is_ok(), "more streams than there is memory for");
            }
        }
        let moment =
            Moment { hlc: self.hlc.last(), max_ts: self.streams.max_ts(), merged: self.streams.last_delivered() };
        let limits = to.speaks.has(Features::SETTINGS).then(|| self.ledger.limits_row());
        let snapshot = self.ledger.begin_snapshot();
        let credit = usize::try_from(got.credit).unwrap_or(0);
        let asked = now.local;
        let is_again = self.join.gave[to.server.index()].is_some_and(|at| asked.since(at) < AGAIN_WITHIN);
        self.state.sending = Some(Giving {
            to,
            snapshot,
            configuration,
            moment,
            streams,
            limits,
            at: 0,
            furthest: 0,
            credit,
            asked,
            is_again,
        });
        self.join.wanted.clear();
        self.counters.snapshots_given += 1;
    }

    /// Ends the snapshot for a process that needs no more of it. Another may then request one.
    pub(crate) fn snapshot_taken(&mut self, by: Sender) {
        if self.state.sending.as_ref().is_some_and(|giving| giving.goes_to(by)) {
            self.state.sending = None;
            self.ledger.end_snapshot();
        }
    }

    fn snapshot_over(&mut self, to: Sender, id: u64, out: &mut impl Outbox<W>) {
        let over = Snap { id, from: 0, to: 0, end: 0, rows: &[] };
        self.send(To::One(to.server), out, |body, _| {
            let fits = over.put(body);
            assert!(fits.is_ok(), "an empty SNAP must fit a datagram");
        });
    }

    /// Sends the requested part of the snapshot, a little in each round. Returns when to continue.
    pub(crate) fn give(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Some(mut giving) = self.state.sending.take() else { return LocalTime::NEVER };
        if now.local.since(giving.asked) >= PATIENCE {
            self.ledger.end_snapshot();
            return LocalTime::NEVER;
        }
        for _ in 0..DATAGRAMS.min(out.room(To::One(giving.to.server))) {
            if self.give_next(&mut giving, out).is_none() {
                self.ledger.end_snapshot();
                self.snapshot_over(giving.to, giving.snapshot.number(), out);
                return LocalTime::NEVER;
            }
        }
        let more = giving.has_credit() || !self.join.wanted.is_empty();
        let again = if more { now.local } else { giving.asked.plus(PATIENCE) };
        self.state.sending = Some(giving);
        again
    }

    /// Sends the next datagram, if one is wanted. Returns `None` if the order has overtaken the snapshot.
    fn give_next(&mut self, giving: &mut Giving, out: &mut impl Outbox<W>) -> Option<()> {
        if let Some(SnapRange { from, positions, room, .. }) = self.join.wanted.pop_front() {
            let room = self.transport.body_max_to(giving.to.server).min(room.into());
            self.give_rows(giving, from..from + STRIDE_MAX.min(positions.into()), room, out)?;
        } else if giving.has_credit() {
            let (to, len) = self.give_rows(giving, giving.at..giving.at + STRIDE_MAX, self.settings.body_max, out)?;
            (giving.at, giving.credit) = (to, giving.credit.saturating_sub(len + Snap::FIXED_LEN));
        }
        Some(())
    }

    /// Sends as much of a range as fits a body of `room` bytes. Returns where that ends, and the bytes of its rows.
    fn give_rows(
        &mut self,
        giving: &Giving,
        range: Range<u64>,
        room: usize,
        out: &mut impl Outbox<W>,
    ) -> Option<(u64, usize)> {
        let (id, from, end) = (giving.snapshot.number(), range.start, giving.end());
        let mut rows = core::mem::take(&mut self.join.rows);
        let filled = self.fill(giving, range, &mut rows[..room - HEAD_LEN - Snap::FIXED_LEN]);
        if let Some((to, len)) = filled {
            self.send(To::One(giving.to.server), out, |body, _| {
                let fits = Snap { id, from, to, end, rows: &rows[..len] }.put(body);
                assert!(fits.is_ok(), "the rows were cut to what fits a datagram");
                if giving.to.speaks.has(Features::PAD) {
                    pad(body, room);
                }
            });
        }
        self.join.rows = rows;
        filled
    }

    /// Writes as many rows of a range as fit. Returns where they end, and their bytes.
    fn fill(&self, giving: &Giving, range: Range<u64>, bytes: &mut [u8]) -> Option<(u64, usize)> {
        let mut len = 0;
        let mut put = |row: &Row| {
            let written = bytes.get_mut(len..).and_then(|left| row.write(left));
            len += written.unwrap_or(0);
            written.is_some()
        };
        let before = giving.before();
        for at in range.start..range.end.min(before) {
            if giving.row(at).is_some_and(|row| !put(&row)) {
                return Some((at, len));
            }
        }
        if range.end <= before {
            return Some((range.end, len));
        }
        let from = range.start.max(before);
        let told = self.ledger.tell(&giving.snapshot, from - before, range.end - from, put).ok()?;
        Some((before + told, len))
    }
}
