//! Adds, acknowledges and removes cursors (R-BACKLOG, R-CURSOR).
//!
//! A change is judged twice by the same code: by the server that a client asks, and by all when its command is
//! delivered.
//! **Which are outdated.** An add, if its client has not seen the backlog's last removal or change of quota or rule. A
//! remove, if it has not seen the cursor's add. Before the archive's format, any add or remove outdates both.
//! **Invariants**: no outcome at delivery depends on cells, since a snapshot may have left them out.
//!
//! **Numbers.** `seq`, `after` and `reach` count in a backlog's sequence. `seen`, `changed_at` and a row's `added_at`
//! are positions: counts of delivered entries, commands included. A cell is the unit of a backlog's memory (`backlog`).
//! A cursor's *rule* is its `drop_after`.
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Span, Timestamp, mutate};
use ordain_wire::command::{Change, Declined, NO_QUOTA, REGISTERED_MAX};
use ordain_wire::data::cursor::{CURSORS_MAX, CursorId};
use ordain_wire::snapshot::{BacklogRow, CELL, CursorRow, Mark};
use ordain_wire::transaction::transaction_len;

use super::backlog::{Backlog, cells_of, narrow};
use super::commands::{Command, CursorChange, InArchive};
use super::dropping::buffers::QUOTA_MIN_CELLS;
use super::limits::DataLimits;
use super::state::DataState;
use crate::records::{Record, Records};
use crate::state::Ledger;

/// The number of a new backlog's end. It leaves room for the retained transactions that are put before it.
pub(super) const FIRST_CELL: u64 = 1 << 32;

/// What an add will do.
#[derive(Clone, Copy)]
struct Add {
    quota: Quota,
    /// The cells of that quota which other backlogs must give up (R-BUFFER).
    taken: u64,
    /// The start that a new cursor has asked for.
    after: Option<u64>,
    /// The backlog reaches back to this number for it. The archives have what lies in between.
    reach: Option<u64>,
    drop_after: Span,
}

/// The size of a backlog.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Quota {
    cells: u64,
    /// A client has asked for this size, so the archives do not relieve the backlog.
    is_cap: bool,
}

impl Quota {
    const fn of(backlog: &Backlog) -> Self {
        Self { cells: backlog.row.quota, is_cap: backlog.cap.is_set }
    }
}

/// Where a delivered add asks its cursor to start, relative to the backlog that exists already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// At this place, which lies after the backlog's start.
    Inside(Mark),
    /// At or before the backlog's start. Or the add names no start, or there is no backlog yet.
    NotInside,
    /// After the backlog's start, but the server that made the command had not seen that part of this backlog.
    Outdated,
}

impl Start {
    /// Classifies the start of a cursor that is to read the transactions after the sequence number `after_seq`.
    fn of(command: CursorChange, after_seq: Option<u64>, backlog: Option<&Backlog>) -> Self {
        let Some(Backlog { row, .. }) = backlog else { return Self::NotInside };
        let Some(after_seq) = after_seq else { return Self::NotInside };
        if after_seq <= row.acked.seq {
            return Self::NotInside;
        }
        // Delivery may not search the backlog's memory, since a snapshot may have left parts out. So the command says
        // in which cell of that memory the cursor starts, and in `added_at` which backlog it means.
        let mark = Mark::from_parts(after_seq, command.cell);
        let is_same_backlog = row.added_at == command.added_at;
        if is_same_backlog && row.acked.precedes(mark) && mark.precedes(row.end) {
            Self::Inside(mark)
        } else {
            Self::Outdated
        }
    }
}

/// The retained records of a sequence, backwards from one of them.
fn backwards(
    records: &Records,
    participant: Option<NodeId>,
    from: Option<OrderNo>,
) -> impl Iterator<Item = Record<'_>> {
    core::iter::successors(from.and_then(|order| records.record(order)), move |record| {
        records.record(match participant {
            Some(id) => record.parts().find(|part| part.id == id)?.before.order(),
            None => OrderNo::new(record.order().get() - 1),
        })
    })
}

