//! Runs many schedules on several threads, and sums their results.
//!
//! **Why seeds this way.** Schedule 0 of a run has the run's own seed, so that the command that replays one schedule
//! names the seed that was reported. **Invariants**: the sums do not depend on the number of threads.
//! **Limits**: a run ends at its first violation, of the lowest schedule that shows one.
use std::cell::Cell;
use std::io::Write as _;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use hdrhistogram::Histogram;
use ordain_protocol::mutations::Mutation;

use super::world::{LIVENESS_MORE_NS, LIVENESS_NS};
use super::{Faults, Mode, Schedule, Tally, Violation, replay, run};

/// Many schedules from one seed.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    /// The seed from which all schedules' seeds are derived.
    pub seed: u64,
    /// The number of schedules.
    pub schedules: u64,
    /// How many servers; none: drawn for each schedule, mostly 3.
    pub servers: Option<usize>,
    /// What goes wrong.
    pub faults: Faults,
    /// Which answers clients get while a server is silent.
    pub mode: Mode,
    /// How many restarts in each.
    pub restarts: u32,
    /// A rule removed, in tests.
    pub plant: Mutation,
}

impl Campaign {
    /// Schedule `at` of the run.
    #[must_use]
    pub fn schedule(&self, at: u64) -> Schedule {
        let seed = schedule_seed(self.seed, at);
        let servers = self.servers.unwrap_or_else(|| servers_of(seed));
        let Self { faults, mode, restarts, plant, .. } = *self;
        Schedule { seed, servers, faults, mode, restarts, plant }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Sums over the schedules that passed.
    pub tally: Tally,
    /// The [`Tally::recovery_ns`] of each schedule that passed.
    pub recovery_ns: Histogram<u64>,
    /// The first violation, if any.
    pub violation: Option<Box<Violation>>,
}

thread_local! {
    static PLAYING: Cell<Option<Schedule>> = const { Cell::new(None) };
}

/// The schedule that this thread is playing or played last, for reporting where a replica's own assertion failed.
#[must_use]
pub fn playing() -> Option<Schedule> {
    PLAYING.get()
}

pub(super) fn now_playing(schedule: &Schedule) {
    PLAYING.set(Some(*schedule));
}

/// Says which schedule it was when a replica's own assertion unwinds through a run.
struct ReplayOnPanic;

impl Drop for ReplayOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(schedule) = playing()
        {
            let line = format!("replay: {}\n", replay(&schedule));
            let _ignored = std::io::stderr().lock().write_all(line.as_bytes());
        }
    }
}

/// The seed of schedule `at` of a run (`SplitMix64`); schedule 0 has the run's.
#[must_use]
pub fn schedule_seed(seed: u64, at: u64) -> u64 {
    if at == 0 {
        return seed;
    }
    let mut mixed = seed.wrapping_add(at.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// The default number of servers for a schedule with this seed: mostly 3.
#[must_use]
pub fn servers_of(seed: u64) -> usize {
    match schedule_seed(seed, 1) % 16 {
        0 => 1,
        1..=11 => 3,
        12..=14 => 5,
        _ => 7,
    }
}

/// An empty histogram of recovery times in nanoseconds: up to what a schedule may take, to three digits.
///
/// # Panics
/// Never: the bounds are constants.
#[must_use]
pub fn recovery_times() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 2 * LIVENESS_NS + LIVENESS_MORE_NS, 3)
        .expect("the bounds are in order and three digits are few")
}

/// Plays all schedules of a run on as many threads as there are processors. `progress` receives the number done.
///
/// # Panics
/// If a replica's own assertion fails in a schedule.
pub fn run_all(campaign: &Campaign, progress: impl Fn(u64) + Sync) -> Report {
    let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let next = AtomicU64::new(0);
    let done = AtomicU64::new(0);
    let report = Mutex::new(Report { tally: Tally::default(), recovery_ns: recovery_times(), violation: None });
    let earliest: Mutex<Option<(u64, Box<Violation>)>> = Mutex::new(None);
    let first_bad = AtomicU64::new(u64::MAX);
    let work = || {
        let mut tally = Tally::default();
        let mut recovery = recovery_times();
        loop {
            // Relaxed: this only hands out indices, and orders no other memory.
            let index = next.fetch_add(1, Ordering::Relaxed);
            // Relaxed: a stale value only causes unnecessary schedules to run.
            if index >= campaign.schedules || index > first_bad.load(Ordering::Relaxed) {
                break;
            }
            let guard = ReplayOnPanic;
            match run(&campaign.schedule(index)) {
                Ok(more) => {
                    tally.add(&more);
                    recovery.saturating_record(more.recovery_ns);
                }
                Err(violation) => {
                    // Relaxed, as above; the violation itself goes through the lock.
                    first_bad.fetch_min(index, Ordering::Relaxed);
                    let mut earliest = earliest.lock().unwrap_or_else(PoisonError::into_inner);
                    if earliest.as_ref().is_none_or(|(other, _)| index < *other) {
                        *earliest = Some((index, violation));
                    }
                }
            }
            drop(guard);
            // Relaxed: the count is only displayed.
            progress(done.fetch_add(1, Ordering::Relaxed) + 1);
        }
        let mut report = report.lock().unwrap_or_else(PoisonError::into_inner);
        report.tally.add(&tally);
        report.recovery_ns.add(recovery).expect("histograms of the same bounds add up");
    };
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(work);
        }
        work();
    });
    let violation = earliest.into_inner().unwrap_or_else(PoisonError::into_inner).map(|(_, violation)| violation);
    Report { violation, ..report.into_inner().unwrap_or_else(PoisonError::into_inner) }
}
