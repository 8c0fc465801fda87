//! What `ordain load` shows: progress while it runs, then a table for people or JSON for programs.
//!
//! **Not here**: what the results mean ([`ordain_workload::load::report`]).

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use ordain_hist::percentiles::{self, NAMES, Percentiles, grouped};
use ordain_types::duration::readable;
use ordain_types::{Cause, Refusal};
use ordain_workload::load::Progress;
use ordain_workload::load::conditions::Conditions;
use ordain_workload::load::report::{HELD_BACK, Report, seconds};
use serde::Serialize;

use super::assessment::{Assessment, server_rows};
use super::results::{LoadResult, Step, never_sent};
use super::{breakdown, capacity, incomplete};

/// Progress on a terminal; silent elsewhere.
#[derive(Debug)]
pub struct Bar(ProgressBar);

impl Default for Bar {
    fn default() -> Self {
        Self::new()
    }
}

impl Bar {
    /// A bar on stderr.
    #[must_use]
    pub fn new() -> Self {
        let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
        if let Ok(style) = ProgressStyle::with_template("{bar:10} {msg}") {
            bar.set_style(style);
        }
        Self(bar)
    }

    /// Updates the bar.
    pub fn show(&self, progress: &Progress) {
        if self.0.is_hidden() {
            return;
        }
        self.0.set_length(progress.planned.get());
        self.0.set_position(progress.elapsed.get().min(progress.planned.get()));
        self.0.set_message(message(progress));
    }

    /// Takes it off the screen.
    pub fn clear(&self) {
        self.0.finish_and_clear();
    }
}

/// At most 68 characters, so that bar and text fit a terminal of 80.
fn message(progress: &Progress) -> String {
    // The running p99 is of the answered requests only.
    let news = match progress.failed {
        0 => format!("p99 {}", readable(progress.latency_p99.get())),
        lost => format!("{} lost", grouped(lost)),
    };
    let mut text = format!(
        "{:.1} s, {}/s, {} ordered, {} in flight, {news}",
        seconds(progress.elapsed),
        grouped(progress.rate.round()),
        grouped(progress.ordered),
        progress.in_flight,
    );
    text.truncate(MESSAGE_CHARS_MAX);
    text
}

/// Longest text beside a bar of 10 characters and a space.
const MESSAGE_CHARS_MAX: usize = 68;

#[derive(Serialize)]
struct Json<'a> {
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    best_rate: Option<f64>,
    #[serde(skip_serializing_if = "<[Step]>::is_empty")]
    steps: &'a [Step],
    #[serde(flatten)]
    verdict: &'a Assessment,
}

/// The result for programs.
pub(super) fn json(result: &LoadResult, verdict: &Assessment) -> String {
    let json = Json { report: &result.report, best_rate: result.best, steps: &result.steps, verdict };
    serde_json::to_string(&json).expect("a report has string keys only") + "\n"
}

/// The result for people.
pub(super) fn text(result: &LoadResult, verdict: &Assessment) -> String {
    let mut text = String::new();
    if !result.steps.is_empty() {
        text += &format!("result        {}\n", capacity::headline(result, verdict));
        text.extend(result.steps.iter().map(step_line));
        text += &format!("best step     {}\n\n", best(result));
    }
    text += &table_under(&result.report, &verdict.conditions);
    text += &breakdown::text(&result.report);
    match verdict.text() {
        Some(targets) => text += &format!("targets       {targets}\n"),
        // Without the line of the targets, whoever keeps only stdout would miss the remarks.
        None => text.extend(verdict.remarks.iter().map(|remark| format!("note          {}\n", remark.text()))),
    }
    text
}

fn step_line(step: &Step) -> String {
    let Step { kind, rate, ordered_per_s, seconds, offered_latency_us: latency, .. } = step;
    let [rate, ordered_per_s] = [*rate, ordered_per_s.round()].map(grouped);
    let lost = grouped(step.lost());
    format!(
        "{:<13} {rate:>10}/s offered {ordered_per_s:>10}/s ordered in {seconds:>5.2} s {lost:>7} lost   p99 {:>7}   \
         p99.9 {:>7}   {}\n",
        kind.name(),
        latency.p99(),
        latency.p999(),
        step.verdict()
    )
}

/// The best rate of a list or a search, what confirmed it, and which step the detailed results are from.
pub(super) fn best(result: &LoadResult) -> String {
    let Some(best) = result.best else {
        let why = if result.is_list() {
            "the lowest rate did not pass. The results are from that step"
        } else {
            "no rate passed a full-length step. The results are from the search's last step"
        };
        return format!("none: {why}");
    };
    let above = match result.lowest_missed() {
        Some(rate) => format!("{}/s missed the targets", grouped(rate)),
        None => "no higher rate was tested for the full duration".to_owned(),
    };
    let seconds = result.report.seconds;
    format!("{}/s, sustained for {seconds:.1} s ({above}). The results are from the best step", grouped(best))
}

