//! Receives a snapshot, which turns a process without state into a learner.
//!
//! **How.** Rows arrive in order of position, one window per request. The next window is requested when half has
//! arrived, so rows are always in flight. After a loss, all rows from the lost one on are requested again. The first
//! rows describe the streams, so frames can be stored while the ledger is still arriving. Nothing is delivered until
//! the ledger is complete.
//! **Limits**: one and a half times [`WINDOW`] bytes in flight. After [`TRIES`] unanswered requests, another member is
//! asked.
use super::super::acks::Acks;
use super::super::config::Configuration;
use super::super::ledger::SnapshotError;
use super::super::machine::{Core, Event, Now, Outbox, Sender, To};
use super::super::plant::RemovedRule;
use super::super::{Instance, LocalTime, ServerId, Span};
use super::GaveUp;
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
const WAIT_MIN: Span = Span::millis(5);
const WAIT_MAX: Span = Span::millis(100);
const STREAMS_MAX: usize = 2 * super::super::SERVERS_MAX;

/// The progress of receiving a snapshot.
#[derive(Clone, Debug)]
pub(in super::super) struct SnapshotFetch {
    pub(super) instance: Instance,
    source: Sender,
    /// The id of the source's snapshot; zero before the first reply.
    id: u64,
    at: u64,
    /// Bytes requested but not yet received.
    due: usize,
    ask_at: LocalTime,
    tries: u32,
    configuration: Option<Configuration>,
    moment: Option<Moment>,
    streams: Few<StreamRow, STREAMS_MAX>,
}

impl<W: Copy> Core<W> {
    /// Starts fetching a snapshot from a member whose EXISTS shows a running instance without this process.
    pub(in super::super) fn seek(&mut self, now: Now, from: Sender, exists: &Exists) {
        if self.join.seek.is_some() || self.configuration.is_some() || now.local < self.join.rests_until {
            return;
        }
        self.join.seek = Some(SnapshotFetch {
            instance: exists.instance,
            source: from,
            id: 0,
            at: 0,
            due: 0,
            ask_at: now.local,
            tries: 0,
            configuration: None,
            moment: None,
            streams: Few::new(),
        });
    }

    /// Asks for more when it is due.
    pub(super) fn seek_turn(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let wait = Span::new((self.eta().get() * 8).clamp(WAIT_MIN.get(), WAIT_MAX.get()));
        let Some(seek) = self.join.seek.as_mut() else { return LocalTime::NEVER };
        if now.local < seek.ask_at {
            return seek.ask_at;
        }
        if seek.tries == TRIES {
            self.give_up(GaveUp::Unanswered, out);
            return now.local;
        }
        let wait = Span::new((wait.get() << seek.tries).min(WAIT_MAX.get()));
        seek.tries += 1;
        seek.ask_at = now.local.plus(wait);
        // Requested bytes that did not arrive in time count as lost.
        seek.due = if seek.due > HALF { 2 * HALF } else { seek.due + 2 * HALF };
        let (to, id, again) = (seek.source.server, seek.id, seek.ask_at);
        // The first request has no position, so that field carries the source's nonce.
        let from = if id == 0 { self.nonce_of(to) } else { self.join.seek.as_ref().map_or(0, |seek| seek.at) };
        let request = SnapRequest { id, from, credit: WINDOW };
        self.send(To::One(to), out, |body, _| {
            let fits = request.put(body);
            assert!(fits.is_ok(), "a SNAP_REQ must fit a datagram");
        });
        again
    }

    /// Repeats the first request at once when the source sends a CHALLENGE, whose nonce must be echoed.
    pub(super) fn seek_again(&mut self, now: Now, from: ServerId) {
        if let Some(seek) = self.join.seek.as_mut().filter(|seek| seek.id == 0 && seek.source.server == from) {
            (seek.ask_at, seek.tries) = (now.local, seek.tries.saturating_sub(1));
        }
    }

