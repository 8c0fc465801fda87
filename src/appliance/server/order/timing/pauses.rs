//! Measures the pauses of this server's host, as the thread that orders suffers them.
//!
//! A pause begins when the thread should have run, because its timer was due or a peer's datagram had arrived, and ends
//! with its next turn. A hypervisor, a CPU quota, other programs and page faults all cause one.
//! **Why not a thread that sleeps**, as in a load test: it would wake a thousand times a second, and it would have
//! another processor and priority than the thread that matters.
//! **Invariant**: pauses do not overlap, since none begins before the previous turn. So a thread that is merely behind
//! with its input has none.
use ordain_types::{LocalTime, Span};

/// Waking a thread and taking a full turn both take less.
const PAUSE_MIN: Span = Span::millis(2);

#[derive(Debug)]
pub(in crate::order) struct Pauses {
    last_turn: LocalTime,
    /// Since when the next turn has been due, as far as is known.
    due: LocalTime,
}

impl Pauses {
    pub(in crate::order) const fn new() -> Self {
        Self { last_turn: LocalTime::NEVER, due: LocalTime::NEVER }
    }

    /// The thread has had a reason to run since `at`.
    #[inline(always)]
    pub(in crate::order) fn on_due(&mut self, at: LocalTime) {
        self.due = self.due.min(at);
    }

    /// Begins a turn, and returns the pause that it ends.
    #[inline(always)]
    pub(in crate::order) fn on_turn(&mut self, now: LocalTime) -> Option<Span> {
        let late = now.since(self.due.max(self.last_turn));
        self.last_turn = now;
        self.due = LocalTime::NEVER;
        (late >= PAUSE_MIN).then_some(late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_without_a_turn_that_was_due_is_a_pause() {
        let at = |ms| LocalTime::new(Span::millis(ms).get());
        let mut pauses = Pauses::new();
        let mut turn = |due: &[u64], now| {
            for ms in due {
                pauses.on_due(at(*ms));
            }
            pauses.on_turn(at(now))
        };
        assert_eq!(turn(&[0], 1_000), None, "the first turn");
        assert_eq!(turn(&[1_100], 1_101), None, "a sleep");
        assert_eq!(turn(&[1_200, 1_150], 1_500), Some(Span::millis(350)), "a datagram came before the timer");
        assert_eq!(turn(&[1_160], 1_501), None, "another datagram from the same pause");
    }
}
