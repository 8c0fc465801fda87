//! Three real servers, and trials of either side beside them.

use ordain::Identity;

use super::Failure;
use super::plan::Plan;
use super::service::{Access, Service};
use super::skeen::Skeen;
use super::trial::{self, Servers, TrialResult};
use super::tx::NODES;
use crate::support::cluster::{self, Cluster, WAIT_MAX};
use crate::support::metrics::count;
use crate::support::process;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Skeen,
    Ordain,
}

impl Side {
    /// Both sides. They take turns to go first, so that neither always inherits the other's disturbance.
    pub(super) fn both(turn: u64) -> [Self; 2] {
        if turn.is_multiple_of(2) { [Self::Skeen, Self::Ordain] } else { [Self::Ordain, Self::Skeen] }
    }
}

pub(super) struct Rig {
    pub(super) cluster: Cluster,
    identities: Vec<Identity>,
    trials: u32,
}

impl Rig {
    pub(super) fn start() -> Result<Self, Failure> {
        let cluster = cluster::start(3, &[("engine.waiting", "park")])?;
        let key = cluster.key();
        let identities = (0..NODES).map(|node| Identity::derive(&key, &format!("node-{node}")));
        Ok(Self { identities: identities.collect::<Result<_, _>>()?, cluster, trials: 0 })
    }

    /// D, the time for which the servers would now wait for a silent one.
    pub(super) fn d_ms(&self) -> Result<f64, Failure> {
        Ok(count(self.cluster.gauge(2, "d_ns").ok_or("no D in the stats")?) / 1e6)
    }

    pub(super) fn run(&mut self, side: Side, plan: &Plan) -> Result<TrialResult, Failure> {
        if plan.crash.is_some() && !process::wait_for(WAIT_MAX, || self.cluster.is_whole()) {
            return Err("not all servers are members".into());
        }
        self.trials += 1;
        let servers = Servers { pids: &self.cluster.pids(), kill: &|| self.cluster.signal(1, "-KILL") };
        let addresses = self.cluster.addresses();
        let access = Access { servers: &addresses.servers, identities: &self.identities, trial: self.trials };
        let outcome = match side {
            Side::Skeen => trial::run(plan, &servers, |_| Ok(Skeen::new())),
            Side::Ordain => trial::run(plan, &servers, |me| Service::connect(me, &access, plan.load)),
        };
        outcome.map_err(|failure| format!("{side:?}, {plan:?}: {failure}").into())
    }
}
