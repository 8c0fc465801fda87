//! A server that has state, but is too far behind for pulls: when it tries a snapshot, and from which source.
//!
//! **Why it stays who it is.** Only death takes a vote away. A server that forgot its acknowledgements would count as
//! crashed, so a pause and one real crash would end the order. It therefore keeps its incarnation, promised ballot,
//! accepted value and frames, and goes on voting with its old ledger while the new one arrives.
use ordain_types::{Epoch, LocalTime, ROWS_MAX, ServerId, ServerSet, Span};

use crate::interface::events::SnapshotReason;

/// The shortest delay before a request for a snapshot is repeated.
pub(super) const RETRY_MIN: Span = Span::millis(5);

/// Why a snapshot was requested, and where the server stood then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lag {
    pub(crate) why: SnapshotReason,
    pub(crate) epoch: Epoch,
    pub(crate) delivered: u64,
}

/// R-ROOM: a change has needed room that only delivery can free. It lasts until this server moves on, whatever becomes
/// of the ballot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stall {
    /// The epoch, and the entries delivered.
    pub(crate) position: (Epoch, u64),
    pub(crate) since: LocalTime,
    /// By row: who sent the frame that did not fit. Each has delivered more, or has a larger ring.
    pub(crate) senders: [ServerSet; ROWS_MAX],
}

/// What a server remembers between attempts to catch up.
#[derive(Debug, Default)]
pub(crate) struct Lagging {
    /// The sources that have failed, or were no further than this server.
    failed: ServerSet,
    retry_at: LocalTime,
    pub(crate) stall: Option<Stall>,
}

impl Lagging {
    /// Prefers other sources from now on.
    pub(crate) fn on_source_failed(&mut self, now: LocalTime, source: ServerId) {
        self.failed.insert(source);
        self.retry_at = now.plus(RETRY_MIN);
    }

    /// The candidates that have not failed, unless it is too early to retry. Once all have, each is tried again.
    pub(crate) fn untried(&mut self, now: LocalTime, candidates: ServerSet) -> ServerSet {
        if now < self.retry_at {
            return ServerSet::default();
        }
        if self.failed.contains_all(candidates) {
            self.failed -= candidates;
        }
        candidates - self.failed
    }

    /// Begins a stall at this position, or returns the one that has begun there.
    pub(crate) fn stall_at(&mut self, now: LocalTime, position: (Epoch, u64)) -> &mut Stall {
        self.stall.take_if(|stall| stall.position != position);
        self.stall.get_or_insert(Stall { position, since: now, senders: Default::default() })
    }
}
