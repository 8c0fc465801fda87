//! Judges a finished load once, so that its text, JSON, page, interval log and exit status tell the same story.
//!
//! **Why a flaw misses every target.** A target is a statement about the whole cluster doing its real work. A run
//! without one of the servers, or one in which the service mostly declined, shows nothing about that.
//! **Not here**: the thresholds (`targets`), advice on refusals and timeouts ([`super::show`]).

use ordain_hist::about::{self, Remark};
use ordain_hist::percentiles::grouped;
use ordain_types::Instance;
use ordain_workload::load::conditions::{Conditions, Participation, ServerUse};
use ordain_workload::load::report::{Report, float};
use serde::Serialize;

use super::harm::Ids;
use super::results::LoadResult;
use super::targets::Targets;

/// A server that was avoided for this share of the time gets a caveat, and for that share it is a flaw.
const AVOIDED_NOTABLY: f64 = 0.05;
const AVOIDED_THROUGHOUT: f64 = 0.9;
/// A busy host causes shorter failovers all the time.
const AVOIDED_MIN_S: f64 = 0.25;

const INTERRUPTED: &str = "interrupted: the results cover only part of the run";
const ABOUT_DECLINES: &str = "the results may look too good, because declined calls count as ordered and may take less \
     work. For realistic results, use --data-from with calls that succeed";
const ABOUT_SERVERS: &str = "run `ordain status` to see whether a server is down or excluded as slow. If the servers \
     are healthy, check the network between them and this host";

/// What has happened during a run, apart from its requests.
#[derive(Debug, Default)]
pub(super) struct Course {
    pub(super) conditions: Conditions,
    pub(super) interrupted: bool,
    /// The first and the last instance, if they differ.
    pub(super) instances: Option<(Instance, Instance)>,
}

/// What is said of a run besides its results.
#[derive(Debug, Serialize)]
pub(super) struct Assessment {
    pub(super) participant_ids: Ids,
    pub(super) targets: Targets,
    /// Null if there are no targets.
    pub(super) targets_met: Option<bool>,
    pub(super) targets_missed: Vec<String>,
    pub(super) interrupted: bool,
    #[serde(flatten)]
    pub(super) conditions: Conditions,
    /// They stand beside the targets, and in the interval log.
    #[serde(skip)]
    pub(super) remarks: Vec<Remark>,
    /// All that went wrong, with what to do. It also goes to stderr, and to the top of the page.
    pub(super) warnings: Vec<String>,
}

impl Assessment {
    pub(super) fn of(result: &LoadResult, course: Course, targets: Targets, participant_ids: Ids) -> Self {
        let Course { conditions, interrupted, instances } = course;
        let report = &result.report;
        let mut remarks = Vec::new();
        let mut warnings = Vec::new();
        if report.duplicates + report.contradictions > 0 {
            // It has its warning among those of the report.
            remarks.push(Remark::Flaw("the order is broken".to_owned()));
        }
        if let Some((first, last)) = instances {
            let text =
                format!("the cluster's state was replaced during the run (instance {first} became instance {last})");
            warnings.push(format!("{text}; someone may have restored, resized or reinitialized the cluster"));
            remarks.push(Remark::Flaw(text));
        }
        if let Some(remark) = declines(report) {
            warnings.push(format!("{}; {ABOUT_DECLINES}", remark.text()));
            remarks.push(remark);
        }
        for remark in servers(&conditions, report.seconds) {
            warnings.push(format!("{}; {ABOUT_SERVERS}", remark.text()));
            remarks.push(remark);
        }
        let has_targets = targets.text().is_some();
        for remark in unused_servers(&conditions) {
            // Using one server is no fault. But whoever reads only that the targets are met must learn of it.
            if has_targets {
                warnings.push(format!("{}; check with `ordain status`", remark.text()));
            }
            remarks.push(remark);
        }
        if interrupted {
            warnings.push(INTERRUPTED.to_owned());
            remarks.push(Remark::Caveat(about::INTERRUPTED.to_owned()));
        }

        let mut targets_missed = targets.missed(result);
        if has_targets {
            let flaws = remarks.iter().filter(|remark| remark.is_flaw());
            targets_missed.extend(flaws.map(|flaw| format!("all targets count as missed, because {}", flaw.text())));
            if interrupted {
                targets_missed.push("all targets count as missed, because the run was interrupted".to_owned());
            }
        }
        warnings.extend(targets_missed.iter().cloned());
        let targets_met = has_targets.then_some(targets_missed.is_empty());
        Self { participant_ids, targets, targets_met, targets_missed, interrupted, conditions, remarks, warnings }
    }

    /// The targets, whether they were met, and the remarks on the run; `None` if there are no targets.
    pub(super) fn text(&self) -> Option<String> {
        let mut text = format!("{}: {}", if self.targets_met? { "met" } else { "missed" }, self.targets.text()?);
        for remark in &self.remarks {
            text += &format!("; {}", remark.text());
        }
        Some(text)
    }
}

/// The remark on declined calls, if there were any. Some declines are a service's normal business.
pub(super) fn declines(report: &Report) -> Option<Remark> {
    let summary = report.workload.as_ref().filter(|summary| summary.declined > 0)?;
    // The reason is another program's, and must not steer the terminal.
    let reason = summary.first_decline.as_deref().unwrap_or_default().escape_debug();
    let [declined, offered] = [summary.declined, report.offered].map(grouped);
    let text = format!("the service declined {declined} of {offered} calls (first reason: {reason})");
    Some(if 2 * summary.declined > report.ordered { Remark::Flaw(text) } else { Remark::Caveat(text) })
}

