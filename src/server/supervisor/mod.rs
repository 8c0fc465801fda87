//! Runs a server in the foreground: readiness, signals, the log and shutdown.
//!
//! **Why a separate thread.** The roles never format or block. They send small event values through a ring, and this
//! otherwise idle thread logs them.
//! **Invariants**: on SIGTERM or SIGINT the server drains: it admits no more requests, finishes those it holds, and ends
//! once the order does not need it. A second signal, or [`STAY_MAX`], ends it at once. That is still a clean exit if it
//! held nothing, but the log says what is at stake.
//! **Not here**: what the roles do.

pub(crate) mod alarms;
pub(crate) mod event_log;
pub mod latency_logs;
pub mod metrics_view;
pub mod prometheus;
pub(crate) mod restore_files;
pub(crate) mod sighup;
pub mod stats_file;
pub(crate) mod stats_writer;
pub(crate) mod systemd;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tracing::{error, info, warn};

use self::alarms::Alarms;
use self::event_log::EventLog;
use self::metrics_view::Counts;
use self::restore_files::Upkeep;
use self::stats_file::House;
use self::systemd::Manager;
use super::order::ENDS_ORDER;
use super::startup::Assembly;
use crate::engine::affinity::place;
use crate::engine::clock;
use crate::engine::worker::WorkerReport;
use crate::stats::metrics::{Ended, State};
use crate::types::{Instance, LocalTime, SERVERS_MAX, ServerId, Span};

/// How long a server may take to finish what it holds.
pub const DRAIN_MAX: Span = Span::secs(5);
/// How long a server may stay because too few would be left without it.
pub const STAY_MAX: Span = Span::secs(30);
/// Every stopping server is needed until its peers have answered. The log tells of a longer stay.
const STAY_USUAL: Span = Span::millis(300);
/// How often the log is written and signals are checked.
pub const LOOK_EVERY: Duration = Duration::from_millis(50);
pub(super) const REPORT_EVERY: Span = Span::secs(10);
const KEEP_AGAIN: Span = Span::secs(1);

/// How a server ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// All it held was finished.
    Drained,
    /// The server was told to end at once, or could not finish in time, and left requests unanswered.
    Cut {
        /// Requests stamped here and not answered.
        left: u64,
    },
    /// A worker thread ended unexpectedly. This is a bug.
    Died,
}

/// Monitors a running server until it ends. `signals` counts the stop signals received.
#[must_use]
pub fn follow(mut server: Assembly, signals: &Arc<AtomicUsize>) -> End {
    server.house = place(server.house_cpu, None);
    for line in server.to_string().lines() {
        info!("{line}");
    }
    match server.figures.path() {
        Some(path) => info!("figures: {}", path.display()),
        None => warn!("{UNKEPT}"),
    }
    serve_metrics(&mut server);
    server.figures.detach();
    last_words(&mut server.figures);
    let refusals: Vec<String> = server.refusals().collect();
    refusals.iter().for_each(|refusal| warn!("{refusal}"));
    refusals.iter().for_each(|refusal| server.figures.note("not_granted", refusal));
    if let Some(shortage) = &server.shortage {
        warn!("{shortage}");
        server.figures.note("socket_buffers", &shortage.to_string());
    }
    let mut manager = Manager::new(&server.counts);
    let (mut log, mut upkeep) = (EventLog::default(), Upkeep::default());
    let mut asked_at: Option<LocalTime> = None;
    let mut reported = Report::new();
    let mut alarms = Alarms::new(server.id, server.servers);
    if !server.stamped {
        reported.tell_unstamped(&mut server.figures);
    }
    while !server.cores.iter().all(crate::engine::worker::Running::is_ended) {
        std::thread::park_timeout(LOOK_EVERY);
        let now = clock::monotonic();
        let saved = server.saved();
        server.reload.look(&server.counts, (&mut server.memory, saved), &mut server.figures, now);
        log.look(&mut server, now);
        reported.look(&mut server, &manager, now);
        upkeep.look(&mut server, now);
        manager.look(&server.counts, now);
        alarms.look(&server.counts, &mut server.figures, now);
        // Relaxed: the signal count guards no other data; its partner is the handler's add.
        let signals = signals.load(Ordering::Relaxed);
        // Not in the look that begins the stop: the roles first say whether the order needs this server.
        if asked_at.is_some_and(|at| reported.is_late(&server, now.since(at)) || signals > 1) {
            server.stop.force();
        }
        // `ordain stop` requests a stop without a signal.
        if (signals > 0 || server.stop.is_requested()) && asked_at.is_none() {
            info!("asked to stop: finishing what is held");
            manager.stopping();
            server.stop.request();
            asked_at = Some(now);
        }
    }
    upkeep.check(&mut server);
    end(server, asked_at)
}