impl DataState {
    /// Whether a later add has overtaken a remove.
    fn is_overtaken(&self, backlog: &Backlog, cursor: &CursorRow, seen: u64) -> bool {
        mutate!(RemoveUnseen in self.backlogs.mutation => return false);
        let added_at = if self.rules.has_archive_format() { cursor.added_at } else { backlog.row.changed_at };
        seen < added_at
    }

    /// A cursor and its backlog, if the cursor exists.
    fn find_cursor(&self, id: CursorId) -> Option<(&Backlog, &CursorRow)> {
        self.backlogs.get(id.participant()).zip(self.cursors.get(id))
    }

    /// The command that removes a cursor; `None` if there is no such cursor.
    fn plan_remove(&self, id: CursorId, seen: u64) -> Result<Option<CursorChange>, Declined> {
        let Some((backlog, cursor)) = self.find_cursor(id) else { return Ok(None) };
        if self.is_overtaken(backlog, cursor, seen) {
            return Err(Declined::Stale);
        }
        Ok(Some(CursorChange::new(id, Change::Remove { seen })))
    }

    /// The command that moves a cursor to `seq`; `None` if it is that far already. `archived` is what the archive says
    /// of the transaction after `seq`, if this server could read that.
    fn plan_ack(
        &self,
        id: CursorId,
        seq: ParticipantSeq,
        archived: Option<InArchive>,
    ) -> Result<Option<CursorChange>, Declined> {
        let (backlog, cursor) = self.find_cursor(id).ok_or(Declined::NotRegistered)?;
        if seq.get() > backlog.row.end.seq {
            return Err(Declined::PastTheEnd);
        }
        if seq.get() <= cursor.acked.seq {
            return Ok(None);
        }
        let ack = CursorChange { added_at: cursor.added_at, ..CursorChange::new(id, Change::Ack { seq }) };
        let is_in_backlog = seq.get() > backlog.row.gone.seq;
        if is_in_backlog {
            let cell = self.backlogs.after(backlog, seq.get()).cell;
            return Ok(Some(CursorChange { cell, ..ack }));
        }
        if !self.rules.has_archive_format() {
            // Without archives, the number can be missing only because a snapshot has left it out. A snapshot leaves
            // out only what all cursors have acknowledged at its sender, and this server will deliver those acks too.
            return Ok(None);
        }
        Ok(Some(match archived {
            Some(next) => ack.needing_archives_from(next.ts),
            // The timestamp is unknown here, so the archives go on keeping as much for the cursor as before.
            None => ack,
        }))
    }

    /// Delivers a remove, which is the entry at `position`.
    fn remove_cursor(&mut self, id: CursorId, seen: u64, position: u64) {
        let Ok(backlog_index) = self.backlogs.index(id.participant()) else { return };
        let Ok(cursor_index) = self.cursors.index(id) else { return };
        if self.is_overtaken(&self.backlogs.all()[backlog_index], &self.cursors.all[cursor_index], seen) {
            return;
        }
        self.cursors.all.remove(cursor_index);
        self.on_removal(backlog_index, position);
        self.remove_companions(id, position);
    }

