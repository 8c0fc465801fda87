//! Faults of an oscillator, for tests: what it shows is shifted, by a rule that is known.
//!
//! **Why.** On one host all servers share one clock, so with its own rule for each the true difference of any two is known
//! at every instant. **Invariants**: the rule is a function of the host's oscillator alone; without faults it is a
//! constant away from that. **Not here**: who asks for it (`server`).

use crate::types::Reading;

/// Readings begin here, so that an oscillator can be far behind.
const BASE: u64 = 1 << 60;

/// The faults of one oscillator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hook {
    /// It is ahead by so many ns,
    pub offset_ns: i64,
    /// runs too fast by so many parts in 1e9 from `since` on,
    pub drift_ppb: i64,
    /// which is what the host's oscillator shows then,
    pub since: Reading,
    /// and jumps, once, then,
    pub jump_at: Option<Reading>,
    /// by so many ns.
    pub jump_ns: i64,
}

impl Hook {
    /// What it shows when the host's shows `host`.
    #[inline]
    #[must_use]
    pub fn reading(&self, host: Reading) -> Reading {
        let gone = host.less(self.since);
        let drifted = super::line::part(gone, self.drift_ppb);
        let jumped = if self.jump_at.is_some_and(|at| host >= at) { self.jump_ns } else { 0 };
        let off = self.offset_ns.saturating_add(drifted).saturating_add(jumped);
        Reading::new(BASE.saturating_add(host.get()).saturating_add_signed(off))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_drift_and_jump_add_up() {
        let since = Reading::new(1_000_000_000);
        let hook = Hook {
            offset_ns: -10_000_000_000,
            drift_ppb: 200_000,
            since,
            jump_at: Some(Reading::new(3_000_000_000)),
            jump_ns: 7,
        };
        let plain = Hook::default();
        let off = |at: u64| hook.reading(Reading::new(at)).less(plain.reading(Reading::new(at)));
        assert_eq!(off(1_000_000_000), -10_000_000_000);
        assert_eq!(off(2_000_000_000), -10_000_000_000 + 200_000);
        assert_eq!(off(3_000_000_000), -10_000_000_000 + 400_007);
    }
}
