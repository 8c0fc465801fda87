//! A server's stats file. It is created at start, its blocks go to their owners, and the supervisor keeps it current.
//!
//! **Why the supervisor computes rates.** A reader wants per-second rates from a single read of the file, even if the
//! server has died, and the roles have no time to compute them.
//! **Why the stats writer copies.** It may block on a disk; the roles and the supervisor must not (`stats::file`).
//! **Invariants**: the file gets its name once everything runs; the rates cover every second of a running server.
//! **Limits**: the file is refreshed only when the supervisor polls ([`super::POLL_EVERY`]). **Not here**: its layout
//! (`stats`).
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use ordain_engine::worker::{Running, WorkerReport, WorkerStats};
use ordain_hist::events::Change;
use ordain_os::clock;
use ordain_os::net::Drops;
use ordain_protocol::replica::Step;
use ordain_stats::cells::Counter;
use ordain_stats::commit::Commit;
use ordain_stats::errors::{CHANGES, ErrorLog, Errors, PanicMessage};
use ordain_stats::file::{BlockSlot, Builder, FileError, Mirror, Owner, Stats, View};
use ordain_stats::file_name;
use ordain_stats::metrics::{self, Ended, State};
use ordain_stats::read::InMemory;
use ordain_stats::recent::{Recent, put};
use ordain_types::{Epoch, LocalTime, SERVERS_MAX, ServerId, Span, Timestamp};
use serde_json::{Value, json};
use tracing::{error, warn};

use super::intervals::Interval;
use super::latency_logs::LatencyLogs;
use super::metrics_view::RoleMetrics;
use super::stats_writer::{Files, StatsWriter};

const RATES_EVERY: Span = Span::secs(1);

/// The blocks of a server's file, before it is made.
#[derive(Debug)]
pub(crate) struct Planned {
    builder: Builder,
    order: BlockSlot<metrics::Order>,
    probe: BlockSlot<metrics::ClockProbe>,
    ingresses: Vec<BlockSlot<metrics::Ingress>>,
    workers: Vec<(BlockSlot<metrics::Worker>, BlockSlot<metrics::Io>)>,
    supervisor: BlockSlot<metrics::Supervisor>,
    scrapes: BlockSlot<metrics::Scrapes>,
    errors: BlockSlot<Errors>,
    changes: BlockSlot<Errors>,
    panic: BlockSlot<PanicMessage>,
}

/// The blocks of a server's file, each for its owner.
#[derive(Debug)]
pub(crate) struct Blocks {
    pub(crate) order: Owner<metrics::Order>,
    /// Written directly to the file, and only in tests.
    pub(crate) probe: Owner<metrics::ClockProbe>,
    pub(crate) ingresses: Vec<Owner<metrics::Ingress>>,
    pub(crate) cores: Vec<WorkerStats>,
    pub(crate) file: StatsFile,
}

impl Planned {
    /// Plans the blocks for workers with these names and for this number of ingresses.
    pub(crate) fn new(names: &[String], ingresses: usize) -> Self {
        let mut builder = Builder::default();
        let order = builder.block("");
        let probe = builder.block("");
        let ingresses = (1..=ingresses).map(|number| builder.block(&number.to_string())).collect();
        let workers = names.iter().map(|name| (builder.block(name), builder.block(name))).collect();
        let supervisor = builder.block("");
        let errors = builder.block("");
        let panic = builder.block("");
        let changes = builder.block(CHANGES);
        let scrapes = builder.block("");
        Self { builder, order, probe, ingresses, workers, supervisor, scrapes, errors, changes, panic }
    }

    pub(crate) fn memory(&self) -> usize {
        self.builder.memory()
    }

