//! What `ordain hist show` says about the servers' logs: why a period was slow, or else which periods were.
//!
//! **Not here**: finding that out ([`ordain_hist::explain`]).

use std::ops::Range;
use std::path::PathBuf;

use ordain_hist::activity::{PARTS, part_name};
use ordain_hist::events;
use ordain_hist::explain::words::{self, number, percent, time};
use ordain_hist::explain::{Compared, Explanation, Finding, History, Verdict};
use ordain_hist::select::Source;
use ordain_hist::time::{readable, rfc3339, utc};
use ordain_types::Timestamp;
use serde::Serialize;

use crate::out;
use crate::out::table::Column::{Left, Right};
use crate::out::table::Table;

const INCIDENTS_LISTED: usize = 20;
const CLIENTS_LISTED: usize = 5;
const EVENTS_LISTED: usize = 10;

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Report {
    Explanation(Box<Period>),
    Incidents(Incidents),
}

/// The period that was asked for.
#[derive(Serialize)]
pub(super) struct Period {
    #[serde(flatten, serialize_with = "as_from_and_to")]
    time: Range<Timestamp>,
    #[serde(flatten)]
    explanation: Explanation,
    #[serde(skip)]
    events: Vec<(Timestamp, String)>,
}

/// The worst periods of the logs.
#[derive(Serialize)]
pub(super) struct Incidents {
    count: usize,
    worst: Vec<Incident>,
}

#[derive(Serialize)]
struct Incident {
    #[serde(flatten, serialize_with = "as_from_and_to")]
    time: Range<Timestamp>,
    cause: Option<Finding>,
    missing_logs: Vec<u8>,
}

fn as_from_and_to<S: serde::Serializer>(time: &Range<Timestamp>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map([("from", rfc3339(time.start)), ("to", rfc3339(time.end))])
}

impl Report {
    /// `None` unless some of the logs are servers'.
    pub(super) fn of(sources: &[Source]) -> Option<Self> {
        let history = History::of(sources.iter().map(|source| &source.log))?;
        let (from, to) = sources.iter().find(|source| source.log.dated_activities().next().is_some())?.period();
        if from.is_none() && to.is_none() {
            let (worst, count) = history.incidents(INCIDENTS_LISTED);
            let worst = worst
                .into_iter()
                .map(|it| Incident {
                    time: it.time,
                    cause: it.cause,
                    missing_logs: it.missing_logs.into_iter().collect(),
                })
                .collect();
            return Some(Self::Incidents(Incidents { count, worst }));
        }
        let extent = history.extent();
        let time = from.unwrap_or(extent.start)..to.unwrap_or(extent.end);
        let events = history.events(&time).cloned().collect();
        Some(Self::Explanation(Box::new(Period { explanation: history.explain(&time), time, events })))
    }

    /// `files` are the logs as they were given.
    pub(super) fn text(&self, files: &[PathBuf]) -> String {
        match self {
            Self::Explanation(period) => period.text(),
            Self::Incidents(incidents) => incidents.text(files),
        }
    }
}

/// Such as `2027-01-08 14:02:00 to 14:03:00 UTC`.
fn stretch(time: &Range<Timestamp>) -> String {
    let (start, end) = (readable(time.start), readable(time.end));
    let date_len = "2027-01-08 ".len();
    format!("{start} to {} UTC", end.strip_prefix(&start[..date_len]).unwrap_or(&end))
}

fn headline(finding: &Finding) -> String {
    out::one_line(format_args!("{}: {}", finding.cause.name(), finding.culprit))
}

impl Incidents {
    fn text(&self, files: &[PathBuf]) -> String {
        let Some(last) = self.worst.last() else {
            return "\nNo period stands out from the rest of these logs. To examine one anyway, give --from and --to.\n"
                .to_owned();
        };
        let mut text = if self.count > self.worst.len() {
            format!("\nThe {} worst of {} periods that stand out:\n", self.worst.len(), self.count)
        } else {
            "\nPeriods that stand out:\n".to_owned()
        };
        for incident in &self.worst {
            let cause = incident.cause.as_ref().map_or("slow, for no known reason".to_owned(), headline);
            let caveat = match &incident.missing_logs[..] {
                [] => String::new(),
                missing => format!(" (without a log of {})", words::servers(missing)),
            };
            text += &format!("  {}  {cause}{caveat}\n", stretch(&incident.time));
        }
        let files: Vec<String> = files.iter().map(out::quoted).collect();
        let end_of_flags =
            if files.iter().any(|file| file.contains(['\'', '"']) || file.starts_with('-')) { "-- " } else { "" };
        let (from, to) = (utc(last.time.start), utc(last.time.end));
        let files = files.join(" ");
        text + &format!(
            "To examine one, give its times:\n  ordain hist show --from {from} --to {to} {end_of_flags}{files}\n"
        )
    }
}

