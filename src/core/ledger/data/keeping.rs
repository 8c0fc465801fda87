//! Keeps each transaction for the cursors that need it (R-CURSOR).
//!
//! **Invariants**: every backlog has a cursor. It begins at its slowest, unless that is in the archive (`archived`).

use ordain_types::{NodeId, OrderNo, ParticipantSeq, Timestamp, mutate, updated};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{BacklogRow, CELL, CursorRow};

use super::state::DataState;
use crate::state::Ledger;

impl DataState {
    /// Whether the backlog at this index has a cursor.
    pub(super) fn has_cursor(&self, index: usize) -> bool {
        !self.cursors.of(self.backlogs.all()[index].row.participant()).is_empty()
    }

    /// Frees what lies before a backlog's slowest cursor.
    pub(super) fn follow_cursors(&mut self, index: usize) {
        let participant = self.backlogs.all()[index].row.participant();
        let start = self.cursors.slowest(participant).map(|it| it.acked);
        mutate!(KeepForFastest in self.backlogs.mutation => let start = self.cursors.of(participant).iter().map(|it| it.acked).max());
        if let Some(start) = start {
            self.backlogs.free_before(index, start);
        }
    }

    /// The same after a backlog has got other cursors or rules, which are indexed already.
    pub(super) fn follow_new_cursors(&mut self, index: usize) {
        let cursors = self.cursors.of(self.backlogs.all()[index].row.participant());
        self.backlogs.set_has_rule(index, cursors.iter().any(|it| it.drop_after.get() > 0));
        self.follow_cursors(index);
    }

    /// The entry at `position` has removed cursors of a backlog. Frees what only they needed.
    pub(super) fn on_removal(&mut self, index: usize, position: u64) {
        self.cursors.reindex();
        self.backlogs.row_mut(index).changed_at = position;
        if self.has_cursor(index) {
            self.follow_new_cursors(index);
        } else {
            self.backlogs.remove(index);
            self.removed_at = position;
        }
    }

    /// Removes a backlog with all its cursors.
    pub(crate) fn remove_all(&mut self, participant: Option<NodeId>, position: u64) {
        if let Ok(index) = self.backlogs.index(participant) {
            self.cursors.all.retain(|it| it.id.participant() != participant);
            self.on_removal(index, position);
        }
    }

    /// Appends a transaction to the backlog of a participant, or of the whole order, if there is such a backlog.
    pub(super) fn append(&mut self, participant: Option<NodeId>, seq: u64, transaction: &[u8], ts: Timestamp) {
        let Ok(index) = self.backlogs.index(participant) else { return };
        let backlog = &self.backlogs.all()[index];
        let now = self.service_time(ts);
        if backlog.has_rule {
            // A cursor with `drop_after` is dropped if it stays behind for too long. One that had caught up falls
            // behind only now, so its time begins here.
            self.cursors.take_moved(participant, |cursor| {
                if cursor.acked == backlog.row.end {
                    cursor.since = now;
                }
            });
        }
        self.backlogs.append(index, seq, transaction);
    }

    fn state(&self, cursor: &CursorRow) -> BacklogState {
        let backlog = self.backlogs.get(cursor.id.participant()).expect("a cursor has a backlog");
        let BacklogRow { id, quota, end, .. } = backlog.row;
        let acked = ParticipantSeq::new(cursor.acked.seq);
        let last = ParticipantSeq::new(end.seq);
        let bytes = backlog.held_by(cursor) * CELL as u64;
        let quota = quota * CELL as u64;
        let oldest = if backlog.is_in_archive(cursor) {
            Some(cursor.oldest).filter(|ts| ts.get() > 0)
        } else {
            self.backlogs.head_after(backlog, cursor.acked).map(|(_, ts)| ts)
        };
        let drop_after = Some(cursor.drop_after).filter(|it| it.get() > 0);
        let is_archived = self.is_archived(backlog);
        let state = BacklogState::from_parts(id, acked, last, bytes, quota, oldest);
        updated!(state, cursor = cursor.id, drop_after, is_archived)
    }
}

impl Ledger {
    /// Copies a new record into the backlogs of its participants, and of the whole order.
    #[inline(never)]
    pub(crate) fn copy_to_backlogs(&mut self, order: OrderNo) {
        let record = self.records.record(order).expect("it is the newest");
        let data = &mut self.data;
        if data.backlogs.has_order() || record.parts().any(|part| data.backlogs.get(part.id).is_some()) {
            let transaction = record.encode(&mut self.encoded);
            for part in record.parts() {
                data.append(Some(part.id), part.seq.get(), transaction, self.time);
            }
            data.append(None, order.get(), transaction, self.time);
        }
    }

    /// What is kept for a cursor, if it exists.
    #[must_use]
    pub fn backlog(&self, id: impl Into<CursorId>) -> Option<BacklogState> {
        self.data.cursors.get(id.into()).map(|cursor| self.data.state(cursor))
    }

    /// The same, but `acked` is where a reader without a bookmark goes on (R-FROM-CURSOR). A cursor that was added late
    /// stands after transactions that nobody has read, so its reader begins at the start.
    #[must_use]
    pub fn backlog_to_resume(&self, id: CursorId) -> Option<BacklogState> {
        let cursor = self.data.cursors.get(id)?;
        let mut state = self.data.state(cursor);
        if cursor.is_late {
            state.acked = ParticipantSeq::default();
        }
        Some(state)
    }

    /// A cursor's index among all, below [`CURSOR_SLOTS`](crate::CURSOR_SLOTS), and a hash of its id.
    #[must_use]
    pub fn cursor_slot(&self, id: CursorId) -> Option<(usize, u64)> {
        let participant = id.participant().map_or(u64::MAX, |id| id.get().into());
        Some((self.data.cursors.index(id).ok()?, crate::hash::data(participant, id.padded())))
    }

    /// The state of the slowest cursor of a participant, or of the whole order.
    #[must_use]
    pub fn slowest(&self, participant: Option<NodeId>) -> Option<BacklogState> {
        self.data.cursors.slowest(participant).map(|cursor| self.data.state(cursor))
    }

    /// All cursors, by id.
    pub fn backlogs(&self) -> impl ExactSizeIterator<Item = BacklogState> + '_ {
        self.backlogs_from(CursorId::default())
    }

    /// The cursors from `first` on, by id.
    pub fn backlogs_from(&self, first: CursorId) -> impl ExactSizeIterator<Item = BacklogState> + '_ {
        let (Ok(index) | Err(index)) = self.data.cursors.index(first);
        self.data.cursors.all[index..].iter().map(|cursor| self.data.state(cursor))
    }

    /// How many participants have a cursor.
    #[must_use]
    pub fn registered(&self) -> usize {
        self.data.backlogs.all().len() - usize::from(self.data.backlogs.has_order())
    }

    /// Whether named cursors are in force.
    #[must_use]
    pub const fn has_named_cursors(&self) -> bool {
        self.data.cursors.are_named || self.data.rules.has_archive_format()
    }
}
