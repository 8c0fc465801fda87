//! Receives a snapshot, into a spare ledger that replaces the server's own once it is whole.
//!
//! **How.** The first request gives a credit of bytes, so the oldest records leave before they expire. The rest comes
//! by selective repeat (`pieces`). An older source gets more credit instead, and resends all rows from a lost one on.
//! The first rows describe the streams. A process without state installs those at once, so that it can store frames
//! while the ledger is still arriving. Any other changes nothing before the last row, because the source may die.
//! **Limits**: a source that sends nothing for [`SILENCE`], or for [`SILENT_TIMEOUTS`] RTOs if that is longer, has failed.
//! **Not here**: when a server with state needs a snapshot, and how it is installed (`catch_up`).
use super::lagging::Lag;
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Event, SnapshotReason};
use crate::protocol::replica::io::{Now, Outbox, Sender, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{Incarnation, Instance, LocalTime, ServerId, Span};
use crate::wire::peer::{Exists, Snap, SnapRequest};
use crate::wire::snapshot::{Moment, Row, StreamRow, rows};
use crate::wire::transfer::RttEstimator;
use crate::wire::{Features, Few};

/// The bytes of one credit. At most one and a half are in flight, which fits a default socket buffer.
const CREDIT: u32 = 96 * 1024;
const HALF: usize = CREDIT as usize / 2;
/// What is missing of the first credit is lost if nothing has come for this long.
const LULL: Span = Span::millis(1);
const SILENCE: Span = Span::millis(450);
const SILENT_TIMEOUTS: u64 = 8;
/// Maximum number of pieces applied at a time, so that a round stays short when a gap has been filled.
const PIECES: usize = 16;
/// The retry delay after there was not enough memory for a snapshot.
const REST: Span = Span::secs(5);
pub(crate) const WAIT_MIN: Span = Span::millis(5);
const WAIT_MAX: Span = Span::millis(100);
const STREAMS_MAX: usize = 2 * crate::types::SERVERS_MAX;

/// The progress of receiving a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotFetch {
    pub(crate) instance: Instance,
    /// Why a server with state needs it; `None` for a process without state.
    pub(crate) lag: Option<Lag>,
    pub(crate) source: ServerId,
    /// The source's process, once that is known.
    incarnation: Option<Incarnation>,
    /// The id of the source's snapshot, and its end; zero before the first reply.
    id: u64,
    end: u64,
    /// The position up to which rows were applied.
    at: u64,
    /// Whether the rest is requested in ranges.
    has_ranges: bool,
    /// Bytes of credit that the source has not used.
    due: usize,
    ask_at: LocalTime,
    tries: u32,
    /// When the source last answered, or was first asked.
    heard: Option<LocalTime>,
    /// The nonce that the first request echoes.
    nonce: u64,
    pub(crate) configuration: Option<Configuration>,
    pub(crate) moment: Option<Moment>,
    pub(crate) streams: Few<StreamRow, STREAMS_MAX>,
    /// How many entries the source had delivered; `None` before the first row of the ledger.
    pub(crate) delivered: Option<u64>,
}

impl SnapshotFetch {
    pub(crate) fn new(instance: Instance, source: ServerId, lag: Option<Lag>) -> Self {
        Self { instance, source, lag, ..Self::default() }
    }

    fn comes_from(&self, from: Sender) -> bool {
        (from.instance, from.server) == (self.instance, self.source)
            && self.incarnation.is_none_or(|known| known == from.incarnation)
    }
}

impl<W: Copy> Replica<W> {
    /// Starts fetching a snapshot from a member whose EXISTS shows a running instance without this process.
    pub(crate) fn seek(&mut self, now: Now, from: Sender, exists: &Exists) {
        if self.state.receiving.is_none() && self.state.configuration.is_none() && now.local >= self.join.rests_until {
            let fetch = SnapshotFetch::new(exists.instance, from.server, None);
            self.state.receiving = Some(SnapshotFetch { incarnation: Some(from.incarnation), ..fetch });
        }
    }

    /// When the next request for rows is due.
    pub(crate) fn snapshot_request_due(&self) -> LocalTime {
        self.state.receiving.as_ref().map_or(LocalTime::NEVER, |seek| seek.ask_at)
    }

