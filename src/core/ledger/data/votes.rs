//! Room for vote sequences, and the cursors that accompany a replica's own (R-COMPANIONS).
//!
//! **Why two pools.** Every service has a vote sequence. If both counted against the same limits, only half as many
//! services would fit. So the ids that are reserved for votes have these limits once more.

use ordain_types::NodeId;
use ordain_wire::command::{Change, QUOTA_MIN};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes::{self, FIRST_SEQUENCE};
use ordain_wire::snapshot::{CELL, CursorRow};

use super::backlog::Backlog;
use super::limits::DataLimits;
use super::state::DataState;
use crate::state::Ledger;

/// What one pool has in use.
#[derive(Clone, Copy, Default)]
pub(super) struct Pool {
    pub(super) backlogs: usize,
    pub(super) cursors: usize,
    /// In cells.
    pub(super) quotas: u64,
}

/// A service at which every replica that votes has a call to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Its id.
    pub service: NodeId,
    /// A number that changes whenever one of these replicas moves its cursor.
    pub progress: u64,
}

impl DataState {
    /// The backlogs of the ids that are reserved for votes, each with its service.
    pub(super) fn vote_backlogs(&self) -> impl Iterator<Item = (NodeId, &Backlog)> {
        let (Ok(first) | Err(first)) = self.backlogs.index(Some(FIRST_SEQUENCE));
        let reserved = self.backlogs.all()[first..].iter();
        reserved.filter_map(|backlog| Some((votes::service_of(backlog.row.participant()?)?, backlog)))
    }

    /// The progress of a service's voting replicas; `None` if one of them has caught up, or if there is none.
    fn waiting(&self, service: NodeId) -> Option<Waiting> {
        let last = self.backlogs.get(service)?.row.end.seq;
        // A cursor without votes may be a subscriber's, which says nothing about the calls.
        let is_voter = |cursor: &&CursorRow| votes::vote_cursor(cursor.id).is_some_and(|id| self.find(id).is_some());
        // The progress is the sum of the replicas' positions, so it changes whenever one of them advances.
        let mut progress = None::<u64>;
        for replica in self.cursors.of(Some(service)).iter().filter(is_voter) {
            if replica.acked.seq == last {
                return None;
            }
            progress = Some(progress.unwrap_or(0).wrapping_add(replica.acked.seq));
        }
        Some(Waiting { service, progress: progress? })
    }

    /// Whether a participant's backlog counts against the pool of votes.
    pub(super) fn is_reserved_for_votes(&self, participant: Option<NodeId>) -> bool {
        self.rules.has_votes() && participant.is_some_and(|id| id >= FIRST_SEQUENCE)
    }

    /// The pool that a participant's backlog, or that of the whole order, counts against.
    pub(super) fn pool_of(&self, participant: Option<NodeId>) -> Pool {
        let reserved = if self.rules.has_votes() { self.reserved_pool() } else { Pool::default() };
        if self.is_reserved_for_votes(participant) {
            return reserved;
        }
        Pool {
            backlogs: self.backlogs.all().len() - reserved.backlogs,
            cursors: self.cursors.all.len() - reserved.cursors,
            quotas: self.backlogs.quotas() - reserved.quotas,
        }
    }

    /// What the ids that are reserved for votes have in use. They are the highest, so their backlogs and cursors lie
    /// together, just before those of the whole order.
    fn reserved_pool(&self) -> Pool {
        let (Ok(first) | Err(first)) = self.backlogs.index(Some(FIRST_SEQUENCE));
        let (Ok(end) | Err(end)) = self.backlogs.index(None);
        Pool {
            backlogs: end - first,
            cursors: self.cursors.range(None).start - self.cursors.range(Some(FIRST_SEQUENCE)).start,
            quotas: self.backlogs.quotas_before(end) - self.backlogs.quotas_before(first),
        }
    }

    /// The quota of the backlog that this cursor begins, in cells, if none is asked for.
    pub(super) fn first_quota(&self, cursor: CursorId, limits: DataLimits) -> u64 {
        if cursor.participant().is_none() {
            return self.default_quota(limits).max(self.least_first_buffer_of_order(limits));
        }
        let service = self.replica_of(cursor).and_then(|replica| self.backlogs.get(replica.id.participant()));
        let Some(service) = service else { return self.default_quota(limits) };
        // With archives, the backlog is only a buffer. Without, it limits how long a replica may be away.
        let wanted = if self.service.is_archiving { service.row.quota / 4 } else { service.row.quota };
        let free = ((limits.backlog / CELL) as u64).saturating_sub(self.reserved_pool().quotas);
        wanted.min(free).max((QUOTA_MIN / CELL) as u64)
    }

