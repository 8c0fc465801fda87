//! Decides when a replica tries several calls at once, and which (R-WINDOW, R-MARK). `trial` runs them.
//!
//! **Why the shards try to agree.** A round ends with its shortest window, and a shard whose trial was longer must roll
//! it back. So a window's end follows, as far as possible, from the votes that all its shards have read. That affects
//! only the speed: a round is safe with windows of any length.
//! **Limits**: a window is planned for at least [`WINDOW_MIN`] shared calls, and a pause lasts [`PAUSE_MAX`] calls.
mod trial;

use std::collections::{BTreeSet, HashSet};

use ordain_os::simulated::Fix;
use ordain_types::{NodeId, OrderNo, ParticipantSeq};

pub(super) use self::trial::{Trial, TrialEnd};
use super::batch::{Originals, key_of};
use super::settings::Settings;
use super::tally::{Decision, Source, Tally};
use super::vote::CallNo;
use crate::subscription::batch::Transaction;

/// A trial needs a commit before it, so a shorter window would cost more than it saves.
const WINDOW_MIN: usize = 3;
/// The shared calls in a window before the shards have told each other what they can take.
const FIRST_CAPACITY: usize = 32;
/// The most calls on which a replica votes one by one before it tries a window again.
const PAUSE_MAX: u64 = 256;

/// The calls for a trial.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    /// How many, from the next one. The last is shared.
    pub(super) calls: usize,
    shared: usize,
    /// It has ended only because no further call was in hand.
    pub(super) may_grow: bool,
}

impl Plan {
    pub(super) const fn is_worthwhile(&self) -> bool {
        self.shared >= WINDOW_MIN
    }
}

/// What a plan and its trial depend on.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) settings: &'a Settings,
    pub(super) tally: &'a Tally,
    /// The shards that commit the first call together.
    pub(super) shards: &'a [NodeId],
}

impl Situation<'_> {
    /// Whether the call names these shards, and nobody else. A participant that commits separately could read a verdict
    /// from the trial, and another shard would not see the votes on the calls before.
    fn is_shared(&self, call: &Transaction<'_>) -> bool {
        let together = self.settings.together.shards_of(call);
        if Fix::KeepWindowToShards.is_undone() {
            return !together.is_empty();
        }
        call.parts().len() == together.len() && together == self.shards
    }

    fn has_any_vote(&self, call: CallNo) -> bool {
        self.tally.own_vote(call).is_some() || !self.tally.other_votes(call).is_empty()
    }

    /// Whether a round can still come about, because all votes on its first call so far are windows of these shards.
    fn may_begin_round(&self, first: CallNo) -> bool {
        let votes = self.tally.other_votes(first);
        let are_regular = votes.iter().all(|vote| vote.source == Source::Replica && vote.shards == self.shards);
        are_regular && self.tally.windows_at(first).count() == votes.len()
    }
}

/// The most that a window may have.
#[derive(Clone, Copy)]
struct Bounds {
    last_order: OrderNo,
    shared: usize,
}

/// What a replica with the option `speculate` has learnt since its start.
#[derive(Debug)]
pub(super) struct Speculation {
    /// R-MARK: the shards whose latest yes on a call that has succeeded was marked. Their older replicas have stopped.
    marked: BTreeSet<NodeId>,
    /// The order number of the vote that has decided the last call of several shards. Every shard has the calls before
    /// it by now.
    decided_at: OrderNo,
    /// The lowest capacity in the windows of the last round.
    capacity: usize,
    /// The length of the last pause. It doubles with each trial in a row that was not worth its cost.
    pause: u64,
    paused_through: ParticipantSeq,
}

impl Speculation {
    pub(super) fn new() -> Self {
        Self {
            marked: BTreeSet::new(),
            decided_at: OrderNo::default(),
            capacity: FIRST_CAPACITY,
            pause: 0,
            paused_through: ParticipantSeq::default(),
        }
    }

