//! The supervisor: the main thread of a running server. It handles readiness, signals, the log and shutdown.
//!
//! - `event_log` logs the replica's events; `alarms` logs lasting problems, each with its fix.
//! - `refused_sends` reports the sends that this host refuses.
//! - [`prometheus`] serves the metrics, and the answers of `probes`.
//! - `restore_files` rewrites deleted state files.
//!
//! **Why a separate thread.** The roles never format or block. They send small event values through a ring, and this
//! otherwise idle thread logs them.
//! **Invariants**: on SIGTERM or SIGINT the server drains: it admits no more requests, finishes those it holds, and
//! ends once the order does not need it. A second signal, or the setting `stay`, ends it at once. That is still a clean
//! exit if it held nothing, but the log says what is at stake. Either way it leaves its state on disk.
//! **Not here**: what the roles do.

mod alarms;
pub mod event_log;
mod probes;
pub mod prometheus;
mod refused_sends;
mod restore_files;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ordain_engine::affinity::pin_and_prioritize;
use ordain_engine::worker::{Running, WorkerReport};
use ordain_os::{clock, sandbox};
use ordain_stats::metrics::{Ended, State};
use ordain_types::{Instance, LocalTime, ServerId, Span};
use tracing::{error, info, warn};

use self::alarms::{Alarms, Report};
use self::event_log::EventLog;
use self::probes::Probes;
use self::refused_sends::{Receivers, RefusedSends};
use self::restore_files::FileRestorer;
pub use crate::host::sighup;
use crate::journal_watch::Finished;
use crate::journal_watch::save::OnDisk;
pub use crate::limits::DRAIN_MAX;
use crate::order::ENDS_ORDER;
pub use crate::reporting::POLL_EVERY;
use crate::reporting::intervals::Clocks;
use crate::reporting::stats_file::StatsFile;
use crate::reporting::systemd::Manager;
use crate::startup::Assembly;
use crate::startup::holding::{leave_mark, moved_path};

/// Every stopping server is needed until its peers have answered. Only a longer stay is logged.
const STAY_USUAL: Span = Span::millis(300);
/// The interval of the periodic log reports.
const REPORT_EVERY: Span = Span::secs(10);
/// The retry interval for saving the instance.
const SAVE_RETRY: Span = Span::secs(1);

/// How a server ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// All it held was finished.
    Drained,
    /// The server was forced to stop, or could not finish in time, and left requests unanswered.
    Cut {
        /// Requests stamped here and not answered.
        left: u64,
    },
    /// A worker thread ended unexpectedly. This is a bug.
    Died,
    /// It could not save its state, so the stop counts as a crash.
    Unsaved,
}

/// Monitors a running server until it ends. `signals` counts the stop signals received.
#[must_use]
pub fn supervise(mut server: Assembly, signals: &Arc<AtomicUsize>) -> End {
    server.house = pin_and_prioritize(server.house_cpu, None);
    log_layout(&server);
    let probes = Arc::new(Probes::new(&server.counts, server.id, server.servers));
    serve_metrics(&mut server, Arc::clone(&probes));
    server.figures.detach();
    record_panics(&mut server.figures);
    warn_of_shortfalls(&mut server);
    let mut systemd = Manager::new(&server.counts);
    let mut log = EventLog::new(server.journal.dir.clone());
    let mut restorer = FileRestorer::default();
    let mut stop_asked_at: Option<LocalTime> = None;
    let mut progress = Progress::default();
    let mut report = Report::new(&mut server);
    let mut alarms = Alarms::new(server.id, server.servers);
    let mut refused_sends = [
        RefusedSends::new(server.id, Receivers::Peers, server.last_refusals.to_peers.clone()),
        RefusedSends::new(server.id, Receivers::Clients, server.last_refusals.to_clients.clone()),
    ];
    while !server.cores.iter().all(Running::is_ended) {
        std::thread::park_timeout(POLL_EVERY);
        let now = clock::monotonic();
        let saved = server.saved();
        server.reload.poll(&server.counts, &mut server.memory, saved, &mut server.figures, now);
        log.poll(&mut server, now);
        let mut engine = server.report();
        server.figures.read_socket_drops(&mut engine);
        server.figures.poll(&server.counts, &engine, now);
        let clocks = Clocks { local: clock::monotonic(), wall: clock::realtime() };
        if server.intervals.poll(&server.counts, server.figures.logged_bytes(), clocks) {
            end_interval(&mut server, clocks);
        }
        server.lookout.poll(&server.counts, &mut server.figures, now);
        progress.poll(&mut server, &systemd, now);
        report.poll(&mut server, &engine, progress.is_ready, now);
        for line in std::iter::from_fn(sandbox::next_line) {
            warn!("{line}");
        }
        // The probes keep their history up to date even while nobody asks them.
        probes.poll();
        restorer.poll(&mut server, now);
        systemd.poll(&server.counts, server.servers, alarms.outage(&server.counts), now);
        alarms.poll(&server.counts, &mut server.figures, now);
        for refused in &mut refused_sends {
            refused.poll(&mut server.figures, now);
        }
        server.journal.poll(&server.counts.order, &mut server.figures, now);
        // Relaxed: the signal count guards no other data; its partner is the handler's add.
        let signal_count = signals.load(Ordering::Relaxed);
        // Not in the poll that begins the stop: the roles first say whether the order needs this server.
        if let Some(stop_asked_at) = stop_asked_at {
            let stayed = now.since(stop_asked_at);
            progress.log_stay(&server, stayed);
            if stayed >= server.stay || signal_count > 1 {
                server.stop.force();
            }
        }
        // `ordain stop` requests a stop without a signal.
        if (signal_count > 0 || server.stop.is_requested()) && stop_asked_at.is_none() {
            info!("stop requested: finishing the requests in flight");
            systemd.stopping();
            server.stop.request();
            stop_asked_at = Some(now);
        }
    }
    restorer.check(&mut server);
    end_interval(&mut server, Clocks { local: clock::monotonic(), wall: clock::realtime() });
    end(server, stop_asked_at)
}

