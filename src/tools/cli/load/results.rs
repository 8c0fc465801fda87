//! What a run or a search has measured, and the words for requests that were not ordered.

use ordain_hist::percentiles::{Percentiles, grouped};
use ordain_workload::load::report::Report;
use serde::Serialize;

/// A step needs about so many requests, even for its median.
pub(super) const STEP_REQUESTS_MIN: f64 = 10.0;
/// Why a run or a step without requests has not passed.
pub(super) const NO_REQUESTS: &str = "no request was offered in the measured time";

/// The result of a run, a list of rates, or a search.
#[derive(Debug, Default)]
pub struct LoadResult {
    /// The run, or the step of the best rate. Without one, it is the first step of a list or the last of a search.
    pub report: Report,
    /// The steps of a list or a search.
    pub steps: Vec<Step>,
    /// The highest rate that a search has confirmed, or up to which all rates of a list have passed.
    pub best: Option<f64>,
    /// The ceiling of a search, if it had one.
    pub ceiling: Option<f64>,
}

impl LoadResult {
    /// Whether the steps are those of a list of rates.
    pub(super) fn is_list(&self) -> bool {
        self.steps.first().is_some_and(|step| step.kind == StepKind::Listed)
    }

    /// The lowest rate above the best that was missed in a step of full length.
    pub(super) fn lowest_missed(&self) -> Option<f64> {
        let deciding = self.steps.iter().filter(|step| matches!(step.kind, StepKind::Confirmation | StepKind::Listed));
        let missed = deciding.filter(|step| !step.passed && !step.is_interrupted).map(|step| step.rate);
        missed.filter(|rate| Some(*rate) > self.best).reduce(f64::min)
    }
}

/// What a step is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// A short step of a search.
    Estimate,
    /// A long step of a search.
    Confirmation,
    /// A step after a search, which only adds a point to the curve.
    Curve,
    /// A rate of the user's list.
    Listed,
}

impl StepKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Estimate | Self::Listed => "step",
            Self::Confirmation => "confirmation",
            Self::Curve => "curve",
        }
    }
}

/// One step of a list or a search.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    /// What it is for.
    pub kind: StepKind,
    /// Requests a second offered.
    pub rate: f64,
    /// Requests a second ordered.
    pub ordered_per_s: f64,
    /// 99th percentile of the answered requests' latency.
    pub p99_us: f64,
    /// The latency of all offered requests: the lost ones count as the slowest.
    pub offered_latency_us: Percentiles,
    /// Requests that got a final refusal.
    pub refused: u64,
    /// Requests that got no answer in time.
    pub unanswered: u64,
    /// Whether it met the targets.
    pub passed: bool,
    /// Why it did not pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<String>,
    /// The measured time.
    pub seconds: f64,
    /// Whether it is one of the long steps, which alone decide the result.
    pub confirmation: bool,
    /// Whether it was ended from outside, and so says nothing about its rate.
    #[serde(skip)]
    pub is_interrupted: bool,
}

impl Step {
    pub(super) fn of(rate: f64, kind: StepKind, report: &Report, missed: Option<String>) -> Self {
        Self {
            kind,
            rate: rounded(rate),
            ordered_per_s: report.ordered_per_s,
            p99_us: report.latency_us.p99,
            offered_latency_us: report.offered_latency_us,
            refused: report.refused.values().sum(),
            unanswered: report.unanswered,
            passed: missed.is_none(),
            missed,
            seconds: report.seconds,
            confirmation: kind == StepKind::Confirmation,
            is_interrupted: false,
        }
    }

    /// Refused and unanswered requests together.
    pub(super) const fn lost(&self) -> u64 {
        self.refused + self.unanswered
    }

    pub(super) fn verdict(&self) -> String {
        self.missed.as_ref().map_or_else(|| "passed".to_owned(), |why| format!("missed: {why}"))
    }
}

/// A rate as it is reported: a whole number, unless it is very low.
pub(super) fn rounded(rate: f64) -> f64 {
    if rate < 10.0 { (rate * 100.0).round() / 100.0 } else { rate.round() }
}

/// What to add wherever requests are called unanswered.
pub(super) fn never_sent(report: &Report) -> String {
    if report.never_sent > 0 { format!(" ({} of them never sent)", grouped(report.never_sent)) } else { String::new() }
}

/// How much was refused, by reason; `None` if nothing was.
pub(super) fn refused_counts(report: &Report) -> Option<String> {
    let refused: u64 = report.refused.values().sum();
    let reasons: Vec<String> =
        report.refused.iter().map(|(name, count)| format!("{name} {}", grouped(count))).collect();
    (refused > 0).then(|| {
        format!("{} of {} requests refused: {}", grouped(refused), grouped(report.offered), reasons.join(", "))
    })
}