    /// Creates the file of server `id` in `dir`. Falls back to memory if the disk is full, so the server can still
    /// join.
    pub(crate) fn make(self, dir: &Path, id: u8) -> Result<Blocks, FileError> {
        let name = file_name(id);
        let started_ns = clock::realtime().get();
        let directory = self.builder.in_owners();
        let create = || self.builder.create(dir, &name, started_ns);
        let mut made = create();
        if made.as_ref().is_err_and(FileError::is_full) {
            // The previous incarnation's file is replaced anyway, and removing it frees as much space as this one
            // needs.
            let removed = fs::remove_file(dir.join(&name));
            if removed.is_ok() {
                made = create();
            }
        }
        let mut stats = match made {
            Err(error) if error.is_full() => self.builder.in_memory()?,
            made => made?,
        };
        let order = stats.owner(self.order);
        let probe = stats.direct(self.probe);
        let block = stats.owner(self.supervisor);
        let ingresses = self.ingresses.into_iter().map(|slot| stats.owner(slot)).collect();
        let cores = self.workers.into_iter();
        let cores = cores.map(|(core, io)| WorkerStats { core: stats.owner(core), io: stats.owner(io) }).collect();
        let scrapes = Some(stats.owner(self.scrapes));
        let panic = PanicRecorder { slot: Mutex::new(stats.direct(self.panic)), mirror: stats.mirror().clone() };
        let writer = StatsWriter::new(Files {
            mirror: stats.mirror().clone(),
            file: stats.file(),
            supervisor: block.view(),
            errors: ErrorLog::new(stats.direct(self.errors)),
            changes: ErrorLog::new(stats.direct(self.changes)),
            latency_logs: None,
        });
        let file = StatsFile {
            block,
            writer,
            in_memory: InMemory::new(stats.mirror(), directory, started_ns),
            scrapes,
            panic: Some(panic),
            drops: None,
            stats,
            since: clock::monotonic(),
            then: Sums::default(),
            recent: Default::default(),
            delays: Default::default(),
            logged_bytes: Arc::default(),
        };
        Ok(Blocks { order, probe, ingresses, cores, file })
    }
}

/// Lets a panicking thread make a last update to the file.
#[derive(Debug)]
pub(crate) struct PanicRecorder {
    slot: Mutex<Owner<PanicMessage>>,
    mirror: Mirror,
}

impl PanicRecorder {
    /// Copies the current metrics to the file, and records why the process ends.
    pub(crate) fn record_exit_reason(&self, text: &str) {
        // If two threads panic at once, the first one's reason is kept. A concurrent copy by the stats writer is
        // harmless, because it copies the same values.
        if let Ok(slot) = self.slot.try_lock() {
            self.mirror.copy();
            slot.say(text, clock::realtime().get());
        }
    }
}

/// The totals from which rates are computed.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    /// The last order number, and the cluster time up to which the order is complete; `None` if the server takes no
    /// part.
    ordered: Option<(u64, Timestamp)>,
    stamped: u64,
    answered: u64,
    refused: u64,
    engine: WorkerReport,
}

/// The latencies of the last second, by stage.
#[derive(Debug, Default)]
struct RecentLatencies {
    ring: Recent,
    order: Recent,
    majority: Recent,
    promise: Recent,
    answer: Recent,
    syncs: Recent,
}

/// The stats file, and the metrics that the supervisor writes into it.
#[derive(Debug)]
pub struct StatsFile {
    block: Owner<metrics::Supervisor>,
    writer: StatsWriter,
    in_memory: InMemory,
    scrapes: Option<Owner<metrics::Scrapes>>,
    panic: Option<PanicRecorder>,
    /// The sockets' own counts of what the kernel dropped there.
    drops: Option<Drops>,
    stats: Stats,
    since: LocalTime,
    then: Sums,
    recent: RecentLatencies,
    /// Delays of each peer's datagrams.
    delays: [Recent; SERVERS_MAX],
    /// Set by the stats writer.
    logged_bytes: Arc<Counter>,
}

impl StatsFile {
    /// Gives the file its final name, replacing the previous incarnation's file.
    pub(crate) fn publish(&mut self, labels: &Value) -> Result<(), FileError> {
        self.refresh();
        self.in_memory.label(labels);
        self.stats.publish(labels)
    }

    /// From now on, no call waits for the disk to take a write.
    pub(crate) fn detach(&mut self) {
        self.writer.detach();
    }

    /// Takes what `/metrics` needs: a reader of the metrics, and its own counters. Only the first call returns them.
    pub(crate) fn take_scrapes(&mut self) -> Option<(InMemory, Owner<metrics::Scrapes>)> {
        self.scrapes.take().map(|metrics| (self.in_memory.clone(), metrics))
    }

