//! Turns the servers' activities in a stretch of time into numbers that can be compared with those of another.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ordain_types::{Span, Timestamp};

use crate::activity::{Activity, Peer};
use crate::plot::float;

/// Servers end their intervals within this time of each other, and datagrams in flight count on one side only.
const EDGE: Span = Span::millis(100);
/// Fewer missing datagrams say nothing about a link.
const LOST_MIN: u64 = 10;

/// Something that is measured. Times are microseconds, and rates are per second.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Signal {
    Requests,
    Bytes,
    Answers,
    /// The mean of all parts together.
    Latency,
    /// The mean of one of [`PARTS`](crate::activity::PARTS).
    Part(usize),
    Slowest,
    Refused(String),
    Server(u8, OfServer),
    /// The lower id comes first.
    RoundTrip(u8, u8),
    /// The share of the datagrams from the first server that the second did not get.
    Loss(u8, u8),
    /// The longest time for which the second server did not hear the first.
    Silence(u8, u8),
    Client(String, OfClient),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OfServer {
    Answers,
    Latency,
    Queues,
    /// A share of the time.
    Paused,
    LongestPause,
    Sync,
    DiskFailed,
    KernelDrops,
    ClockAhead,
    ClockSteps,
    ClockUntrusted,
    /// The others excluded it as slow.
    Excluded,
    /// Its share in the others' mean of the part `slowest_peer`.
    Late,
    /// The time for which its log has no interval.
    Unlogged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OfClient {
    Requests,
    Bytes,
    Refused,
    /// These two are of its path to one server.
    RoundTrip(u8),
    Loss(u8),
}

impl Signal {
    /// Whether a time without this signal says nothing about it. Otherwise it was 0 then.
    const fn needs_measuring(&self) -> bool {
        matches!(
            self,
            Self::Latency
                | Self::Part(_)
                | Self::RoundTrip(..)
                | Self::Server(_, OfServer::Latency | OfServer::Queues | OfServer::Sync)
                | Self::Client(_, OfClient::RoundTrip(_))
        )
    }
}

/// The signals of a stretch of time.
#[derive(Clone, Debug, Default)]
pub(super) struct Signals {
    values: BTreeMap<Signal, f64>,
    /// The servers whose logs have an interval in it.
    pub(super) logged: BTreeSet<u8>,
    /// The host that a principal's worst link leads to.
    pub(super) hosts: BTreeMap<String, String>,
    pub(super) fullest_backlog: Option<String>,
}

/// Weighted means in the making, as sums of values and of weights.
#[derive(Default)]
struct Means(BTreeMap<Signal, (f64, f64)>);

impl Means {
    fn add(&mut self, signal: Signal, value: u64, weight: u64) {
        if weight > 0 {
            let (sum, weights) = self.0.entry(signal).or_default();
            *sum += float(value) * float(weight);
            *weights += float(weight);
        }
    }
}

fn overlap(activity: &Activity, time: &Range<Timestamp>) -> Span {
    activity.end().min(time.end).since(activity.at.max(time.start))
}

impl Signals {
    /// Of each server's intervals, which are in the order of time.
    pub(super) fn of(logs: &BTreeMap<u8, Vec<&Activity>>, time: &Range<Timestamp>) -> Self {
        let length = time.end.since(time.start);
        let mut signals = Self::default();
        let mut means = Means::default();
        let mut chosen = BTreeMap::new();
        for (server, all) in logs {
            let from = all.partition_point(|activity| activity.end() <= time.start);
            let touching = all[from..].iter().copied().take_while(|activity| activity.at < time.end);
            let covered = touching.clone().map(|it| overlap(it, time).get()).fold(0, u64::saturating_add);
            signals.add(Signal::Server(*server, OfServer::Unlogged), float(length.get().saturating_sub(covered)) / 1e3);
            // An interval cannot be divided. A long one, as after a pause, may hold all of the time.
            let belongs = |it: &&Activity| overlap(it, time).get() >= it.length().min(length).get() / 2;
            let intervals: Vec<&Activity> = touching.filter(belongs).collect();
            if intervals.is_empty() {
                continue;
            }
            let seconds = intervals.iter().map(|activity| float(activity.ms)).sum::<f64>() / 1e3;
            for activity in &intervals {
                signals.add_server(activity, seconds, length, &mut means);
                signals.add_clients(activity, seconds, &mut means);
            }
            signals.logged.insert(*server);
            chosen.insert(*server, intervals);
        }
        signals.values.extend(means.0.into_iter().map(|(signal, (sum, weights))| (signal, sum / weights)));
        for (from, sender) in &chosen {
            for (to, receiver) in chosen.iter().filter(|(to, _)| *to != from) {
                signals.add(Signal::Loss(*from, *to), loss(sender, receiver));
            }
        }
        signals
    }

    /// Adds an interval, which is one of a server's that last `seconds` together.
    fn add_server(&mut self, activity: &Activity, seconds: f64, length: Span, means: &mut Means) {
        let own = |measure| Signal::Server(activity.server, measure);
        let rate = |count: u64| float(count) / seconds;
        self.add(Signal::Requests, rate(activity.requests));
        self.add(Signal::Bytes, rate(activity.bytes));
        self.add(Signal::Answers, rate(activity.answered));
        self.add(own(OfServer::Answers), rate(activity.answered));
        self.raise(Signal::Slowest, float(activity.max_us));
        for (reason, count) in &activity.refused {
            self.add(Signal::Refused(reason.clone()), rate(*count));
        }
        if !activity.fullest_backlog.is_empty() {
            self.fullest_backlog = Some(activity.fullest_backlog.clone());
        }

        // The samples stand for all requests of their interval.
        let weight = if activity.samples > 0 { activity.answered.max(activity.samples) } else { 0 };
        let total = activity.parts_us.into_iter().fold(0, u64::saturating_add);
        means.add(Signal::Latency, total, weight);
        means.add(own(OfServer::Latency), total, weight);
        means.add(own(OfServer::Queues), activity.parts_us[0], weight);
        for (index, us) in activity.parts_us.into_iter().enumerate() {
            means.add(Signal::Part(index), us, weight);
        }

        self.add(own(OfServer::Paused), rate(activity.paused_ms) / 1e3);
        self.raise(own(OfServer::LongestPause), float(activity.pause_max_ms) * 1e3);
        if activity.sync_us > 0 {
            means.add(own(OfServer::Sync), activity.sync_us, activity.ms);
        }
        self.raise(own(OfServer::DiskFailed), u8::from(activity.disk_failed).into());
        self.add(own(OfServer::KernelDrops), rate(activity.kernel_drops));
        self.add(own(OfServer::ClockSteps), float(activity.clock.steps));
        self.raise(own(OfServer::ClockUntrusted), u8::from(activity.clock.untrusted).into());
        let ahead = activity.clock.ahead_ms;
        if ahead != 0 {
            let sign = if ahead < 0 { -1e3 } else { 1e3 };
            self.values.insert(own(OfServer::ClockAhead), sign * float(ahead.unsigned_abs()));
        }

        for peer in &activity.peers {
            if peer.delay_us > 0 {
                // The mean of both directions makes the clocks' errors cancel.
                let link = Signal::RoundTrip(peer.id.min(activity.server), peer.id.max(activity.server));
                means.add(link, peer.delay_us.saturating_mul(2), activity.ms.min(length.get() / 1_000_000));
            }
            means.add(Signal::Server(peer.id, OfServer::Late), peer.late_us, weight);
            self.raise(Signal::Silence(peer.id, activity.server), float(peer.silent_ms) * 1e3);
            self.raise(Signal::Server(peer.id, OfServer::Excluded), u8::from(peer.excluded).into());
        }
    }

    fn add_clients(&mut self, activity: &Activity, seconds: f64, means: &mut Means) {
        for client in &activity.clients {
            let own = |measure| Signal::Client(client.name.clone(), measure);
            self.add(own(OfClient::Requests), float(client.requests) / seconds);
            self.add(own(OfClient::Bytes), float(client.bytes) / seconds);
            self.add(own(OfClient::Refused), float(client.refused) / seconds);
            if client.round_trip_us > 0 {
                means.add(own(OfClient::RoundTrip(activity.server)), client.round_trip_us, activity.ms);
            }
            // Datagrams that the server's own full socket has dropped are not the link's.
            if client.lost > 1 && activity.kernel_drops == 0 {
                let share = float(client.lost) / (float(client.lost) + float(client.got));
                self.add(own(OfClient::Loss(activity.server)), share * float(activity.ms) / 1e3 / seconds);
            }
            if !client.host.is_empty() {
                self.hosts.insert(client.name.clone(), client.host.clone());
            }
        }
    }

    fn add(&mut self, signal: Signal, more: f64) {
        if more > 0.0 {
            *self.values.entry(signal).or_default() += more;
        }
    }

    fn raise(&mut self, signal: Signal, value: f64) {
        if value > self.get(&signal) {
            self.values.insert(signal, value);
        }
    }

    /// What is usual among these: the median of each signal, which other incidents among them hardly move.
    pub(super) fn usual(mut all: Vec<Self>) -> Self {
        all.retain(|signals| !signals.logged.is_empty());
        // Next to an idle time, any traffic would look like a flood.
        if all.iter().any(|signals| signals.has(&Signal::Latency)) {
            all.retain(|signals| signals.has(&Signal::Latency));
        }
        let mut usual = Self::default();
        let known: BTreeSet<&Signal> = all.iter().flat_map(|signals| signals.values.keys()).collect();
        for signal in known {
            let measured = all.iter().filter(|signals| !signal.needs_measuring() || signals.has(signal));
            let mut values: Vec<f64> = measured.map(|signals| signals.get(signal)).collect();
            values.sort_by(f64::total_cmp);
            usual.values.insert(signal.clone(), values[(values.len() - 1) / 2]);
        }
        usual.logged = all.iter().flat_map(|signals| &signals.logged).copied().collect();
        usual
    }

    pub(super) fn has(&self, signal: &Signal) -> bool {
        self.values.contains_key(signal)
    }

    pub(super) fn measured(&self, signal: &Signal) -> Option<f64> {
        self.values.get(signal).copied()
    }

    /// A signal, or 0 if it is missing.
    pub(super) fn get(&self, signal: &Signal) -> f64 {
        self.measured(signal).unwrap_or(0.0)
    }

    pub(super) fn of_server(&self, server: u8, measure: OfServer) -> f64 {
        self.get(&Signal::Server(server, measure))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Signal, f64)> {
        self.values.iter().map(|(signal, value)| (signal, *value))
    }

    /// Each principal that has this measure, with its value.
    pub(super) fn clients(&self, wanted: OfClient) -> impl Iterator<Item = (&str, f64)> {
        self.iter().filter_map(move |(signal, value)| match signal {
            Signal::Client(name, measure) if *measure == wanted => Some((name.as_str(), value)),
            _ => None,
        })
    }
}

/// The intervals from the first that begins with one of `others` to the last that ends with one. It is never empty.
fn between_edges_of<'a, 'b>(own: &'a [&'b Activity], others: &[&Activity]) -> Option<&'a [&'b Activity]> {
    let is_near = |one: Timestamp, other: Timestamp| one.get().abs_diff(other.get()) <= 5 * EDGE.get();
    let first = own.iter().position(|it| others.iter().any(|other| is_near(it.at, other.at)))?;
    let last = own.iter().rposition(|it| others.iter().any(|other| is_near(it.end(), other.end())))?;
    (first <= last).then(|| &own[first..=last])
}