/// A remark on each server that has not served the load for all of the measured `seconds`.
fn servers(conditions: &Conditions, seconds: f64) -> Vec<Remark> {
    // If no server has answered, none stands out, and the lost requests say it all.
    if conditions.servers.iter().all(|server| server.answered == 0) {
        return Vec::new();
    }
    let remark = |server: &ServerUse| {
        let ServerUse { id, avoided_s, .. } = server;
        if server.state == Participation::Missing {
            return Some(Remark::Flaw(format!("server {id} answered none of the requests")));
        }
        let share = avoided_s / seconds;
        if *avoided_s < AVOIDED_MIN_S || share < AVOIDED_NOTABLY {
            return None;
        }
        let text = format!("the load generator avoided server {id} for {avoided_s:.2} s of {seconds:.2} s");
        Some(if share >= AVOIDED_THROUGHOUT { Remark::Flaw(text) } else { Remark::Caveat(text) })
    };
    let mut remarks: Vec<_> = conditions.servers.iter().filter_map(remark).collect();
    let are_all_affected = conditions.servers.len() > 1 && remarks.len() == conditions.servers.len();
    if are_all_affected && conditions.servers.iter().all(|server| server.answered > 0) {
        let advice = "every server seemed slow or down at times, so check the load generator's own network first";
        remarks.push(Remark::Caveat(advice.to_owned()));
    }
    remarks
}

/// A caveat on each server that was neither used nor probed, as with `--server`. Nothing shows that it is up.
fn unused_servers(conditions: &Conditions) -> Vec<Remark> {
    if conditions.servers.iter().all(|server| server.answered == 0) {
        return Vec::new();
    }
    let unused = conditions.servers.iter().filter(|server| server.state == Participation::NotAsked);
    unused.map(|server| Remark::Caveat(format!("server {} was not used, and may be down", server.id))).collect()
}

/// The part that each server has had in the run, as a name and a text. The first row is of all.
pub(super) fn server_rows(conditions: &Conditions) -> Vec<(String, String)> {
    let servers = &conditions.servers;
    if servers.len() < 2 {
        return Vec::new();
    }
    let answered: u64 = servers.iter().map(|server| server.answered).sum();
    let answering = servers.iter().filter(|server| server.answered > 0).count();
    let mut rows = vec![("servers".to_owned(), format!("{answering} of {} servers answered", servers.len()))];
    for server in servers {
        let mut text = match server.state {
            Participation::Answered => {
                format!("{:.0} % of the answers", 100.0 * float(server.answered) / float(answered))
            }
            Participation::NotAsked => "not used in this run, and may be down".to_owned(),
            Participation::Up => "not used in this run, but it answered a probe afterwards".to_owned(),
            _ => "no answers".to_owned(),
        };
        if server.avoided_s >= 0.001 {
            let seconds = server.avoided_s;
            text += &format!("; the load generator avoided it for {seconds:.3} s, because it seemed slow or down");
        }
        rows.push((format!("server {}", server.id), text));
    }
    rows
}

#[cfg(test)]
mod tests {
    use ordain_hist::percentiles::Percentiles;
    use ordain_types::Span;

    use super::*;

    /// A run of 100 quick calls with a target that its latencies meet.
    fn assessed(course: Course, change: impl FnOnce(&mut Report)) -> Assessment {
        let mut answered = ordain_hist::histogram();
        answered.record_n(1_000, 100).unwrap();
        let offered_latency_us = Percentiles::of(&answered, 0);
        let mut report = Report { offered: 100, ordered: 100, offered_latency_us, ..Report::default() };
        change(&mut report);
        let targets = Targets::new(Some(Span::secs(1)), None, None, Some(Span::secs(1)));
        Assessment::of(&LoadResult { report, ..LoadResult::default() }, course, targets, Ids::of(true, 1))
    }

    #[test]
    fn declines_are_always_told_and_miss_the_targets_if_they_are_most_calls() {
        for (declined, is_met) in [(1, true), (50, true), (51, false)] {
            let verdict =
                assessed(Course::default(), |report| report.workload.get_or_insert_default().declined = declined);
            assert_eq!(verdict.targets_met, Some(is_met), "{declined}");
            assert!(verdict.text().unwrap().contains(&format!("declined {declined} of 100 calls")), "{verdict:?}");
        }
    }

    #[test]
    fn no_target_is_met_by_a_part_of_a_run_or_by_a_broken_order() {
        assert_eq!(assessed(Course::default(), |_| {}).text().unwrap(), "met: p99 within 1 s");
        let new_order = Course { instances: Some((Instance::NONE, Instance::NONE)), ..Course::default() };
        for verdict in [
            assessed(Course { interrupted: true, ..Course::default() }, |_| {}),
            assessed(new_order, |_| {}),
            assessed(Course::default(), |report| report.contradictions = 1),
        ] {
            assert_eq!((verdict.targets_met, verdict.targets_missed.len()), (Some(false), 1), "{verdict:?}");
        }
    }
}
