//! `calls`: what waiting for a result costs, beside sending the same transactions.
//!
//! **How.** One replica of a service runs throughout, on a thread of this process, so sends and calls differ only in
//! their results. It commits to memory: a store's own time would hide the rest. A transaction has 16 bytes, and so has
//! its result. `many` keeps 4,096 in flight; `one` waits for each. Ratios are taken within a round.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use ordain::{
    Ask, Bookmark, Client, Commit, Connector, CursorId, Kept, NodeId, Options, OrderNo, Record, Span, Store,
    StoreError, StoredId, TxId,
};
use ordain_keys::{Identity, read_cluster};
use ordain_os::clock;
use serde_json::{Value, json};

use super::bindings::{ROOT, output};
use crate::support::cluster::{self, Cluster};
use crate::support::metrics::{Metrics, Spread, count, percentile_us, spreads};
use crate::support::targets::{Target, Targets};
use crate::support::{Args, Failure, Found, process};

const SERVICE: [NodeId; 1] = [NodeId::new(7)];
const DATA: [u8; 16] = [0; 16];
/// Installs the package `$2` in `$1`.
/// A build has the packages' profile, and shares the target directory of the bindings' checks and their version of
/// psycopg.
const BUILD: &str = r#"set -e
python3 -m venv "$1"
export CARGO_TARGET_DIR="$PWD/target/bindings" MATURIN_PEP517_ARGS="--profile dist"
"$1/bin/pip" install --quiet "$2" "$(grep '^psycopg\[' src/bindings/python/tests/requirements.txt)"
"#;
/// Each measurement's name, and its load.
const LOADS: [(&str, Load); 4] = [
    ("send_p50_us", Load { is_call: false, is_many: false }),
    ("call_p50_us", Load { is_call: true, is_many: false }),
    ("sends_per_s", Load { is_call: false, is_many: true }),
    ("calls_per_s", Load { is_call: true, is_many: true }),
];

#[derive(Clone, Copy)]
struct Load {
    /// The sender waits for results, and not only for places.
    is_call: bool,
    /// It keeps many transactions in flight.
    is_many: bool,
}

/// The responder's memory holds more results than are ever in flight here.
pub(super) struct Memory;

impl Store for Memory {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        Ok(Bookmark::START)
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        Ok(String::new())
    }

    fn find_ids(&mut self, _: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        Ok(Vec::new())
    }

    fn check(&mut self) -> Result<(), ordain::Failure> {
        Ok(())
    }

    fn keep(&mut self) -> Result<Kept, ordain::Failure> {
        Ok(Kept::Shared)
    }

    fn roll_back(&mut self, count: usize) -> Result<usize, StoreError> {
        Ok(count)
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn commit(&mut self, _: &Commit<'_>) -> Result<(), StoreError> {
        Ok(())
    }

    fn find(&mut self, _: OrderNo) -> Result<Option<Record>, StoreError> {
        Ok(None)
    }
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let python = tempfile::tempdir()?;
    let duration = Span::millis(if args.quick { 1_000 } else { 3_000 });
    install_python(python.path(), args.wheel.as_deref())?;
    let mut runs = BTreeMap::<&str, Vec<Metrics>>::new();
    let mut engine = String::new();
    for round in 0..usize::try_from(args.rounds(1, 5))? {
        for language in ["rust", "python"] {
            let mut metrics = Metrics::new();
            for (name, load) in LOADS.into_iter().cycle().skip(round).take(LOADS.len()) {
                let cluster = cluster::start(3, &[("engine.waiting", "park")])?;
                engine = cluster.engine();
                let measure = || match language {
                    "rust" => in_rust(&cluster, load, duration),
                    _ => in_python(&cluster, python.path(), load, duration),
                };
                metrics.insert(name, with_replica(&cluster, measure)?);
            }
            runs.entry(language).or_default().push(metrics);
        }
    }
    let mut targets = Targets::default();
    for (language, runs) in &runs {
        let ratio = |calls: &str, sends: &str| Spread::of(runs.iter().map(|run| run[calls] / run[sends]));
        targets.judge(format!("{language}: rate, of sends"), ratio("calls_per_s", "sends_per_s"), Target::Least(0.5));
        targets.judge(
            format!("{language}: median, of a send's"),
            ratio("call_p50_us", "send_p50_us"),
            Target::Most(1.5),
        );
    }
    let metrics = targets.beside([("runs", runs.iter().map(|(language, runs)| (*language, spreads(runs))).collect())]);
    Ok(Found { engine, waiting: "park", floor: json!("sends"), metrics })
}