    /// Starts polling these sockets for kernel drops, and writing interval logs if they are enabled.
    pub(crate) fn watch(&mut self, id: ServerId, drops: Drops, latency_logs: Option<LatencyLogs>) {
        self.drops = Some(drops);
        self.writer.write(|files| files.latency_logs = latency_logs);
        self.log_event(Change::Started.of(id.id()));
    }

    /// The metrics of the supervisor, for those about keys.
    pub(crate) fn block(&self) -> &metrics::Supervisor {
        &self.block
    }

    /// Records an event in the interval log, for its plots.
    pub(crate) fn log_event(&mut self, text: String) {
        let now = clock::monotonic();
        self.writer.write(move |files| {
            if let Some(logs) = &mut files.latency_logs {
                logs.event(now, &text);
            }
        });
    }

    /// Adds an interval to the interval log.
    pub(crate) fn log_interval(&mut self, interval: Interval) {
        let logged_bytes = Arc::clone(&self.logged_bytes);
        self.writer.write(move |files| {
            if let Some(logs) = &mut files.latency_logs {
                logs.interval(&interval);
                logged_bytes.set(logs.written());
            }
        });
    }

    /// The bytes that the interval log has taken since the start.
    pub(crate) fn logged_bytes(&self) -> u64 {
        self.logged_bytes.get()
    }

    /// Reads the sockets' drop counters, which may be ahead of the counts that came with received datagrams.
    pub(crate) fn read_socket_drops(&mut self, engine: &mut WorkerReport) {
        let dropped = self.drops.as_mut().map_or(0, Drops::total);
        self.block.kernel_drops.set(dropped);
        engine.io.kernel_drops = engine.io.kernel_drops.max(dropped);
    }

    /// A read-only view of the metrics of the supervisor, for other threads.
    pub(crate) fn view(&self) -> View<metrics::Supervisor> {
        self.block.view()
    }

