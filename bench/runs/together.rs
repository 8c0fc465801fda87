//! `together`: transfers within a shard and between shards, beside two-phase commit.
//!
//! **How.** Each kind of database gets a new cluster with the journal. The cases take turns, and a ratio is taken
//! within a round. Callers and replicas are in Python, so the build of this program does not affect the results.
//! **Invariant**: at the end, every account has the balance that the callers' results imply.
//! **Not here**: the cases, and that check (`bench/bindings/together.py`).

use std::path::Path;
use std::process::{Command, Stdio};

use ordain_keys::{Identity, read_cluster};
use serde::Deserialize;
use serde_json::{Map, json};

use super::bindings::ROOT;
use super::calls::install_python;
use super::journal::{self, scratch, still_writes};
use super::production::replica::databases_dir;
use crate::support::metrics::{Metrics, spreads};
use crate::support::{Args, Failure, Found};

/// The results of one case.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: String,
    /// Each has `sqlite_per_s` and `postgres_per_s`. With a baseline, it also has `two_phase_per_s` and
    /// `times_two_phase`.
    pub(super) rounds: Vec<Metrics>,
}

/// What the script prints for a case, with a rate for each round.
#[derive(Deserialize)]
struct Rates {
    name: String,
    per_s: Vec<f64>,
    /// Empty if the case has no baseline.
    two_phase_per_s: Vec<f64>,
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let python = tempfile::tempdir()?;
    install_python(python.path(), args.wheel.as_deref())?;
    let cases = measure(args, python.path(), args.rounds(1, 3))?;
    let cases = cases.iter().map(|case| json!({"name": case.name, "runs": spreads(&case.rounds)}));
    let metrics = Map::from_iter([("cases".to_owned(), cases.collect())]);
    Ok(Found { engine: "auto".to_owned(), waiting: "park", floor: json!("two-phase commit"), metrics })
}

/// Measures all cases on both databases, in the virtual environment `python`.
pub(super) fn measure(args: &Args, python: &Path, rounds: u32) -> Result<Vec<Case>, Failure> {
    let on_sqlite = measure_on("sqlite", args, python, rounds)?;
    let on_postgres = measure_on("postgres", args, python, rounds)?;
    Ok(on_sqlite.iter().zip(on_postgres).map(|(sqlite, postgres)| combine(sqlite, postgres)).collect())
}

fn measure_on(database: &str, args: &Args, python: &Path, rounds: u32) -> Result<Vec<Rates>, Failure> {
    let dir = scratch(&std::path::absolute(args.disk()?)?)?;
    let has_journal = true;
    let cluster = journal::start(dir.path(), has_journal, &[])?;
    // Replicas add their own cursors, which only this principal may do by default.
    let key = cluster.file("local.key");
    Identity::derive(&read_cluster(&key.with_file_name("cluster.key"))?, "local")?.create(&key)?;
    let turn_seconds = if args.quick { "0.2" } else { "1" };

    // If the script were killed with this program, it would leave PostgreSQL running.
    let mut script = Command::new(python.join("bin/python"));
    script.args(["-B", "bench/bindings/together.py", database, &cluster.server_list()]);
    script.arg(key).args([&rounds.to_string(), turn_seconds]);
    script.current_dir(ROOT).env("TMPDIR", databases_dir());
    // A replica that cannot speculate or share commits says why.
    let output = script.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("the cases on {database} have failed, as shown above").into());
    }
    still_writes(&cluster)?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn combine(sqlite: &Rates, postgres: Rates) -> Case {
    let mut rounds = Vec::new();
    for (round, (&sqlite_per_s, &postgres_per_s)) in sqlite.per_s.iter().zip(&postgres.per_s).enumerate() {
        let mut metrics = Metrics::from([("sqlite_per_s", sqlite_per_s), ("postgres_per_s", postgres_per_s)]);
        if let Some(&baseline) = postgres.two_phase_per_s.get(round) {
            metrics.insert("two_phase_per_s", baseline);
            metrics.insert("times_two_phase", postgres_per_s / baseline);
        }
        rounds.push(metrics);
    }
    Case { name: postgres.name, rounds }
}
