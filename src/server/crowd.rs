//! Whose requests fill the ring to the ordering role, so that a client that asks for too much leaves some slots to the others.
//!
//! **Why here.** Shares are kept where requests are admitted (`flow`), behind that ring. A burst can fill it before anything is
//! admitted, and a full ring would refuse whoever comes next, however little it asks for.
//! **The rule.** Who made more than a sixteenth of the last thousand or two requests is refused an eighth of the ring earlier.
//! **Not here**: refusing (`ingress`).
use crate::types::Principal;

/// Principals share counts by the top bits of their digest.
const COUNTS: usize = 256;
/// So many requests are remembered at most; then all counts are halved.
const REMEMBERED: u16 = 2_048;
/// Who made more than one in so many fills the ring.
const MANY: u16 = 16;
/// The part of the ring that is left to the others: one slot in so many.
pub(super) const LEFT: usize = 8;

/// How many requests came of late, by principal.
#[derive(Debug)]
pub(super) struct Crowd {
    counts: [u16; COUNTS],
    all: u16,
}

impl Crowd {
    pub(super) const fn new() -> Self {
        Self { counts: [0; COUNTS], all: 0 }
    }

    /// Notes a request; whether its principal is one of the few that make most of them.
    #[inline]
    pub(super) fn note(&mut self, principal: Principal) -> bool {
        if self.all == REMEMBERED {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.all = self.counts.iter().sum();
        }
        let count = &mut self.counts[usize::from(principal.get().to_be_bytes()[0])];
        *count += 1;
        self.all += 1;
        *count > self.all / MANY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn principal(top: u8) -> Principal {
        Principal::new(u64::from(top) << 56 | 1)
    }

    #[test]
    fn who_asks_for_much_is_told_from_who_asks_for_little() {
        let mut crowd = Crowd::new();
        for round in 0..10_000_u32 {
            let is_greedy = crowd.note(principal(1));
            assert!(is_greedy, "round {round}");
            if round % 50 == 49 {
                assert!(!crowd.note(principal(2)), "round {round}");
            }
        }
    }

    #[test]
    fn nobody_stands_out_of_a_hundred_that_ask_alike() {
        let mut crowd = Crowd::new();
        let greedy = (0..10_000_u32).filter(|at| crowd.note(principal(u8::try_from(at % 100).unwrap())));
        assert!(greedy.filter(|at| *at > 200).count() == 0);
    }
}