    /// Delivers an ack of all up to `seq`, which is the entry with timestamp `ts`.
    fn ack(&mut self, command: CursorChange, seq: u64, ts: Timestamp) {
        let Ok(backlog_index) = self.backlogs.index(command.id.participant()) else { return };
        let Ok(cursor_index) = self.cursors.index(command.id) else { return };
        let now = self.service_time(ts);
        let row = self.backlogs.all()[backlog_index].row;
        let cursor = &mut self.cursors.all[cursor_index];
        if cursor.added_at != command.added_at {
            // The ack is for an earlier cursor with this id, which was removed.
            return;
        }
        // A mark pairs a sequence number with a cell, which is a place in the backlog's memory. A number that has left
        // the backlog for the archives has no such place, so the cell of the backlog's start stands in.
        let has_left_backlog = seq <= row.acked.seq;
        let cell = if has_left_backlog { row.acked.cell } else { command.cell };
        let through = Mark::from_parts(seq, cell);
        // A cursor moves only forwards, by number and by cell, and never past the end. So a late duplicate does
        // nothing.
        let is_ahead = cursor.acked.seq < seq && cursor.acked.cell.max(row.acked.cell) <= through.cell;
        if !is_ahead || !through.precedes(row.end) {
            return;
        }
        cursor.acked = through;
        cursor.is_late = false;
        // The cursor has moved, so its `drop_after` timeout starts again.
        cursor.since = now;
        if let Some(needed_from) = command.archives_needed_from() {
            cursor.oldest = cursor.oldest.max(needed_from);
        }
        // Snapshots carry `moved_at` only in the archive's format. Until that is in force the field stays zero, or a
        // server that has loaded a snapshot would differ from the others.
        if self.rules.has_archive_format() {
            cursor.moved_at = now;
        }
        self.cursors.on_move(cursor_index);
        self.follow_cursors(backlog_index);
    }

    /// Whether the pool of this participant, or of the whole order, takes no further backlog.
    fn has_most_backlogs(&self, participant: Option<NodeId>) -> bool {
        let backlogs = self.pool_of(participant).backlogs;
        if !self.rules.shares_buffers() || self.is_reserved_for_votes(participant) {
            return backlogs >= REGISTERED_MAX;
        }
        // The whole order is no participant, so a standby neither takes the place of one, nor is kept out by them.
        participant.is_some() && backlogs - usize::from(self.backlogs.has_order()) >= REGISTERED_MAX
    }

    /// The cells that other backlogs must give up, so that a quota can change from `old` cells to `new`.
    fn find_space(&self, participant: Option<NodeId>, old: u64, new: u64, limits: DataLimits) -> Result<u64, Declined> {
        // The quotas may exceed a limit that was lowered, so only growth is declined.
        if new <= old {
            return Ok(0);
        }
        let pool = self.pool_of(participant);
        // Votes are too long for a buffer that has shrunk. Their pool is allocated on demand, so it grows instead.
        if self.is_reserved_for_votes(participant) && self.is_crowded(pool) && new == QUOTA_MIN_CELLS {
            return Ok(0);
        }
        let missing = (pool.quotas - old + new).saturating_sub((limits.backlog / CELL) as u64);
        if missing > 0 && missing > self.spare_for(participant, limits) { Err(Declined::NoMemory) } else { Ok(missing) }
    }

    /// The quota after an add that asks for so many bytes. Zero asks for no change, or for the default.
    fn quota_for(&self, id: CursorId, bytes: u64, backlog: Option<&Backlog>, limits: DataLimits) -> Quota {
        let unchanged = || match backlog {
            Some(backlog) => Quota::of(backlog),
            None => Quota { cells: self.first_quota(id, limits), is_cap: false },
        };
        match bytes {
            0 => unchanged(),
            // This lifts the cap: the backlog keeps its size, and the archives take what does not fit.
            NO_QUOTA if self.service.is_archiving => Quota { is_cap: false, ..unchanged() },
            // A size that a client asks for is a cap: a hard limit, which the archives do not relieve. Only the
            // archive's format records that. Without archives, `NO_QUOTA` is just a huge size, which is declined later.
            _ => Quota { cells: bytes.div_ceil(CELL as u64), is_cap: self.rules.has_archive_format() },
        }
    }
}

impl Ledger {
    /// The command that makes a change under these limits; `None` if things are as wanted already. `archived` tells of
    /// the transaction after the number in the change, if only the archive has that.
    pub fn plan_change(
        &self,
        id: CursorId,
        change: Change,
        archived: Option<InArchive>,
        limits: DataLimits,
    ) -> Result<Option<Command>, Declined> {
        let archived = archived.filter(|_| self.data.rules.has_archive_format());
        let planned = match change {
            Change::Remove { seen } => self.data.plan_remove(id, seen)?,
            Change::Ack { seq } => self.data.plan_ack(id, seq, archived)?,
            _ => self.plan_add(id, change, archived, limits)?,
        };
        Ok(planned.map(Command::from))
    }

