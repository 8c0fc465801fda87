//! What the benchmarks share: command line, header, rounds, processes and the bare floor.
//!
//! **Why.** A result means nothing without its conditions, so every printed object states the commit, kernel, cores,
//! engine, waiting mode, and the results of bare sockets on the same host at the same time. Compared runs are
//! interleaved, so that a disturbance hits both sides. Each result is a median with its minimum and maximum.
//! **Invariants**: every process started ends with its owner, and with this program even if that is killed.
//! **Limits**: one machine. **Not here**: what each benchmark measures (`runs`).

pub(crate) mod calm;
pub(crate) mod cluster;
#[path = "../../tests/support/counted.rs"]
mod counted;
pub(crate) mod crowd;
pub(crate) mod curves;
mod duties;
pub(crate) mod floor;
pub(crate) mod gauges;
#[path = "../../tests/support/hosts.rs"]
pub(crate) mod hosts;
pub(crate) mod load;
pub(crate) mod metrics;
#[path = "../../tests/support/network_namespace.rs"]
pub(crate) mod network_namespace;
pub(crate) mod process;
pub(crate) mod settling;
#[path = "../../tests/support/stalls.rs"]
pub(crate) mod stalls;
pub(crate) mod targets;
pub(crate) mod throttle;
#[path = "../../tests/support/wan.rs"]
pub(crate) mod wan;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use clap::Parser;
use serde_json::{Map, Value, json};

use crate::runs;

static ORDAIN: OnceLock<PathBuf> = OnceLock::new();

/// The program that is measured.
pub(crate) fn ordain() -> &'static Path {
    ORDAIN.get().expect("`run` sets it first")
}

/// What one benchmark measures.
pub(crate) type Measure = fn(&Args) -> Result<Found, Failure>;

/// Anything that ends a benchmark.
pub(crate) type Failure = Box<dyn std::error::Error>;

/// The arguments of every benchmark. The only output is a JSON object, on one line or indented.
#[derive(Clone, Debug, Parser)]
#[command(about = "Prints one JSON object", bin_name = "cargo bench -p ordain-bench -- NAME", no_binary_name = true)]
pub(crate) struct Args {
    /// One line, for programs; otherwise indented, for people
    #[arg(long)]
    pub(crate) json: bool,
    /// Fewer and shorter rounds: ends within 40 s (networks: two minutes)
    #[arg(long)]
    pub(crate) quick: bool,
    /// The `ordain` that is measured [default: the one linked into this program]
    #[arg(long, value_name = "FILE")]
    ordain: Option<PathBuf>,
    /// Rounds of everything that is interleaved
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rounds: Option<u32>,
    /// Write the plot here (growth, overload)
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) plot: Option<PathBuf>,
    /// Requests a second (crash)
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u32).range(10..=1_000_000))]
    pub(crate) rate: Option<u32>,
    /// Cut a server off for this long instead, and time its return as a member; needs root and nftables (crash)
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=600))]
    pub(crate) cut: Option<u32>,
    /// Measure these parts alone (overload) [default: all]
    #[arg(long, value_name = "PART,..", value_enum, value_delimiter = ',')]
    pub(crate) parts: Vec<runs::overload::Part>,
    /// Measure these parts alone (networks) [default: all]
    #[arg(long, value_name = "PART,..", value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<runs::networks::Part>,
    /// Append each round's metrics to this file, to split a long run into pieces (overload)
    #[arg(long, value_name = "FILE")]
    pub(crate) samples: Option<PathBuf>,
    /// An older `ordain`, which is measured in the same rounds (journal, light, networks, overload, peers, saturation)
    #[arg(long, value_name = "FILE")]
    pub(crate) before: Option<PathBuf>,
    /// The program of the benchmark `stages` of an older commit, whose instructions are compared (overload, stages)
    #[arg(long, value_name = "FILE")]
    pub(crate) before_stages: Option<PathBuf>,
    /// A directory on the disk that is measured (journal) [default: that of this program, under target/]
    #[arg(long, value_name = "DIR")]
    pub(crate) disk: Option<PathBuf>,
    /// Records that a restarted server reads (journal)
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: u64,
    /// Added by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

impl Args {
    /// Ends the process if the arguments are wrong, or ask for help.
    pub(crate) fn read(arguments: &[String]) -> Self {
        Self::parse_from(arguments)
    }

    /// The number of rounds: as requested, or else the default for a quick or a full run.
    pub(crate) fn rounds(&self, quick: u32, full: u32) -> u32 {
        self.rounds.unwrap_or(if self.quick { quick } else { full })
    }

    /// Whether the run must end within the time that `--quick` promises.
    pub(crate) fn is_in_haste(&self) -> bool {
        self.quick && self.rounds.is_none()
    }
}

/// What a benchmark found.
pub(crate) struct Found {
    /// How datagrams were moved.
    pub(crate) engine: String,
    /// How processes waited.
    pub(crate) waiting: &'static str,
    /// What bare sockets did in the same run.
    pub(crate) floor: Value,
    /// Its own results, by name.
    pub(crate) metrics: Map<String, Value>,
}

/// Runs a benchmark, and prints its object.
pub(crate) fn run(bench: &str, measure: Measure, args: &Args) -> Result<(), Failure> {
    // `cargo bench` starts in `bench/`, where a user's relative paths would not lead where they seem to.
    if args.bench {
        std::env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))?;
    }
    let program = args.ordain.clone().map_or_else(std::env::current_exe, Ok)?;
    let program = program.canonicalize().map_err(|error| format!("--ordain {}: {error}", program.display()))?;
    ORDAIN.get_or_init(|| program);
    let machine = process::Machine::now();
    let found = measure(args)?;
    let mut object = json!({
        "schema": 1,
        "bench": bench,
        "quick": args.quick,
        "commit": output_of("git", &["describe", "--always", "--dirty", "--abbrev=40"]),
        "ordain": args.ordain,
        "kernel": output_of("uname", &["-r"]),
        "processor": processor(),
        "cores": std::thread::available_parallelism().map_or(0, std::num::NonZero::get),
        "date": output_of("date", &["-u", "+%Y-%m-%dT%H:%M:%SZ"]),
        "neighbours_cores": machine.others().map(metrics::round),
        "stolen_cores": machine.stolen().map(metrics::round),
        "engine": found.engine,
        "waiting": found.waiting,
        "floor": found.floor,
    });
    if let Some(object) = object.as_object_mut() {
        object.extend(found.metrics);
    }
    let text = if args.json { object.to_string() } else { format!("{object:#}") };
    writeln!(io::stdout().lock(), "{text}")?;
    Ok(())
}

/// What a program prints, trimmed; empty if it cannot be run.
pub(crate) fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    output.map_or_else(|_| String::new(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn processor() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    model.map_or_else(String::new, |(_, model)| model.to_owned())
}
