//! `ordain verify`: do these traces, taken together, keep the contract?
//!
//! **Not here**: what is checked and why ([`ordain_workload::verify`]).

use std::path::PathBuf;
use std::process::ExitCode;

use ordain_client::trace;
use ordain_hist::percentiles::grouped;
use ordain_os::shell;
use ordain_types::{Instance, OrderNo};
use ordain_workload::verify::{Kind, Options, Others, Report, SHOWN_MAX, Trace, check_among};
use serde::Serialize;

use crate::error::{Error, Status};
use crate::flags::number;
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain verify run.trace
  ordain verify --strict --from 1 first.trace second.trace
  ordain verify --shared mine.trace
  ordain verify run.trace --records got.jsonl

Give the traces of all clients that ran at the same time. If an order number appears in none of the traces, either \
another client got it or the cluster skipped it. The traces cannot tell which, so the order is not fully verified. \
Use --shared if there were other clients, or --strict if there were none. Numbers below the lowest one in the traces \
are assumed to belong to earlier runs, unless you give --from.

The exit status is 1 if the traces contradict each other, if nothing was ordered, or if something could not be \
checked. With --shared, checks that need the other clients' traces do not count as failures.";

/// What `ordain verify` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Traces written by `ordain load --trace`, `ordain demo --trace` or `ordain order --json`
    #[arg(value_name = "TRACE", required = true)]
    traces: Vec<PathBuf>,
    /// The order number at which the traces begin
    #[arg(long, value_name = "ORDER", value_parser = |text: &str| number(text, 1..=u64::MAX))]
    from: Option<u64>,
    /// Assume that no other client used the cluster meanwhile, so that every missing number is a violation
    #[arg(long, conflicts_with = "shared")]
    strict: bool,
    /// Assume that other clients used the cluster too. The exit status is 0 if these traces are complete and pass every
    /// possible check
    #[arg(long)]
    shared: bool,
    /// Compare times only within each trace, because the traces were taken on different hosts
    #[arg(long)]
    clock_per_trace: bool,
    /// Assume that the servers retained at least the latest N transactions. A response lists each participant's earlier
    /// transactions, and may then omit those older than that. Set N to `ledger.retain_entries`. If the limits
    /// `retain_parts` or `retain_data` made the servers retain fewer, set N to the lowest value that the metric
    /// `ordain_records_used` had
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=u64::MAX))]
    retained: Option<u64>,
    /// Also compare the traces with a reader's records (the output of `ordain query --json`). The order numbers and
    /// payloads must match, and no record may be missing or repeated. Give one file per reader
    #[arg(long, value_name = "FILE")]
    records: Vec<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Reads the traces, checks them, and prints the contradictions.
///
/// # Errors
/// If a trace cannot be read, or writing to stdout fails.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let paths: Vec<PathBuf> = args.traces.iter().filter_map(|path| path.canonicalize().ok()).collect();
    if let Some(at) = (1..paths.len()).find(|at| paths[..*at].contains(&paths[*at])) {
        let path = paths[at].display();
        return Err(Error::usage(format!("{path}: given twice; list each trace only once")));
    }
    let mut traces = Vec::new();
    for path in &args.traces {
        traces.push(Trace::open(path)?);
    }
    let options =
        Options { from: args.from.map(OrderNo::new), clock_per_trace: args.clock_per_trace, retained: args.retained };
    let others = match (args.strict, args.shared) {
        (true, _) => Others::None,
        (_, true) => Others::Expected,
        _ => Others::Unknown,
    };
    let report = check_among(&traces, &args.records, options, others).map_err(|error| match &error {
        trace::ReadError::File { path, source } if args.records.contains(path) => {
            Error::file("--records", path, source)
        }
        _ => Error::from(error),
    })?;
    for trace in &report.cut {
        out::note(format_args!("ordain: {trace}: the last line is truncated, and was skipped"));
    }
    if args.json {
        out::before_verdict(out::line(json(&report, others)))?;
    } else {
        out::before_verdict(out::text(text_among(&report, others)))?;
    }
    Ok(if is_proved(&report, others) { Status::Done } else { Status::No }.into())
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

