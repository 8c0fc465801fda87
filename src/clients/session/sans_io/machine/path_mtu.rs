//! Feeds the evidence of attempts and answers into the datagram size of each path.

use ordain_types::{LocalTime, ServerId};
use ordain_wire::PAYLOAD_MIN;

use super::Machine;
use crate::sans_io::in_flight::InFlight;
use crate::sans_io::path_mtu::{BACKOFF_MAX, PathMtu, TO_SMALLEST};

impl Machine {
    /// Records the longest datagram that the kernel sends to a server without fragments.
    pub fn path_carries(&mut self, server: ServerId, bytes: usize, now: LocalTime) {
        let ceiling = (bytes < self.config.payload_max).then(|| (bytes.max(PAYLOAD_MIN), now.plus(BACKOFF_MAX)));
        let PathMtu { outbound, inbound, .. } = &mut self.mtu[server.index()];
        outbound.ceiling = ceiling;
        inbound.ceiling = ceiling;
    }

    /// Whether to send the next datagram to this server without coalescing. A path that loses long datagrams also loses
    /// coalesced ones.
    #[must_use]
    pub fn sends_alone(&self, server: ServerId) -> bool {
        let PathMtu { outbound, inbound, .. } = &self.mtu[server.index()];
        outbound.level + inbound.level > 0 || self.next_is_retry(server)
    }

    /// The longest datagram for the next attempt of a request at this server.
    pub(super) fn size_limit(&self, server: ServerId, flight: &InFlight) -> usize {
        self.mtu[server.index()].outbound.below(self.config.payload_max, flight.size_steps())
    }

    /// Records an answer or a refusal that shows that the short data of a request got through.
    #[inline]
    pub(super) fn on_data_arrived(&mut self, now: LocalTime, slot: u32) {
        let flight = self.pool.get(slot);
        if flight.data_len > 0 && !flight.has_long_data() {
            for server in flight.tried {
                self.mtu[server.index()].on_data_arrived(flight, now);
            }
        }
    }

    /// Records an answer. If the request was sent only once, datagrams of its length get through.
    #[inline]
    pub(super) fn confirm_size(&mut self, now: LocalTime, server: ServerId, slot: u32) {
        self.on_data_arrived(now, slot);
        let flight = self.pool.get(slot);
        if flight.attempts == 1 && flight.asked == server {
            // `resent` is the time of the latest attempt, which here is the only one.
            self.health[server.index()].note_answer(flight.resent);
            let mtu = &mut self.mtu[server.index()];
            mtu.unanswered_since = None;
            mtu.outbound.on_delivered(flight.datagram_len.into(), self.config.payload_max);
        }
    }

    /// A retry is urgent if it may be the last. Half of the time is kept in hand, as the budget can delay the next.
    /// A free retry is as urgent, since all others wait for its reply. So is one after a loss on a path in doubt.
    pub(super) fn note_urgency(&mut self, slot: u32, server: ServerId, now: LocalTime) {
        let next_retry = now.plus(self.attempt_timeout(server, 1));
        let flight = self.pool.get_mut(slot);
        let do_others_wait = self.budget.is_free_for(slot);
        let may_be_last = next_retry.since(flight.submitted).get() >= self.config.timeout.get() / 2;
        let may_be_too_long = self.mtu[flight.asked.index()].calls_for_smallest(flight);
        flight.is_urgent = do_others_wait || may_be_last || may_be_too_long;
    }

    /// Records a retry because a live server did not answer: the datagram may have been too long in either direction.
    pub(super) fn suspect_size(&mut self, slot: u32, now: LocalTime) {
        let flight = self.pool.get(slot);
        if flight.has_long_data() {
            return;
        }
        let health = &self.health[flight.asked.index()];
        let mtu = &mut self.mtu[flight.asked.index()];
        // Only a sender that keeps its order sets `was_held`. It wastes all that it sends behind a loss, so a second
        // loss is evidence enough, even at an avoided server.
        let was_resent_in_order = flight.was_held && flight.attempts > 1;
        if was_resent_in_order && mtu.is_lost(health, flight.resent, now) {
            mtu.outbound.step_down(TO_SMALLEST, now);
            mtu.inbound.step_down(TO_SMALLEST, now);
        }
        // The usual rule follows, which counts no miss once the sizes are the smallest. An avoided server may simply be
        // down. `is_lost` can start a timer, so each rule calls it only if its other conditions hold.
        if health.avoid || !mtu.is_lost(health, flight.resent, now) {
            return;
        }
        self.count_missed_datagram(slot, now);
    }

    /// Counts a miss for the request in `slot`. A sender that keeps its order retries only its oldest request, so the
    /// later requests of the same datagram are counted here too: only they show the datagram's full size.
    #[inline(always)]
    fn count_missed_datagram(&mut self, slot: u32, now: LocalTime) {
        let flight = self.pool.get(slot);
        let mtu = &mut self.mtu[flight.asked.index()];
        let mut next = Some(slot);
        let mut previous_len = 0;
        while let Some(slot) = next {
            let lost = self.pool.get(slot);
            // The requests of one datagram have one send time. `datagram_len` is the datagram's length up to the end of
            // each request, so a smaller value belongs to the next datagram.
            let is_same_datagram = lost.resent == flight.resent && lost.datagram_len >= previous_len;
            if !is_same_datagram {
                break;
            }
            mtu.outbound.missed(lost.datagram_len.into(), now);
            // The answer may have been lost instead, and its length is unknown.
            mtu.inbound.missed(usize::MAX, now);
            previous_len = lost.datagram_len;
            next = if self.order.is_on { self.pool.ages.after(slot) } else { None };
        }
    }
}
