//! State transfer: how a restarted process becomes a member again, and how a server that is far behind catches up
//! (R-SNAP, R-JUMP, R-REMOVED).
//!
//! **Why as a learner.** A restarted process is a new incarnation, and does not vote until an epoch names it. So losing
//! all memory is equivalent to a permanent crash. The process fetches a complete snapshot from one member (`take`
//! receives, `give` sends), follows the order from there, and asks for admission. A member that suspects its
//! predecessor proposes it (`admit`). A server that has state fetches the same snapshot, and stays who it is
//! (`catch_up`).
//! **Invariants**: a learner acknowledges, reports and accepts nothing; it delivers nothing before its ledger is whole.
//! Only four kinds of process discard their state ([`Replica::reset`]).
//! **Limits**: one snapshot is given at a time. **Not here**: genesis.
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;

use crate::protocol::ledger::Ledger;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Event, SnapshotReason};
use crate::protocol::replica::io::{Now, Outbox, Sender};
use crate::protocol::replica::settings::Settings;
use crate::protocol::replica::state::State;
use crate::types::{Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId};
use crate::wire::peer::SnapRange;

/// The state of joining, on both the learner's and the member's side.
#[derive(Debug)]
pub(crate) struct Join {
    pub(crate) pieces: crate::protocol::state_transfer::ranges::Pieces,
    pub(crate) taking: crate::protocol::ledger::Taking,
    /// The ledger that a snapshot is written into; a cluster of one has none. It holds leftovers if it `is_used`.
    pub(crate) spare: Option<Ledger>,
    pub(crate) is_spare_used: bool,
    /// The configuration came with a snapshot, and its bases are not all held yet.
    pub(crate) lacks_bases: bool,
    /// The ranges of it that are still to be sent.
    pub(crate) wanted: VecDeque<SnapRange>,
    /// For each place: when a snapshot for it last made progress.
    pub(crate) gave: [Option<LocalTime>; SERVERS_MAX],
    /// Rows of the datagram being made.
    pub(crate) rows: Box<[u8]>,
    /// No snapshot is requested before this time.
    pub(crate) rests_until: LocalTime,
}

impl Join {
    pub(crate) fn new(settings: &Settings, spare: Option<Ledger>) -> Self {
        Self {
            pieces: crate::protocol::state_transfer::ranges::Pieces::new(settings),
            taking: crate::protocol::ledger::Taking::new(),
            spare,
            is_spare_used: false,
            lacks_bases: false,
            wanted: VecDeque::with_capacity(crate::protocol::state_transfer::sender::WANTED_MAX),
            gave: [None; SERVERS_MAX],
            rows: vec![0; settings.body_max].into_boxed_slice(),
            rests_until: LocalTime::default(),
        }
    }

    /// The bytes that `new` allocates.
    pub(crate) fn memory(settings: &Settings) -> usize {
        crate::protocol::state_transfer::ranges::Pieces::memory(settings)
            + crate::protocol::state_transfer::sender::WANTED_MAX * size_of::<SnapRange>()
            + settings.body_max
    }

    /// Readies the spare ledger for the first row of a snapshot.
    pub(crate) fn clear_spare(&mut self) {
        self.taking.clear();
        if core::mem::replace(&mut self.is_spare_used, true) {
            self.spare.iter_mut().for_each(Ledger::clear);
        }
    }
}

impl<W: Copy> Replica<W> {
    /// Whether this process has no ledger yet, because its first snapshot is still arriving.
    #[must_use]
    pub fn is_taking(&self) -> bool {
        self.state.receiving.as_ref().is_some_and(|seek| seek.lag.is_none())
    }

    /// The instance that this process follows, or is about to.
    pub(crate) fn instance_being_joined(&self) -> Option<Instance> {
        self.state.receiving.as_ref().map(|seek| seek.instance)
    }

    /// Runs every round: receives or sends a snapshot, or asks for admission. Returns when to call again.
    pub(crate) fn poll_rejoin(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.state.was_member && !self.has_place() {
            // R-REMOVED: a decided configuration names another in its place.
            self.reset(SnapshotReason::Replaced, out);
            return now.local;
        }
        if self.join.lacks_bases && self.state.configuration.as_ref().is_some_and(|held| self.streams.holds(held)) {
            self.join.lacks_bases = false;
            self.state.failure_detector.restart(now.local);
        }
        let mut again = LocalTime::NEVER;
        if self.state.receiving.is_some() {
            self.review_catch_up(now, out);
            again = self.seek_turn(now, out);
        }
        if self.is_member() {
            self.state.was_member = true;
            self.note_progress(now);
            again.min(self.give(now, out))
        } else if self.state.configuration.is_some() && self.state.receiving.is_none() && !self.has_place() {
            self.ask_admission(now, out)
        } else {
            again
        }
    }

    /// R-RESTORED. `seed` must be new: the restored generator would draw incarnations and sessions a second time.
    pub fn restored(&mut self, witness: Option<ServerId>, seed: u64, out: &mut impl Outbox<W>) {
        self.rng = fastrand::Rng::with_seed(seed);
        self.reset(SnapshotReason::Restored { witness }, out);
    }

    /// Discards all state and becomes a new incarnation. To the other servers, this looks like a crash. So it is only for
    /// a process whose vote counts for nothing: one that was replaced or restored, a learner without a ledger, or a
    /// member of an instance that never ordered.
    pub(crate) fn reset(&mut self, why: SnapshotReason, out: &mut impl Outbox<W>) {
        out.event(Event::GaveUp { why });
        self.release_clients();
        self.incarnation = Incarnation::new(self.rng.u64(1..));
        if let Some(left) = &self.state.configuration {
            self.instance_loss.forget_members(left.incarnations());
            self.slow_servers.on_reset(left);
        }
        self.state = State::default();
        self.streams.clear();
        self.ledger.clear();
        self.counters.given_up += 1;
    }

    /// All places; bit k: place k.
    pub(crate) fn everybody(&self) -> u8 {
        self.quorum.all().bits()
    }

    /// All other places.
    pub(crate) fn everybody_else(&self) -> u8 {
        self.quorum.peers().bits()
    }

    /// Handles an EXISTS of this instance, which is the reply when a requested configuration is no longer kept.
    pub(crate) fn on_own_instance_exists(
        &mut self,
        now: Now,
        from: Sender,
        got: &crate::wire::peer::Exists,
        out: &mut impl Outbox<W>,
    ) {
        if got.instance == self.instance() && got.epoch > self.epoch().next() {
            self.catch_up_by_snapshot(now, SnapshotReason::Outrun { epoch: got.epoch }, 1 << from.server.index(), out);
        }
    }
}
