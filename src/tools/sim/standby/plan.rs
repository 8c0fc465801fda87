//! What a schedule of a standby consists of, and its first site.
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_types::Span;
use ordain_wire::encryption::Encryption;

use crate::cluster::{Cluster, Options, draw_settings, enlarge_rings};
use crate::net::Network;
use crate::{Faults, Schedule};

/// A size in which everything fits.
pub(super) const AMPLE: u64 = 4 << 20;
/// One that a schedule's transactions fill.
pub(super) const TIGHT: u64 = 96 << 10;

/// How a schedule ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    CatchUp,
    /// The sites are split, the second takes over, and the link returns.
    Failover,
    /// A planned move to the standby.
    Move,
    /// The first site returns to earlier disks, under the same instance.
    Rollback,
    /// The first site is restored there, from a backup or from all journals.
    Restore,
    LosslessRestore,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) ending: Ending,
    /// The follower's `--size` at its first start, and its `--quota`.
    pub(super) size: u64,
    pub(super) quota: Option<u64>,
    /// By the follower's clock.
    pub(super) back_up_every: Span,
    /// Without archives, a follower that has been dropped finds a gap.
    pub(super) has_archives: bool,
    pub(super) retain_entries: usize,
    /// The most data of a short transaction.
    pub(super) data_max: usize,
    pub(super) has_long_data: bool,
    /// Servers lose their power, journals fail, clocks are wrong, and the network loses, repeats and delays datagrams.
    pub(super) has_server_faults: bool,
    /// Links may have a limited bandwidth.
    pub(super) may_limit_links: bool,
    /// Another cursor of the whole order may share the follower's backlog.
    pub(super) has_audit: bool,
    pub(super) encryption: Encryption,
}

pub(super) fn pick<T: Copy>(rng: &mut fastrand::Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

impl Plan {
    /// The plan that scripts vary.
    pub(super) const CALM: Self = Self {
        ending: Ending::CatchUp,
        size: AMPLE,
        quota: None,
        back_up_every: Span::secs(3_600),
        has_archives: true,
        retain_entries: 16,
        data_max: 1_024,
        has_long_data: false,
        has_server_faults: false,
        may_limit_links: false,
        has_audit: false,
        encryption: Encryption::Off,
    };

    /// R-LANDMARK promises less about records that are no longer retained, so a first site that goes back retains all.
    pub(super) const RETAINS_ALL: Self = Self { retain_entries: 1_024, data_max: 100, ..Self::CALM };

    pub(super) fn draw(rng: &mut fastrand::Rng) -> Self {
        let ending = match rng.u32(0..12) {
            0..2 => Ending::CatchUp,
            2 => Ending::Move,
            3..9 => Ending::Failover,
            9 => Ending::Rollback,
            10 => Ending::Restore,
            _ => Ending::LosslessRestore,
        };
        let usual = if matches!(ending, Ending::Rollback | Ending::Restore) { Self::RETAINS_ALL } else { Self::CALM };
        Self {
            ending,
            size: pick(rng, &[TIGHT, TIGHT, 2 * TIGHT, AMPLE]),
            quota: pick(rng, &[None, None, Some(16 << 10), Some(24 << 10)]),
            back_up_every: pick(rng, &[usual.back_up_every, Span::millis(800)]),
            has_archives: rng.u32(0..3) > 0,
            has_long_data: rng.u32(0..3) == 0,
            has_server_faults: rng.bool(),
            may_limit_links: true,
            has_audit: rng.u32(0..5) == 0,
            encryption: pick(rng, &[Encryption::Off, Encryption::Off, Encryption::Required]),
            ..usual
        }
    }

    pub(super) fn cluster(&self, schedule: &Schedule, mut rng: fastrand::Rng) -> Cluster {
        let mut settings = draw_settings(&mut rng, schedule);
        let retain_entries = self.retain_entries;
        settings.limits = Limits { retain_entries, retain_parts: 4_096, participants: 64, ..settings.limits };
        enlarge_rings(&mut settings);
        let options = Options {
            encryption: self.encryption,
            // Each backlog gets the least quota, so that a few transactions fill it.
            data: DataLimits::new(if self.has_long_data { 2 << 20 } else { 1 << 20 }, 256 << 10),
            archive_size: self.has_archives.then_some(AMPLE),
            has_drift: self.has_server_faults,
            ..Options::draw(&mut rng)
        };
        let mut network = Network::draw(&mut rng, if self.has_server_faults { Faults::All } else { Faults::None });
        if self.may_limit_links {
            network.draw_bandwidths(schedule.seed);
        }
        Cluster::new(settings, options, network, rng)
    }
}
