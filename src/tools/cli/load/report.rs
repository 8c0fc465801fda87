//! `ordain load --report`: a self-contained HTML page with results, charts, settings, machine.
//!
//! **Why one file.** It is sent by mail and opened years later: nothing in it is fetched from elsewhere, and it has no
//! script.
//! **Not here**: the results ([`ordain_workload::load::report`]), the charts ([`ordain_hist::plot`], [`charts`]).

use ordain_hist::percentiles::{self, NAMES, Percentile, Percentiles, grouped};
use ordain_hist::plot::{self, PlotError};
use ordain_hist::series::Log;
use ordain_types::duration::readable;
use ordain_workload::load::report::{Report, seconds};
use ordain_workload::load::timeline::Timeline;
use ordain_workload::output_file::REPORT_MARK;

use super::assessment::{Assessment, server_rows};
use super::machines::{self, Servers};
use super::results::LoadResult;
use super::show::{self, HICCUPS, NEVER_SENT};
use super::{breakdown, capacity, charts, incomplete};
use crate::out::escaped;

/// Failovers that the page lists.
const LISTED_MAX: usize = 10;

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:1000px;margin:2em auto;padding:0 1em;color:#222;background:#fff}\
h1{font-size:1.5em}h2{font-size:1.15em;margin-top:2em}table{border-collapse:collapse}td,th{padding:.2em .9em .2em 0;text-align:left;\
vertical-align:top}td.n,th.n{text-align:right;white-space:nowrap;\
font-variant-numeric:tabular-nums}tr{border-bottom:1px solid #ddd}\
svg{width:100%;height:auto}code{font-size:.92em;overflow-wrap:anywhere}.bad{color:#a00;font-weight:600}";

/// What the page is made of.
pub(super) struct Page<'a> {
    pub(super) result: &'a LoadResult,
    pub(super) verdict: &'a Assessment,
    pub(super) log: &'a Log,
    pub(super) timeline: &'a Timeline,
    pub(super) servers: &'a Servers,
}

impl Page<'_> {
    /// The page as HTML.
    pub(super) fn html(&self) -> Result<String, PlotError> {
        let report = &self.result.report;
        let command: Vec<String> = std::env::args_os().map(|word| crate::out::quoted(&word)).collect();
        let title = escaped(&capacity::headline(self.result, self.verdict));
        let mut page = format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">{REPORT_MARK}\n\
             <meta name=\"viewport\" content=\"width=device-width\"><title>ordain load, {now}</title><style>{STYLE}</style></head><body>\n\
             <h1>{title}</h1>\n<p>{now}, <code>{command}</code></p>\n",
            now = now(),
            command = escaped(&command.join(" ")),
        );
        for warning in &self.verdict.warnings {
            page += &format!("<p class=\"bad\">{}</p>\n", escaped(warning));
        }
        if !self.result.steps.is_empty() {
            page += &self.steps()?;
        }
        page += &latencies(report, self.verdict.conditions.host_hiccups_us);
        page += &breakdown::html(report);
        page += &counts(report, self.verdict);
        page += "<h2>Rate, refusals and failovers over time</h2>\n";
        page += &charts::svg(self.timeline, report.longest_gap_ms.by_server.len())?;
        page += "<p>A successful request is plotted at the time of its answer. A failed request is plotted at its \
                 scheduled time. A failover means that a server refused requests or did not answer in time, so the \
                 load generator switched to other servers. A slow or lossy network can also cause a failover.</p>\n";
        page += &self.failovers();
        if self.log.has_requests() {
            page += "<h2>Latency, measured from each request's scheduled time</h2>\n";
            page += &plot::svg(&[("latency".to_owned(), self.log.clone())])?;
        }
        page += &self.servers.html();
        page += &table("Load generator's machine", &machines::own());
        Ok(page + "</body></html>\n")
    }

    /// The capacity curve, the table of its steps, and the heading for the step that is shown in detail.
    fn steps(&self) -> Result<String, PlotError> {
        let mut text = "<h2>Capacity curve</h2>\n".to_owned();
        text += &capacity::curve(self.result, self.verdict).svg()?;
        text += "<table><tr><th>kind";
        for title in ["seconds", "offered/s", "ordered/s", "lost", "p50", "p99", "p99.9"] {
            text += &format!("<th class=\"n\">{title}");
        }
        text += "<th>result</tr>\n";
        for step in &self.result.steps {
            let latency = step.offered_latency_us;
            let counts = [grouped(step.rate), grouped(step.ordered_per_s.round()), grouped(step.lost())];
            let times = [latency.p50(), latency.p99(), latency.p999()].map(|percentile| percentile.to_string());
            text += &format!("<tr><td>{}<td class=\"n\">{:.2}", step.kind.name(), step.seconds);
            text.extend(counts.iter().chain(&times).map(|cell| format!("<td class=\"n\">{cell}")));
            text += &format!("<td>{}</tr>\n", escaped(&step.verdict()));
        }
        let best = show::best(self.result);
        Ok(text
            + &format!(
                "</table>\n<h2>One step in detail</h2>\n<p>Best: {best}. The charts over time show all steps.</p>\n"
            ))
    }

    /// The longest failovers, and the events that servers on this host know, in the order of time.
    fn failovers(&self) -> String {
        let mut longest: Vec<_> = self.timeline.failovers().collect();
        longest.sort_by_key(|failover| std::cmp::Reverse(failover.length));
        let more = longest.len().saturating_sub(LISTED_MAX);
        let mut events = Vec::new();
        for failover in longest.iter().take(LISTED_MAX) {
            let server = failover.server;
            let length = readable(failover.length.get());
            let until = if failover.lasts { ", until the end" } else { "" };
            events.push((failover.start, format!("failover from server {server}, for {length}{until}")));
        }
        events.extend(self.timeline.events.iter().map(|(at, text)| (*at, ordain_hist::events::shown(text))));
        events.sort();
        let mut rows: Vec<_> = events.into_iter().map(|(at, text)| (format!("{:.3} s", seconds(at)), text)).collect();
        for (count, what) in [(more, "shorter failovers"), (self.timeline.dropped, "more failovers, not plotted")] {
            if count > 0 {
                rows.push(("and".to_owned(), format!("{count} {what}")));
            }
        }
        if rows.is_empty() { String::new() } else { table("Failovers and events", &rows) }
    }
}

