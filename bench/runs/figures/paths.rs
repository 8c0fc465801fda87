//! The section `paths`: the tables of the benchmark of that name.

use ordain_engine::path::Path;

use super::Run;
use super::text::{rounded, table, whole, wrap};
use crate::runs::paths::{self, Case, LIGHT_RATE, PATHS, SMALL_CLIENTS, STEADY_RATE, Turns};
use crate::support::Failure;
use crate::support::metrics::Estimate;

pub(super) fn section(run: &Run<'_>) -> Result<String, Failure> {
    let turns = paths::measure(run.args)?;
    let method = wrap(&format!(
        "Each figure is the geometric mean of {} rounds. A ratio is taken within each round, and ± gives twice the \
         standard error of its mean.",
        paths::rounds(run.args)
    ));
    Ok(format!("{}\n\n{}\n\n{method}", against_io_uring(&turns)?, spinning_against_parked(&turns)?))
}

fn with_error(ratio: Estimate) -> String {
    format!("{:.2} ± {:.2}", ratio.mean, ratio.error)
}

fn against_io_uring(turns: &Turns) -> Result<String, Failure> {
    let queued = format!("{SMALL_CLIENTS} small clients, queued");
    let steady = format!("{SMALL_CLIENTS} small clients at {}/s", whole(STEADY_RATE));
    let light = format!("one client at {}/s", whole(LIGHT_RATE));
    let rows = [
        ("production", Case::Production, "transactions/s", "ordered_per_s"),
        ("production", Case::Production, "CPU time per transaction, µs", "cpu_us"),
        (&queued, Case::Queued, "the server's CPU time per request, µs", "server_cpu_us"),
        (&steady, Case::Steady, "the server's CPU time per request, µs", "server_cpu_us"),
        (&light, Case::Parked, "median latency, µs", "latency_p50_us"),
        ("the same, with a spinning worker", Case::Spinning, "median latency, µs", "latency_p50_us"),
    ];
    let rows = rows.map(|(load, case, measure, metric)| {
        let base = (case, Path::IoUring);
        let io_uring = rounded(turns.mean(base, metric)?.mean);
        let af_xdp = with_error(turns.ratio((case, Path::AfXdp), base, metric)?);
        let plain = with_error(turns.ratio((case, Path::Plain), base, metric)?);
        Ok(format!("{load} | {measure} | {io_uring} | {af_xdp} | {plain}"))
    });
    table("load | measure | io_uring | AF_XDP, as a ratio | plain sockets, as a ratio", rows)
}

fn spinning_against_parked(turns: &Turns) -> Result<String, Failure> {
    let rows = PATHS.map(|path| {
        let parked = (Case::Parked, path);
        let spinning = (Case::Spinning, path);
        let mean = |side, metric| turns.mean(side, metric).map(|estimate| rounded(estimate.mean));
        let cells = [
            mean(parked, "latency_p50_us")?,
            mean(spinning, "latency_p50_us")?,
            with_error(turns.ratio(spinning, parked, "latency_p50_us")?),
            mean(parked, "server_cpus")?,
            mean(spinning, "server_cpus")?,
        ];
        Ok(format!("`{}` | {}", path.name(), cells.join(" | ")))
    });
    table("`engine.path` | median when parked, µs | when spinning, µs | ratio | CPUs when parked | when spinning", rows)
}
