//! Cuts a server's metrics into the intervals of its latency log.
//!
//! - `schedule` decides when an interval ends.
//! - `conditions` watches the peers, the disk and the clock; `clients` chooses the principals that are named.
//!
//! **Why from the metrics.** The roles record in cumulative histograms (`stats::metrics`), and each row is an
//! interval's increase. So a row costs the roles nothing, and Prometheus sees the same values.
//! **Why in the supervisor.** The thread that writes the log may wait for the disk, and would then put a slow disk's
//! effects into the wrong interval.
//! **Not here**: the file (`latency_logs`), and what the intervals show together ([`ordain_hist::explain`]).
mod clients;
mod conditions;
mod schedule;

use std::collections::BTreeMap;

use ordain_hist::activity::{Activity, HOST_PAUSES, NETWORK_TO_SERVER, ORDER, PARTS, TOTAL};
use ordain_stats::backlogs::Lag;
use ordain_stats::metrics::Supervisor;
use ordain_stats::recent::Recent;
use ordain_types::{LocalTime, Principal, Refusal, ServerId, Timestamp};

use self::clients::Clients;
use self::conditions::Conditions;
use self::schedule::Schedule;
use super::client_table::Table;
use super::metrics_view::RoleMetrics;

/// What the log gets of one interval.
#[derive(Debug)]
pub(crate) struct Interval {
    pub(super) start: LocalTime,
    /// The histograms by tag, as values and their counts.
    pub(super) rows: Vec<(&'static str, Vec<(u64, u64)>)>,
    pub(super) activity: Activity,
}

/// The two clocks, read together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) local: LocalTime,
    pub(crate) wall: Timestamp,
}

/// The histograms, as they were at the end of the last interval.
#[derive(Debug, Default)]
struct Histograms {
    total: Recent,
    parts: [Recent; PARTS.len()],
    network_to_server: Recent,
    order: Recent,
    pauses: Recent,
}

#[derive(Debug)]
pub(crate) struct Intervals {
    me: ServerId,
    servers: usize,
    schedule: Schedule,
    histograms: Histograms,
    conditions: Conditions,
    clients: Clients,
    /// The refusals so far, by reason.
    refused: BTreeMap<&'static str, u64>,
}

impl Intervals {
    pub(crate) fn new(me: ServerId, servers: usize, tables: Vec<Table>, now: LocalTime) -> Self {
        Self {
            me,
            servers,
            schedule: Schedule::new(now),
            histograms: Histograms::default(),
            conditions: Conditions::new(me, servers, now),
            clients: Clients::new(tables),
            refused: BTreeMap::new(),
        }
    }

    /// Looks at the metrics, and returns whether the interval should end now. The log has taken `logged_bytes` so far.
    pub(crate) fn poll(&mut self, metrics: &RoleMetrics, logged_bytes: u64, now: Clocks) -> bool {
        let is_settled = self.conditions.poll(&metrics.order, now);
        let now = Clocks { wall: self.conditions.true_wall(now.wall), ..now };
        is_settled && self.schedule.is_due(metrics.order.answered.get(), logged_bytes, now)
    }

    /// Ends the interval, and publishes its busiest principals in `supervisor`.
    pub(crate) fn end(
        &mut self,
        metrics: &RoleMetrics,
        supervisor: &Supervisor,
        name_of: impl FnMut(Principal) -> String,
        now: Clocks,
    ) -> Interval {
        let wall = self.conditions.true_wall(now.wall);
        let start = self.schedule.restart(Clocks { wall, ..now });
        let length = now.local.since(start);
        let mut activity = Activity {
            at: Timestamp::new(wall.get().saturating_sub(length.get())),
            // A row must have a length, which a log states in milliseconds.
            ms: (length.get() / 1_000_000).max(1),
            server: self.me.id(),
            servers: self.servers,
            ..Activity::default()
        };
        let rows = self.histograms.end(metrics, &mut activity);
        self.conditions.end(metrics, supervisor.kernel_drops.get(), &mut activity);
        self.clients.end(supervisor, name_of, &mut activity);
        self.count_refusals(metrics, &mut activity);
        Interval { start, rows, activity }
    }

