//! The thresholds that decide a load's exit status, and whether a step of a search has passed.
//!
//! **Why a latency target implies a share.** Lost requests count as the slowest ([`ordain_hist::percentiles`]), so no
//! p99 is met if more than 1 % are lost, and no p99.9 if more than 0.1 % are.
//! **Not here**: which rates are tried (`search`).

use std::str::FromStr;

use ordain_hist::percentiles::{Percentile, Percentiles, grouped};
use ordain_types::Span;
use ordain_types::duration::exact;
use ordain_types::duration::readable;
use ordain_workload::load::Progress;
use ordain_workload::load::report::{Report, float, micros, seconds};
use serde::{Serialize, Serializer};

use super::results::{LoadResult, NO_REQUESTS, Step, StepKind, never_sent, refused_counts};

/// A share of the offered requests, in percent.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Share(f64);

impl FromStr for Share {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.strip_suffix('%').unwrap_or(text).trim().parse::<f64>().ok();
        match number.filter(|percent| (0.0..=100.0).contains(percent)) {
            // Taken as percent, 0.99 would let nearly any run pass.
            Some(share) if share > 0.0 && share <= 1.0 && !text.ends_with('%') => {
                // This is the share in percent, rounded to seven decimals to hide floating-point noise.
                Err(format!("this is ambiguous; write either {}% or {text}%", (share * 1e9).round() / 1e7))
            }
            Some(percent) => Ok(Self(percent)),
            None => Err("allowed: 0% to 100%, such as 99.9%".to_owned()),
        }
    }
}

impl Share {
    /// Whether `failed` of `offered` requests are too many.
    fn is_missed(self, failed: u64, offered: f64) -> bool {
        // Exactly the share is enough, although 99.9 has no exact binary form.
        float(failed) > offered * (100.0 - self.0) / 100.0 + 1e-6
    }
}

/// A target for one percentile of the latency.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) most: Span,
    flag: &'static str,
    /// The requests that must be within the limit.
    share: Share,
    measured: fn(Percentiles) -> Percentile,
}

impl Limit {
    /// Whether a run had too few requests for this percentile, so that their maximum stands in.
    pub(super) fn has_too_few(self, report: &Report) -> bool {
        (self.measured)(report.offered_latency_us) == Percentile::TooFew
    }

    /// Why the target was missed; `None` if it was met.
    fn missed_in(self, report: &Report) -> Option<String> {
        let Self { name, most, measured, .. } = self;
        let latency = report.offered_latency_us;
        let Some(ns) = measured(latency.or_max()).ns() else { return Some(shortfall(report)) };
        let what = match measured(latency).ns() {
            Some(_) => name.to_owned(),
            None => format!("the maximum latency (used because there were too few requests to compute {name})"),
        };
        (ns > most.get()).then(|| format!("{what} is {}, above the target of {}", readable(ns), exact(most)))
    }
}

/// What a run must achieve.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Targets {
    #[serde(rename = "p99_us", serialize_with = "in_micros")]
    p99: Option<Span>,
    #[serde(rename = "p999_us", serialize_with = "in_micros", skip_serializing_if = "Option::is_none")]
    p999: Option<Span>,
    #[serde(rename = "ordered_percent")]
    ordered: Option<Share>,
    /// The measured time at each rate; `None` for a search.
    #[serde(skip)]
    duration: Option<Span>,
}

fn in_micros<S: Serializer>(span: &Option<Span>, serializer: S) -> Result<S::Ok, S::Error> {
    span.map(|span| micros(span.get())).serialize(serializer)
}

impl Targets {
    /// Without a `duration` these are the targets of a search, which have defaults.
    pub(super) fn new(p99: Option<Span>, p999: Option<Span>, ordered: Option<Share>, duration: Option<Span>) -> Self {
        let mut targets = Self { p99, p999, ordered, duration };
        if duration.is_none() {
            targets.ordered.get_or_insert(Share(100.0));
            // Beside a lenient target for p99.9, this default would decide the search.
            if p999.is_none() {
                targets.p99.get_or_insert(Span::millis(10));
            }
        }
        targets
    }

    /// The targets for the latency.
    pub(super) fn limits(&self) -> impl Iterator<Item = Limit> {
        let limit = |most: Option<Span>, name, flag, percent, measured| {
            most.map(|most| Limit { name, most, flag, share: Share(percent), measured })
        };
        let p99 = limit(self.p99, "p99", "--target-p99", 99.0, Percentiles::p99 as fn(_) -> _);
        p99.into_iter().chain(limit(self.p999, "p99.9", "--target-p999", 99.9, Percentiles::p999))
    }

    /// The targets in words; `None` if there are none.
    pub(super) fn text(&self) -> Option<String> {
        let limits = self.limits().map(|limit| format!("{} within {}", limit.name, exact(limit.most)));
        let ordered = self.ordered.map(|Share(percent)| format!("{percent} % ordered"));
        limits.chain(ordered).reduce(|all, next| format!("{all}, {next}"))
    }