    /// The cursor of the replica that this one accompanies.
    pub(super) fn replica_of(&self, companion: CursorId) -> Option<&CursorRow> {
        if !self.rules.has_votes() {
            return None;
        }
        let replicas = self.cursors.of(Some(votes::service_of_companion(companion)?));
        replicas.iter().find(|replica| votes::companions(replica.id).any(|id| id == companion))
    }

    /// Whether a cursor would keep the votes for a replica that has been removed.
    pub(super) fn is_orphan(&self, cursor: CursorId) -> bool {
        self.rules.has_votes() && votes::is_vote_cursor(cursor) && self.replica_of(cursor).is_none()
    }

    /// Copies `drop_after` from a replica's own cursor to its companions: its vote cursor, and the cursor that marks it
    /// as stopped. Otherwise they would keep what dropping is meant to free. `changed` may be any of the three.
    pub(super) fn share_rule(&mut self, changed: CursorId) {
        if !self.rules.has_votes() {
            return;
        }
        let Some(&replica) = self.replica_of(changed).or(self.cursors.get(changed)) else { return };
        for companion in votes::companions(replica.id) {
            let Some((backlog, index)) = self.find(companion) else { continue };
            let cursor = &mut self.cursors.all[index];
            cursor.drop_after = replica.drop_after;
            // The timeout counts from `since`. A companion must not time out before the replica's own cursor.
            cursor.since = cursor.since.max(replica.since);
            // The backlog caches whether any of its cursors has a `drop_after`, which this brings up to date.
            self.follow_new_cursors(backlog);
        }
    }

    /// Removes the companions of a cursor that the entry at `position` has removed.
    pub(super) fn remove_companions(&mut self, replica: CursorId, position: u64) {
        if !self.rules.has_votes() {
            return;
        }
        for companion in votes::companions(replica) {
            let Some((backlog, index)) = self.find(companion) else { continue };
            self.cursors.all.remove(index);
            self.on_removal(backlog, position);
        }
    }

    /// The same for the `count` cursors that it has dropped.
    pub(super) fn remove_companions_of_dropped(&mut self, count: usize, position: u64) {
        let end = self.cursors.last_dropped.len();
        for index in end - count..end {
            self.remove_companions(self.cursors.last_dropped[index], position);
        }
    }

    /// The indices of a cursor's backlog, and of the cursor.
    fn find(&self, cursor: CursorId) -> Option<(usize, usize)> {
        self.backlogs.index(cursor.participant()).ok().zip(self.cursors.index(cursor).ok())
    }
}

impl Ledger {
    /// The services that have calls to apply, by id.
    pub fn waiting_services(&self) -> impl Iterator<Item = Waiting> {
        self.data.vote_backlogs().filter_map(|(service, _)| self.data.waiting(service))
    }

    /// If replicas follow this id as their vote sequence, the position of the entry that added the oldest of them.
    #[must_use]
    pub fn vote_sequence_since(&self, id: NodeId) -> Option<u64> {
        let cursors = self.data.cursors.of(Some(id)).iter();
        cursors.filter(|cursor| votes::is_vote_cursor(cursor.id)).map(|cursor| cursor.added_at).min()
    }

    /// The memory that an add would have to allocate, because both pools together outgrow what was set aside.
    #[must_use]
    pub fn growth_for_add(&self, cursor: CursorId, add: Change) -> Option<usize> {
        if !self.data.rules.has_votes() {
            return None;
        }
        let command = self.plan_change(cursor, add, None, self.data.limits?).ok()??;
        self.room_for_add(command)
    }

    /// Whether the replica that a cursor accompanies has its own cursor.
    #[must_use]
    pub fn has_replica_of(&self, companion: CursorId) -> bool {
        let Some(service) = votes::service_of_companion(companion) else { return false };
        let replicas = self.data.cursors.of(Some(service)).iter();
        replicas.flat_map(|replica| votes::companions(replica.id)).any(|id| id == companion)
    }
}

#[cfg(test)]
mod tests;
