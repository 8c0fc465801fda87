//! `data`: the highest rate with data and with a sender's order, the time from `send` to a subscriber and to the
//! outcome, and what idle subscribers cost.
//!
//! **How.** Every round has every case, each on a fresh cluster of three. Ratios are taken within a round.
//! **Not here**: the instructions that idle subscribers cost an entry (`budget`).

use std::thread;
use std::time::Duration;

use ordain::types::{LocalTime, Span};
use ordain::{Client, Connector, NodeId, Options, Outcomes, Position, Subscription, TxId};
use ordain_engine::clock;
use ordain_workload::load::{Arrival, Schedule};
use serde_json::{Map, json};

use crate::support::cluster::{Cluster, WAIT_MAX};
use crate::support::floor::Floor;
use crate::support::gauges::Gauges;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Metrics, Spread, count, percentile_us, spreads};
use crate::support::process::{self, Meter};
use crate::support::targets::{Target, Targets};
use crate::support::{Args, Failure, Found};

const SERVERS: u8 = 3;
/// Transactions a second of the light load.
const RATE: f64 = 1_000.0;
const BYTES: usize = 256;
const IDLE: u32 = 1_000;
const RATES: [(&str, Shape); 4] = [
    ("ordered_per_s", PLAIN),
    ("in_order_per_s", Shape { is_in_order: true, ..PLAIN }),
    ("ordered_256_per_s", Shape { data_bytes: BYTES, ..PLAIN }),
    ("ordered_1024_per_s", Shape { data_bytes: 1_024, ..PLAIN }),
];

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let duration = Span::millis(if args.quick { 800 } else { 2_000 });
    let mut floor = Floor::commit(SERVERS.into())?;
    let mut runs = Vec::new();
    let mut floors = Vec::new();
    let mut engine = String::new();
    for round in 0..usize::try_from(args.rounds(1, 5))? {
        floors.push(floor.open(RATE, Span::millis(500))?);
        let mut metrics = Metrics::new();
        for (name, shape) in RATES.into_iter().cycle().skip(round).take(RATES.len()) {
            metrics.insert(name, load::closed(&start()?, shape, duration)?["ordered_per_s"]);
        }
        let cluster = start()?;
        engine = cluster.engine();
        metrics.insert("answer_alone_p50_us", percentile_us(&send(&cluster, 3, duration, None)?, 50));
        metrics.extend(to_subscriber(&cluster, duration)?);
        metrics.insert("outcome_p50_us", percentile_us(&to_outcome(&cluster, duration)?, 50));
        metrics.insert("idle_subscribers_cores", idle_subscribers(&cluster)?);
        runs.push(metrics);
    }
    let ratio = |one: &str, other: &str| Spread::of(runs.iter().map(|run| run[one] / run[other]));
    let mut targets = Targets::default();
    targets.judge(
        "rate with 256 bytes, of that without",
        ratio("ordered_256_per_s", "ordered_per_s"),
        Target::Least(0.5),
    );
    targets.judge(
        "median to the subscriber, of an answer's",
        ratio("subscriber_p50_us", "answer_p50_us"),
        Target::Most(1.5),
    );
    targets.judge(
        "rate with a sender's order, of that without",
        ratio("in_order_per_s", "ordered_per_s"),
        Target::Least(0.9),
    );
    let alone = ratio("subscriber_p50_us", "answer_alone_p50_us");
    targets.judge("the same, of an answer's without a subscriber", alone, Target::Most(1.5));
    targets.judge("median to the outcome, of an answer's", ratio("outcome_p50_us", "answer_p50_us"), Target::Most(2.5));
    let metrics = Map::from_iter([
        ("runs".to_owned(), spreads(&runs)),
        ("missed".to_owned(), json!(targets.missed())),
        ("targets".to_owned(), targets.into_value()),
    ]);
    Ok(Found { engine, waiting: "park", floor: json!({"commit": spreads(&floors)}), metrics })
}

fn start() -> Result<Cluster, Failure> {
    Cluster::start(SERVERS, &[("engine.waiting", "park"), ("act.allowed", "all")])
}

fn transactions(duration: Span) -> usize {
    usize::try_from(duration.get() / 1_000_000).unwrap_or(0)
}

