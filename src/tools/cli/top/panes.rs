//! The panes of `ordain top`: each says one thing about one server, in lines made for 80 columns.
//!
//! **To add one**: a function, and its row in [`PANES`].
//! **Not here**: where they are drawn ([`super::screen`]), what the fields mean (`docs/reference/commands.md`).
use std::collections::BTreeMap;

use ordain_hist::percentiles::grouped;
use ordain_os::clock::realtime;

use crate::out::table::Column::{Left, Remark, Right};
use crate::out::table::Table;
use crate::out::wrap;
use crate::status::journal;
use crate::status::report::Report;
use crate::status::report::parts::{Latency, STAGES, stage_name};
use crate::status::units::{count_or_dash, long, micros, or_dash, readable_us};

/// A pane's lines, for a terminal of this width. The screen wraps those that are longer.
type Pane = fn(&Report, u16) -> Vec<String>;

/// Each pane's name and function.
pub(super) const PANES: &[(&str, Pane)] = &[
    ("latency", latency),
    ("links", links),
    ("D", bound),
    ("flow", flow),
    ("refused", refused),
    ("epochs", epochs),
    ("clock", clock),
    ("queues", queues),
    ("disk", disk),
    ("errors", errors),
];

/// The note shown where a server's reply has less detail than its stats file.
const ONLY_THERE: &str = "(To see these details, run `ordain top` on this server's own host.)";

fn latency(server: &Report, width: u16) -> Vec<String> {
    let columns = [Left(24), Right(10), Right(10), Right(10), Right(10)];
    let mut table = Table::new(&columns);
    table.row("stage (last second)", ["p50", "p99", "p99.9", "max"]);
    for stage in STAGES {
        let recent = server.recent_us.get(stage).and_then(Option::as_ref);
        let at = |point: &str| {
            let us = recent.and_then(|recent| recent.get(point)).filter(|us| **us > 0.0);
            or_dash(us.copied().map(readable_us))
        };
        table.row(stage_name(stage), ["p50", "p99", "p999", "max"].map(at));
    }
    let mut lines = table.lines_within(width);
    lines.push(String::new());
    if server.source == Some("file") {
        let mut table = Table::new(&columns);
        table.row("stage (since startup)", ["p50", "p99", "p99.99", "max"]);
        for stage in STAGES {
            if let Some(Latency { p50, p99, p9999, max, .. }) = server.stages_us.get(stage).and_then(Option::as_ref) {
                table.row(stage_name(stage), [*p50, *p99, *p9999, *max].map(readable_us));
            }
        }
        lines.extend(table.lines_within(width));
        lines.push(String::new());
    }
    let rate = |name: &str| count_or_dash(server.rates.get(name).copied());
    lines.push(format!(
        "rates  {} datagrams/s in, {}/s out, {} syscalls/s, busy {} ms/s",
        rate("received_per_s"),
        rate("sent_per_s"),
        rate("enters_per_s"),
        rate("busy_ms_per_s")
    ));
    lines
}

fn links(server: &Report, width: u16) -> Vec<String> {
    let mut table = Table::new(&[Left(6), Right(9), Right(15), Right(15), Right(9), Right(7), Remark]);
    table.row("peer", ["heard", "delay us, p50", "recent max", "clock us", "loss"]);
    for peer in &server.peers {
        let recent = peer.recent_delay_us.as_ref();
        let cells = [
            peer.heard.map_or_else(|| "never".to_owned(), long),
            or_dash(recent.map(|delay| format!("{:.1}", delay.p50))),
            or_dash(recent.map(|delay| format!("{:.1}", delay.max))),
            or_dash(peer.eps_ns.map(micros)),
            or_dash(peer.loss.map(|share| format!("{:.1} %", 100.0 * share))),
            if peer.one_way_fault == Some(true) { "ONE WAY" } else { "" }.to_owned(),
        ];
        table.row(peer.id, cells);
    }
    let mut lines = table.lines_within(width);
    if let Some(deaf) = server.peers.iter().find(|peer| peer.one_way_fault == Some(true)) {
        lines.push(String::new());
        lines.push(format!("One-way link: server {} receives nothing from this server. Check the network.", deaf.id));
    }
    lines
}

