//! `growth`: the processor time of an entry against rate, servers, participants and the size of the ledger.
//!
//! **How.** Each point of the first three has a real cluster of its own. The size is measured on one full ledger in
//! this process, since three servers with ten million records need 4 GB. Points run in rounds, one after the other.
//! **Limits**: 1.3 GB of memory. Without `--rounds`, no round begins that would end after [`RUN_MAX`].

use std::io::Write as _;

use ordain::engine::clock;
use ordain::protocol::ledger::{Entry, Ledger, Limits, Participants};
use ordain::types::{Principal, RequestNo, SessionId, Span, Timestamp, TxId};
use serde_json::{Map, Value, json};

use crate::support::cluster::Cluster;
use crate::support::curves::{self, Curve, Panel};
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Metrics, count, round, spread};
use crate::support::process::thread_ns;
use crate::support::{Args, Failure, Found};

const RUN_MAX: Span = Span::secs(160);
/// Refusals would count as the cost of entries. So flow control is off, and all requests in flight fit the ring of one
/// server.
const SETTINGS: [(&str, &str); 2] = [("engine.waiting", "park"), ("flow.enabled", "false")];
const SESSIONS: usize = 48;
/// The metric that is compared.
const COST: &str = "server_cpu_us";
/// Entries of two participants in a full frame.
const FRAME: usize = 20;

/// What is varied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Servers,
    Participants,
    Rate,
    Records,
}

impl Cause {
    /// The rate comes after the servers, whose first point gives the highest rate.
    const ALL: [Self; 4] = [Self::Servers, Self::Participants, Self::Rate, Self::Records];

    /// Its name in JSON, and for people.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Servers => ("servers", "servers"),
            Self::Participants => ("participants", "participants"),
            Self::Rate => ("rate_percent", "% of the highest rate"),
            Self::Records => ("records", "records (one ledger alone)"),
        }
    }

    const fn values(self, quick: bool) -> &'static [u32] {
        match (self, quick) {
            (Self::Servers, false) => &[3, 5, 7],
            (Self::Servers, true) => &[3, 5],
            (Self::Participants, false) => &[1, 2, 4, 16, 64],
            (Self::Participants, true) => &[1, 64],
            (Self::Rate, false) => &[10, 25, 50, 100],
            (Self::Rate, true) => &[10, 100],
            (Self::Records, false) => &[10_000, 100_000, 1_000_000, 10_000_000],
            (Self::Records, true) => &[10_000, 100_000],
        }
    }
}

struct Point {
    cause: Cause,
    value: u32,
    runs: Vec<Metrics>,
}

impl Point {
    fn run(&mut self, peak: f64, duration: Span, engine: &mut String) -> Result<(), Failure> {
        if self.cause == Cause::Records {
            self.runs.push(full_ledger(usize::try_from(self.value)?)?);
            return Ok(());
        }
        if self.cause == Cause::Rate && peak < 1.0 {
            return Err("the highest rate is not known".into());
        }
        let value_or = |cause, usual| if self.cause == cause { self.value } else { usual };
        let cluster = Cluster::start(u8::try_from(value_or(Cause::Servers, 3))?, &SETTINGS)?;
        *engine = cluster.engine();
        let shape =
            Shape { participants: usize::try_from(value_or(Cause::Participants, 2))?, sessions: SESSIONS, ..PLAIN };
        self.runs.push(match value_or(Cause::Rate, 100) {
            100 => load::closed(&cluster, shape, duration)?,
            percent => load::open(&cluster, shape, (peak * f64::from(percent) / 100.0).max(100.0), duration)?,
        });
        cluster.end().map(drop)
    }

    fn cost(&self) -> f64 {
        spread(&self.runs, COST).median
    }

    /// By what factors cause and cost have grown since the `first` point.
    fn growth(&self, first: &Self) -> (f64, f64) {
        (round(f64::from(self.value) / f64::from(first.value)), round(self.cost() / first.cost()))
    }
}

/// Fills a ledger, then measures entries that each push out a record.
fn full_ledger(records: usize) -> Result<Metrics, Failure> {
    const MEASURED: u64 = 500_000;
    let mut ledger =
        Ledger::seeded(Limits { retain_entries: records, retain_parts: 2 * records, ..Limits::default() }, 1);
    deliver(&mut ledger, u64::try_from(records + records / 4)?);
    let begun = thread_ns();
    deliver(&mut ledger, MEASURED);
    let us = count(thread_ns() - begun) / 1e3 / count(MEASURED);
    if ledger.records_len() != records || ledger.last_order().get() != ledger.delivered() {
        return Err(format!("the ledger did not number every entry: {:?}", ledger.counters()).into());
    }
    Ok(Metrics::from([(COST, us), ("ordered_per_s", 1e6 / us)]))
}

