//! `overload`: what clients get when the load exceeds the servers' capacity.
//!
//! **Slow servers.** Each entry keeps each server busy for an extra [`SLOW`], so that a generator on the same host can
//! offer many times their capacity. Loads are fractions of the closed-loop capacity, which is measured again in each
//! round.
//! **Limits**: one host. **Not here**: each part (`sweep`, `step`, `principals`, `slow_server`, `cost`).

mod cost;
mod principals;
mod samples;
mod slow_server;
mod step;
mod sweep;

use ordain::Span;
use serde_json::{Map, Value, json};

use self::samples::Samples;
use self::sweep::Kind;
use crate::support::floor::Floor;
use crate::support::load;
use crate::support::metrics::spreads;
use crate::support::targets::Targets;
use crate::support::{Args, Failure, Found};

const SERVERS: u8 = 3;
/// The extra busy time per entry.
const SLOW: &str = "20us";
/// Sessions of the closed loop. More would share more datagrams at high latency, and give a misleading capacity.
const WINDOW: usize = 6;
const CAPACITY: &str = "capacity";

/// The settings of slow servers, plus `more`.
fn slowed<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let slowed = [("engine.waiting", "park"), ("engine.test.enabled", "true"), ("engine.test.slow", SLOW)];
    slowed.into_iter().chain(more.iter().copied()).collect()
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let mut samples = Samples::default();
    let bare = Floor::commit(u16::from(SERVERS))?.open(1_000.0, Span::millis(500))?;
    for _ in 0..args.rounds(1, 5) {
        round(args, &mut samples)?;
    }
    let kinds: Vec<Kind> = [true, false].into_iter().flat_map(Kind::all).collect();
    let mut targets = Targets::default();
    for kind in kinds.iter() {
        kind.judge(&samples, &mut targets);
    }
    step::judge(&samples, &mut targets);
    principals::judge(&samples, &mut targets);
    slow_server::judge(&samples, &mut targets);
    cost::judge(&samples, &mut targets);
    let sweeps: Map<String, Value> = kinds.iter().filter_map(|kind| kind.value(&samples)).collect();
    let metrics = targets.beside([
        ("slowed_by", json!(SLOW)),
        ("capacity_per_s", json!(samples.spread(CAPACITY, "per_s"))),
        ("sweep", Value::Object(sweeps)),
        ("step", samples.spreads(step::OF)),
        ("principals", samples.spreads(principals::OF)),
        ("slow_server", samples.spreads(slow_server::OF)),
        ("cost", cost::value(&samples)),
        ("table", table(&kinds, &samples)),
    ]);
    let engine = "uring".to_owned();
    Ok(Found { engine, waiting: "park", floor: json!({"commit": spreads(&[bare])}), metrics })
}

/// What slow servers order in a second.
fn capacity(args: &Args) -> Result<f64, Failure> {
    load::capacity(SERVERS, &slowed(&[]), WINDOW, if args.quick { 1 } else { 3 }, Span::millis(500))
}

/// Runs one round of all parts.
fn round(args: &Args, samples: &mut Samples) -> Result<(), Failure> {
    let capacity = capacity(args)?;
    samples.add(CAPACITY, [("per_s", capacity)]);
    if let Some(before) = &args.before {
        cost::measure(before, capacity, args, samples)?;
    }
    for is_controlled in [true, false] {
        for kind in Kind::all(is_controlled).filter(|kind| kind.is_in(args)) {
            kind.measure(capacity, args, samples)?;
        }
    }
    step::measure(capacity, samples)?;
    principals::measure(capacity, args, samples)?;
    slow_server::measure(capacity, samples)
}

/// The lines of a table for people.
fn table(kinds: &[Kind], samples: &Samples) -> Value {
    let head = [
        "| sessions | flow control | offered, of capacity | ordered a second | of the peak | their p50, ms | their p99, ms | unanswered \
         | changes of configuration |",
        "|---|---|---|---|---|---|---|---|---|",
    ];
    let rows = kinds.iter().flat_map(|kind| kind.rows(samples));
    head.into_iter().map(str::to_owned).chain(rows).collect()
}
