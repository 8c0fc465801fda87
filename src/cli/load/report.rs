//! `ordain load --report`: one page that says it all, for a colleague: figures, pictures, settings, machine.
//!
//! **Why one file.** It is sent by mail and opened years later: nothing in it is fetched from elsewhere, and it has no script.
//! **Not here**: the figures ([`crate::client::stats`]), the pictures ([`crate::hist::plot`]).

use std::fmt::Write as _;
use std::fs;

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

use super::Outcome;
use crate::client::output::REPORT_MARK;
use crate::client::stats::Report;
use crate::hist::plot::{self, PlotError};
use crate::hist::series::Log;
use crate::server::config::{Config, Origin};

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:1000px;margin:2em auto;padding:0 1em;color:#222;background:#fff}\
h1{font-size:1.5em}h2{font-size:1.15em;margin-top:2em}table{border-collapse:collapse}td,th{padding:.2em .9em .2em 0;text-align:left;\
vertical-align:top}td.n,th.n{text-align:right;font-variant-numeric:tabular-nums}tr{border-bottom:1px solid #ddd}\
svg{width:100%;height:auto}code{font-size:.92em;overflow-wrap:anywhere}.bad{color:#a00;font-weight:600}";

/// What the page is made of.
pub(super) struct Page<'a> {
    pub(super) outcome: &'a Outcome,
    pub(super) log: &'a Log,
    pub(super) config: Option<&'a Config>,
    /// Warnings to show with the figures.
    pub(super) warnings: &'a [String],
}

impl Page<'_> {
    /// The page as HTML.
    pub(super) fn html(&self) -> Result<String, PlotError> {
        let report = &self.outcome.report;
        let command: Vec<String> = std::env::args().collect();
        let title = if report.ordered > 0 {
            let (rate, p99) = (report.ordered_per_s, report.latency_us.p99 / 1_000.0);
            format!("{rate:.0} requests a second ordered, 99 % within {p99:.3} ms")
        } else {
            "No request was ordered".to_owned()
        };
        let mut page = format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">{REPORT_MARK}\n\
             <meta name=\"viewport\" content=\"width=device-width\"><title>ordain load, {now}</title><style>{STYLE}</style></head><body>\n\
             <h1>{title}</h1>\n<p>{now}, <code>{command}</code></p>\n",
            now = now(),
            command = escaped(&command.join(" ")),
        );
        for warning in self.warnings {
            put(&mut page, format_args!("<p class=\"bad\">{}</p>\n", escaped(warning)));
        }
        page += &latencies(report);
        page += &counts(report);
        if !self.outcome.steps.is_empty() {
            page += &self.steps();
        }
        if self.log.series.iter().any(|series| !series.total.is_empty()) {
            page += "<h2>Latency from when each request was due</h2>\n";
            page += &plot::svg(&[("latency".to_owned(), self.log.clone())])?;
        }
        page += &self.settings();
        page += &table("Machine of the generator", &machine());
        Ok(page + "</body></html>\n")
    }

    fn steps(&self) -> String {
        let mut text =
            "<h2>Search for the highest rate</h2>\n<table><tr><th class=\"n\">offered/s<th class=\"n\">ordered/s\
                        <th class=\"n\">99 %, ms<th>verdict</tr>\n"
                .to_owned();
        for step in &self.outcome.steps {
            put(
                &mut text,
                format_args!(
                    "<tr><td class=\"n\">{:.0}<td class=\"n\">{:.0}<td class=\"n\">{:.3}<td>{}</tr>\n",
                    step.rate,
                    step.ordered_per_s,
                    step.p99_us / 1_000.0,
                    escaped(step.missed.as_deref().unwrap_or("held"))
                ),
            );
        }
        text + "</table>\n"
    }

    /// The table of servers and of settings that differ from the defaults.
    fn settings(&self) -> String {
        let Some(config) = self.config else { return String::new() };
        let servers = config.servers().iter().map(|server| (format!("server {}", server.id), server.host.clone()));
        let set = config.rows().filter(|row| !matches!(row.origin, Origin::Default));
        let set = set.map(|row| (row.key.to_owned(), row.value));
        table("Cluster: settings other than the defaults", &servers.chain(set).collect::<Vec<_>>())
    }
}

/// Index of the lag row, the only one that also covers unanswered requests.
const LAG: usize = 2;

