//! `ordain hist show`: percentiles and lost requests of logs, and of their rows.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_hist::HICCUPS;
use ordain_hist::about::{About, Load};
use ordain_hist::activity::HOST_PAUSES;
use ordain_hist::losses::Losses;
use ordain_hist::percentiles::{self, NAMES, Percentiles, grouped};
use ordain_hist::series::{Log, Point, Series};
use ordain_hist::time::{is_dated, readable, rfc3339};
use ordain_types::Timestamp;
use ordain_workload::load::report::{Latency, micros, seconds};
use serde::Serialize;

use super::explain::Report;
use super::lost;
use super::part::{Part, chosen, own_zeros, tell};
use crate::error::{Error, Status};
use crate::out;
use crate::out::table::Column::{Remark, Right};
use crate::out::table::Table;

const EXAMPLES: &str = "Examples:
  ordain hist show run.hlog
  ordain hist show --rows run.hlog
  ordain hist show --from 10s --to 20s run.hlog
  ordain hist show d/state-*/server-?.hlog
  ordain hist show --from 14:02 --to 14:03 d/state-*/server-?.hlog

Given the servers' logs and a period, this command names the cause of any slowness: a server, a link or a client. \
Without a period, it lists the periods that stand out. See docs/operate/incidents.md.

A request counts as lost if it was refused or never answered. Lost requests rank as slower than any answered request, \
and a percentile that falls among them is shown as `lost`.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// The histogram logs (.hlog files) to read
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Also show each interval (row) of the log
    #[arg(long)]
    rows: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    part: Part,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    let mut summaries = Vec::new();
    let (sources, zeros) = args.part.choose_or_gap(args.part.read_with_rotated(&args.files)?, own_zeros)?;
    let files: Vec<PathBuf> = sources.iter().map(|source| source.path.clone()).collect();
    let report = Report::of(&sources);
    let on_units = args.part.note_on_units(&sources);
    let runs: Vec<Run> = sources.iter().filter_map(|source| Run::of(&source.path, &source.about)).collect();
    for ((path, log), zero) in files.iter().zip(chosen(sources)?).zip(zeros) {
        summaries.extend(Summary::of(&path.display().to_string(), &log, args.rows.then_some(zero)));
    }
    // The hiccups come last, so that a script finds the requests of its second file in the second place.
    summaries.sort_by_key(Summary::is_hiccups);
    if args.json {
        tell(on_units.as_deref());
        out::line(
            serde_json::to_string(&Json { schema: 1, logs: summaries, runs, report })
                .expect("a summary has string keys only"),
        )?;
    } else {
        let mut text = if summaries.is_empty() && report.is_some() { String::new() } else { table(&summaries) };
        text.extend(runs.iter().map(Run::text));
        text.extend(on_units.map(|note| note + "\n"));
        text.extend(report.map(|report| report.text(&args.files)));
        out::text(text)?;
    }
    Ok(Status::Done.into())
}

#[derive(Serialize)]
struct Json {
    schema: u32,
    logs: Vec<Summary>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    runs: Vec<Run>,
    #[serde(flatten)]
    report: Option<Report>,
}

/// What a load's log says about its run.
#[derive(Serialize)]
struct Run {
    file: String,
    loads: Vec<Load>,
    remarks: Vec<String>,
}

impl Run {
    /// `None` if the log says nothing.
    fn of(path: &Path, about: &About) -> Option<Self> {
        if about.loads.is_empty() && about.remarks.is_empty() {
            return None;
        }
        let remarks = about.remarks.iter().map(|remark| remark.text().to_owned()).collect();
        Some(Self { file: path.display().to_string(), loads: about.loads.clone(), remarks })
    }

    fn text(&self) -> String {
        let loads = self.loads.iter().map(|load| format!("load settings: {load}"));
        loads
            .chain(self.remarks.iter().cloned())
            .map(|line| out::one_line(format_args!("{}: {line}", self.file)) + "\n")
            .collect()
    }
}

/// All rows of one tag of one file.
#[derive(Serialize)]
struct Summary {
    file: String,
    tag: Option<String>,
    intervals: u64,
    seconds: f64,
    mean_us: f64,
    #[serde(flatten)]
    requests: Requests,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rows: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    /// As in the file: since the header before it.
    start_s: f64,
    /// Since the beginning of the log, as `--from` counts.
    offset_s: f64,
    /// By the wall clock, if the log has that.
    #[serde(serialize_with = "as_rfc3339")]
    time: Option<Timestamp>,
    seconds: f64,
    #[serde(flatten)]
    requests: Requests,
}

/// What became of the requests of a log or a row.
#[derive(Serialize)]
struct Requests {
    /// The answered ones, and their latency.
    count: u64,
    latency_us: Latency,
    #[serde(flatten, serialize_with = "as_counts")]
    losses: Losses,
    /// The latency of all, with the lost ones as the slowest.
    offered_latency_us: Percentiles,
}

fn as_rfc3339<S: serde::Serializer>(time: &Option<Timestamp>, serializer: S) -> Result<S::Ok, S::Error> {
    time.map(rfc3339).serialize(serializer)
}

fn as_counts<S: serde::Serializer>(losses: &Losses, serializer: S) -> Result<S::Ok, S::Error> {
    lost::Counts::from(*losses).serialize(serializer)
}