/// Sends at [`RATE`] to a participant and the next. The data begins with the time. Returns the times of the answers, or
/// of the outcomes, sorted.
fn send(
    cluster: &Cluster,
    participant: u32,
    duration: Span,
    mut outcomes: Option<Outcomes>,
) -> Result<Vec<Span>, Failure> {
    let mut client = Client::connect(cluster.addresses().clone(), Options::default())?;
    let mut due = Schedule::new(participant.into(), Arrival::Poisson, RATE, clock::monotonic());
    let ids = [participant, participant + 1].map(NodeId::new);
    let mut data = [0; BYTES];
    let mut took = Vec::new();
    for number in 0..transactions(duration) {
        thread::park_timeout(Duration::from_nanos(due.next().since(clock::monotonic()).get()));
        due.advance();
        let tx = u128::from(participant) << 64 | u128::try_from(number)?;
        let sent = clock::monotonic();
        data[..8].copy_from_slice(&sent.get().to_le_bytes());
        let place = client.send(TxId::new(tx.to_be_bytes()), &ids, &data)?;
        if let Some(outcomes) = &mut outcomes {
            outcomes.wait(&place.ticket(), ids[0], 0, WAIT_MAX)?;
        }
        took.push(clock::monotonic().since(sent));
    }
    took.sort_unstable();
    Ok(took)
}

fn to_subscriber(cluster: &Cluster, duration: Span) -> Result<Metrics, Failure> {
    let mut feed = Subscription::open(cluster.addresses().clone(), NodeId::new(1), Position::START)?;
    let mut receive = move || {
        let mut took = Vec::new();
        while took.len() < transactions(duration) {
            let batch = feed.next_batch(100, WAIT_MAX).map_err(|error| error.to_string())?;
            let sent = |data: &[u8]| LocalTime::new(data.first_chunk().map_or(0, |time| u64::from_le_bytes(*time)));
            took.extend(batch.iter().map(|transaction| clock::monotonic().since(sent(transaction.data))));
            if batch.is_empty() {
                return Err(format!("the subscriber got only {} transactions", took.len()));
            }
        }
        took.sort_unstable();
        Ok(took)
    };
    let (answers, received) = thread::scope(|scope| {
        let receiver = scope.spawn(&mut receive);
        (send(cluster, 1, duration, None), receiver.join())
    });
    let answers = answers?;
    let received = received.map_err(|_| "the subscriber panicked")??;
    Ok(Metrics::from([
        ("answer_p50_us", percentile_us(&answers, 50)),
        ("answer_p99_us", percentile_us(&answers, 99)),
        ("subscriber_p50_us", percentile_us(&received, 50)),
        ("subscriber_p99_us", percentile_us(&received, 99)),
    ]))
}

fn to_outcome(cluster: &Cluster, duration: Span) -> Result<Vec<Span>, Failure> {
    let connector = Connector::from(cluster.addresses().clone());
    let id = NodeId::new(5);
    let asker = connector.outcomes(None)?;
    let responder = connector.outcomes(Some(id))?.into_async()?;
    let mut feed = connector.subscribe(Some(id), Position::START.into())?;
    let mut respond = || {
        let batch = feed.next_batch(1, WAIT_MAX).ok()?;
        responder.give(&batch.iter().next()?.ticket(), 0, b"done").ok()
    };
    thread::scope(|scope| {
        // If it fails, so does the wait for its outcome.
        scope.spawn(|| (0..transactions(duration)).try_for_each(|_| respond()));
        send(cluster, id.get(), duration, Some(asker))
    })
}

/// The cores that the servers together spend on the renewals of [`IDLE`] subscribers, beyond being idle.
fn idle_subscribers(cluster: &Cluster) -> Result<f64, Failure> {
    let cores = |feeds: &mut [Subscription]| -> Result<f64, Failure> {
        let meter = Meter::start(cluster.pids());
        let begun = clock::monotonic();
        while clock::monotonic().since(begun) < Span::secs(2) {
            for feed in feeds.iter_mut() {
                feed.next_batch(1, Span::default())?;
            }
            thread::park_timeout(Duration::from_millis(5));
        }
        Ok(meter.used_us().1 * 1e3 / count(clock::monotonic().since(begun).get()))
    };
    let without = cores(&mut [])?;
    let open = |id| Subscription::open(cluster.addresses().clone(), NodeId::new(1_000 + id), Position::START);
    let mut feeds = (0..IDLE).map(open).collect::<Result<Vec<_>, _>>()?;
    cores(&mut feeds)?;
    let with = cores(&mut feeds)?;
    let gauges = Gauges::open(cluster)?;
    if !process::wait_for(Span::secs(1), || gauges.sum("followers") >= f64::from(IDLE)) {
        return Err(format!("the servers have only {} subscribers", gauges.sum("followers")).into());
    }
    Ok(with - without)
}