/// The share of one server's datagrams that another did not get; 0 unless the edges of their intervals cannot explain
/// it.
fn loss(sender: &[&Activity], receiver: &[&Activity]) -> f64 {
    // Either server may have made two intervals one, so only the time between their common edges counts.
    let Some(sender) = between_edges_of(sender, receiver) else { return 0.0 };
    let Some(receiver) = between_edges_of(receiver, sender) else { return 0.0 };
    let count = |intervals: &[&Activity], other: u8, field: fn(&Peer) -> u64| {
        let peers = intervals.iter().flat_map(|activity| &activity.peers);
        peers.filter(|peer| peer.id == other).map(field).fold(0, u64::saturating_add)
    };
    let sent = count(sender, receiver[0].server, |peer| peer.sent);
    let lost = sent.saturating_sub(count(receiver, sender[0].server, |peer| peer.got));
    if lost < LOST_MIN {
        return 0.0;
    }
    let covered = |intervals: &[&Activity]| intervals.iter().map(|it| float(it.length().get())).sum::<f64>();
    let starts_apart = sender[0].at.get().abs_diff(receiver[0].at.get());
    let unmatched = 2.0 * float(starts_apart) + (covered(sender) - covered(receiver)).abs() + float(EDGE.get());
    let share = float(lost) / float(sent);
    if share > unmatched / covered(sender) { share } else { 0.0 }
}