    /// Where the file is.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.stats.path()
    }

    /// Makes the file again if it was removed or truncated; returns whether it did.
    pub(crate) fn restore(&mut self) -> Result<bool, FileError> {
        self.stats.restore()
    }

    /// Takes the handle that records why the process ends. Only the first call returns it.
    pub(crate) fn take_panic_recorder(&mut self) -> Option<PanicRecorder> {
        self.panic.take()
    }

    /// Marks the server as alive, and computes rates once a second.
    pub(crate) fn poll(&mut self, metrics: &RoleMetrics, engine: &WorkerReport, now: LocalTime) {
        if now.since(self.since) >= RATES_EVERY {
            self.update_rates(metrics, engine, now);
            self.update_percentiles(metrics);
        }
        self.refresh();
    }

    /// Publishes the rates per second since the last call, and keeps the totals for the next.
    fn update_rates(&mut self, metrics: &RoleMetrics, engine: &WorkerReport, now: LocalTime) {
        let elapsed = now.since(self.since);
        let stamped = metrics.order.stamped.get();
        let answered = metrics.order.answered.get();
        let state = metrics.order.state.get();
        let known_until = metrics.order.known_until_ns.get();
        let ordered = State::takes_part(state).then(|| (metrics.ordered(), Timestamp::new(known_until)));
        let sums = Sums { ordered, stamped, answered, refused: metrics.refused(), engine: *engine };
        let per_s = |total: u64, earlier: u64| per_second(total.saturating_sub(earlier), elapsed);
        let previous = &self.then;
        let io = &sums.engine.io;
        let previous_io = &previous.engine.io;
        // A server that catches up reports the rate at which the entries were ordered, not its catch-up speed.
        let ordered_per_s = match (previous.ordered, sums.ordered) {
            (Some((first, from)), Some((last, until))) => {
                per_second(last.saturating_sub(first), elapsed.max(until.since(from)))
            }
            _ => 0,
        };
        self.block.ordered_per_s.set(ordered_per_s);
        self.block.stamped_per_s.set(per_s(sums.stamped, previous.stamped));
        self.block.answered_per_s.set(per_s(sums.answered, previous.answered));
        self.block.refused_per_s.set(per_s(sums.refused, previous.refused));
        self.block.received_per_s.set(per_s(io.received, previous_io.received));
        self.block.sent_per_s.set(per_s(io.sent, previous_io.sent));
        self.block.enters_per_s.set(per_s(io.enters, previous_io.enters));
        let busy_ns = per_s(sums.engine.core.busy_ns, previous.engine.core.busy_ns);
        self.block.busy_ms_per_s.set(busy_ns / 1_000_000);
        self.since = now;
        self.then = sums;
    }

    /// Computes the percentiles of the past second.
    fn update_percentiles(&mut self, metrics: &RoleMetrics) {
        let Self { block, recent, delays, .. } = self;
        let RecentLatencies { ring, order, majority, promise, answer, syncs } = recent;
        let totals = &metrics.order;
        put(&ring.look([&totals.ring_wait_ns].into_iter()), &block.recent_ring_wait_ns);
        put(&order.look([&totals.order_ns].into_iter()), &block.recent_order_ns);
        put(&majority.look([&totals.majority_wait_ns].into_iter()), &block.recent_majority_wait_ns);
        put(&promise.look([&totals.promise_wait_ns].into_iter()), &block.recent_promise_wait_ns);
        // An idle server syncs nothing, and its disk's speed is still of interest.
        let syncs = syncs.look([&totals.journal_sync_ns].into_iter());
        if syncs.iter().any(|ns| *ns > 0) {
            put(&syncs, &block.recent_journal_sync_ns);
        }
        for (peer, (delay, total)) in delays.iter_mut().zip(&totals.delay_ns).enumerate() {
            let [median, .., max] = delay.look([total].into_iter());
            block.recent_delay_ns[peer].set(median);
            block.recent_delay_max_ns[peer].set(max);
        }
        let waits = metrics.ingresses.iter().map(|ingress| &ingress.answer_wait_ns);
        put(&answer.look(waits), &block.recent_answer_wait_ns);
    }

    fn refresh(&mut self) {
        self.block.commit.set(Commit::own().0);
        self.block.written_local_ns.set(clock::monotonic().get());
        self.block.written_ns.set(clock::realtime().get());
        self.block.disk_writes_dropped.set(self.writer.dropped());
        self.writer.write_unless_busy(Files::copy);
    }

    /// Records an error. `key` identifies its kind, without the details that vary.
    pub(crate) fn note(&mut self, key: &str, text: &str) {
        let key = key.to_owned();
        let text = text.to_owned();
        let now = clock::realtime().get();
        self.writer.write(move |files| {
            files.errors.note(&key, &text, now);
            files.supervisor.errors_forgotten.set(files.errors.forgotten());
        });
    }

    /// Has `save_lacks_bytes` measured by the thread that may wait for a disk.
    pub(crate) fn measure_room(&mut self, shortfall: impl FnOnce() -> u64 + Send + 'static) {
        self.writer.write_unless_busy(move |files| files.supervisor.save_lacks_bytes.set(shortfall()));
    }

    /// Records a problem, and logs it as a warning.
    pub(crate) fn warn(&mut self, key: &str, text: &str) {
        self.note(key, text);
        warn!("{text}");
    }

    /// Records a problem, and logs it as an error.
    pub(crate) fn error(&mut self, key: &str, text: &str) {
        self.note(key, text);
        error!("{text}");
    }

    pub(crate) fn changed(&mut self, epoch: Epoch, step: Step) {
        let words = format!("{} {}", step.reason.name(), step.blocked.get());
        let now = clock::realtime().get();
        self.writer.write(move |files| files.changes.note(&epoch.get().to_string(), &words, now));
        self.log_event(format!("epoch {epoch}: {}", step.reason.name()));
    }

    /// Records how the server ended, and waits for the disk.
    pub(crate) fn ended(&mut self, how: Ended) {
        self.block.ended.set(how.number());
        self.refresh();
        self.writer.finish();
    }
}

