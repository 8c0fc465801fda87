//! What commands and examples show on a host that keeps up: `demo --crash`, `load --rate max` and `smallbank`.

#[path = "../../../tests/examples/smallbank.rs"]
#[expect(dead_code, reason = "the example's own `main`")]
mod smallbank;

use serde_json::Value;

use super::start;
use super::table::Limit::{LeastTimes, MostTimes};
use super::table::Table;
use crate::support::{self, Failure, process};
use ordain_support::wan::Wan;

/// The object that a command prints when it succeeds.
fn json_of(command: &mut std::process::Command) -> Result<Value, Failure> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?} said: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The number at a JSON pointer. If there is none, its bound is missed.
fn number(report: &Value, pointer: &str) -> f64 {
    report.pointer(pointer).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

/// The baseline is a demo without a crash. There is one round, since each run starts its own servers.
pub(super) fn demo(_: &Wan, _: u32, table: &mut Table) -> Result<(), Failure> {
    let demo = |more: &[&str]| {
        json_of(
            process::command(support::ordain())
                .args(["demo", "--json", "--rate", "1000", "--duration", "1s"])
                .args(more),
        )
    };
    let served = |report: &Value| number(report, "/ordered") / number(report, "/offered");
    let calm = demo(&[])?;
    for mode in ["quorum", "deadline"] {
        let crashed = demo(&["--crash", "--set", &format!("insurance.mode={mode}")])?;
        table.add(&format!("a crash in mode {mode}: share ordered"), LeastTimes(0.8), served(&calm), served(&crashed));
        let gap_ms = number(&crashed, "/stall_ms").min(number(&crashed, "/stall_killed_ms"));
        let median_ms = number(&calm, "/latency_us/p50") / 1e3;
        table.add(
            &format!("a crash in mode {mode}: the lesser gap, beside a latency, ms"),
            LeastTimes(1.0),
            median_ms,
            gap_ms,
        );
    }
    Ok(())
}

/// A search finds a rate of slowed servers, and they reach it. The baseline is that rate. A search has its own rounds.
pub(super) fn search(wan: &Wan, _: u32, table: &mut Table) -> Result<(), Failure> {
    let rig = start(wan, &[("engine.test.enabled", "true"), ("engine.test.slow", "20us")])?;
    let mut load = process::command(support::ordain());
    load.args([
        "load",
        "--json",
        "--rate",
        "max",
        "--duration",
        "3s",
        "--target-p99",
        "500ms",
        "--target-ordered",
        "99%",
    ]);
    let report = json_of(load.arg("--config").arg(rig.cluster.config()))?;
    let [best, ordered] = ["/best_rate", "/ordered_per_s"].map(|pointer| number(&report, pointer));
    table.add("ordered a second, beside the best rate that was found", LeastTimes(0.8), best, ordered);
    Ok(())
}

/// Deep histories spare participants their waits. The baseline has no histories, and must have waits to spare.
pub(super) fn histories(_: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    for _ in 0..rounds {
        let shares = smallbank::shares(300, &mut std::io::sink()).map_err(|failure| failure.to_string())?;
        let [none, .., deepest] = shares[..] else { return Err("smallbank has run fewer than two depths".into()) };
        table.add("share that waits without histories, of all", LeastTimes(0.1), 1.0, none);
        table.add("share that waits with histories of 16", MostTimes(0.5), none, deepest);
    }
    Ok(())
}