    /// Learns from the votes on a call that the replica has just finished.
    pub(super) fn note_finished(&mut self, call: CallNo, tally: &Tally) {
        let Some((_, own)) = tally.own_vote(call).filter(|(_, own)| !own.shards.is_empty()) else { return };
        if let Some(deciding_vote) = tally.basis(call) {
            self.decided_at = deciding_vote.landmark.order;
        }
        if let Some(capacity) = tally.windows_at(call).map(|window| window.capacity).min() {
            self.capacity = usize::from(capacity).max(WINDOW_MIN);
        }
        // An older replica compares no digest for a call that has failed, so it would not stop there.
        if !matches!(tally.decision(call), Decision::Yes(_)) {
            return;
        }
        for vote in tally.deciding(call, own) {
            if vote.is_marked {
                self.marked.insert(vote.service);
            } else {
                self.marked.remove(&vote.service);
            }
        }
    }

    /// Learns from a trial that began at `first`, and had so many entries. If any shard's window was very short, the
    /// next trials would probably be wasted too. That happens if calls keep failing, or name ever other shards.
    pub(super) fn note_trial(&mut self, first: CallNo, entries: usize, tally: &Tally) {
        let has_single_vote = tally.other_votes(first).len() > tally.windows_at(first).count();
        let shortest = tally.windows_at(first).map(|window| window.entries.len()).fold(entries, usize::min);
        if has_single_vote || shortest < WINDOW_MIN {
            self.pause = (2 * self.pause).clamp(1, PAUSE_MAX);
            self.paused_through = ParticipantSeq::new(first.seq.get() + self.pause);
        } else {
            self.pause = 0;
        }
    }

    /// Chooses the calls for a trial among `calls`, which begin with one of several shards that has no vote yet. It
    /// takes at most `calls_max`, and ends before anything unusual, which takes the ordinary path.
    pub(super) fn plan<'a>(
        &self,
        situation: Situation<'_>,
        calls: impl Iterator<Item = Transaction<'a>>,
        calls_max: usize,
        originals: &Originals,
    ) -> Plan {
        let mut plan = Plan::default();
        let mut calls = calls.peekable();
        let Some(bounds) = calls.peek().and_then(|first| self.bounds(situation, first.bookmark().into())) else {
            return plan;
        };
        let mut keys = HashSet::new();
        for (index, call) in calls.enumerate() {
            if index == calls_max || call.order > bounds.last_order {
                return plan;
            }
            let key = key_of(&call);
            let may_be_repeat = !keys.insert(key) || originals.get(call.tx).is_some() || originals.is_shared(key);
            if may_be_repeat && !Fix::EndTrialAtRepeat.is_undone() {
                return plan;
            }
            if index > 0 && situation.has_any_vote(call.bookmark().into()) {
                return plan;
            }
            if call.parts().len() == 1 {
                continue;
            }
            if !situation.is_shared(&call) {
                return plan;
            }
            plan.calls = index + 1;
            plan.shared += 1;
            if plan.shared == bounds.shared || call.order == bounds.last_order || plan.calls == calls_max {
                return plan;
            }
        }
        Plan { may_grow: true, ..plan }
    }

    /// `None` if no window may begin at `first`.
    fn bounds(&self, situation: Situation<'_>, first: CallNo) -> Option<Bounds> {
        let Situation { settings, tally, shards } = situation;
        let are_all_marked = shards.iter().all(|shard| self.marked.contains(shard));
        if !are_all_marked && !Fix::AwaitMarks.is_undone() {
            return None;
        }
        if first.order <= settings.trust_through || !situation.may_begin_round(first) {
            return None;
        }
        // Another shard has chosen already.
        if let Some(last_order) = tally.windows_at(first).map(|window| window.last_call().order).min() {
            return Some(Bounds { last_order, shared: usize::MAX });
        }
        if first.seq <= self.paused_through {
            return None;
        }
        // After a round that has ended early, the dropped entries foretell the declines up to their end. A window that
        // goes no further is therefore likely to count whole.
        let latest_ends = shards.iter().filter_map(|shard| Some(tally.latest_window(*shard)?.last_call().order));
        let last_order = latest_ends.filter(|end| *end >= first.order).fold(self.decided_at, OrderNo::min);
        Some(Bounds { last_order, shared: self.capacity })
    }
}