    /// The command that adds a cursor, or changes its quota or rule; `None` if that would change nothing.
    fn plan_add(
        &self,
        id: CursorId,
        change: Change,
        archived: Option<InArchive>,
        limits: DataLimits,
    ) -> Result<Option<CursorChange>, Declined> {
        let without_archives = self.judge_add(id, change, None, limits);
        if let Err(Declined::Gone) = without_archives
            && let Some(InArchive { ts: start_ts, through: Some(last_archived) }) = archived
        {
            // The cursor can start in the archives. What follows them may be too much for the backlog, but only until
            // they have synced it, so the client should ask again.
            let add = self.judge_add(id, change, Some(last_archived), limits).map_err(|_| Declined::NotNow)?;
            let command = CursorChange::new(id, change).starting_in_archives(start_ts, last_archived);
            return Ok(add.map(|_| command));
        }
        let Some(add) = without_archives? else { return Ok(None) };
        let mut command = CursorChange::new(id, change);
        // Delivery may not search cells. So for a start in the readable part of the backlog, from `gone` on, the
        // command names the cell, and identifies the backlog by the position at which that was added.
        if let Some(backlog) = self.data.backlogs.get(id.participant())
            && let Some(after_seq) = add.after
            && after_seq >= backlog.row.gone.seq
        {
            command.added_at = backlog.row.added_at;
            command.cell = self.data.backlogs.after(backlog, after_seq).cell;
        }
        Ok(Some(command))
    }

    /// For an ack: the index of its cursor, and whether it moves that cursor past a quarter of the quota or more.
    /// `None` for another command, or if the cursor does not exist.
    #[must_use]
    pub fn weigh_ack(&self, command: Command) -> Option<(usize, bool)> {
        let ack = command.change().filter(|it| matches!(it.change, Change::Ack { .. }))?;
        let index = self.data.cursors.index(ack.id).ok()?;
        let backlog = self.data.backlogs.get(ack.id.participant())?;
        let held_from = self.data.cursors.all[index].acked.max(backlog.row.acked);
        let freed = ack.cell.saturating_sub(held_from.cell);
        // An ack within the archives has a timestamp in place of its cell, so `freed` means nothing for it.
        let is_in_archive = ack.archives_needed_from().is_some();
        let frees_a_quarter = !is_in_archive && freed >= backlog.row.quota / 4;
        Some((index, frees_a_quarter))
    }

