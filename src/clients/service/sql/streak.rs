//! Decides when calls run without a savepoint each.
//!
//! A savepoint costs a fifth of a short call. So while nothing is undone, a batch's calls share one. A failure, here or
//! at another shard, then rolls back the batch, which runs again with a savepoint for each call.
//!
//! **Limit.** Each lost batch doubles the streak that is needed. So however calls fail, a process loses
//! [`DOUBLINGS_MAX`] batches, and then at most one in 65,536 calls.
//!
//! PostgreSQL also limits the savepoints of a batch. So while failures are rare, [`GROUP`] calls of a large batch share
//! one even without a long streak. A failure then undoes only its group.

/// As many calls follow a failure with a savepoint each, so that the failed call has its own when it runs again.
const GROUP: usize = 3;
/// With more failures among the last 64 runs, groups would cost more runs than they save round trips.
const RECENT_FAILURES_MAX: u32 = 8;
const STREAK_MIN: u64 = 256;
const DOUBLINGS_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct Streak {
    /// The calls that were kept since one has needed its savepoint, or might have.
    calls: u64,
    lost_batches: u32,
    /// A bit for each of the last runs, which is set if it has ended a streak.
    recent: u64,
}

impl Streak {
    /// Whether the next call is expected to need no savepoint.
    pub(super) fn is_long(&self) -> bool {
        self.calls >= STREAK_MIN << self.lost_batches.min(DOUBLINGS_MAX)
    }

    /// Whether the next call may share a savepoint that `sharers` calls have already.
    pub(super) const fn may_join(&self, sharers: usize) -> bool {
        sharers < GROUP && self.calls >= GROUP as u64 && self.recent.count_ones() <= RECENT_FAILURES_MAX
    }

    pub(super) const fn extend(&mut self) {
        self.recent <<= 1;
        self.calls += 1;
    }

    pub(super) const fn end(&mut self) {
        self.recent = self.recent << 1 | 1;
        self.calls = 0;
    }

    pub(super) const fn note_lost_batch(&mut self) {
        self.lost_batches = self.lost_batches.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_batches_are_lost_however_often_calls_fail() {
        const CALLS: u32 = 1_000_000;
        for (fails_every, lost_batches) in [(2, 0), (256, 0), (257, 1), (1_000, 2), (65_536, 8), (65_537, 15)] {
            let mut streak = Streak::default();
            for call in 1..=CALLS {
                if call % fails_every != 0 {
                    streak.extend();
                    continue;
                }
                if streak.is_long() {
                    streak.note_lost_batch();
                }
                streak.end();
            }
            assert_eq!(streak.lost_batches, lost_batches, "one of {fails_every} calls fails");
        }
    }
}
