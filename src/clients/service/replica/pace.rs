//! Chooses where a batch ends. That affects only the speed: a vote is safe with any number of calls.
use ordain_types::{LocalTime, Span};
use ordain_wire::data::voting::VOTE_CALLS_MAX;

use super::ServiceReplica;
use crate::store::{Store, StoreError};

/// How long the calls of a batch should take. One that takes twice as long is cut short.
const BATCH_TIME: Span = Span::millis(100);
/// A batch also ends once its results have so many bytes.
const RESULT_BYTES_MAX: usize = 4 << 20;
/// However much work is undone, a batch may have so many calls.
const WINDOW_MIN: usize = 4;
/// Batches shrink once their undone runs take so many times as long as those that count. A hint usually undoes only
/// what has run during its trip, and a smaller batch would waste as large a share, but need more commits.
const WASTE_FACTOR: u64 = 3;
/// So few calls all go into one vote, since a further commit would cost more than any waiting that it saves.
const FEW_CALLS: usize = 16;

#[derive(Debug)]
pub(super) struct Pace {
    /// Doubles with each batch after a start. If a call kills the process, a few restarts bring the service right
    /// before it.
    ramp: usize,
    /// Shrinks while most of a batch's work is undone, as when one shard is far ahead of another.
    window: usize,
    /// Moving averages of a call's run, and of the time from a vote to its decision.
    call_cost: Span,
    trip: Span,
    /// Whether the function has ever given a verdict.
    pub(super) gives_verdicts: bool,
    speculates: bool,
    has_warned: bool,
}

fn average(so_far: Span, sample: Span) -> Span {
    Span::new(so_far.get() - so_far.get() / 8 + sample.get() / 8)
}

impl Pace {
    pub(super) const fn new(speculates: bool) -> Self {
        Self {
            ramp: 1,
            window: VOTE_CALLS_MAX,
            call_cost: Span::new(0),
            trip: Span::millis(1),
            gives_verdicts: false,
            speculates,
            has_warned: false,
        }
    }

    pub(super) const fn is_ramping_up(&self) -> bool {
        self.ramp < VOTE_CALLS_MAX
    }

    pub(super) const fn is_first_batch(&self) -> bool {
        self.ramp == 1
    }

    pub(super) const fn end_ramp(&mut self) {
        self.ramp = VOTE_CALLS_MAX;
    }

    pub(super) fn on_trip(&mut self, took: Span) {
        self.trip = average(self.trip, took.min(BATCH_TIME));
    }

    /// Learns from a batch of so many calls. The runs that it has kept took `cost`, and those that were undone `wasted`.
    pub(super) fn on_commit(&mut self, calls: usize, cost: Span, wasted: Span) {
        self.ramp = (2 * self.ramp).min(VOTE_CALLS_MAX);
        let is_wasteful = wasted.get() > WASTE_FACTOR * cost.max(self.trip).get();
        let window = if is_wasteful { calls * 3 / 4 } else { self.window + self.window / 8 + 1 };
        self.window = window.clamp(WINDOW_MIN, VOTE_CALLS_MAX);
    }

    /// The most calls that fit the time of a batch.
    fn calls_max(&self) -> usize {
        let by_time = BATCH_TIME.get() / self.call_cost.get().max(1);
        usize::try_from(by_time).unwrap_or(usize::MAX).clamp(1, self.ramp)
    }

    /// Whether calls should run after one that lacks a verdict. They will have to run again, but other shards may be
    /// waiting for their verdicts.
    fn goes_on_without_verdict(&self) -> bool {
        self.gives_verdicts && 4 * self.call_cost.get() < self.trip.get()
    }
}

/// The number with the most trailing zero bits in `low..=high`, where `low` is above 0.
fn roundest(low: u64, high: u64) -> u64 {
    let highest_differing_bit = ((low - 1) ^ high).ilog2();
    high >> highest_differing_bit << highest_differing_bit
}

impl ServiceReplica {
    /// The number of calls for a batch that needs a vote.
    ///
    /// It ends at the roundest order number among the waiting calls, so that shards choose the same ends without
    /// talking. Otherwise they would leapfrog, and only one would work at a time.
    pub(super) fn end_of_vote(&mut self, store: &mut dyn Store) -> Result<usize, StoreError> {
        let most = self.calls.identified.min(self.pace.calls_max());
        let Some(first_shared) = self.calls.first(most).position(|call| !call.is_local) else { return Ok(most) };
        if !self.speculates(store)? {
            return Ok(first_shared + 1);
        }
        let most = most.min(self.pace.window);
        if self.calls.identified <= FEW_CALLS {
            return Ok(most);
        }
        let last_order = roundest(self.calls[0].order.get(), self.calls[most - 1].order.get());
        Ok(self.calls.first(most).take_while(|call| call.order.get() <= last_order).count())
    }

    fn speculates(&mut self, store: &mut dyn Store) -> Result<bool, StoreError> {
        // The answer may change with the schema, but one line in the log is enough.
        if self.pace.speculates
            && let Some(reason) = store.why_no_rerun()?
        {
            if !std::mem::replace(&mut self.pace.has_warned, true) {
                let text = format!("this replica votes on calls to several shards one at a time, because {reason}");
                self.warnings.push(text);
            }
            return Ok(false);
        }
        Ok(self.pace.speculates)
    }

    /// The number of calls for a batch that only follows decisions. If possible, it ends where it can be compared.
    pub(super) fn end_among_decided(&self) -> usize {
        let most = self.decided_count().min(self.calls.identified).min(self.pace.calls_max());
        let milestone = self.decisions.milestone_through(self.position_of(most - 1));
        milestone.filter(|it| it.position > self.committed()).map_or(most, |it| self.count_through(it.position))
    }

    /// If a peer's vote has gone beyond the batch, lets the batch go on to where it can be compared.
    pub(super) fn extend_to_decision(&mut self) {
        if self.batch.is_cut || self.is_ramping_up() || self.batch.tried.len() < self.batch.end {
            return;
        }
        if let Some(milestone) = self.decisions.milestone_from(self.position_of(self.batch.end - 1))
            && self.count_through(milestone.position) <= self.calls.identified.min(self.calls_before_round())
        {
            self.batch.end = self.count_through(milestone.position);
        }
    }

    pub(super) fn can_run_next(&self) -> bool {
        let awaits_verdict = self.batch.first_lacking.is_some() && !self.pace.goes_on_without_verdict();
        self.batch.tried.len() < self.batch.end && !awaits_verdict
    }

    /// Notes how long the last run has taken, and ends a batch that has grown too large.
    pub(super) fn charge_last_run(&mut self, now: LocalTime) {
        let Some(begun_at) = self.batch.last_run_at.take() else { return };
        let cost = now.since(begun_at);
        let index = self.batch.tried.len() - 1;
        self.batch.tried[index].cost = cost;
        self.batch.cost = Span::new(self.batch.cost.get() + cost.get());
        let timing = self.calls.timing_mut(index);
        timing.running = Span::new(timing.running.get() + cost.get());
        self.pace.call_cost = average(self.pace.call_cost, cost.min(BATCH_TIME));
        if self.batch.cost.get() > 2 * BATCH_TIME.get() || self.batch.result_bytes > RESULT_BYTES_MAX {
            self.batch.cut_at(index + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roundest_number_has_the_most_trailing_zeros() {
        for low in 1..70 {
            for high in low..70 {
                assert_eq!(Some(roundest(low, high)), (low..=high).max_by_key(|number| number.trailing_zeros()));
            }
        }
    }
}