    /// Whether a step of `planned` requests can no longer pass, now that so many have `failed`.
    pub(super) fn is_lost(&self, failed: u64, planned: f64) -> bool {
        self.limits().map(|limit| limit.share).chain(self.ordered).any(|share| share.is_missed(failed, planned))
    }

    /// Whether so many requests wait that a step cannot keep the latency target. Going on would only lengthen the
    /// queue, which participants work off during the next step.
    pub(super) fn is_swamped(&self, progress: &Progress) -> bool {
        // Requests in flight, divided by the rate, are seconds of load that wait. All beyond the target are late.
        // A p99 allows 1 % of the step to be late; this asks for twice that, and for at least a second.
        let late_s = (0.02 * seconds(progress.planned)).max(1.0);
        let waiting = float(progress.in_flight as u64);
        self.limits().any(|limit| waiting > progress.rate * (seconds(limit.most) + late_s))
    }

    /// Why a step of a search or of a list missed the targets, if it did.
    pub(super) fn step(&self, report: &Report, duration: Span) -> Option<String> {
        if report.offered == 0 {
            return Some(NO_REQUESTS.to_owned());
        }
        if self.text().is_none() {
            return is_missed(Share(100.0), report).then(|| shortfall(report));
        }
        if self.duration.is_some() {
            let missed = self.of_run(report, duration);
            return missed.into_iter().map(|(_, why)| why).next();
        }
        // The last answer may be late by the median service time, or a short step would fail for mere distance.
        let slack_s = report.service_us.p50 / 1e6;
        self.share(report)
            .or_else(|| self.limits().find_map(|limit| limit.missed_in(report)))
            .or_else(|| overrun(report, duration, slack_s))
    }

    /// Each target that a run, a list or a whole search missed, with what was measured.
    pub(super) fn missed(&self, result: &LoadResult) -> Vec<String> {
        let Some(duration) = self.duration else {
            // Only a search for the highest rate has no duration. It misses its targets if it has confirmed no rate.
            return self.unconfirmed(result).into_iter().collect();
        };
        if result.steps.is_empty() {
            let missed = self.of_run(&result.report, duration);
            return missed.into_iter().map(|(flag, why)| format!("{flag} was missed: {why}")).collect();
        }
        let at_rate = |step: &Step| {
            let why = step.missed.as_ref().filter(|_| self.text().is_some())?;
            Some(format!("the targets were missed at {}/s: {why}", grouped(step.rate)))
        };
        result.steps.iter().filter_map(at_rate).collect()
    }

    /// The flag of each target that a run at a fixed rate missed, and why.
    fn of_run(&self, report: &Report, duration: Span) -> Vec<(String, String)> {
        // Without `--target-ordered`, one unanswered request misses a latency target, and so does ordering nothing.
        let has_too_few = self.ordered.is_none() && (report.ordered == 0 || report.unanswered > 0);
        let mut missed = Vec::new();
        for limit in self.limits() {
            let slack_s = 0.0;
            let why = if has_too_few {
                Some(shortfall(report))
            } else {
                limit.missed_in(report).or_else(|| overrun(report, duration, slack_s))
            };
            missed.extend(why.map(|why| (limit.flag.to_owned(), why)));
        }
        if let Some(Share(percent)) = self.ordered {
            missed.extend(self.share(report).map(|why| (format!("--target-ordered {percent}%"), why)));
        }
        missed
    }

    /// Why a search has no result, if it has none.
    fn unconfirmed(&self, result: &LoadResult) -> Option<String> {
        if result.best.is_some() {
            return None;
        }
        let targets = self.text()?;
        let last = result.steps.iter().rfind(|step| step.kind != StepKind::Curve).map(|step| {
            format!(". Last step, at {}/s: {}", grouped(step.rate), step.missed.as_deref().unwrap_or("passed"))
        });
        let long =
            if result.steps.iter().any(|step| step.passed) { " for long enough; increase --duration" } else { "" };
        Some(format!("no rate met the targets ({targets}){long}{}", last.unwrap_or_default()))
    }

    /// Why the target for the ordered share was missed; `None` if it was met, or there is none.
    fn share(&self, report: &Report) -> Option<String> {
        (is_missed(self.ordered?, report) || report.ordered == 0).then(|| shortfall(report))
    }
}

/// Why the answers did not keep up, if the last came more than 5 % of the duration, plus `slack_s`, after the planned
/// end. That misses any target for the latency.
fn overrun(report: &Report, duration: Span, slack_s: f64) -> Option<String> {
    let took = report.seconds;
    let planned = seconds(duration);
    (took > 1.05 * planned + slack_s)
        .then(|| format!("the cluster could not sustain the rate: a {planned} s test took {took:.3} s"))
}