    fn count_refusals(&mut self, metrics: &RoleMetrics, activity: &mut Activity) {
        let order = &metrics.order;
        let forbidden = order.write_forbidden.get();
        let mut totals = vec![("backlogged", order.backlogged.get()), ("forbidden", forbidden)];
        for (index, reason) in Refusal::ALL.into_iter().enumerate() {
            let total = order.refused[index].get() + metrics.of_ingresses(|ingress| ingress.turned_away[index].get());
            // On the wire, `forbidden` is a detail of `malformed`.
            let apart = if reason == Refusal::Malformed { forbidden } else { 0 };
            totals.push((reason.name(), total.saturating_sub(apart)));
        }
        for (reason, total) in totals {
            let count = increase(self.refused.entry(reason).or_default(), total);
            if count > 0 {
                activity.refused.insert(reason.to_owned(), count);
            }
        }
        if activity.refused.contains_key("backlogged") {
            let fullest = Lag::read(|name, at| metrics.gauge(name, at)).into_iter().next();
            activity.fullest_backlog = fullest.map(|lag| lag.sequence()).unwrap_or_default();
        }
    }
}

impl Histograms {
    /// Returns the rows that have values, and puts their sums into `activity`.
    fn end(&mut self, metrics: &RoleMetrics, activity: &mut Activity) -> Vec<(&'static str, Vec<(u64, u64)>)> {
        let ingresses = || metrics.ingresses.iter();
        let [.., slowest_sample] = self.total.look(ingresses().map(|ingress| &ingress.request_ns));
        for (index, part) in self.parts.iter_mut().enumerate() {
            part.look(ingresses().map(|ingress| &ingress.part_ns[index]));
            activity.parts_us[index] = mean_us(part);
        }
        self.network_to_server.look(ingresses().map(|ingress| &ingress.network_to_server_ns));
        let [.., slowest_order] = self.order.look([&metrics.order.order_ns].into_iter());
        let [.., longest_pause] = self.pauses.look([&metrics.order.host_pause_ns].into_iter());
        activity.answered = self.order.count();
        activity.samples = self.total.count();
        activity.max_us = slowest_sample.max(slowest_order) / 1_000;
        activity.paused_ms = self.pauses.sum() / 1_000_000;
        activity.pause_max_ms = longest_pause / 1_000_000;

        let mut rows = vec![(TOTAL, &self.total)];
        rows.extend(PARTS.into_iter().zip(&self.parts));
        rows.extend([(NETWORK_TO_SERVER, &self.network_to_server), (ORDER, &self.order), (HOST_PAUSES, &self.pauses)]);
        rows.retain(|(_, recent)| recent.count() > 0);
        rows.into_iter().map(|(tag, recent)| (tag, recent.values().collect())).collect()
    }
}

fn mean_us(recent: &Recent) -> u64 {
    recent.sum() / recent.count().max(1) / 1_000
}

/// By how much a count has grown since `last`, which is then set to it.
fn increase(last: &mut u64, total: u64) -> u64 {
    let grown = total.saturating_sub(*last);
    *last = total.max(*last);
    grown
}

#[cfg(test)]
mod tests {
    use ordain_stats::file::Owner;
    use ordain_types::Span;

    use super::*;
    use crate::reporting::stats_file;

    #[test]
    fn the_log_and_prometheus_name_the_parts_alike() {
        assert_eq!(PARTS, ordain_stats::metrics::PARTS);
    }

    #[test]
    fn an_interval_has_only_what_it_added() {
        let order = Owner::in_memory();
        let ingress = Owner::in_memory();
        let supervisor = Owner::<Supervisor>::in_memory();
        let metrics = stats_file::views(&order, std::slice::from_ref(&ingress));
        let mut intervals = Intervals::new(ServerId::default(), 3, Vec::new(), LocalTime::default());
        for round in 1..=2 {
            order.order_ns.record_n(50_000, 10);
            order.host_pause_ns.record_n(Span::millis(400).get(), round);
            order.peer_broadcasts.add(100);
            order.peer_unicasts[2].add(7);
            order.refused[usize::from(Refusal::Malformed.code()) - 1].add(3);
            order.write_forbidden.add(3);
            ingress.part_ns[2].record_n(round * 1_000_000, 4);
            let ns = Span::secs(5 * round).get();
            let now = Clocks { local: LocalTime::new(ns), wall: Timestamp::new(ns) };
            let Interval { rows, activity, .. } = intervals.end(&metrics, &supervisor, |_| String::new(), now);
            assert_eq!(rows.iter().map(|(tag, _)| *tag).collect::<Vec<_>>(), ["disk_sync", "order", "host_pauses"]);
            assert_eq!((activity.ms, activity.answered, activity.paused_ms), (5_000, 10, 400 * round));
            assert_eq!(activity.parts_us, [0, 0, 1_000 * round, 0]);
            assert_eq!(
                activity.peers.iter().map(|peer| (peer.id, peer.sent)).collect::<Vec<_>>(),
                [(2, 100), (3, 107)]
            );
            assert_eq!(activity.refused, BTreeMap::from([("forbidden".to_owned(), 3)]));
        }
    }
}
