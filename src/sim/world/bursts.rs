//! Runs of requests (R-RUN) are in force in half of the schedules. In half of those, senders also have bursts.
//!
//! The other schedules are clusters whose operator has not agreed. Where servers are upgraded, runs begin under load.
use ordain_protocol::replica::Consent;

use super::World;

const SALT: u64 = 0x6275_7273_7473;

impl World {
    fn draws_of_runs(&self) -> (u32, fastrand::Rng) {
        let mut random = fastrand::Rng::with_seed(self.schedule.seed ^ SALT);
        (random.u32(0..4), random)
    }

    pub(super) fn consent_to_runs(&self) -> Consent {
        match self.draws_of_runs().0 {
            0 => Consent::Given,
            1 => Consent::IfNew,
            _ => Consent::Never,
        }
    }

    pub(crate) fn has_bursts(&self) -> bool {
        self.consent_to_runs() == Consent::Given
    }

    pub(super) fn draw_bursts(&mut self) {
        if self.has_bursts() {
            let (_, mut random) = self.draws_of_runs();
            (0..random.u32(1..=3)).for_each(|_| self.workload.add_bursts(&mut random));
        }
    }
}
