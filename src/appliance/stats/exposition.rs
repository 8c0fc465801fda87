//! A server's metrics as Prometheus reads them: its text format, version 0.0.4.
//!
//! The page has the metrics that `exported` lists, with the help texts of the stats file, and the series that the
//! functions here compute from several metrics. Every series has the label `server`; elements have `peer`, `reason`,
//! `part` or `right`.
//!
//! **Invariants**: unknown values are omitted. Bucket bounds are bounds of the server's own buckets, so every count is
//! exact.
//! **Not here**: HTTP (`server::supervisor::prometheus`).
use std::fmt::Write as _;

use ordain_types::{SERVERS_MAX, majority_of};
use serde_json::Value;

use super::backlogs::Lag;
use super::backlogs::standstills::Standstill;
use super::cells::{Distribution, Kind, bucket, bucket_end, real};
use super::directory::MetricEntry;
use super::exported::EXPORTED;
use super::metrics::{NAME_WORDS, SHARES, State};
use super::read::{Read, ReadBlock, Snapshot, principal_name};
use super::warnings::SecondProcess;

/// The HTTP content type.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Values in two's complement.
const SIGNED: &[&str] = &["clock_offset_ns", "clock_majority_offset_ns"];
/// A peer does not count for a majority if either side has not heard the other for this long.
const IN_TOUCH_S: f64 = 1.0;

/// All series of one name, which must be output together.
struct Family {
    name: String,
    kind: &'static str,
    help: String,
    series: String,
}

struct Page {
    server: String,
    families: Vec<Family>,
}

/// The page for one scrape of a stats file, as of when that was written.
#[must_use]
pub fn page(read: &Snapshot) -> String {
    page_at(read, read.block("house").and_then(|supervisor| supervisor.value("written_local_ns")).unwrap_or(0))
}

/// The page for metrics that were read at `now_ns` of the server's monotonic clock.
pub fn page_at(snapshot: &Snapshot, now_ns: u64) -> String {
    let server = snapshot.labels.get("id").map_or_else(String::new, Value::to_string);
    let mut page = Page { server, families: Vec::new() };
    add_derived(snapshot, &mut page);
    add_in_touch(snapshot, now_ns, &mut page);
    add_troubles(snapshot, now_ns, &mut page);
    add_journals(snapshot, &mut page);
    add_top_principals(snapshot, &mut page);
    add_backlogs(snapshot, &mut page);
    add_standstills(snapshot, &mut page);
    let state = snapshot.block("order").and_then(|order| order.value("state"));
    let takes_part = state.is_some_and(State::takes_part);
    for &(block, stored_name, name) in EXPORTED {
        // A server that is catching up would count from zero, and old entries would look like new ones.
        if stored_name == "ordered" && !takes_part {
            continue;
        }
        for block in snapshot.of_kind(block) {
            if let Some(metric) = block.metric(stored_name) {
                add_metric(name, block, metric, &mut page);
            }
        }
    }
    // Skip families without a series, whose values are unknown.
    let known = page.families.iter().filter(|family| !family.series.is_empty());
    let text = |Family { name, kind, help, series }: &Family| {
        let help = help.replace('\\', "\\\\").replace('\n', " ");
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{series}")
    };
    known.map(text).collect()
}

fn add_metric(name: &str, block: &ReadBlock, metric: &Read, page: &mut Page) {
    let entry = &metric.entry;
    let kind = match entry.kind {
        Kind::Histogram => "histogram",
        // The name decides, because `ordered` is a gauge in the stats file, although it only grows within an instance.
        _ if name.ends_with("_total") => "counter",
        _ => "gauge",
    };
    let divisor = if entry.unit == "ns" { 1e9 } else { 1.0 };
    let block_label = match block.name.as_str() {
        "core" | "io" => format!(",core=\"{}\"", block.instance),
        "ingress" => format!(",ingress=\"{}\"", block.instance),
        _ => String::new(),
    };
    let family = page.family(name, kind, entry.help.clone());
    let server = page.server.clone();
    for index in 0..entry.elements.len().max(1) {
        let label = |element| format!(",{}=\"{element}\"", element_label(entry));
        let element = entry.elements.get(index).map_or_else(String::new, label);
        let labels = format!("server=\"{server}\"{block_label}{element}");
        let series = &mut page.families[family].series;
        if let Some(times) = metric.distribution(index) {
            // Skip the empty histograms of peers that do not exist.
            if entry.elements.is_empty() || times.count() > 0 {
                histogram(name, &labels, &times, series);
            }
        } else if let Some(value) = metric.value(index).and_then(|stored| known_value(entry, stored)) {
            line(series, name, &labels, value / divisor);
        }
    }
}

