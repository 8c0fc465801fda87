//! How a process that remembers nothing becomes a member again (R-SNAP, R-REMOVED).
//!
//! **Why as a learner.** A restart is a new incarnation: it votes for nothing until an epoch names it, so that losing all
//! memory is the same as a crash for good. It takes a whole snapshot from one member (`take`; `give` is the other end),
//! follows the order from there, and asks to be admitted; a member that suspects its predecessor proposes it (`admit`).
//! **Here refined**: who is a member but lacks what no other holds any more, or more epochs than are kept, or finds no room
//! for the frames with which it could follow the others, does not take a snapshot over what it has: it gives itself up, which
//! is what a crash is, and joins anew. So a snapshot is only ever taken by who has nothing.
//! **Invariants**: a learner acknowledges, reports and accepts nothing; it delivers nothing before its ledger is whole.
//! **Limits**: one snapshot is given at a time. **Not here**: genesis.
use alloc::boxed::Box;
use alloc::vec;

use super::inflight::{AnswerState, Waiting};
use super::machine::{Core, Event, Now, Outbox};
use super::plant::RemovedRule;
use super::{Epoch, Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId, Span, StreamId};

mod admit;
mod give;
mod take;

pub(super) use admit::Admission;
pub(super) use give::Giving;
pub(super) use take::Seek;

/// Why a process gave up what it had, to begin anew as another incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GaveUp {
    /// A configuration was decided that names another in its place.
    Replaced,
    /// Nobody in touch has a frame any more that is missing here.
    Gone {
        /// Of which stream.
        stream: StreamId,
        /// Which frame.
        frame: super::FrameNo,
    },
    /// The others are more configurations ahead than anybody keeps.
    Outrun {
        /// Theirs.
        epoch: Epoch,
    },
    /// The others have gone on to this configuration, and the frames to be held before it find no room here.
    NoRoom {
        /// It.
        epoch: Epoch,
    },
    /// The snapshot being taken was overtaken by the order, and is given no more.
    Overtaken,
    /// The server that gave a snapshot was silent.
    Unanswered,
    /// The snapshot taken contradicts itself.
    Refused,
    /// Too few are left of an instance in which nothing was ordered.
    Unused,
    /// Its virtual machine was restored from a snapshot, so it has forgotten what it said after that.
    Restored {
        /// The server that has heard more; none: the hypervisor says so.
        witness: Option<ServerId>,
    },
    /// The others keep more than there is memory for here.
    NoMemory {
        /// How many bytes more.
        bytes: usize,
    },
}

/// The learner's side, and the member's.
#[derive(Debug)]
pub(super) struct Join {
    /// The snapshot being taken, from the first word of an instance on.
    pub(super) seek: Option<Seek>,
    pub(super) taking: super::ledger::Taking,
    /// The snapshot being given.
    pub(super) giving: Option<Giving>,
    pub(super) admission: Admission,
    /// Rows of the datagram being made.
    pub(super) rows: Box<[u8]>,
    /// This process was named by the configuration it had entered.
    pub(super) was_member: bool,
    /// No snapshot is asked for before.
    pub(super) rests_until: LocalTime,
}

impl Join {
    pub(super) fn new(body_max: usize) -> Self {
        Self {
            seek: None,
            taking: super::ledger::Taking::new(),
            giving: None,
            admission: Admission::default(),
            rows: vec![0; body_max].into_boxed_slice(),
            was_member: false,
            rests_until: LocalTime::default(),
        }
    }
}

impl<W: Copy> Core<W> {
    /// Whether the ledger is a part of one only, as long as a snapshot is being taken.
    #[must_use]
    pub fn is_taking(&self) -> bool {
        self.join.seek.is_some()
    }

    /// The instance that this process follows, or is about to.
    pub(super) fn sought(&self) -> Option<Instance> {
        self.join.seek.as_ref().map(|seek| seek.instance)
    }

