//! What a server says, in its stats file or when asked, as the fields of `ordain status`.
//!
//! **Why a struct.** The fields are a promise to scripts; here each is declared, in the order they are printed.
//! **Invariants**: a field whose part does not exist is null, never an invented number; so is one that the file does not
//! have (it may be of another version of this program).
//! **Not here**: reading files ([`crate::stats::read`]).
use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::flow::Flow;
use super::keys::Keys;
use super::metrics::metrics;
use super::retention::Retention;
use super::slow::SlowServer;
use crate::clock::Reason;
use crate::protocol::machine::InForce;
use crate::server::stamps::Device;
use crate::stats::cells::Distribution;
use crate::stats::errors::Noted;
use crate::stats::metrics::{Ended, State};
use crate::stats::process::Life;
use crate::stats::rare::Share;
use crate::stats::read::{ReadBlock, Snapshot};
use crate::types::Instance;

/// A peer does not count for a majority if it or this server has not heard the other for this long.
const HEARD_WITHIN_MS: f64 = 1_000.0;
/// A server of another process namespace is taken to run if its file is as fresh as this.
const FRESH_MS: f64 = 1_000.0;
/// How long a server may take from its start to first writing its figures.
const START_MS: f64 = 10_000.0;

/// Where requests spend their time on a server; `majority_wait` and `promise_wait` are parts of `order`.
pub const STAGES: [&str; 5] = ["ring_wait", "order", "majority_wait", "promise_wait", "answer_wait"];

/// When a file was read, by both clocks of this host.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Wall clock.
    pub wall_ns: u64,
    /// Monotonic clock.
    pub local_ns: u64,
}

/// The status of one server.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The version of these fields.
    pub schema: u8,
    /// The stats file; null of a server that was asked.
    pub file: Option<String>,
    /// The source: `file`, or `server` if it was asked, which gives fewer fields; null if there is none.
    pub told_by: Option<&'static str>,
    /// Why the server gave no status: `no_answer`, `port_closed` or `older_version`.
    pub not_told: Option<&'static str>,
    /// The server, 1..n.
    pub id: Option<u64>,
    /// How many servers there are.
    pub servers: Option<u64>,
    /// The instance, in hexadecimal digits; null before genesis.
    pub instance: Option<String>,
    /// The configuration it is in; null before genesis.
    pub epoch: Option<u64>,
    /// Its state; for a dead server, the last one.
    pub state: Option<&'static str>,
    /// Whether its process is running; null if unknown.
    pub running: Option<bool>,
    /// Whether its process has not updated its figures for a second, because it is stopped or its host is overloaded;
    /// null if it is not running.
    pub frozen: Option<bool>,
    /// Its process, on its own host; null of a server that was asked.
    pub pid: Option<u64>,
    /// How it ended, if it said so: null of a server that runs or was killed.
    pub ended: Option<&'static str>,
    /// When it started, in ms since 1970.
    pub started_unix_ms: Option<u64>,
    /// How long it has run, or ran.
    pub uptime_ms: Option<f64>,
    /// How long ago it last wrote.
    pub written_ago_ms: Option<f64>,
    /// The program's version.
    pub version: Option<String>,
    /// The I/O backend.
    pub engine: Option<String>,
    /// How its cores wait.
    pub waiting: Option<String>,
    /// The last order number given here.
    pub n_ordered: Option<u64>,
    /// The streams.
    pub streams: Vec<Stream>,
    /// The other servers.
    pub peers: Vec<Peer>,
    /// D: how long it waits for a silent server.
    pub d_ns: Option<u64>,
    /// The components of D.
    pub d_parts: Option<BoundReport>,
    /// By how much cluster time here and at any server heard may differ, added to D once; null while it is not trusted here.
    pub eps_ns: Option<u64>,
    /// The clock.
    pub clock: Clock,
    /// Rates over the last full second.
    pub rates: BTreeMap<String, u64>,
    /// Requests refused, by reason.
    pub refused: BTreeMap<String, u64>,
    /// How many requests are admitted, and whose; null where flow control is not there.
    pub flow: Option<Flow>,
    /// How many seconds its records and ids cover; null for a server of an older version.
    pub retention: Option<Retention>,
    /// Its cluster keys, and who uses an old one.
    pub keys: Option<Keys>,
    /// Each queue's depth, high-water mark and capacity.
    pub queues: Vec<Queue>,
    /// Datagrams the kernel dropped.
    pub kernel_drops: Option<u64>,
    /// The last configurations this process entered after its first, oldest first; at most 32.
    pub epoch_changes: Vec<EpochChange>,
    /// The total number of configurations that it entered after its first.
    pub epoch_changes_total: Option<u64>,
    /// Entries delivered later than D after their time stamp.
    pub over_d: Option<u64>,
    /// The number of entries that `over_d` was counted among.
    pub completions: Option<u64>,
    /// How a silent server is handled now: `off`, `quorum`, `deadline`; or `deadline_without_clock` or
    /// `deadline_without_bound` while a missing clock or bound prevents provisional answers.
    pub insurance: Option<&'static str>,
    /// What the paper's rule would have got wrong; null while none was judged.
    pub case2: Option<Case2>,
    /// Provisional answers given.
    pub provisional: Option<u64>,
    /// Provisional answers that were replaced by another answer or a refusal.
    pub corrected: Option<u64>,
    /// How often the certain order differed from the order used for provisional answers.
    pub misorders: Option<u64>,
    /// Settings that can be changed on one server after the other: in force here, and offered by this server. Times in ns.
    pub settings: BTreeMap<String, Setting>,
    /// Whether it may be stopped without holding up the others; null of a dead server.
    pub safe_to_stop: Option<bool>,
    /// The servers that are set aside or cannot keep up, as this one sees them.
    pub slow: Vec<SlowServer>,
    /// System calls into the rings, and of them those that could sleep.
    pub syscalls: BTreeMap<&'static str, Option<u64>>,
    /// Latencies by stage.
    pub stages_us: BTreeMap<&'static str, Option<Latency>>,
    /// Latencies by stage in the last full second; 0 where there were no samples.
    pub recent_us: BTreeMap<&'static str, Option<BTreeMap<String, f64>>>,
    /// The loops of its cores.
    #[serde(rename = "loop")]
    pub cores: Vec<Loop>,
    /// Datagrams dropped, by socket and reason.
    pub dropped: BTreeMap<String, u64>,
    /// Distinct errors.
    pub errors: Vec<ErrorReport>,
    /// Why it ended, if by a panic.
    pub last_words: Option<ErrorReport>,
    /// Everything in the file, by block and name.
    pub metrics: Map<String, Value>,
}