/// The number that a stored word stands for; `None` if it stands for unknown.
fn known_value(entry: &MetricEntry, stored: u64) -> Option<f64> {
    if SIGNED.contains(&entry.name.as_str()) {
        // Every word is a value here: `u64::MAX` is -1.
        return Some(signed(stored));
    }
    // Such a gauge has a slot for each possible element, such as each peer, and the unused slots stay 0.
    let is_gauge_with_elements = entry.kind != Kind::Counter && !entry.elements.is_empty();
    let is_unknown = stored == u64::MAX || (is_gauge_with_elements && stored == 0);
    if is_unknown { None } else { Some(real(stored)) }
}

fn element_label(entry: &MetricEntry) -> &'static str {
    let is_number = entry.elements.iter().all(|element| element.parse::<u8>().is_ok());
    match entry.name.as_str() {
        _ if is_number => "peer",
        "rights_digest" => "right",
        "part_ns" => "part",
        _ => "reason",
    }
}

/// Bounds in two steps for each doubling, from a microsecond to 17 s: each the greatest value of one of the server's
/// buckets.
fn bounds() -> impl Iterator<Item = u64> {
    (10..34).flat_map(|power| [(1_u64 << power) - 1, (3_u64 << (power - 1)) - 1])
}

fn histogram(name: &str, labels: &str, times: &Distribution, series: &mut String) {
    let buckets = format!("{name}_bucket");
    for (bound, below) in bounds().zip(times.up_to(bounds())) {
        debug_assert_eq!(bucket_end(bucket(bound)), bound, "a bound of the server's own");
        line(series, &buckets, &format!("{labels},le=\"{}\"", real(bound) / 1e9), real(below));
    }
    let count = real(times.count());
    line(series, &format!("{name}_bucket"), &format!("{labels},le=\"+Inf\""), count);
    line(series, &format!("{name}_sum"), labels, real(times.sum()) / 1e9);
    line(series, &format!("{name}_count"), labels, count);
}