    /// A part of every round: takes, gives, asks to be admitted. Returns when to look again.
    pub(super) fn join_turn(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.is_member() {
            self.join.was_member = true;
            self.note_progress(now);
            return self.give(now, out);
        }
        if self.join.was_member {
            // R-REMOVED: a decided configuration names another in its place.
            self.give_up(GaveUp::Replaced, out);
            return now.local;
        }
        if self.join.seek.is_some() {
            return self.seek_turn(now, out);
        }
        if self.configuration.is_some() { self.ask_admission(now, out) } else { LocalTime::NEVER }
    }

    /// R-RESTORED. `seed` must be new: the restored generator would draw incarnations and sessions a second time.
    pub fn restored(&mut self, witness: Option<ServerId>, seed: u64, out: &mut impl Outbox<W>) {
        self.rng = fastrand::Rng::with_seed(seed);
        self.give_up(GaveUp::Restored { witness }, out);
    }

    /// Becomes a fresh process: another incarnation, nothing remembered. To all others the one before is dying.
    pub(super) fn give_up(&mut self, why: GaveUp, out: &mut impl Outbox<W>) {
        out.event(Event::GaveUp { why });
        while let Some(Waiting { key, waiter, told, .. }) = self.inflight.pop() {
            // Who was told provisionally asks another server, and a refusal would say that it was wrong.
            if let Some(waiter) = waiter.filter(|_| told != AnswerState::Provisionally) {
                self.turn_away(key, waiter, out);
            }
        }
        self.flow.clear();
        self.incarnation = Incarnation::new(self.rng.u64(1..));
        self.genesis = Default::default();
        if let Some(left) = self.configuration.take() {
            self.memory.forget_members(left.incarnations());
        }
        self.acks = None;
        self.streams.clear();
        *self.change = Default::default();
        self.chain.clear();
        self.watch = Default::default();
        self.behind = Default::default();
        self.reopening = Default::default();
        self.ledger.clear();
        self.forget_foreseen();
        self.broadcast = Default::default();
        self.ask = Default::default();
        *self.copies = Default::default();
        self.peers = Default::default();
        *self.offers = Default::default();
        self.idle = Default::default();
        self.join.seek = None;
        self.join.taking.clear();
        self.join.giving = None;
        self.join.admission = Admission::default();
        self.join.was_member = false;
        self.counters.given_up += 1;
    }

    /// All places; bit k: place k.
    pub(super) fn everybody(&self) -> u8 {
        u8::MAX >> (SERVERS_MAX + 1 - self.settings.servers)
    }

    /// All other places.
    pub(super) fn everybody_else(&self) -> u8 {
        self.everybody() & !(1 << self.settings.me.place())
    }

    /// GONE: a frame that is missing here is not held there any more. When nobody in touch who may have it does, this
    /// process can not go on from what it has.
    pub(super) fn gone(&mut self, now: Now, from: ServerId, got: &crate::wire::peer::Gone, out: &mut impl Outbox<W>) {
        let Some(row) = self.streams.row_of(got.stream) else { return };
        let without = self.streams[row].gone_at(got.s, from, now.local);
        if without == 0 || self.settings.plant.is(RemovedRule::IgnoreGone) {
            return;
        }
        let heard =
            |(_, peer): &(usize, &super::peer::Peer)| peer.heard.is_some_and(|at| now.local.since(at) < Span::secs(1));
        let in_touch = self.peers.iter().enumerate().filter(heard).fold(0, |bits, (place, _)| bits | (1 << place));
        let holders = self.holders(row, got.s) & in_touch & self.everybody_else();
        if holders & !without == 0 {
            self.give_up(GaveUp::Gone { stream: got.stream, frame: got.s }, out);
        }
    }

    /// EXISTS of this instance, to a member that asked for a configuration which is not kept any more.
    pub(super) fn outrun(&mut self, exists: &crate::wire::peer::Exists, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        if exists.instance == self.instance() && exists.epoch > epoch.next() {
            self.give_up(GaveUp::Outrun { epoch: exists.epoch }, out);
        }
    }
}