    /// Decides what an add will do; `None` if it would change nothing. A majority has archived all from the cursor's
    /// start up to `last_archived`.
    fn judge_add(
        &self,
        id: CursorId,
        change: Change,
        last_archived: Option<OrderNo>,
        limits: DataLimits,
    ) -> Result<Option<Add>, Declined> {
        let (asked_bytes, seen, after, drop_after) = match change {
            Change::Add { quota, seen } if id.is_named() || id.participant().is_some() => (quota, seen, None, None),
            Change::AddCursor { quota, seen, after, drop_after } if id.is_named() => (quota, seen, after, drop_after),
            _ => return Err(Declined::Unsupported),
        };
        let backlogs = &self.data.backlogs;
        let backlog = backlogs.get(id.participant());
        let old_quota = backlog.map(Quota::of).unwrap_or_default();
        let quota = self.data.quota_for(id, asked_bytes, backlog, limits);
        let cursor = self.data.cursors.get(id);
        let old_drop_after = cursor.map(|cursor| cursor.drop_after);
        let drop_after = drop_after.or(old_drop_after).unwrap_or_default();

        // This comes first, so that the retry of an add that was delivered succeeds, and is not called stale.
        if quota == old_quota && Some(drop_after) == old_drop_after {
            return Ok(None);
        }
        // A removed backlog leaves no trace of its own, so the client must have seen the last removal of any.
        let changed_at = backlog.map_or(self.data.removed_at, |backlog| backlog.row.changed_at);
        if seen < changed_at {
            return Err(Declined::Stale);
        }
        if self.data.is_orphan(id) {
            return Err(Declined::NotRegistered);
        }
        let used_cells = backlog.map_or(0, Backlog::used);
        // A buffer may have shrunk below what a client can ask for.
        let is_too_small = quota.cells < QUOTA_MIN_CELLS && (quota.is_cap || quota.cells != old_quota.cells);
        if is_too_small || quota.cells < used_cells {
            return Err(Declined::QuotaTooSmall);
        }
        let exceeds_backlogs = backlog.is_none() && self.data.has_most_backlogs(id.participant());
        let exceeds_cursors = cursor.is_none() && self.data.pool_of(id.participant()).cursors >= CURSORS_MAX;
        if exceeds_backlogs || exceeds_cursors {
            return Err(Declined::TooMany);
        }
        let taken = self.data.find_space(id.participant(), old_quota.cells, quota.cells, limits)?;

        // An add never moves a cursor that exists.
        let after = if cursor.is_none() { after.map(ParticipantSeq::get) } else { None };
        let reach = match after {
            Some(after) => Some(self.reach_for(id.participant(), after, quota.cells - used_cells, last_archived)?),
            None => None,
        };
        Ok(Some(Add { quota, taken, after, reach, drop_after }))
    }

    /// The sequence number after which a backlog must begin, so that it and the archives keep all after `after`. It may
    /// grow by `room` cells for that. `archived` is `Some` only if a majority of the archives has all transactions from
    /// the one that follows `after` up to that order number.
    fn reach_for(
        &self,
        participant: Option<NodeId>,
        after: u64,
        room: u64,
        archived: Option<OrderNo>,
    ) -> Result<u64, Declined> {
        let last_seq = self.last_of(participant);
        if after > last_seq {
            return Err(Declined::PastTheEnd);
        }
        let backlog = self.data.backlogs.get(participant);
        let start_seq = backlog.map_or(last_seq, |backlog| backlog.row.acked.seq);
        if let Some(slowest) = backlog.and_then(|backlog| self.data.slowest_in_archive(backlog)) {
            // The archives keep all from the slowest cursor up to the backlog, which therefore need not grow. An even
            // earlier start is possible only if `archived` vouches for it.
            let is_covered = slowest.acked.seq <= after || archived.is_some();
            return if is_covered { Ok(start_seq) } else { Err(Declined::Gone) };
        }
        // The archives count only if no gap lies between them and the retained records.
        let archived = archived.filter(|through| self.retained_from() <= through.next());
        self.reach_in_records(participant, after, start_seq, room, archived)
    }

    /// Walks the retained records back from `start_seq`, to `after` or until the archives have the rest. Returns the
    /// number at which it stops. Fails if a record is gone, or those passed need more than `room` cells.
    fn reach_in_records(
        &self,
        participant: Option<NodeId>,
        after: u64,
        start_seq: u64,
        mut room: u64,
        archived: Option<OrderNo>,
    ) -> Result<u64, Declined> {
        let mut earlier = backwards(&self.records, participant, self.order_at(participant, start_seq));
        // Each round moves the start back to `seq`, for which the backlog must take the transaction `seq + 1`.
        for seq in (after..start_seq).rev() {
            let record = earlier.next();
            let is_rest_archived = archived.is_some_and(|through| record.is_none_or(|it| it.order() <= through));
            if is_rest_archived {
                return Ok(seq + 1);
            }
            let record = record.ok_or(Declined::Gone)?;
            let cells = cells_of(transaction_len(record.total().into(), record.data().len()));
            room = room.checked_sub(cells).ok_or(Declined::Gone)?;
        }
        Ok(after)
    }