/// Why a request may time out before it is sent.
pub(super) const NEVER_SENT: &str = "the load generator was running late, or was waiting for earlier answers";

/// How the requests ended.
fn counted(report: &Report) -> String {
    let mut text = String::new();
    if let Some(workload) = incomplete::workload(report) {
        text += &format!("workload      {workload}\n");
    }
    let refused: u64 = report.refused.values().sum();
    let Report { offered, ordered, unanswered, seconds, .. } = report;
    let [offered, ordered, refused, unanswered] = [*offered, *ordered, refused, *unanswered].map(grouped);
    let ends = format!("{ordered} ordered, {refused} refused, {unanswered} unanswered{}", never_sent(report));
    text += &format!("requests      {offered} offered in {seconds:.3} s: {ends}\n");
    if let Some(declined) = incomplete::declined(report) {
        text += &format!("  declined    {} of the ordered calls were declined by the service\n", grouped(declined));
    }
    for (reason, count) in &report.refused {
        text += &format!("  refused     {} {}\n", grouped(count), reason_text(reason));
    }
    text
}

/// The words that follow a count of refusals: their reason, explained if no server gave it.
pub(super) fn reason_text(reason: &str) -> String {
    let explanation = if reason == HELD_BACK { " (not sent due to backpressure)" } else { "" };
    format!("with reason {reason}{explanation}")
}

/// Milliseconds, in a readable unit.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(super) fn of_millis(ms: f64) -> String {
    readable((ms * 1e6) as u64)
}

/// What the row of hiccups shows.
pub(super) const HICCUPS: &str = "pauses of the load generator's host, measured by an idle thread";

/// A sentence if this host has paused for so long that the slowest requests may show that, rather than the cluster.
pub(super) fn note_on_hiccups(report: &Report, hiccups: Percentiles) -> Option<String> {
    const PAUSE_MIN_NS: u64 = 1_000_000;
    let pause = hiccups.max().ns()?;
    let slowest = report.offered_latency_us.max().ns()?;
    let may_explain = pause >= PAUSE_MIN_NS && 2 * pause >= slowest;
    may_explain.then(|| {
        format!(
            "the load generator's host paused for up to {}, which may explain the slowest requests",
            readable(pause)
        )
    })
}

/// The percentiles of latency, service time, lag and hiccups, a line each, and what they mean.
fn points(report: &Report, hiccups: Option<Percentiles>) -> String {
    let line = |name: &str, cells: [String; 6]| {
        let cells = cells.map(|cell| format!("{cell:>10}"));
        format!("{name:<19}{}\n", cells.concat())
    };
    let mut text = format!("\n{}", line("percentile", NAMES.map(str::to_owned)));
    for (name, row) in ["latency", "from send to answer", "send lag"].into_iter().zip(report.offered_percentiles()) {
        text += &line(name, row.all().map(|cell| cell.to_string()));
    }
    if let Some(hiccups) = hiccups {
        text += &line("host hiccups", hiccups.all().map(|cell| cell.to_string()));
    }
    let end = incomplete::end_of_latency(report);
    text += &format!("  latency: from a request's scheduled time until {end}\n");
    text += "  send lag: how late the load generator sent the request (included in the latency)\n";
    let mut notes = Vec::new();
    if let Some(hiccups) = hiccups {
        notes.push(format!("host hiccups: {HICCUPS}"));
        notes.extend(note_on_hiccups(report, hiccups));
    }
    notes.extend(percentiles::notes(report.offered_percentiles().into_iter().chain(hiccups)));
    for note in notes {
        text += &format!("  {note}\n");
    }
    text + "\n"
}

/// Processor time by process.
pub(super) fn processor_time(report: &Report) -> String {
    let used = report.cpu_seconds.iter().map(|(name, used)| format!("{} {used:.2} s", name.replace('_', " ")));
    used.collect::<Vec<_>>().join(", ")
}

/// A report for people: counts, then latencies.
#[must_use]
pub fn table(report: &Report) -> String {
    table_under(report, &Conditions::default())
}