/// Makes a virtual environment with the Python package and psycopg in `dir`. Without a wheel, it builds the package.
pub(super) fn install_python(dir: &Path, wheel: Option<&Path>) -> Result<(), Failure> {
    let package = match wheel {
        Some(wheel) => wheel.canonicalize().map_err(|error| format!("--wheel {}: {error}", wheel.display()))?,
        None => "src/bindings/python".into(),
    };
    output(Command::new("sh").args(["-c", BUILD, "sh"]).arg(dir).arg(package).current_dir(ROOT)).map(drop)
}

/// The rate of calls from Python, or their median one at a time, on a fresh cluster after a warm-up.
pub(super) fn sustained(python: &Path, is_many: bool, duration: Span) -> Result<f64, Failure> {
    let cluster = cluster::start(3, &[("engine.waiting", "park")])?;
    let call = |duration| in_python(&cluster, python, Load { is_call: true, is_many }, duration);
    with_replica(&cluster, || call(Span::new(duration.get() / 4)).and_then(|_| call(duration)))
}

fn with_replica(cluster: &Cluster, measure: impl FnOnce() -> Result<f64, Failure>) -> Result<f64, Failure> {
    let cursor = CursorId::new(Some(SERVICE[0]), "bench")?;
    let mut service = Connector::from(cluster.addresses()).service(cursor, Memory)?;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let replica = scope.spawn(|| {
            // Relaxed: only a flag.
            while !is_done.load(Ordering::Relaxed) {
                service.poll(Span::millis(20), |_, call| Ok(call.data.to_vec())).map_err(|error| error.to_string())?;
            }
            Ok::<_, String>(())
        });
        let measured = measure();
        is_done.store(true, Ordering::Relaxed);
        replica.join().map_err(|_| "the replica has panicked")??;
        measured
    })
}

fn in_python(cluster: &Cluster, python: &Path, load: Load, duration: Span) -> Result<f64, Failure> {
    let key = cluster.file("bench.key");
    if !key.exists() {
        Identity::derive(&read_cluster(&key.with_file_name("cluster.key"))?, "bench")?.create(&key)?;
    }
    let mut command = process::command(python.join("bin/python"));
    command.args(["bench/bindings/bench.py", if load.is_many { "many" } else { "one" }]).current_dir(ROOT);
    command.arg((count(duration.get()) / 1e9).to_string()).arg(if load.is_call { "call" } else { "send" });
    let found: Value =
        serde_json::from_slice(&output(command.env("ORDAIN_SERVERS", cluster.server_list()).env("ORDAIN_KEY", &key))?)?;
    Ok(found[if load.is_many { "per_s" } else { "p50_us" }]
        .as_f64()
        .ok_or_else(|| format!("python printed {found}"))?)
}

fn in_rust(cluster: &Cluster, load: Load, duration: Span) -> Result<f64, Failure> {
    let options = Options { in_flight_max: if load.is_many { 4_096 } else { 1 }, ..Options::default() };
    let mut client = Client::connect(cluster.addresses(), options)?;
    let first = TxId::random()?.bytes();
    let submit = if load.is_call { Client::try_call } else { Client::try_send };
    let begun = clock::monotonic();
    let mut number = 0_u128;
    let mut done = 0;
    let mut times = Vec::new();
    while clock::monotonic().since(begun) < duration {
        loop {
            let tx = TxId::new((u128::from_le_bytes(first) ^ number).to_le_bytes());
            let submitted = submit(&mut client, &Ask { tx, participants: &SERVICE, depth: 0, user: 0 }, &DATA);
            if submitted.is_err() {
                break;
            }
            number += 1;
        }
        client.poll(Span::millis(100))?;
        while let Some(sent) = client.next_sent() {
            if !load.is_many {
                times.push(sent.ended.since(sent.submitted));
            }
            done += u64::from(sent.into_result().is_ok());
        }
    }
    times.sort_unstable();
    Ok(if load.is_many {
        count(done) * 1e9 / count(clock::monotonic().since(begun).get())
    } else {
        percentile_us(&times, 50)
    })
}
