//! Schedules of services: the library's own `Service` and `Client::call`, on real servers, against a serial execution.
//!
//! | file | job |
//! |---|---|
//! | `plan`, `phases`, `world` | what a schedule has; what happens in it; whose turn it is |
//! | `servers`, `failover` | the options of the cluster, its faults and its restore; a standby |
//! | `upgrade` | what an earlier release has left behind |
//! | `bank`, `database` | the service's function and its store |
//! | `replicas`, `callers`, `readers` | the programs, and the operator |
//! | `log`, `check`, `coverage` | what they did; whether that was right; whether it was enough |
//! | `tests`, `scripts` | random schedules; a script for each rule, which fails without it |
//!
//! The crate's head lists the invariants I50 to I56.
//! Once the faults end, every call must end, and every replica must catch up and withdraw its report.
//! **Not here**: SQL, the programs of earlier releases, and upgrades of servers.
mod bank;
mod callers;
mod check;
mod coverage;
mod database;
mod failover;
mod log;
mod phases;
mod plan;
mod readers;
mod replicas;
#[cfg(test)]
mod scripts;
mod servers;
#[cfg(test)]
mod tests;
mod upgrade;
mod world;

pub use self::coverage::Coverage;
use self::world::World;
use crate::{AfterViolation, Faults, Findings, Schedule, Violation, runs, schedule_seed};

/// The result of many schedules.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// Sums over the schedules that passed.
    pub coverage: Coverage,
    /// The violations in the others.
    pub findings: Findings,
}

/// The command that plays a schedule again.
#[must_use]
pub fn replay(schedule: &Schedule) -> String {
    format!("ordain sim --faults services --seed {} --schedules 1 --servers {}", schedule.seed, schedule.servers)
}

fn run(seed: u64, servers: usize) -> Result<Coverage, Box<Violation>> {
    let schedule = Schedule::new(seed, servers, Faults::All);
    let mut world = World::new(&schedule);
    if let Err(mut broken) = world.play() {
        broken.what += &world.describe();
        return Err(Box::new(Violation { schedule, broken, at_ns: world.cluster.now }));
    }
    let mut coverage = world.log.borrow().coverage;
    coverage.schedules = 1;
    Ok(coverage)
}

/// Plays schedules on all processors. `progress` receives the number done.
pub fn run_all(seed: u64, schedules: u64, servers: usize, after: AfterViolation, progress: impl Fn(u64)) -> Report {
    let schedule = move |index| Schedule::new(schedule_seed(seed, index), servers, Faults::All);
    let play = |schedule: &Schedule| run(schedule.seed, schedule.servers);
    let plan = runs::Plan { schedules, schedule, play, replay, after };
    let mut coverage = Coverage::default();
    let findings = plan.run(|passed| coverage.add(&passed), progress);
    Report { coverage, findings }
}