fn latencies(report: &Report, hiccups: Option<Percentiles>) -> String {
    let latency = format!("latency: from a request's scheduled time until {}", incomplete::end_of_latency(report));
    let of_host = format!("host hiccups: {HICCUPS}");
    let names =
        [latency.as_str(), "from send to answer", "send lag: how late the load generator sent the request", &of_host];
    let rows: Vec<Percentiles> = report.offered_percentiles().into_iter().chain(hiccups).collect();
    let mut text = "<table><tr><th>percentile".to_owned();
    for point in NAMES {
        text += &format!("<th class=\"n\">{point}");
    }
    text += "</tr>\n";
    for (name, row) in names.into_iter().zip(&rows) {
        text += &format!("<tr><td>{name}");
        for cell in row.all() {
            let class = if cell == Percentile::Lost { "n bad" } else { "n" };
            text += &format!("<td class=\"{class}\">{cell}");
        }
        text += "</tr>\n";
    }
    text += "</table>\n";
    let on_hiccups = hiccups.and_then(|hiccups| show::note_on_hiccups(report, hiccups));
    for note in on_hiccups.into_iter().chain(percentiles::notes(rows)) {
        text += &format!("<p>{note}</p>\n");
    }
    text
}

fn counts(report: &Report, verdict: &Assessment) -> String {
    let mut rows = vec![
        ("workload".to_owned(), incomplete::workload(report).unwrap_or_default()),
        ("requests offered".to_owned(), grouped(report.offered)),
        ("ordered".to_owned(), grouped(report.ordered)),
    ];
    if let Some(declined) = incomplete::declined(report) {
        rows.push(("of these".to_owned(), format!("{} declined by the service", grouped(declined))));
    }
    rows.push(("refused".to_owned(), grouped(report.refused.values().sum::<u64>())));
    for (reason, count) in &report.refused {
        rows.push(("of these".to_owned(), format!("{} {}", grouped(count), show::reason_text(reason))));
    }
    rows.push(("unanswered".to_owned(), grouped(report.unanswered)));
    if report.never_sent > 0 {
        rows.push(("of these".to_owned(), format!("{} never sent: {NEVER_SENT}", grouped(report.never_sent))));
    }
    rows.extend(server_rows(&verdict.conditions));
    rows.push(("targets".to_owned(), verdict.text().unwrap_or_default()));
    rows.push(("participant ids".to_owned(), verdict.participant_ids.to_string()));
    rows.push(("measured time".to_owned(), format!("{:.3} s", report.seconds)));
    let gap = show::of_millis(report.longest_gap_ms.overall);
    rows.push(("longest time without an answer".to_owned(), gap));
    rows.push(("CPU time".to_owned(), show::processor_time(report)));
    rows.push(("engine".to_owned(), report.engine.clone()));
    if report.duplicates + report.contradictions > 0 {
        let broken = format!("{} duplicates, {} contradictions", report.duplicates, report.contradictions);
        rows.push(("the order is broken".to_owned(), broken));
    }
    table("Counts", &rows)
}

fn table(title: &str, rows: &[(String, String)]) -> String {
    let mut text = format!("<h2>{title}</h2>\n<table>\n");
    for (name, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        text += &format!("<tr><td>{}<td>{}</tr>\n", escaped(name), escaped(value));
    }
    text + "</table>\n"
}

/// Now, in UTC.
fn now() -> String {
    ordain_hist::time::utc(ordain_os::clock::realtime()).replace('T', " ") + " UTC"
}

#[cfg(test)]
mod tests {
    use ordain_types::LocalTime;

    use super::*;
    use crate::load::assessment::Course;
    use crate::load::harm::Ids;
    use crate::load::targets::Targets;

    #[test]
    fn page_is_whole_and_names_are_text() {
        let log = Log { events: Vec::new(), ..Log::default() };
        let result = &LoadResult::default();
        let timeline = &Timeline::new(LocalTime::default());
        let mut verdict = Assessment::of(result, Course::default(), Targets::default(), Ids::of(true, 1));
        verdict.warnings.push("<script>alert(1)</script>".to_owned());
        let page = Page { result, verdict: &verdict, log: &log, timeline, servers: &Servers::default() };
        let html = page.html().unwrap();
        assert!(html.starts_with("<!doctype html>") && html.ends_with("</html>\n") && html.contains(REPORT_MARK));
        assert!(html.contains("<h1>No request was ordered</h1>") && html.contains("<td class=\"n\">-"), "{html}");
        assert!(html.contains("&lt;script&gt;") && !html.contains("<script"), "{html}");
        assert!(now().starts_with("20") && now().ends_with(" UTC"), "{}", now());
    }
}
