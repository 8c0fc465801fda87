//! The nested objects of a server's status, such as its peers, its clock and its latencies.
use std::collections::BTreeMap;

use ordain_stats::cells::Distribution;
use ordain_stats::errors::Noted;
use ordain_stats::poisson_bounds::Share;
use ordain_stats::read::ReadBlock;
use serde::Serialize;

use crate::status::units::us;

/// A peer does not count for a majority if it or this server has not heard the other for this long.
pub(super) const HEARD_WITHIN_MS: f64 = 1_000.0;

/// Where requests spend their time on a server; `majority_wait` and `promise_wait` are parts of `order`.
pub const STAGES: [&str; 5] = ["ring_wait", "order", "majority_wait", "promise_wait", "answer_wait"];

/// The name of a stage for people. It is also the stage's tag in a server's interval log.
pub(crate) fn stage_name(key: &str) -> &str {
    key.strip_suffix("_wait").unwrap_or(key)
}

/// When a file was read, by both clocks of this host.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Wall clock.
    pub wall_ns: u64,
    /// Monotonic clock.
    pub local_ns: u64,
}

/// Deadline misses: entries that ordering by deadline (ts + D + eps) would have placed before an earlier one arrived.
#[derive(Debug, Serialize)]
pub struct Case2 {
    /// Number of such entries.
    pub found: u64,
    /// Number of entries checked.
    pub judged: u64,
    /// As a share, with its bounds at 95 % confidence.
    #[serde(flatten)]
    pub share: Share,
    /// By what made the earlier one late: `sender`, `link` or `crash`.
    pub by_cause: BTreeMap<String, u64>,
    /// The largest lateness of an earlier entry.
    pub late_max_us: f64,
}

impl Case2 {
    pub(super) fn of(order: &ReadBlock) -> Option<Self> {
        let by_cause: BTreeMap<String, u64> =
            order.metric("case2")?.values().map(|(cause, count)| (cause.to_owned(), count)).collect();
        let found = by_cause.values().sum();
        let judged = order.value("judged")?;
        let late_max_us = us(order.value("case2_late_ns")?);
        Some(Self { found, judged, share: Share::of(found, judged)?, by_cause, late_max_us })
    }
}

/// A setting.
#[derive(Debug, Serialize)]
pub struct Setting {
    /// The value in force.
    pub in_force: u64,
    /// What the server is configured with: in force once all servers offer the same.
    pub offered: u64,
}

/// An epoch change.
#[derive(Debug, Serialize)]
pub struct EpochChange {
    /// The new epoch.
    pub epoch: u64,
    /// `suspected`, `admit`, `drain`, `reopen` or `slow`.
    pub reason: String,
    /// The longest time that any entry at this server had waited when the configuration was installed.
    pub blocked_ns: u64,
    /// When, by the wall clock, in nanoseconds.
    pub at: u64,
}

impl EpochChange {
    pub(super) fn of(noted: &Noted) -> Option<Self> {
        let (reason, blocked_ns) = noted.text.split_once(' ')?;
        Some(Self {
            epoch: noted.key.parse().ok()?,
            reason: reason.to_owned(),
            blocked_ns: blocked_ns.parse().ok()?,
            at: noted.first_ns,
        })
    }
}

/// A stream.
#[derive(Debug, Serialize)]
pub struct Stream {
    /// The server that writes it.
    pub server: u64,
    /// Frames held without a gap.
    pub frames: u64,
    /// Nothing at or below this timestamp follows in it.
    pub promise_ns: u64,
}

/// The parts of D: both hops, two retransmission timeouts, the reordering window, and the relay delay.
#[derive(Debug, Serialize)]
pub struct BoundReport {
    /// The delay to a relaying server plus the delay from there to here; null while no delay is known, so that D is the
    /// longest allowed.
    pub hops_ns: Option<u64>,
    /// The retransmission timeout; counted twice.
    pub eta_ns: u64,
    /// The reordering window: the wait for a frame that may still be in transit.
    pub omega_ns: u64,
    /// How long a relay may be delayed.
    pub relay_ns: u64,
    /// This server's own worst delay, as it tells the others; null: unknown.
    pub own_d_ns: Option<u64>,
}

impl BoundReport {
    pub(super) fn of(order: impl Fn(&str) -> Option<u64>) -> Option<Self> {
        let known = |name: &str| order(name).filter(|ns| *ns > 0);
        Some(Self {
            hops_ns: known("d_hops_ns"),
            eta_ns: order("eta_ns")?,
            omega_ns: order("omega_ns")?,
            relay_ns: order("relay_ns")?,
            own_d_ns: known("own_d_ns"),
        })
    }
}

