//! `watching`: processor time per ordered entry at 50,000 requests a second, in paired runs with and without a watcher,
//! in alternating order.
//!
//! **Why the watcher's own time counts.** A watcher takes processor time from the busy system, so the total matters.
//! **A watcher** is a row of [`WATCHERS`]: a name, and a function that runs during the load until it is told to end.
//! **Limits**: the time of a watcher's child processes has a resolution of 10 ms. A cluster has enough sessions for 16
//! rounds, since none is released before it expires.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordain::engine::clock;
use ordain::types::Span;
use serde_json::{Map, Value, json};

use crate::support::cluster::Cluster;
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN};
use crate::support::metrics::{Metrics, count, judged, ratios, round, spreads};
use crate::support::process::{self, children_us};
use crate::support::{Args, Failure, Found};

const RATE: f64 = 50_000.0;
const SERVERS: u8 = 3;
/// The first server's Prometheus port. The others use the following ports.
const METRICS_PORT: u16 = 9_480;

/// Watches a cluster until told to end; returns how often it looked.
type Watcher = fn(&Cluster, &AtomicBool) -> Result<u64, String>;

/// The watchers, each with the maximum allowed ratio of cost per entry with it to that without.
const WATCHERS: &[(&str, Watcher, f64)] = &[
    ("prometheus_and_top_every_second", scrape_and_top, 1.01),
    ("status_every_second", status, 1.10),
    ("following_the_stream", follow, 1.10),
];

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let rounds = args.rounds(3, 8);
    let duration = Span::millis(if args.quick { 1_800 } else { 8_000 });
    let mut floor = Floor::commit(u16::from(SERVERS))?;
    let bare = floor.open(1_000.0, Span::millis(if args.quick { 1_000 } else { 3_000 }))?;
    let sessions = ("ledger.sessions_per_key", "16384");
    let port = METRICS_PORT.to_string();
    let cluster = Cluster::start(SERVERS, &[("engine.waiting", "park"), sessions, ("metrics.port", port.as_str())])?;
    let mut metrics = Map::from_iter([
        ("rate_per_s".to_owned(), json!(RATE)),
        ("pairs".to_owned(), json!(rounds)),
        ("seconds".to_owned(), json!(round(seconds(duration)))),
    ]);
    for (name, watcher, target) in WATCHERS {
        metrics.insert((*name).to_owned(), watched(&cluster, (*watcher, *target), rounds, duration)?);
    }
    let engine = cluster.engine();
    cluster.end()?;
    Ok(Found { engine, waiting: "park", floor: json!({"commit": spreads(&[bare])}), metrics })
}

fn seconds(span: Span) -> f64 {
    count(span.get()) / 1e9
}

/// Pairs of a run without and one with the watcher.
fn watched(
    cluster: &Cluster,
    (watcher, target): (Watcher, f64),
    rounds: u32,
    duration: Span,
) -> Result<Value, Failure> {
    let mut pairs: Vec<(Metrics, Metrics)> = Vec::new();
    for round in 0..rounds {
        let alone = || load::open(cluster, PLAIN, RATE, duration);
        pairs.push(if round % 2 == 0 {
            (alone()?, beside(cluster, watcher, duration)?)
        } else {
            let watched = beside(cluster, watcher, duration)?;
            (alone()?, watched)
        });
    }
    let (off, on): (Vec<Metrics>, Vec<Metrics>) = pairs.iter().cloned().unzip();
    let cpu = ratios(&pairs, "cpu_us");
    let mut against = json!(cpu);
    if let Some(object) = against.as_object_mut() {
        object.insert("target_max".to_owned(), json!(target));
        object.insert("reached".to_owned(), judged(cpu, cpu.median <= target));
    }
    Ok(json!({
        "off": spreads(&off),
        "on": spreads(&on),
        "cpu_ratio": against,
        "server_cpu_ratio": ratios(&pairs, "server_cpu_us"),
        "latency_p50_ratio": ratios(&pairs, "latency_p50_us"),
        "latency_p99_ratio": ratios(&pairs, "latency_p99_us"),
    }))
}

/// A run with the watcher, whose processor time is added to the cost of the entries.
fn beside(cluster: &Cluster, watcher: Watcher, duration: Span) -> Result<Metrics, Failure> {
    let before = children_us();
    let done = AtomicBool::new(false);
    let (metrics, looks) = std::thread::scope(|scope| {
        let watching = scope.spawn(|| watcher(cluster, &done));
        let metrics = load::open(cluster, PLAIN, RATE, duration);
        // Relaxed: a flag alone; its partner is the watcher's load.
        done.store(true, Ordering::Relaxed);
        (metrics, watching.join())
    });
    let mut metrics = metrics?;
    let looks = looks.map_err(|_| "the watcher panicked")??;
    // The watcher also ran during the warm-up, which is a quarter as long as the measured phase.
    let entries = metrics["ordered_per_s"] * seconds(duration) * 1.25;
    let own = (children_us() - before) / entries;
    metrics.insert("watcher_cpu_us", own);
    metrics.insert("looks", count(looks));
    if let Some(cpu) = metrics.get_mut("cpu_us") {
        *cpu += own;
    }
    Ok(metrics)
}

