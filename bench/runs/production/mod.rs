//! `production`: what a transaction costs where it counts. Three servers of `init --production` encrypt and keep a
//! journal, each transaction has 256 bytes of data, and the clients are the workloads of `ordain load`.
//!
//! **Why turns.** A shared host drifts by a quarter within seconds. So the clusters of two builds both stay up and take
//! turns of half a second, which compares them to a few percent.
//! **Why sums.** Only some turns have a checkpoint, so a median would leave those out.
//! **Limits**: one host has all processes, and the three journals share a disk.
//! **Also here**, for `figures`: calls through a database (`replica`), the plot of percentiles (`timeline`), and
//! loads beyond the capacity (`overload`).
//! The benchmarks `failover`, `long_data`, `standby` and `paths` (through `on_hosts`) have the same servers.

pub(crate) mod client;
pub(super) mod jetstream;
pub(crate) mod long_data;
pub(super) mod on_hosts;
pub(super) mod overload;
pub(super) mod replica;
mod side;
pub(super) mod site;
pub(crate) mod standby;
pub(super) mod timeline;

use std::fmt::Write as _;
use std::path::Path;

use ordain::Span;
use serde_json::{Map, Value, json};

use self::jetstream::JetStream;
use self::side::{Build, Side, Turn};
use super::journal::file_system;
use crate::runs::journal::still_writes;
use crate::support::metrics::{Metrics, Spread, count, round};
use crate::support::{Args, Failure, Found, VERDICT};

const TURN_MS: u64 = 500;
const TMPFS: &str = "/dev/shm";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// The program of [`client`], in this mode.
    Workload(&'static str),
    /// The command `ordain load`, in an open loop and without a workload.
    Load,
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    clients: Clients,
    /// Otherwise there is no data, no encryption and no journal.
    is_production: bool,
    is_on_disk: bool,
    /// Each role has a thread of its own, as on a host with many processors.
    is_apart: bool,
}

const SUBSCRIBERS: Case = Case {
    name: "subscribers",
    clients: Clients::Workload("subscribers"),
    is_production: true,
    is_on_disk: false,
    is_apart: false,
};
const CALLS: Case = Case { name: "calls", clients: Clients::Workload("calls"), ..SUBSCRIBERS };
const SENDS: Case = Case { name: "sends", clients: Clients::Workload("sends"), ..SUBSCRIBERS };
const LIGHT: Case = Case { name: "light", clients: Clients::Workload("light"), ..SUBSCRIBERS };
const CASES: [Case; 9] = [
    SUBSCRIBERS,
    Case { name: "subscribers_on_disk", is_on_disk: true, ..SUBSCRIBERS },
    CALLS,
    Case { name: "calls_on_disk", is_on_disk: true, ..CALLS },
    SENDS,
    Case { name: "load", clients: Clients::Load, ..SUBSCRIBERS },
    Case { name: "order_thread", is_apart: true, ..SUBSCRIBERS },
    Case { name: "bare", clients: Clients::Load, is_production: false, ..SUBSCRIBERS },
    LIGHT,
];

impl Case {
    /// Its `engine.map`, unless that is the default.
    fn map(self) -> Option<&'static str> {
        self.is_apart.then_some("order|ingress|egress")
    }

    /// The figures of some turns. The first is the one by which builds are compared.
    fn figures(self, turns: &[Turn]) -> Vec<(&'static str, f64)> {
        let sum = |of: &dyn Fn(&Turn) -> f64| turns.iter().map(of).sum::<f64>();
        let each = |of: &dyn Fn(&Turn) -> f64| sum(of) / sum(&|turn| turn.transactions);
        if self.name == LIGHT.name {
            let median = |at: usize| Spread::of(turns.iter().map(|turn| turn.latency[at] / 1e3)).median;
            return vec![("answer_p50_us", median(0)), ("subscriber_p50_us", median(1))];
        }
        let busiest = (0..3).map(|at| each(&|turn| turn.order[at])).fold(0.0, f64::max);
        let order = [("order_ns", each(&|turn| turn.order.iter().sum::<f64>() / 3.0)), ("busiest_order_ns", busiest)];
        let all = [
            ("cpu_ns", each(&|turn| turn.servers + turn.clients)),
            ("server_cpu_ns", each(&|turn| turn.servers)),
            ("per_s", 1e9 / each(&|turn| turn.took)),
            ("written_bytes", each(&|turn| turn.written / 3.0)),
        ];
        order.into_iter().filter(|_| self.is_apart).chain(all.into_iter().filter(|(_, value)| *value > 0.0)).collect()
    }

    /// Twice the standard error of the first figure's ratio, as a share of it.
    fn error(self, today: &[Turn], other: &[Turn]) -> f64 {
        let ratio = |(a, b): (&Turn, &Turn)| (self.figures(&[*a])[0].1 / self.figures(&[*b])[0].1).ln();
        let ratios: Vec<_> = today.iter().zip(other).map(ratio).collect();
        let n = count(today.len() as u64);
        let mean = ratios.iter().sum::<f64>() / n;
        2.0 * (ratios.iter().map(|ratio| (ratio - mean).powi(2)).sum::<f64>() / (n - 1.0) / n).sqrt()
    }

    /// Returns the turns of today's build, of the other, and of JetStream.
    fn play(self, builds: &[Build], args: &Args) -> Result<[Vec<Turn>; 3], Failure> {
        let journals = if self.is_on_disk { args.disk()? } else { TMPFS.into() };
        let mut sides =
            builds.iter().map(|build| Side::start(build, self, &journals)).collect::<Result<Vec<_>, _>>()?;
        let has_peer = self.name == SENDS.name && jetstream::version().is_some();
        let mut peer = has_peer.then(|| JetStream::start(Path::new(TMPFS))).transpose()?;
        let mut turns: [Vec<Turn>; 3] = Default::default();
        for round in 0..usize::try_from(args.rounds(2, 30))? {
            for at in (0..builds.len()).cycle().skip(round).take(builds.len()) {
                turns[at].push(sides[at].turn(TURN_MS)?);
            }
            turns[2].extend(peer.as_mut().map(|peer| peer.turn(TURN_MS)).transpose()?);
        }
        Ok(turns)
    }
}