fn is_missed(share: Share, report: &Report) -> bool {
    share.is_missed(report.offered.saturating_sub(report.ordered), float(report.offered))
}

/// What became of the requests that were not ordered.
fn shortfall(report: &Report) -> String {
    let Report { offered, ordered, unanswered, .. } = report;
    if *offered == 0 {
        return NO_REQUESTS.to_owned();
    }
    let [offered, ordered] = [offered, ordered].map(grouped);
    let mut parts = Vec::new();
    parts.extend(refused_counts(report));
    if *unanswered > 0 {
        parts.push(format!("{} of {offered} requests unanswered{}", grouped(unanswered), never_sent(report)));
    }
    if parts.is_empty() { format!("{ordered} of {offered} requests ordered") } else { parts.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How a run of 1,000 requests with a p99 of 2 ms misses the targets.
    fn missed(p99_ms: Option<u64>, ordered: Option<&str>, refused: u64, unanswered: u64) -> Vec<String> {
        let mut answered = ordain_hist::histogram();
        answered.record_n(1_999_000, 1_000 - refused - unanswered).unwrap();
        let report = Report {
            offered: 1_000,
            ordered: 1_000 - refused - unanswered,
            refused: [("overloaded", refused)].into(),
            unanswered,
            never_sent: unanswered / 2,
            offered_latency_us: Percentiles::of(&answered, refused + unanswered),
            ..Report::default()
        };
        let p99 = p99_ms.map(Span::millis);
        let ordered = ordered.map(|text| text.parse().unwrap());
        Targets::new(p99, None, ordered, Some(Span::secs(1))).missed(&LoadResult { report, ..LoadResult::default() })
    }

    #[test]
    fn each_target_is_judged_by_itself_and_exactly() {
        assert!(missed(None, None, 500, 400).is_empty());
        assert!(missed(None, Some("99.9%"), 1, 0).is_empty() && missed(Some(2), Some("90"), 5, 5).is_empty());
        let share = "--target-ordered 99.9% was missed: 2 of 1,000 requests unanswered (1 of them never sent)";
        assert_eq!(missed(Some(2), Some("99.9%"), 0, 2), [share]);
        let p99 = "--target-p99 was missed: p99 is 2.00 ms, above the target of 1 ms";
        assert_eq!(missed(Some(1), Some("99.9%"), 0, 2), [p99, share]);
    }

    #[test]
    fn latency_target_alone_is_not_met_by_refusing() {
        let misses =
            [(10, 0), (11, 0), (0, 1)].map(|(refused, unanswered)| missed(Some(2), None, refused, unanswered).len());
        assert_eq!(misses, [0, 1, 1]);
    }

    #[test]
    fn a_lenient_share_does_not_take_lost_requests_out_of_p99() {
        let why = "--target-p99 was missed: 50 of 1,000 requests refused: overloaded 50";
        assert_eq!(missed(Some(2), Some("90%"), 50, 0), [why]);
    }

    #[test]
    fn share_that_may_be_a_fraction_is_refused() {
        assert_eq!(Share::from_str("0.999").unwrap_err(), "this is ambiguous; write either 99.9% or 0.999%");
        assert!(["101%", "-1", "nan", "", "%"].iter().all(|text| Share::from_str(text).is_err()));
    }

    #[test]
    fn a_target_for_p999_sees_what_p99_hides_and_replaces_the_default_of_a_search() {
        let mut answered = ordain_hist::histogram();
        answered.record_n(1_000_000, 9_950).unwrap();
        answered.record_n(40_000_000, 50).unwrap();
        let offered_latency_us = Percentiles::of(&answered, 0);
        let report = Report { offered: 10_000, ordered: 10_000, offered_latency_us, ..Report::default() };
        assert_eq!(Targets::new(None, None, None, None).step(&report, Span::secs(1)), None);
        let targets = Targets::new(None, Some(Span::millis(20)), None, None);
        assert_eq!(targets.text().unwrap(), "p99.9 within 20 ms, 100 % ordered");
        assert_eq!(targets.step(&report, Span::secs(1)).unwrap(), "p99.9 is 40.0 ms, above the target of 20 ms");
        let lenient = Targets::new(None, Some(Span::secs(1)), Some(Share(50.0)), None);
        assert_eq!([10, 11].map(|failed| lenient.is_lost(failed, 10_000.0)), [false, true]);
    }

    #[test]
    fn a_step_without_requests_never_passes() {
        let second = Span::secs(1);
        for (p99, duration) in [(None, Some(second)), (Some(second), Some(second)), (None, None)] {
            let missed = Targets::new(p99, None, None, duration).step(&Report::default(), second);
            assert_eq!(missed.as_deref(), Some(NO_REQUESTS));
        }
    }
}