/// Ends an interval of the latency log.
fn end_interval(server: &mut Assembly, now: Clocks) {
    let name_of = |principal| server.reload.name_of(principal);
    let interval = server.intervals.end(&server.counts, server.figures.block(), name_of, now);
    server.figures.log_interval(interval);
}

/// Logs what runs where, and where the stats file is.
fn log_layout(server: &Assembly) {
    for line in server.to_string().lines() {
        info!("{line}");
    }
    match server.figures.path() {
        Some(path) => info!("stats file at {}", path.display()),
        None => warn!("{NO_STATS_FILE}"),
    }
}

/// Warns of what the server has asked of the system, and not got.
fn warn_of_shortfalls(server: &mut Assembly) {
    let refusals: Vec<String> = server.refusals().collect();
    for refusal in &refusals {
        server.figures.warn("not_granted", refusal);
    }
    if let Some(shortage) = &server.shortage {
        server.figures.warn("socket_buffers", &shortage.to_string());
    }
}

/// Whether the order needs a server that was asked to stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needed {
    No,
    /// Too few others are known to hold the order.
    Yes,
    /// All servers stop, so the order pauses anyway.
    AllStop,
}

impl Needed {
    /// Decodes the gauge `needed`.
    const fn of_gauge(value: u64) -> Self {
        match value {
            0 => Self::No,
            ENDS_ORDER => Self::AllStop,
            _ => Self::Yes,
        }
    }
}

/// Joins the workers, saves the state, and says how the server has ended.
fn end(server: Assembly, stop_asked_at: Option<LocalTime>) -> End {
    let metrics = server.counts;
    let mut stats_file = server.figures;
    let mut died = false;
    let mut engine = WorkerReport::default();
    for worker in server.cores {
        match worker.join() {
            Ok(report) => engine = engine.plus(&report),
            Err(_) => died = true,
        }
    }
    stats_file.read_socket_drops(&mut engine);
    info!("since startup, this server counted: {metrics}{}", engine_counters(&engine));
    if died || stop_asked_at.is_none() {
        error!("a worker thread ended unexpectedly");
        stats_file.ended(Ended::Died);
        return End::Died;
    }
    let left = metrics.order.under_way.get();
    let needed = Needed::of_gauge(metrics.order.needed.get());
    let Finished { on_disk, is_moving } =
        server.journal.finish(server.memory.read().unwrap_or_default().instance, &mut stats_file);
    // A server that restarts by itself during a move must come back, since the standby may still need it.
    let has_moved = is_moving && server.stop.is_with_all();
    if has_moved {
        mark_as_moved(server.memory.dir());
    }
    let is_saved = on_disk == OnDisk::State;
    stats_file.block().state_saved.set(is_saved.into());
    match (needed, is_saved) {
        _ if has_moved => {}
        (Needed::No, _) => {}
        (Needed::AllStop, true) => info!("{ORDER_PAUSES}"),
        (Needed::AllStop, false) => warn!("{ALL_STOP_UNSAVED}"),
        (Needed::Yes, true) => stats_file.error("left_while_needed", LEFT_WHILE_NEEDED),
        (Needed::Yes, false) => stats_file.error("left_while_needed", AT_STAKE),
    }
    // The requests of a lost instance cannot be answered by waiting.
    if left > 0 && metrics.order.state.get() != State::Lost.number() {
        error!(left, "stopped before all requests were finished, because the other servers did not respond in time");
        stats_file.ended(Ended::Cut);
        return End::Cut { left };
    }
    if on_disk == OnDisk::Failed {
        stats_file.ended(Ended::Cut);
        return End::Unsaved;
    }
    if needed != Needed::Yes {
        info!("stopped gracefully");
    }
    stats_file.ended(Ended::Drained);
    End::Drained
}

/// R-MOVE: keeps this server from starting again.
fn mark_as_moved(state_dir: &Path) {
    let path = moved_path(state_dir);
    match leave_mark(&path) {
        Ok(()) => info!("the cluster is moving to its standby, so this server will not start again"),
        Err(cause) => warn!(
            "cannot create {}: {cause}. This server can therefore start again, although it will order nothing. Disable \
             its systemd unit",
            path.display()
        ),
    }
}

