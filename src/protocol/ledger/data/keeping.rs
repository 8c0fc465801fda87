//! Keeps each transaction for the cursors that need it (R-CURSOR).
//!
//! **Invariants**: every backlog has a cursor. It begins at its slowest, unless that is in the archive (`archived`).

use ordain_types::{NodeId, OrderNo, ParticipantSeq, Timestamp, updated};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{BacklogRow, CELL, CursorRow};

use super::state::DataState;
use crate::ledger::state::Ledger;
use crate::mutations::RemovedRule;

impl DataState {
    /// Lets a backlog begin at its slowest cursor. Returns false if it has none.
    pub(super) fn follow_cursors(&mut self, at: usize) -> bool {
        let of = self.backlogs.all()[at].row.participant();
        let start = if self.backlogs.mutation.is(RemovedRule::KeepForFastest) {
            self.cursors.of(of).iter().map(|it| it.acked).max()
        } else {
            self.cursors.slowest(of).map(|it| it.acked)
        };
        start.map(|start| self.backlogs.follow(at, start)).is_some()
    }

    /// The same after a backlog has got other cursors or rules, which are indexed already.
    pub(super) fn follow_new_cursors(&mut self, at: usize) -> bool {
        let own = self.cursors.of(self.backlogs.all()[at].row.participant());
        self.backlogs.set_has_rule(at, own.iter().any(|it| it.drop_after.get() > 0));
        self.follow_cursors(at)
    }

    /// Frees what only the cursors needed that the entry at `position` has removed.
    pub(super) fn on_removal(&mut self, at: usize, position: u64) {
        self.cursors.reindex();
        self.backlogs.row_mut(at).changed_at = position;
        if !self.follow_new_cursors(at) {
            self.backlogs.remove(at);
            self.removed_at = position;
        }
    }

    /// Removes a backlog with all its cursors.
    pub(crate) fn remove_all(&mut self, of: Option<NodeId>, position: u64) {
        if let Ok(at) = self.backlogs.index(of) {
            self.cursors.all.retain(|it| it.id.participant() != of);
            self.on_removal(at, position);
        }
    }

    fn append(&mut self, of: Option<NodeId>, seq: u64, transaction: &[u8], ts: Timestamp) {
        let Ok(at) = self.backlogs.index(of) else { return };
        let (backlog, now) = (&self.backlogs.all()[at], self.service_time(ts));
        if backlog.has_rule {
            // The time without transactions does not count against a cursor.
            self.cursors.take_moved(of, |it| it.since = if it.acked == backlog.row.end { now } else { it.since });
        }
        self.backlogs.append(at, seq, transaction);
    }

    fn state(&self, cursor: &CursorRow) -> BacklogState {
        let backlog = self.backlogs.get(cursor.id.participant()).expect("a cursor has a backlog");
        let BacklogRow { id, quota, end, .. } = backlog.row;
        let [acked, last] = [cursor.acked.seq, end.seq].map(ParticipantSeq::new);
        let [bytes, quota] = [backlog.held_by(cursor), quota].map(|cells| cells * CELL as u64);
        let oldest = if backlog.is_in_archive(cursor) {
            Some(cursor.oldest).filter(|ts| ts.get() > 0)
        } else {
            self.backlogs.head_after(backlog, cursor.acked).map(|(_, ts)| ts)
        };
        let (drop_after, is_archived) = (Some(cursor.drop_after).filter(|it| it.get() > 0), self.is_archived(backlog));
        let state = BacklogState::from_parts(id, acked, last, bytes, quota, oldest);
        updated!(state, cursor = cursor.id, drop_after, is_archived)
    }
}

impl Ledger {
    /// Copies a new record into the backlogs of its participants, and of the whole order.
    #[inline(never)]
    pub(crate) fn copy_to_backlogs(&mut self, order: OrderNo) {
        let (record, data) = (self.records.record(order).expect("it is the newest"), &mut self.data);
        if data.backlogs.has_order() || record.parts().any(|part| data.backlogs.get(part.id).is_some()) {
            let transaction = record.encode(&mut self.encoded);
            record.parts().for_each(|part| data.append(Some(part.id), part.seq.get(), transaction, self.time));
            data.append(None, order.get(), transaction, self.time);
        }
    }

    /// What is kept for a cursor, if it exists.
    #[must_use]
    pub fn backlog(&self, id: impl Into<CursorId>) -> Option<BacklogState> {
        self.data.cursors.get(id.into()).map(|cursor| self.data.state(cursor))
    }

    /// The same for the slowest cursor of a participant, or of the whole order.
    #[must_use]
    pub fn slowest(&self, of: Option<NodeId>) -> Option<BacklogState> {
        self.data.cursors.slowest(of).map(|cursor| self.data.state(cursor))
    }

    /// All cursors, by id.
    #[must_use]
    pub fn backlogs(&self) -> impl ExactSizeIterator<Item = BacklogState> + '_ {
        self.backlogs_from(CursorId::default())
    }

    /// Those from this one on.
    #[must_use]
    pub fn backlogs_from(&self, first: CursorId) -> impl ExactSizeIterator<Item = BacklogState> + '_ {
        let (Ok(at) | Err(at)) = self.data.cursors.index(first);
        self.data.cursors.all[at..].iter().map(|cursor| self.data.state(cursor))
    }

    /// How many participants have a cursor.
    #[must_use]
    pub fn registered(&self) -> usize {
        self.data.backlogs.all().len() - usize::from(self.data.backlogs.has_order())
    }

    /// Whether named cursors are in force.
    #[must_use]
    pub const fn has_named_cursors(&self) -> bool {
        self.data.cursors.are_named || self.data.is_extended
    }
}