/// Whether the traces have no contradiction and at least one ordered request, and only expected holes.
fn is_proved(report: &Report, others: Others) -> bool {
    // With `--shared`, other clients explain what could not be checked, but only if these traces are whole.
    let is_expected = others == Others::Expected && report.lines_missing == 0 && report.cut.is_empty();
    report.verified() && report.ordered > 0 && report.records != Some(0) && (report.unchecked.is_empty() || is_expected)
}

#[derive(Serialize)]
struct Json<'a> {
    schema: u32,
    verified: bool,
    #[serde(flatten)]
    report: &'a Report,
}

fn json(report: &Report, others: Others) -> String {
    let json = Json { schema: 1, verified: is_proved(report, others), report };
    serde_json::to_string(&json).expect("a report has string keys only")
}

/// The report for people: what was there, then each contradiction with its lines, then the verdict.
#[must_use]
pub fn text(report: &Report) -> String {
    text_among(report, Others::Unknown)
}

/// The report for people. `others` says whether other clients may have used the cluster.
fn text_among(report: &Report, others: Others) -> String {
    if report.contradiction_counts.contains_key(&Kind::Instance) {
        return several_orders(report);
    }
    let refused: u64 = report.refused.values().sum();
    let mut text = String::new();
    if report.seems_incomplete && others != Others::Expected {
        text += &format!(
            "a trace seems to be missing: {} of the order numbers {}..{} are not in these traces. Pass the traces of \
             all clients that used the cluster at that time. If a load test was killed, its last requests are missing \
             from its trace\n",
            report.holes, report.order_first, report.order_last
        );
    }
    text += &format!(
        "requests      {:>12}: {} ordered, {} unanswered, {} refused{}\n",
        grouped(report.lines),
        grouped(report.ordered),
        grouped(report.unanswered),
        grouped(refused),
        if report.provisional > 0 { format!(", {} provisional", report.provisional) } else { String::new() },
    );
    if report.ordered > 0 {
        text += &numbers_line(report);
    }
    text += &format!(
        "participants  {:>12}: {} history entries compared\n",
        grouped(report.participants),
        grouped(report.history_entries)
    );
    if let Some(records) = report.records {
        let note = if records == 0 {
            ": none of the given records belongs to these traces"
        } else {
            " compared with what was sent"
        };
        text += &format!("records       {:>12}{note}\n", grouped(records));
    }
    for trace in report.rounded.iter().map(out::name) {
        text += &format!(
            "timestamps    compared at lower precision, because another program (such as JavaScript, or `jq` before \
             1.7) rounded them in {trace}\n"
        );
    }
    text += &limits(report, others);
    text += &contradictions(report, others);
    text + &verdict(report, others)
}

/// The range of order numbers, and how many are missing within it and before it.
fn numbers_line(report: &Report) -> String {
    let mut line = format!("numbers       {:>12}..{}", report.order_first, report.order_last);
    match report.holes {
        0 => line += ", no gaps",
        holes => line += &format!(", {holes} missing"),
    }
    let before = report.order_first.saturating_sub(1);
    if before > 0 {
        line += &format!("; the first {before} belong to earlier runs");
    }
    line + "\n"
}

/// The first contradictions of each kind with their lines, and how many more there are.
fn contradictions(report: &Report, others: Others) -> String {
    let mut text = String::new();
    let is_shown = |kind: Kind| !is_due_to_missing_trace(report, others, kind);
    for contradiction in report.contradictions.iter().filter(|contradiction| is_shown(contradiction.kind)) {
        text += &format!("{}: {}\n", word(contradiction.kind), out::name(&contradiction.what));
        for line in &contradiction.lines {
            text += &format!("    {}\n", out::name(line));
        }
    }
    for (kind, count) in
        report.contradiction_counts.iter().filter(|(kind, count)| **count > SHOWN_MAX && is_shown(**kind))
    {
        text += &format!("{}: {} more\n", word(*kind), count - SHOWN_MAX);
    }
    text
}

