//! `peers`: Redis, corosync and Ordain, round after round in one run, at saturation and at 1,000 a second.
//!
//! **Comparability.** Ordain answers with the order number and two participants' numbers, held by a majority of three
//! servers. If another system provides less, its `answers` field says so, and its metrics are not adjusted.
//! **Not here**: the peers themselves (`redis`, `corosync`), the floor ([`crate::support::floor`]).

use std::path::Path;

use ordain::types::Span;
use serde_json::{Map, Value, json};

use super::corosync::Corosync;
use super::redis::{Asked, Redis};
use crate::support::cluster::Cluster;
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Metrics, Spread, against_before, count, judged, spreads};
use crate::support::{Args, Failure, Found, process};

/// Sessions of 64 requests in flight at saturation.
const SESSIONS: usize = 256;
const RATE: f64 = 1_000.0;
/// With the deepest pipeline, Redis has as many requests in flight as Ordain.
const REDIS_RUNS: [(&str, Asked, usize); 5] = [
    ("incr_pipelined_328", Asked::Incr, 328),
    ("incr_pipelined_16", Asked::Incr, 16),
    ("incr_single", Asked::Incr, 1),
    ("script_pipelined_16", Asked::Script, 16),
    ("script_single", Asked::Script, 1),
];

/// Runs of one kind, by name; the first of each name says what it is.
#[derive(Default)]
struct Runs(Vec<(String, Vec<Metrics>)>);

impl Runs {
    fn add(&mut self, name: &str, metrics: Metrics) {
        match self.0.iter_mut().find(|(held, _)| held == name) {
            Some((_, runs)) => runs.push(metrics),
            None => self.0.push((name.to_owned(), vec![metrics])),
        }
    }

    fn of(&self, name: &str) -> &[Metrics] {
        self.0.iter().find(|(held, _)| held == name).map_or(&[], |(_, runs)| runs)
    }

    fn json(&self) -> Value {
        Value::Object(self.0.iter().map(|(name, runs)| (name.clone(), spreads(runs))).collect())
    }
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let rounds = args.rounds(1, 7);
    let duration = Span::millis(if args.quick { 1_000 } else { 3_000 });
    let seconds = count(duration.get()) / 1e9;
    let redis = Redis::start();
    let corosync = Corosync::start();
    let mut floor = Floor::commit(3)?;
    let mut engine = String::new();
    let mut ordains = Runs::default();
    let mut redises = Runs::default();
    let mut corosyncs = Runs::default();
    let mut floors = Vec::new();
    let mut before = Runs::default();
    for _ in 0..rounds {
        floors.push(floor.open(RATE, duration)?);
        if let Some(program) = &args.before {
            ordain(program, &mut before, duration, &mut String::new())?;
        }
        ordain(crate::support::ordain(), &mut ordains, duration, &mut engine)?;
        if let Ok(corosync) = &corosync {
            corosyncs.add("saturation_1024", corosync.run(1_024, 0, seconds)?);
            corosyncs.add("saturation_64", corosync.run(64, 0, seconds)?);
            corosyncs.add("light_1000", corosync.run(64, 333, seconds)?);
        }
        if let Ok(redis) = &redis {
            for (name, asked, pipelined) in REDIS_RUNS {
                redises.add(name, redis.run(asked, pipelined, duration)?);
            }
        }
    }
    let mut metrics = Map::new();
    metrics.insert(
        "ordain".to_owned(),
        json!({
            "answers": "order number and two participants' numbers with a history of one, held by a majority of three",
            "runs": ordains.json(),
        }),
    );
    metrics.insert("redis".to_owned(), redis.as_ref().map_or_else(unavailable, |redis| json!({
        "version": redis.version(),
        "answers": "one process in memory, no disk: INCR one number; script: a number and two participants', no history",
        "load": "a lean client, 50 connections, closed loop",
        "runs": redises.json(),
    })));
    metrics.insert(
        "corosync".to_owned(),
        corosync.as_ref().map_or_else(unavailable, |corosync| {
            json!({
                "version": corosync.version(),
                "answers": "64 bytes delivered to the sender in the agreed order, perhaps held by one node; no number",
                "load": "a client at each of three nodes in the real-time class, udpu, no encryption, default token",
                "runs": corosyncs.json(),
            })
        }),
    );
    metrics.insert("before".to_owned(), against(&before, &ordains));
    metrics.insert("ratios".to_owned(), ratios(&ordains, &redises, &corosyncs));
    Ok(Found { engine, waiting: "park", floor: json!({"commit": spreads(&floors)}), metrics })
}

fn unavailable(why: &Failure) -> Value {
    json!({"unavailable": why.to_string()})
}

