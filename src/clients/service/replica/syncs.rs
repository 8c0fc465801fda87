//! Lets a commit skip its wait for the disk while the order itself survives a power cut (R-LAZY-COMMIT).
//!
//! A store that loses such a commit applies its calls again, with the same decisions.
//! **Invariant**: the cursors never pass the last commit that is synced.
//! **Limits**: a sync is due after [`SYNC_AFTER`], or once the cursors are keeping [`UNSYNCED_BYTES_MAX`] for its sake.
use ordain_types::{LocalTime, ParticipantSeq, Span, mutate};

use super::ServiceReplica;
use crate::store::{Commit, Store, StoreError};

const SYNC_AFTER: Span = Span::millis(20);
/// A quarter of the smallest quota. A larger batch gains little from skipping its sync.
const UNSYNCED_BYTES_MAX: usize = 4 << 10;
/// About what a transaction takes in a backlog besides its data.
const OVERHEAD: usize = 100;

/// How far a replica's two cursors may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finished {
    /// The last call that no restart would apply again.
    pub calls: ParticipantSeq,
    /// The last message of the vote sequence that no restart would need.
    pub messages: ParticipantSeq,
}

#[derive(Clone, Copy, Debug)]
struct Unsynced {
    since: LocalTime,
    /// As it was before the first commit without a sync.
    finished: Finished,
}

#[derive(Debug, Default)]
pub(super) struct Syncs {
    is_order_durable: bool,
    unsynced: Option<Unsynced>,
    /// The size of the calls that were committed and the messages that were read since the last sync.
    bytes: usize,
}

impl Syncs {
    pub(super) const fn count_transaction(&mut self, data: &[u8]) {
        self.bytes = self.bytes.saturating_add(OVERHEAD + data.len());
    }

    pub(super) const fn is_pending(&self) -> bool {
        self.unsynced.is_some()
    }

    pub(super) fn is_due(&self, now: LocalTime) -> bool {
        self.unsynced.is_some_and(|unsynced| now.since(unsynced.since) >= SYNC_AFTER)
    }

    const fn on_synced(&mut self) {
        self.unsynced = None;
        self.bytes = 0;
    }
}

impl ServiceReplica {
    /// Tells it whether the servers would still have its calls and their decisions after a power cut.
    pub const fn set_order_durable(&mut self, is_durable: bool) {
        self.syncs.is_order_durable = is_durable;
    }

    /// How far its cursors may move.
    #[must_use]
    pub fn finished(&self) -> Finished {
        let committed = Finished { calls: self.bookmark.position().seq, messages: self.position.read };
        mutate!(SyncBeforeCursors => return committed);
        self.syncs.unsynced.map_or(committed, |unsynced| unsynced.finished)
    }

    /// Commits the store's batch, with a sync only if one is needed.
    pub(super) fn commit_store(
        &mut self,
        commit: &Commit<'_>,
        now: LocalTime,
        store: &mut dyn Store,
    ) -> Result<(), StoreError> {
        let is_order_durable = self.syncs.is_order_durable;
        mutate!(SyncWithoutJournals => let is_order_durable = true);
        // After a start, the cursor must follow each commit, to show the operator a call that kills the process.
        let may_skip_sync = is_order_durable
            && !self.is_ramping_up()
            && !self.syncs.is_due(now)
            && self.syncs.bytes < UNSYNCED_BYTES_MAX;
        if let Some(lazy) = store.lazy_commits().filter(|_| may_skip_sync) {
            lazy.commit_without_sync(commit)?;
            let finished = self.finished();
            self.syncs.unsynced.get_or_insert(Unsynced { since: now, finished });
        } else {
            store.commit(commit)?;
            self.syncs.on_synced();
        }
        Ok(())
    }

    /// Between two batches: makes all commits durable.
    pub(super) fn sync(&mut self, store: &mut dyn Store) -> Result<(), StoreError> {
        if self.syncs.is_pending() {
            store.lazy_commits().ok_or("`Store::lazy_commits` has changed its answer")?.sync()?;
            self.syncs.on_synced();
        }
        Ok(())
    }
}
