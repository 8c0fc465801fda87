//! Connects the replica to the journal's thread, and defines the state in which both start and end.
//!
//! **Invariants**: a turn neither waits, locks nor allocates for the journal; without a thread it costs a few branches.
//! **Not here**: appending (`outbox`), reading it (`startup::recovery`), the clean stop (`journal_watch`).
use ordain_journal::thread::Link;
use ordain_journal::{Mark, Progress};
use ordain_protocol::replica::Replica;
use ordain_protocol::replica::recovery::Recovered;
use ordain_types::{LocalTime, Span};

use super::spare_ledger::LedgerBuilder;
use super::{Out, Waiter};
use crate::host::lineage_file::LineageFile;

/// After so long without a delivery, the position of the last one is worth a sync of its own.
const IDLE: Span = Span::millis(100);

/// How far the journal's thread has got.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct SyncState {
    synced_bytes: u64,
    has_failed: bool,
}

impl SyncState {
    #[inline]
    fn of(link: &Link) -> Self {
        Self { synced_bytes: link.synced(), has_failed: link.has_failed() }
    }
}

/// A replica with all that its journal held, before its first turn.
pub(crate) struct Started {
    pub(crate) replica: Replica<Waiter>,
    pub(crate) recovered: Option<Recovered>,
    /// There is none if the journal is off and held nothing.
    pub(crate) link: Option<Link>,
    /// A single server needs none.
    pub(crate) builder: Option<LedgerBuilder>,
    pub(crate) is_in_memory: bool,
    /// The journal as it was read.
    pub(crate) read: Mark,
    pub(crate) lineage: LineageFile,
    pub(crate) progress: Progress,
}

/// What is left of the role after its last turn.
pub(crate) struct LastState {
    pub(crate) replica: Replica<Waiter>,
    pub(crate) link: Option<Link>,
}

/// Follows the journal's thread for the replica.
#[derive(Default)]
pub(super) struct JournalProgress {
    /// What the replica knows of the journal's thread.
    seen: SyncState,
    /// How many entries are delivered, and since when.
    delivered: u64,
    delivered_since: LocalTime,
}

impl JournalProgress {
    /// Whether a sync has finished or failed that the replica has not heard of.
    #[inline]
    pub(super) fn has_news(&self, out: &Out) -> bool {
        out.journal.as_ref().is_some_and(|link| SyncState::of(link) != self.seen)
    }

    #[inline(never)]
    pub(super) fn take_news(&mut self, replica: &mut Replica<Waiter>, now: LocalTime, out: &mut Out) {
        let Out { journal: Some(link), metrics, .. } = out else { return };
        let state = SyncState::of(link);
        self.seen = state;
        replica.on_journal_padding(link.padding());
        replica.on_journal_synced(now, state.synced_bytes);
        if state.has_failed {
            replica.on_journal_failed();
        }
        metrics.journal_bytes.set(state.synced_bytes);
        metrics.journal_sync_interval_ns.set(link.sync_interval().get());
        while let Some(took) = link.next_sync_time() {
            metrics.journal_syncs.add(1);
            metrics.journal_sync_ns.record(took.get());
        }
    }

    /// Makes the journal of an idle or stopping server show all that it has delivered.
    pub(super) fn journal_delivered_when_idle(&mut self, replica: &mut Replica<Waiter>, now: LocalTime) {
        let delivered = replica.ledger().delivered();
        if delivered != self.delivered {
            self.delivered = delivered;
            self.delivered_since = now;
        }
        let is_idle = now.since(self.delivered_since) >= IDLE;
        if is_idle || (replica.ends_order() && replica.is_draining()) {
            replica.journal_delivered();
        }
    }
}

pub(super) fn publish(replica: &Replica<Waiter>, now: LocalTime, out: &Out) {
    let status = replica.journal_status(now);
    let metrics = &out.metrics;
    metrics.journal_state.set(status.health as u64);
    metrics.journal_unsynced_bytes.set(status.unsynced_bytes);
    metrics.journal_unsynced_ns.set(status.unsynced_for.get());
    metrics.journal_checkpoints.set(status.checkpoints);
    metrics.journal_checkpointing.set(status.is_checkpointing.into());
    metrics.journal_durable.set(status.durable.bits().into());
    metrics.journal_no_vote.set(status.no_vote.bits().into());
    // If this journal is in memory, the peers' journals probably are too, which this server cannot see.
    metrics.survives_power_cut.set((status.survives_power_cut && metrics.journal_in_memory.get() == 0).into());
    if let Some(cut) = replica.ledger().ancestry().parent() {
        metrics.parent.set(cut.parent.get());
        metrics.parent_cut.set(cut.order.get());
    }
    metrics.heir.set(status.is_heir.into());
    // 0 means that it does not wait, so a wait that has just begun counts as 1 ns.
    metrics.one_more_wait_ns.set(status.waits_for_one_more.map_or(0, |waited| waited.max(Span::new(1)).get()));
}

impl Out {
    /// Hands the appended records to the journal's thread.
    #[inline]
    pub(super) fn flush_journal(&mut self) {
        if let Some(link) = &mut self.journal {
            link.flush();
        }
    }
}
