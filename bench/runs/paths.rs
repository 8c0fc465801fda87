//! `paths`: the same loads over io_uring, plain sockets and AF_XDP, on veth devices.
//!
//! **How.** Every round has every case on every path, each on a fresh cluster, and begins with the next path. Ratios are
//! taken within a round. A single server is one cable away from the generator. Three servers and their generator have a
//! router between them, which is the kernel on either path.
//! **Limits**: veth has no zero copy, and both ends of a cable run on the sender's processor.

use std::collections::BTreeMap;

use ordain::types::Span;
use ordain_engine::affinity::pin_and_prioritize;
use ordain_engine::net::Coalesce;
use ordain_engine::path::Path;
use ordain_workload::load::Phase;
use serde_json::{Map, json};

use crate::support::cluster::{self, Cluster};
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Metrics, Spread, count, spreads};
use crate::support::process::{self, Meter};
use crate::support::targets::{Target, Targets};
use crate::support::{Args, Failure, Found};
use ordain_support::hosts::Host;
use ordain_support::network_namespace::Links;

/// The paths of the servers and of the generator.
const PATHS: [(&str, Path, Path); 4] = [
    ("io_uring", Path::IoUring, Path::IoUring),
    ("af_xdp", Path::AfXdp, Path::AfXdp),
    ("af_xdp_ordinary_client", Path::AfXdp, Path::IoUring),
    ("plain", Path::Plain, Path::Plain),
];
/// With few enough in flight for every ring and buffer on the way.
const SINGLE: Shape = Shape { per_datagram: 1, offload: Coalesce::Off, sessions: 3, ..PLAIN };

#[derive(Clone, Copy, Debug)]
enum Load {
    /// 1,000 requests a second. If so, server and generator each spin on a processor.
    Light {
        spins: bool,
    },
    Closed(Shape),
    Idle,
}

const CASES: [(&str, u8, Load); 7] = [
    ("spinning", 1, Load::Light { spins: true }),
    ("parked", 1, Load::Light { spins: false }),
    ("single", 1, Load::Closed(SINGLE)),
    ("packed", 1, Load::Closed(Shape { sessions: 48, ..PLAIN })),
    ("single_3_servers", 3, Load::Closed(SINGLE)),
    ("packed_3_servers", 3, Load::Closed(Shape { sessions: 48, ..PLAIN })),
    ("idle_3_servers", 3, Load::Idle),
];

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let duration = Span::millis(if args.quick { 500 } else { 1_500 });
    let links = Links::make().map_err(|why| format!("it needs root, iproute2 and nftables: {why}"))?;
    let hosts = (1..=4).map(|n| Host::make(&links, n, 1)).collect::<Result<Vec<_>, _>>()?;
    let mut runs = BTreeMap::<_, BTreeMap<_, Vec<Metrics>>>::new();
    let mut engines = BTreeMap::new();
    for round in 0..usize::try_from(args.rounds(1, 7))? {
        for (case, servers, load) in CASES {
            for (name, theirs, ours) in PATHS.into_iter().cycle().skip(round).take(PATHS.len()) {
                let cluster = start(&hosts[..servers.into()], theirs, load)?;
                engines.insert(format!("{case}, {name}"), cluster.engine());
                let measure = || measure(&cluster, ours, load, duration).map_err(|failure| failure.to_string());
                let here =
                    || std::thread::scope(|scope| scope.spawn(measure).join()).unwrap_or(Err("it panicked".into()));
                let metrics = if servers == 1 { here() } else { hosts[3].within(measure) };
                runs.entry(case).or_default().entry(name).or_default().push(metrics?);
            }
        }
    }
    let ratio = |case: &str, path: &str, metric: &str| {
        let pairs = runs[case][path].iter().zip(&runs[case]["io_uring"]);
        Spread::of(pairs.map(|(run, base)| run[metric] / base[metric]))
    };
    let mut targets = Targets::default();
    targets.judge("spinning: median with af_xdp", ratio("spinning", "af_xdp", "latency_p50_us"), Target::Most(0.6));
    targets.judge("single: rate with af_xdp", ratio("single", "af_xdp", "ordered_per_s"), Target::Least(1.5));
    targets.judge("packed: rate with plain", ratio("packed", "plain", "ordered_per_s"), Target::Least(0.7));
    let ratios = CASES.map(|(case, _, load)| {
        let metric = match load {
            Load::Light { .. } => "latency_p50_us",
            Load::Closed(_) => "ordered_per_s",
            Load::Idle => "server_cores",
        };
        let by_path: Map<_, _> =
            PATHS[1..].iter().map(|(path, ..)| ((*path).into(), json!(ratio(case, path, metric)))).collect();
        (format!("{case}: {metric}"), json!(by_path))
    });
    let by_path =
        |runs: &BTreeMap<&str, Vec<Metrics>>| runs.iter().map(|(path, runs)| (*path, spreads(runs))).collect();
    let metrics = targets.beside([
        ("engines", json!(engines)),
        ("runs", runs.iter().map(|(case, runs)| -> (_, serde_json::Value) { (*case, by_path(runs)) }).collect()),
        ("against_io_uring", ratios.into_iter().collect()),
    ]);
    Ok(Found { engine: "see engines".to_owned(), waiting: "park, or spin", floor: json!("io_uring"), metrics })
}

fn start(hosts: &[Host], path: Path, load: Load) -> Result<Cluster, Failure> {
    let mut settings = vec![("engine.path", path.name())];
    settings.extend(match load {
        Load::Light { spins: true } => [("engine.waiting", "spin"), ("engine.map", "order+ingress@0")],
        Load::Closed(Shape { offload: Coalesce::Off, .. }) => [("engine.waiting", "park"), ("engine.offload", "off")],
        _ => [("engine.waiting", "park"), ("engine.offload", "both")],
    });
    cluster::start_on_hosts(hosts, &settings)
}

/// Runs the generator in the calling thread, which it may pin.
fn measure(cluster: &Cluster, path: Path, load: Load, duration: Span) -> Result<Metrics, Failure> {
    let mut metrics = match load {
        Load::Light { spins } => {
            let mut generator = load::generator(cluster, Shape { sessions: 1, path, ..PLAIN })?;
            if spins {
                let placed = pin_and_prioritize(Some(1), None);
                if !placed.is_granted() {
                    return Err(format!("the generator runs on {placed}").into());
                }
                generator.spin();
            }
            let phase = |duration| Phase { rate: 1_000.0, warmup: Span::default(), duration };
            load::run(&mut generator, phase(Span::new(duration.get() / 4)))?;
            load::measured(cluster, &mut generator, phase(duration))?
        }
        Load::Closed(shape) => load::closed(cluster, Shape { path, ..shape }, duration)?,
        Load::Idle => {
            let meter = Meter::start(cluster.pids());
            process::wait_for(duration, || false);
            Metrics::from([("server_cores", meter.used_us().1 * 1e3 / count(duration.get()))])
        }
    };
    let kept = ["latency_p50_us", "latency_p99_us", "ordered_per_s", "cpu_us", "retries", "server_cores"];
    metrics.retain(|name, _| kept.contains(name));
    Ok(metrics)
}
