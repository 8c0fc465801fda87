//! R-KEEP-UP: tells flow control how far this server is behind, and what lags its peers have stated.
use ordain_flow::Work;
use ordain_types::{LocalTime, ServerSet, Span};

use crate::interface::io::Now;
use crate::journal::Health;
use crate::log::stream::Stream;
use crate::replica::Replica;

/// A stream that has not grown for this long and a round trip is cut off. Slower senders would not help it.
const REPAIR_STALLED_AFTER: Span = Span::millis(250);
/// A peer that lacks fewer bytes than this is not short of capacity, however late it is.
const BEHIND_BYTES_MIN: usize = 64 << 10;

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
        self.measure_repair(now);
        // A disk that has stalled or failed has cost this server its vote already, and waiting would not bring it back.
        let has_disk = self.journal.health() == Health::Synced;
        let unjournaled = self.streams.live().iter().map(Stream::percent_unjournaled).max();
        self.flow.set_backlog(Work::Journal, unjournaled.filter(|_| has_disk).unwrap_or(0));

        // The order does not wait for a server that is silent or set aside, so its lag does not count.
        let live = self.quorum.peers() - self.state.failure_detector.silent() - self.aside();
        let behind = self.slowest_behind(live - self.state.failure_detector.suspects() - self.state.peers.left);
        self.flow.set_slowest_peer_behind(behind.unwrap_or_default());
        let lags = live.into_iter().map(|peer| (peer.byte(), self.state.peers[peer.index()].status.lag));
        let bound = self.bound();
        self.flow.turn(now, bound, lags);
    }

    /// How far the slowest of these peers trails the order in this server's stream. Only the writer can see this in
    /// time: the peer itself learns of its backlog when it has read to the end of it.
    fn slowest_behind(&self, peers: ServerSet) -> Option<Span> {
        let row = self.streams.own_row().filter(|_| !peers.is_empty())?;
        self.streams[row].delivered_beyond(self.state.acks.as_ref()?.held_by_all(row, peers), BEHIND_BYTES_MIN)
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
