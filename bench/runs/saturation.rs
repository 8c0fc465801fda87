//! `saturation`: a cluster's maximum throughput by window, packing and number of servers, and the cost per entry at and
//! below that rate.
//!
//! **Why each point has its own cluster.** The servers' counters then cover only that point. Points are interleaved in
//! rounds, so that quiet periods of the host favour none of them.
//! **Limits**: generator and servers share this host's processors. The loop is closed, so latencies are service times.
//! **Not here**: how a window is kept full ([`crate::support::load`]).

use ordain::types::Span;
use ordain_engine::clock;
use ordain_engine::net::Coalesce;
use serde_json::{Map, Value, json};

use crate::support::cluster::Cluster;
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Metrics, Spread, against_before, judged, ratios, spread, spreads};
use crate::support::{Args, Failure, Found};

/// How much is offered.
#[derive(Clone, Copy, Debug)]
enum Offer {
    /// This number of sessions, each always with 64 requests in flight.
    Closed(usize),
    /// This number of requests per second.
    Rate(f64),
}

/// One point: its name, cluster size, request shape and offered load.
struct Point {
    name: String,
    servers: u8,
    shape: Shape,
    offer: Offer,
    runs: Vec<Metrics>,
}

impl Point {
    fn new(name: impl Into<String>, servers: u8, shape: Shape, offer: Offer) -> Self {
        Self { name: name.into(), servers, shape, offer, runs: Vec::new() }
    }

    fn run(&mut self, duration: Span, engine: &mut String) -> Result<(), Failure> {
        let offload = if self.shape.offload == Coalesce::Off { "off" } else { "both" };
        let cluster = Cluster::start(self.servers, &[("engine.waiting", "park"), ("engine.offload", offload)])?;
        *engine = cluster.engine();
        let mut metrics = match self.offer {
            Offer::Closed(sessions) => load::closed(&cluster, Shape { sessions, ..self.shape }, duration)?,
            Offer::Rate(rate) => load::open(&cluster, self.shape, rate, duration)?,
        };
        metrics.extend(load::per_entry(&cluster.end()?, self.servers));
        self.runs.push(metrics);
        Ok(())
    }

    fn median(&self, name: &str) -> f64 {
        spread(&self.runs, name).median
    }

    fn json(&self) -> Value {
        json!({
            "servers": self.servers,
            "participants": self.shape.participants,
            "history": self.shape.history,
            "per_datagram": if self.shape.per_datagram == usize::MAX { json!("auto") } else { json!(self.shape.per_datagram) },
            "window": if let Offer::Closed(sessions) = self.offer { json!(sessions * 64) } else { Value::Null },
            "rate_per_s": if let Offer::Rate(rate) = self.offer { json!(rate) } else { Value::Null },
            "figures": spreads(&self.runs),
        })
    }
}

/// One request a datagram, and no datagrams moved together: what a stack without offloads would carry.
const SINGLE: Shape = Shape { per_datagram: 1, offload: Coalesce::Off, ..PLAIN };
const THREE_FOUR: Shape = Shape { participants: 3, history: 4, ..PLAIN };
/// The number of sessions at points that do not vary the window.
const WINDOW: usize = 256;
/// A quick run without an explicit number of rounds starts no point after this time, except the points below the peak
/// that cost is compared with. On a busy host some points are skipped, and listed.
const QUICK_STARTS: Span = Span::secs(26);
/// The rate at which system calls are counted.
const COUNTED_RATE: f64 = 100_000.0;

