//! Keeps each transaction for the cursors that need it, and drops those that leave no room (R-CURSOR, R-DROP).
//!
//! **Invariants**: every backlog has a cursor, and begins at its slowest.
use ordain_types::{Cause, NodeId, OrderNo, ParticipantSeq, Participants, Timestamp, updated};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{BacklogRow, CELL, CursorRow};
use ordain_wire::transaction::transaction_len;

use super::backlog::cells_of;
use super::state::DataState;
use crate::ledger::state::Ledger;
use crate::replica::mutations::RemovedRule;

impl DataState {
    /// Lets a backlog begin at its slowest cursor. Returns false if it has none.
    pub(super) fn follow_cursors(&mut self, at: usize) -> bool {
        let own = self.cursors.of(self.backlogs.all()[at].row.participant());
        let (marks, has_rule) = (own.iter().map(|it| it.acked), own.iter().any(|it| it.drop_after.get() > 0));
        let slowest = if self.backlogs.mutation.is(RemovedRule::KeepForFastest) { marks.max() } else { marks.min() };
        slowest.map(|slowest| self.backlogs.follow(at, slowest, has_rule)).is_some()
    }

    /// Frees what only the cursors needed that the entry at `position` has removed.
    pub(super) fn on_removal(&mut self, at: usize, position: u64) {
        self.backlogs.row_mut(at).changed_at = position;
        if !self.follow_cursors(at) {
            self.backlogs.remove(at);
            self.removed_at = position;
        }
    }

    /// R-DROP: drops the cursors that leave no room for so many cells, if the rules of all of them allow it.
    #[cold]
    fn make_room(&mut self, at: usize, cells: u64, now: Timestamp, position: u64) -> bool {
        let row = self.backlogs.all()[at].row;
        let (range, held) = (self.cursors.range(row.participant()), |it: &CursorRow| row.end.cell - it.acked.cell);
        let is_in_the_way = |it: &CursorRow| held(it) + cells > row.quota;
        let is_early =
            |it: &CursorRow| now.since(it.since) < it.drop_after && !self.backlogs.mutation.is(RemovedRule::DropEarly);
        let own = &self.cursors.all[range.clone()];
        // Unless one replica keeps up, dropping another helps nobody, and the participant could lose transactions.
        let stops_others = row.is_order || own.iter().any(|it| held(it) <= row.quota / 2);
        if !stops_others || own.iter().any(|it| is_in_the_way(it) && (it.drop_after.get() == 0 || is_early(it))) {
            return false;
        }
        for cursor in self.cursors.all.extract_if(range, |it| is_in_the_way(it)) {
            (self.cursors.dropped, self.cursors.last_dropped) =
                (self.cursors.dropped.saturating_add(1), Some(cursor.id));
        }
        self.on_removal(at, position);
        true
    }

    fn append(&mut self, of: Option<NodeId>, seq: u64, transaction: &[u8], now: Timestamp) {
        let Ok(at) = self.backlogs.index(of) else { return };
        let backlog = &self.backlogs.all()[at];
        if backlog.has_rule {
            // The time without transactions does not count against a cursor.
            self.cursors.of_mut(of).iter_mut().filter(|it| it.acked == backlog.row.end).for_each(|it| it.since = now);
        }
        self.backlogs.append(at, seq, transaction);
    }

    fn state(&self, cursor: &CursorRow) -> BacklogState {
        let backlog = self.backlogs.get(cursor.id.participant()).expect("a cursor has a backlog");
        let BacklogRow { id, quota, end, .. } = backlog.row;
        let [acked, last] = [cursor.acked.seq, end.seq].map(ParticipantSeq::new);
        let [bytes, quota] = [end.cell - cursor.acked.cell, quota].map(|cells| cells * CELL as u64);
        let state =
            BacklogState::from_parts(id, acked, last, bytes, quota, self.backlogs.ts_after(backlog, cursor.acked));
        updated!(state, cursor = cursor.id, drop_after = Some(cursor.drop_after).filter(|span| span.get() > 0))
    }
}

impl Ledger {
    /// Finds room in the backlogs for a transaction with `data_len` bytes of data, or says which is the first without.
    #[inline(never)]
    pub(crate) fn first_full(&mut self, participants: Participants<'_>, data_len: usize) -> Option<Cause> {
        let (cells, data) = (cells_of(transaction_len(participants.len(), data_len)), &mut self.data);
        let mut is_full = |of| {
            data.backlogs.index(of).is_ok_and(|at| {
                let backlog = &data.backlogs.all()[at];
                backlog.used() + cells > backlog.row.quota
                    && !data.make_room(at, cells, self.time, self.counters.delivered)
            })
        };
        let first = participants.iter().zip(0..u8::MAX).find_map(|(id, index)| is_full(Some(id)).then_some(index));
        let cause = first.map(Cause::Backlogged).or_else(|| is_full(None).then_some(Cause::OrderBacklogged));
        cause.filter(|_| !data.backlogs.mutation.is(RemovedRule::IgnoreQuota))
    }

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
        self.data.cursors.of(of).iter().min_by_key(|cursor| cursor.acked).map(|cursor| self.data.state(cursor))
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
        self.data.cursors.are_named
    }

    /// How many cursors their rules have dropped, and the last, unless a snapshot came after it.
    #[must_use]
    pub const fn dropped_cursors(&self) -> (u64, Option<CursorId>) {
        (self.data.cursors.dropped, self.data.cursors.last_dropped)
    }
}