/// An older build against today's. The closed loop is today's generator for both; the open loop is each program's own.
fn against(before: &Runs, today: &Runs) -> Value {
    let compared = |name, metrics: &[&str]| against_before(before.of(name), today.of(name), metrics);
    let mut found = compared("saturation_16384", &["ordered_per_s", "cpu_us", "server_cpu_us"]);
    if let Some(found) = found.as_object_mut() {
        found.insert("open_loop_max".to_owned(), compared("open_loop_max", &["per_s"]));
        found.insert("light_1000".to_owned(), compared("light_1000", &["latency_p50_us", "server_cpu_us"]));
    }
    found
}

/// The result of `ordain load --rate max`: the highest rate at which all is ordered, with a p99 within 10 ms.
fn open_loop_max(program: &Path, cluster: &Cluster, duration: Span) -> Result<Metrics, Failure> {
    let clients = SESSIONS;
    let millis = 4 * duration.get() / 1_000_000;
    let flags = format!(
        "load --json --rate max --participants 2..2 --history 1 --clients {clients} --duration {millis}ms --config"
    );
    let output = process::command(program).args(flags.split(' ')).arg(cluster.config()).output()?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .map_err(|_| format!("{} said: {}", program.display(), String::from_utf8_lossy(&output.stderr)))?;
    // A search that confirms no rate counts as zero.
    let found = report["ordered_per_s"].as_f64().filter(|_| output.status.success());
    Ok(Metrics::from([("per_s", found.unwrap_or(0.0))]))
}

fn ordain(program: &Path, runs: &mut Runs, duration: Span, engine: &mut String) -> Result<(), Failure> {
    let cluster = Cluster::start_program(program, 3, &[("engine.waiting", "park")])?;
    *engine = cluster.engine();
    // A ledger that is still filling costs less than a full one.
    load::closed(&cluster, PLAIN, Span::secs(1))?;
    let mut closed = load::closed(&cluster, Shape { sessions: SESSIONS, ..PLAIN }, duration)?;
    closed.insert("per_s", closed["ordered_per_s"]);
    runs.add("saturation_16384", closed);
    runs.add("open_loop_max", open_loop_max(program, &cluster, duration)?);
    let mut single = load::closed(&cluster, Shape { sessions: SESSIONS, per_datagram: 1, ..PLAIN }, duration)?;
    single.insert("per_s", single["ordered_per_s"]);
    runs.add("saturation_one_a_datagram", single);
    let light = load::open(&cluster, Shape { sessions: 12, ..PLAIN }, RATE, duration)?;
    runs.add("light_1000", light);
    cluster.end()?;
    Ok(())
}

/// The ratios of Ordain's metrics to each other system's, round by round.
fn ratios(ordain: &Runs, redis: &Runs, corosync: &Runs) -> Value {
    let ratio = |ours: (&str, &str), theirs: (&Runs, &str, &str)| {
        let pairs = ordain.of(ours.0).iter().zip(theirs.0.of(theirs.1));
        Spread::of(pairs.filter_map(|(a, b)| Some(a.get(ours.1)? / b.get(theirs.2).filter(|value| **value > 0.0)?)))
    };
    let best_corosync = {
        let large = corosync.of("saturation_1024");
        let small = corosync.of("saturation_64");
        let per_s = |runs: &[Metrics], at: usize| runs.get(at).map_or(0.0, |run| run["per_s"]);
        let pairs = ordain.of("saturation_16384").iter().enumerate();
        Spread::of(pairs.filter_map(|(at, run)| {
            let best = per_s(large, at).max(per_s(small, at));
            (best > 0.0).then(|| run["per_s"] / best)
        }))
    };
    let with = |spread: Spread, bound: &str, target: f64| {
        let reached = if bound == "target_min" { spread.median >= target } else { spread.median <= target };
        json!({"found": spread, bound: target, "reached": judged(spread, reached)})
    };
    json!({
        "rate_to_corosync": with(best_corosync, "target_min", 20.0),
        "p50_to_corosync_at_1000":
            with(ratio(("light_1000", "latency_p50_us"), (corosync, "light_1000", "p50_us")), "target_max", 1.0),
        "cpu_to_corosync_at_1000":
            with(ratio(("light_1000", "cpu_us"), (corosync, "light_1000", "cpu_us")), "target_max", 1.0 / 3.0),
        "rate_to_redis_incr_pipelined":
            ratio(("saturation_16384", "per_s"), (redis, "incr_pipelined_16", "per_s")),
        "rate_to_redis_incr_as_many_in_flight":
            with(ratio(("saturation_16384", "per_s"), (redis, "incr_pipelined_328", "per_s")), "target_min", 0.8),
        "open_to_closed_loop":
            with(ratio(("open_loop_max", "per_s"), (ordain, "saturation_16384", "per_s")), "target_min", 0.9),
        "cpu_to_redis_script_pipelined":
            with(ratio(("saturation_16384", "cpu_us"), (redis, "script_pipelined_16", "cpu_us")), "target_max", 1.0),
    })
}
