//! Chooses the size of a subscription's pages, and reduces it when the path is a black hole for large ones.
//!
//! Pages are numbered, so a subscriber sees which get through. The size drops to the next smaller of `STEPS` when
//! `MISSES` pages were lost, and none near the current size has arrived meanwhile. The largest size is tried again after
//! some seconds, at growing intervals, and dropped again after `MISSES_AGAIN` misses.
//! **Not here**: how the server learns the size ([`ordain_wire::path`]).
use ordain_types::{LocalTime, Span};
use ordain_wire::PAYLOAD_MIN;

/// Sizes tried below the configured one: the size that every IPv6 path carries, and the size that every message fits.
const STEPS: [usize; 2] = [1_232, PAYLOAD_MIN];
/// More steps down than there are.
pub(super) const TO_SMALLEST: u32 = u32::MAX;
/// Attempts without an answer after which the next smaller size is used.
const MISSES: u32 = 16;
/// The same when a smaller size had been used before.
const MISSES_AGAIN: u32 = 4;
/// A datagram within this many bytes of the current size shows that the size works.
const NEAR: usize = 64;
/// Initial and maximum time for which a smaller size is used.
const BACKOFF_MIN: Span = Span::secs(4);
const BACKOFF_MAX: Span = Span::secs(60);

/// The size limit on the path from a server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SizeLimit {
    /// Number of steps below the configured size.
    level: usize,
    misses: u32,
    /// When the largest size is tried again, and the length of that wait.
    probe_at: LocalTime,
    backoff: Span,
}

impl SizeLimit {
    /// The current size limit, at most `full`; one step smaller for retries.
    fn limit(&self, full: usize, is_retry: bool) -> usize {
        self.below(full, is_retry.into())
    }

    /// The size that is so many steps below the current limit.
    pub(super) fn below(&self, full: usize, steps: u8) -> usize {
        let down = self.level + usize::from(steps);
        if down == 0 {
            return full;
        }
        full.min(STEPS[down.min(STEPS.len()) - 1])
    }

    /// Records that a datagram of `bytes` got through; `full` is the configured size.
    pub(super) fn on_delivered(&mut self, bytes: usize, full: usize) {
        // Only a datagram near the limit for first attempts shows that this size works.
        if bytes + NEAR > self.limit(full, false) {
            self.misses = 0;
            if self.level == 0 {
                // The largest size works, so the next drop begins with the shortest backoff.
                self.backoff = Span::default();
            }
        }
    }

    /// Records an unanswered attempt whose datagram may have been `bytes` long.
    pub(super) fn missed(&mut self, bytes: usize, now: LocalTime) {
        self.expire(now);
        if STEPS.get(self.level).is_none_or(|next| bytes <= *next) {
            // The next step down would not have made this datagram shorter.
            return;
        }
        self.misses += 1;
        let misses_max = if self.backoff == Span::default() { MISSES } else { MISSES_AGAIN };
        if self.misses < misses_max {
            return;
        }
        self.step_down(1, now);
    }

    /// Lowers the size by `steps` until the backoff is over. Each drop from the largest size doubles the backoff.
    pub(super) fn step_down(&mut self, steps: u32, now: LocalTime) {
        if self.level == 0 {
            self.backoff = Span::new(self.backoff.get() * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
        self.level = self.level.saturating_add(steps as usize).min(STEPS.len());
        self.misses = 0;
        self.probe_at = now.plus(self.backoff);
    }

    /// Gives the largest size another chance when it is time.
    pub(super) fn expire(&mut self, now: LocalTime) {
        if self.level > 0 && now >= self.probe_at {
            self.level = 0;
            self.misses = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1_472;

    #[test]
    fn retry_is_smaller_at_once_and_all_datagrams_are_after_repeated_misses() {
        let mut limit = SizeLimit::default();
        let now = LocalTime::new(9);
        assert_eq!((limit.limit(FULL, false), limit.limit(FULL, true)), (FULL, 1_232));
        for _ in 0..MISSES {
            limit.on_delivered(1_372, FULL);
            limit.missed(FULL, now);
        }
        assert_eq!((limit.limit(FULL, false), limit.limit(FULL, true)), (1_232, PAYLOAD_MIN));
        for _ in 0..9 * MISSES {
            limit.on_delivered(1_200, FULL);
            limit.missed(FULL, now);
        }
        assert_eq!(limit.limit(FULL, false), 1_232, "it carries that");
        for _ in 0..MISSES_AGAIN {
            limit.missed(FULL, now);
        }
        assert_eq!((limit.limit(FULL, false), limit.limit(FULL, true)), (PAYLOAD_MIN, PAYLOAD_MIN));
        for _ in 0..9 * MISSES {
            limit.missed(FULL, now);
        }
        assert_eq!(
            (limit.limit(FULL, false), limit.limit(600, false), limit.limit(590, false)),
            (PAYLOAD_MIN, PAYLOAD_MIN, 590)
        );
    }

    #[test]
    fn large_datagram_that_arrives_confirms_the_size() {
        let mut limit = SizeLimit::default();
        let now = LocalTime::new(9);
        for _ in 0..10 * MISSES {
            limit.missed(FULL, now);
            limit.on_delivered(1_450, FULL);
        }
        assert_eq!(limit.limit(FULL, false), FULL);
    }

    #[test]
    fn largest_size_is_retried_with_exponential_backoff() {
        let mut limit = SizeLimit::default();
        let mut now = LocalTime::new(9);
        for _ in 0..MISSES - MISSES_AGAIN {
            limit.missed(FULL, now);
        }
        for backoff in [4, 8, 16, 32, 60, 60] {
            for _ in 0..MISSES_AGAIN {
                limit.missed(FULL, now);
            }
            limit.expire(now.plus(Span::millis(backoff * 1_000 - 1)));
            assert_eq!(limit.limit(FULL, false), 1_232, "after {backoff} s");
            now = now.plus(Span::secs(backoff));
            limit.expire(now);
            assert_eq!(limit.limit(FULL, false), FULL);
        }
        limit.on_delivered(FULL, FULL);
        for _ in 0..MISSES {
            limit.missed(FULL, now);
        }
        limit.expire(now.plus(Span::secs(4)));
        assert_eq!(limit.limit(FULL, false), FULL, "it had carried that in between");
    }
}
