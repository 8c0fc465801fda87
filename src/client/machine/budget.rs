//! What may be asked again: answers pay for it, so that retries never multiply load.
//!
//! A copy at the server that has the request already joins it there and costs little; a copy at another server is an entry for
//! all servers. So the second costs [`ELSEWHERE`], the first [`HERE`], and an answer brings [`ANSWER`].
//!
//! **Limits**: [`MOST`] is saved up. One copy every [`TRICKLE`] is free, so that a client whose requests were all lost goes on.
//! **Not here**: requests that left a server which fell silent, or refused them: `retries` bounds those.

use crate::types::{LocalTime, Span};

/// What an answer brings: a tenth of an entry.
const ANSWER: u32 = 4;
/// What a copy at the same server costs.
pub(super) const HERE: u32 = 10;
/// What a copy at another server costs.
pub(super) const ELSEWHERE: u32 = 40;
/// What a client begins with: 16 copies elsewhere.
const STOCK: u32 = 16 * ELSEWHERE;
/// What is saved up at most: 100 copies elsewhere.
const MOST: u32 = 100 * ELSEWHERE;
/// How often a copy is free.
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
    /// A request was answered.
    pub(super) fn answered(&mut self) {
        self.saved = (self.saved + ANSWER).min(MOST);
    }

    /// Pays for a copy.
    ///
    /// # Errors
    /// When to try again, if nothing is answered before.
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