fn points(args: &Args) -> Vec<Point> {
    let closed = |name: String, servers, shape, sessions| Point::new(name, servers, shape, Offer::Closed(sessions));
    let windows: &[usize] = if args.quick { &[32, 256] } else { &[8, 32, 128, 256, 512, 1_024] };
    let packings: &[usize] = if args.quick { &[1] } else { &[1, 2, 4, 8, 16, 24] };
    let mut points: Vec<Point> =
        windows.iter().map(|sessions| closed(format!("window_{}", sessions * 64), 3, PLAIN, *sessions)).collect();
    points.push(closed("three_four".to_owned(), 3, THREE_FOUR, WINDOW));
    points.push(closed("singly".to_owned(), 3, SINGLE, WINDOW));
    points.push(Point::new("rate_100000", 3, PLAIN, Offer::Rate(COUNTED_RATE)));
    points.extend([5, 7].map(|servers| closed(format!("servers_{servers}"), servers, PLAIN, WINDOW)));
    for per_datagram in packings {
        let shape = Shape { per_datagram: *per_datagram, ..PLAIN };
        points.push(closed(format!("packing_{per_datagram}"), 3, shape, WINDOW));
    }
    points
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let rounds = args.rounds(1, 7);
    let duration = Span::millis(if args.quick { 700 } else { 3_000 });
    let mut engine = String::new();
    let mut echoes = [Echo::new(Floor::pair()?, "packing_1"), Echo::new(Floor::pair_singly()?, "singly")];
    let mut points = points(args);
    let no_more = clock::monotonic().plus(if args.is_in_haste() { QUICK_STARTS } else { Span::secs(86_400) });
    let mut before = Vec::new();
    for _ in 0..rounds {
        if let Some(program) = &args.before {
            before.push(load::closed_by(program, duration)?);
        }
        for point in &mut points {
            if clock::monotonic() >= no_more {
                break;
            }
            // A point with one request per datagram is compared with an echo run just before it.
            let best = match echoes.iter_mut().find(|echo| echo.point == point.name) {
                Some(echo) => Some((best_echo(&mut echo.floor, duration)?, echo)),
                None => None,
            };
            point.run(duration, &mut engine)?;
            if let Some((best, echo)) = best {
                let mut run = point.runs.last().cloned().unwrap_or_default();
                run.insert("per_s", run["ordered_per_s"]);
                echo.pairs.push((best, run));
            }
        }
    }
    let best = best(&points);
    let peak = best.map_or(0.0, |best| best.median("ordered_per_s"));
    let shares: &[f64] = if args.quick { &[0.1, 0.5] } else { &[0.1, 0.25, 0.5, 0.75] };
    let mut below: Vec<Point> = shares
        .iter()
        .map(|share| Point::new(format!("at_{share}_of_peak"), 3, PLAIN, Offer::Rate((peak * share).max(1_000.0))))
        .collect();
    for _ in 0..rounds.min(3) {
        for point in &mut below {
            point.run(duration, &mut engine)?;
        }
    }
    let mut metrics = summary(&points, &below, &echoes);
    let today = named(&points, &format!("window_{}", WINDOW * 64)).map_or(&[][..], |point| &point.runs);
    metrics.insert("before".to_owned(), against_before(&before, today, &["ordered_per_s", "cpu_us", "server_cpu_us"]));
    let skipped = points.iter().chain(&below).filter(|point| point.runs.is_empty()).map(|point| point.name.clone());
    metrics.insert("skipped_for_time".to_owned(), skipped.collect());
    let named = points
        .iter()
        .chain(&below)
        .filter(|point| !point.runs.is_empty())
        .map(|point| (point.name.clone(), point.json()));
    metrics.insert("points".to_owned(), Value::Object(named.collect()));
    Ok(Found { engine, waiting: "park", floor: echo_json(&echoes), metrics })
}

/// An echo server, the point that it is the baseline for, and their runs as (echo, cluster) pairs.
struct Echo {
    floor: Floor,
    point: &'static str,
    pairs: Vec<(Metrics, Metrics)>,
}

impl Echo {
    fn new(floor: Floor, point: &'static str) -> Self {
        Self { floor, point, pairs: Vec::new() }
    }
}

fn echo_json(echoes: &[Echo; 2]) -> Value {
    let [together, singly] = echoes.each_ref().map(|echo| {
        let runs: Vec<Metrics> = echo.pairs.iter().map(|(echo, _)| echo.clone()).collect();
        spreads(&runs)
    });
    json!({"echo": together, "echo_singly": singly})
}

