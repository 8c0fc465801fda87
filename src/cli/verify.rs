//! `ordain verify`: do these traces, taken together, keep the contract?
//!
//! **Not here**: what is checked and why ([`crate::client::verify`]).

use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;

use super::target::number;
use super::{Error, Status, out};
use crate::client::trace;
use crate::client::verify::{Kind, Options, Report, SHOWN_MAX, Trace, check};
use crate::types::{Instance, OrderNo};

const EXAMPLES: &str = "Examples:
  ordain verify run.trace
  ordain verify --from 1 first.trace second.trace

All traces of one time belong together: a number that only another trace has is missing here. Numbers before the \
smallest one seen are taken for earlier runs, unless --from says where the traces begin. Exit status 1: contradictions, or nothing that was ordered.";

/// What `ordain verify` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Traces written by `ordain load --trace`, `ordain demo --trace` or `ordain order --json`
    #[arg(value_name = "TRACE", required = true)]
    traces: Vec<PathBuf>,
    /// The order number the traces begin at
    #[arg(long, value_name = "ORDER", value_parser = |text: &str| number(text, 1..=u64::MAX))]
    from: Option<u64>,
    /// The traces were taken on different hosts: compare times only within each
    #[arg(long)]
    clock_per_trace: bool,
    /// Records the servers retain (`ledger.retain_entries`): histories may end where the next step is older
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=u64::MAX))]
    retained: Option<u64>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Reads the traces, judges them, prints what contradicts.
///
/// # Errors
/// If a trace cannot be read, or writing to stdout fails.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let whole: Vec<PathBuf> = args.traces.iter().filter_map(|path| path.canonicalize().ok()).collect();
    if let Some(at) = (1..whole.len()).find(|at| whole[..*at].contains(&whole[*at])) {
        let path = whole[at].display();
        return Err(Error::usage(format!("{path}: given twice; each trace counts once")));
    }
    let mut traces = Vec::new();
    for path in &args.traces {
        traces.push(Trace::open(path)?);
    }
    let options =
        Options { from: args.from.map(OrderNo::new), clock_per_trace: args.clock_per_trace, retained: args.retained };
    let report = check(&traces, options)?;
    report
        .cut
        .iter()
        .for_each(|trace| out::note(format_args!("ordain: {trace}: the last line is cut short, and left out")));
    if args.json {
        out::line(json(&report))?;
    } else {
        out::text(text(&report))?;
    }
    Ok(if is_proved(&report) { Status::Done } else { Status::No }.into())
}

/// An unreadable trace is a usage or permission error.
impl From<trace::ReadError> for Error {
    fn from(error: trace::ReadError) -> Self {
        match &error {
            trace::ReadError::File { path, source } => Self::file("TRACE", path, source),
            _ => Self::usage(error),
        }
    }
}

/// Whether the traces have no contradiction and at least one ordered request.
fn is_proved(report: &Report) -> bool {
    report.verified() && report.ordered > 0
}

#[derive(Serialize)]
struct Json<'a> {
    schema: u32,
    verified: bool,
    #[serde(flatten)]
    report: &'a Report,
}

fn json(report: &Report) -> String {
    let json = Json { schema: 1, verified: is_proved(report), report };
    serde_json::to_string(&json).expect("a report has string keys only")
}

/// The report for people: what was there, then each contradiction with its lines, then the verdict.
#[must_use]
pub fn text(report: &Report) -> String {
    if report.contradiction_counts.contains_key(&Kind::Instance) {
        return several_orders(report);
    }
    let refused: u64 = report.refused.values().sum();
    let mut text = String::new();
    if report.seems_incomplete {
        text += &format!(
            "a trace seems to be missing: {} of the numbers {}..{} are in none of these, and transactions that nobody asked for \
             here precede others. Give the traces of all who used the cluster at that time, together; a load that was killed \
             leaves none of its last requests\n",
            report.holes, report.order_first, report.order_last
        );
    }
    text += &format!(
        "requests      {:>12}: {} ordered, {} unanswered, {refused} refused{}\n",
        report.lines,
        report.ordered,
        report.unanswered,
        if report.provisional > 0 { format!(", {} provisional", report.provisional) } else { String::new() },
    );
    if report.ordered > 0 {
        let before = report.order_first.saturating_sub(1);
        text += &format!("numbers       {:>12}..{}", report.order_first, report.order_last);
        text += &match report.holes {
            0 => ", dense".to_owned(),
            holes => format!(", {holes} missing"),
        };
        text += &if before > 0 { format!("; the {before} before are of earlier runs\n") } else { "\n".to_owned() };
    }
    text +=
        &format!("participants  {:>12}: {} history entries compared\n", report.participants, report.history_entries);
    for trace in &report.rounded {
        text += &format!(
            "timestamps    another program has rounded those of {trace} (`jq` before 1.7 and JavaScript do): they are compared as \
             far as they are known\n"
        );
    }
    // Hide contradictions that the missing trace explains.
    let is_told = |kind: Kind| !(report.seems_incomplete && FOLLOWS.contains(&kind));
    for contradiction in report.contradictions.iter().filter(|contradiction| is_told(contradiction.kind)) {
        text += &format!("{}: {}\n", word(contradiction.kind), contradiction.what);
        for line in &contradiction.lines {
            text += &format!("    {line}\n");
        }
    }
    for (kind, count) in
        report.contradiction_counts.iter().filter(|(kind, count)| **count > SHOWN_MAX && is_told(**kind))
    {
        text += &format!("{}: {} more\n", word(*kind), count - SHOWN_MAX);
    }
    text + &verdict(report)
}

/// The report for traces of several instances. Their numbers are unrelated, so other contradictions would only hide the
/// cause.
fn several_orders(report: &Report) -> String {
    let mut traces: Vec<(Instance, Vec<&str>)> = Vec::new();
    for (instance, trace) in &report.instances {
        match traces.iter_mut().find(|(known, _)| known == instance) {
            Some((_, traces)) => traces.push(trace),
            None => traces.push((*instance, vec![trace])),
        }
    }
    let named: Vec<String> =
        traces.iter().map(|(instance, traces)| format!("instance {instance} ({})", traces.join(", "))).collect();
    let mut text = format!(
        "order not verified: these are traces of {} orders, each with its own numbers: {}. Verify each alone",
        traces.len(),
        named.join(", ")
    );
    let in_one = report
        .instances
        .iter()
        .find(|(one, trace)| report.instances.iter().any(|(other, other_trace)| other != one && other_trace == trace));
    if let Some((instance, trace)) = in_one {
        text += &format!("; `grep {instance} {trace}` prints the lines of one");
    }
    text + "\n"
}

/// The kinds of contradiction that a missing trace causes.
const FOLLOWS: [Kind; 3] = [Kind::NumberHole, Kind::SequenceHole, Kind::HistoryUnknown];

fn verdict(report: &Report) -> String {
    let others = report.contradiction_counts.iter().filter(|(kind, _)| !FOLLOWS.contains(kind));
    if report.seems_incomplete && others.count() == 0 {
        return "order not verified: what there is of it does not contradict itself\n".to_owned();
    }
    match report.contradictions_total() {
        0 if report.ordered == 0 => "nothing to verify: no request was ordered\n".to_owned(),
        0 => "order verified\n".to_owned(),
        1 => "order contradicted once\n".to_owned(),
        total => format!("order contradicted {total} times\n"),
    }
}

/// The kind as scripts know it, in JSON too.
fn word(kind: Kind) -> String {
    serde_json::to_value(kind).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}
