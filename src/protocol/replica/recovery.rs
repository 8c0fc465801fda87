//! Recovery (R-READ, R-HEIR): a new process rebuilds its predecessor's state from the journal.
//!
//! **How.** The records are read twice, from the last complete checkpoint on. The first pass loads that checkpoint, whose
//! rows lie between later records. The second applies those later records: it stores frames, installs configurations,
//! and delivers as far as the predecessor had.
//! **Why promises are not recovered.** Every stream that was open will be closed, since its writer is gone or will
//! repeat its promise.
//! **Invariants**: nothing is sent, answered or appended; the same records always give the same state.

use ordain_types::{Epoch, Incarnation, Instance, LocalTime, OrderNo, ServerId, Span, Timestamp};
use ordain_wire::frame::FrameView;
use ordain_wire::peer::{self, PeerMessage, messages};
use ordain_wire::snapshot::{Row, rows};
use thiserror::Error;

use super::Replica;
use crate::configuration::Configuration;
use crate::failure_detector::deadline_misses::FrameArrival;
use crate::interface::counters::Counters;
use crate::interface::events::Event;
use crate::interface::io::{Now, Outbox, Refused, Sender, To};
use crate::journal::record::{HEAD_LEN, Kind, Record};
use crate::ledger::SnapshotLoader;
use crate::log::frame_ring::FrameRing;
use crate::log::stream::Acceptance;
use crate::mutations::RemovedRule;
use crate::requests::answer::Answer;
use crate::requests::in_flight::RequestKey;
use crate::state_transfer::receiver::Preamble;

/// What a journal has yielded.
#[derive(Clone, Copy, Debug)]
pub struct Recovered {
    /// The order that the journal belongs to.
    pub instance: Instance,
    /// That of the last configuration in it.
    pub epoch: Epoch,
    /// The last number that the journal shows as delivered. Later entries are delivered once the servers have met.
    pub last_order: OrderNo,
    /// How many records were replayed.
    pub records: u64,
    /// The largest timestamp in it.
    pub max_ts: Timestamp,
    /// Whether the process now votes in a member's name (R-HEIR).
    pub is_heir: bool,
}

/// Why a journal whose checksums are right cannot be used.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum RecoveryError {
    /// The cluster's size has changed.
    #[error("it is of a cluster of {found} servers, and {configured} are configured")]
    Servers {
        /// Servers by the journal.
        found: usize,
        /// Servers by the settings.
        configured: usize,
    },
    /// The host cannot hold the state.
    #[error("its state needs {bytes} bytes of memory more than are free")]
    NoMemory {
        /// How much is lacking.
        bytes: usize,
    },
    /// The record of this name contradicts earlier ones.
    #[error("{0} does not fit the records before it")]
    Invalid(&'static str),
}

use RecoveryError::Invalid;

/// The outbox of a replica that replays: all was said and answered before.
pub(crate) struct Silent<F>(pub(crate) F);