fn cells(value: Compared, words: fn(f64) -> String) -> [String; 2] {
    [value.period, value.usual].map(|value| value.map_or("-".to_owned(), words))
}

/// Both values in one cell.
fn cell(value: Compared, words: fn(f64) -> String) -> String {
    let [period, usual] = cells(value, words);
    format!("{period} ({usual})")
}

impl Period {
    fn text(&self) -> String {
        let mut text = format!("\n{}{}", self.parts(), self.servers_and_clients());
        if !self.events.is_empty() {
            text += "\n";
        }
        for (at, event) in self.events.iter().take(EVENTS_LISTED) {
            text += &format!("{}  {}\n", readable(*at), out::one_line(events::shown(event)));
        }
        if self.events.len() > EVENTS_LISTED {
            text += &format!("and {} more events\n", self.events.len() - EVENTS_LISTED);
        }
        text + "\n" + &self.conclusion()
    }

    fn parts(&self) -> String {
        let found = &self.explanation;
        let mut table = Table::new(&[Left(36), Right(11), Right(11)]);
        table.row(stretch(&self.time), ["this period", "usually"]);
        for tag in PARTS {
            table.row(format!("  {}", part_name(tag)), cells(found.parts_us[tag], time));
        }
        table.row("  total (mean)", cells(found.total_us, time));
        table.row("  slowest request", cells(found.slowest_us, time));
        table.row("  requests per second", cells(found.requests_per_s, number));
        table.row("  refusals per second", cells(found.refused_per_s, number));
        table.to_string()
    }

    fn servers_and_clients(&self) -> String {
        let found = &self.explanation;
        if found.servers.is_empty() {
            return String::new();
        }
        let mut servers = Table::new(&[Left(18), Right(20), Right(20), Right(17), Right(20)]);
        servers.row("server", ["answers/s (usually)", "total (usually)", "paused (usually)", "sync (usually)"]);
        for server in &found.servers {
            let (answers, mean) = (cell(server.answers_per_s, number), cell(server.mean_us, time));
            let (paused, sync) = (cell(server.paused_share, percent), cell(server.sync_us, time));
            servers.row(format!("  {}", server.id), [answers, mean, paused, sync]);
        }
        if found.clients.is_empty() {
            return format!("\n{servers}");
        }
        let mut clients = Table::new(&[Left(18), Right(20), Right(24), Right(28)]);
        clients.row("client", ["requests/s (usually)", "bytes/s (usually)", "network to server (usually)"]);
        for client in found.clients.iter().take(CLIENTS_LISTED) {
            let (requests, bytes) = (cell(client.requests_per_s, number), cell(client.bytes_per_s, number));
            let round_trip = cell(client.round_trip_us, time);
            clients.row(format!("  {}", out::one_line(&client.name)), [requests, bytes, round_trip]);
        }
        format!("\n{servers}\n{clients}")
    }

    fn conclusion(&self) -> String {
        let found = &self.explanation;
        let part = found.part.map(part_name).unwrap_or_default();
        let mut text = match found.verdict {
            Verdict::Outage => "The whole cluster was down for some or all of this period.\n".to_owned(),
            Verdict::Slower => format!("Requests were slower than usual, mostly in the part `{part}`.\n"),
            Verdict::SomeSlower => "Most requests were as fast as usual, but some took far longer.\n".to_owned(),
            Verdict::Usual => "Inside the cluster, requests were about as fast as usual.\n".to_owned(),
            Verdict::NoRequests => "These logs have no timed request in this period.\n".to_owned(),
            Verdict::NothingToCompare => "These logs have no requests around this period to compare it with, so \
                what follows may be normal. Try a shorter period.\n"
                .to_owned(),
        };
        let lines = |label: &str, finding: &Finding| {
            format!("{label:<7}{}\n       {}\n", headline(finding), out::one_line(&finding.evidence))
        };
        text += &match (&found.cause, found.verdict) {
            (Some(cause), _) => lines("cause", cause),
            (None, Verdict::Usual) => {
                "cause  none found. If clients were slow, check their own hosts, and the services \
                that they call\n"
                    .to_owned()
            }
            (None, _) => "cause  cannot tell: no server, link or client stands out enough\n".to_owned(),
        };
        text.extend(found.also.iter().map(|finding| lines("also", finding)));
        if !found.missing_logs.is_empty() {
            let servers = words::servers(&found.missing_logs);
            text += &format!(
                "No log of {servers} covers this period, so the cause may be wrong or missed. Add the missing files.\n"
            );
        }
        text
    }
}
