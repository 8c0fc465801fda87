//! I23: cluster time keeps an oscillator's rate.
//!
//! At the reference it has exactly the rate of that server's oscillator, whoever was the reference before. At any other
//! trusted clock it never steps, and is steered within the stated limits.
use ordain_clock::Role;
use ordain_clock::line::SLEW_MAX_PPB;
use ordain_types::{Reading, Timestamp};

use super::Broken;
use crate::clock::DRIFT_PPM;

/// A follower may be off by twice what two oscillators differ, and slew on top of that.
const STEERED_PPM: u64 = 4 * DRIFT_PPM as u64 + SLEW_MAX_PPB.unsigned_abs() / 1_000 + 1;
const ROUNDING_NS: u64 = 8;

/// The clock of one process when it was first seen in its present role.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate(Option<((Role, u64), Reading, Timestamp)>);

impl Rate {
    /// Checks a reading of a clock, which has a role if it is trusted. Returns whether it has just become the reference.
    pub(crate) fn check(&mut self, role: Option<(Role, u64)>, here: Reading, time: Timestamp) -> Result<bool, Broken> {
        let is_reference = matches!(role, Some((Role::Reference, _)));
        let Some((_, since, then)) = self.0.filter(|(before, ..)| Some(*before) == role) else {
            self.0 = role.map(|role| (role, here, time));
            return Ok(is_reference);
        };
        let passed = here.since(since).get();
        let off = time.get().abs_diff(then.get() + passed);
        let most = ROUNDING_NS + if is_reference { 0 } else { passed * STEERED_PPM / 1_000_000 };
        hold!(off <= most, "I23", "cluster time leaves its oscillator by {off} ns in {passed} ns, as {role:?}");
        Ok(false)
    }
}