/// Delivers new transactions frame by frame, as the merge does.
fn deliver(ledger: &mut Ledger, entries: u64) {
    let mut random = fastrand::Rng::with_seed(entries);
    for first in (ledger.delivered() + 1..=ledger.delivered() + entries).step_by(FRAME) {
        let ids = [(); FRAME].map(|()| [random.u32(..500).to_le_bytes(), random.u32(500..1_000).to_le_bytes()]);
        let frame = (first..).zip(&ids).map(|(number, ids)| Entry {
            ts: Timestamp::new(number),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(number),
            tx: TxId::new(u128::from(number).to_be_bytes()),
            participants: Participants::held(ids),
        });
        ledger.warm(frame.clone());
        for entry in frame {
            ledger.deliver(&entry);
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let series: [Vec<Point>; 4] = Cause::ALL
        .map(|cause| cause.values(args.quick).iter().map(|&value| Point { cause, value, runs: Vec::new() }).collect());
    let (mut series, mut failed) = (Vec::from(series), Vec::new());
    let duration = Span::millis(if args.quick { 300 } else { 800 });
    let (end, mut engine) = (clock::monotonic().plus(RUN_MAX), String::new());
    for _ in 0..args.rounds(1, 7) {
        let (begun, mut peak) = (clock::monotonic(), None);
        for point in series.iter_mut().flatten() {
            // A neighbour's moment can spoil one run: it is named, and the others still count.
            if let Err(failure) = point.run(peak.unwrap_or(0.0), duration, &mut engine) {
                let failure = format!("{} {}: {failure}", point.value, point.cause.names().1);
                writeln!(std::io::stderr(), "failed with {failure}")?;
                failed.push(failure);
            }
            peak.get_or_insert_with(|| spread(&point.runs, "ordered_per_s").median);
        }
        let now = clock::monotonic();
        if args.rounds.is_none() && now.plus(now.since(begun)) > end {
            break;
        }
    }
    series.iter_mut().for_each(|points| points.retain(|point| !point.runs.is_empty()));
    series.retain(|points| !points.is_empty());
    table(&series)?;
    if let Some(path) = &args.plot {
        std::fs::write(path, plot(&series))?;
    }
    let mut metrics: Map<_, _> =
        series.iter().map(|points| (points[0].cause.names().0.to_owned(), metrics(points))).collect();
    metrics.insert("failed".to_owned(), json!(failed));
    Ok(Found {
        engine,
        waiting: "park",
        floor: json!("none: each point is compared with the first of its series"),
        metrics,
    })
}

fn metrics(points: &[Point]) -> Value {
    let each = points.iter().map(|point| {
        let (cause, cost) = point.growth(&points[0]);
        json!({
            "value": point.value, COST: spread(&point.runs, COST),
            "ordered_per_s": spread(&point.runs, "ordered_per_s"),
            "cause_grew": cause, "cost_grew": cost, "no_faster_than_cause": cost <= cause,
        })
    });
    each.collect()
}

fn table(series: &[Vec<Point>]) -> std::io::Result<()> {
    let mut out = std::io::stderr().lock();
    writeln!(out, "| with | servers' processor time an entry | cause grew | cost grew |\n|---|---|---|---|")?;
    for points in series {
        for point in points {
            let (us, (cause, cost)) = (spread(&point.runs, COST), point.growth(&points[0]));
            let time = format!("{:.2} us ({:.2} to {:.2})", us.median, us.min, us.max);
            writeln!(out, "| {} {} | {time} | {cause} x | {cost:.2} x |", point.value, point.cause.names().1)?;
        }
    }
    Ok(())
}

/// One drawing for each cause, one above the other: each has its own horizontal axis.
fn plot(series: &[Vec<Point>]) -> String {
    const HEIGHT: usize = 346;
    let mut out = format!("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 900 {}\">\n", HEIGHT * series.len());
    for (at, points) in series.iter().enumerate() {
        let curve = |name: &str, colour, cost: &dyn Fn(&Point) -> f64| Curve {
            name: name.to_owned(),
            colour,
            is_dashed: colour == 0,
            points: points.iter().map(|point| (f64::from(point.value), cost(point))).collect(),
            ranges: Vec::new(),
        };
        let in_step = |point: &Point| points[0].cost() * point.growth(&points[0]).0;
        let curves = vec![curve("measured", 1, &Point::cost), curve("if it grew like its cause", 0, &in_step)];
        let panel = Panel { title: "servers' processor time per entry, us", is_logarithmic: true, curves };
        let drawing = curves::svg(points[0].cause.names().1, &[panel]);
        out.push_str(&drawing.replacen("<svg ", &format!("<svg y=\"{}\" height=\"{HEIGHT}\" ", at * HEIGHT), 1));
    }
    out + "</svg>\n"
}
