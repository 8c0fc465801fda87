//! Repeats runs in which the hypervisor withheld the processors.
//!
//! **Why.** With a tenth of their time stolen, the median latency of bare sockets varies fivefold from one second to
//! the next, and a ratio of two runs says nothing. Even a hundredth adds delay to both sides, which lowers the ratio. A
//! run is chosen by its stolen time alone, never by its metrics.
//! **Limits**: [`TRIES`] runs. If none was calm, the calmest counts.

use super::Failure;
use super::metrics::Metrics;
use super::process::Machine;

/// A run is calm if at most this many processors were stolen on average. Linux counts that in steps of 10 ms, so a run
/// of two seconds may have one step.
pub(crate) const CALM_CORES: f64 = 0.005;
/// The metric that says how many processors were stolen.
const STOLEN: &str = "stolen_cores";
const TRIES: u32 = 5;

/// Returns the metrics of the first calm `run`, with its stolen processors among them.
pub(crate) fn run(may_repeat: bool, mut run: impl FnMut() -> Result<Metrics, Failure>) -> Result<Metrics, Failure> {
    let mut calmest = Metrics::new();
    for _ in 0..if may_repeat { TRIES } else { 1 } {
        let machine = Machine::now();
        let mut found = run()?;
        let stolen = machine.stolen().unwrap_or(0.0);
        found.insert(STOLEN, stolen);
        if calmest.get(STOLEN).is_none_or(|least| stolen < *least) {
            calmest = found;
        }
        if is_calm(&calmest) {
            break;
        }
    }
    Ok(calmest)
}

/// Whether the metrics that [`run`] returned are those of a calm run.
pub(crate) fn is_calm(metrics: &Metrics) -> bool {
    metrics.get(STOLEN).is_some_and(|stolen| *stolen <= CALM_CORES)
}