/// Serves metrics for Prometheus, if enabled. The server keeps ordering if the port is not available.
fn serve_metrics(server: &mut Assembly, probes: Arc<Probes>) {
    let mut listeners = Vec::new();
    for address in &server.all_metrics {
        match prometheus::listen(*address) {
            Ok(listener) => {
                info!("metrics: http://{address}/metrics");
                listeners.push(listener);
            }
            Err(cause) => {
                let text = format!(
                    "cannot serve metrics on {address}: {cause}; choose another metrics.port, and restart this server"
                );
                server.figures.warn("metrics_port", &text);
            }
        }
    }
    if !listeners.is_empty()
        && let Some((stats, metrics)) = server.figures.take_scrapes()
        && let Err(cause) = prometheus::start_own(listeners, stats, probes, metrics)
    {
        warn!("cannot serve metrics: {cause}; restart this server");
    }
}

/// Installs a hook that writes the reason for any thread's panic to the stats file before the process ends.
fn record_panics(stats: &mut StatsFile) {
    let Some(last) = stats.take_panic_recorder() else { return };
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        last.record_exit_reason(&panic.to_string());
        before(panic);
    }));
}

/// Tracks a server's progress towards being ready, and towards stopping.
#[derive(Default)]
struct Progress {
    /// When to try again to save the instance.
    save_at: LocalTime,
    is_ready: bool,
    /// What was already logged: that the instance cannot be saved, and that the server stays because it is needed.
    logged_unsaved: bool,
    logged_needed: bool,
}

impl Progress {
    /// Saves the instance, and reports readiness once the server admits requests.
    fn poll(&mut self, server: &mut Assembly, manager: &Manager, now: LocalTime) {
        let member = server.counts.order.member.get();
        let instance = server.counts.order.instance.get();
        if now < self.save_at {
            return;
        }
        match server.keep() {
            // The server has no instance to save yet.
            Ok(false) => {}
            Ok(true) => {
                if self.logged_unsaved {
                    self.logged_unsaved = false;
                    info!("the `instance` file in state_dir has been written, so this server now accepts requests");
                }
                if !self.is_ready && member == 1 && server.knows_time() {
                    self.is_ready = true;
                    info!("server {} ready: instance {}", server.id, Instance::new(instance));
                    manager.ready();
                }
            }
            Err(cause) => {
                self.save_at = now.plus(SAVE_RETRY);
                if !self.logged_unsaved {
                    self.logged_unsaved = true;
                    error!(
                        "this server accepts no requests, because it cannot write the `instance` file in state_dir. It \
                         retries the write every second. The error was: {cause}"
                    );
                }
                server.figures.note("instance_file", &cause.to_string());
            }
        }
    }

    /// Logs once if a server that was asked to stop stays only because its peers need it.
    fn log_stay(&mut self, server: &Assembly, stayed: Span) {
        let is_needed = Needed::of_gauge(server.counts.order.needed.get()) == Needed::Yes;
        if is_needed && stayed >= STAY_USUAL && !self.logged_needed {
            self.logged_needed = true;
            warn!("{}", needed_message(server.id, server.stay));
        }
    }
}

/// Logged when all servers stop, if this one's state is on disk and if it is not.
const ORDER_PAUSES: &str =
    "all servers are stopping, so ordering pauses. After the restart, ordering resumes with the next order number";
const ALL_STOP_UNSAVED: &str = "all servers are stopping, and this server's state is not on disk. After the restart, \
    ordering can resume only if a majority of the servers saved their state. Start all servers again, and check \
    `ordain status`";
/// Logged when a server ends although the order needs it, if its state is on disk and if it is not.
const LEFT_WHILE_NEEDED: &str = "this server is stopping while the cluster may still need it, so ordering may pause \
    until the server is back. Its state is on disk. Start this server again, and check `ordain status`";
const AT_STAKE: &str = "this server is stopping while the cluster may still need it, and its state is not on disk. Do \
    not kill any other server, even a paused server: if a majority of the servers lose their state, the transaction \
    order is lost for good. Start this server again, and check `ordain status`";
/// Logged when the disk has no space for the stats file.
const NO_STATS_FILE: &str = "the disk is too full for the stats file, so metrics are kept in memory only, and `ordain \
                             status` cannot read them. Free disk space, and restart this server";

/// The engine's non-zero counters, each preceded by a space.
fn engine_counters(engine: &WorkerReport) -> String {
    // The role `order` has `turns` of its own in the same line.
    let apart = |name| if name == "turns" { "core_turns" } else { name };
    engine.named().filter(|(_, value)| *value > 0).map(|(name, value)| format!(" {}={value}", apart(name))).collect()
}

/// The log message for a server that was asked to stop but is still needed.
fn needed_message(id: ServerId, stay: Span) -> String {
    format!(
        "server {id} is delaying its stop, because stopping now would halt ordering. Another server is down, \
         unresponsive, behind or also stopping. This server will stop as soon as the others can continue without it, \
         or after {} s at the latest. To stop it now, send a second signal or run `ordain stop --all`",
        stay.get() / 1_000_000_000
    )
}
