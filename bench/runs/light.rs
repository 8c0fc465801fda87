//! `light`: paired runs of the floor and Ordain at 1,000 requests a second, in alternating order; then one request at a
//! time, to count datagrams.
//!
//! **Why the floor waits for both peers.** The merge waits for every stream's promise, so no system that orders this
//! way can be faster. **Not here**: what the floor is ([`crate::support::floor`]).

use std::path::Path;

use ordain::client::seed;
use ordain::client::tx_host::{Client, Options};
use ordain::types::{NodeId, Span, TxId};
use serde_json::{Map, Value, json};

use crate::support::cluster::{Cluster, WAIT_MAX};
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Metrics, Spread, against_before, judged, ratios, round, spreads};
use crate::support::{Args, Failure, Found, calm};

const RATE: f64 = 1_000.0;
const SERVERS: u8 = 3;
/// Requests asked one at a time.
const SINGLY: u64 = 2_000;
/// Datagrams among three servers that an entry may cost with one request in flight: a frame and two acknowledgements,
/// each to two others. It is four while the load counts as light, which a quick host exceeds even so.
const DATAGRAMS_MAX: f64 = 6.0;
/// The tolerance factor. The count includes headers from the servers' start.
const SLACK: f64 = 1.02;

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let rounds = args.rounds(3, 15);
    let duration = Span::millis(if args.quick { 2_000 } else { 4_000 });
    let today = crate::support::ordain();
    let mut engine = String::new();
    let may_repeat = !args.is_in_haste();
    let sockets = |floor: &mut Floor| calm::run(may_repeat, || floor.open(RATE, duration));
    let mut pairs = Vec::new();
    let mut dutiful = Vec::new();
    let mut before = Vec::new();
    for round in 0..rounds {
        // Its nodes end after ten minutes, and all rounds together can take longer.
        let mut floor = Floor::commit(u16::from(SERVERS))?;
        pairs.push(if round % 2 == 0 {
            (sockets(&mut floor)?, ordain(today, duration, may_repeat, &mut engine)?)
        } else {
            let run = ordain(today, duration, may_repeat, &mut engine)?;
            (sockets(&mut floor)?, run)
        });
        dutiful.push(sockets(&mut Floor::dutiful(u16::from(SERVERS))?)?);
        if let Some(program) = &args.before {
            before.push(ordain(program, duration, may_repeat, &mut String::new())?);
        }
    }
    let singly = singly()?;
    let (floors, runs): (Vec<Metrics>, Vec<Metrics>) = pairs.iter().cloned().unzip();
    let compared = [
        ("p50", "latency_p50_us", Some(1.25)),
        ("p90", "latency_p90_us", Some(2.0)),
        ("p99", "latency_p99_us", Some(1.5)),
        ("cpu", "cpu_us", Some(1.4)),
        ("longest_gap", "longest_gap_ms", None),
    ];
    let between = |base: &[Metrics], runs: &[Metrics]| -> Value {
        let pairs: Vec<_> = base.iter().cloned().zip(runs.iter().cloned()).collect();
        compared.iter().map(|(name, metric, _)| (*name, json!(ratios(&pairs, metric)))).collect()
    };
    let calm_pairs = pairs.iter().filter(|(bare, run)| calm::is_calm(bare) && calm::is_calm(run));
    let (calm_floors, calm_runs): (Vec<Metrics>, Vec<Metrics>) = calm_pairs.cloned().unzip();
    // A run's p99 rests on a few dozen requests, so readers need the scatter, and may pool several invocations.
    let p99 = |run: &Metrics| run.get("latency_p99_us").copied().map(round);
    let p99_pairs: Vec<_> = calm_floors.iter().zip(&calm_runs).map(|(bare, run)| [p99(bare), p99(run)]).collect();
    let calm = json!({
        "p99_us_of_floor_and_ordain": p99_pairs,
        "pairs": calm_runs.len(),
        "stolen_cores_max": calm::CALM_CORES,
        "ratio_to_floor": (!calm_runs.is_empty()).then(|| between(&calm_floors, &calm_runs)),
    });
    let ratios: Map<String, Value> = compared
        .iter()
        .map(|(name, metric, target)| ((*name).to_owned(), against(ratios(&pairs, metric), *target)))
        .collect();
    let metrics = Map::from_iter([
        ("rate_per_s".to_owned(), json!(RATE)),
        ("pairs".to_owned(), json!(pairs.len())),
        ("calm".to_owned(), calm),
        ("ordain".to_owned(), spreads(&runs)),
        ("ratio_to_floor".to_owned(), Value::Object(ratios)),
        ("before".to_owned(), against_before(&before, &runs, &["latency_p50_us", "latency_p99_us", "cpu_us"])),
        ("dutiful_to_floor".to_owned(), between(&floors, &dutiful)),
        ("ratio_to_dutiful".to_owned(), between(&dutiful, &runs)),
        ("one_in_flight".to_owned(), singly),
    ]);
    Ok(Found {
        engine,
        waiting: "park",
        floor: json!({"commit": spreads(&floors), "dutiful": spreads(&dutiful)}),
        metrics,
    })
}

/// A result together with its allowed maximum.
fn against(spread: Spread, target: Option<f64>) -> Value {
    let mut value = json!(spread);
    if let (Some(object), Some(target)) = (value.as_object_mut(), target) {
        object.insert("target_max".to_owned(), json!(target));
        object.insert("reached".to_owned(), judged(spread, spread.median <= target));
    }
    value
}

fn ordain(program: &Path, duration: Span, may_repeat: bool, engine: &mut String) -> Result<Metrics, Failure> {
    let cluster = Cluster::start_program(program, SERVERS, &[("engine.waiting", "park")])?;
    *engine = cluster.engine();
    let mut metrics = calm::run(may_repeat, || load::open(&cluster, Shape { sessions: 12, ..PLAIN }, RATE, duration))?;
    // The servers' counters cover the repeated runs too.
    metrics.extend(load::per_entry(&cluster.end()?, SERVERS));
    Ok(metrics)
}

/// One request at a time: what an entry costs in datagrams when nothing shares them.
fn singly() -> Result<Value, Failure> {
    let cluster = Cluster::start(SERVERS, &[("engine.waiting", "park")])?;
    let mut client = Client::connect(cluster.addresses().clone(), Options { timeout: WAIT_MAX, ..Options::default() })?;
    let run = u128::from(seed()) << 64;
    for number in 0..SINGLY {
        let participants = [NodeId::new(1), NodeId::new(2 + u32::try_from(number % 7)?)];
        client.order(TxId::new((run | u128::from(number)).to_be_bytes()), &participants, 1)?;
    }
    let metrics = load::per_entry(&cluster.end()?, SERVERS);
    let datagrams = metrics["peer_datagrams"];
    let alone = metrics["headers_alone"];
    // Each peer sends one acknowledgement per entry. More would mean that acknowledgements are acknowledged.
    let owed = f64::from(SERVERS) - 1.0;
    Ok(json!({
        "requests": SINGLY,
        "peer_datagrams_an_entry": round(datagrams),
        "allowed": DATAGRAMS_MAX,
        "slack": SLACK,
        "within": datagrams <= DATAGRAMS_MAX * SLACK,
        "headers_alone_an_entry": round(alone),
        "acknowledgement_acknowledged": alone > owed * SLACK,
        "beats": metrics["beats"],
    }))
}
