//! Lets most rounds of a quiet cluster leave out the chores: membership, settings, D, and discarding frames.
//!
//! **Why.** A server that has just woken runs with cold caches, so merely asking whether a chore is due delays the client.
//! A quiet cluster (R-QUIET) is whole and suspects nobody, so the answer is nearly always no.
//! **Invariants**: a chore's timer is never late. A chore that nothing announced waits for the next heartbeat at most,
//! which is no different from a slow server.
//! **Limits**: the chores are done at least every half beat in which there is a round, and every [`ENTRIES_MAX`] entries.
use super::{LocalTime, Span};

const ENTRIES_MAX: u64 = 32;

/// When the chores must be done again.
#[derive(Debug, Default)]
pub(super) struct Chores {
    /// Their earliest timer.
    due: LocalTime,
    /// They may be left out before this time, and before this many entries are delivered.
    until: (LocalTime, u64),
    were_done: bool,
}

impl Chores {
    /// Records that they were done in this round, with `delivered` entries so far, and are next `due` then.
    pub(super) fn done(&mut self, now: LocalTime, beat: Span, delivered: u64, due: LocalTime) {
        let until = (due.min(now.plus(Span::new(beat.get() / 2))), delivered + ENTRIES_MAX);
        *self = Self { due, until, were_done: true };
    }

    /// Something other than frames and headers has come.
    pub(super) fn call(&mut self) {
        self.until = Default::default();
    }

    pub(super) fn can_wait(&self, now: LocalTime, delivered: u64) -> bool {
        now < self.until.0 && delivered < self.until.1
    }

    pub(super) fn due(&self) -> LocalTime {
        self.due
    }

    /// Whether they were done since the last call.
    pub(super) fn take_done(&mut self) -> bool {
        core::mem::take(&mut self.were_done)
    }
}