/// A count over a time as a rate, rounded.
fn per_second(count: u64, over: Span) -> u64 {
    let ns = u128::from(over.get().max(1));
    u64::try_from((u128::from(count) * 1_000_000_000 + ns / 2) / ns).unwrap_or(u64::MAX)
}

/// Read-only views of the roles' metrics, for other threads.
pub(crate) fn views(order: &Owner<metrics::Order>, ingresses: &[Owner<metrics::Ingress>]) -> RoleMetrics {
    RoleMetrics { order: order.view(), ingresses: ingresses.iter().map(Owner::view).collect() }
}

/// Describes a server's workers, for the labels of its stats file.
pub(crate) fn worker_labels(workers: &[Running]) -> Vec<Value> {
    let label = |worker: &Running| {
        let waiting = worker.waiting().to_string();
        let placed = worker.placement().to_string();
        json!({ "name": worker.name(), "engine": worker.engine(), "waiting": waiting, "placed": placed })
    };
    workers.iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use ordain_stats::read::Snapshot;

    use super::*;

    /// Rates cover whole seconds. A panic leaves the latest metrics and its reason in the file.
    #[test]
    fn file_has_rates_and_the_panic_message() {
        let dir = tempfile::tempdir().unwrap();
        let mut blocks = Planned::new(&["order".to_owned()], 1).make(dir.path(), 2).unwrap();
        let metrics = views(&blocks.order, &blocks.ingresses);
        blocks.file.publish(&json!({})).unwrap();
        let path = blocks.file.path().unwrap().to_owned();
        assert!(path.ends_with("server-2.stats"));
        let rate = || Snapshot::read(&path).unwrap().block("house").unwrap().value("ordered_per_s").unwrap();
        let begun = blocks.file.since;
        let mut look = |ms| blocks.file.poll(&metrics, &WorkerReport::default(), begun.plus(Span::millis(ms)));
        // Entries taken over from the peers while catching up do not count towards the rate.
        blocks.order.state.set(State::Learner.number());
        blocks.order.ordered.set(1_000_000);
        look(1_000);
        blocks.order.state.set(State::Member.number());
        blocks.order.ordered.set(2_000_000);
        look(2_000);
        assert_eq!(rate(), 0);
        blocks.order.ordered.set(2_000_500);
        look(2_999);
        assert_eq!(rate(), 0);
        look(4_000);
        assert_eq!(rate(), 250);
        // The server stalled, and now catches up with ten seconds of entries in one second.
        blocks.order.known_until_ns.set(10_000_000_000);
        blocks.order.ordered.set(2_005_500);
        look(5_000);
        assert_eq!(rate(), 500);
        blocks.order.ordered.set(501);
        let last = blocks.file.take_panic_recorder().unwrap();
        assert!(blocks.file.take_panic_recorder().is_none());
        last.record_exit_reason("order number 7 after 9");
        let read = Snapshot::read(&path).unwrap();
        assert_eq!(read.block("order").unwrap().value("ordered"), Some(501));
        assert_eq!(read.panic_message.unwrap().text, "order number 7 after 9");
        blocks.file.ended(Ended::Died);
        assert_eq!(Snapshot::read(&path).unwrap().block("house").unwrap().value("ended"), Some(Ended::Died.number()));
    }

    #[test]
    fn the_file_gets_every_bucket_up_to_the_greatest_value() {
        let dir = tempfile::tempdir().unwrap();
        let mut blocks = Planned::new(&["order".to_owned()], 1).make(dir.path(), 2).unwrap();
        blocks.file.publish(&json!({})).unwrap();
        for (count, value) in (1..).zip([0, 1, 50_000, 7, u64::MAX]) {
            blocks.order.order_ns.record(value);
            blocks.file.refresh();
            let read = Snapshot::read(blocks.file.path().unwrap()).unwrap();
            assert_eq!(read.distribution("order", "order_ns").unwrap().count(), count);
        }
    }

    #[test]
    fn rates_are_rounded_and_never_overflow() {
        assert_eq!(per_second(1_500, Span::secs(1)), 1_500);
        assert_eq!(per_second(1_001, Span::millis(2_000)), 501);
        assert_eq!(per_second(u64::MAX, Span::new(0)), u64::MAX);
    }
}
