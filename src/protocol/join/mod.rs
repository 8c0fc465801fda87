//! How a process that remembers nothing becomes a member again (R-SNAP, R-REMOVED).
//!
//! **Why as a learner.** A restarted process is a new incarnation, and does not vote until an epoch names it. So losing
//! all memory is equivalent to a permanent crash. The process fetches a complete snapshot from one member (`take`
//! receives, `give` sends), follows the order from there, and asks for admission. A member that suspects its
//! predecessor proposes it (`admit`).
//! **Refinement**: a member never installs a snapshot over existing state. It may lack frames that no peer still holds,
//! lag by more epochs than are kept, or have no room for the frames it needs to catch up. It then discards its state,
//! which is equivalent to a crash, and rejoins.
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
pub(super) use take::SnapshotFetch;

/// Why a process discarded its state, to rejoin as a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GaveUp {
    /// A decided configuration names another incarnation in its place.
    Replaced,
    /// No reachable peer still has a frame that is missing here.
    Gone {
        /// Of which stream.
        stream: StreamId,
        /// Which frame.
        frame: super::FrameNo,
    },
    /// The others are more configurations ahead than anybody keeps.
    Outrun {
        /// The epoch that the others are in.
        epoch: Epoch,
    },
    /// The others have entered the next configuration, and there is no room here for its bases.
    NoRoom {
        /// The epoch of that configuration.
        epoch: Epoch,
    },
    /// The order overtook the snapshot being received, so its sender aborted it.
    Overtaken,
    /// The snapshot's sender fell silent.
    Unanswered,
    /// The snapshot taken contradicts itself.
    Refused,
    /// Too few members remain in an instance that has ordered nothing.
    Unused,
    /// Its virtual machine was restored from a snapshot, so it has forgotten what it said after that.
    Restored {
        /// The server that has heard more; none: the hypervisor says so.
        witness: Option<ServerId>,
    },
    /// The other servers' ledger needs more memory than is available here.
    NoMemory {
        /// How many bytes more.
        bytes: usize,
    },
}

/// The state of joining, on both the learner's and the member's side.
#[derive(Debug)]
pub(super) struct Join {
    /// The snapshot being received. Set as soon as this process hears of a running instance.
    pub(super) seek: Option<SnapshotFetch>,
    pub(super) taking: super::ledger::Taking,
    /// The snapshot being given.
    pub(super) giving: Option<Giving>,
    /// For each place: when a snapshot for it last made progress.
    gave: [Option<LocalTime>; SERVERS_MAX],
    pub(super) admission: Admission,
    /// Rows of the datagram being made.
    pub(super) rows: Box<[u8]>,
    /// This process was named by the configuration it had entered.
    pub(super) was_member: bool,
    /// No snapshot is requested before this time.
    pub(super) rests_until: LocalTime,
}

impl Join {
    pub(super) fn new(body_max: usize) -> Self {
        Self {
            seek: None,
            taking: super::ledger::Taking::new(),
            giving: None,
            gave: [None; SERVERS_MAX],
            admission: Admission::default(),
            rows: vec![0; body_max].into_boxed_slice(),
            was_member: false,
            rests_until: LocalTime::default(),
        }
    }
}

impl<W: Copy> Core<W> {
    /// Whether a snapshot is being received, so that the ledger is incomplete.
    #[must_use]
    pub fn is_taking(&self) -> bool {
        self.join.seek.is_some()
    }

    /// The instance that this process follows, or is about to.
    pub(super) fn sought(&self) -> Option<Instance> {
        self.join.seek.as_ref().map(|seek| seek.instance)
    }

    /// Runs every round: receives or sends a snapshot, or asks for admission. Returns when to call again.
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

    /// Discards all state and becomes a new incarnation. To the other servers, this looks like a crash.
    pub(super) fn give_up(&mut self, why: GaveUp, out: &mut impl Outbox<W>) {
        out.event(Event::GaveUp { why });
        while let Some(Waiting { key, waiter, told, .. }) = self.inflight.pop() {
            // A refusal would tell a client that its provisional answer was wrong. Send none; the client will ask
            // another server.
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
    pub(crate) fn everybody_else(&self) -> u8 {
        self.everybody() & !(1 << self.settings.me.place())
    }

    /// Handles GONE: the peer has discarded a frame that is missing here. Once every reachable holder has said so, this
    /// process must discard its state.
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

    /// Handles an EXISTS of this instance, which is the reply when a requested configuration is no longer kept.
    pub(super) fn outrun(&mut self, exists: &crate::wire::peer::Exists, out: &mut impl Outbox<W>) {
        let epoch = self.epoch();
        if exists.instance == self.instance() && exists.epoch > epoch.next() {
            self.give_up(GaveUp::Outrun { epoch: exists.epoch }, out);
        }
    }
}