fn latencies(report: &Report) -> String {
    let (latency, service, lag) = (&report.latency_us, &report.service_us, &report.send_lag_us);
    let rows: [(&str, [Option<f64>; 6]); 3] = [
        (
            "latency: from when a request was due to its answer",
            [latency.p50, latency.p90, latency.p99, latency.p999, latency.p9999, latency.max].map(Some),
        ),
        (
            "service: from when it was sent",
            [Some(service.p50), None, Some(service.p99), Some(service.p999), None, Some(service.max)],
        ),
        ("lag: how late the generator sent it", [Some(lag.p50), None, Some(lag.p99), None, None, Some(lag.max)]),
    ];
    let is_told = |row: usize| if row == LAG { report.sent > 0 } else { report.has_latency() };
    let mut text = "<table><tr><th>milliseconds".to_owned();
    for point in ["50 %", "90 %", "99 %", "99.9 %", "99.99 %", "greatest"] {
        put(&mut text, format_args!("<th class=\"n\">{point}"));
    }
    text += "</tr>\n";
    for (row, (name, values)) in rows.into_iter().enumerate() {
        put(&mut text, format_args!("<tr><td>{name}"));
        for value in values {
            let value = match value {
                Some(us) if is_told(row) => format!("{:.3}", us / 1_000.0),
                Some(_) => "-".to_owned(),
                None => String::new(),
            };
            put(&mut text, format_args!("<td class=\"n\">{value}"));
        }
        text += "</tr>\n";
    }
    text + "</table>\n"
}

fn counts(report: &Report) -> String {
    let mut rows = vec![
        ("requests offered".to_owned(), report.offered.to_string()),
        ("ordered".to_owned(), report.ordered.to_string()),
        ("unanswered".to_owned(), report.unanswered.to_string()),
    ];
    rows.extend(report.refused.iter().map(|(reason, count)| (format!("refused: {reason}"), count.to_string())));
    rows.push(("measured time".to_owned(), format!("{:.3} s", report.seconds)));
    let gap = format!("{:.3} ms", report.longest_gap_ms.overall);
    rows.push(("longest time without an answer".to_owned(), gap));
    let used = report.cpu_seconds.iter().map(|(name, used)| format!("{} {used:.2} s", name.replace('_', " ")));
    rows.push(("processor time".to_owned(), used.collect::<Vec<_>>().join(", ")));
    rows.push(("engine".to_owned(), report.engine.clone()));
    if report.duplicates + report.contradictions > 0 {
        let broken = format!("{} duplicates, {} contradictions", report.duplicates, report.contradictions);
        rows.push(("the order is broken".to_owned(), broken));
    }
    table("Counts", &rows)
}

/// Describes this host.
fn machine() -> Vec<(String, String)> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |text: &str, name: &str| {
        let value =
            text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':').map(|(_, value)| value.trim()));
        value.unwrap_or("unknown").to_owned()
    };
    let cores = std::thread::available_parallelism().map_or_else(|_| "unknown".to_owned(), |cores| cores.to_string());
    [
        ("name", read("/proc/sys/kernel/hostname").trim().to_owned()),
        ("processor", format!("{}, {cores} of them usable", field(&read("/proc/cpuinfo"), "model name"))),
        ("memory", field(&read("/proc/meminfo"), "MemTotal")),
        ("Linux", read("/proc/sys/kernel/osrelease").trim().to_owned()),
        ("ordain", env!("CARGO_PKG_VERSION").to_owned()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
}

fn table(title: &str, rows: &[(String, String)]) -> String {
    let mut text = format!("<h2>{title}</h2>\n<table>\n");
    for (name, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        put(&mut text, format_args!("<tr><td>{}<td>{}</tr>\n", escaped(name), escaped(value)));
    }
    text + "</table>\n"
}

/// Now, in UTC.
fn now() -> String {
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _never_fails = SystemTime.format_time(&mut Writer::new(&mut text));
    text.split('.').next().unwrap_or_default().replace('T', " ") + " UTC"
}

fn escaped(text: &str) -> String {
    plot::plain(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn put(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("a String takes all");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_whole_and_names_are_text() {
        let log = Log { events: Vec::new(), ..Log::default() };
        let warnings = ["<script>alert(1)</script>".to_owned()];
        let page = Page { outcome: &Outcome::default(), log: &log, config: None, warnings: &warnings };
        let html = page.html().unwrap();
        assert!(html.starts_with("<!doctype html>") && html.ends_with("</html>\n") && html.contains(REPORT_MARK));
        assert!(html.contains("<h1>No request was ordered</h1>") && html.contains("<td class=\"n\">-"), "{html}");
        assert!(html.contains("&lt;script&gt;") && !html.contains("<script"), "{html}");
        assert!(now().starts_with("20") && now().ends_with(" UTC"), "{}", now());
    }
}
