//! R-KEEP-UP: tells flow control how far this server is behind, and what lags its peers have stated.
use ordain_flow::Work;
use ordain_types::{LocalTime, OrderNo, ServerSet, Span};

use crate::interface::io::Now;
use crate::journal::Health;
use crate::log::stream::Stream;
use crate::replica::Replica;

/// A stream that has not grown for this long and a round trip is cut off. Slower senders would not help it.
const REPAIR_STALLED_AFTER: Span = Span::millis(250);
/// A peer that is fewer transactions behind than this is not short of capacity, however late it is.
const BEHIND_MIN: u64 = 256;

impl<W: Copy> Replica<W> {
    /// Runs at the end of each turn.
    #[inline]
    pub(crate) fn poll_flow_control(&mut self, now: Now) {
        if self.flow.is_due(now.local) {
            self.update_flow_control(now.local);
        }
    }

    #[inline(never)]
    fn update_flow_control(&mut self, now: LocalTime) {
        let heard = self.quorum.peers() - self.state.failure_detector.silent();
        // Otherwise the operator has chosen to let a weak server fall behind.
        if self.slow_servers.keeps_vote() {
            self.measure_peers(heard - self.state.failure_detector.suspects() - self.state.peers.left);
            self.measure_repair(now);
            self.measure_journal();
        }
        // The order does not wait for a server that is silent or set aside, so its lag does not count.
        let live = heard - self.aside();
        let lags = live.into_iter().map(|peer| (peer.byte(), self.state.peers[peer.index()].status.lag));
        let bound = self.bound();
        self.flow.turn(now, bound, lags);
    }

    /// Tells flow control how far the slowest of these peers is behind. Only the others can see that in time: the peer
    /// itself learns of its backlog when it has worked through it.
    fn measure_peers(&mut self, peers: ServerSet) {
        // A server that is set aside may be far away, so for it only the room in the ring counts.
        let near = (peers & self.writers()) - self.aside();
        let slowest = near.into_iter().map(|peer| self.state.peers[peer.index()].status.ordered).min();
        let behind = slowest.and_then(|ordered| self.time_ordered_after(ordered));
        self.flow.set_slowest_peer_behind(behind.unwrap_or_default());

        let own = self.streams.own_row().zip(self.state.acks.as_ref()).filter(|_| !peers.is_empty());
        let lacked = own.map(|(row, acks)| self.streams[row].percent_delivered_after(acks.held_by_all(row, peers)));
        // A peer that lacks so much also loses datagrams, and repairs slowly. So the brake comes at a quarter.
        self.flow.set_backlog(Work::Replication, 2 * lacked.unwrap_or(0));
    }

    /// The time that the order spans after this number, unless that is only a few transactions, or no longer known.
    fn time_ordered_after(&self, number: OrderNo) -> Option<Span> {
        let is_far = self.ledger.last_order().get().saturating_sub(number.get()) >= BEHIND_MIN;
        let next = self.ledger.record(OrderNo::new(number.get().saturating_add(1))).filter(|_| is_far)?;
        Some(self.ledger.time().since(next.ts()))
    }

    fn measure_journal(&mut self) {
        // A disk that has stalled or failed has cost this server its vote already, and waiting would not bring it back.
        let has_disk = self.journal.health() == Health::Synced;
        let unjournaled = self.streams.live().iter().map(Stream::percent_unjournaled).max();
        self.flow.set_backlog(Work::Journal, unjournaled.filter(|_| has_disk).unwrap_or(0));
    }

    /// Tells flow control how many frames this server is missing, and how long entries have waited for them.
    fn measure_repair(&mut self, now: LocalTime) {
        let allowed = Span::new(REPAIR_STALLED_AFTER.get() + self.delays.round_trip().get());
        let is_being_repaired =
            |stream: &&Stream| !stream.is_complete() && stream.grew_at().is_some_and(|at| now.since(at) < allowed);
        let missing = self.streams.live().iter().filter(is_being_repaired).map(Stream::percent_missing).max();
        self.flow.set_backlog(Work::Repair, missing.unwrap_or(0));

        // The lag is the age of delivered entries, but nothing is delivered behind a gap. Without this sample, a server
        // would state no lag just when it is furthest behind, and its peers would speed up.
        if missing.is_some()
            && !self.delayed_acks.is_on()
            && let Some(waits_since) = self.streams.live().iter().filter_map(Stream::head_accepted).min()
        {
            self.flow.on_delivered(now, now.since(waits_since), 1);
        }
    }
}
