//! The servers under the services: their settings, their faults, and their restore.
use ordain_journal::memory::Memory;
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_recovery::rules::{Point, Request};
use ordain_types::Instance;
use ordain_wire::command::QUOTA_MIN;

use super::check::is_decision;
use super::coverage::Tried;
use super::log::CallId;
use super::plan::{Plan, Retention};
use super::world::World;
use crate::check::Broken;
use crate::cluster::{Cluster, Fault, MS, Options, Ordered, draw_settings, needless};
use crate::net::Network;
use crate::operator::Restored;
use crate::{Faults, Schedule, operator};

/// How many records a server retains, unless it retains all.
const FEW: usize = 96;
/// The bytes of a stream's ring that admit the longest vote.
const RING_BYTES: usize = 256 << 10;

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
        let index = usize::try_from(call.0.get() - 1).expect("the order is short");
        index >= self.cut && self.old_order.get(index).is_some_and(|lost| lost.ts == call.1)
    }

    pub(super) fn is_new(&self, call: CallId) -> bool {
        call.0.get() > self.cut as u64 && !self.is_lost(call)
    }
}

pub(super) fn draw_cluster(schedule: &Schedule, plan: &Plan, mut rng: fastrand::Rng) -> Cluster {
    let mut settings = draw_settings(&mut rng, schedule);
    settings.limits = Limits {
        retain_entries: if plan.retention == Retention::All { 8_192 } else { FEW },
        retain_parts: 16_384,
        participants: 64,
        sessions: 1_024,
        sessions_per_key: 1_024,
        ..settings.limits
    };
    settings.frames = settings.frames.max(settings.servers * RING_BYTES);
    // A quota is a sixteenth of all backlogs, of which eight shards and a standby have seventeen.
    let backlog = if plan.has_small_backlogs { 16 * QUOTA_MIN } else { 4 << 20 };
    let options = Options {
        encryption: plan.encryption,
        has_journals: plan.has_journals,
        has_drift: plan.has_server_faults,
        archive_size: plan.has_archives().then_some(16 << 20),
        data: DataLimits::new(0, backlog).with(DataLimits::LEAST_WITH_LONG_DATA, usize::max),
        ..Options::draw(&mut rng)
    };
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

    /// Stops all servers, and restores them from a backup. With `to`, it replays an archive up to that order number, if
    /// the archive has come so far.
    pub(super) fn restore_servers(&mut self, backup: Memory, to: Option<u64>) -> Result<Restore, Broken> {
        let cluster = &mut self.cluster;
        if let Some(server) = cluster.machines[0].server.as_mut().filter(|_| to.is_some()) {
            server.close_archive(cluster.now);
        }
        cluster.cut_all_power();
        let old_order = cluster.order.clone();
        let confirmed = [cluster.settings.remembered];
        // The backup is an old journal, so it has no archive files.
        let request = Request { confirmed: &confirmed, allows_gaps: true, ..Request::default() };
        let mut command = operator::Restore { request, backups: vec![backup], ..Default::default() };
        if let Some(number) = to {
            command.archive = Some(cluster.machines[0].disk.files.synced());
            command.request.to = Some(Point::Number(number));
        }
        let mut restored = cluster.try_restore(&command)?;
        if restored.is_err() && to.is_some() {
            command.archive = None;
            command.request.to = None;
            restored = cluster.try_restore(&command)?;
        }
        let file = restored.map_err(|refusal| needless(&refusal))?;
        self.start_successor(&file, old_order)
    }

    /// Installs a restore's file on all servers, which are off.
    pub(super) fn start_successor(&mut self, file: &Restored, old_order: Vec<Ordered>) -> Result<Restore, Broken> {
        let install = operator::Install::at_once(file);
        let journals = install.run(file, &mut self.rng).map_err(|refusal| needless(&refusal))?;
        let boots_at = self.cluster.now + self.rng.u64(110 * MS..150 * MS);
        self.cluster.start_from(journals, boots_at);
        let cut = self.cluster.order.len();
        if old_order.get(cut).is_some_and(is_decision) {
            self.count(Tried::CutBeforeDecision);
        }
        Ok(Restore { old_order, cut, instance: file.header.instance, boots_at })
    }
}