fn end(server: Assembly, asked_at: Option<LocalTime>) -> End {
    let (counts, mut figures_of) = (server.counts, server.figures);
    let (mut died, mut engine) = (false, WorkerReport::default());
    for core in server.cores {
        match core.join() {
            Ok(report) => engine = engine.plus(&report),
            Err(_) => died = true,
        }
    }
    figures_of.ask_sockets(&mut engine);
    info!("counted: {counts}{}", figures(&engine));
    if died || asked_at.is_none() {
        error!("a core ended by itself");
        figures_of.ended(Ended::Died, &counts);
        return End::Died;
    }
    let left = counts.order.look(|order| order.under_way.get());
    let needed = counts.order.look(|order| order.needed.get());
    if needed == ENDS_ORDER {
        warn!("{ENDS_WORDS}");
    } else if needed != 0 {
        error!("{AT_STAKE}");
        figures_of.note("left_while_needed", AT_STAKE);
    }
    // The requests of a lost instance cannot be answered by waiting.
    if left > 0 && counts.order.look(|order| order.state.get()) != State::Lost.number() {
        error!(left, "ended before all was finished: other servers did not answer in time");
        figures_of.ended(Ended::Cut, &counts);
        return End::Cut { left };
    }
    if needed == 0 || needed == ENDS_ORDER {
        info!("ended in good order");
    }
    figures_of.ended(Ended::Drained, &counts);
    End::Drained
}

/// Serves metrics for Prometheus, if enabled. The server keeps ordering if the port is not available.
fn serve_metrics(server: &mut Assembly) {
    let mut listeners = Vec::new();
    for address in &server.all_metrics {
        match prometheus::listen(*address) {
            Ok(listener) => {
                info!("metrics: http://{address}/metrics");
                listeners.push(listener);
            }
            Err(cause) => {
                let text = format!(
                    "metrics are not served: {address}: {cause}; give another metrics.port, and restart this server"
                );
                warn!("{text}");
                server.figures.note("metrics_port", &text);
            }
        }
    }
    if !listeners.is_empty()
        && let Some((figures, counts)) = server.figures.take_scrapes()
        && let Err(cause) = prometheus::start_own(listeners, figures, counts)
    {
        warn!("metrics are not served: {cause}; restart this server");
    }
}

/// Installs a hook that writes the reason for any thread's panic to the stats file before the process ends.
fn last_words(figures: &mut House) {
    let Some(last) = figures.take_last_words() else { return };
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        last.say(&panic.to_string());
        before(panic);
    }));
}

/// The state of the periodic log reports.
struct Report {
    at: LocalTime,
    /// The counts of dropped datagrams at the last report.
    lost: BTreeMap<String, u64>,
    /// When to try again to save the instance.
    keep_at: LocalTime,
    ready: bool,
    /// Whether the failure to save the instance was already logged.
    unwritten: bool,
    unstamped: bool,
    ungathered: bool,
    /// Whether it was already logged that a client's path carries less than the configured size.
    narrow: bool,
    needed: bool,
    /// For each peer's address, the count of datagrams that failed verification, at the last report.
    unverified: [u64; SERVERS_MAX],
    /// Bit k is set if verification failures of place k were logged, and that server has not been heard since.
    strange: u8,
}

