//! The servers under the services: their settings, their faults, and their restore.
use ordain_journal::memory::Memory;
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_recovery::rules::Request;
use ordain_types::Instance;

use super::coverage::Tried;
use super::log::CallId;
use super::plan::{Plan, Retention};
use super::world::World;
use crate::check::Broken;
use crate::cluster::{Cluster, Fault, MS, Options, Ordered, draw_settings, enlarge_rings, needless};
use crate::net::Network;
use crate::{Faults, Schedule, operator};

/// How many records a server retains, unless it retains all.
const FEW: usize = 24;

/// A restore. The transactions up to its cut are in both histories; the later ones are either *lost* or *new*.
pub(super) struct Restore {
    /// All that the servers had delivered before.
    pub(super) old_order: Vec<Ordered>,
    /// How many of those it has kept.
    pub(super) cut: usize,
    pub(super) instance: Instance,
    /// When the restored servers start.
    pub(super) boots_at: u64,
}

impl Restore {
    pub(super) fn is_lost(&self, call: CallId) -> bool {
        self.old_order[self.cut..].iter().any(|lost| (lost.order, lost.ts) == call)
    }

    pub(super) fn is_new(&self, call: CallId) -> bool {
        call.0.get() > self.cut as u64 && !self.is_lost(call)
    }
}

pub(super) fn draw_cluster(schedule: &Schedule, plan: &Plan, mut rng: fastrand::Rng) -> Cluster {
    let mut settings = draw_settings(&mut rng, schedule);
    settings.limits = Limits {
        retain_entries: if plan.retention == Retention::All { 1_024 } else { FEW },
        retain_parts: 4_096,
        participants: 64,
        sessions: 1_024,
        sessions_per_key: 1_024,
        ..settings.limits
    };
    if plan.has_long_data {
        enlarge_rings(&mut settings);
    }
    let drawn = Options::draw(&mut rng);
    let mut options = Options {
        encryption: plan.encryption,
        has_journals: plan.has_journals,
        has_drift: plan.has_server_faults,
        ..drawn
    };
    if !plan.has_archives() {
        options.archive_size = None;
        options.data = DataLimits::new(256 << 10, 1 << 20);
    }
    if plan.has_long_data {
        options.data = options.data.with(DataLimits::LEAST_WITH_LONG_DATA, usize::max);
    }
    let mut network = Network::draw(&mut rng, if plan.has_server_faults { Faults::All } else { Faults::None });
    network.keep_faults(plan.has_server_faults, plan.has_server_faults, plan.has_stragglers);
    Cluster::new(settings, options, network, rng)
}

impl World {
    pub(super) fn strike_servers(&mut self) {
        self.count(Tried::ServerFault);
        match self.cluster.strike(&mut self.rng) {
            Fault::PowerCut(servers) => {
                let tried =
                    if self.plan.has_journals { Tried::RestartFromJournal } else { Tried::RestartWithoutJournal };
                for _ in servers {
                    self.count(tried);
                }
            }
            Fault::ClockStep(_) => self.count(Tried::ClockStep),
            // A journal counts once a write or a sync has really failed.
            Fault::FailingJournal(_) | Fault::CutLinks(_) => {}
        }
    }

    pub(super) fn backup(&self) -> Memory {
        self.cluster.machines[0].journal.copy()
    }

    /// Stops all servers, and restores them from a backup.
    pub(super) fn restore_servers(&mut self, backup: Memory) -> Result<Restore, Broken> {
        let cluster = &mut self.cluster;
        cluster.cut_all_power();
        let old_order = cluster.order.clone();
        let confirmed = [cluster.settings.remembered];
        // The backup is an old journal, so it has no archive files.
        let request = Request { confirmed: &confirmed, allows_gaps: true, ..Request::default() };
        let command = operator::Restore { request, backups: vec![backup], ..Default::default() };
        let file = cluster.try_restore(&command)?.map_err(|refusal| needless(&refusal))?;
        let install = operator::Install::at_once(&file);
        let journals = install.run(&file, &mut self.rng).map_err(|refusal| needless(&refusal))?;
        let boots_at = cluster.now + self.rng.u64(110 * MS..150 * MS);
        cluster.start_from(journals, boots_at);
        Ok(Restore { old_order, cut: cluster.order.len(), instance: file.header.instance, boots_at })
    }
}
