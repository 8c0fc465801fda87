//! The result of a load in one sentence, and the capacity curve of a list of rates or a search.
//!
//! **Why the headline has the reservations.** It is all that some readers take in. So it calls a rate the capacity only
//! if a higher one has missed, and it names whatever makes the run unfit as a measurement.
//! **Not here**: drawing ([`ordain_hist::plot::capacity`]).

use ordain_hist::about::{INTERRUPTED, Load};
use ordain_hist::percentiles::{Percentile, grouped};
use ordain_hist::plot::capacity::{self, Capacity};
use ordain_types::duration::readable;
use ordain_workload::load::report::Report;

use super::assessment::Assessment;
use super::machines::Servers;
use super::results::{LoadResult, NO_REQUESTS, Step, StepKind};
use crate::out;

/// A short step is drawn up to this factor above the highest longer one. Beyond, it would squeeze the curve.
const BRIEF_REACH: f64 = 1.6;
/// The characters that fit a line of the picture's heading, and of its notes.
const TITLE_WIDTH: usize = 90;
const NOTE_WIDTH: usize = 130;

/// The result, with its reservations.
pub(super) fn headline(result: &LoadResult, verdict: &Assessment) -> String {
    let mut text = if result.steps.is_empty() {
        of_run(&result.report, verdict)
    } else if result.is_list() {
        of_list(result, verdict)
    } else {
        of_search(result, verdict)
    };
    let has_result = result.best.is_some() || verdict.targets_met == Some(true);
    if let Some(limit) = verdict.targets.limits().find(|limit| has_result && limit.has_too_few(&result.report)) {
        text += &format!("; {} was judged by the maximum, because of too few requests", limit.name);
    }
    for flaw in verdict.remarks.iter().filter(|remark| remark.is_flaw()) {
        text += &format!("; {}", flaw.text());
    }
    if verdict.interrupted {
        text += &format!("; {INTERRUPTED}");
    }
    text
}

fn p99(report: &Report) -> String {
    match report.offered_latency_us.p99() {
        Percentile::Took(ns) => format!("p99 latency {}", readable(ns)),
        Percentile::Lost => "too many lost requests to compute p99".to_owned(),
        _ => "too few requests to compute p99".to_owned(),
    }
}

fn of_run(report: &Report, verdict: &Assessment) -> String {
    if report.ordered == 0 {
        return "No request was ordered".to_owned();
    }
    let mut text = format!("Throughput {}/s, {}", grouped(report.ordered_per_s.round()), p99(report));
    let lost = report.offered.saturating_sub(report.ordered);
    if lost > 0 {
        text += &format!("; {} of {} requests were not ordered", grouped(lost), grouped(report.offered));
    }
    if verdict.targets_met == Some(false) {
        text += "; the targets were missed";
    }
    text
}

fn of_list(result: &LoadResult, verdict: &Assessment) -> String {
    // Requests arrive at random, so a step may have none. That says nothing about the cluster.
    let first_missed = result.steps.iter().find(|step| !step.passed);
    if let Some(empty) = first_missed.filter(|step| step.missed.as_deref() == Some(NO_REQUESTS)) {
        return format!("No result at {}/s, because {NO_REQUESTS}; increase --duration", grouped(empty.rate));
    }
    let (met, missed) = match verdict.targets.text() {
        Some(targets) => (format!("The targets ({targets}) were met"), "they were missed"),
        None => ("Every request was ordered".to_owned(), "requests were lost"),
    };
    let at = result.lowest_missed().map(grouped);
    match (result.best.map(grouped), at) {
        (Some(best), Some(at)) => format!("{met} up to {best}/s, with {}; {missed} at {at}/s", p99(&result.report)),
        (Some(best), None) => format!("{met} up to the highest rate tested, {best}/s, with {}", p99(&result.report)),
        (None, Some(at)) => match verdict.targets.text() {
            Some(targets) => format!("The targets ({targets}) were missed even at the lowest rate, {at}/s"),
            None => format!("Requests were lost even at the lowest rate, {at}/s"),
        },
        (None, None) => "No rate was tested to its end".to_owned(),
    }
}

fn of_search(result: &LoadResult, verdict: &Assessment) -> String {
    let targets = verdict.targets.text().unwrap_or_default();
    let Some(best) = result.best else {
        let how_long = if result.steps.iter().any(|step| step.passed) { " for long enough" } else { "" };
        return format!("No result: no rate met the targets ({targets}){how_long}");
    };
    let rate = grouped(best);
    let mut text = if result.lowest_missed().is_some() {
        format!("Capacity {rate}/s ({targets})")
    } else if result.ceiling == Some(best) {
        format!("Capacity at least {rate}/s ({targets}); the search stopped at its ceiling")
    } else {
        format!("Capacity at least {rate}/s ({targets}); no higher rate was tested for long enough")
    };
    let is_miss_of_curve = |step: &&Step| step.kind == StepKind::Curve && !step.passed && !step.is_interrupted;
    if let Some(step) = result.steps.iter().find(is_miss_of_curve) {
        text += &format!("; but a later step at {}/s missed the targets", grouped(step.rate));
    }
    text
}

