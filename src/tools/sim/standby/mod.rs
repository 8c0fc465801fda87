//! Schedules of a standby: the real follower and the real restore, beside a first site of real servers.
//!
//! | file | job |
//! |---|---|
//! | `plan`, `phases` | what a schedule has; what happens in it |
//! | `world` | the processes of both sites, and whose turn it is |
//! | `disk`, `follower`, `restore` | the second site's disk, its follower, and a restore of its directory |
//! | `users` | senders, an operator who changes cursors, and a reader at the second site |
//! | `check`, `coverage` | whether the directory keeps its promises; whether a run has tried enough |
//! | `site` | the same second site, for the schedules of services |
//! | `tests` | a script for each rule, which fails without it |
//!
//! The crate's head lists the invariants I60 to I66.
//! Once the faults end, the standby must catch up, or say why it cannot.
//! **Not here**: the lock of the directory, keys, signals and damaged disks (`tests/system/recovery/follower.rs`).
mod check;
mod coverage;
mod disk;
mod follower;
mod phases;
mod plan;
mod restore;
mod site;
#[cfg(test)]
mod tests;
mod users;
mod world;

pub use self::coverage::Coverage;
pub(crate) use self::follower::NAME;
use self::plan::Plan;
pub(crate) use self::site::Site;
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
    format!("ordain sim --faults standby --seed {} --schedules 1 --servers {}", schedule.seed, schedule.servers)
}

fn run(schedule: &Schedule) -> Result<Coverage, Box<Violation>> {
    let mut rng = fastrand::Rng::with_seed(schedule.seed);
    let mut world = World::new(schedule, Plan::draw(&mut rng), rng);
    if let Err(mut broken) = world.play() {
        broken.what += &world.describe();
        return Err(Box::new(Violation { schedule: *schedule, broken, at_ns: world.cluster.now }));
    }
    world.coverage.schedules = 1;
    Ok(world.coverage)
}

/// Plays schedules on all processors. `progress` receives the number done.
pub fn run_all(seed: u64, schedules: u64, servers: usize, after: AfterViolation, progress: impl Fn(u64)) -> Report {
    let schedule = move |index| Schedule::new(schedule_seed(seed, index), servers, Faults::All);
    let plan = runs::Plan { schedules, schedule, play: run, replay, after };
    let mut coverage = Coverage::default();
    let findings = plan.run(|passed| coverage.add(&passed), progress);
    Report { coverage, findings }
}