fn bound(server: &Report, width: u16) -> Vec<String> {
    let delays = server.peers.iter().filter_map(|peer| peer.recent_delay_us.as_ref());
    let slowest = delays.map(|delay| delay.max).max_by(f64::total_cmp);
    let us = |ns: Option<u64>| [format!("{} us", or_dash(ns.map(micros)))];
    let columns = [Left(44), Right(14)];
    let mut table = Table::new(&columns);
    table.row("D, the failure timeout", us(server.d_ns));
    let slowest = or_dash(slowest.map(|max| format!("{max:.1}")));
    table.row("longest network delay in the last second", [format!("{slowest} us")]);
    let mut lines = table.lines_within(width);
    if let Some(parts) = &server.d_parts {
        lines.push(String::new());
        lines.push("components of D".to_owned());
        let mut table = Table::new(&columns);
        for (words, ns) in [
            ("two hops through a relaying server", parts.hops_ns),
            ("twice the retransmission timeout", Some(2 * parts.eta_ns)),
            ("reordering window", Some(parts.omega_ns)),
            ("maximum relay delay", Some(parts.relay_ns)),
        ] {
            table.row(format_args!("  {words}"), us(ns));
        }
        lines.extend(table.lines_within(width));
    }
    lines.push(String::new());
    let over = count_or_dash(server.over_timeout);
    let all = count_or_dash(server.completions);
    lines.push(format!("{over} of {all} messages took longer than D plus the maximum clock error"));
    let [given, corrected] = [server.provisional, server.corrected].map(or_dash);
    lines.push(format!(
        "failure handling {}: {given} provisional answers, {corrected} corrected",
        or_dash(server.insurance)
    ));
    lines
}

fn flow(server: &Report, width: u16) -> Vec<String> {
    let Some(flow) = &server.flow else { return vec!["Flow control is off at this server.".to_owned()] };
    let slowest = flow.slowest.map_or_else(String::new, |server| format!("at server {server}"));
    let in_flight = server.queues.iter().find(|queue| queue.name == "under_way").and_then(|queue| queue.depth);
    let mut table = Table::new(&[Left(44), Right(11), Left(0)]);
    table.row("window (limit on requests in flight)", [flow.window.to_string()]);
    table.row("requests in flight", [or_dash(in_flight)]);
    table.row("target delivery lag", [format!("{} us", micros(flow.target_ns))]);
    table.row("lag at this server", [format!("{} us", micros(flow.lag_ns))]);
    table.row("largest lag (controls the window)", [format!("{} us", micros(flow.governing_ns)), slowest]);
    let mut lines = table.lines_within(width);
    lines.push(String::new());

    let mut table = Table::new(&[Left(34), Right(11), Right(13)]);
    table.row("busiest principals", ["in flight", "share"]);
    for share in &flow.shares {
        table.row(format_args!("  {}", share.principal), [share.under_way.to_string(), share.part.to_string()]);
    }
    lines.extend(table.lines_within(width));
    lines.push(format!("{} principals were active recently", flow.principals));
    lines
}

/// Counts by name, the largest first, with two in each row.
fn counts(title: &str, counts: &BTreeMap<String, u64>, width: u16) -> Table {
    let mut sorted: Vec<(&String, &u64)> = counts.iter().collect();
    sorted.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let mut table = Table::new(&[Left(26), Right(12), Left(26), Right(12)]);
    table.row(title, counts.is_empty().then_some("none"));
    // A narrow table would lose its last columns, and with them every other count.
    for row in sorted.chunks(if width < 80 { 1 } else { 2 }) {
        let mut cells = row.iter().flat_map(|(name, count)| [format!("  {name}"), grouped(**count)]);
        table.row(cells.next().unwrap_or_default(), cells);
    }
    table
}

fn refused(server: &Report, width: u16) -> Vec<String> {
    let mut refused = counts("requests refused", &server.refused, width);
    refused.row("  in the last second", [count_or_dash(server.rates.get("refused_per_s").copied())]);
    let mut dropped = counts("datagrams dropped", &server.dropped, width);
    dropped.row("  by the kernel", [count_or_dash(server.kernel_drops)]);
    [refused.lines_within(width), vec![String::new()], dropped.lines_within(width)].concat()
}