impl<W, F: FnMut(usize) -> bool> Outbox<W> for Silent<F> {
    fn datagram(&mut self, _: To, _: Sender, _: &[u8]) {}
    fn answer(&mut self, _: W, _: &Answer<'_>) {}
    fn confirm(&mut self, _: W, _: &RequestKey) {}
    fn refuse(&mut self, _: W, _: &Refused) {}
    fn event(&mut self, _: Event) {}

    fn has_memory(&mut self, bytes: usize) -> bool {
        self.0(bytes)
    }
}

fn reserve<W>(bytes: usize, out: &mut impl Outbox<W>) -> Result<(), RecoveryError> {
    (bytes == 0 || out.has_memory(bytes)).then_some(()).ok_or(RecoveryError::NoMemory { bytes })
}

impl<W: Copy> Replica<W> {
    /// Rebuilds the state in a journal, in a replica that has had no turn. `read` passes the records from the last
    /// complete checkpoint on to a visitor, until that returns false; it is called twice. After an error, the replica is
    /// unusable.
    pub fn recover(
        &mut self,
        now: LocalTime,
        mut read: impl FnMut(&mut dyn FnMut(Record<'_>) -> bool),
        has_memory: impl FnMut(usize) -> bool,
    ) -> Result<Recovered, RecoveryError> {
        let (now, out) = (Now { clock: Timestamp::default(), local: now, heard: now }, &mut Silent(has_memory));
        let (mut loader, mut is_loaded) = (SnapshotLoader::new(), Ok(false));
        read(&mut |record| {
            self.journal.on_checkpoint_record(record);
            is_loaded = self.load_checkpoint(now, record, &mut loader, out);
            is_loaded == Ok(false)
        });
        is_loaded?.then_some(()).ok_or(Invalid("the end of the checkpoint"))?;

        let (mut records, mut bytes, mut is_past_gap, mut result) = (0, 0, false, Ok(()));
        read(&mut |record| {
            // What follows a gap builds on a checkpoint that was never finished. The next process began before it.
            let is_gap = record.kind == Kind::CheckpointAfterGap && !self.settings.omits(RemovedRule::ReplayPastGap);
            is_past_gap = (is_past_gap || (is_gap && records > 0)) && record.kind != Kind::Start;
            records += 1;
            bytes += if record.kind == Kind::Rows { 0 } else { (HEAD_LEN + record.body.len()) as u64 };
            if !is_past_gap {
                result = self.replay(now, record, out);
            }
            result.is_ok()
        });
        result?;

        let installed = self.state.configuration.ok_or(Invalid("the configuration"))?;
        self.lacks_bases = !self.streams.holds(&installed);
        self.state.heirs.on_install(self.quorum, &installed, self.incarnation);
        self.note_member_end();
        self.hlc.raise(self.streams.max_ts());
        self.journal.resume(self.incarnation, &mut self.streams, self.state.change.votes(), bytes);
        self.counters = Counters::default();
        self.flow.clear();
        if self.settings.omits(RemovedRule::ResumeIncarnation) && self.is_heir() {
            self.incarnation = installed.incarnation(self.quorum.me()).unwrap_or_default();
            self.streams.note_named(&installed);
            self.streams.install(&installed, true);
        }
        let (instance, epoch, last_order) = (installed.instance, installed.epoch, self.ledger.last_order());
        Ok(Recovered { instance, epoch, last_order, records, max_ts: self.streams.max_ts(), is_heir: self.is_heir() })
    }

    /// The first pass. Returns true at the checkpoint's end.
    fn load_checkpoint(
        &mut self,
        now: Now,
        record: Record<'_>,
        loader: &mut SnapshotLoader,
        out: &mut impl Outbox<W>,
    ) -> Result<bool, RecoveryError> {
        let is_head = matches!(record.kind, Kind::Checkpoint | Kind::CheckpointAfterGap);
        match record.kind {
            _ if is_head != self.state.configuration.is_none() => return Err(Invalid("a checkpoint")),
            _ if is_head => self.load_head(now, record.body, out)?,
            Kind::Rows => {
                for row in rows(record.body) {
                    let row = row.map_err(|_| Invalid("a row of the ledger"))?;
                    if loader.is_early() {
                        reserve(self.ledger.growth_for(&row), out)?;
                    }
                    loader.row(&mut self.ledger, &row).map_err(|_| Invalid("a row of the ledger"))?;
                }
            }
            Kind::CheckpointEnd => loader.finish(&mut self.ledger).map_err(|_| Invalid("the ledger's total"))?,
            _ => {}
        }
        Ok(record.kind == Kind::CheckpointEnd)
    }

    /// Loads a checkpoint's first record, as a stateless process loads the preamble of a snapshot.
    fn load_head(&mut self, now: Now, body: &[u8], out: &mut impl Outbox<W>) -> Result<(), RecoveryError> {
        const INVALID: RecoveryError = Invalid("a checkpoint");
        let (count, rest) = body.split_first().ok_or(INVALID)?;
        let (incarnations, rest) = rest.split_at_checked(8 * usize::from(*count)).ok_or(INVALID)?;
        let mut head = Preamble::default();
        for row in rows(rest) {
            match row.map_err(|_| INVALID)? {
                Row::Configuration(body) => head.configuration = Configuration::from_body(&body),
                Row::Moment(moment) => head.moment = Some(moment),
                Row::Stream(stream) => head.streams.push(stream).map_err(|_| INVALID)?,
                Row::Limits(limits) => {
                    reserve(self.ledger.growth_for(&Row::Limits(limits)), out)?;
                    self.ledger.prepare(&limits).then_some(()).ok_or(INVALID)?;
                }
                _ => return Err(INVALID),
            }
        }
        let (found, configured) = (head.configuration.ok_or(INVALID)?.servers(), self.quorum.servers());
        if found != configured {
            return Err(RecoveryError::Servers { found, configured });
        }
        self.install_preamble(now, &head, true, out).ok_or(INVALID)?;
        incarnations.as_chunks().0.iter().for_each(|bytes| self.inherit(*bytes));
        Ok(())
    }

    /// R-WITNESS: a writer's records end here, so the member that is named has acknowledged nothing beyond them.
    fn note_member_end(&mut self) {
        let member = self.configuration().and_then(|it| it.incarnation(self.quorum.me())).unwrap_or_default();
        if self.state.recovered.is_none_or(|earlier| earlier.member != member) {
            let later = self.state.heirs.predecessors().iter().rev().take_while(|writer| **writer != member).count();
            let (later_writers, lens) = (u8::try_from(later).unwrap_or(u8::MAX), self.streams.lens());
            self.state.recovered = Some(peer::Recovered::from_parts(member, self.epoch(), later_writers, lens));
        }
    }

    fn inherit(&mut self, incarnation: [u8; 8]) {
        if self.settings.omits(RemovedRule::ForgetPredecessors) {
            self.state.heirs = Default::default();
        }
        let (me, accepted) = (self.quorum.me(), self.state.change.votes().accepted.map(|(_, value)| value));
        let names = [self.state.configuration.as_ref(), accepted].map(|value| value?.incarnation(me));
        self.state.heirs.inherit(Incarnation::new(u64::from_le_bytes(incarnation)), |old| names.contains(&Some(old)));
    }

    /// The second pass. A later checkpoint that was never finished repeats frames and votes, which changes nothing.
    fn replay(&mut self, now: Now, record: Record<'_>, out: &mut impl Outbox<W>) -> Result<(), RecoveryError> {
        match record.kind {
            Kind::Start => {
                self.note_member_end();
                self.inherit(record.body.try_into().map_err(|_| Invalid("a start"))?);
            }
            Kind::Frame => self.replay_frame(now, record.body, out)?,
            Kind::Delivered => {
                let Some((ts, [server])) = record.body.split_first_chunk() else { return Err(Invalid("a delivery")) };
                let server = ServerId::from_index((*server).into()).ok_or(Invalid("a delivery"))?;
                self.deliver_through(now, (Timestamp::new(u64::from_le_bytes(*ts)), server), out);
                if let Some((bytes, _)) = self.state.shortage {
                    return Err(RecoveryError::NoMemory { bytes });
                }
            }
            Kind::Install => {
                let next = self
                    .next_configuration(record.body)
                    .filter(|next| self.streams.holds(next) && self.streams.fits_cuts(next));
                next.filter(|next| self.install(now, *next, out)).ok_or(Invalid("a configuration"))?;
            }
            Kind::Vote => self.replay_votes(record.body).ok_or(Invalid("a vote"))?,
            Kind::Checkpoint | Kind::CheckpointAfterGap | Kind::Rows | Kind::CheckpointEnd | Kind::Discard => {}
        }
        Ok(())
    }

    fn replay_frame(&mut self, now: Now, body: &[u8], out: &mut impl Outbox<W>) -> Result<(), RecoveryError> {
        let frame = FrameView::again(body).map_err(|_| Invalid("a frame"))?;
        let row = self.streams.row_of(frame.stream()).ok_or(Invalid("a frame's stream"))?;
        loop {
            match self.streams.accept(row, &frame, FrameArrival::own(now.local), Span::default()) {
                Acceptance::Accepted | Acceptance::Duplicate => return Ok(()),
                Acceptance::NoRoom if frame.number() == self.streams[row].len().next() => {}
                _ => return Err(Invalid("a frame")),
            }
            reserve(FrameRing::memory(2 * self.streams[row].store.size()), out)?;
            self.streams[row].store.enlarge();
        }
    }

    fn replay_votes(&mut self, body: &[u8]) -> Option<()> {
        let (fence, rest) = body.split_first_chunk()?;
        let (ballot, value) = rest.split_first_chunk()?;
        let ballot = u32::from_le_bytes(*ballot);
        let accepted = if ballot == 0 { None } else { Some((ballot, self.next_configuration(value)?)) };
        self.state.change.restore(self.quorum.me(), u32::from_le_bytes(*fence), accepted);
        let row_len = accepted.map_or(0, |(_, value)| Row::Configuration(value.body()).bytes());
        for message in messages(value.get(row_len..)?) {
            if let (Ok(PeerMessage::Profile(profile)), false) =
                (message, self.settings.omits(RemovedRule::ForgetProfiles))
            {
                self.learn_profile(profile);
            }
        }
        Some(())
    }

    /// Decodes the row of a configuration that follows the installed one.
    fn next_configuration(&self, row: &[u8]) -> Option<Configuration> {
        let Ok(Row::Configuration(body)) = rows(row).next()? else { return None };
        self.decode_value(&body)
    }
}