    /// Handles SNAP, which carries the next rows or says that the snapshot was aborted.
    pub(in super::super) fn snapshot_came(&mut self, now: Now, from: Sender, got: &Snap<'_>, out: &mut impl Outbox<W>) {
        let Some(seek) = self.join.seek.as_mut().filter(|seek| seek.source == from) else { return };
        if got.end == 0 {
            if got.id == seek.id {
                self.give_up(GaveUp::Overtaken, out);
            }
            return;
        }
        let begins = seek.id == 0 && got.from == 0;
        if !(begins || got.id == seek.id) || got.from != seek.at {
            return;
        }
        (seek.id, seek.at, seek.tries) = (got.id, got.to, 0);
        seek.due = seek.due.saturating_sub(got.rows.len() + Snap::FIXED_LEN);
        let wait = if seek.due <= HALF { Span::default() } else { WAIT_MIN };
        seek.ask_at = now.local.plus(wait);
        let bytes = rows(got.rows).flatten().map(|row| self.room_lacking(&row)).sum();
        if bytes > 0 && !out.has_memory(bytes) {
            // Back off, so that other learners can get a snapshot from that member meanwhile.
            self.join.rests_until = now.local.plus(REST);
            return self.give_up(GaveUp::NoMemory { bytes }, out);
        }
        let all = rows(got.rows).try_for_each(|row| row.ok().and_then(|row| self.take_row(now, &row)));
        let is_last = got.to == got.end;
        let whole = all.and_then(|()| if is_last { self.become_whole().ok() } else { Some(()) });
        if whole.is_none() {
            self.counters.messages_refused += 1;
            out.event(Event::PeerDefect { server: from.server });
            self.give_up(GaveUp::Refused, out);
        }
    }

    /// By how many bytes the ledger has to grow for what a row announces.
    fn room_lacking(&self, row: &Row) -> usize {
        let Row::Limits(limits) = row else { return 0 };
        let room = self.ledger.room_for(limits);
        room.map_or(0, |room| room.bytes().saturating_sub(self.ledger.room().bytes()))
    }

    fn become_whole(&mut self) -> Result<(), SnapshotError> {
        self.join.taking.finish(&mut self.ledger)?;
        self.join.seek = None;
        if self.settings.plant.is(RemovedRule::ResumePlace) {
            let standing = self.configuration.as_ref().and_then(|held| held.incarnation(self.settings.me));
            self.incarnation = standing.unwrap_or(self.incarnation);
        }
        self.counters.snapshots_taken += 1;
        Ok(())
    }

    fn take_row(&mut self, now: Now, row: &Row) -> Option<()> {
        let servers = self.settings.servers;
        let seek = self.join.seek.as_mut()?;
        let begun = self.configuration.is_some();
        let plant = self.settings.plant;
        match row {
            Row::Session(_) | Row::Slots(_) | Row::Ended(_) if plant.is(RemovedRule::SnapshotWithoutSessions) => {}
            Row::Configuration(body) if !begun => {
                let fits = body.instance == seek.instance && body.incs.len() == servers;
                seek.configuration = Some(Configuration::from_body(body).filter(|_| fits)?);
            }
            Row::Moment(moment) if !begun => seek.moment = Some(*moment),
            Row::Stream(stream) if !begun => seek.streams.push(*stream).ok()?,
            Row::Limits(limits) if !begun => self.ledger.prepare(limits).then_some(())?,
            Row::Configuration(_) | Row::Moment(_) | Row::Stream(_) | Row::Limits(_) => return None,
            Row::Head(_)
            | Row::Node(_)
            | Row::Session(_)
            | Row::Slots(_)
            | Row::Record(_)
            | Row::Ended(_)
            | Row::Quota(_)
            | Row::OwnedNode(..) => {
                if !begun {
                    self.learn_from(now)?;
                }
                self.join.taking.row(&mut self.ledger, row).ok()?;
            }
        }
        Some(())
    }

    /// Installs the snapshot rows that precede the ledger: restores the streams, in the configuration's row order.
    fn learn_from(&mut self, now: Now) -> Option<()> {
        let SnapshotFetch { configuration, moment, streams, .. } = self.join.seek.as_ref()?.clone();
        let (entered, moment) = (configuration?, moment?);
        self.streams.restore(now.local, &entered, &moment, streams.as_slice())?;
        self.acks = Some(Acks::new(&entered));
        if !self.settings.plant.is(RemovedRule::SnapshotWithoutClock) {
            self.hlc.raise(moment.hlc);
        }
        self.chain.keep(entered);
        self.watch.enter(now.local, !entered.open_places());
        self.measure.enter(&entered);
        self.copies.enter(&entered);
        self.configuration = Some(entered);
        Some(())
    }
}