fn best_echo(echo: &mut Floor, duration: Span) -> Result<Metrics, Failure> {
    let mut best = Metrics::new();
    for window in [128, 512] {
        let run = echo.closed(window, duration)?;
        if best.get("per_s").is_none_or(|held| run["per_s"] > *held) {
            best = run;
        }
    }
    Ok(best)
}

/// Of the points that differ in their window alone, the one with the highest rate.
fn best(points: &[Point]) -> Option<&Point> {
    let windows = points.iter().filter(|point| point.name.starts_with("window_"));
    windows.max_by(|a, b| a.median("ordered_per_s").total_cmp(&b.median("ordered_per_s")))
}

fn named<'a>(points: &'a [Point], name: &str) -> Option<&'a Point> {
    points.iter().find(|point| point.name == name)
}

/// The results that have a target, with their targets.
fn summary(points: &[Point], below: &[Point], [together, singly]: &[Echo; 2]) -> Map<String, Value> {
    let least = |point: Option<&Point>, name: &str, target: f64| {
        let spread = point.map_or_else(|| Spread::of([]), |point| spread(&point.runs, name));
        json!({"found": spread, "target_min": target, "reached": judged(spread, spread.median >= target)})
    };
    let best = best(points);
    let counted = named(points, "rate_100000");
    let calls = counted.map_or_else(|| Spread::of([]), |point| spread(&point.runs, "syscalls_a_server"));
    let calls_of_all = counted.map_or_else(|| Spread::of([]), |point| spread(&point.runs, "server_syscalls"));
    let single = ratios(&singly.pairs, "per_s");
    let cost = |point: &Point| (point.name.clone(), json!(spread(&point.runs, "cpu_us")));
    let cost_by_rate: Map<String, Value> = below
        .iter()
        .filter(|point| !point.runs.is_empty())
        .map(cost)
        .chain(best.map(|best| ("at_peak".to_owned(), cost(best).1)))
        .collect();
    let by_servers = |n: u8| {
        let name = if n == 3 { format!("window_{}", WINDOW * 64) } else { format!("servers_{n}") };
        named(points, &name).filter(|point| !point.runs.is_empty()).map(|point| {
            (
                n.to_string(),
                json!({"ordered_per_s": spread(&point.runs, "ordered_per_s"), "cpu_us": spread(&point.runs, "cpu_us")}),
            )
        })
    };
    Map::from_iter([
        (
            "best".to_owned(),
            json!(best.map(|best| json!({
                "point": best.name,
                "ordered_per_s": spread(&best.runs, "ordered_per_s"),
                "p50_us": spread(&best.runs, "service_p50_us"),
                "cpu_us": spread(&best.runs, "cpu_us"),
                "peer_datagrams": spread(&best.runs, "peer_datagrams"),
            }))),
        ),
        ("ordered_per_s".to_owned(), least(best, "ordered_per_s", 1_000_000.0)),
        ("three_participants_history_four".to_owned(), least(named(points, "three_four"), "ordered_per_s", 350_000.0)),
        ("acks_riding".to_owned(), least(named(points, &format!("window_{}", WINDOW * 64)), "acks_riding", 0.95)),
        (
            "syscalls_a_server_at_100000".to_owned(),
            json!({"found": calls, "of_all_servers": calls_of_all, "target_max": 0.2,
                   "reached": judged(calls, calls.median < 0.2)}),
        ),
        (
            "one_a_datagram_to_echo".to_owned(),
            json!({"found": single, "target_min": 0.6, "reached": judged(single, single.median >= 0.6)}),
        ),
        (
            "one_a_datagram_offload_on".to_owned(),
            json!({"ordered_per_s": least(named(points, "packing_1"), "ordered_per_s", 500_000.0),
                   "to_echo": ratios(&together.pairs, "per_s")}),
        ),
        ("cpu_us_by_rate".to_owned(), Value::Object(cost_by_rate)),
        ("by_servers".to_owned(), Value::Object([3, 5, 7].into_iter().filter_map(by_servers).collect())),
    ])
}