impl Report {
    /// Whether to force a stop that was requested `ago`. Logs once if the server stays only because its peers need it.
    fn is_late(&mut self, server: &Assembly, ago: Span) -> bool {
        let needed = server.counts.order.look(|order| order.needed.get() == 1);
        if needed && ago >= STAY_USUAL && !self.needed {
            self.needed = true;
            warn!("{}", needed_words(server.id));
        }
        ago >= STAY_MAX
    }

    fn new() -> Self {
        Self {
            at: clock::monotonic(),
            keep_at: LocalTime::default(),
            lost: BTreeMap::new(),
            ready: false,
            unwritten: false,
            unstamped: false,
            ungathered: false,
            narrow: false,
            needed: false,
            unverified: [0; SERVERS_MAX],
            strange: 0,
        }
    }

    /// Logs a peer whose datagrams fail verification, once until it is heard again. Only datagrams from its exact
    /// address count, and only while no valid ones come from there, so a third party cannot get a healthy peer blamed.
    fn tell_unverified(&mut self, counts: &Counts, peers: &[Option<SocketAddr>], figures: &mut House) {
        let (came, heard) = counts.order.look(|order| {
            let heard = order.heard_ns.each_ref().map(|heard| heard.get());
            (order.peer_unverified.each_ref().map(|count| count.get()), heard)
        });
        let is_heard = |at: usize| heard[at] > self.at.get();
        let strangers = (0..SERVERS_MAX).filter(|at| came[*at] > self.unverified[*at]).count();
        let wrong = match ((0..SERVERS_MAX).any(is_heard), strangers) {
            (true, _) => "probably there",
            (false, 2..) => "probably here",
            (false, _) => "on one of the two hosts",
        };
        for (at, address) in peers.iter().enumerate() {
            let bit = 1 << at;
            if is_heard(at) {
                self.strange &= !bit;
                continue;
            }
            let Some(address) = address.filter(|_| came[at] > self.unverified[at]) else { continue };
            let text = unverified_words(at + 1, address, wrong);
            figures.note(&format!("peer_unverified.{}", at + 1), &text);
            if self.strange & bit == 0 {
                error!("{text}");
            }
            self.strange |= bit;
        }
        self.unverified = came;
    }

    fn tell_unstamped(&mut self, figures: &mut House) {
        self.unstamped = true;
        warn!("{UNSTAMPED}");
        figures.note("stamps_missing", UNSTAMPED);
    }

    fn look(&mut self, server: &mut Assembly, manager: &Manager, now: LocalTime) {
        let mut engine = server.report();
        server.figures.ask_sockets(&mut engine);
        server.figures.look(&server.counts, &engine, now);
        server.lookout.look(&server.counts, &mut server.figures, now);
        let (counts, id) = (&server.counts, server.id);
        let (member, instance, awaited) =
            counts.order.look(|order| (order.member.get(), order.instance.get(), order.awaited.get()));
        let kept = if now >= self.keep_at { server.keep() } else { Ok(false) };
        if let Err(cause) = &kept {
            self.keep_at = now.plus(KEEP_AGAIN);
            if !std::mem::replace(&mut self.unwritten, true) {
                error!(
                    "{cause}; until then this server takes no requests, and the others go on: it tries again every second"
                );
            }
            server.figures.note("instance_file", &cause.to_string());
        } else if matches!(kept, Ok(true)) && std::mem::take(&mut self.unwritten) {
            info!("the instance is written down: this server takes requests");
        }
        // Ready means that requests are admitted, not only that there is an instance.
        if !self.ready && member == 1 && server.knows_time() && matches!(kept, Ok(true)) {
            self.ready = true;
            info!("server {id} ready: instance {}", Instance::new(instance));
            manager.ready();
        }
        if !self.unstamped && engine.io.stamps_missing > 0 {
            self.tell_unstamped(&mut server.figures);
        }
        if !self.ungathered && engine.io.batches_refused > 0 {
            self.ungathered = true;
            warn!("{UNGATHERED}");
            server.figures.note("batches_refused", UNGATHERED);
        }
        let narrow = counts.of_ingresses(|ingress| ingress.narrow_client_bytes.get());
        if narrow > 0 && !std::mem::replace(&mut self.narrow, true) {
            let text = format!(
                "a client gets no datagrams longer than {narrow} bytes, or sends none that arrive: it is served with shorter ones. \
                 Raise the MTU of its path, or lower `wire.payload`"
            );
            warn!("{text}");
            server.figures.note("client_path", &text);
        }
        if now.since(self.at) < REPORT_EVERY {
            return;
        }
        self.tell_unverified(counts, server.lookout.peers(), &mut server.figures);
        self.at = now;
        let (state, remembered) = counts.order.look(|order| (order.state.get(), order.remembered.get()));
        if state == State::NoQuorum.number() && !self.ready {
            if remembered != 0 {
                info!("{}", remembering_words(Instance::new(remembered)));
            } else if awaited != 0 {
                info!("{}", awaiting_words(&ids(awaited)));
            }
        }
        let lost = drops(counts, &engine);
        if let Some((more, which)) = grown(&self.lost, &lost) {
            warn!("dropped {more} datagrams since the last report: {which}. {}", drop_mends(&which));
            let all: u64 = lost.values().sum();
            server.figures.note("datagrams_dropped", &format!("dropped {all} datagrams so far, {more} in 10 s"));
            self.lost = lost;
        }
    }
}

