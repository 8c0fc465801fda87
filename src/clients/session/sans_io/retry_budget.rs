//! The retry budget: a token bucket that answers fill and retries drain, so that retries never multiply load.
//!
//! A retry at the server that already has the request is merged with it and is cheap: it costs [`HERE`]. A retry at
//! another server creates an entry that all servers must process: it costs [`ELSEWHERE`]. An answer earns [`ANSWER`].
//! Long data earns that much for each piece, and costs as much at a server of 0.1.5, which gets all pieces again.
//!
//! **Limits**: the budget is capped at [`CAPACITY`]. One retry at a time is free, so that a client whose requests
//! were all lost can continue. The next follows its reply, or [`FREE_EVERY`] without one.
//! **Not here**: retries after a server fell silent or refused; `retries` bounds those.

use ordain_types::{LocalTime, Span};

/// Tokens for an answer: a tenth of the cost of an entry.
const ANSWER: u32 = 4;
/// Cost of a retry at the same server.
pub(super) const HERE: u32 = 10;
/// Cost of a retry at another server.
pub(super) const ELSEWHERE: u32 = 40;
/// Initial budget: 16 retries at another server.
const INITIAL: u32 = 16 * ELSEWHERE;
/// Maximum budget: 100 retries at another server.
const CAPACITY: u32 = 100 * ELSEWHERE;
/// The longest interval between free retries.
const FREE_EVERY: Span = Span::millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct RetryBudget {
    tokens: u32,
    free_at: LocalTime,
    /// The slot of the request whose free retry has had no reply.
    free_for: Option<u32>,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { tokens: INITIAL, free_at: LocalTime::default(), free_for: None }
    }
}

impl RetryBudget {
    pub(super) fn answered(&mut self, count: u32) {
        self.tokens = (self.tokens + count * ANSWER).min(CAPACITY);
    }

    /// Records an answer or a refusal of the request in this slot.
    pub(super) fn on_reply(&mut self, slot: u32) {
        if self.free_for == Some(slot) {
            self.free_at = LocalTime::default();
            self.free_for = None;
        }
    }

    /// Pays for a retry of the request in this slot.
    ///
    /// # Errors
    /// If the budget is used up: the time to try again, unless an answer arrives first.
    pub(super) fn pay(&mut self, now: LocalTime, slot: u32, price: u32) -> Result<(), LocalTime> {
        if let Some(left) = self.tokens.checked_sub(price) {
            self.tokens = left;
        } else if self.free_at <= now {
            // Even without tokens, one retry in each `FREE_EVERY` is free, so that retries never stop for good.
            self.free_at = now.plus(FREE_EVERY);
            self.free_for = Some(slot);
        } else {
            return Err(self.free_at);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: LocalTime = LocalTime::new(1_000_000_000);

    fn retries(budget: &mut RetryBudget, price: u32) -> usize {
        (0..10_000).take_while(|_| budget.pay(START, 0, price).is_ok()).count()
    }

    #[test]
    fn ten_answers_pay_for_one_retry_elsewhere_or_four_at_the_same_server() {
        let mut budget = RetryBudget::default();
        assert_eq!(retries(&mut budget, ELSEWHERE), 16 + 1, "the initial budget, and a free one");
        for (price, start_open) in [(ELSEWHERE, 10), (HERE, 40)] {
            for _ in 0..100 {
                budget.answered(1);
            }
            assert_eq!(retries(&mut budget, price), start_open);
        }
        for _ in 0..1_000_000 {
            budget.answered(1);
        }
        assert_eq!(retries(&mut budget, ELSEWHERE), 100);
    }

    #[test]
    fn without_answers_a_retry_is_free_at_intervals() {
        let mut budget = RetryBudget::default();
        retries(&mut budget, ELSEWHERE);
        let again = budget.pay(START, 0, HERE).unwrap_err();
        assert_eq!(again, START.plus(FREE_EVERY));
        assert!(budget.pay(again, 0, HERE).is_ok() && budget.pay(again, 0, HERE).is_err());
    }
}
