//! Watches what can make requests slow, apart from the clients: the peers and their links, the disk and the clock.
//!
//! Counters are read at the end of an interval. Gauges are read at every poll, so that a brief state is not missed.
use ordain_hist::activity::{Activity, Clock, Peer};
use ordain_stats::metrics::Order;
use ordain_stats::recent::Recent;
use ordain_types::{LocalTime, ServerId, ServerSet, Span, Timestamp};

use super::{Clocks, increase, mean_us};
use crate::reporting::metrics_view::RoleMetrics;

/// A poll that comes this much after the last one shows that the whole process was paused.
const POLL_LATE: Span = Span::millis(150);
/// After such a pause, the roles get so many polls to record it. A host that is starved for long gets no more.
const SETTLING_POLLS: u32 = 2;
/// Heartbeats come more often, so a shorter silence is not worth the bytes.
const SILENCE_MIN: Span = Span::millis(200);
/// Clocks that differ by less are right, as far as a log's reader is concerned.
const OFFSET_MIN: Span = Span::secs(1);
/// The value of the gauge `journal_state` for a journal that has failed.
const JOURNAL_FAILED: u64 = 4;

#[derive(Debug, Default)]
struct PeerWatch {
    id: ServerId,
    delays: Recent,
    sent: u64,
    received: u64,
    late_ns: u64,
    longest_silence: Span,
    was_excluded: bool,
}

#[derive(Debug, Default)]
pub(super) struct Conditions {
    peers: Vec<PeerWatch>,
    polled_at: LocalTime,
    /// The polls since the last one that was on time, or was taken to be.
    unsettled_polls: u32,
    /// Silence counts from this time on: the start of the interval, or the end of a pause in which nobody was heard.
    listens_since: LocalTime,
    turns: u64,
    syncs: Recent,
    polls: u64,
    unsynced_ns_sum: u64,
    has_disk_failed: bool,
    kernel_drops: u64,
    clock: Clock,
    has_trusted_clock: bool,
    wall_steps: u64,
    /// What this host's wall clock lacks of the majority's, in nanoseconds.
    wall_correction: i64,
}

impl Conditions {
    pub(super) fn new(me: ServerId, servers: usize, now: LocalTime) -> Self {
        let peers = ServerSet::all(servers).without(me).into_iter().map(|id| PeerWatch { id, ..PeerWatch::default() });
        Self { peers: peers.collect(), polled_at: now, listens_since: now, ..Self::default() }
    }

    /// Reads the gauges. Returns false just after a pause, which the roles may not have recorded yet.
    pub(super) fn poll(&mut self, order: &Order, now: Clocks) -> bool {
        let is_late = now.local.since(self.polled_at) >= POLL_LATE;
        self.polled_at = now.local;
        let has_turned = increase(&mut self.turns, order.turns.get()) > 0;
        if is_late {
            self.listens_since = now.local;
        } else if has_turned {
            self.watch_peers(order, now.local);
            self.watch_clock(order, now.wall);
        }
        self.polls += 1;
        self.unsynced_ns_sum = self.unsynced_ns_sum.saturating_add(order.journal_unsynced_ns.get());
        self.has_disk_failed |= order.journal_state.get() == JOURNAL_FAILED;

        let must_wait = is_late && self.unsettled_polls < SETTLING_POLLS;
        self.unsettled_polls = if must_wait { self.unsettled_polls + 1 } else { 0 };
        !must_wait
    }

    fn watch_peers(&mut self, order: &Order, now: LocalTime) {
        for peer in &mut self.peers {
            let heard = LocalTime::new(order.heard_ns[peer.id.index()].get());
            peer.longest_silence = peer.longest_silence.max(now.since(heard.max(self.listens_since)));
            peer.was_excluded |= order.set_aside[peer.id.index()].get() != 0;
        }
    }

    fn watch_clock(&mut self, order: &Order, wall: Timestamp) {
        let is_trusted = order.clock_distrust.get() == 0 && order.clock_known.get() == 1;
        // No server trusts its clock at its start.
        self.clock.untrusted |= self.has_trusted_clock && !is_trusted;
        self.has_trusted_clock |= is_trusted;
        let cluster_ns = order.clock_cluster_ns.get();
        if cluster_ns == 0 {
            return;
        }
        let notable = |ns: i64| if ns.unsigned_abs() >= OFFSET_MIN.get() { ns } else { 0 };
        let majority_ahead = order.clock_majority_offset_ns.get().cast_signed();
        let own_ahead = order.clock_offset_ns.get().cast_signed();
        self.clock.ahead_ms = notable(own_ahead.saturating_sub(majority_ahead)) / 1_000_000;
        let majority_wall = cluster_ns.cast_signed().saturating_add(majority_ahead);
        self.wall_correction = notable(majority_wall.saturating_sub(wall.get().cast_signed()));
    }

    /// The time of day by the majority's clocks, so that the log of a host with a wrong clock lines up with the others.
    pub(super) const fn true_wall(&self, wall: Timestamp) -> Timestamp {
        Timestamp::new(wall.get().saturating_add_signed(self.wall_correction))
    }

    /// Writes what the interval has seen into `activity`, and begins the next.
    pub(super) fn end(&mut self, metrics: &RoleMetrics, kernel_drops: u64, activity: &mut Activity) {
        let order = &metrics.order;
        activity.peers = self.peers.iter_mut().map(|peer| peer.end(metrics, activity.samples)).collect();
        self.listens_since = self.polled_at;
        activity.kernel_drops = increase(&mut self.kernel_drops, kernel_drops);

        // A disk that hangs completes no sync, so only the age of what waits for it tells.
        self.syncs.look([&order.journal_sync_ns].into_iter());
        activity.sync_us = mean_us(&self.syncs).max(self.unsynced_ns_sum / self.polls.max(1) / 1_000);
        activity.disk_failed = std::mem::take(&mut self.has_disk_failed);
        self.unsynced_ns_sum = 0;
        self.polls = 0;

        self.clock.steps = increase(&mut self.wall_steps, order.clock_wall_set.get());
        activity.clock = std::mem::take(&mut self.clock);
    }
}

impl PeerWatch {
    fn end(&mut self, metrics: &RoleMetrics, samples: u64) -> Peer {
        let order = &metrics.order;
        let index = self.id.index();
        let [median, ..] = self.delays.look([&order.delay_ns[index]].into_iter());
        // One-way delays are measured only while both servers trust their clocks.
        let delay_ns = if self.delays.count() > 0 { median } else { order.round_trip_ns[index].get() / 2 };
        let late_ns = increase(&mut self.late_ns, metrics.of_ingresses(|ingress| ingress.late_peer_ns[index].get()));
        let silence = std::mem::take(&mut self.longest_silence);
        Peer {
            id: self.id.id(),
            delay_us: delay_ns / 1_000,
            late_us: late_ns / samples.max(1) / 1_000,
            sent: increase(&mut self.sent, order.peer_broadcasts.get() + order.peer_unicasts[index].get()),
            got: increase(&mut self.received, order.peer_received[index].get()),
            silent_ms: if silence >= SILENCE_MIN { silence.get() / 1_000_000 } else { 0 },
            excluded: std::mem::take(&mut self.was_excluded),
        }
    }
}
