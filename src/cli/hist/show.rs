//! `ordain hist show`: percentiles of logs, and of their rows.

use std::path::PathBuf;
use std::process::ExitCode;

use ordain_hist::series::{Log, Point, Series};
use ordain_types::Timestamp;
use ordain_workload::load::report::{Latency, micros, seconds};
use serde::Serialize;

use super::part::{Part, chosen, own_zeros};
use crate::error::{Error, Status};
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain hist show run.hlog
  ordain hist show --rows run.hlog
  ordain hist show --from 10s --to 20s run.hlog
  ordain hist show --tag order --from 14:03 --to 14:05 d/state-1/server-1.hlog

Seconds given to --from and --to count from the beginning of each log, as --rows shows them.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Interval logs
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Show every row too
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
    let (sources, zeros) = args.part.choose(&args.files, own_zeros)?;
    for ((path, log), zero) in args.files.iter().zip(chosen(sources)?).zip(zeros) {
        summaries.extend(Summary::of(&path.display().to_string(), &log, args.rows.then_some(zero)));
    }
    if args.json {
        out::line(
            serde_json::to_string(&Json { schema: 1, logs: summaries }).expect("a summary has string keys only"),
        )?;
    } else {
        out::text(table(&summaries))?;
    }
    Ok(Status::Done.into())
}

#[derive(Serialize)]
struct Json {
    schema: u32,
    logs: Vec<Summary>,
}

/// All rows of one tag of one file.
#[derive(Serialize)]
struct Summary {
    file: String,
    tag: Option<String>,
    intervals: u64,
    seconds: f64,
    count: u64,
    mean_us: f64,
    latency_us: Latency,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rows: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    /// As in the file: since the header before it.
    start_s: f64,
    /// Since the beginning of the log, as `--from` counts.
    offset_s: f64,
    seconds: f64,
    count: u64,
    latency_us: Latency,
}

impl Summary {
    /// Has rows only with `rows_from`, the time that they count from.
    fn of(file: &str, log: &Log, rows_from: Option<Timestamp>) -> Vec<Self> {
        log.series.iter().map(|series| Self::of_one(file, series, rows_from)).collect()
    }

    fn of_one(file: &str, series: &Series, rows_from: Option<Timestamp>) -> Self {
        Self {
            file: file.to_owned(),
            tag: series.tag.clone(),
            intervals: series.points.len() as u64,
            seconds: seconds(series.length()),
            count: series.total.len(),
            mean_us: (series.total.mean() / 10.0).round() / 100.0,
            latency_us: Latency::of(&series.total),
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
            seconds: seconds(point.length),
            count: point.count,
            latency_us: Latency { p50, p90, p99, p999, p9999, max },
        }
    }
}

/// Fixed columns of numbers, in microseconds.
fn table(summaries: &[Summary]) -> String {
    let mut text = format!(
        "{:>10} {:>9} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10}  {}\n",
        "count", "seconds", "p50 us", "p90", "p99", "p99.9", "p99.99", "max", "log"
    );
    let line = |count: u64, seconds: f64, latency: &Latency, name: &str| {
        let Latency { p50, p90, p99, p999, p9999, max } = *latency;
        let cell = |us: f64| if count > 0 { format!("{us:>10.1}") } else { format!("{:>10}", "-") };
        format!("{count:>10} {seconds:>9.3} {}  {name}\n", [p50, p90, p99, p999, p9999, max].map(cell).join(" "))
    };
    for summary in summaries {
        let name = summary.tag.as_ref().map_or(summary.file.clone(), |tag| format!("{} {tag}", summary.file));
        text += &line(summary.count, summary.seconds, &summary.latency_us, &name);
        for row in &summary.rows {
            text += &line(row.count, row.seconds, &row.latency_us, &format!("  from {:.3} s", row.offset_s));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use ordain_types::Span;

    use super::*;

    #[test]
    fn rows_of_a_log_add_up() {
        let mut series = Series { tag: None, total: ordain_hist::sum(), points: Vec::new() };
        for (second, value) in [(0, 1_000_000), (1, 3_000_000)] {
            let mut recorded = ordain_hist::histogram();
            recorded.record_n(value, 50).unwrap();
            series.add(Span::secs(second), Timestamp::default(), Span::secs(1), &recorded);
        }
        let log = Log { series: vec![series], ..Log::default() };
        let summaries = Summary::of("x", &log, Some(Timestamp::default()));
        assert_eq!(summaries.len(), 1);
        assert_eq!((summaries[0].count, summaries[0].intervals), (100, 2));
        let latency = summaries[0].latency_us;
        assert!((990.0..1_010.0).contains(&latency.p50) && (2_990.0..3_010.0).contains(&latency.p90), "{latency:?}");
        assert_eq!(table(&summaries).lines().count(), 4);
        let empty = Series { tag: None, total: ordain_hist::sum(), points: Vec::new() };
        assert!(table(&[Summary::of_one("x", &empty, None)]).ends_with("-          -  x\n"));
    }
}
