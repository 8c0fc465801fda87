//! Repeats rounds in which the hypervisor withheld the processors.
//!
//! **Why.** With a tenth of their time stolen, the median latency of bare sockets varies fivefold from one second to the
//! next, and a ratio of two runs says nothing. A round is chosen by its stolen time alone, never by its figures, and all
//! of its runs are kept or dropped together.
//! **Limits**: [`TRIES`] times as many rounds as wanted. If too few were calm by then, the calmest count.

use serde_json::{Value, json};

use super::Failure;
use super::figures::Spread;
use super::process::Machine;

/// A round is calm if at most this many processors were stolen on average.
const CALM_CORES: f64 = 0.04;
const TRIES: u32 = 3;

/// Runs `round` with the numbers from 0 until `wanted` rounds were calm. Returns their results, and how they were chosen.
pub(crate) fn rounds<T>(
    wanted: u32,
    may_repeat: bool,
    mut round: impl FnMut(u32) -> Result<T, Failure>,
) -> Result<(Vec<T>, Value), Failure> {
    let (mut done, mut calm) = (Vec::new(), 0);
    for number in 0..if may_repeat { wanted * TRIES } else { wanted } {
        let machine = Machine::now();
        let found = round(number)?;
        let stolen = machine.stolen().unwrap_or(0.0);
        done.push((stolen, found));
        calm += u32::from(stolen <= CALM_CORES);
        if calm == wanted {
            break;
        }
    }
    let run = done.len();
    done.sort_by(|one, other| one.0.total_cmp(&other.0));
    done.truncate(usize::try_from(wanted)?);
    let (stolen, kept): (Vec<f64>, Vec<T>) = done.into_iter().unzip();
    Ok((kept, json!({"run": run, "calm": calm, "calm_max_cores": CALM_CORES, "stolen_cores": Spread::of(stolen)})))
}