    /// Applies pieces that have waited, and asks for more when it is due.
    pub(crate) fn seek_turn(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        self.apply_pieces(now, out);
        let Some(seek) = self.state.receiving.as_ref() else { return now.local };
        if seek.heard.is_none() {
            let guess = self.eta_of(seek.source).max(WAIT_MIN);
            self.join.pieces.transfer.round_trip = RttEstimator::new(guess);
        }
        let patience = SILENCE.max(Span::new(self.join.pieces.transfer.round_trip.timeout(0).get() * SILENT_TIMEOUTS));
        let Some(seek) = self.state.receiving.as_mut() else { return now.local };
        let fails_at = seek.heard.get_or_insert(now.local).plus(patience);
        if now.heard >= fails_at {
            self.fetch_failed(now, SnapshotReason::Unanswered, out);
            return now.local;
        }
        if seek.has_ranges && seek.due > 0 {
            if now.local < seek.ask_at {
                return seek.ask_at;
            }
            seek.due = 0;
        }
        let (source, id) = (seek.source, seek.id);
        let again =
            if seek.has_ranges { self.request_ranges(now, source, id, out) } else { self.give_credit(now, out) };
        self.state.receiving.iter_mut().for_each(|seek| seek.ask_at = again);
        again
    }

    /// Sends the first request, or a later one to an older source, if that is due. Returns when the next is.
    fn give_credit(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Some(seek) = self.state.receiving.as_mut() else { return LocalTime::NEVER };
        if now.local < seek.ask_at {
            return seek.ask_at;
        }
        let wait = self.join.pieces.transfer.round_trip.timeout(seek.tries).clamp(WAIT_MIN, WAIT_MAX);
        seek.tries += 1;
        // Requested bytes that did not arrive in time count as lost.
        seek.due = if seek.due > HALF { 2 * HALF } else { seek.due + 2 * HALF };
        let (to, id, at) = (seek.source, seek.id, seek.at);
        // The first request has no position, so that field carries the source's nonce.
        let from = if id == 0 { self.nonce_of(to) } else { at };
        self.request_rows(to, SnapRequest { id, from, credit: CREDIT }, out);
        now.local.plus(wait)
    }

    fn request_rows(&mut self, to: ServerId, request: SnapRequest, out: &mut impl Outbox<W>) {
        self.send(To::One(to), out, |body, _| {
            let fits = request.put(body);
            assert!(fits.is_ok(), "a SNAP_REQ must fit a datagram");
        });
    }

    /// Ends the fetch. A request for the snapshot's end frees the source for another server.
    pub(crate) fn end_fetch(&mut self, out: &mut impl Outbox<W>) -> Option<SnapshotFetch> {
        if let Some(SnapshotFetch { source, id: id @ 1.., end, .. }) = self.state.receiving {
            self.request_rows(source, SnapRequest { id, from: end, credit: 0 }, out);
        }
        self.state.receiving.take()
    }

    /// A process without state starts over. Any other keeps what it has, and will try another source.
    pub(crate) fn fetch_failed(&mut self, now: Now, why: SnapshotReason, out: &mut impl Outbox<W>) {
        let is_short = matches!(why, SnapshotReason::NoMemory { .. });
        let Some(seek) = self.end_fetch(out) else { return };
        if seek.lag.is_none() {
            self.reset(why, out);
        } else {
            self.state.lagging.pass_over(now.local, seek.source);
            out.event(Event::CopyFailed { why });
        }
        if is_short {
            // Back off, so that other servers can get a snapshot from that member meanwhile.
            self.join.rests_until = now.local.plus(REST);
        }
    }

    /// Repeats the first request at once when the source sends a CHALLENGE with a new nonce, which must be echoed.
    pub(crate) fn seek_again(&mut self, now: Now, from: ServerId, nonce: u64) {
        let is_news = |seek: &&mut SnapshotFetch| seek.id == 0 && seek.source == from && seek.nonce != nonce;
        let Some(seek) = self.state.receiving.as_mut().filter(is_news) else { return };
        (seek.ask_at, seek.tries, seek.nonce, seek.heard) = (now.local, 0, nonce, None);
    }

    /// Handles SNAP, which carries rows or says that the snapshot was aborted.
    pub(crate) fn on_snap(&mut self, now: Now, from: Sender, got: &Snap<'_>, out: &mut impl Outbox<W>) {
        let speaks_ranges = self.settings.speaks.and(from.speaks).has(Features::RANGES);
        let Some(seek) = self.state.receiving.as_mut().filter(|seek| seek.comes_from(from)) else { return };
        if got.end == 0 {
            if got.id == seek.id {
                self.fetch_failed(now, SnapshotReason::Overtaken, out);
            }
            return;
        }
        let begins = seek.id == 0 && got.from == 0;
        if seek.has_ranges && got.id == seek.id {
            if self.join.pieces.keep(now.local, got) {
                seek.heard = Some(now.local);
            }
            seek.due = seek.due.saturating_sub(got.rows.len() + Snap::FIXED_LEN);
            seek.ask_at = now.local.plus(LULL);
            return self.apply_pieces(now, out);
        }
        if !(begins || got.id == seek.id) || got.from != seek.at {
            return;
        }
        (seek.incarnation, seek.id, seek.end) = (Some(from.incarnation), got.id, got.end);
        (seek.has_ranges, seek.tries, seek.heard) = (speaks_ranges, 0, Some(now.local));
        seek.due = seek.due.saturating_sub(got.rows.len() + Snap::FIXED_LEN);
        let wait = if seek.due <= HALF { Span::default() } else { WAIT_MIN };
        seek.ask_at = now.local.plus(if speaks_ranges { LULL } else { wait });
        if begins {
            self.join.pieces.begin(got);
            self.join.clear_spare();
        }
        self.apply_rows(now, got.rows, got.to, out);
    }