    /// Judges an add again, by the limits in force; `None` if it is declined or changes nothing.
    fn judge_delivered(&self, command: CursorChange) -> Option<Add> {
        let archived = if self.data.rules.has_archive_format() { command.last_archived() } else { None };
        let limits = self.data.limits.unwrap_or(DataLimits::LEAST);
        self.judge_add(command.id, command.change, archived, limits).ok().flatten()
    }

    /// The bytes that all quotas take after an add, if the arena is too small for them.
    pub(crate) fn room_for_add(&self, command: Command) -> Option<usize> {
        let command = command.change()?;
        let add = self.judge_delivered(command)?;
        self.room_for_quota(command.id.participant(), add.quota.cells, add.taken)
    }

    /// The same for a new quota, of which other backlogs give up `taken` cells.
    fn room_for_quota(&self, participant: Option<NodeId>, quota: u64, taken: u64) -> Option<usize> {
        let backlogs = &self.data.backlogs;
        let others = backlogs.quotas() - backlogs.get(participant).map_or(0, |backlog| backlog.row.quota);
        let bytes = narrow(others - taken + quota) * CELL;
        (bytes > backlogs.capacity()).then_some(bytes)
    }

    /// Makes the change of the command that is being delivered, unless it is outdated.
    pub(super) fn change_cursor(&mut self, command: CursorChange) {
        match command.change {
            Change::Remove { seen } => self.data.remove_cursor(command.id, seen, self.counters.delivered),
            Change::Ack { seq } => self.data.ack(command, seq.get(), self.time),
            _ => self.add(command),
        }
    }

    /// Delivers an add: sizes the backlog, fills it back to the cursor's start, and adds the cursor. A cursor that
    /// exists stays where it is, and only takes the new `drop_after`.
    fn add(&mut self, command: CursorChange) {
        let Some(plan) = self.judge_delivered(command) else { return };
        let participant = command.id.participant();
        let old_backlog = self.data.backlogs.get(participant).copied();
        let start = Start::of(command, plan.after, old_backlog.as_ref());
        if start == Start::Outdated {
            // The add does nothing, and its client asks again.
            return;
        }
        // The slowest cursor covers a new one that starts no earlier: all that the new one needs is kept already.
        let slowest = self.data.cursors.slowest(participant).copied();
        let covered_by = slowest.filter(|slowest| plan.after.is_none_or(|after| slowest.acked.seq <= after));

        self.shrink_buffers_for(participant, plan.taken);
        let backlog_index = self.size_and_fill_backlog(participant, plan, old_backlog.as_ref());

        let found = self.data.cursors.index(command.id);
        let is_new_cursor = found.is_err();
        match found {
            Ok(cursor_index) => {
                let now = self.data.service_time(self.time);
                let cursor = &mut self.data.cursors.all[cursor_index];
                cursor.drop_after = plan.drop_after;
                cursor.since = now;
            }
            Err(cursor_index) => {
                let backlog_start = self.data.backlogs.all()[backlog_index].row.acked;
                let mut cursor = self.new_cursor(command, plan, backlog_start, covered_by);
                if let Start::Inside(mark) = start {
                    cursor.acked = mark;
                }
                self.data.cursors.all.insert(cursor_index, cursor);
            }
        }

        // Raising `changed_at` makes the other adds in flight stale. That is needless if a covered cursor only joins
        // the backlog. Before the archive's format, every add raises it.
        let keeps_quota = old_backlog.is_some_and(|old| Quota::of(&old) == plan.quota);
        let only_joins = keeps_quota && is_new_cursor && covered_by.is_some();
        if !self.data.rules.has_archive_format() || !only_joins {
            self.data.backlogs.row_mut(backlog_index).changed_at = self.delivered();
        }
        self.data.backlogs.cap_mut(backlog_index).is_set = plan.quota.is_cap;

        // Find the slowest cursor again, free what lies before it, and note whether any cursor has a `drop_after`.
        self.data.cursors.reindex();
        self.data.follow_new_cursors(backlog_index);
        // A replica of a service has several cursors, which must all have the same `drop_after`.
        self.data.share_rule(command.id);
        assert!(self.data.has_cursor(backlog_index), "every backlog has a cursor");
    }