/// The periodic log message of a server that waits for its peers to form the first instance.
fn awaiting_words(ids: &[String]) -> String {
    let (plural, them) = if ids.len() > 1 { ("s", "them") } else { ("", "it") };
    format!(
        "waiting for server{plural} {}: a cluster begins once all its servers run, so start {them}, too. If that is done, look \
         whether UDP gets through between the servers, and whether all have the same configuration",
        ids.join(", ")
    )
}

/// The periodic log message of a server that hears no member of the instance it belongs to.
fn remembering_words(instance: Instance) -> String {
    format!(
        "waiting for a member of instance {instance}, which this server belongs to: start the other servers. If all had been \
         stopped, that instance has ended: once a majority runs, this log says how to begin a new one"
    )
}

/// What to do about datagrams dropped for these reasons.
fn drop_mends(reasons: &str) -> String {
    let is_of = |reason: &str, part: &str| reason.split('=').next().is_some_and(|name| name.ends_with(part));
    let mend = |reason| match reason {
        _ if is_of(reason, "kernel_drops") => {
            "kernel_drops: the receive buffers were full; enlarge them with `ordain tune apply shared --stage buffers` and \
             engine.socket_buffer, or give this server more processor time"
        }
        _ if is_of(reason, "_tag") => "tag: the sender has another key; give it the right one",
        _ if is_of(reason, "peer_dropped_kind") => {
            "peer_dropped_kind: a client sends to the port for servers; have it send to this server's client_port"
        }
        _ => {
            "others: the sender has another release or instance, or is no part of Ordain; find it, and mend or stop it"
        }
    };
    let mut mends: Vec<&str> = reasons.split(' ').map(mend).collect();
    mends.sort_unstable();
    mends.dedup();
    mends.join(". ")
}

/// Logged when all servers stop.
const ENDS_WORDS: &str = "the order ends here: all servers stop, and they keep it in memory only. To keep it next time, restart \
                          one server at a time, each when `ordain status` says that all are safe to stop";
/// Logged when a server ends although the order needs it.
const AT_STAKE: &str = "this server ends although too few others are known to hold the order. If a majority of the servers has \
                        now lost its memory, the order is lost for good. Do not stop or restart any server that still runs or is \
                        paused; start this one again, and look at `ordain status`";
/// Logged when the kernel does not time-stamp datagrams.
const UNSTAMPED: &str = "datagrams come without the kernel's receive stamps: each is stamped when it is read, so that \
                         delays measured here include this server's own";
/// Logged when the kernel or the device refuses to segment a batch.
const UNGATHERED: &str = "the kernel or the network device refused to cut a batch of datagrams (UDP segmentation offload): such \
                          ones leave that socket one by one, which costs more processor time; it is tried again now and then";
