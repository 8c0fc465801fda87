//! `ordain hist diff`: did later runs lose requests, or are they slower than earlier ones beyond the noise between
//! runs? For people, and for CI.
//!
//! **Why any later loss fails**, also if the earlier runs lost more: a change is not shown to be good by runs that
//! overloaded the cluster or met a fault. An unfinished log may hide any loss. Losses of the earlier runs
//! alone are what a change may have cured.
//! **Why different loads fail.** Runs at a lower rate, or without a server, say nothing about the earlier ones, and a
//! job that reads only the exit status would take them for an all-clear.
//! **Not here**: how latencies are judged ([`compare`]).

use std::path::PathBuf;
use std::process::ExitCode;

use ordain_hist::about::{self, About, Difference};
use ordain_hist::compare::{self, Conclusion, LeftOut, Measure, RUNS_MIN};
use ordain_hist::losses::Losses;
use ordain_hist::percentiles::{LOST_NOTE, Percentile, grouped, requests_needed};
use ordain_hist::series::Log;
use ordain_types::duration::readable;
use ordain_workload::load::report::{float, seconds};
use serde::Serialize;

use super::lost;
use super::part::{Part, check_distinct, chosen, own_zeros};
use crate::error::{Error, Status};
use crate::out;
use crate::out::table::Column::{Left, Right};
use crate::out::table::Table;

const EXAMPLES: &str = "Examples:
  ordain hist diff a.hlog b.hlog
  ordain hist diff --before old-*.hlog --after new-*.hlog

You can compare just two logs, but you need at least 5 runs on each side to tell a real change from noise. Alternate \
the runs (old, new, old, new, ...), so that other activity on the machine affects both sides equally.

The exit status is 1 if the later runs (--after) are slower than the earlier runs (--before), if a later run lost a \
request, or if the runs cannot be compared. docs/reference/commands.md lists the exact cases.";

/// If logs do not record their loads, a note is given where one side's requests per second exceed the other's by this
/// factor.
const RATES_APART: f64 = 1.2;

/// Written by hand, because the generated usage would allow more than two logs without a flag.
const USAGE: &str = "ordain hist diff [OPTIONS] <BEFORE> <AFTER>
       ordain hist diff [OPTIONS] --before <FILE>... --after <FILE>...";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE)]
pub(super) struct Args {
    /// One log from before the change, and one from after it
    #[arg(value_names = ["BEFORE", "AFTER"], num_args = 2.., required_unless_present = "before", conflicts_with_all = ["before", "after"])]
    files: Vec<PathBuf>,
    /// Logs of runs before the change
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "after")]
    before: Vec<PathBuf>,
    /// Logs of runs after the change
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "before")]
    after: Vec<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    part: Part,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    let (before, after) = match &args.files[..] {
        [before, after] => (std::slice::from_ref(before), std::slice::from_ref(after)),
        [_, _, _, ..] => {
            return Err(Error::usage(format!(
                "got {} logs; to compare more than two, use --before FILE... --after FILE...",
                args.files.len()
            )));
        }
        _ => (&args.before[..], &args.after[..]),
    };
    check_distinct(before.iter().chain(after))?;
    let (sources, _) = args.part.choose(args.part.read(before.iter().chain(after))?, own_zeros)?;
    let on_units = args.part.note_on_units(&sources);
    let abouts: Vec<About> = sources.iter().map(|source| source.about.clone()).collect();
    let (abouts_before, abouts_after) = abouts.split_at(before.len());
    let logs = chosen(sources)?;
    let (logs_before, logs_after) = logs.split_at(before.len());
    let loads = Loads::of(abouts_before, abouts_after, compare::vanished_tags(logs_before, logs_after));
    let comparison = Comparison::of(logs_before, logs_after, loads);
    // Losses in the later runs fail the comparison even if no latency can be compared.
    if comparison.measures.is_empty() && !comparison.may_have_later_losses() {
        let needed = requests_needed("p50");
        return Err(Error::usage(format!(
            "nothing to compare: no series of latencies (tag) has at least {needed} values in every log"
        )));
    }
    let names = before.iter().chain(after).map(|path| out::one_line(path.display()));
    let mut remarks = Vec::from_iter(on_units);
    for (name, about) in names.clone().zip(&abouts) {
        remarks.extend(about.remarks.iter().map(|remark| format!("{name}: {}", out::one_line(remark.text()))));
    }
    if args.json {
        out::before_verdict(out::line(comparison.json(remarks)))?;
    } else {
        let uncounted = lost::notes(names.zip(logs.iter().map(Log::losses)));
        let mut lines = comparison.table();
        lines.extend(comparison.notes());
        lines.extend(uncounted);
        lines.extend(remarks);
        lines.push(comparison.conclusion());
        out::before_verdict(out::text(lines.join("\n") + "\n"))?;
    }
    Ok(if comparison.passes() { Status::Done } else { Status::No }.into())
}

