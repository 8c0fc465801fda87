//! Logs conditions that keep a server from working, each with its fix. [`Alarms`] logs once when a condition begins
//! and once when it ends. [`Report`] logs one-time warnings, and every ten seconds what was dropped.
//!
//! **Why alarms use the metrics.** The metrics are published anyway, so the roles do no extra work and no request
//! writes a log line. Otherwise a lasting condition would fill the log with the same line. A brief condition alerts
//! nobody.
//! **Invariants**: one line when a condition begins and one when it ends, however long it lasts; no line if it ends
//! within the grace period given to [`Lasting`].
//! **Not here**: single events, such as a server that falls silent or an instance that is lost (`event_log`).
use std::collections::BTreeMap;
use std::net::SocketAddr;

use ordain_clock::Reason;
use ordain_engine::worker::WorkerReport;
use ordain_os::clock;
use ordain_stats::archive::{Archive, Hole, Stall};
use ordain_stats::backlogs::Lag;
use ordain_stats::metrics::{NAME_WORDS, Order, State};
use ordain_stats::outage::Outage;
use ordain_stats::read::Share;
use ordain_stats::warnings::{
    AWAITS_SYNC, DISK_STALL, LIMITS, LateRetries, RETENTION_LEAST, SyncWait, retention_settings, rollback,
    timestamps_ahead, wrong_cluster_time, wrong_wall_clock,
};
use ordain_types::{Instance, LocalTime, Refusal, SERVERS_MAX, ServerId, ServerSet, Span, majority_of};
use ordain_wire::archive::Health;
use ordain_wire::encryption::Encryption;
use tracing::{error, info, warn};

use super::REPORT_EVERY;
use crate::reporting::lasting::{Change, Lasting};
use crate::reporting::metrics_view::RoleMetrics;
use crate::reporting::stats_file::StatsFile;
use crate::reporting::{SILENCE, ids, seconds};
use crate::startup::Assembly;

/// How long cluster time may be untrusted before that is logged. A clock that starts or steps recovers sooner.
const CLOCK_GRACE: Span = Span::secs(5);
/// This many refusals in a second are a burst, if they are also at least one in [`BURST_SHARE`] requests.
const BURST: u64 = 100;
const BURST_SHARE: u64 = 100;
/// A burst ends when refusals have stayed below the threshold for this long.
const BURST_OVER: Span = Span::secs(10);

/// A gap this long between two checks means that the process stalled, and will find old requests queued.
const STANDSTILL: Span = Span::millis(500);
/// How long after a stall refusals of late requests are ignored.
const STALE: Span = Span::secs(3);
/// How long a limit must be near, or the metrics overdue, before that is logged. After a pause they are overdue
/// briefly.
const WARNING_GRACE: Span = Span::secs(1);
/// A short retention is over when it is longer by a tenth, so that a rate near the limit does not fill the log.
const RETENTION_OVER: Span = Span::secs(11);
/// Maximum number of principals named in a log line.
const NAMED_MAX: usize = 3;

/// The counts of requests at one moment.
#[derive(Clone, Copy, Debug, Default)]
struct RequestCounts {
    at: LocalTime,
    /// By reason.
    refused: [u64; Refusal::ALL.len()],
    stamped: u64,
}