impl Summary {
    /// One summary for each tag of the log. It lists the rows only if `rows_from` gives the time that they count from.
    fn of(file: &str, log: &Log, rows_from: Option<Timestamp>) -> Vec<Self> {
        log.series.iter().map(|series| Self::of_one(file, series, rows_from)).collect()
    }

    fn is_hiccups(&self) -> bool {
        self.tag.as_deref() == Some(HICCUPS)
    }

    fn of_one(file: &str, series: &Series, rows_from: Option<Timestamp>) -> Self {
        let total = series.total.histogram();
        Self {
            file: file.to_owned(),
            tag: series.tag.clone(),
            intervals: series.points.len() as u64,
            seconds: seconds(series.length()),
            // Nanoseconds become microseconds with two decimals.
            mean_us: (total.mean() / 10.0).round() / 100.0,
            requests: Requests {
                count: series.total.len(),
                latency_us: Latency::of(&total),
                losses: series.losses(),
                offered_latency_us: series.percentiles(),
            },
            rows: series.points.iter().filter_map(|point| Some(Row::of(point, rows_from?))).collect(),
        }
    }
}

impl Row {
    fn of(point: &Point, zero: Timestamp) -> Self {
        let [p50, p90, p99, p999, p9999, max] = point.values.map(micros);
        Self {
            start_s: seconds(point.start),
            offset_s: seconds(point.at.since(zero)),
            time: is_dated(point.at).then_some(point.at),
            seconds: seconds(point.length),
            requests: Requests {
                count: point.count,
                latency_us: Latency { p50, p90, p99, p999, p9999, max },
                losses: point.losses,
                offered_latency_us: point.percentiles,
            },
        }
    }
}

/// Adds the row for the requests of a log, or of one of its intervals.
fn add_row(table: &mut Table, has_losses: bool, requests: &Requests, seconds: f64, name: String) {
    let losses = requests.losses;
    let mut cells = Vec::new();
    if has_losses {
        cells.extend([losses.refused, losses.unanswered].map(|count| lost::cell(count, losses)));
    }
    cells.push(format!("{seconds:.3}"));
    cells.extend(requests.offered_latency_us.all().map(|cell| cell.to_string()));
    cells.push(name);
    table.row(grouped(requests.count), cells);
}

/// The table, and notes on it. The columns for losses appear only if a load may have had any.
fn table(summaries: &[Summary]) -> String {
    let may_have_lost = |losses: Losses| losses.total() > 0 || losses.is_unfinished;
    let has_losses = summaries.iter().any(|summary| may_have_lost(summary.requests.losses));
    let lost: &[&str] = if has_losses { &["refused", "unanswered"] } else { &[] };
    let mut table =
        Table::new(&[&vec![Right(10); 1 + lost.len()][..], &[Right(9)], &[Right(8); 6], &[Remark]].concat());
    table.row("answered", [lost, &["seconds"], &NAMES, &["log"]].concat());
    let mut shown = Vec::new();
    for summary in summaries {
        let name = summary.tag.as_ref().map_or(summary.file.clone(), |tag| format!("{} {tag}", summary.file));
        add_row(&mut table, has_losses, &summary.requests, summary.seconds, out::one_line(name));
        shown.push(summary.requests.offered_latency_us);
        for row in &summary.rows {
            let waiting = match row.requests.losses.waiting {
                0 => String::new(),
                count => format!(", {} still waiting", grouped(count)),
            };
            let time = row.time.map(|time| format!("{} UTC, ", readable(time))).unwrap_or_default();
            let name = format!("  {time}from {:.3} s{waiting}", row.offset_s);
            add_row(&mut table, has_losses, &row.requests, row.seconds, name);
            shown.push(row.requests.offered_latency_us);
        }
    }
    let mut text = table.to_string();
    let mut notes = percentiles::notes(shown);
    if summaries.iter().any(Summary::is_hiccups) {
        notes.push(format!("{HICCUPS}: this row measures pauses of the load generator's host, not requests"));
    }
    if summaries.iter().any(|summary| summary.tag.as_deref() == Some(HOST_PAUSES)) {
        notes.push(format!("{HOST_PAUSES}: this row measures pauses of the server's host, not requests"));
    }
    notes.extend(lost::notes(summaries.iter().map(|summary| (summary.file.clone(), summary.requests.losses))));
    for note in notes {
        text += &format!("{}\n", out::one_line(note));
    }
    text
}

#[cfg(test)]
mod tests {
    use ordain_types::Span;

    use super::*;

    #[test]
    fn rows_of_a_log_add_up() {
        let mut series = Series::default();
        for (second, value) in [(0, 1_000_000), (1, 3_000_000)] {
            let mut recorded = ordain_hist::histogram();
            recorded.record_n(value, 50).unwrap();
            series.add(Span::secs(second), Timestamp::default(), Span::secs(1), &recorded);
        }
        let log = Log { series: vec![series], ..Log::default() };
        let summaries = Summary::of("x", &log, Some(Timestamp::default()));
        assert_eq!(summaries.len(), 1);
        assert_eq!((summaries[0].requests.count, summaries[0].intervals), (100, 2));
        let latency = summaries[0].requests.latency_us;
        assert!((990.0..1_010.0).contains(&latency.p50) && (2_990.0..3_010.0).contains(&latency.p90), "{latency:?}");
        assert_eq!(table(&summaries).lines().take_while(|line| !line.starts_with("a dash")).count(), 4);
        let empty = Series::default();
        assert!(table(&[Summary::of_one("x", &empty, None)]).contains("-        -  x\n"));
    }
}
