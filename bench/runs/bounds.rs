//! `bounds`: every bound on a rate, a delay or processor time that a change must keep. It fails if one is missed.
//!
//! **Why here.** Tests run beside other work, so they judge only counts and order. This needs the host to itself.
//! **Why a baseline.** Each bound is measured in turns with the same work without its disturbance, or with a trivial
//! program. Its limit follows from that baseline, so a slower host gets a wider one. Both sides are medians.
//! **Limits**: one host; needs root, for a network of its own. **Not here**: the rows and their verdicts (`table`).

mod commands;
mod distance;
mod faults;
mod floods;
mod rest;
mod services;
mod table;

use std::io::{self, Write as _};
use std::time::Duration;

use ordain::Span;
use ordain_os::clock;
use serde_json::{Map, Value};

use self::table::Limit::LeastTimes;
use self::table::Table;
use crate::support::cluster::{self};
use crate::support::metrics::ms;
use crate::support::rig::{Report, Rig};
use crate::support::{self, Args, Failure, Found};
use ordain_support::network_namespace::Links;
use ordain_support::wan::Wan;

/// Measures some bounds in a network of its own, for so many rounds.
type Case = fn(&Wan, u32, &mut Table) -> Result<(), Failure>;

const CASES: [(&str, Case); 19] = [
    ("idle", rest::idle),
    ("epochs", rest::epochs),
    ("watchdog", rest::watchdog),
    ("stop", rest::stop),
    ("emulator", distance::emulator),
    ("round_trips", distance::round_trips),
    ("far_server", distance::far_server),
    ("stutter", distance::stutter),
    ("garbage", floods::garbage),
    ("dry_buffers", floods::dry_buffers),
    ("principals", floods::principals),
    ("overload", floods::overload),
    ("saturation", floods::saturation),
    ("faults", faults::under_load),
    ("back_off", faults::back_off),
    ("demo", commands::demo),
    ("search", commands::search),
    ("histories", commands::histories),
    ("declines", services::declines),
];

/// A failure timeout so long that no stall changes the configuration.
const STEADY: (&str, &str) = ("insurance.fixed_d", "2s");

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    if let Some(unknown) = args.cases.iter().find(|asked| CASES.iter().all(|(name, _)| name != asked)) {
        return Err(format!("there is no case `{unknown}`, only {}", CASES.map(|(name, _)| name).join(", ")).into());
    }
    let rounds = args.rounds(1, 3);
    let mut results = Map::new();
    let mut missed = Vec::new();
    writeln!(io::stderr(), "{}", table::head())?;
    for (name, case) in CASES {
        if !args.cases.is_empty() && !args.cases.iter().any(|asked| asked == name) {
            continue;
        }
        let mut table = Table::default();
        // A namespace takes only one emulated network.
        let measured = support::apart(|| case(&Wan::make(&Links::make()?, 1)?, rounds, &mut table));
        for row in table.rows() {
            writeln!(io::stderr(), "{}", row.line(name))?;
        }
        // The other cases still run, so that one run shows all that is wrong.
        if let Err(failure) = &measured {
            writeln!(io::stderr(), "{name:12}MISSED: {failure}")?;
        }
        if measured.is_err() || !table.is_met() {
            missed.push(name);
        }
        results.insert(name.to_owned(), table.into_value());
    }
    if !missed.is_empty() {
        return Err(format!("bounds were missed in: {}", missed.join(", ")).into());
    }
    Ok(Found { engine: "uring".to_owned(), waiting: "park", floor: Value::Null, metrics: results })
}

/// The settings of all servers here, plus `more`.
fn settings<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    [&[("engine.waiting", "park"), ("ledger.profile", "laptop")], more].concat()
}

/// Three servers, each on its own host of the emulated network.
fn start<'a>(wan: &'a Wan, more: &[(&str, &str)]) -> Result<Rig<'a>, Failure> {
    Rig::of(wan, cluster::start_on(wan, support::ordain(), &settings(more))?)
}

/// Runs a short load with these further flags, and returns its report.
fn brief_load(rig: &Rig<'_>, flags: &str) -> Result<Report, Failure> {
    rig.load("brief", &format!("--warmup 100ms --duration 500ms {flags}"))?.report()
}

/// Judges the share that was ordered of a load without a disturbance. Other rows take it as their baseline, so it would
/// hide damage that lasts from one round into the next.
fn add_calm(table: &mut Table, load: &str, share: f64) {
    table.add(&format!("{load}, undisturbed: share ordered"), LeastTimes(0.95), 1.0, share);
}

/// How long `work` takes, in milliseconds.
fn ms_of(work: impl FnOnce() -> Result<(), Failure>) -> Result<f64, Failure> {
    let begun = clock::monotonic();
    work()?;
    Ok(ms(clock::monotonic().since(begun)))
}

/// Lets this much time pass.
fn pause(long: Span) {
    let until = clock::monotonic().plus(long);
    while clock::monotonic() < until {
        std::thread::park_timeout(Duration::from_nanos(until.since(clock::monotonic()).get()));
    }
}
