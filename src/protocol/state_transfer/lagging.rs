//! A server that has state, but is too far behind for pulls: when it tries a snapshot, and from which source.
//!
//! **Why it stays who it is.** Only death takes a vote away. A server that forgot its acknowledgements would count as
//! crashed, so a pause and one real crash would end the order. It therefore keeps its incarnation, promised ballot,
//! accepted value and frames, and goes on voting with its old ledger while the new one arrives.
use ordain_types::{Epoch, LocalTime, ServerId, ServerSet, Span};

use crate::replica::events::SnapshotReason;

/// The shortest delay before a request for a snapshot is repeated.
pub(super) const RETRY_MIN: Span = Span::millis(5);

/// Why a snapshot was requested, and where the server stood then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lag {
    pub(crate) why: SnapshotReason,
    pub(crate) epoch: Epoch,
    pub(crate) delivered: u64,
}

/// What a server remembers between attempts to catch up.
#[derive(Debug, Default)]
pub(crate) struct Lagging {
    /// The sources that have failed, or were no further than this server.
    failed: ServerSet,
    retry_at: LocalTime,
    /// While a change waits for capacity here: the entries delivered, and since when.
    stalled: Option<(u64, LocalTime)>,
}

impl Lagging {
    /// Prefers other sources from now on.
    pub(crate) fn on_source_failed(&mut self, now: LocalTime, source: ServerId) {
        self.failed.insert(source);
        self.retry_at = now.plus(RETRY_MIN);
    }

    /// The first candidate that has not failed, unless it is too early to retry. Once all have, each is tried again.
    pub(crate) fn pick_source(&mut self, now: LocalTime, candidates: ServerSet) -> Option<ServerId> {
        if now < self.retry_at {
            return None;
        }
        if self.failed.contains_all(candidates) {
            self.failed -= candidates;
        }
        (candidates - self.failed).into_iter().next()
    }

    /// A change may need capacity that only delivery can free, while delivery waits for that change. Returns when a
    /// peer that has delivered more has to help: after `timeout` without progress, and again after each further one.
    pub(crate) fn poll_stall(&mut self, now: LocalTime, is_full: bool, delivered: u64, timeout: Span) -> LocalTime {
        self.stalled.take_if(|(then, _)| !is_full || *then != delivered);
        if !is_full {
            return LocalTime::NEVER;
        }
        let (_, since) = self.stalled.get_or_insert((delivered, now));
        if now >= since.plus(timeout) {
            *since = now;
            return now;
        }
        since.plus(timeout)
    }
}
