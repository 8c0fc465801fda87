//! Connects fast turns to the replica.
use ordain_types::{LocalTime, Span};

use crate::interface::io::Now;
use crate::replica::Replica;

impl<W: Copy> Replica<W> {
    /// Ends the polls of a full turn, whose earliest timer is `due`.
    pub(crate) fn plan_fast_turns(&mut self, now: Now, due: LocalTime) {
        self.fast_turn.note_full_turn(due);
        // This very turn may have raised a suspicion.
        if self.delayed_acks.is_on() && self.may_delay_acks() {
            // Until the retransmission timeout is measured, it changes with every datagram. After that, whatever lowers
            // it or D forces a full turn.
            let is_measured = |peer| self.settings.delays.eta.or(self.delays.ack_delay_p99(peer)).is_some();
            let eta_of = |peer| if is_measured(peer) { self.eta_of(peer) } else { Span::default() };
            let shortest_eta = self.quorum.peers().into_iter().map(eta_of).min().unwrap_or_default();
            let timeout = shortest_eta.min(self.late_after(shortest_eta));
            self.fast_turn.allow(now.local, self.settings.beat, self.counters.completions, timeout);
        }
    }

    /// Whether this turn may be fast: only requests, frames and headers have come, no timer is due, and acknowledgements
    /// are still delayed.
    pub(crate) fn is_fast_turn(&mut self, now: Now) -> bool {
        if !self.fast_turn.is_allowed(now.local, self.counters.completions) || self.streams.has_backlog() {
            return false;
        }
        self.delayed_acks.note_load(now.local, self.counters.completions);
        let is_fast = self.delayed_acks.all_consent(now.local, self.quorum.peers()) && self.is_staying();
        debug_assert!(!is_fast || (self.delayed_acks.is_on() && self.may_delay_acks()));
        is_fast
    }

    /// A fast turn skips repair before this time.
    pub(crate) fn repair_due(&self) -> LocalTime {
        let due = self.fast_turn.repair_due(&self.streams, self.state.acks.as_ref(), self.settings.beat);
        debug_assert!(due <= self.delayed_acks_due(), "a fast turn must not sleep past a late entry");
        due
    }
}
