//! `ordain hist diff`: are later runs slower than earlier ones, beyond the noise between runs? For people, and for CI.
//!
//! **Not here**: how that is judged ([`compare`]).

use std::path::PathBuf;
use std::process::ExitCode;

use ordain_hist::compare::{self, Measure, RUNS_MIN, Verdict};
use serde::Serialize;

use super::part::{Part, chosen, own_zeros};
use crate::error::{Error, Status};
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain hist diff a.hlog b.hlog
  ordain hist diff --before old-*.hlog --after new-*.hlog

Two single logs show a difference, but not whether it is more than noise: that takes at least 5 runs a side. Alternate \
them (old, new, old, new, ..), so that whatever else changes on the machine affects both sides alike. If nothing has \
changed, a slowdown is falsely reported at most once in 200 times. Exit status 1: the later runs are slower.";

/// Written by hand, because the generated usage would allow more than two logs without a flag.
const USAGE: &str = "ordain hist diff [OPTIONS] <BEFORE> <AFTER>
       ordain hist diff [OPTIONS] --before <FILE>... --after <FILE>...";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, override_usage = USAGE)]
pub(super) struct Args {
    /// A log of a run before the change, and one of a run after it
    #[arg(value_names = ["BEFORE", "AFTER"], num_args = 2.., required_unless_present = "before", conflicts_with_all = ["before", "after"])]
    files: Vec<PathBuf>,
    /// Logs of runs before the change
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "after")]
    before: Vec<PathBuf>,
    /// Logs of runs after it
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
                "{} logs, and which are of runs before the change? Say so: --before FILE .. --after FILE ..",
                args.files.len()
            )));
        }
        _ => (&args.before[..], &args.after[..]),
    };
    let paths: Vec<PathBuf> = before.iter().chain(after).filter_map(|path| path.canonicalize().ok()).collect();
    for (index, path) in paths.iter().enumerate() {
        if path.is_file() && paths[..index].contains(path) {
            return Err(Error::usage(format!("{}: given twice; each run counts once", path.display())));
        }
    }
    let (sources, _) = args.part.choose(before.iter().chain(after), own_zeros)?;
    let logs = chosen(sources)?;
    let (logs_before, logs_after) = logs.split_at(before.len());
    let measures = compare::measures(logs_before, logs_after);
    if measures.is_empty() {
        return Err(Error::usage("nothing to compare: no kind of latency is in all of these logs at least 40 times"));
    }
    let verdict = compare::judge(&measures);
    if args.json {
        out::line(json(&measures, verdict))?;
    } else {
        out::text(table(&measures, verdict))?;
    }
    Ok(if matches!(verdict, Verdict::Slower { .. }) { Status::No } else { Status::Done }.into())
}

#[derive(Serialize)]
struct Json {
    schema: u32,
    /// `slower`, `faster`, `same` or `cannot_tell`.
    verdict: &'static str,
    /// For `slower` and `faster`: the probability that equal sides would differ this much.
    chance: Option<f64>,
    measures: Vec<Row>,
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

fn json(measures: &[Measure], verdict: Verdict) -> String {
    let (word, chance) = match verdict {
        Verdict::Slower { chance, .. } => ("slower", Some(chance)),
        Verdict::Faster { chance, .. } => ("faster", Some(chance)),
        Verdict::Same => ("same", None),
        Verdict::CannotTell => ("cannot_tell", None),
    };
    let thousandths = |value: f64| (value * 1_000.0).round() / 1_000.0;
    let row = |measure: &Measure| Row {
        tag: measure.tag.clone(),
        point: measure.point,
        before_us: measure.before.iter().map(|ns| ns / 1_000.0).collect(),
        after_us: measure.after.iter().map(|ns| ns / 1_000.0).collect(),
        ratio: thousandths(measure.ratio()),
        noise: thousandths(measure.noise()),
    };
    let json = Json { schema: 1, verdict: word, chance, measures: measures.iter().map(row).collect() };
    serde_json::to_string(&json).expect("a verdict has string keys only")
}

fn table(measures: &[Measure], verdict: Verdict) -> String {
    let runs_before = measures.first().map_or(0, |measure| measure.before.len());
    let runs_after = measures.first().map_or(0, |measure| measure.after.len());
    let has_noise = runs_before + runs_after > 2;
    let mut text = format!("{:<20} {:>12} {:>12} {:>10} {:>10}\n", "us", "before", "after", "change", "noise");
    for measure in measures {
        let name = name(measure);
        let noise = if has_noise { format!("{:.1} %", 100.0 * measure.noise()) } else { "unknown".to_owned() };
        text += &format!(
            "{name:<20} {:>12.1} {:>12.1} {:>10} {noise:>10}\n",
            compare::median(&measure.before) / 1_000.0,
            compare::median(&measure.after) / 1_000.0,
            change(measure)
        );
    }
    let difference = |word: &str, measure: &Measure, chance: f64| {
        let odds = format!("equal sides differ as much {:.2} times in 100", 100.0 * chance);
        format!("{word}: {} by {} ({odds})\n", name(measure), change(measure))
    };
    text + &match verdict {
        Verdict::Slower { measure, chance } => difference("slower", &measures[measure], chance),
        Verdict::Faster { measure, chance } => difference("faster", &measures[measure], chance),
        Verdict::Same => "no difference beyond the noise between runs\n".to_owned(),
        Verdict::CannotTell => format!(
            "cannot tell: {} and {} runs do not show how much runs differ by themselves; give at least {RUNS_MIN} a side, with \
             --before and --after\n",
            runs_before, runs_after
        ),
    }
}

fn name(measure: &Measure) -> String {
    measure.tag.as_ref().map_or(measure.point.to_owned(), |tag| format!("{tag} {}", measure.point))
}

fn change(measure: &Measure) -> String {
    format!("{:+.1} %", 100.0 * (measure.ratio() - 1.0))
}