/// The curve for a page that has the headline and the servers elsewhere.
pub(super) fn curve(result: &LoadResult, verdict: &Assessment) -> Capacity {
    let is_brief = |step: &Step| step.kind == StepKind::Estimate;
    let finished = || result.steps.iter().filter(|step| !step.is_interrupted);
    let highest_long = finished().filter(|step| step.confirmation).map(|step| step.rate).reduce(f64::max);
    let reach = highest_long.map_or(f64::INFINITY, |rate| rate * BRIEF_REACH);
    let (drawn, beyond): (Vec<&Step>, Vec<&Step>) = finished().partition(|step| step.rate <= reach);
    let point = |step: &&Step| capacity::Step {
        rate: step.rate,
        ordered_per_s: step.ordered_per_s,
        latency: step.offered_latency_us,
        is_brief: is_brief(step),
        has_passed: step.passed,
    };
    let mut steps: Vec<_> = drawn.iter().map(point).collect();
    steps.sort_by(|one, other| one.rate.total_cmp(&other.rate));

    let mut notes = vec![
        "Latency counts from a request's scheduled time. A refused or unanswered request counts as the slowest."
            .to_owned(),
    ];
    if steps.iter().any(|step| step.latency.p999() == Percentile::TooFew) {
        notes.push(
            "A percentile is left out where a step had too few requests: p99 needs 100, and p99.9 needs 1,000."
                .to_owned(),
        );
    }
    if steps.iter().any(|step| step.is_brief) {
        notes.push("Hollow dots are the search's short steps, which only estimate.".to_owned());
    }
    if let Some(lowest) = beyond.iter().map(|step| step.rate).reduce(f64::min) {
        notes.push(format!("Short steps at {}/s and above are not drawn.", grouped(lowest)));
    }
    let targets = verdict.targets.limits().map(|limit| (limit.name, limit.most.get())).collect();
    Capacity { title: Vec::new(), steps, targets, best: result.best, notes }
}

/// The curve as a picture that can stand alone.
pub(super) fn picture(result: &LoadResult, verdict: &Assessment, servers: &Servers, load: &Load) -> Capacity {
    let lines = |text: &str, width| out::wrap(text, width).into_iter().map(String::from).collect::<Vec<_>>();
    let mut picture = curve(result, verdict);
    picture.title = lines(&headline(result, verdict), TITLE_WIDTH);
    for note in [format!("Load: {load}"), servers.summary()] {
        picture.notes.extend(lines(&note, NOTE_WIDTH));
    }
    picture
}

#[cfg(test)]
mod tests {
    use ordain_types::Span;

    use super::*;
    use crate::load::assessment::Course;
    use crate::load::harm::Ids;
    use crate::load::targets::Targets;

    #[test]
    fn the_headline_claims_no_more_than_the_steps_show() {
        use StepKind::{Confirmation, Curve, Estimate, Listed};
        let said = |steps: &[(StepKind, f64, bool)], best, ceiling| {
            let step = |&(kind, rate, passed): &(_, _, bool)| {
                Step::of(rate, kind, &Report::default(), (!passed).then(|| "slow".to_owned()))
            };
            // The step that is reported looks good, as the last step of a search without a result may.
            let mut answered = ordain_hist::histogram();
            answered.record_n(1_000, 100).unwrap();
            let offered_latency_us = ordain_hist::percentiles::Percentiles::of(&answered, 0);
            let report = Report { offered: 100, ordered: 100, offered_latency_us, ..Report::default() };
            let result = LoadResult { report, steps: steps.iter().map(step).collect(), best, ceiling };
            let duration = result.is_list().then_some(Span::secs(1));
            let targets = Targets::new(Some(Span::millis(5)), None, None, duration);
            headline(&result, &Assessment::of(&result, Course::default(), targets, Ids::of(true, 1)))
        };
        let passed = (Confirmation, 500.0, true);
        for (steps, best, ceiling, begins, ends) in [
            (&[(Estimate, 500.0, false)][..], None, None, "No result: no rate met", "ordered)"),
            (&[(Estimate, 500.0, true), (Confirmation, 400.0, false)], None, None, "No result", "long enough"),
            (&[passed, (Confirmation, 600.0, false)], Some(500.0), None, "Capacity 500/s", "ordered)"),
            (&[passed], Some(500.0), Some(500.0), "Capacity at least 500/s", "its ceiling"),
            (&[(Estimate, 900.0, false), passed], Some(500.0), None, "Capacity at least 500/s", "long enough"),
            (&[passed, (Curve, 75.0, false)], Some(500.0), Some(500.0), "Capacity", "at 75/s missed the targets"),
            (&[(Listed, 50.0, true), (Listed, 90.0, false)], Some(50.0), None, "The targets", "missed at 90/s"),
            (&[(Listed, 50.0, false), (Listed, 90.0, true)], None, None, "The targets", "the lowest rate, 50/s"),
        ] {
            let text = said(steps, best, ceiling);
            assert!(text.starts_with(begins) && text.ends_with(ends), "{text}");
        }
    }

    #[test]
    fn a_step_without_requests_is_not_blamed_on_the_cluster() {
        let empty = Step::of(10.0, StepKind::Listed, &Report::default(), Some(NO_REQUESTS.to_owned()));
        let result = LoadResult { steps: vec![empty], ..LoadResult::default() };
        let targets = Targets::new(None, None, None, Some(Span::secs(1)));
        let text = headline(&result, &Assessment::of(&result, Course::default(), targets, Ids::of(true, 1)));
        assert!(text.starts_with("No result at 10/s, because no request"), "{text}");
    }
}