    /// Applies a few of the pieces whose turn has come.
    fn apply_pieces(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let mut rows = core::mem::take(&mut self.join.rows);
        for _ in 0..PIECES {
            let has_ranges = self.state.receiving.as_ref().is_some_and(|seek| seek.has_ranges);
            let Some(len) = has_ranges.then(|| self.join.pieces.pop(&mut rows)).flatten() else { break };
            self.apply_rows(now, &rows[..len], self.join.pieces.transfer.next(), out);
        }
        self.join.rows = rows;
    }

    /// Applies the next rows, which end at position `to`.
    fn apply_rows(&mut self, now: Now, got: &[u8], to: u64, out: &mut impl Outbox<W>) {
        let Some(seek) = self.state.receiving.as_mut() else { return };
        seek.at = to;
        // The limits come before the head, so later rows need not be read twice.
        let (server, before_head) = (seek.source, if seek.delivered.is_none() { got } else { &[] });
        let bytes = rows(before_head).flatten().map(|row| self.room_lacking(&row)).sum();
        if bytes > 0 && !out.has_memory(bytes) {
            return self.fetch_failed(now, SnapshotReason::NoMemory { bytes }, out);
        }
        let all = rows(got).try_for_each(|row| self.take_row(now, &row.ok()?, out));
        if all.and_then(|()| self.finish_if_whole(now, out)).is_none() {
            self.counters.messages_refused += 1;
            out.event(Event::PeerDefect { server });
            self.fetch_failed(now, SnapshotReason::Refused, out);
        }
    }

    /// By how many bytes the spare ledger has to grow for what a row announces.
    fn room_lacking(&self, row: &Row) -> usize {
        let (Row::Limits(limits), Some(spare)) = (row, &self.join.spare) else { return 0 };
        spare.room_for(limits).map_or(0, |room| room.bytes().saturating_sub(spare.room().bytes()))
    }

    /// Installs the snapshot if it is whole, or if its ledger is no further than this server's and so is not needed.
    /// Returns `None` if it contradicts itself.
    fn finish_if_whole(&mut self, now: Now, out: &mut impl Outbox<W>) -> Option<()> {
        let seek = self.state.receiving.as_ref()?;
        let needs_ledger = seek.lag.is_none() || seek.delivered.is_none_or(|there| there > self.ledger.delivered());
        if needs_ledger && seek.at != seek.end {
            return Some(());
        }
        if needs_ledger {
            self.join.taking.finish(self.join.spare.as_mut()?).ok()?;
        }
        match seek.lag {
            Some(_) => self.catch_up(now, needs_ledger, out)?,
            None => self.adopt_spare(),
        }
        self.end_fetch(out);
        if self.settings.plant.is(RemovedRule::ResumePlace) {
            let standing = self.state.configuration.as_ref().and_then(|held| held.incarnation(self.settings.me));
            self.incarnation = standing.unwrap_or(self.incarnation);
        }
        Some(())
    }

    fn take_row(&mut self, now: Now, row: &Row, out: &mut impl Outbox<W>) -> Option<()> {
        let servers = self.settings.servers;
        let (seek, spare) = (self.state.receiving.as_mut()?, self.join.spare.as_mut()?);
        let begun = seek.delivered.is_some();
        let plant = self.settings.plant;
        match row {
            Row::Session(_) | Row::Slots(_) | Row::Ended(_) if plant.is(RemovedRule::SnapshotWithoutSessions) => {}
            Row::Configuration(body) if !begun => {
                let fits = body.instance == seek.instance && body.incs.len() == servers;
                seek.configuration = Some(Configuration::from_body(body).filter(|_| fits)?);
            }
            Row::Moment(moment) if !begun => seek.moment = Some(*moment),
            Row::Stream(stream) if !begun => seek.streams.push(*stream).ok()?,
            Row::Limits(limits) if !begun => spare.prepare(limits).then_some(())?,
            Row::Head(head) if !begun => {
                self.join.taking.row(spare, row).ok()?;
                seek.delivered = Some(head.delivered());
                if seek.lag.is_none() {
                    self.install_streams(now, true, out)?;
                }
            }
            // The ledger refuses the rows above if they come out of turn.
            _ => self.join.taking.row(spare, row).ok()?,
        }
        Some(())
    }
}
