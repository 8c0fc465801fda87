//! Runs a load at one rate, or at one after another: those of the user's list, or those that a search asks for.
//!
//! **Not here**: which rates a search tries (`search`), and whether a step has passed (`targets`).

use std::cell::Cell;

use ordain_hist::about::Remark;
use ordain_os::clock;
use ordain_types::Span;
use ordain_types::duration::exact;
use ordain_workload::load::conditions::Conditions;
use ordain_workload::load::report::{Report, seconds};
use ordain_workload::load::workload::Workload;
use ordain_workload::load::{Generator, LoadError, Phase, Progress};

use super::args::Args;
use super::assessment;
use super::cpu::Processes;
use super::results::{LoadResult, Step, StepKind, rounded};
use super::search::{self, Scope, Tried};
use super::show::Bar;
use super::targets::Targets;
use crate::error::Error;
use crate::signals::Interrupt;

/// A search, as the flags ask for it.
#[derive(Clone, Copy)]
pub(super) struct Search {
    scope: Scope,
    ceiling: Option<f64>,
    whole: Span,
    wants_curve: bool,
}

impl Search {
    pub(super) fn of(args: &Args, workload: Option<&Workload>) -> Self {
        let scope = Scope::new(workload, args.max_rate);
        Self { scope, ceiling: args.max_rate, whole: args.duration, wants_curve: args.wants_curve() }
    }

    /// The time for finding the highest rate.
    fn time(self) -> Span {
        if self.wants_curve { search::time_before_curve(self.whole) } else { self.whole }
    }

    /// Checks that there is time for a result, which takes a short step and a long one.
    pub(super) fn check(self) -> Result<(), Error> {
        let suffices = |whole| search::can_confirm(self.scope, Self { whole, ..self }.time());
        if suffices(self.whole) {
            return Ok(());
        }
        let up_to = self.ceiling.map(|rate| format!(" up to --max-rate {rate}")).unwrap_or_default();
        // A day is enough for the lowest ceiling.
        let needed_s = (1..=86_400).find(|whole_s| suffices(Span::secs(*whole_s)));
        let longer = needed_s.map_or_else(|| "a longer one".to_owned(), |s| format!("--duration {s}s or more"));
        Err(Error::usage(format!(
            "--duration {} is too short for a search{up_to}, which needs at least two steps of over 100 requests each; \
             give {longer}",
            exact(self.whole)
        )))
    }
}

/// Runs steps, and collects their result.
pub(super) struct Runner<'a> {
    generator: &'a mut Generator,
    targets: Targets,
    processes: &'a Processes,
    stop: &'a Interrupt,
    result: LoadResult,
    /// Those of the step that is reported.
    conditions: Conditions,
    /// The sums of all steps.
    duplicates: u64,
    contradictions: u64,
}

impl<'a> Runner<'a> {
    pub(super) fn new(
        generator: &'a mut Generator,
        targets: Targets,
        processes: &'a Processes,
        stop: &'a Interrupt,
    ) -> Self {
        let result = LoadResult::default();
        Self {
            generator,
            targets,
            processes,
            stop,
            result,
            conditions: Conditions::default(),
            duplicates: 0,
            contradictions: 0,
        }
    }

    /// Runs each of these rising rates.
    pub(super) fn list(mut self, rates: &[f64], args: &Args) -> Result<(LoadResult, Conditions), LoadError> {
        for &rate in rates {
            let report = self.step(Phase { rate, warmup: args.warmup, duration: args.duration }, StepKind::Listed)?;
            let have_all_passed = self.result.steps.iter().all(|step| step.passed);
            if have_all_passed {
                self.result.best = Some(rounded(rate));
            }
            if have_all_passed || self.result.steps.len() == 1 {
                self.keep(report);
            }
            if self.must_end() {
                break;
            }
        }
        Ok(self.finish())
    }

    /// Runs the steps that the search asks for, and then those of its curve.
    pub(super) fn search(mut self, search: Search) -> Result<(LoadResult, Conditions), LoadError> {
        let start = clock::monotonic();
        let mut tried = Vec::new();
        let mut left = search.time();
        self.result.ceiling = search.ceiling.map(rounded);
        while let Some((phase, confirms)) = search::next(search.scope, &tried, search.time(), left) {
            let report = self.step(phase, if confirms { StepKind::Confirmation } else { StepKind::Estimate })?;
            let passed = self.result.steps.last().is_some_and(|step| step.passed);
            tried.push(Tried { rate: phase.rate, confirms, passed, ordered: report.ordered_per_s });
            self.result.best = search::confirmed(&tried).map(rounded);
            // The report is that of the best confirmed step, or of the latest step while none is confirmed.
            if (passed && confirms) || self.result.best.is_none() {
                self.keep(report);
            }
            if self.must_end() {
                break;
            }
            left = start.plus(search.time()).since(clock::monotonic());
        }
        if search.wants_curve {
            let left = start.plus(search.whole).since(clock::monotonic());
            for phase in search::curve(&tried, search.whole, left) {
                if self.must_end() {
                    break;
                }
                self.step(phase, StepKind::Curve)?;
            }
        }
        Ok(self.finish())
    }