    /// Gives a backlog the quota of an add, and the earlier transactions that its cursor needs. Returns its index.
    fn size_and_fill_backlog(&mut self, participant: Option<NodeId>, add: Add, old_backlog: Option<&Backlog>) -> usize {
        const SEQUENCE_START: u64 = 0;
        let backlog_index = self.set_quota(participant, add.quota.cells);
        match add.reach {
            Some(reach) => self.reach_back(backlog_index, reach, add.quota.cells),
            // The participant may not have applied what is still retained. Half of the quota stays free for what comes.
            None if old_backlog.is_none() => self.reach_back(backlog_index, SEQUENCE_START, add.quota.cells / 2),
            None => {}
        }
        backlog_index
    }

    /// The cursor that an add makes, with the cell of the backlog's start. Its number is the one that it asked for, or
    /// else that of the slowest cursor, or else the backlog's start. If that number lies inside the backlog, the caller
    /// corrects the cell. If it lies before the backlog, the cell means nothing.
    fn new_cursor(
        &self,
        command: CursorChange,
        add: Add,
        backlog_start: Mark,
        covered_by: Option<CursorRow>,
    ) -> CursorRow {
        let slowest_seq = covered_by.map(|slowest| slowest.acked.seq);
        let seq = add.after.or(slowest_seq).unwrap_or(backlog_start.seq);
        let oldest = if seq < backlog_start.seq {
            // The cursor starts in the archives, which must keep everything from this timestamp on.
            covered_by.map_or(command.start_timestamp(), |slowest| slowest.oldest)
        } else {
            Timestamp::default()
        };
        let skips_unread = add.after.is_none() && covered_by.map_or(seq > 0, |slowest| slowest.is_late);
        let now = self.data.service_time(self.time);
        let position = self.delivered();
        CursorRow {
            id: command.id,
            added_at: position,
            acked: Mark::from_parts(seq, backlog_start.cell),
            drop_after: add.drop_after,
            // `drop_after` counts from `since`. `moved_at` is the reader's sign of life; see `ack`.
            since: now,
            moved_at: if self.data.rules.has_archive_format() { now } else { Timestamp::default() },
            oldest,
            is_late: skips_unread && self.data.rules.marks_late_cursors(),
        }
    }

    /// Resizes a backlog to `quota` cells, or makes an empty one. Returns its index.
    pub(super) fn set_quota(&mut self, participant: Option<NodeId>, quota: u64) -> usize {
        if let Some(room) = self.room_for_quota(participant, quota, 0) {
            self.data.backlogs.reserve(room);
            self.data.cursors.reserve();
        }
        let position = self.delivered();
        let end = Mark::from_parts(self.last_of(participant), FIRST_CELL);
        let backlogs = &mut self.data.backlogs;
        match backlogs.index(participant) {
            Ok(index) => {
                if backlogs.all()[index].row.quota != quota {
                    backlogs.resize(index, quota);
                }
                index
            }
            Err(index) => {
                backlogs.insert(index, BacklogRow::empty(participant, position, quota, end));
                index
            }
        }
    }

    /// Extends a backlog backwards with the retained transactions after sequence number `after`, newest first. Stops
    /// before it would use more than `cells_max` cells.
    pub(super) fn reach_back(&mut self, index: usize, after: u64, cells_max: u64) {
        let row = self.data.backlogs.all()[index].row;
        let newest = self.order_at(row.participant(), row.acked.seq);
        let missing = narrow(row.acked.seq.saturating_sub(after));
        for record in backwards(&self.records, row.participant(), newest).take(missing) {
            if self.data.backlogs.all()[index].used() + cells_of(record.encoded_len()) > cells_max {
                break;
            }
            self.data.backlogs.prepend(index, record.encode(&mut self.encoded));
        }
    }
}