/// The same, with what is known of the servers and of this host.
fn table_under(report: &Report, conditions: &Conditions) -> String {
    let mut text = counted(report);
    text += &format!("throughput    {} transactions per second\n", grouped(report.ordered_per_s.round()));
    for (index, (name, share)) in server_rows(conditions).into_iter().enumerate() {
        let indented = if index == 0 { name } else { format!("  {name}") };
        text += &format!("{indented:<13} {share}\n");
    }
    text += &points(report, conditions.host_hiccups_us);
    let gaps = &report.longest_gap_ms;
    text += &format!("longest gap   {} without any answer, over the whole run\n", of_millis(gaps.overall));
    if gaps.by_server.len() > 1 {
        // A server that was asked nothing has a gap of zero, which would look like the best of all.
        for (id, gap) in gaps.by_server.iter().filter(|(_, gap)| **gap > 0.0) {
            text += &format!("              {} among the requests for server {id}\n", of_millis(*gap));
        }
    }
    if !report.cpu_seconds.is_empty() {
        text += &format!("CPU time      {}\n", processor_time(report));
    }
    if report.provisional > 0 {
        text += &format!(
            "provisional   {} answers came before the position was final: {} later confirmed, {} corrected\n",
            grouped(report.provisional),
            grouped(report.confirmed),
            grouped(report.corrected)
        );
    }
    if report.duplicates + report.contradictions > 0 {
        text += &format!("order errors  {} duplicates, {} contradictions\n", report.duplicates, report.contradictions);
    }
    text
}

/// Warnings to show with the results.
#[must_use]
pub fn warnings(report: &Report) -> Vec<String> {
    let mut warnings = Vec::new();
    // Silent servers cause backpressure too, and a lower rate would not help.
    if !report.is_unanswered() {
        warnings.extend(stall(report));
        warnings.extend(refusals(report));
    }
    warnings.extend(silence(report));
    warnings.extend(incomplete::warnings(report));
    if report.never_sent > 0 {
        let [never_sent, unanswered] = [report.never_sent, report.unanswered].map(grouped);
        warnings.push(format!("{never_sent} of the {unanswered} unanswered requests were never sent: {NEVER_SENT}"));
    }
    warnings.extend(late_sends(report));
    if report.duplicates + report.contradictions > 0 {
        warnings.push(format!(
            "the order is broken: {} requests were given more than one order number, and {} order numbers were used \
             more than once",
            report.duplicates, report.contradictions
        ));
    }
    warnings
}

/// Whether requests were lost while nothing succeeded for a long time. A cluster that is merely overloaded goes on
/// ordering what it can.
fn has_stalled(report: &Report) -> bool {
    const GAP_MIN_MS: f64 = 1_000.0;
    report.ordered < report.offered && report.longest_gap_ms.overall >= GAP_MIN_MS
}

/// A warning if the run had a stall that cost requests.
fn stall(report: &Report) -> Option<String> {
    has_stalled(report).then(|| {
        format!(
            "no request succeeded for {}. A high rate seldom causes such a gap, so look for an outage or a stalled \
             disk, archive or participant: run `ordain status`, and read the servers' logs for that time",
            of_millis(report.longest_gap_ms.overall)
        )
    })
}

/// A warning if most of the p99 latency passed before the requests were sent.
fn late_sends(report: &Report) -> Option<String> {
    let lag = report.send_lag_us.p99;
    let latency = report.latency_us.p99;
    let has_p99 = report.offered_latency_us.p99().ns().is_some();
    // A request is also sent late if it waits for a cluster that does not answer, which has a warning of its own.
    // A lag of up to 200 us gets no warning, whatever its share is.
    if !has_p99 || report.unanswered > 0 || lag <= 200.0 || lag <= latency / 2.0 {
        return None;
    }
    let [lag, latency] = [lag, latency].map(|us| of_millis(us / 1_000.0));
    let share = format!("send lag accounts for {lag} of the p99 latency of {latency}");
    Some(if report.breakdown.as_ref().is_some_and(|breakdown| breakdown.is_backpressured) {
        format!(
            "backpressure delayed the requests: {share}. The clients reached their limit on requests in flight. If the \
             network latency to the servers is high, raise --clients. Otherwise, lower --rate"
        )
    } else {
        format!(
            "the generator itself was late: {share}. The row `from send to answer` excludes this lag. To reduce the \
             lag, lower --rate, or give the generator its own CPU core on an idle host"
        )
    })
}

