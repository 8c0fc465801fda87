//! Receives a snapshot, into a spare ledger that replaces the server's own once it is whole.
//!
//! **How.** Rows arrive in order of position, one window per request. The next window is requested when half has
//! arrived, so rows are always in flight. After a loss, all rows from the lost one on are requested again. The first
//! rows describe the streams. A process without state installs those at once, so that it can store frames while the
//! ledger is still arriving. Any other changes nothing before the last row, because the source may die.
//! **Limits**: one and a half times [`WINDOW`] bytes in flight. After [`TRIES`] unanswered requests, another member is
//! asked.
//! **Not here**: when a server with state needs a snapshot, and how it is installed (`catch_up`).
use super::super::config::Configuration;
use super::super::machine::{Core, Event, Now, Outbox, Sender, To};
use super::super::plant::RemovedRule;
use super::super::{Incarnation, Instance, LocalTime, ServerId, Span};
use super::SnapshotReason;
use super::catch_up::Lag;
use crate::wire::Few;
use crate::wire::peer::{Exists, Snap, SnapRequest};
use crate::wire::snapshot::{Moment, Row, StreamRow, rows};

/// The number of bytes per request. The maximum in flight fits a default socket buffer.
const WINDOW: u32 = 96 * 1024;
const HALF: usize = WINDOW as usize / 2;
/// Requests without an answer before another member is asked.
const TRIES: u32 = 8;
/// The retry delay after there was not enough memory for a snapshot.
const REST: Span = Span::secs(5);
pub(super) const WAIT_MIN: Span = Span::millis(5);
const WAIT_MAX: Span = Span::millis(100);
const STREAMS_MAX: usize = 2 * super::super::SERVERS_MAX;

/// The progress of receiving a snapshot.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct SnapshotFetch {
    pub(super) instance: Instance,
    /// Why a server with state needs it; `None` for a process without state.
    pub(super) lag: Option<Lag>,
    pub(super) source: ServerId,
    /// The source's process, once that is known.
    incarnation: Option<Incarnation>,
    /// The id of the source's snapshot, and its end; zero before the first reply.
    id: u64,
    end: u64,
    at: u64,
    /// Bytes requested but not yet received.
    due: usize,
    ask_at: LocalTime,
    tries: u32,
    pub(super) configuration: Option<Configuration>,
    pub(super) moment: Option<Moment>,
    pub(super) streams: Few<StreamRow, STREAMS_MAX>,
    /// How many entries the source had delivered; `None` before the first row of the ledger.
    pub(super) delivered: Option<u64>,
}

impl SnapshotFetch {
    pub(super) fn new(instance: Instance, source: ServerId, lag: Option<Lag>) -> Self {
        Self { instance, source, lag, ..Self::default() }
    }

    fn comes_from(&self, from: Sender) -> bool {
        (from.instance, from.server) == (self.instance, self.source)
            && self.incarnation.is_none_or(|known| known == from.incarnation)
    }
}

impl<W: Copy> Core<W> {
    /// Starts fetching a snapshot from a member whose EXISTS shows a running instance without this process.
    pub(in super::super) fn seek(&mut self, now: Now, from: Sender, exists: &Exists) {
        if self.join.seek.is_none() && self.configuration.is_none() && now.local >= self.join.rests_until {
            let fetch = SnapshotFetch::new(exists.instance, from.server, None);
            self.join.seek = Some(SnapshotFetch { incarnation: Some(from.incarnation), ..fetch });
        }
    }

    /// When the next request for rows is due.
    pub(in super::super) fn fetch_due(&self) -> LocalTime {
        self.join.seek.as_ref().map_or(LocalTime::NEVER, |seek| seek.ask_at)
    }

    /// Asks for more when it is due.
    pub(super) fn seek_turn(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let wait = Span::new((self.eta().get() * 8).clamp(WAIT_MIN.get(), WAIT_MAX.get()));
        let Some(seek) = self.join.seek.as_mut() else { return LocalTime::NEVER };
        if now.local < seek.ask_at {
            return seek.ask_at;
        }
        if seek.tries == TRIES {
            self.fetch_failed(now, SnapshotReason::Unanswered, out);
            return now.local;
        }
        let wait = Span::new((wait.get() << seek.tries).min(WAIT_MAX.get()));
        seek.tries += 1;
        seek.ask_at = now.local.plus(wait);
        // Requested bytes that did not arrive in time count as lost.
        seek.due = if seek.due > HALF { 2 * HALF } else { seek.due + 2 * HALF };
        let (to, id, at, again) = (seek.source, seek.id, seek.at, seek.ask_at);
        // The first request has no position, so that field carries the source's nonce.
        let from = if id == 0 { self.nonce_of(to) } else { at };
        self.request_rows(to, SnapRequest { id, from, credit: WINDOW }, out);
        again
    }

