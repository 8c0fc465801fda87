//! The retry budget: answers earn credit and retries spend it, so that retries never multiply load.
//!
//! A retry at the server that already has the request is merged with it and is cheap: it costs [`HERE`]. A retry at
//! another server creates an entry that all servers must process: it costs [`ELSEWHERE`]. An answer earns [`ANSWER`].
//!
//! **Limits**: credit is capped at [`MOST`]. One retry every [`TRICKLE`] is free, so that a client whose requests were
//! all lost can continue.
//! **Not here**: retries after a server fell silent or refused; `retries` bounds those.

use crate::types::{LocalTime, Span};

/// Credit for an answer: a tenth of the cost of an entry.
const ANSWER: u32 = 4;
/// Cost of a retry at the same server.
pub(super) const HERE: u32 = 10;
/// Cost of a retry at another server.
pub(super) const ELSEWHERE: u32 = 40;
/// Initial credit: 16 retries at another server.
const STOCK: u32 = 16 * ELSEWHERE;
/// Maximum credit: 100 retries at another server.
const MOST: u32 = 100 * ELSEWHERE;
/// Interval between free retries.
const TRICKLE: Span = Span::millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    saved: u32,
    free_at: LocalTime,
}

impl Default for Budget {
    fn default() -> Self {
        Self { saved: STOCK, free_at: LocalTime::default() }
    }
}

impl Budget {
    /// Adds the credit for an answer.
    pub(super) fn answered(&mut self) {
        self.saved = (self.saved + ANSWER).min(MOST);
    }

    /// Pays for a retry.
    ///
    /// # Errors
    /// If credit is short: the time to try again, unless an answer arrives first.
    pub(super) fn pay(&mut self, now: LocalTime, price: u32) -> Result<(), LocalTime> {
        if let Some(left) = self.saved.checked_sub(price) {
            self.saved = left;
        } else if self.free_at <= now {
            self.free_at = now.plus(TRICKLE);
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

    fn copies(budget: &mut Budget, price: u32) -> usize {
        (0..10_000).take_while(|_| budget.pay(START, price).is_ok()).count()
    }

    #[test]
    fn ten_answers_pay_for_a_copy_elsewhere_and_for_four_here() {
        let mut budget = Budget::default();
        assert_eq!(copies(&mut budget, ELSEWHERE), 16 + 1, "the stock, and a free one");
        for (price, want) in [(ELSEWHERE, 10), (HERE, 40)] {
            (0..100).for_each(|_| budget.answered());
            assert_eq!(copies(&mut budget, price), want);
        }
        (0..1_000_000).for_each(|_| budget.answered());
        assert_eq!(copies(&mut budget, ELSEWHERE), 100);
    }

    #[test]
    fn without_answers_a_copy_is_free_now_and_then() {
        let mut budget = Budget::default();
        copies(&mut budget, ELSEWHERE);
        let again = budget.pay(START, HERE).unwrap_err();
        assert_eq!(again, START.plus(TRICKLE));
        assert!(budget.pay(again, HERE).is_ok() && budget.pay(again, HERE).is_err());
    }
}