/// What the traces lack, and what could and could not be checked without it.
fn limits(report: &Report, others: Others) -> String {
    let mut text = String::new();
    if report.lines_missing > 0 {
        text += &format!(
            "lines missing {:>12}: the traces are incomplete, because some of a client's requests are not in them\n",
            report.lines_missing
        );
    }
    for (kind, count) in &report.unchecked {
        let what = match kind {
            Kind::NumberHole => {
                format!("gaps in the order: the {} missing numbers may belong to other clients", report.holes)
            }
            Kind::SequenceHole => {
                format!("gaps in participants' sequences ({count}): the missing numbers may belong to other clients")
            }
            Kind::HistoryLength => format!(
                "responses with less history than the client requested ({count}): the servers may have deleted the \
                 older transactions. To check these responses, use --retained to say how many the servers kept"
            ),
            _ => {
                format!("references to unknown transactions ({count}): other clients may have sent those transactions")
            }
        };
        text += &format!("not checked   {what}\n");
    }
    if !report.unchecked.is_empty() {
        text += "checked       order numbers and transactions match one to one, sequence numbers and timestamps \
                 increase, the order respects real time, and the responses agree about earlier transactions\n";
        if others == Others::Unknown {
            text += "use --shared if other clients used the cluster, or --strict to report each gap as a violation\n";
        }
    }
    text
}

/// The report for traces of several instances. Their numbers are unrelated, so other contradictions would only hide the
/// cause.
fn several_orders(report: &Report) -> String {
    let traces = traces_by_instance(report);
    let named: Vec<String> = traces
        .iter()
        .map(|(instance, traces)| format!("instance {instance} ({})", out::name(traces.join(", "))))
        .collect();
    let mut text = format!(
        "order not verified: these traces come from {} instances, each with its own numbering: {}. Verify each \
         instance separately",
        traces.len(),
        named.join(", ")
    );
    // A trace that has lines of several instances must be split first.
    let in_one = report
        .instances
        .iter()
        .find(|(one, trace)| report.instances.iter().any(|(other, other_trace)| other != one && other_trace == trace));
    if let Some((instance, trace)) = in_one {
        text += &format!(". To extract the lines of one instance, run `grep {instance} {}`", shell::path(trace));
    }
    text + "\n"
}

/// The names of each instance's traces.
fn traces_by_instance(report: &Report) -> Vec<(Instance, Vec<&str>)> {
    let mut traces: Vec<(Instance, Vec<&str>)> = Vec::new();
    for (instance, trace) in &report.instances {
        match traces.iter_mut().find(|(known, _)| known == instance) {
            Some((_, traces)) => traces.push(trace),
            None => traces.push((*instance, vec![trace])),
        }
    }
    traces
}

/// Whether a missing trace explains the contradictions of this kind, which are then not shown. Where findings were
/// set aside as unchecked, none that is left has that cause.
/// With `--strict`, the user has said that no trace is missing.
fn is_due_to_missing_trace(report: &Report, others: Others, kind: Kind) -> bool {
    let is_hole = [Kind::NumberHole, Kind::SequenceHole, Kind::HistoryUnknown].contains(&kind);
    is_hole && report.seems_incomplete && report.unchecked.is_empty() && others != Others::None
}

fn verdict(report: &Report, others: Others) -> String {
    if report.verified() && !report.unchecked.is_empty() {
        return match is_proved(report, others) {
            true => "order verified for these requests; requests from other clients are not checked\n".to_owned(),
            false => "order not verified in full: some checks could not be run, but the rest passed\n".to_owned(),
        };
    }
    if report.seems_incomplete
        && report.contradiction_counts.keys().all(|kind| is_due_to_missing_trace(report, others, *kind))
    {
        return "order not verified: the traces are incomplete, but consistent\n".to_owned();
    }
    match report.contradictions_total() {
        0 if report.ordered == 0 => "nothing to verify: no request was ordered\n".to_owned(),
        0 if report.records == Some(0) => {
            "not verified: nothing in --records matches a transaction in the traces\n".to_owned()
        }
        0 => "order verified\n".to_owned(),
        1 => "order contradicted once\n".to_owned(),
        total => format!("order contradicted {total} times\n"),
    }
}

/// The kind as scripts know it, in JSON too.
fn word(kind: Kind) -> String {
    serde_json::to_value(kind).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}