/// What the logs say about whether their runs can be compared.
struct Loads {
    differences: Vec<Difference>,
    are_all_recorded: bool,
    has_search: bool,
    /// Runs that all lack a server can be compared with each other.
    has_new_flaw: bool,
    /// So can runs that were all ended by hand.
    has_new_interruption: bool,
    vanished_tags: Vec<Option<String>>,
}

impl Loads {
    fn of(before: &[About], after: &[About], vanished_tags: Vec<Option<String>>) -> Self {
        let all = || before.iter().chain(after);
        Self {
            differences: about::differences(before, after),
            are_all_recorded: all().all(|about| !about.loads.is_empty()),
            has_search: all().any(About::is_search),
            has_new_flaw: after.iter().any(About::has_flaw) && !before.iter().all(About::has_flaw),
            has_new_interruption: after.iter().any(About::was_interrupted)
                && !before.iter().all(About::was_interrupted),
            vanished_tags,
        }
    }

    /// Why the runs cannot be compared, and what to do; `None` if nothing says so.
    fn obstacle(&self) -> Option<String> {
        if !self.differences.is_empty() {
            let differences: Vec<String> = self.differences.iter().map(ToString::to_string).collect();
            return Some(format!(
                "the runs had different loads ({}); repeat them with the same load",
                differences.join("; ")
            ));
        }
        if self.has_search {
            return Some("runs with --rate max cannot be compared; repeat them at a fixed rate".to_owned());
        }
        if self.has_new_interruption {
            return Some("a later run was interrupted; repeat that run".to_owned());
        }
        if let Some(tag) = self.vanished_tags.first() {
            let which = tag.as_ref().map_or_else(|| "without a tag".to_owned(), |tag| format!("with the tag `{tag}`"));
            return Some(format!(
                "a later run has too few requests {which}, so it cannot be compared with the earlier runs. If that is \
                 expected, select the other tags with --tag"
            ));
        }
        self.has_new_flaw.then(|| {
            "a later run had a problem that invalidates its results (see the notes); repeat that \
                 run"
            .to_owned()
        })
    }
}

/// The runs of one side together.
struct Side {
    runs: usize,
    answered: u64,
    losses: Losses,
    seconds: f64,
    /// The longest pause of a load's host in nanoseconds, if any log has its hiccups.
    longest_hiccup: Option<u64>,
}

impl Side {
    fn of(logs: &[Log]) -> Self {
        let answered = logs.iter().flat_map(Log::latencies).map(|series| series.total.len());
        let length = |log: &Log| log.latencies().map(|series| seconds(series.length())).fold(0.0, f64::max);
        Self {
            runs: logs.len(),
            answered: answered.fold(0, u64::saturating_add),
            losses: logs.iter().map(Log::losses).sum(),
            seconds: logs.iter().map(length).sum(),
            longest_hiccup: logs.iter().filter_map(Log::hiccups).map(|series| series.total.max()).max(),
        }
    }

    const fn requests(&self) -> u64 {
        self.answered.saturating_add(self.losses.total())
    }

    /// Requests per second; `None` if the logs have no times.
    fn rate(&self) -> Option<f64> {
        (self.seconds > 0.0).then(|| float(self.requests()) / self.seconds)
    }

    fn lost_share(&self) -> f64 {
        float(self.losses.total()) / float(self.requests().max(1))
    }

    /// The rest of a sentence about its runs.
    fn lost_text(&self) -> String {
        match self.losses.total() {
            0 if self.losses.is_complete => "lost no requests".to_owned(),
            0 if self.losses.is_unfinished => "may have lost requests".to_owned(),
            0 => "did not record lost requests".to_owned(),
            lost => format!("lost {} of {} requests ({})", grouped(lost), grouped(self.requests()), self.losses),
        }
    }

    fn json(&self) -> JsonSide {
        JsonSide { count: self.answered, losses: self.losses.into() }
    }
}

struct Comparison {
    before: Side,
    after: Side,
    measures: Vec<Measure>,
    left_out: Vec<LeftOut>,
    loads: Loads,
    /// On the latencies.
    verdict: Conclusion,
}