/// Another server, as seen from this one.
#[derive(Debug, Default, Serialize)]
pub struct Peer {
    /// The peer's id.
    pub id: u64,
    /// How long its datagrams take.
    pub delay_us: Option<Delay>,
    /// Median and maximum delay of its datagrams in the last full second; null if none came.
    pub recent_delay_us: Option<RecentDelay>,
    /// By how much its cluster time and this server's can differ; null: one of the two is not trusted.
    pub eps_ns: Option<u64>,
    /// The share of requests to it, or of its replies, that was lost in the last half minute.
    pub loss: Option<f64>,
    /// Time from when it was last heard until the metrics were written, in ms.
    pub heard: Option<f64>,
    /// It is heard, and has not heard this server for a second; none: it is not heard itself, or has not said yet whom
    /// it hears.
    pub one_way_fault: Option<bool>,
    /// The largest datagram that arrives there, in bytes.
    pub path_bytes: Option<u64>,
    /// Whether that is less than is configured (`wire.payload`).
    pub path_narrow: Option<bool>,
}

impl Peer {
    pub(super) fn is_in_touch(&self) -> bool {
        self.heard.is_some_and(|ms| ms < HEARD_WITHIN_MS) && self.one_way_fault != Some(true)
    }
}

/// One-way delays.
#[derive(Debug, Serialize)]
pub struct Delay {
    /// The median.
    pub p50: f64,
    /// The 99.99th percentile.
    pub p9999: f64,
}

/// One-way delays of a second.
#[derive(Debug, Serialize)]
pub struct RecentDelay {
    /// The median.
    pub p50: f64,
    /// The maximum.
    pub max: f64,
}

/// The clock.
#[derive(Debug, Serialize)]
pub struct Clock {
    /// `trusted`, or `not_trusted`.
    pub state: Option<&'static str>,
    /// Why it is not trusted.
    pub distrust: Option<&'static str>,
    /// The server that cluster time is taken from, which may be this one.
    pub reference: Option<u64>,
    /// How far this server's cluster time can be from that one's.
    pub error_ns: Option<u64>,
    /// How far this host's wall clock is ahead of cluster time.
    pub offset_ns: Option<i64>,
    /// How much faster than cluster time this host's oscillator runs.
    pub drift_ppb: Option<i64>,
    /// Source of receive timestamps: `hardware` (the network device), `kernel`, `read` (when a datagram is read), or
    /// `mixed`.
    pub stamps: Option<&'static str>,
    /// Source of send timestamps for clock messages: `kernel`, or `written` (when they are written).
    pub sent_stamps: Option<&'static str>,
    /// Whether the network device stamps received datagrams, or why it does not.
    pub hardware_stamps: Option<&'static str>,
    /// How often this host's wall clock was set.
    pub wall_set: Option<u64>,
}

/// A queue.
#[derive(Debug, Serialize)]
pub struct Queue {
    /// The queue's name.
    pub name: String,
    /// Its depth when last sampled.
    pub depth: Option<u64>,
    /// Its largest depth so far.
    pub high_water: Option<u64>,
    /// Its capacity.
    pub capacity: Option<u64>,
}

/// A stage's latency.
#[derive(Debug, Serialize)]
pub struct Latency {
    /// Number of samples.
    pub count: u64,
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The 99.99th percentile.
    pub p9999: f64,
    /// The maximum.
    pub max: f64,
}

/// A worker's loop.
#[derive(Debug, Serialize)]
pub struct Loop {
    /// Its name.
    pub core: String,
    /// Turns.
    pub turns: u64,
    /// Turns that found nothing to do.
    pub idle: u64,
    /// Turns that did something.
    pub busy: u64,
    /// Busy turns under pressure.
    pub pressed: u64,
    /// Time in busy turns.
    pub busy_ms: f64,
    /// Time in turns under pressure.
    pub pressed_ms: f64,
    /// Times it slept.
    pub sleeps: u64,
    /// Its longest busy turn.
    pub longest_turn_us: f64,
    /// The durations of its busy turns.
    pub turn_us: Option<Latency>,
}

/// A distinct error.
#[derive(Debug, Serialize)]
pub struct ErrorReport {
    /// The key that identifies it.
    pub key: String,
    /// How often it occurred.
    pub count: u64,
    /// When it first occurred, in ms since 1970.
    pub first_unix_ms: u64,
    /// When it last occurred.
    pub last_unix_ms: u64,
    /// Its latest message.
    pub text: String,
}

impl Latency {
    pub(super) fn of(times: &Distribution) -> Option<Self> {
        let at = |share: f64| times.quantile(share).map(us);
        Some(Self {
            count: times.count(),
            p50: at(0.5)?,
            p99: at(0.99)?,
            p999: at(0.999)?,
            p9999: at(0.9999)?,
            max: us(times.max()),
        })
    }
}

impl From<&Noted> for ErrorReport {
    fn from(noted: &Noted) -> Self {
        Self {
            key: noted.key.clone(),
            count: noted.count,
            first_unix_ms: noted.first_ns / 1_000_000,
            last_unix_ms: noted.last_ns / 1_000_000,
            text: noted.text.clone(),
        }
    }
}