fn line(series: &mut String, name: &str, labels: &str, value: f64) {
    let written = writeln!(series, "{name}{{{labels}}} {value}");
    debug_assert!(written.is_ok(), "writing to a String cannot fail");
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus knows no other numbers")]
const fn signed(value: u64) -> f64 {
    value.cast_signed() as f64
}

impl Page {
    /// The family of this name, made if there is none yet.
    fn family(&mut self, name: &str, kind: &'static str, help: String) -> usize {
        if let Some(index) = self.families.iter().position(|family| family.name == name) {
            return index;
        }
        self.families.push(Family { name: name.to_owned(), kind, help, series: String::new() });
        self.families.len() - 1
    }

    fn gauge(&mut self, name: &str, help: &str, more: &str, value: f64) {
        let family = self.family(name, "gauge", help.to_owned());
        let labels = format!("server=\"{}\"{more}", self.server);
        line(&mut self.families[family].series, name, &labels, value);
    }
}

/// Adds the series that are derived from several metrics, or that are not numbers in the file.
fn add_derived(snapshot: &Snapshot, page: &mut Page) {
    let order = |name: &str| snapshot.block("order").and_then(|order| order.value(name));
    let word =
        |name: &str| snapshot.labels.get(name).and_then(Value::as_str).unwrap_or_default().replace(['"', '\\'], "");
    let instance = order("instance").map_or_else(String::new, |instance| format!("{instance:016x}"));
    page.gauge(
        "ordain_info",
        "Always 1. The labels give the program's version and the cluster's instance id (order_instance).",
        // Prometheus renames `instance`, which is its own label for a target, to `exported_instance`.
        &format!(",version=\"{}\",instance=\"{instance}\",order_instance=\"{instance}\"", word("version")),
        1.0,
    );
    let help = "When the server started, in seconds since 1970.";
    page.gauge("ordain_start_time_seconds", help, "", real(snapshot.started_ns) / 1e9);
    let state = order("state");
    for known in State::ALL {
        let is_current = f64::from(u8::from(state == Some(known.number())));
        let help = "1 for the server's current state, 0 for the other states.";
        page.gauge("ordain_state", help, &format!(",state=\"{}\"", known.name()), is_current);
    }
    if let Some(why) = order("clock_distrust") {
        let help = "1 while this server trusts its estimate of cluster time.";
        page.gauge("ordain_clock_trusted", help, "", f64::from(u8::from(why == 0)));
    }
    for share in snapshot.block("order").into_iter().flat_map(ReadBlock::shares) {
        let label = format!(",principal=\"{}\"", share.principal);
        let help = "Requests in flight for this principal (client identity). Only the busiest are reported.";
        page.gauge("ordain_principal_under_way", help, &label, real(share.under_way));
        let help = "This principal's share of the flow control window, in requests.";
        page.gauge("ordain_principal_window", help, &label, real(share.part));
    }
}

/// Adds the rates of the principals that send the most.
fn add_top_principals(snapshot: &Snapshot, page: &mut Page) {
    let value = |name: &str, at: usize| snapshot.block("house")?.metric(name)?.value(at);
    for at in 0..SHARES {
        let words = std::array::from_fn(|word| value("top_name", at * NAME_WORDS + word).unwrap_or(0));
        let Some(principal) = principal_name(words) else { continue };
        for what in ["requests", "bytes"] {
            let help = format!("The {what} that this principal sends to this server. Only the busiest are reported.");
            let rate = real(value(&format!("top_{what}_per_s"), at).unwrap_or(0));
            let label = format!(",principal=\"{principal}\"");
            page.gauge(&format!("ordain_principal_{what}_per_second"), &help, &label, rate);
        }
    }
}

/// Adds a series for each server's bit in the journal's masks.
fn add_journals(snapshot: &Snapshot, page: &mut Page) {
    let servers = snapshot.labels.get("servers").and_then(Value::as_u64).unwrap_or(0).min(SERVERS_MAX as u64);
    for (name, help) in [
        ("journal_durable", "1 while this peer is a member whose journal is complete and up to date."),
        ("journal_no_vote", "1 while this peer cannot vote because of its disk."),
    ] {
        let Some(mask) = snapshot.block("order").and_then(|order| order.value(name)) else { continue };
        for at in 0..servers {
            page.gauge(&format!("ordain_{name}"), help, &format!(",peer=\"{}\"", at + 1), real((mask >> at) & 1));
        }
    }
}

/// Adds the series of the registered participants that have used the largest share of their quota.
fn add_backlogs(snapshot: &Snapshot, page: &mut Page) {
    for lag in Lag::read(|name, at| snapshot.block("order")?.metric(name)?.value(at)) {
        let cursor = if lag.cursor.is_named() { format!(",cursor=\"{}\"", lag.cursor.name()) } else { String::new() };
        let peer = lag.overruled_by.map(|peer| format!(",overruled_by=\"{}\"", peer.name())).unwrap_or_default();
        let label = format!(",participant=\"{}\"{cursor}{peer}", lag.sequence());
        for (name, help, value) in [
            ("transactions", "Transactions that this participant has not acknowledged.", real(lag.transactions)),
            ("bytes", "The size of this participant's backlog.", real(lag.bytes)),
            ("quota_bytes", "The maximum size of this participant's backlog.", real(lag.quota_bytes)),
            ("age_seconds", "The age of the oldest transaction in this backlog.", lag.age_s.unwrap_or(0.0)),
            ("full", "1 while transactions for this participant may be refused.", u8::from(lag.full).into()),
        ] {
            page.gauge(&format!("ordain_backlog_{name}"), help, &label, value);
        }
    }
}

/// Adds the series of the services that stand still.
fn add_standstills(snapshot: &Snapshot, page: &mut Page) {
    for standstill in Standstill::read(|name, at| snapshot.block("order")?.metric(name)?.value(at)) {
        let help = "How long this service has been stalled: a call is waiting, and no replica is making progress. \
            Reported only after 10 s.";
        let label = format!(",participant=\"{}\"", standstill.participant);
        page.gauge("ordain_standstill_seconds", help, &label, real(standstill.waited_s));
    }
}

/// Adds the series for a disk that takes no writes, and for a second process.
fn add_troubles(snapshot: &Snapshot, now_ns: u64, page: &mut Page) {
    if let Some(stored) =
        snapshot.block("house").and_then(|supervisor| supervisor.value("stored_local_ns")).filter(|ns| *ns > 0)
    {
        let help = "Time since this server's metrics were last written to disk.";
        page.gauge("ordain_stats_file_age_seconds", help, "", real(now_ns.saturating_sub(stored)) / 1e9);
    }
    if let Some(second) = snapshot.block("order").and_then(|order| SecondProcess::read(order, now_ns)) {
        let help = "1 while a duplicate process at this address claims the server id of a running peer.";
        let labels = format!(",peer=\"{}\",address=\"{}\"", second.id, second.address);
        page.gauge("ordain_second_process", help, &labels, 1.0);
    }
}

/// Adds the series that say which peers the server is in touch with, and whether they are enough to order.
fn add_in_touch(snapshot: &Snapshot, now_ns: u64, page: &mut Page) {
    let state = snapshot.block("order").and_then(|order| order.value("state"));
    let servers = snapshot.labels.get("servers").and_then(Value::as_u64).unwrap_or(0);
    let me = snapshot.labels.get("id").and_then(Value::as_u64);
    let seconds_since = |name: &str, peer: u64| {
        let index = usize::try_from(peer - 1).ok()?;
        let since = snapshot.block("order")?.metric(name)?.value(index).filter(|since| *since > 0)?;
        Some(real(now_ns.saturating_sub(since)) / 1e9)
    };
    let mut servers_in_touch = 1_usize;
    for peer in (1..=servers).filter(|peer| Some(*peer) != me) {
        let label = format!(",peer=\"{peer}\"");
        let silence_s = seconds_since("heard_ns", peer);
        let deafness_s = seconds_since("hears_ns", peer);
        if let Some(silence_s) = silence_s {
            page.gauge(
                "ordain_peer_silence_seconds",
                "Time since this server last heard from this peer.",
                &label,
                silence_s,
            );
        }
        if let Some(deafness_s) = deafness_s {
            let help = "Time since this peer last confirmed that it hears this server.";
            page.gauge("ordain_peer_deafness_seconds", help, &label, deafness_s);
        }
        let is_recent = |seconds: f64| seconds < IN_TOUCH_S;
        if silence_s.is_some_and(is_recent) && deafness_s.is_some_and(is_recent) {
            servers_in_touch += 1;
        }
    }
    page.gauge("ordain_servers", "How many servers the cluster has.", "", real(servers));
    let help = "The number of servers that this server can reach in both directions, including itself.";
    page.gauge("ordain_servers_in_touch", help, "", real(servers_in_touch as u64));
    let is_member = [State::Member, State::Fenced].iter().any(|known| state == Some(known.number()));
    let has_outage = snapshot.block("order").and_then(|order| order.value("outage")).is_some_and(|cause| cause != 0);
    let orders =
        is_member && !has_outage && servers_in_touch >= majority_of(usize::try_from(servers).unwrap_or(usize::MAX));
    let help = "1 while this server accepts requests: it is a member, a majority can vote, and no membership change is \
                overdue.";
    page.gauge("ordain_orders", help, "", f64::from(u8::from(orders)));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::directory::Directory;
    use crate::file::Builder;
    use crate::metrics::{Ingress, Io, Order, Scrapes, Supervisor, Worker};

    fn sample() -> String {
        page_of(State::Member)
    }

    fn page_of(state: State) -> String {
        let dir = tempfile::tempdir().unwrap();
        let mut builder = Builder::default();
        let order = builder.block::<Order>("");
        let supervisor = builder.block::<Supervisor>("");
        let ingress = builder.block::<Ingress>("1");
        let io = builder.block::<Io>("order");
        let mut stats = builder.create(dir.path(), "s", 5_000_000_000).unwrap();
        let order = stats.owner(order);
        let supervisor = stats.owner(supervisor);
        let ingress = stats.owner(ingress);
        let io = stats.owner(io);
        order.state.set(state.number());
        order.ordered.set(7);
        order.instance.set(0xab);
        order.heard_ns[1].set(1_000_000_000);
        order.hears_ns[1].set(1_500_000_000);
        supervisor.written_local_ns.set(1_600_000_000);
        order.clock_offset_ns.set((-2_000_000_000_i64).cast_unsigned());
        order.flow_window.set(u64::MAX);
        for _ in 0..3 {
            order.order_ns.record(1_000_000);
        }
        order.journal_durable.set(0b011);
        order.journal_bytes.set(512);
        order.journal_sync_ns.record(200_000);
        ingress.turned_away[0].set(4);
        io.received_bytes.set(99);
        stats.publish(&serde_json::json!({"id": 1, "servers": 3, "version": "1.2.3"})).unwrap();
        page(&Snapshot::read(stats.path().unwrap()).unwrap())
    }

    #[test]
    fn metrics_have_their_units_labels_and_kinds() {
        let text = sample();
        for line in [
            "# TYPE ordain_ordered_total counter",
            "ordain_ordered_total{server=\"1\"} 7",
            "ordain_state{server=\"1\",state=\"member\"} 1",
            "ordain_clock_offset_seconds{server=\"1\"} -2",
            "ordain_turned_away_total{server=\"1\",ingress=\"1\",reason=\"overloaded\"} 4",
            "ordain_io_received_bytes_total{server=\"1\",core=\"order\"} 99",
            "ordain_peer_silence_seconds{server=\"1\",peer=\"2\"} 0.6",
            "ordain_servers_in_touch{server=\"1\"} 2",
            "ordain_orders{server=\"1\"} 1",
            "ordain_journal_durable{server=\"1\",peer=\"2\"} 1",
            "ordain_journal_durable{server=\"1\",peer=\"3\"} 0",
            "ordain_journal_bytes_total{server=\"1\"} 512",
            "ordain_journal_sync_seconds_count{server=\"1\"} 1",
            "ordain_survives_power_cut{server=\"1\"} 0",
            "ordain_info{server=\"1\",version=\"1.2.3\",instance=\"00000000000000ab\",order_instance=\"00000000000000ab\"} 1",
            "ordain_start_time_seconds{server=\"1\"} 5",
            "ordain_order_seconds_bucket{server=\"1\",le=\"0.000786431\"} 0",
            "ordain_order_seconds_bucket{server=\"1\",le=\"0.001048575\"} 3",
            "ordain_order_seconds_bucket{server=\"1\",le=\"+Inf\"} 3",
            "ordain_order_seconds_sum{server=\"1\"} 0.003",
            "ordain_order_seconds_count{server=\"1\"} 3",
        ] {
            assert!(text.lines().any(|found| found == line), "no `{line}` in:\n{text}");
        }
        assert!(!text.contains("flow_window"), "what is not known is left out");
        assert!(!text.contains("headers_beat"), "what is not listed is left out");
    }

    #[test]
    fn every_exported_metric_exists_and_its_name_gives_its_unit_and_kind() {
        let mut directory = Directory::default();
        directory.add::<Order>();
        directory.add::<Supervisor>();
        directory.add::<Ingress>();
        directory.add::<Worker>();
        directory.add::<Io>();
        directory.add::<Scrapes>();
        for (block, stored_name, name) in EXPORTED {
            let entry = directory.metrics[*block].iter().find(|entry| entry.name == *stored_name).expect(name);
            let grows = entry.kind == Kind::Counter || *stored_name == "ordered";
            assert_eq!(name.ends_with("_total"), grows, "{name}");
            let stem = name.trim_end_matches("_total");
            assert_eq!(stem.ends_with("_seconds"), entry.unit == "ns", "{name}");
            assert_eq!(stem.ends_with("_bytes"), entry.unit == "bytes", "{name}");
            assert!(["", "ns", "bytes"].contains(&entry.unit.as_str()), "{name} needs a conversion to its base unit");
        }
        let names: BTreeSet<_> = EXPORTED.iter().map(|(_, _, name)| name).collect();
        assert_eq!(names.len(), EXPORTED.len());
    }

    /// Otherwise its first scrape as a member would make all earlier entries look new.
    #[test]
    fn a_server_that_catches_up_counts_no_order_numbers() {
        let text = page_of(State::Learner);
        assert!(!text.contains("ordain_ordered_total") && text.contains("ordain_order_seconds_count"), "{text}");
    }

    #[test]
    fn every_family_stands_together_once_and_is_explained() {
        let text = sample();
        let names: Vec<&str> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        assert!(text.lines().filter(|line| line.starts_with("# HELP ")).all(|line| line.split(' ').count() > 4));
    }
}