    /// Runs a step, judges it, and adds it to the result.
    fn step(&mut self, phase: Phase, kind: StepKind) -> Result<Report, LoadError> {
        let targets = self.targets;
        let planned = phase.rate * seconds(phase.duration);
        // A step of a search that cannot pass any more leaves its time to the next, and spares the cluster.
        let may_end_early = matches!(kind, StepKind::Estimate | StepKind::Confirmation);
        let was_swamped = Cell::new(false);
        let is_lost = |progress: &Progress| {
            was_swamped.set(was_swamped.get() || (may_end_early && targets.is_swamped(progress)));
            was_swamped.get() || (may_end_early && targets.is_lost(progress.failed, planned))
        };
        let report = run_until_lost(self.generator, phase, self.processes, self.stop, &is_lost)?;
        let is_interrupted = self.must_end();
        let missed = if is_interrupted {
            Some("interrupted".to_owned())
        } else if was_swamped.get() {
            Some("the answers fell more than one second behind the requests".to_owned())
        } else if let Some(Remark::Flaw(mostly_declined)) = assessment::declines(&report) {
            Some(mostly_declined)
        } else {
            targets.step(&report, phase.duration)
        };
        self.duplicates += report.duplicates;
        self.contradictions += report.contradictions;
        self.result.steps.push(Step { is_interrupted, ..Step::of(phase.rate, kind, &report, missed) });
        Ok(report)
    }

    fn must_end(&self) -> bool {
        self.stop.is_set() || self.generator.has_failed()
    }

    /// Makes the step that has just ended the one that is reported.
    fn keep(&mut self, report: Report) {
        self.result.report = report;
        self.conditions = self.generator.conditions().clone();
    }

    fn finish(mut self) -> (LoadResult, Conditions) {
        // An order that broke in any step is broken, whichever step is reported.
        self.result.report.duplicates = self.duplicates;
        self.result.report.contradictions = self.contradictions;
        (self.result, self.conditions)
    }
}

/// Runs one phase with a progress bar, and accounts the processor time from the end of its warm-up on.
///
/// # Errors
/// If the trace or the log cannot be opened.
pub fn one(
    generator: &mut Generator,
    phase: Phase,
    processes: &Processes,
    stop: &Interrupt,
) -> Result<Report, LoadError> {
    run_until_lost(generator, phase, processes, stop, &|_| false)
}

/// As [`one`], but ends as soon as the phase `is_lost`.
fn run_until_lost(
    generator: &mut Generator,
    phase: Phase,
    processes: &Processes,
    stop: &Interrupt,
    is_lost: &dyn Fn(&Progress) -> bool,
) -> Result<Report, LoadError> {
    let bar = Bar::new();
    let mut cpu_after_warmup = None;
    let lost = Cell::new(false);
    let must_end = || stop.is_set() || lost.get();
    let mut report = generator.run(phase, &must_end, &mut |progress| {
        if cpu_after_warmup.is_none() && progress.elapsed >= phase.warmup {
            cpu_after_warmup = Some(processes.seconds());
        }
        lost.set(lost.get() || is_lost(progress));
        bar.show(progress);
    })?;
    bar.clear();
    report.cpu_seconds = cpu_after_warmup.map(|before| processes.since(&before)).unwrap_or_default();
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ceiling: Option<f64>, whole: Span, wants_curve: bool) -> Result<(), String> {
        let search = Search { scope: Scope::new(None, ceiling), ceiling, whole, wants_curve };
        search.check().map_err(|error| error.to_string())
    }

    #[test]
    fn a_search_without_time_for_a_long_step_is_refused_with_a_duration_that_suffices() {
        let error = check(Some(30.0), Span::secs(10), true).unwrap_err();
        assert!(error.contains("up to --max-rate 30,") && error.ends_with("--duration 11s or more"), "{error}");
        assert_eq!(check(Some(30.0), Span::secs(11), true), Ok(()));
        assert_eq!(check(Some(30.0), Span::secs(10), false), Ok(()));

        let error = check(None, Span::millis(150), false).unwrap_err();
        assert!(!error.contains("--max-rate") && error.ends_with("--duration 1s or more"), "{error}");
    }
}
