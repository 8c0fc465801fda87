//! The command line of the benchmarks.

use std::io;
use std::path::PathBuf;

use clap::Parser;

/// The arguments of every benchmark. The only output is a JSON object, on one line or indented.
#[derive(Clone, Debug, Parser)]
#[command(about = "Prints one JSON object", bin_name = "cargo bench -p ordain-bench -- NAME", no_binary_name = true)]
pub(crate) struct Args {
    /// One line, for programs; otherwise indented, for people
    #[arg(long)]
    pub(crate) json: bool,
    /// Fewer and shorter rounds: ends within 40 s (networks, tail: two minutes; figures: five)
    #[arg(long)]
    pub(crate) quick: bool,
    /// The `ordain` that is measured [default: target/dist/ordain]
    #[arg(long, value_name = "FILE")]
    pub(crate) ordain: Option<PathBuf>,
    /// Rounds of everything that is interleaved
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rounds: Option<u32>,
    /// Write the plot here (case2, crossing)
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) plot: Option<PathBuf>,
    /// Requests a second (crash, tail)
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u32).range(10..=1_000_000))]
    pub(crate) rate: Option<u32>,
    /// Cut a server off for this long instead, and time its return as a member; needs root and nftables (crash)
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=600))]
    pub(crate) cut: Option<u32>,
    /// Measure these parts alone (overload) [default: all]
    #[arg(long, value_name = "PART,..", value_enum, value_delimiter = ',')]
    pub(crate) parts: Vec<OverloadPart>,
    /// Measure these parts alone (networks) [default: all]
    #[arg(long, value_name = "PART,..", value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<NetworksPart>,
    /// Append each round's metrics to this file, to split a long run into pieces (overload)
    #[arg(long, value_name = "FILE")]
    pub(crate) samples: Option<PathBuf>,
    /// An older `ordain`, measured in the same rounds (cost, journal, light, networks, overload, peers, production,
    /// saturation)
    #[arg(long, value_name = "FILE")]
    pub(crate) before: Option<PathBuf>,
    /// A checkout of another commit, whose `ordain` and library are built and measured in turns with today's (production)
    #[arg(long, value_name = "DIR", conflicts_with = "before")]
    pub(crate) against: Option<PathBuf>,
    /// Measure these cases or sections alone (production, figures) [default: all]
    #[arg(long, value_name = "CASE,..", value_delimiter = ',')]
    pub(crate) cases: Vec<String>,
    /// The program of the benchmark `stages` of an older commit, whose instructions are compared (overload, stages)
    #[arg(long, value_name = "FILE")]
    pub(crate) before_stages: Option<PathBuf>,
    /// A directory on the disk that is measured (figures, journal, production, tail) [default: that of this program, under target/]
    #[arg(long, value_name = "DIR")]
    disk: Option<PathBuf>,
    /// Records that a restarted server reads (journal), or that a ledger has (recovery, tail)
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: u64,
}

impl Args {
    /// Where journals go. The temporary directory is often in memory.
    pub(crate) fn disk(&self) -> io::Result<PathBuf> {
        self.disk.clone().map_or_else(|| Ok(std::env::current_exe()?.with_file_name("")), Ok)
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

/// The parts of `overload` that can be measured separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OverloadPart {
    /// From half the servers' capacity to ten times their capacity
    Sweep,
    /// The sweep without flow control
    Off,
    /// A load that jumps up, and down again
    Step,
    /// A hundred principals
    Principals,
    /// One server slows down
    SlowServer,
    /// Against `--before`, below saturation
    Cost,
}

/// The parts of `networks` that can be measured separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum NetworksPart {
    /// Round trips of 1 to 200 ms between the servers
    Distance,
    /// One server is far away, or often stopped
    SlowServer,
    /// A rejoin and a reader under loss
    Loss,
    /// A modest principal beside one with large answers
    Cost,
}