    fn request_rows(&mut self, to: ServerId, request: SnapRequest, out: &mut impl Outbox<W>) {
        self.send(To::One(to), out, |body, _| {
            let fits = request.put(body);
            assert!(fits.is_ok(), "a SNAP_REQ must fit a datagram");
        });
    }

    /// Ends the fetch. A request for the snapshot's end frees the source for another server.
    pub(super) fn end_fetch(&mut self, out: &mut impl Outbox<W>) -> Option<SnapshotFetch> {
        if let Some(SnapshotFetch { source, id: id @ 1.., end, .. }) = self.join.seek {
            self.request_rows(source, SnapRequest { id, from: end, credit: 0 }, out);
        }
        self.join.seek.take()
    }

    /// A process without state starts over. Any other keeps what it has, and will try another source.
    pub(super) fn fetch_failed(&mut self, now: Now, why: SnapshotReason, out: &mut impl Outbox<W>) {
        let is_short = matches!(why, SnapshotReason::NoMemory { .. });
        let Some(seek) = self.end_fetch(out) else { return };
        if seek.lag.is_none() {
            self.give_up(why, out);
        } else {
            self.join.catch_up.pass_over(now.local, seek.source);
            out.event(Event::CopyFailed { why });
        }
        if is_short {
            // Back off, so that other servers can get a snapshot from that member meanwhile.
            self.join.rests_until = now.local.plus(REST);
        }
    }

    /// Repeats the first request at once when the source sends a CHALLENGE, whose nonce must be echoed.
    pub(super) fn seek_again(&mut self, now: Now, from: ServerId) {
        if let Some(seek) = self.join.seek.as_mut().filter(|seek| seek.id == 0 && seek.source == from) {
            (seek.ask_at, seek.tries) = (now.local, seek.tries.saturating_sub(1));
        }
    }

    /// Handles SNAP, which carries the next rows or says that the snapshot was aborted.
    pub(in super::super) fn snapshot_came(&mut self, now: Now, from: Sender, got: &Snap<'_>, out: &mut impl Outbox<W>) {
        let Some(seek) = self.join.seek.as_mut().filter(|seek| seek.comes_from(from)) else { return };
        if got.end == 0 {
            if got.id == seek.id {
                self.fetch_failed(now, SnapshotReason::Overtaken, out);
            }
            return;
        }
        let begins = seek.id == 0 && got.from == 0;
        if !(begins || got.id == seek.id) || got.from != seek.at {
            return;
        }
        (seek.incarnation, seek.id, seek.end) = (Some(from.incarnation), got.id, got.end);
        (seek.at, seek.tries) = (got.to, 0);
        seek.due = seek.due.saturating_sub(got.rows.len() + Snap::FIXED_LEN);
        let wait = if seek.due <= HALF { Span::default() } else { WAIT_MIN };
        seek.ask_at = now.local.plus(wait);
        if begins {
            self.join.clear_spare();
        }
        let bytes = rows(got.rows).flatten().map(|row| self.room_lacking(&row)).sum();
        if bytes > 0 && !out.has_memory(bytes) {
            return self.fetch_failed(now, SnapshotReason::NoMemory { bytes }, out);
        }
        let all = rows(got.rows).try_for_each(|row| self.take_row(now, &row.ok()?, out));
        if all.and_then(|()| self.finish_if_whole(now, out)).is_none() {
            self.counters.messages_refused += 1;
            out.event(Event::PeerDefect { server: from.server });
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
        let seek = self.join.seek.as_ref()?;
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
            let standing = self.configuration.as_ref().and_then(|held| held.incarnation(self.settings.me));
            self.incarnation = standing.unwrap_or(self.incarnation);
        }
        Some(())
    }

    fn take_row(&mut self, now: Now, row: &Row, out: &mut impl Outbox<W>) -> Option<()> {
        let servers = self.settings.servers;
        let (seek, spare) = (self.join.seek.as_mut()?, self.join.spare.as_mut()?);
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