/// Entries that the paper's rule (order at ts + D + eps) would have ordered before a smaller one was known.
#[derive(Debug, Serialize)]
pub struct Case2 {
    /// Number of such entries.
    pub found: u64,
    /// Number of entries checked.
    pub judged: u64,
    /// As a share, with its bounds at 95 % confidence.
    #[serde(flatten)]
    pub share: Share,
    /// By what made the smaller one late: `sender`, `link` or `crash`.
    pub by_cause: BTreeMap<String, u64>,
    /// The largest lateness of a smaller entry.
    pub late_max_us: f64,
}

impl Case2 {
    fn of(order: &ReadBlock) -> Option<Self> {
        let by_cause: BTreeMap<String, u64> =
            order.metric("case2")?.values().map(|(cause, count)| (cause.to_owned(), count)).collect();
        let (found, judged) = (by_cause.values().sum(), order.value("judged")?);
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

/// A change of configuration.
#[derive(Debug, Serialize)]
pub struct EpochChange {
    /// The configuration entered.
    pub epoch: u64,
    /// `suspected`, `admit`, `drain`, `reopen` or `slow`.
    pub reason: String,
    /// The longest time that any entry at this server had waited when the configuration was entered.
    pub blocked_ns: u64,
    /// When, by the wall clock, in nanoseconds.
    pub at: u64,
}

impl EpochChange {
    fn of(noted: &Noted) -> Option<Self> {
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
    /// Nothing at or below this time stamp follows in it.
    pub promise_ns: u64,
}

/// D by part: both hops, 2 eta, omega, and by how much relaying may be put off.
#[derive(Debug, Serialize)]
pub struct BoundReport {
    /// The delay to a relaying server plus the delay from there to here; null while no delay is known, so that D is the
    /// longest allowed.
    pub hops_ns: Option<u64>,
    /// The wait for an acknowledgement; counted twice.
    pub eta_ns: u64,
    /// The wait for a frame that may still be in transit.
    pub omega_ns: u64,
    /// By how much a relay may be put off.
    pub relay_ns: u64,
    /// This server's own worst delay, as it tells the others; null: unknown.
    pub own_d_ns: Option<u64>,
}

impl BoundReport {
    fn of(order: impl Fn(&str) -> Option<u64>) -> Option<Self> {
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
#[derive(Debug, Serialize)]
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
    /// Time from when it was last heard until the figures were written, in ms.
    pub heard: Option<f64>,
    /// It is heard, and has not heard this server for a second; none: it is not heard itself, or has not said yet whom it hears.
    pub one_way_fault: Option<bool>,
    /// The largest datagram that arrives there, in bytes.
    pub path_bytes: Option<u64>,
    /// Whether that is less than is configured (`wire.payload`).
    pub path_narrow: Option<bool>,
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
    /// Source of receive time stamps: `hardware` (the network device), `kernel`, `read` (when a datagram is read), or
    /// `mixed`.
    pub stamps: Option<&'static str>,
    /// Source of send time stamps for clock messages: `kernel`, or `written` (when they are written).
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

/// A core's loop.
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

/// Nanoseconds as microseconds.
#[expect(clippy::cast_precision_loss, reason = "times of a process are far below 2^53 ns")]
pub(super) fn us(ns: u64) -> f64 {
    ns as f64 / 1e3
}

fn ms(ns: u64) -> f64 {
    us(ns / 1_000)
}

impl Latency {
    fn of(times: &Distribution) -> Option<Self> {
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

impl Report {
    /// The report from a stats file that was read at `now`.
    #[must_use]
    pub fn new(file: &Path, read: &Snapshot, now: Moment) -> Self {
        let told = Self::of(&View { read, now, is_asked: false });
        Self { file: Some(file.display().to_string()), told_by: Some("file"), pid: Some(read.process.pid), ..told }
    }

    /// The report from a server's reply; `now` is by that server's clocks.
    #[must_use]
    pub fn asked(read: &Snapshot, now: Moment) -> Self {
        Self { told_by: Some("server"), ..Self::of(&View { read, now, is_asked: true }) }
    }

    /// An empty report for server `id` of `servers`, whose status is unavailable.
    #[must_use]
    pub fn untold(id: u8, servers: usize, why: &'static str) -> Self {
        let labels = [("id".to_owned(), json!(id)), ("servers".to_owned(), json!(servers))];
        let read = Snapshot { labels: Map::from_iter(labels), ..Snapshot::default() };
        let told = Self::of(&View { read: &read, now: Moment { wall_ns: 0, local_ns: 0 }, is_asked: true });
        Self { not_told: Some(why), running: None, frozen: None, started_unix_ms: None, uptime_ms: None, ..told }
    }

    fn of(view: &View<'_>) -> Self {
        let read = view.read;
        let label = |name: &str| read.labels.get(name).and_then(Value::as_u64);
        let order = |name: &str| read.block("order").and_then(|order| order.value(name));
        let instance = order("instance").filter(|instance| *instance != 0);
        let (id, servers) = (label("id"), label("servers"));
        let peers = view.peers(id, servers);
        let running = view.is_running();
        let ended = read.block("house").and_then(|house| house.value("ended"));
        Self {
            schema: 1,
            file: None,
            told_by: None,
            not_told: None,
            id,
            servers,
            epoch: instance.and_then(|_| order("epoch")),
            instance: instance.map(|instance| Instance::new(instance).to_string()),
            state: order("state").and_then(|state| state_name(state, &peers, servers)),
            running: Some(running),
            frozen: running.then(|| !view.is_fresh()),
            pid: None,
            ended: Ended::ALL.into_iter().find(|known| Some(known.number()) == ended).map(Ended::name),
            started_unix_ms: Some(read.started_ns / 1_000_000),
            uptime_ms: Some(view.uptime_ms(running)),
            written_ago_ms: view.written_ago_ms(),
            version: read.labels.get("version").and_then(Value::as_str).map(str::to_owned),
            engine: view.engine(),
            waiting: view.of_cores("waiting"),
            n_ordered: order("ordered"),
            streams: view.streams(servers),
            peers,
            d_ns: order("d_ns"),
            d_parts: BoundReport::of(order),
            eps_ns: order("eps_ns").filter(|_| order("clock_distrust") == Some(0)),
            clock: view.clock(),
            rates: view.rates(),
            refused: view.reasons(&[("order", "refused", ""), ("ingress", "turned_away", "")]),
            flow: read.block("order").and_then(Flow::of),
            retention: read.block("order").and_then(Retention::of),
            keys: read.block("house").and_then(Keys::of),
            queues: view.queues(),
            // The larger of the sockets' own count, and the count carried by datagrams since `house` read that.
            kernel_drops: read.sum("io", "kernel_drops").max(read.sum("house", "kernel_drops")),
            epoch_changes: read.changes.iter().filter_map(EpochChange::of).collect(),
            epoch_changes_total: order("epochs").map(|entered| entered.saturating_sub(1)),
            over_d: order("over_d"),
            completions: order("completions"),
            insurance: order("insurance").and_then(in_force),
            case2: read.block("order").and_then(Case2::of),
            provisional: order("provisional"),
            corrected: order("corrected"),
            misorders: order("misorders"),
            settings: view.settings(),
            // A frozen server's stale figures must not justify stopping another.
            safe_to_stop: order("safe_to_stop").filter(|_| running).map(|safe| safe == 1 && view.is_fresh()),
            slow: read.block("order").filter(|_| running).map(SlowServer::all).unwrap_or_default(),
            syscalls: ["enters", "waits"].into_iter().map(|name| (name, read.sum("io", name))).collect(),
            stages_us: view.stages(),
            recent_us: view.recent(),
            cores: read.of_kind("core").map(core_loop).collect(),
            dropped: view.reasons(&[("order", "peer_dropped", "peer_"), ("ingress", "client_dropped", "client_")]),
            errors: read.errors.iter().map(ErrorReport::from).collect(),
            last_words: read.last_words.as_ref().map(ErrorReport::from),
            metrics: metrics(read),
        }
    }
}

fn in_force(number: u64) -> Option<&'static str> {
    InForce::ALL.into_iter().find(|known| *known as u64 == number).map(InForce::name)
}

/// The state's name. A member without two-way contact with a majority shows as `no_quorum`: it can neither order nor
/// finish a change of configuration.
fn state_name(state: u64, peers: &[Peer], servers: Option<u64>) -> Option<&'static str> {
    let state = State::ALL.into_iter().find(|known| known.number() == state)?;
    let in_touch = |peer: &&Peer| peer.heard.is_some_and(|ms| ms < HEARD_WITHIN_MS) && peer.one_way_fault != Some(true);
    let heard = peers.iter().filter(in_touch).count();
    let majority = servers.and_then(|servers| usize::try_from(servers / 2).ok()).unwrap_or(0);
    Some(if matches!(state, State::Member | State::Fenced) && heard < majority {
        State::NoQuorum.name()
    } else {
        state.name()
    })
}

fn core_loop(core: &ReadBlock) -> Loop {
    let value = |name: &str| core.value(name).unwrap_or(0);
    Loop {
        core: core.instance.clone(),
        turns: value("turns"),
        idle: value("turns").saturating_sub(value("busy_turns")),
        busy: value("busy_turns"),
        pressed: value("pressed_turns"),
        busy_ms: ms(value("busy_ns")),
        pressed_ms: ms(value("pressed_ns")),
        sleeps: value("sleeps"),
        longest_turn_us: us(value("longest_turn_ns")),
        turn_us: core.distribution("turn_ns").as_ref().and_then(Latency::of),
    }
}

/// A stats snapshot and the time at which it was read.
struct View<'a> {
    read: &'a Snapshot,
    now: Moment,
    /// The snapshot is the server's own reply, so the server is running.
    is_asked: bool,
}

impl View<'_> {
    fn house(&self, name: &str) -> Option<u64> {
        self.read.block("house").and_then(|house| house.value(name))
    }

    fn is_running(&self) -> bool {
        if self.is_asked {
            return true;
        }
        match self.read.process.life() {
            Life::Running => true,
            Life::Dead => false,
            Life::Elsewhere => self.is_fresh(),
        }
    }

    /// Whether the file was written recently. (All processes of one boot share the monotonic clock.) A server that has
    /// just started has not written its file yet.
    fn is_fresh(&self) -> bool {
        match self.house("written_local_ns") {
            Some(0) => ms(self.now.wall_ns.saturating_sub(self.read.started_ns)) < START_MS,
            Some(written) => ms(self.now.local_ns.saturating_sub(written)) < FRESH_MS,
            None => false,
        }
    }

    fn written_ago_ms(&self) -> Option<f64> {
        let written = self.house("written_ns").filter(|written| *written > 0)?;
        Some(ms(self.now.wall_ns.saturating_sub(written)))
    }

    fn uptime_ms(&self, running: bool) -> f64 {
        let until = if running { self.now.wall_ns } else { self.house("written_ns").unwrap_or(0) };
        ms(until.saturating_sub(self.read.started_ns))
    }

    /// The cores' I/O backend at start, with a note if GSO was refused since.
    fn engine(&self) -> Option<String> {
        let refused = self.read.sum("io", "batches_refused").is_some_and(|batches| batches > 0);
        let began = self.of_cores("engine")?;
        Some(if refused { format!("{began}; gso refused since: datagrams leave singly there") } else { began })
    }

    /// The cores' values of one label: once if they agree, otherwise as a list.
    fn of_cores(&self, name: &str) -> Option<String> {
        let cores = self.read.labels.get("cores")?.as_array()?;
        let mut said: Vec<&str> = cores.iter().filter_map(|core| core.get(name)?.as_str()).collect();
        said.dedup();
        (!said.is_empty()).then(|| said.join("; "))
    }

    fn peers(&self, id: Option<u64>, servers: Option<u64>) -> Vec<Peer> {
        let Some(order) = self.read.block("order") else { return Vec::new() };
        let [heard, hears, delays, apart, losses, paths] =
            ["heard_ns", "hears_ns", "delay_ns", "clock_pair_ns", "clock_loss_ppm", "path_bytes"]
                .map(|name| order.metric(name));
        let carried = |id: u64| paths?.value(usize::try_from(id.checked_sub(1)?).ok()?).filter(|bytes| *bytes > 0);
        let written = self.house("written_local_ns").unwrap_or(0);
        let recent = |name: &str, at: usize| {
            let found = self.read.block("house")?.metric(name)?.value(at);
            found.filter(|delay| *delay > 0).map(us)
        };
        let id_here = id;
        let peer = |id: u64| {
            let at = usize::try_from(id - 1).unwrap_or(usize::MAX);
            let heard = heard.and_then(|heard| heard.value(at)).filter(|heard| *heard > 0);
            let delay = delays
                .and_then(|delays| delays.distribution(at))
                .and_then(|delay| Some(Delay { p50: us(delay.quantile(0.5)?), p9999: us(delay.quantile(0.9999)?) }));
            // Before the first configuration, servers do not report which peers they hear.
            let hears = hears.and_then(|hears| hears.value(at)).filter(|hears| *hears > 0);
            let hears = hears.map(|hears| ms(written.saturating_sub(hears)));
            let heard = heard.map(|heard| ms(written.saturating_sub(heard)));
            let eps_ns = apart.and_then(|apart| apart.value(at)).filter(|eps| *eps > 0);
            let one_way_fault =
                heard.filter(|heard| *heard < HEARD_WITHIN_MS).and(hears).map(|hears| hears >= HEARD_WITHIN_MS);
            let loss = losses.and_then(|losses| u32::try_from(losses.value(at)?).ok()).map(|ppm| f64::from(ppm) / 1e6);
            let recent_delay_us = recent("recent_delay_ns", at)
                .and_then(|p50| Some(RecentDelay { p50, max: recent("recent_delay_max_ns", at)? }));
            let path_bytes = carried(id);
            let path_narrow = path_bytes.zip(id_here.and_then(carried)).map(|(there, configured)| there < configured);
            Peer { id, delay_us: delay, recent_delay_us, eps_ns, loss, heard, one_way_fault, path_bytes, path_narrow }
        };
        (1..=servers.unwrap_or(0)).filter(|other| Some(*other) != id).map(peer).collect()
    }

    fn streams(&self, servers: Option<u64>) -> Vec<Stream> {
        let value = |name: &str, at: usize| self.read.block("order")?.metric(name)?.value(at);
        let servers = usize::try_from(servers.unwrap_or(0)).unwrap_or(0);
        let stream = |(at, server)| {
            Some(Stream { server, frames: value("stream_frames", at)?, promise_ns: value("stream_promise_ns", at)? })
        };
        (0..servers).zip(1..).filter_map(stream).collect()
    }

    fn clock(&self) -> Clock {
        let value = |name: &str| self.read.block("order").and_then(|order| order.value(name));
        let known = value("clock_cluster_ns").is_some_and(|cluster| cluster > 0);
        let distrust = value("clock_distrust");
        let stamps = value("clock_stamps");
        let device = value("clock_device").and_then(Device::from_number);
        Clock {
            state: distrust.map(|why| if why == 0 { "trusted" } else { "not_trusted" }),
            distrust: distrust.and_then(Reason::from_number).map(Reason::words),
            reference: value("clock_reference").filter(|server| *server > 0),
            error_ns: value("clock_error_ns").filter(|error| *error != u64::MAX),
            offset_ns: value("clock_offset_ns").filter(|_| known).map(u64::cast_signed),
            drift_ppb: value("clock_drift_ppb").filter(|_| known).map(u64::cast_signed),
            stamps: if device == Some(Device::Used) { Some("hardware") } else { self.stamps() },
            sent_stamps: stamps.map(|bits| if bits & 2 == 0 { "written" } else { "kernel" }),
            hardware_stamps: device.map(Device::words),
            wall_set: value("clock_wall_set"),
        }
    }

    fn stamps(&self) -> Option<&'static str> {
        let (received, missing) = (self.read.sum("io", "received")?, self.read.sum("io", "stamps_missing")?);
        match (received, missing) {
            (0, _) => None,
            (_, 0) => Some("kernel"),
            (received, missing) if missing >= received => Some("read"),
            _ => Some("mixed"),
        }
    }

    fn settings(&self) -> BTreeMap<String, Setting> {
        let values = |name| self.read.block("order").and_then(|order| order.metric(name));
        let (Some(in_force), Some(offered)) = (values("settings_in_force"), values("settings_offered")) else {
            return BTreeMap::new();
        };
        let known = in_force.values().zip(offered.values()).filter(|((_, in_force), _)| *in_force > 0);
        known.map(|((key, in_force), (_, offered))| (key.to_owned(), Setting { in_force, offered })).collect()
    }

    fn rates(&self) -> BTreeMap<String, u64> {
        let metrics = self.read.block("house").map_or(&[][..], |house| &house.metrics);
        let rates = metrics.iter().filter(|metric| metric.entry.name.ends_with("_per_s"));
        rates.filter_map(|metric| Some((metric.entry.name.clone(), metric.value(0)?))).collect()
    }

    /// Sums the non-zero counts of several metrics by reason.
    fn reasons(&self, metrics: &[(&str, &str, &str)]) -> BTreeMap<String, u64> {
        let mut found = BTreeMap::new();
        for (kind, name, prefix) in metrics {
            for metric in self.read.of_kind(kind).filter_map(|block| block.metric(name)) {
                for (reason, count) in metric.values().filter(|(_, count)| *count > 0) {
                    *found.entry(format!("{prefix}{reason}")).or_insert(0) += count;
                }
            }
        }
        found
    }

    fn queues(&self) -> Vec<Queue> {
        let label = |name: &str| self.read.labels.get(name).and_then(Value::as_u64);
        let Some(order) = self.read.block("order") else { return Vec::new() };
        let mut queues = vec![
            Queue {
                name: "under_way".to_owned(),
                depth: order.value("under_way"),
                high_water: order.value("under_way_high"),
                capacity: label("requests_in_flight"),
            },
            Queue {
                name: "to_peers".to_owned(),
                depth: None,
                high_water: order.value("out_high"),
                capacity: label("out_max"),
            },
            Queue {
                name: "followers".to_owned(),
                depth: order.value("followers"),
                high_water: None,
                capacity: label("followers_max"),
            },
        ];
        for (at, ingress) in self.read.of_kind("ingress").enumerate() {
            let asked = |name: &str| order.metric(name).and_then(|metric| metric.value(at));
            queues.push(Queue {
                name: format!("ingress{}_to_order", ingress.instance),
                depth: asked("asked_depth"),
                high_water: asked("asked_high"),
                capacity: label("ring_depth"),
            });
            queues.push(Queue {
                name: format!("order_to_ingress{}", ingress.instance),
                depth: ingress.value("told_depth"),
                high_water: ingress.value("told_high"),
                capacity: label("ring_depth"),
            });
        }
        queues
    }

    fn recent(&self) -> BTreeMap<&'static str, Option<BTreeMap<String, f64>>> {
        let of = |stage: &'static str| {
            let metric = self.read.block("house").and_then(|house| house.metric(&format!("recent_{stage}_ns")));
            (stage, metric.map(|metric| metric.values().map(|(point, ns)| (point.to_owned(), us(ns))).collect()))
        };
        STAGES.into_iter().map(of).collect()
    }

    fn stages(&self) -> BTreeMap<&'static str, Option<Latency>> {
        let of = |stage: &'static str| {
            let block = if stage == "answer_wait" { "ingress" } else { "order" };
            (stage, self.read.distribution(block, &format!("{stage}_ns")).as_ref().and_then(Latency::of))
        };
        STAGES.into_iter().map(of).collect()
    }
}