/// Runs the clients in this mode on one cluster on the disk. Returns the figures of each stretch after the first, which
/// fills the ledgers and the archives.
pub(super) fn sustained(mode: &'static str, disk: &Path, stretch: Span, rounds: u32) -> Result<Vec<Metrics>, Failure> {
    let case = Case { name: mode, clients: Clients::Workload(mode), is_on_disk: true, ..SUBSCRIBERS };
    let build = Build::today()?;
    let mut side = Side::start(&build, case, disk)?;
    let millis = stretch.get() / 1_000_000;
    if mode != LIGHT.name {
        side.turn(millis)?;
    }
    let runs = (0..rounds).map(|_| Ok(case.figures(&[side.turn(millis)?]).into_iter().collect())).collect();
    still_writes(&side.site.cluster).and(runs)
}

fn object(figures: impl IntoIterator<Item = (&'static str, f64)>) -> Value {
    figures.into_iter().map(|(name, value)| (name, round(value))).collect()
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    if let Some(unknown) = args.cases.iter().find(|name| CASES.iter().all(|case| case.name != *name)) {
        return Err(
            format!("there is no case `{unknown}`; there are {}", CASES.map(|case| case.name).join(", ")).into()
        );
    }
    let other =
        args.against.as_deref().map(Build::of_checkout).or_else(|| args.before.as_deref().map(Build::with_program));
    let builds = [Build::today()].into_iter().chain(other).collect::<Result<Vec<_>, _>>()?;
    let mut metrics = Map::new();
    let mut verdict = String::new();
    for case in CASES.into_iter().filter(|case| args.cases.is_empty() || args.cases.iter().any(|it| it == case.name)) {
        let [today, other, peer] = case.play(&builds, args)?;
        let figures = case.figures(&today);
        let mut found = Map::new();
        let shown = figures.iter().map(|(name, value)| format!("{name} {}", round(*value))).collect::<Vec<_>>();
        write!(verdict, "{:20} {}", case.name, shown.join(", "))?;
        if !other.is_empty() {
            let others = case.figures(&other);
            let ratios: Vec<_> = figures.iter().zip(&others).map(|((name, a), (_, b))| (*name, a / b)).collect();
            let first = ratios[0].1;
            let error = ratios[0].1 * case.error(&today, &other);
            write!(verdict, "; {first:.2} of the other build's {}, give or take {error:.2}", ratios[0].0)?;
            found.extend([("other".to_owned(), object(others)), ("today_to_other".to_owned(), object(ratios))]);
        }
        if !peer.is_empty() {
            found.insert("jetstream".to_owned(), object(case.figures(&peer)));
            write!(verdict, "\n{:20} {}", "JetStream", found["jetstream"])?;
        }
        found.insert("today".to_owned(), object(figures));
        metrics.insert(case.name.to_owned(), found.into());
        verdict.push('\n');
    }
    let version = jetstream::version().unwrap_or_else(|| "not measured: apt-get install nats-server".to_owned());
    let about = [("disk", file_system(&args.disk()?)), ("nats", json!(version)), (VERDICT, json!(verdict.trim_end()))];
    metrics.extend(about.map(|(name, value)| (name.to_owned(), value)));
    Ok(Found { engine: "auto".to_owned(), waiting: "park", floor: json!({}), metrics })
}