impl RequestCounts {
    fn read(metrics: &RoleMetrics, now: LocalTime) -> Self {
        let mut refused = metrics.order.refused.each_ref().map(|counter| counter.get());
        let stamped = metrics.order.stamped.get();
        for (reason, sum) in refused.iter_mut().enumerate() {
            *sum = sum.saturating_add(metrics.of_ingresses(|ingress| ingress.turned_away[reason].get()));
        }
        Self { at: now, refused, stamped }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Alarms {
    id: ServerId,
    servers: usize,
    quorum: Lasting,
    votes: Lasting,
    /// When this server began to order with the others; `None` if it does not.
    counting: Option<LocalTime>,
    clock: Lasting,
    sync_wait: Lasting,
    cluster_time: Lasting,
    timestamps: Lasting,
    wall_clock: Lasting,
    retention: Lasting,
    refusals: Lasting,
    disk: Lasting,
    limits: [Lasting; LIMITS.len()],
    backlogs: Lasting,
    /// The archive has any warning, such as that it is filling up.
    archive_warning: Lasting,
    /// The archive has stopped.
    archive_trouble: Lasting,
    /// What was last logged of all archives together.
    stall: Option<Stall>,
    hole: Option<Hole>,
    is_rolled_back: bool,
    counted: RequestCounts,
    burst_seen_at: LocalTime,
    /// The number of refusals since the burst began.
    refused_in_burst: u64,
    /// When the last check ran, and when this process last resumed after a stall.
    polled: LocalTime,
    resumed: LocalTime,
}

impl Alarms {
    pub(crate) fn new(id: ServerId, servers: usize) -> Self {
        Self { id, servers, ..Self::default() }
    }

    /// Checks the metrics, and logs alarms that began or ended.
    pub(crate) fn poll(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        if now.since(self.polled) >= STANDSTILL {
            self.resumed = now;
        }
        self.polled = now;
        let is_alone = self.check_quorum(metrics, stats, now);
        self.check_paxos_votes(metrics, stats, now);
        self.check_clock(metrics, stats, now, is_alone);
        self.check_sync_wait(metrics, stats, now);
        self.check_retention(metrics, stats, now, is_alone == Some(false));
        if now.since(self.counted.at) >= Span::secs(1) {
            self.check_wall_clocks(metrics, stats, now);
            self.check_limits(metrics, stats, now);
            self.check_backlogs(metrics, stats, now);
            self.check_archive(metrics, stats, now);
            self.check_refusals(metrics, stats, now);
        }
        self.check_disk(metrics, stats, now);
        if !self.is_rolled_back
            && let Some(text) = rollback(metrics.order.rolled_back_from.get())
        {
            self.is_rolled_back = true;
            stats.warn("rolled_back", &text);
        }
    }

    /// Why this member orders nothing. As in status and metrics, [`SILENCE`] counts even if D is still longer.
    pub(super) fn outage(&self, metrics: &RoleMetrics) -> Option<Outage> {
        if self.quorum.is_logged { Some(Outage::NoMajority) } else { Outage::from_number(metrics.order.outage.get()) }
    }

    /// Logs an outage among servers that are in touch. The other causes have lines of their own.
    fn check_paxos_votes(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let outage = self.outage(metrics);
        // `None` resets the alarm without logging that the server orders again, which would be false in those cases.
        let lacks_votes = match outage {
            _ if self.counting.is_none() => None,
            Some(outage) => outage.lacks_votes().then_some(true),
            None => Some(false),
        };
        match (self.votes.update(lacks_votes, now, WARNING_GRACE), outage) {
            (Change::Begun, Some(outage)) => {
                stats.error("no_votes", &format!("server {} orders nothing: {}", self.id, outage.words()));
            }
            (Change::Over(after), _) => {
                info!("server {} is ordering again after {} s", self.id, seconds(after))
            }
            _ => {}
        }
    }

    fn check_disk(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let stored = LocalTime::new(stats.block().stored_local_ns.get());
        match self.disk.update(Some(now.since(stored) >= DISK_STALL), now, WARNING_GRACE) {
            Change::Nothing => {}
            Change::Begun => {
                let journal = if metrics.order.journal_state.get() == 0 {
                    ""
                } else {
                    ", but ordering can stall if the journal is on the same disk"
                };
                let text = format!(
                    "the disk that holds state_dir is not completing writes, so the stats file is out of date. \
                     Ordering does not depend on that file{journal}. Keep this server running, and check the disk"
                );
                stats.warn("disk_stall", &text);
            }
            Change::Over(after) => {
                info!(
                    "the disk is completing writes again after {} s",
                    seconds(Span::new(after.get() + DISK_STALL.get()))
                )
            }
        }
    }

    fn check_limits(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        for (limit, near) in LIMITS.iter().zip(&mut self.limits) {
            let warning = limit.read(|name| metrics.gauge(name, 0)).and_then(|(used, most)| limit.warning(used, most));
            match (near.update(Some(warning.is_some()), now, WARNING_GRACE), warning) {
                (Change::Begun, Some(text)) => {
                    stats.note(limit.name, &text);
                    warn!("{text} on all servers. Requests are refused once the limit is reached");
                }
                (Change::Over(_), _) => info!("{} are well below their limit again", limit.what),
                _ => {}
            }
        }
    }

    fn check_archive(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let Some(archive) = Archive::read(|name| metrics.gauge(name, 0)) else { return };
        self.check_all_archives(&archive, stats);
        let warning = archive.warning();
        // Trouble has an alarm of its own, so that it is logged even if the archive was already warned of as filling
        // up.
        let alarms =
            [(&mut self.archive_warning, warning.is_some()), (&mut self.archive_trouble, archive.is_trouble())];
        for (lasting, is_on) in alarms {
            match (lasting.update(Some(is_on), now, WARNING_GRACE), &warning) {
                (Change::Begun, Some(text)) => {
                    // Both alarms have the same text, so one poll logs it only once. If that skips the alarm for
                    // trouble, the next poll updates it.
                    stats.warn("archive", &format!("the archive of server {} {text}", self.id));
                    return;
                }
                (Change::Over(after), None) => {
                    info!("the archive has enough space and is working again after {} s", seconds(after))
                }
                _ => {}
            }
        }
    }

    /// Logs what concerns all archives together: a stall, or a hole, which is a range that none of them has.
    fn check_all_archives(&mut self, archive: &Archive, stats: &mut StatsFile) {
        if archive.stall() != self.stall {
            self.stall = archive.stall();
            match self.stall {
                Some(stall) => stats.warn("archive_stall", &stall.warning()),
                None => info!("the archives are no longer stalled"),
            }
        }
        let is_storing = archive.health == Health::Working;
        let is_news = |hole: &Hole| {
            let Some(logged) = self.hole else { return true };
            // A hole grows for as long as the archives store nothing, so its growth is logged only afterwards.
            let has_grown = hole.last > logged.last || hole.missing > logged.missing;
            has_grown && is_storing
        };
        if let Some(hole) = archive.hole.filter(is_news) {
            self.hole = Some(hole);
            stats.warn("archive_hole", &hole.warning());
        } else if self.hole.is_some() && archive.hole.is_none() && is_storing && archive.missing == 0 {
            // While this archive lacks something, a hole may only be in doubt, as when a peer restarts.
            self.hole = None;
            info!("the archives no longer have a gap (a range of transactions that none of them holds)");
        }
    }

    fn check_backlogs(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let warning = Lag::warning(&Lag::read(|name, at| metrics.gauge(name, at)));
        match (self.backlogs.update(Some(warning.is_some()), now, WARNING_GRACE), warning) {
            (Change::Begun, Some(text)) => stats.warn(
                "backlog",
                &format!(
                    "{text}. While a participant's backlog is full, its new transactions are refused. If the \
                     participant is gone for good, unregister it with `ordain participant remove`"
                ),
            ),
            (Change::Over(after), _) => {
                info!("all backlogs are well below their quotas again after {} s", seconds(after))
            }
            _ => {}
        }
    }

    /// Returns whether too few peers are in touch to order; `None` if this server could not order even with them.
    fn check_quorum(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) -> Option<bool> {
        let state = metrics.order.state.get();
        let counts_on_others = state == State::Member.number() || state == State::Fenced.number();
        // When a server has just begun to take part, its peers have not yet confirmed that they hear it.
        self.counting = counts_on_others.then(|| self.counting.unwrap_or(now));
        let silent = self.counting.map(|since| self.silent(&metrics.order, since, now));
        let is_alone = silent.as_ref().map(|silent| self.servers - silent.len() < majority_of(self.servers));
        match self.quorum.update(is_alone, now, Span::default()) {
            Change::Nothing => {}
            Change::Begun => {
                stats.error("no_quorum", &alone_message(self.id, self.servers, &silent.unwrap_or_default()))
            }
            Change::Over(after) => {
                info!("server {} can reach a majority again after {} s, and accepts requests", self.id, seconds(after))
            }
        }
        is_alone
    }

    /// The ids of the servers without two-way contact. Silence counts from `since` at the earliest.
    fn silent(&self, order: &Order, since: LocalTime, now: LocalTime) -> Vec<u8> {
        let is_late = |at: u64| now.since(LocalTime::new(at).max(since)) >= SILENCE;
        let is_silent =
            |peer: ServerId| is_late(order.heard_ns[peer.index()].get()) || is_late(order.hears_ns[peer.index()].get());
        ServerSet::all(self.servers).without(self.id).filter(is_silent).into_iter().map(ServerId::id).collect()
    }

    fn check_clock(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime, is_alone: Option<bool>) {
        let why = metrics.order.clock_distrust.get();
        let is_known = metrics.order.clock_known.get() == 1;
        // An isolated server cannot read other clocks, and has its own alarm. A server that does not order needs no
        // clock.
        let is_distrusted = (is_known && is_alone == Some(false)).then_some(why != 0);
        match self.clock.update(is_distrusted, now, CLOCK_GRACE) {
            Change::Nothing => {}
            Change::Begun => stats.warn("clock_not_trusted", &clock_message(Reason::from_number(why))),
            Change::Over(after) => info!("cluster time is trusted again after {} s", seconds(after)),
        }
    }

    fn check_sync_wait(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let is = |state: SyncWait| metrics.order.clock_sync_wait.get() == state as u64;
        match self.sync_wait.update(Some(is(SyncWait::Waiting)), now, Span::default()) {
            Change::Nothing => {}
            Change::Begun => info!("server {} {AWAITS_SYNC}", self.id),
            Change::Over(after) if is(SyncWait::EndedUnsynchronised) => {
                let text = format!(
                    "this host's clock may not be synchronized, but the server stopped waiting for it after {} s, and \
                     continues anyway. Check the host's time service. If the host has no time service, set \
                     clock.sync_wait = 0s to skip the wait",
                    seconds(after)
                );
                stats.warn("clock_not_synchronised", &text);
            }
            Change::Over(after) => {
                info!("cluster time started after a wait of {} s for clock synchronization", seconds(after))
            }
        }
    }

    /// Logs when cluster time, the order's timestamps or this host's wall clock go wrong, and when they recover.
    fn check_wall_clocks(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let offset = metrics.order.clock_offset_ns.get().cast_signed();
        let majority_offset = metrics.order.clock_majority_offset_ns.get().cast_signed();

        let warning = wrong_cluster_time(majority_offset);
        match self.cluster_time.update(Some(warning.is_some()), now, WARNING_GRACE) {
            Change::Nothing => {}
            Change::Begun => stats.warn("cluster_time_wrong", &warning.unwrap_or_default()),
            Change::Over(after) => {
                info!("cluster time agrees with most hosts' wall clocks again after {} s", seconds(after))
            }
        }

        let warning = timestamps_ahead(metrics.order.timestamp_lead_ns.get());
        match self.timestamps.update(Some(warning.is_some()), now, WARNING_GRACE) {
            Change::Nothing => {}
            Change::Begun => stats.warn("timestamps_ahead", &warning.unwrap_or_default()),
            Change::Over(after) => info!("timestamps advance at normal speed again after {} s", seconds(after)),
        }

        let warning = wrong_wall_clock(self.id.id().into(), offset, majority_offset);
        match self.wall_clock.update(Some(warning.is_some()), now, WARNING_GRACE) {
            Change::Nothing => {}
            Change::Begun => stats.warn("wall_clock_wrong", &warning.unwrap_or_default()),
            Change::Over(after) => {
                info!("this host's wall clock agrees with the cluster again after {} s", seconds(after))
            }
        }
    }

    /// Logs when retries are at risk, because records are retained too briefly.
    fn check_retention(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime, has_quorum: bool) {
        let retention_ns = metrics.order.retention_ns.get();
        let least = if self.retention.is_logged { RETENTION_OVER } else { RETENTION_LEAST };
        let late_retries = LateRetries::of(|name| metrics.gauge(name, 0));
        // A short retention does no harm if the archives answer late retries. 0 means that no record was dropped yet.
        let is_short = late_retries != LateRetries::Searched && (1..least.get()).contains(&retention_ns);
        match self.retention.update(has_quorum.then_some(is_short), now, Span::default()) {
            Change::Nothing => {}
            Change::Begun => {
                let settings = retention_settings(|name| metrics.gauge(name, 0));
                stats.warn("short_retention", &retention_message(Span::new(retention_ns), late_retries, settings));
            }
            Change::Over(after) if late_retries == LateRetries::Searched => {
                info!("late retries {} again after {} s", late_retries.words(), seconds(after))
            }
            Change::Over(after) => info!(
                "retention is long enough again after {} s: it now covers at least twice a client's default timeout",
                seconds(after)
            ),
        }
    }

    /// Samples the request counters, and logs the start and the end of a burst of refusals.
    fn check_refusals(&mut self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) {
        let before = self.counted;
        self.counted = RequestCounts::read(metrics, now);
        // The first sample has nothing to be compared with.
        if before.at == LocalTime::default() {
            return;
        }
        let more = self.refusals_since(&before, metrics, now);
        let refused_count: u64 = more.iter().map(|(_, more)| more).sum();
        let requests = refused_count.saturating_add(self.counted.stamped.saturating_sub(before.stamped));
        if refused_count >= BURST && refused_count >= requests / BURST_SHARE {
            self.burst_seen_at = now;
        }
        let is_in_burst = self.burst_seen_at != LocalTime::default() && now.since(self.burst_seen_at) < BURST_OVER;
        if is_in_burst {
            self.refused_in_burst = self.refused_in_burst.saturating_add(refused_count);
        }
        match self.refusals.update(Some(is_in_burst), now, Span::default()) {
            Change::Nothing => {}
            Change::Begun => stats.warn("refusals", &refused_message(refused_count, &more, &shares(metrics))),
            Change::Over(after) => {
                let refused_count = std::mem::take(&mut self.refused_in_burst);
                let burst_ns = after.get().saturating_sub(BURST_OVER.get());
                info!(
                    "the burst of refusals is over: {refused_count} requests were refused in {} s",
                    seconds(Span::new(burst_ns))
                );
            }
        }
    }

    /// How many requests were refused for each reason since `before`, without the reasons that need no warning.
    fn refusals_since(&self, before: &RequestCounts, metrics: &RoleMetrics, now: LocalTime) -> Vec<(Refusal, u64)> {
        let is_lost = metrics.order.state.get() == State::Lost.number();
        let is_stale = now.since(self.resumed) < STALE;
        let is_news = |why: &Refusal| match why {
            // A missing majority gets its own log line a moment later, and so does a lost instance.
            Refusal::NoQuorum => false,
            Refusal::NotMember => !is_lost,
            // After a stall of this process, the requests that were queued are late through no fault of their clients.
            Refusal::WindowExceeded => !is_stale,
            _ => true,
        };
        Refusal::ALL
            .into_iter()
            .zip(self.counted.refused.iter().zip(before.refused))
            .map(|(why, (total, earlier))| (why, total.saturating_sub(earlier)))
            .filter(|(why, more)| *more > 0 && is_news(why))
            .collect()
    }
}

/// The state of the one-time warnings and of the periodic report.
#[derive(Default)]
pub(super) struct Report {
    at: LocalTime,
    /// The counts of dropped datagrams at the last report.
    dropped: BTreeMap<String, u64>,
    /// The one-time warnings that were logged.
    warned: Vec<&'static str>,
    /// For each peer's address, the count of datagrams that failed verification, at the last report.
    unverified: [u64; SERVERS_MAX],
    /// The peers whose verification failures were logged, and that have not been heard since.
    logged_unverified: ServerSet,
    /// The peers that were logged for sending in clear.
    logged_unencrypted: ServerSet,
}

impl Report {
    pub(super) fn new(server: &mut Assembly) -> Self {
        let mut report = Self { at: clock::monotonic(), ..Self::default() };
        if !server.stamped {
            report.warn_once(&mut server.figures, "stamps_missing", NO_TIMESTAMPS);
        }
        report
    }

    fn warn_once(&mut self, stats: &mut StatsFile, key: &'static str, text: &str) {
        if !self.warned.contains(&key) {
            self.warned.push(key);
            stats.warn(key, text);
        }
    }

    /// Logs the one-time warnings, and every `REPORT_EVERY` what the server waits for and what it has dropped.
    pub(super) fn poll(&mut self, server: &mut Assembly, engine: &WorkerReport, is_ready: bool, now: LocalTime) {
        let metrics = &server.counts;
        let stats = &mut server.figures;
        self.warn_of_network(metrics, engine, stats);
        self.log_unencrypted(&metrics.order, stats);
        if now.since(self.at) < REPORT_EVERY {
            return;
        }
        self.log_unverified(&metrics.order, server.lookout.peers(), stats);
        self.at = now;
        let remembered = metrics.order.remembered.get();
        let awaited = metrics.order.awaited.get();
        if metrics.order.heir.get() == 1 && metrics.order.state.get() != State::Lost.number() {
            let unheard = ids(server.journal.unheard(&metrics.order, now).bits().into());
            info!("{}", heir_message(Instance::new(metrics.order.instance.get()), &unheard));
        } else if metrics.order.state.get() == State::NoQuorum.number() && !is_ready {
            if remembered != 0 {
                info!("{}", remembering_message(Instance::new(remembered)));
            } else if awaited != 0 {
                info!("{}", awaiting_message(&ids(awaited)));
            }
        }
        self.log_drops(metrics, engine, stats);
    }

    /// Warns, once each, of missing timestamps, refused batches and a client's narrow path.
    fn warn_of_network(&mut self, metrics: &RoleMetrics, engine: &WorkerReport, stats: &mut StatsFile) {
        if engine.io.stamps_missing > 0 {
            self.warn_once(stats, "stamps_missing", NO_TIMESTAMPS);
        }
        if engine.io.batches_refused > 0 {
            self.warn_once(stats, "batches_refused", NO_GSO);
        }
        let limit = metrics.of_ingresses(|ingress| ingress.narrow_client_bytes.get());
        if limit > 0 {
            let text = format!(
                "large datagrams did not reach a client, so it asked for datagrams of at most {limit} bytes. The \
                 path's MTU may be too small: raise it, or lower `wire.payload`. An overloaded host or network can \
                 also cause this warning"
            );
            self.warn_once(stats, "client_path", &text);
        }
    }

    /// Logs the datagrams that were dropped since the last report.
    fn log_drops(&mut self, metrics: &RoleMetrics, engine: &WorkerReport, stats: &mut StatsFile) {
        let dropped = drops(metrics, engine);
        if let Some((more, which)) = grown(&self.dropped, &dropped) {
            warn!("dropped {more} datagrams since the last report: {which}. {}", drop_fixes(&which));
            let all: u64 = dropped.values().sum();
            stats
                .note("datagrams_dropped", &format!("dropped {all} datagrams so far, {more} of them in the last 10 s"));
            self.dropped = dropped;
        }
    }

    fn log_unencrypted(&mut self, order: &Order, stats: &mut StatsFile) {
        let is_required = order.encryption.get() == Encryption::Required as u64;
        let refused =
            ServerSet::all(SERVERS_MAX).filter(|peer| is_required && order.peer_unencrypted[peer.index()].get() > 0);
        let newly_refused = refused - self.logged_unencrypted;
        self.logged_unencrypted = refused;
        for peer in newly_refused {
            let text = format!(
                "server {peer} sends unencrypted datagrams, which are dropped because encryption is required here. On \
                 every server that has encryption = \"off\", change it to \"on\" or \"required\", and restart that \
                 server"
            );
            stats.warn(&format!("peer_unencrypted.{peer}"), &text);
        }
    }

    /// Logs a peer whose datagrams fail verification, once until it is heard again. Only datagrams from its exact
    /// address count, and only while no valid ones come from there, so a third party cannot get a healthy peer blamed.
    fn log_unverified(&mut self, order: &Order, peers: &[Option<SocketAddr>], stats: &mut StatsFile) {
        let failed = order.peer_unverified.each_ref().map(|count| count.get());
        let all = ServerSet::all(SERVERS_MAX);
        let heard = all.filter(|peer| order.heard_ns[peer.index()].get() > self.at.get());
        let failing = all.filter(|peer| failed[peer.index()] > self.unverified[peer.index()]);
        // A peer that is heard has this server's key. If several fail and none is heard, this one is the odd one out.
        let wrong = match (heard.is_empty(), failing.len()) {
            (false, _) => "probably on that server",
            (true, 2..) => "probably on this server",
            (true, _) => "on one of the two hosts",
        };
        self.logged_unverified -= heard;
        for peer in failing - heard {
            let Some(address) = peers[peer.index()] else { continue };
            let text = unverified_message(peer, address, wrong);
            stats.note(&format!("peer_unverified.{peer}"), &text);
            if !self.logged_unverified.contains(peer) {
                error!("{text}");
            }
            self.logged_unverified.insert(peer);
        }
        self.unverified = failed;
    }
}

const NO_TIMESTAMPS: &str = "datagrams arrive without the kernel's receive timestamps. This server timestamps them \
    when it reads them, so measured network delays include the time spent waiting in this server";
const NO_GSO: &str = "the kernel or the network device refused to segment a batch of datagrams (UDP GSO), so datagrams \
    are sent one by one. This uses more CPU time. GSO is retried periodically";

/// The periodic log message of a server that waits for its peers to form the first instance.
fn awaiting_message(ids: &[String]) -> String {
    let (plural, them) = if ids.len() > 1 { ("s", "them") } else { ("", "it") };
    format!(
        "waiting for server{plural} {}: a new cluster forms only when all its servers are running, so start {them} \
         too. If all are running, check that UDP gets through between the servers, and that all have the same \
         configuration",
        ids.join(", ")
    )
}

/// The periodic log message of a server that hears no member of the instance it belongs to.
fn remembering_message(instance: Instance) -> String {
    format!(
        "waiting to rejoin the cluster: no member of instance {instance} is reachable. Start the other servers. If \
         most servers crashed without a journal, the cluster's state is lost. In that case, recovery steps will appear \
         in this log once a majority of the servers are running"
    )
}

/// The periodic log message of a server that has recovered its state, and is not a member again yet.
fn heir_message(instance: Instance, unheard: &[String]) -> String {
    let whom = match unheard {
        [] => "the other servers".to_owned(),
        [id] => format!("server {id}"),
        ids => format!("servers {}", ids.join(", ")),
    };
    format!(
        "this server has recovered instance {instance} from disk, and is waiting for {whom}. Start any servers that \
         are down. If a missing server is already running, check that server's log: either it found no saved state, or \
         UDP traffic does not reach it"
    )
}

/// The log message for a server whose datagrams fail verification. `wrong` says where the wrong key is.
fn unverified_message(id: ServerId, address: SocketAddr, wrong: &str) -> String {
    format!(
        "server {id} ({address}) is being ignored: its datagrams fail authentication. Either its cluster key or its \
         `auth` setting differs from this server's. The misconfiguration is {wrong}. Put the same key file on both \
         hosts, and reload the server whose key you changed"
    )
}

/// Datagrams dropped, by reason: those of the roles, and those of the engine and the kernel.
fn drops(metrics: &RoleMetrics, engine: &WorkerReport) -> BTreeMap<String, u64> {
    let io = &engine.io;
    let below = [("kernel_drops", io.kernel_drops), ("truncated", io.truncated), ("malformed", io.malformed)];
    let mut found = metrics.drops();
    found.extend(below.into_iter().filter(|(_, value)| *value > 0).map(|(name, value)| (name.to_owned(), value)));
    found
}

/// The increase from `then` to `now`, in total and by reason; `None` if nothing increased.
fn grown(then: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Option<(u64, String)> {
    let mut total = 0;
    let mut words = Vec::new();
    for (name, value) in now {
        let more = value.saturating_sub(then.get(name).copied().unwrap_or(0));
        if more > 0 {
            total += more;
            words.push(format!("{name}={more}"));
        }
    }
    (total > 0).then(|| (total, words.join(" ")))
}

/// What to do about datagrams dropped for these reasons.
fn drop_fixes(reasons: &str) -> String {
    let is_of = |reason: &str, part: &str| reason.split('=').next().is_some_and(|name| name.ends_with(part));
    let fix = |reason| match reason {
        _ if is_of(reason, "kernel_drops") => {
            "kernel_drops: the receive buffers were full. To enlarge them, run `ordain tune apply shared --stage \
             buffers` and raise engine.socket_buffer. Alternatively, give this server more CPU time"
        }
        _ if is_of(reason, "_tag") => {
            "*_dropped_tag: authentication failed because the sender uses the wrong key; give the sender the right one"
        }
        _ if is_of(reason, "peer_dropped_kind") => {
            "peer_dropped_kind: a client is sending to the server-to-server port; point it at this server's client_port"
        }
        _ => {
            "unusable datagrams: the sender runs another release, belongs to another instance, or is not part of \
             Ordain. Find the sender, and fix or stop it"
        }
    };
    let mut fixes: Vec<&str> = reasons.split(' ').map(fix).collect();
    fixes.sort_unstable();
    fixes.dedup();
    fixes.join(". ")
}

/// The log message of a server that hears too few peers.
fn alone_message(id: ServerId, servers: usize, silent: &[u8]) -> String {
    let names: Vec<String> = silent.iter().map(ToString::to_string).collect();
    let (plural, verb) = if silent.len() > 1 { ("s", "are") } else { ("", "is") };
    format!(
        "server {id} orders nothing and refuses all requests: server{plural} {} {verb} unreachable, and {} of \
         {servers} servers are needed for a quorum. Keep this server running. If the other servers are up, repair the \
         network. If they have crashed, start them again, and check their logs for any further steps",
        names.join(", "),
        majority_of(servers)
    )
}

fn clock_message(why: Option<Reason>) -> String {
    let fix = match why {
        Some(Reason::Jumped | Reason::Backwards) => {
            "raise clock.drift_ppm on all servers. If the clock keeps jumping, move this server to another host"
        }
        Some(Reason::Uncertain) => {
            "check the round trip times between the servers (`ordain status --details`), or raise clock.trust_limit"
        }
        _ => "check that the other servers are running, and that UDP traffic from all their ports reaches this server",
    };
    format!(
        "cluster time is not trusted on this server: {}. The order is still correct, but detecting a failed server \
         takes twice as long. To fix this, {fix}",
        why.map_or("the reason is not known", Reason::words)
    )
}

/// The log message for a short retention.
fn retention_message(covers: Span, late_retries: LateRetries, settings: &str) -> String {
    let verb = if late_retries == LateRetries::Refused { "is" } else { "may be" };
    format!(
        "retention is too short: transactions stay in memory for only {} s, but should stay for at least {} s (twice a \
         client's default timeout). A retry of an older transaction {verb} refused with window_exceeded. If such a \
         retry has no retry token, the transaction may instead be ordered twice. Raise {settings} on all servers",
        seconds(covers),
        RETENTION_LEAST.get() / Span::secs(1).get(),
    )
}

/// The principals that send the most requests, according to flow control.
fn shares(metrics: &RoleMetrics) -> Vec<Share> {
    let order = &metrics.order;
    let names = order.share_name.as_chunks::<NAME_WORDS>().0;
    let rows = names.iter().zip(&order.share_under_way).zip(&order.share_part);
    rows.filter_map(|((name, in_flight), part)| {
        Share::of(name.each_ref().map(|word| word.get()), in_flight.get(), part.get())
    })
    .collect()
}

/// The log message for a burst of refusals. `shares` lists the principals that send the most requests.
fn refused_message(all: u64, more: &[(Refusal, u64)], shares: &[Share]) -> String {
    let words: Vec<String> = more.iter().map(|(why, count)| format!("{count} with `{}`", why.name())).collect();
    let most = more.iter().max_by_key(|(_, count)| *count).map(|(why, _)| *why);
    let mut text = format!("refused {all} requests within one second ({}): {}", words.join(", "), most.map_or("", fix));
    if most == Some(Refusal::Overloaded) && !shares.is_empty() {
        let names: Vec<String> = shares.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        text.push_str(". The busiest principals are ");
        text.push_str(&names.join(", "));
    }
    text
}

const fn fix(why: Refusal) -> &'static str {
    match why {
        Refusal::Overloaded => {
            "clients are sending more requests than this server can order; slow them down, or spread them evenly over \
             the servers"
        }
        Refusal::NotMember => {
            "this server has not joined the cluster yet, has fallen far behind, or was excluded for being slow. \
             Clients use the other servers in the meantime"
        }
        Refusal::SessionsFull => {
            "clients are opening too many sessions. Make them reuse their sessions, or raise ledger.sessions_per_key \
             (the limit per principal) or ledger.sessions (the total limit)"
        }
        Refusal::ParticipantsFull => {
            "too many different participant ids are in use. Raise ledger.participants on all servers. If one principal \
             needs nearly all the ids, raise ledger.participants_share"
        }
        Refusal::WrongInstance => {
            "clients still expect an earlier instance of the cluster. Their requests will be refused until the \
             applications accept the new instance"
        }
        Refusal::Version => "clients use an incompatible version; use the client library from this release",
        Refusal::WindowExceeded => {
            "requests were older than the ids in memory, so their clients look them up in the archive. That is \
             harmless unless the clients report errors, as retries of lost transactions do after a restore. To give \
             clients more time to retry, raise ledger.retain_entries or archive.size"
        }
        Refusal::SessionUnknown => {
            "clients used sessions that had expired (ledger.session_ttl); these clients will \
            open new sessions"
        }
        Refusal::TxDiffers => "a client is reusing a transaction id with different participants or a different payload",
        Refusal::Malformed => {
            "a client is sending invalid requests; see the client's log for details. The client may be naming \
             participants that write.allowed forbids"
        }
        _ => "a client is violating the rules of its session; see the client's log for the refused request",
    }
}

#[cfg(test)]
mod tests {
    use ordain_stats::file::Owner;

    use super::*;

    #[test]
    fn lasting_condition_is_logged_once_at_start_and_end() {
        let mut trouble = Lasting::default();
        let grace = Span::secs(5);
        let mut update = |is_there, s: u64| trouble.update(Some(is_there), LocalTime::new(s * 1_000_000_000), grace);
        assert_eq!(update(true, 1), Change::Nothing);
        assert_eq!(update(false, 2), Change::Nothing, "it passed before it was logged");
        assert_eq!([update(true, 10), update(true, 14)], [Change::Nothing, Change::Nothing]);
        assert_eq!([update(true, 15), update(true, 16)], [Change::Begun, Change::Nothing]);
        assert_eq!(update(false, 20), Change::Over(Span::secs(10)));
        assert_eq!(update(false, 21), Change::Nothing);
    }

    /// The peers' first messages take a moment to arrive; only silence after that counts.
    #[test]
    fn servers_that_have_just_begun_are_not_called_silent() {
        let order = Owner::<Order>::in_memory();
        let alarms = Alarms::new(ServerId::from_index(0).unwrap(), 3);
        let at = |ms| LocalTime::new(1 << 40).plus(Span::millis(ms));
        order.heard_ns[1].set(at(900).get());
        assert_eq!(alarms.silent(&order, at(0), at(999)), Vec::<u8>::new());
        order.hears_ns[1].set(at(950).get());
        assert_eq!(alarms.silent(&order, at(0), at(1_000)), [3]);
        assert_eq!(alarms.silent(&order, at(0), at(1_900)), [2, 3]);
    }

    #[test]
    fn every_line_names_who_and_the_fix() {
        let id = ServerId::from_index(0).unwrap();
        let text = alone_message(id, 3, &[2, 3]);
        assert!(text.contains("servers 2, 3 are unreachable") && text.contains("2 of 3 servers are needed"), "{text}");
        let shares = [Share { principal: "billing-7".to_owned(), under_way: 90, part: 12 }];
        let text = refused_message(700, &[(Refusal::Overloaded, 600), (Refusal::Malformed, 100)], &shares);
        assert!(text.contains("600 with `overloaded`, 100 with `malformed`") && text.contains("spread them"), "{text}");
        assert!(text.ends_with("The busiest principals are billing-7 (90 in flight, fair share 12)"), "{text}");
        let text = refused_message(700, &[(Refusal::SessionsFull, 700)], &[]);
        let limits = "ledger.sessions_per_key (the limit per principal) or ledger.sessions (the total limit)";
        assert!(text.contains(limits), "{text}");
        let text = refused_message(700, &[(Refusal::Malformed, 700)], &[]);
        assert!(text.contains("write.allowed") && !text.contains("rules of its session"), "{text}");
        assert_eq!(seconds(Span::millis(12_345)), "12.3");
    }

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
    fn every_reason_has_its_fix_once() {
        let text = drop_fixes("client_dropped_tag=5 kernel_drops=40 peer_dropped_tag=2");
        assert!(text.contains("tune apply") && text.matches("right one").count() == 1, "{text}");
        assert!(!text.contains("another release"), "{text}");
        assert!(drop_fixes("peer_dropped_magic=9").starts_with("unusable datagrams: "));
        let text = drop_fixes("peer_dropped_kind=9");
        assert!(text.contains("client_port") && !text.contains("another release"), "{text}");
    }
}
