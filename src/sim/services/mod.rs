//! Schedules of services: the library's own `Service` and `Client::call`, on real servers, against a serial execution.
//!
//! | file | job |
//! |---|---|
//! | `plan`, `world` | what a schedule has; its phases |
//! | `cluster`, `process` | the servers and the network; a user's host |
//! | `bank`, `database` | the service's function and its store |
//! | `replicas`, `callers`, `readers` | the programs, and the operator |
//! | `log`, `check`, `coverage` | what they did; whether that was right; whether it was enough |
//! | `tests`, `scripts` | which rules random schedules need; the cases that are too rare for those |
//!
//! The crate's head lists the invariants I50 to I55.
//! Once the faults end, every call must end, and every replica must catch up and withdraw its report.
//! **Not here**: SQL, wrong declarations, expiry of results, and upgrades of servers.
mod bank;
mod callers;
mod check;
mod cluster;
mod coverage;
mod database;
mod log;
mod plan;
mod process;
mod readers;
mod replicas;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod tests;
mod world;

use std::num::NonZeroUsize;
use std::sync::{Mutex, PoisonError};

pub use self::coverage::Coverage;
use self::world::World;
use crate::{Faults, Schedule, Violation, runs, schedule_seed};

/// The result of many schedules.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// Sums over the schedules that passed.
    pub coverage: Coverage,
    /// The violation that has ended the run.
    pub violation: Option<Box<Violation>>,
}

/// The command that plays a schedule again.
#[must_use]
pub fn replay(schedule: &Schedule) -> String {
    format!("ordain sim --faults services --seed {} --schedules 1 --servers {}", schedule.seed, schedule.servers)
}

fn run(seed: u64, servers: usize) -> Result<Coverage, Box<Violation>> {
    let schedule = Schedule::new(seed, servers, Faults::All);
    runs::now_playing(&schedule);
    let mut world = World::new(&schedule);
    if let Err(mut broken) = world.play() {
        broken.what += &world.describe();
        return Err(Box::new(Violation { schedule, broken, at_ns: world.cluster.now }));
    }
    let mut coverage = world.log.borrow().coverage;
    coverage.schedules = 1;
    Ok(coverage)
}

/// Plays schedules on all processors, until one violates an invariant. `progress` receives the number done.
pub fn run_all(seed: u64, schedules: u64, servers: usize, progress: impl Fn(u64) + Sync) -> Report {
    let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let report = Mutex::new(Report::default());
    let work = |first: u64| {
        for index in (first..schedules).step_by(threads) {
            let played = run(schedule_seed(seed, index), servers);
            let mut report = report.lock().unwrap_or_else(PoisonError::into_inner);
            match played {
                Ok(coverage) => report.coverage.add(&coverage),
                Err(violation) => report.violation = Some(violation),
            }
            if report.violation.is_some() {
                return;
            }
            progress(report.coverage.schedules);
        }
    };
    std::thread::scope(|scope| {
        for first in 0..threads as u64 {
            scope.spawn(move || work(first));
        }
    });
    report.into_inner().unwrap_or_else(PoisonError::into_inner)
}