/// A scrape of every server once a second, and `ordain top` beside it.
fn scrape_and_top(cluster: &Cluster, done: &AtomicBool) -> Result<u64, String> {
    let words = |error: std::io::Error| error.to_string();
    let mut top = process::command(crate::support::ordain());
    top.args(["top", "--config"]).arg(cluster.config()).stdin(Stdio::null()).stdout(Stdio::null());
    let mut top = top.spawn().map_err(words)?;
    let mut looks = 0_u64;
    let mut due = clock::monotonic();
    let mut scrapes = || -> Result<(), String> {
        // Relaxed: as in `beside`.
        while !done.load(Ordering::Relaxed) {
            if clock::monotonic() < due {
                std::thread::park_timeout(Duration::from_millis(20));
                continue;
            }
            due = due.plus(Span::secs(1));
            for port in (METRICS_PORT..).take(usize::from(SERVERS)) {
                let mut stream = TcpStream::connect(("127.0.0.1", port)).map_err(words)?;
                stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").map_err(words)?;
                let mut page = String::new();
                stream.read_to_string(&mut page).map_err(words)?;
                if !page.contains("ordain_orders") {
                    return Err(format!("no metrics at port {port}: {page}"));
                }
                looks += 1;
            }
        }
        Ok(())
    };
    let scraped = scrapes();
    let interrupted = Command::new("kill").args(["-TERM", &top.id().to_string()]).status().map_err(words)?;
    top.wait().map_err(words)?;
    if !interrupted.success() {
        return Err("`ordain top` ended by itself".to_owned());
    }
    scraped.map(|()| looks)
}

/// `ordain status --json` of all servers, once a second.
fn status(cluster: &Cluster, done: &AtomicBool) -> Result<u64, String> {
    let mut looks = 0_u64;
    let mut due = clock::monotonic();
    // Relaxed: as in `beside`.
    while !done.load(Ordering::Relaxed) {
        if clock::monotonic() < due {
            std::thread::park_timeout(Duration::from_millis(20));
            continue;
        }
        due = due.plus(Span::secs(1));
        let mut command = process::command(crate::support::ordain());
        command.args(["status", "--json", "--config"]).arg(cluster.config());
        let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        let servers = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count();
        if servers != usize::from(SERVERS) {
            return Err(format!("status showed {servers} servers: {}", String::from_utf8_lossy(&output.stderr)));
        }
        looks += 1;
    }
    Ok(looks)
}

/// `ordain query stream --follow --json` from the end of what is ordered, into a file.
fn follow(cluster: &Cluster, done: &AtomicBool) -> Result<u64, String> {
    let words = |error: std::io::Error| error.to_string();
    let mut end = process::command(crate::support::ordain());
    end.args(["status", "--json", "--config"]).arg(cluster.config());
    let output = end.stdin(Stdio::null()).output().map_err(words)?;
    let ordered = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let ordered = ordered.filter_map(|line| serde_json::from_slice::<Value>(line).ok()?["n_ordered"].as_u64()).max();
    let from = ordered.ok_or("status says nothing of what was ordered")? + 1;
    let path = cluster.config().with_file_name("followed");
    let mut command = process::command(crate::support::ordain());
    command.args(["query", "stream", "--follow", "--json", "--from", &from.to_string(), "--config"]);
    command.arg(cluster.config()).stdin(Stdio::null()).stdout(File::create(&path).map_err(words)?);
    let mut child = command.spawn().map_err(words)?;
    // Relaxed: as in `beside`.
    let mut by_itself = None;
    while !done.load(Ordering::Relaxed) && by_itself.is_none() {
        std::thread::park_timeout(Duration::from_millis(20));
        by_itself = child.try_wait().map_err(words)?;
    }
    if let Some(ended) = by_itself {
        return Err(format!("the subscriber ended by itself, with {ended}"));
    }
    // The subscriber treats SIGINT as a normal end.
    let interrupted = Command::new("kill").args(["-INT", &child.id().to_string()]).status().map_err(words)?;
    let ended = child.wait().map_err(words)?;
    let records = std::fs::read(&path).map_err(words)?.iter().filter(|byte| **byte == b'\n').count();
    std::fs::remove_file(&path).map_err(words)?;
    if !interrupted.success() || !ended.success() || records == 0 {
        return Err(format!("the subscriber, interrupted, ended with {ended}; it had read {records} records"));
    }
    Ok(u64::try_from(records).unwrap_or(u64::MAX))
}
