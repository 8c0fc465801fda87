//! Keeps most rounds of a quiet cluster *brief*: they only send and deliver.
//!
//! The *chores* are all else: membership, settings, D, suspicion, repair, and discarding frames.
//! **Why.** A server that has just woken runs with cold caches, so merely asking whether a chore is due delays the client.
//! A quiet cluster (R-QUIET) is whole and suspects nobody, so the answer is nearly always no.
//! **Invariants**: no timer is late, because a round that begins at or after the time that the core asked for is never
//! brief. A chore that nothing announced may wait, which is no different from a slow server.
//! **Limits**: a round is not brief if the chores are [`BEATS_MAX`] beats or [`ENTRIES_MAX`] entries old.
//!
//! **Budget**: 100 instructions an entry for all that is not on an entry's way (`bench/budget.rs`).
use super::{Now, Replica};
use crate::types::{LocalTime, Span};

const BEATS_MAX: u64 = 3;
const ENTRIES_MAX: u64 = 64;

/// When the chores must be done again.
#[derive(Debug, Default)]
pub(crate) struct Chores {
    /// Their earliest timer, except those of waiting frames.
    due: LocalTime,
    /// They may be left out before this time, and before this many entries are delivered.
    until: (LocalTime, u64),
    /// When the core asked to be called again.
    wake: LocalTime,
    /// Nothing is due for a frame of this server until it has waited this long.
    patience: Span,
    were_done: bool,
}

impl Chores {
    /// Something other than frames and headers has come, or a timeout has become shorter.
    pub(crate) fn invalidate(&mut self) {
        self.until = Default::default();
    }

    pub(crate) fn due(&self) -> LocalTime {
        self.due
    }

    /// Whether they were done since the last call.
    pub(crate) fn take_done(&mut self) -> bool {
        core::mem::take(&mut self.were_done)
    }

    pub(crate) fn expect(&mut self, wake: LocalTime) {
        self.wake = wake;
    }
}

impl<W: Copy> Replica<W> {
    /// Records that the chores were done in this round, and are next `due` then.
    pub(crate) fn note_chores(&mut self, now: Now, due: LocalTime) {
        self.fast_turn = Chores { due, were_done: true, ..Chores::default() };
        // The chores themselves may have raised a suspicion.
        if self.delayed_acks.is_on() && self.may_be_quiet() {
            // Until eta is measured, it changes with every datagram. After that, whatever lowers it or D calls the chores.
            let is_measured = |peer| self.settings.delays.eta.or(self.ack_delay_p99(peer)).is_some();
            let eta = |peer| if is_measured(peer) { self.eta_of(peer) } else { Span::default() };
            let eta = self.others().map(eta).min().unwrap_or_default();
            let latest = now.local.plus(Span::new(self.settings.beat.get() * BEATS_MAX));
            self.fast_turn.patience = eta.min(self.late_after(eta));
            self.fast_turn.until = (latest, self.counters.completions + ENTRIES_MAX);
        }
    }

    /// Whether this round may be brief.
    pub(crate) fn chores_can_wait(&mut self, now: Now) -> bool {
        let Chores { until, wake, .. } = self.fast_turn;
        now.local < until.0.min(wake)
            && self.counters.completions < until.1
            && !self.streams.has_backlog()
            && self.stays_quiet(now)
    }

    /// Before this time, no frame must be pulled or sent again, and no entry is late.
    pub(crate) fn repair_rests_until(&self) -> LocalTime {
        let (patience, mut first) = (self.fast_turn.patience, LocalTime::NEVER);
        for (row, stream) in self.streams.live().iter().enumerate() {
            let since = if Some(row) == self.streams.own_row() {
                let everywhere = self.state.acks.as_ref().map(|acks| acks.everywhere(row)).unwrap_or_default();
                let oldest = everywhere.next().min(stream.head_frame()).max(stream.store.first());
                stream.store.held(oldest).map(|held| held.accepted)
            } else {
                stream.head_accepted().map(|accepted| accepted.plus(self.settings.beat))
            };
            first = first.min(since.map_or(LocalTime::NEVER, |since| since.plus(patience)));
            first = first.min(stream.pull_due().unwrap_or(LocalTime::NEVER));
        }
        debug_assert!(first <= self.quiet_until(), "a brief round must not sleep past a late entry");
        first
    }
}