/// What was refused, and what to do about each reason; `None` if nothing was.
#[must_use]
pub fn refusals(report: &Report) -> Option<String> {
    let refused: u64 = report.refused.values().sum();
    // A stall has its own warning, and a lower rate would not have helped.
    let advice = |name: &str| remedy(name).filter(|_| !(has_stalled(report) && is_backpressure(name)));
    let named = |(name, count): (&&'static str, &u64)| match advice(name) {
        Some(remedy) => format!("{} with reason {name} ({remedy})", grouped(count)),
        None => format!("{} with reason {name}", grouped(count)),
    };
    let reasons: Vec<String> = report.refused.iter().map(named).collect();
    let other_causes = if has_stalled(report) && report.refused.keys().any(|name| is_backpressure(name)) {
        SEE_STALL
    } else if report.refused.contains_key(Refusal::Overloaded.name()) {
        ALSO_OVERLOADS
    } else {
        ""
    };
    let [count, offered] = [refused, report.offered].map(grouped);
    (refused > 0).then(|| format!("{count} of {offered} requests were refused: {}{other_causes}", reasons.join("; ")))
}

/// Whether requests end for this reason if the cluster does not keep up, for whatever cause.
fn is_backpressure(reason: &str) -> bool {
    [HELD_BACK, Refusal::Overloaded.name(), Refusal::WindowExceeded.name()].contains(&reason)
}

/// The causes of `overloaded` that a lower rate does not fix.
const ALSO_OVERLOADS: &str =
    ". Overload can also come from other clients or a slow server, disk or archive; see `ordain status --details`";

/// What stands in place of the advice to lower the rate, after a stall.
const SEE_STALL: &str = ". The servers refuse requests during a stall; `ordain status` and their logs name its cause";

/// A warning if requests were unanswered.
fn silence(report: &Report) -> Option<String> {
    // Those that have a place were answered by the servers, and have a warning of their own.
    let placed = incomplete::timed_out(report);
    let unanswered = report.unanswered - placed;
    if unanswered == 0 {
        return None;
    }
    let said = report.said.iter().map(|(name, count)| match remedy(name) {
        Some(remedy) => format!("`{name}` {} times ({remedy})", grouped(count)),
        None => format!("`{name}` {} times", grouped(count)),
    });
    let said: Vec<String> = said.collect();
    let said = if said.is_empty() {
        "The servers gave no reason for the timeouts. Run `ordain status` to see which servers are up. If the cluster \
         is healthy, check the network from this host, or raise --timeout"
            .to_owned()
    } else {
        format!("The servers replied {}", said.join("; "))
    };
    let never_sent = never_sent(report);
    let unanswered = grouped(unanswered);
    Some(match report.ordered + placed {
        0 => format!("nothing was ordered, and {unanswered} requests timed out{never_sent}. {said}"),
        _ => {
            format!(
                "{unanswered} of {} requests timed out, and count as the slowest requests in the percentiles. {said}",
                grouped(report.offered)
            )
        }
    })
}

/// Advice to the user for a refusal.
fn remedy(refusal: &str) -> Option<&'static str> {
    if refusal == HELD_BACK {
        return Some(
            "never sent, because of backpressure from the servers or a full socket buffer; lower --rate, unless the \
             cause was a cluster outage or a pause of this host",
        );
    }
    if let Some(cause) = Cause::from_name(refusal) {
        return Some(match cause {
            Cause::Backlogged(_) | Cause::OrderBacklogged => {
                "a participant has too many unacknowledged transactions; see `ordain participant list`"
            }
            Cause::Forbidden => {
                "this key may not write to these participants; give the key access in the servers' write.allowed \
                 setting. The ids for tests are 4200000001..4249999999"
            }
            Cause::DataTooLong => {
                "the payloads are too large; raise write.data_max on all servers, lower --data-bytes, or use smaller \
                 payloads in --data-from"
            }
            Cause::QuotaTooSmall(_) | Cause::OrderQuotaTooSmall => {
                "a single transaction would fill more than half of a participant's backlog quota; raise the quota with \
                 `ordain participant add --quota`, or send smaller payloads"
            }
            Cause::NoRole(_) => {
                "some of these participants are services, and others have no role; use ids that are not services"
            }
            Cause::OutOfTurn => {
                "an earlier request failed, and with --in-order, that also fails all later requests in flight"
            }
            Cause::DataUnsupported | Cause::InOrderUnsupported => "a server is too old; upgrade all servers",
            _ => return None,
        });
    }
    let refusal = Refusal::ALL.into_iter().find(|known| known.name() == refusal)?;
    Some(match refusal {
        Refusal::Overloaded => "lower --rate",
        Refusal::NoQuorum => "most servers are down or unreachable; `ordain status` shows which ones",
        Refusal::NotMember => "the servers that replied are not currently cluster members; their logs say why",
        Refusal::WindowExceeded => "lower --rate, or raise --clients",
        Refusal::SessionUnknown => "the sessions expired, for example after a long pause or outage; run the test again",
        Refusal::SessionsFull => SESSIONS_FULL,
        Refusal::ParticipantsFull => {
            "lower --participant-space, or raise the limit on participant ids that `ordain status` shows"
        }
        Refusal::WrongInstance => "the cluster was reset or restored; run the test again",
        Refusal::Version => "use a client from the same release as the servers",
        Refusal::RequestDiffers | Refusal::TxDiffers | Refusal::Malformed => return None,
    })
}

