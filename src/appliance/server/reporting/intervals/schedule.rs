//! Decides when an interval ends, so that the log keeps to its rate of bytes.
//!
//! Intervals end at multiples of [`LENGTH`] on the wall clock, so all servers cut theirs alike. One also ends when the
//! traffic stops, so that the log of a short test is complete at once.
//! **Invariant**: while the log is far ahead of [`BYTES_PER_S`], no interval ends before [`LENGTH_MAX`].
use ordain_types::{LocalTime, Span};

use super::Clocks;

const LENGTH: Span = Span::secs(5);
const LENGTH_MIN: Span = Span::secs(1);
const LENGTH_MAX: Span = Span::secs(30);
/// Traffic has stopped once nothing was answered for this long.
const QUIET: Span = Span::secs(1);
/// This makes 191 MB in a week.
const BYTES_PER_S: u64 = 315;
/// How many bytes the log may be ahead of that rate.
const BYTES_AHEAD_MAX: u64 = 16 << 10;

#[derive(Debug)]
pub(super) struct Schedule {
    start: LocalTime,
    /// Which multiple of [`LENGTH`] the wall clock had passed at the last look.
    slot: Option<u64>,
    answered: u64,
    /// When the last answer of this interval was noticed, if it has any.
    answered_at: Option<LocalTime>,
    logged_bytes: u64,
    /// When the rate will have paid for all bytes so far.
    paid_at: LocalTime,
}

impl Schedule {
    pub(super) const fn new(now: LocalTime) -> Self {
        Self { start: now, slot: None, answered: 0, answered_at: None, logged_bytes: 0, paid_at: now }
    }

    /// `answered` and `logged_bytes` count from the server's start.
    pub(super) fn is_due(&mut self, answered: u64, logged_bytes: u64, now: Clocks) -> bool {
        if super::increase(&mut self.answered, answered) > 0 {
            self.answered_at = Some(now.local);
        }
        let new_bytes = super::increase(&mut self.logged_bytes, logged_bytes);
        self.paid_at = self.paid_at.max(now.local).plus(time_for(new_bytes));
        let debt = self.paid_at.since(now.local);

        let slot = now.wall.get() / LENGTH.get();
        let is_at_boundary = self.slot.replace(slot).is_some_and(|last| last != slot);
        let length = now.local.since(self.start);
        if length < LENGTH_MIN {
            return false;
        }
        if is_at_boundary {
            // Every other boundary is given up first, so that servers still share most of theirs.
            let allowance = if slot.is_multiple_of(2) { 2 * BYTES_AHEAD_MAX } else { BYTES_AHEAD_MAX };
            return debt < time_for(allowance) || length >= LENGTH_MAX;
        }
        // An early end gets only half of the allowance, so that sparse traffic takes nothing from the regular ones.
        let has_stopped = self.answered_at.is_some_and(|at| now.local.since(at) >= QUIET);
        has_stopped && debt < time_for(BYTES_AHEAD_MAX / 2)
    }

    /// Begins the next interval, and returns when the last one began.
    pub(super) const fn restart(&mut self, now: Clocks) -> LocalTime {
        self.answered_at = None;
        std::mem::replace(&mut self.start, now.local)
    }
}

const fn time_for(bytes: u64) -> Span {
    Span::millis(bytes * 1_000 / BYTES_PER_S)
}

#[cfg(test)]
mod tests {
    use ordain_types::Timestamp;

    use super::*;

    /// The milliseconds at which intervals of so many bytes end, if `answered` gives the count at each time.
    fn ends(seconds: u64, bytes: u64, answered: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut schedule = Schedule::new(LocalTime::default());
        let mut ends = Vec::new();
        for ms in (0..=seconds * 1_000).step_by(250) {
            let ns = Span::millis(ms).get();
            let now = Clocks { local: LocalTime::new(ns), wall: Timestamp::new(ns + Span::secs(2).get()) };
            if schedule.is_due(answered(ms), ends.len() as u64 * bytes, now) {
                schedule.restart(now);
                ends.push(ms);
            }
        }
        ends
    }

    #[test]
    fn intervals_end_by_the_wall_clock_and_when_the_traffic_stops() {
        assert_eq!(ends(20, 1_500, |ms| ms.min(9_000)), [3_000, 8_000, 10_000, 13_000, 18_000]);
    }

    #[test]
    fn a_week_takes_at_most_200_mb_however_large_the_intervals_and_however_sparse_the_traffic() {
        const WEEK_S: u64 = 7 * 86_400;
        for (bytes, ms_per_answer) in [(1_500, 1), (4_000, 1), (1_200, 2_000)] {
            let written = ends(WEEK_S / 7, bytes, |ms| ms / ms_per_answer).len() as u64 * bytes * 7;
            assert!((150_000_000..200_000_000).contains(&written), "{bytes}: {written}");
        }
    }
}