fn epochs(server: &Report, width: u16) -> Vec<String> {
    let epoch = or_dash(server.epoch);
    let total = or_dash(server.epoch_changes_total);
    let mut lines = vec![format!(
        "epoch {epoch} of instance {}; epoch changes at this server: {total}",
        or_dash(server.instance.as_ref())
    )];
    if server.epoch_changes.is_empty() {
        if server.source != Some("file") {
            lines.push(ONLY_THERE.to_owned());
        }
        return lines;
    }
    lines.push(String::new());
    let mut table = Table::new(&[Left(7), Left(12), Right(23), Right(19)]);
    table.row("epoch", ["reason", "longest wait (us)", "age"]);
    let now = realtime().get();
    for change in server.epoch_changes.iter().rev() {
        #[expect(clippy::cast_precision_loss, reason = "an age in milliseconds")]
        let ago = long((now.saturating_sub(change.at) / 1_000_000) as f64);
        table.row(change.epoch, [change.reason.to_string(), micros(change.blocked_ns), ago]);
    }
    lines.extend(table.lines_within(width));
    lines
}

fn clock(server: &Report, width: u16) -> Vec<String> {
    let clock = &server.clock;
    let reference = clock.reference.map_or_else(|| "none".to_owned(), |server| format!("server {server}"));
    let mut table = Table::new(&[Left(43), Left(0)]);
    table.row("cluster time", [or_dash(clock.state).replace('_', " ")]);
    table.row("reference", [reference]);
    table.row("maximum error vs. the reference clock (us)", [or_dash(clock.error_ns.map(micros))]);
    table.row("maximum clock difference from a peer (us)", [or_dash(server.eps_ns.map(micros))]);
    table.row("wall clock ahead of cluster time (ms)", [or_dash(clock.offset_ns.map(|ns| ns / 1_000_000))]);
    table.row("oscillator drift (ppb)", [or_dash(clock.drift_ppb)]);
    table.row("wall clock steps", [or_dash(clock.wall_set)]);
    table.row("hardware timestamps", [or_dash(clock.hardware_stamps)]);
    let mut lines = table.lines_within(width);
    if let Some(why) = clock.distrust {
        lines.push(String::new());
        lines.push(format!("Not trusted: {why}."));
    }
    lines
}

fn queues(server: &Report, width: u16) -> Vec<String> {
    let mut table = Table::new(&[Left(24), Right(12), Right(12), Right(12)]);
    table.row("queue", ["waiting", "peak", "capacity"]);
    for queue in &server.queues {
        table.row(&queue.name, [queue.depth, queue.high_water, queue.capacity].map(count_or_dash));
    }
    let mut lines = table.lines_within(width);
    lines.push(String::new());
    for worker in &server.cores {
        lines.push(format!(
            "worker {}: {} event-loop iterations, the longest took {:.0} us",
            worker.core,
            grouped(worker.turns),
            worker.longest_turn_us
        ));
        let [busy, overloaded] = [worker.busy, worker.pressed].map(grouped);
        lines.push(format!("  {busy} iterations had work to do, {overloaded} ran under overload"));
    }
    lines
}

fn disk(server: &Report, width: u16) -> Vec<String> {
    let title = if server.journal.is_some() { "journal" } else { "This server reports no journal." };
    let mut lines = vec![title.to_owned()];
    for sentence in journal::details(server) {
        lines.extend(indented(&sentence, width));
    }
    lines
}

/// A paragraph below a heading.
fn indented(text: &str, width: u16) -> Vec<String> {
    let lines = wrap(text, width.min(79).saturating_sub(2).into());
    lines.iter().map(|line| format!("  {line}")).collect()
}

fn errors(server: &Report, width: u16) -> Vec<String> {
    if server.errors.is_empty() && server.panic_message.is_none() {
        return vec![if server.source == Some("file") { "none" } else { ONLY_THERE }.to_owned()];
    }
    let mut errors: Vec<_> = server.panic_message.iter().chain(&server.errors).collect();
    errors.sort_by_key(|error| std::cmp::Reverse(error.last_unix_ms));
    let now = realtime().get() / 1_000_000;
    let mut lines = Vec::new();
    for error in errors {
        #[expect(clippy::cast_precision_loss, reason = "an age in milliseconds")]
        let ago = long(now.saturating_sub(error.last_unix_ms) as f64);
        lines.push(match error.count {
            1 => format!("once, {ago} ago:"),
            count => format!("{count} times, last {ago} ago:"),
        });
        lines.extend(indented(&error.text, width));
    }
    lines
}