#[derive(Serialize)]
struct Json {
    schema: u32,
    /// `slower`, `faster`, `same` or `cannot_tell`.
    verdict: &'static str,
    /// If latencies decide for `slower` or `faster`: the probability that equal sides would differ this much.
    chance: Option<f64>,
    /// Whether the exit status is 0.
    passed: bool,
    before: JsonSide,
    after: JsonSide,
    /// The percentiles that have a number in every run.
    measures: Vec<Row>,
    left_out: Vec<JsonLeftOut>,
    /// Why the runs cannot be compared.
    not_comparable: Option<String>,
    load_differences: Vec<Difference>,
    /// What the logs remark on their runs, and the notes on an assumed unit and on rates that differ.
    remarks: Vec<String>,
}

#[derive(Serialize)]
struct JsonSide {
    count: u64,
    #[serde(flatten)]
    losses: lost::Counts,
}

#[derive(Serialize)]
struct Row {
    tag: Option<String>,
    point: &'static str,
    before_us: Vec<f64>,
    after_us: Vec<f64>,
    ratio: f64,
    noise: f64,
}

#[derive(Serialize)]
struct JsonLeftOut {
    tag: Option<String>,
    point: &'static str,
    why: Percentile,
}

impl Comparison {
    fn of(before: &[Log], after: &[Log], loads: Loads) -> Self {
        let (measures, left_out) = compare::measures_and_left_out(before, after);
        let verdict = compare::judge(&measures);
        Self { before: Side::of(before), after: Side::of(after), measures, left_out, loads, verdict }
    }

    const fn has_later_losses(&self) -> bool {
        self.after.losses.total() > 0
    }

    const fn may_have_later_losses(&self) -> bool {
        self.has_later_losses() || self.after.losses.is_unfinished
    }

    fn passes(&self) -> bool {
        let is_slower = matches!(self.verdict, Conclusion::Slower { .. });
        !self.may_have_later_losses() && !is_slower && self.loads.obstacle().is_none()
    }

    /// A note if the loads are unknown, and the sides had different rates. That fails nothing, since the rate of
    /// another program, or of a server, may be a result rather than a setting.
    fn note_on_rates(&self) -> Option<String> {
        let before = self.before.rate()?;
        let after = self.after.rate()?;
        let are_apart = before.max(after) > RATES_APART * before.min(after);
        (are_apart && !self.loads.are_all_recorded).then(|| {
            format!(
                "the runs had different rates, {}/s before and {}/s after. This alone may explain a change in latency",
                grouped(before.round()),
                grouped(after.round())
            )
        })
    }

    fn json(&self, mut remarks: Vec<String>) -> String {
        remarks.extend(self.note_on_rates());
        let (verdict, chance) = self.json_verdict();
        let thousandths = |value: f64| (value * 1_000.0).round() / 1_000.0;
        let row = |measure: &Measure| Row {
            tag: measure.tag.clone(),
            point: measure.point,
            before_us: measure.before.iter().map(|ns| ns / 1_000.0).collect(),
            after_us: measure.after.iter().map(|ns| ns / 1_000.0).collect(),
            ratio: thousandths(measure.ratio()),
            noise: thousandths(measure.noise()),
        };
        let left_out = |tag: &Option<String>, point, why| JsonLeftOut { tag: tag.clone(), point, why };
        let (lost, comparable): (Vec<&Measure>, Vec<&Measure>) =
            self.measures.iter().partition(|measure| has_lost(measure));
        let lost = lost.iter().map(|measure| left_out(&measure.tag, measure.point, Percentile::Lost));
        let too_few = self.left_out.iter().map(|few| left_out(&few.tag, few.point, Percentile::TooFew));
        let json = Json {
            schema: 1,
            verdict,
            chance,
            passed: self.passes(),
            before: self.before.json(),
            after: self.after.json(),
            measures: comparable.into_iter().map(row).collect(),
            left_out: lost.chain(too_few).collect(),
            not_comparable: self.loads.obstacle(),
            load_differences: self.loads.differences.clone(),
            remarks,
        };
        serde_json::to_string(&json).expect("a verdict has string keys only")
    }

    /// The verdict's word. If the latencies decide it and differ, also the chance that equal sides differ as much.
    fn json_verdict(&self) -> (&'static str, Option<f64>) {
        match self.verdict {
            _ if self.loads.obstacle().is_some() => ("cannot_tell", None),
            Conclusion::Slower { chance, .. } => ("slower", Some(chance)),
            // A lost request is slower than any answer, and programs know only these four words.
            _ if self.after.lost_share() > self.before.lost_share() => ("slower", None),
            _ if self.may_have_later_losses() => ("cannot_tell", None),
            Conclusion::Faster { chance, .. } => ("faster", Some(chance)),
            Conclusion::Same => ("same", None),
            Conclusion::CannotTell => ("cannot_tell", None),
        }
    }

