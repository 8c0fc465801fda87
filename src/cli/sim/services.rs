//! `ordain sim --faults services`, whose schedules count other things than those of the order.

use std::process::ExitCode;

use indicatif::ProgressBar;
use ordain_os::clock;
use ordain_sim::Violation;
use ordain_sim::services::{self, Report};

use crate::error::{Error, Status};
use crate::out;

pub(super) fn run(seed: u64, schedules: u64, servers: usize, as_json: bool) -> Result<ExitCode, Error> {
    let started = clock::monotonic();
    let bar = ProgressBar::new(schedules);
    let report = services::run_all(seed, schedules, servers, |done| bar.set_position(done));
    bar.finish_and_clear();
    let ms = clock::monotonic().since(started).get() / 1_000_000;
    print(&report, seed, ms, as_json)?;

    if let Some(Violation { schedule, broken, at_ns }) = report.violation.as_deref() {
        out::notes(format_args!("ordain: {} violated after {at_ns} ns: {}", broken.rule, broken.what));
        out::note(format_args!("replay: {}", services::replay(schedule)));
        return Ok(Status::No.into());
    }
    match report.coverage.shortfall() {
        Some(shortfall) => Err(Error::no(shortfall)),
        None => Ok(Status::Done.into()),
    }
}

fn print(report: &Report, seed: u64, ms: u64, as_json: bool) -> Result<(), Error> {
    let violations = u64::from(report.violation.is_some());
    let head = [("seed", seed), ("schedules", report.coverage.schedules + violations), ("violations", violations)];
    let rows = head.into_iter().chain(report.coverage.counts()).chain([("ms", ms)]);
    if as_json {
        return Ok(out::line(rows.collect::<serde_json::Value>())?);
    }
    for (name, count) in rows {
        out::line(format_args!("{:<24}{count:>12}", name.replace('_', " ")))?;
    }
    Ok(())
}