/// Logged when the disk has no space for the stats file.
const UNKEPT: &str = "the disk has no room for the stats file: figures are kept in memory only, where `ordain status` does \
                      not find them, until this server is restarted; free disk space";

/// Datagrams dropped, by reason: those of the roles, and those of the engine and the kernel.
fn drops(counts: &Counts, engine: &WorkerReport) -> BTreeMap<String, u64> {
    let io = &engine.io;
    let below = [("kernel_drops", io.kernel_drops), ("truncated", io.truncated), ("malformed", io.malformed)];
    let mut found = counts.drops();
    found.extend(below.into_iter().filter(|(_, value)| *value > 0).map(|(name, value)| (name.to_owned(), value)));
    found
}

/// The increase from `then` to `now`, in total and by reason; `None` if nothing increased.
fn grown(then: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Option<(u64, String)> {
    let more = |(name, value): (&String, &u64)| {
        let more = value.saturating_sub(then.get(name).copied().unwrap_or(0));
        (more > 0).then(|| (more, format!("{name}={more}")))
    };
    let (counts, words): (Vec<u64>, Vec<String>) = now.iter().filter_map(more).unzip();
    (!words.is_empty()).then(|| (counts.iter().sum(), words.join(" ")))
}

/// The engine's non-zero counters, each preceded by a space.
fn figures(engine: &WorkerReport) -> String {
    // The role `order` has `turns` of its own in the same line.
    let apart = |name| if name == "turns" { "core_turns" } else { name };
    engine.named().filter(|(_, value)| *value > 0).map(|(name, value)| format!(" {}={value}", apart(name))).collect()
}

/// The log message for a server that was asked to stop but is still needed.
fn needed_words(id: ServerId) -> String {
    format!(
        "server {id} stays for now: another one is down, silent, behind or stopping too, and without both the order could \
         be lost. It ends once a majority holds the order without it, or in {} s. To end the order now, send a second \
         signal or run `ordain stop --all`",
        STAY_MAX.get() / 1_000_000_000
    )
}

/// The log message for a server whose datagrams fail verification. `wrong` says where the wrong key is.
fn unverified_words(id: usize, address: SocketAddr, wrong: &str) -> String {
    format!(
        "server {id} ({address}) is not listened to: its datagrams do not verify, so the cluster key there is not the same as \
         here, or `auth` is. The wrong one is {wrong}: put the same key file on both hosts, and reload the server \
         whose key was changed"
    )
}

/// The ids of the servers whose bits are set.
pub(super) fn ids(bits: u64) -> Vec<String> {
    (0..8).filter(|k| bits & (1 << k) != 0).map(|k| (k + 1).to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, drop_mends, grown};

    /// A report of drops names only the reasons that grew since the previous report, with the increase.
    #[test]
    fn a_report_names_only_the_reasons_that_grew() {
        let of = |pairs: &[(&str, u64)]| -> BTreeMap<String, u64> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect()
        };
        let then = of(&[("client_dropped_tag", 5), ("peer_dropped_magic", 7)]);
        assert_eq!(grown(&then, &then), None);
        let now = of(&[("client_dropped_tag", 5), ("kernel_drops", 40), ("peer_dropped_magic", 9)]);
        assert_eq!(grown(&then, &now), Some((42, "kernel_drops=40 peer_dropped_magic=2".to_owned())));
        assert_eq!(grown(&BTreeMap::new(), &then), Some((12, "client_dropped_tag=5 peer_dropped_magic=7".to_owned())));
    }

    #[test]
    fn every_reason_has_its_mend_once() {
        let text = drop_mends("client_dropped_tag=5 kernel_drops=40 peer_dropped_tag=2");
        assert!(text.contains("tune apply") && text.matches("right one").count() == 1, "{text}");
        assert!(!text.contains("another release"), "{text}");
        assert!(drop_mends("peer_dropped_magic=9").starts_with("others: "));
        let text = drop_mends("peer_dropped_kind=9");
        assert!(text.contains("client_port") && !text.contains("another release"), "{text}");
    }
}