/// What to do when the session table is full.
const SESSIONS_FULL: &str = "too many client sessions are open. Keep --clients below ledger.sessions_per_key, or wait \
     for the sessions of earlier runs to expire, which takes 60 s by default. The limit for all keys together is \
     ledger.sessions";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_fits_a_terminal_of_80_columns() {
        use ordain_types::Span;
        let progress = Progress {
            elapsed: Span::secs(86_400),
            planned: Span::secs(86_400),
            offered: u64::MAX,
            ordered: u64::MAX,
            failed: 0,
            in_flight: 65_536,
            latency_p99: Span::secs(3_600),
            rate: 100e6,
        };
        assert!(10 + 1 + message(&progress).len() <= 79, "{}", message(&progress));
    }

    #[test]
    fn a_run_without_an_order_shows_no_latencies_and_says_why() {
        let said = [("no_quorum", 120)].into();
        let report = Report { offered: 123, unanswered: 123, said, ..Report::default() };
        let offered_latency_us = Percentiles::of(&ordain_hist::histogram(), 123);
        let table = table(&Report { offered_latency_us, ..report.clone() });
        let latency = table.lines().find(|line| line.starts_with("latency")).unwrap();
        assert_eq!(
            latency.split_whitespace().collect::<Vec<_>>(),
            ["latency", "lost", "lost", "lost", "lost", "lost", "lost"]
        );
        let why = warnings(&report).join("\n");
        assert!(why.contains("servers replied `no_quorum` 120 times (most servers are down or unreachable"), "{why}");
        let held = Report { refused: [(HELD_BACK, 9)].into(), ..report.clone() };
        assert!(held.is_unanswered() && warnings(&held) == [why]);
        // The cluster has died during the run, and requests waited for it before they were sent.
        let mut some = Report { offered: 124, ordered: 1, ..report };
        some.send_lag_us.p99 = 1e6;
        let mut answered = ordain_hist::histogram();
        answered.record_n(1_000, 20_000).unwrap();
        some.offered_latency_us = Percentiles::of(&answered, 123);
        let [why] = &warnings(&some)[..] else { panic!("{:?}", warnings(&some)) };
        assert!(why.starts_with("123 of 124 requests timed out"), "{why}");
    }

    #[test]
    fn late_sends_are_blamed_on_the_generator_only_without_backpressure() {
        let mut report = Report::default();
        report.send_lag_us.p99 = 9e3;
        report.latency_us.p99 = 1e4;
        let mut answered = ordain_hist::histogram();
        answered.record_n(10_000_000, 1_000).unwrap();
        report.offered_latency_us = Percentiles::of(&answered, 0);
        assert!(late_sends(&report).unwrap().starts_with("the generator itself was late"));
        report.breakdown.get_or_insert_default().is_backpressured = true;
        assert!(late_sends(&report).unwrap().starts_with("backpressure delayed the requests"));
    }

    #[test]
    fn every_refusal_is_named_with_its_remedy() {
        let refused = Refusal::ALL.into_iter().map(|refusal| (refusal.name(), 2)).collect();
        let report = Report { offered: 100, refused, ..Report::default() };
        let text = refusals(&report).unwrap();
        assert!(text.starts_with(&format!("{} of 100 requests were refused", 2 * Refusal::ALL.len())), "{text}");
        assert!(text.contains("2 with reason sessions_full (too many client sessions are open. Keep"), "{text}");
        assert!(text.contains("--clients below ledger.sessions_per_key, or wait"), "{text}");
        assert!(!text.contains('\n') && !text.contains("  "), "{text}");
        assert_eq!(refusals(&Report::default()), None);
    }

    #[test]
    fn refusals_during_a_stall_are_not_blamed_on_the_rate() {
        let refused = [(Refusal::Overloaded.name(), 1_500), (HELD_BACK, 300)].into();
        let mut report = Report { offered: 2_700, ordered: 900, refused, ..Report::default() };
        assert!(warnings(&report).concat().contains("lower --rate"));
        report.longest_gap_ms.overall = 6_000.0;
        let said = warnings(&report).join("\n");
        assert!(said.starts_with("no request succeeded for 6.00 s") && !said.contains("--rate"), "{said}");
    }
}