    /// The counts of all runs together, and the median run's percentiles.
    fn table(&self) -> Vec<String> {
        let mut table = Table::new(&[Left(20), Right(12), Right(12), Right(10), Right(10)]);
        table.row("", ["before", "after", "change", "noise"]);
        let sides = [&self.before, &self.after];
        table.row("answered", sides.map(|side| grouped(side.answered)));
        if sides.iter().any(|side| side.losses.total() > 0) {
            table.row("refused", sides.map(|side| lost::cell(side.losses.refused, side.losses)));
            table.row("unanswered", sides.map(|side| lost::cell(side.losses.unanswered, side.losses)));
        }
        // Noise is the spread within a side, so one of the sides needs a second run.
        let has_noise = self.before.runs + self.after.runs > 2;
        for measure in &self.measures {
            let is_known = has_noise && !has_lost(measure);
            let noise = if is_known { format!("{:.1} %", 100.0 * measure.noise()) } else { "unknown".to_owned() };
            let [before, after] = [&measure.before, &measure.after].map(|runs| median(runs).to_string());
            let change = change(measure).unwrap_or_default();
            table.row(name(measure.tag.as_deref(), measure.point), [before, after, change, noise]);
        }
        if sides.iter().any(|side| side.longest_hiccup.is_some()) {
            let cells = sides.map(|side| side.longest_hiccup.map_or_else(|| "unknown".to_owned(), readable));
            table.row("longest host hiccup", cells);
        }
        table.lines()
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.measures.iter().any(has_lost) {
            notes.push(LOST_NOTE.to_owned());
        }
        for LeftOut { tag, point, runs, .. } in &self.left_out {
            notes.push(format!(
                "{} is not shown, because {runs} of the runs had fewer than {} requests",
                name(tag.as_deref(), point),
                grouped(requests_needed(point))
            ));
        }
        if self.before.losses.total() > 0 && !self.has_later_losses() {
            notes.push(format!(
                "the earlier runs {}; the later runs {}",
                self.before.lost_text(),
                self.after.lost_text()
            ));
        }
        notes.extend(self.note_on_rates());
        // Otherwise the conclusion says it.
        if self.may_have_later_losses() {
            notes.extend(self.loads.obstacle());
        }
        notes
    }

    fn conclusion(&self) -> String {
        if self.has_later_losses() {
            return format!(
                "failed: the later runs {}; the earlier runs {}",
                self.after.lost_text(),
                self.before.lost_text()
            );
        }
        if self.after.losses.is_unfinished {
            return "failed: a later run is unfinished; repeat that run, or limit the comparison to the recorded part \
                    with --to"
                .to_owned();
        }
        if let Some(obstacle) = self.loads.obstacle() {
            return format!("failed: {obstacle}");
        }
        let difference = |word: &str, measure: &Measure, chance: f64| {
            let by = change(measure).map(|change| format!(" by {change}")).unwrap_or_default();
            let odds = if chance < 0.001 { "p < 0.001".to_owned() } else { format!("p = {chance:.3}") };
            format!("{word}: {}{by} ({odds})", name(measure.tag.as_deref(), measure.point))
        };
        match self.verdict {
            Conclusion::Slower { measure, chance } => difference("slower", &self.measures[measure], chance),
            Conclusion::Faster { measure, chance } => difference("faster", &self.measures[measure], chance),
            Conclusion::Same if self.after.losses.is_complete => {
                "no difference beyond the noise between runs".to_owned()
            }
            Conclusion::Same => {
                "no difference beyond the noise between runs (only answered requests were compared)".to_owned()
            }
            Conclusion::CannotTell => format!(
                "cannot tell: too few runs to separate a change from noise ({} before, {} after); pass at least \
                 {RUNS_MIN} logs to --before and {RUNS_MIN} to --after",
                self.before.runs, self.after.runs
            ),
        }
    }
}

/// Whether the percentile falls among the lost requests of any run.
fn has_lost(measure: &Measure) -> bool {
    measure.before.iter().chain(&measure.after).any(|ns| ns.is_infinite())
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it was made of whole nanoseconds")]
fn median(runs: &[f64]) -> Percentile {
    let ns = compare::median(runs);
    if ns.is_finite() { Percentile::Took(ns as u64) } else { Percentile::Lost }
}

fn name(tag: Option<&str>, point: &str) -> String {
    tag.map_or(point.to_owned(), |tag| format!("{} {point}", out::one_line(tag)))
}

/// The change of the median run, such as `+3.5 %`; `None` if the median of a side is lost.
fn change(measure: &Measure) -> Option<String> {
    let ratio = measure.ratio();
    ratio.is_normal().then(|| format!("{:+.1} %", 100.0 * (ratio - 1.0)))
}
