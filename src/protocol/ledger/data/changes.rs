//! Adds, acknowledges and removes cursors (R-BACKLOG, R-CURSOR).
//!
//! A change is judged twice by the same code: by the server that a client asks, and by all when its command is delivered.
//! **Which are outdated.** An add, if its client has not seen the backlog's last removal or change of quota or rule. A
//! remove, if it has not seen the cursor's add. Before the archive's format, any add or remove outdates both.
//! **Invariants**: no outcome at delivery depends on cells, since a snapshot may have left them out.
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Span, Timestamp, updated};
use ordain_wire::command::{Change, Declined, NO_QUOTA, QUOTA_MIN, REGISTERED_MAX};
use ordain_wire::data::cursor::{CURSORS_MAX, CursorId};
use ordain_wire::snapshot::{BacklogRow, CELL, CursorRow, Mark};
use ordain_wire::transaction::{TRANSACTION_MAX, transaction_len};

use super::backlog::{Backlog, cells_of, narrow};
use super::commands::{Command, CursorChange, InArchive};
use super::limits::DataLimits;
use super::state::DataState;
use crate::ledger::records::{Record, Records};
use crate::ledger::state::Ledger;
use crate::mutations::RemovedRule;

/// The number of a new backlog's end. It leaves room for the retained transactions that are put before it.
pub(super) const FIRST_CELL: u64 = 1 << 32;

const _: () = assert!(2 * cells_of(TRANSACTION_MAX) <= (QUOTA_MIN / CELL) as u64, "half a quota takes any transaction");

/// What an add will do.
#[derive(Clone, Copy)]
struct Add {
    /// In cells.
    quota: u64,
    /// The start that a new cursor has asked for.
    after: Option<u64>,
    /// The backlog reaches back to this number for it. The archives have what lies in between.
    reach: Option<u64>,
    drop_after: Span,
    is_capped: bool,
}

/// The retained records of a sequence, backwards from one of them.
fn backwards(records: &Records, of: Option<NodeId>, from: Option<OrderNo>) -> impl Iterator<Item = Record<'_>> {
    core::iter::successors(from.and_then(|order| records.record(order)), move |record| {
        records.record(match of {
            Some(id) => record.parts().find(|part| part.id == id)?.before.order(),
            None => OrderNo::new(record.order().get() - 1),
        })
    })
}

impl DataState {
    /// Whether a later add has overtaken a remove.
    fn is_overtaken(&self, backlog: &Backlog, cursor: &CursorRow, seen: u64) -> bool {
        seen < if self.is_extended { cursor.added_at } else { backlog.row.changed_at }
            && !self.backlogs.mutation.is(RemovedRule::RemoveUnseen)
    }

    fn ack(&mut self, at: usize, own: usize, (seq, it): (u64, CursorChange), now: Timestamp) {
        let (row, cursor) = (self.backlogs.all()[at].row, &mut self.cursors.all[own]);
        let through = if seq <= row.acked.seq { updated!(row.acked, seq) } else { Mark::from_parts(seq, it.cell) };
        let is_ahead = cursor.acked.seq < seq && cursor.acked.cell.max(row.acked.cell) <= through.cell;
        if cursor.added_at == it.added_at && is_ahead && through.precedes(row.end) {
            let oldest = it.flagged_cell().map_or(cursor.oldest, |ts| cursor.oldest.max(Timestamp::new(ts)));
            (cursor.acked, cursor.since, cursor.oldest) = (through, now, oldest);
            cursor.moved_at = if self.is_extended { now } else { cursor.moved_at };
            self.cursors.on_move(own);
            self.follow_cursors(at);
        }
    }
}

impl Ledger {
    /// The command that makes a change under these limits; `None` if things are as wanted already. `archived` tells of
    /// the transaction after the number in the change, if only the archive has that.
    pub(crate) fn command_for(
        &self,
        id: CursorId,
        (change, archived): (Change, Option<InArchive>),
        limits: DataLimits,
    ) -> Result<Option<Command>, Declined> {
        let (backlogs, backlog) = (&self.data.backlogs, self.data.backlogs.get(id.participant()));
        let archived = archived.filter(|_| self.data.is_extended);
        let found = match (change, backlog.zip(self.data.cursors.get(id))) {
            (Change::Remove { .. }, None) => None,
            (Change::Remove { seen }, Some((backlog, cursor))) if self.data.is_overtaken(backlog, cursor, seen) => {
                return Err(Declined::Stale);
            }
            (Change::Remove { .. }, Some(_)) => Some((0, 0)),
            (Change::Ack { .. }, None) => return Err(Declined::NotRegistered),
            (Change::Ack { seq }, Some((backlog, _))) if seq.get() > backlog.row.end.seq => {
                return Err(Declined::PastTheEnd);
            }
            (Change::Ack { seq }, Some((_, cursor))) if seq.get() <= cursor.acked.seq => None,
            (Change::Ack { seq }, Some((backlog, cursor))) if seq.get() <= backlog.row.gone.seq => {
                let cell = archived.map_or(0, |it| CursorChange::FLAG | it.ts.get());
                self.data.is_extended.then_some((cursor.added_at, cell))
            }
            (Change::Ack { seq }, Some((backlog, cursor))) => {
                Some((cursor.added_at, backlogs.after(backlog, seq.get()).cell))
            }
            _ => match (self.judge_add(id, change, None, limits), archived) {
                (Err(Declined::Gone), Some(InArchive { ts, through: Some(through) })) => {
                    // What follows the archives is briefly too much for the backlog, until they have synced it.
                    let add = self.judge_add(id, change, Some(through), limits).map_err(|_| Declined::NotNow)?;
                    add.map(|_| (ts.get(), CursorChange::FLAG | through.get()))
                }
                (add, _) => add?.map(|add| {
                    let within = backlog.zip(add.after).filter(|(backlog, after)| *after >= backlog.row.gone.seq);
                    within.map_or((0, 0), |(it, after)| (it.row.added_at, backlogs.after(it, after).cell))
                }),
            },
        };
        Ok(found.map(|(added_at, cell)| CursorChange { id, change, added_at, cell }.into()))
    }

    /// For an ack: where its cursor is among all, and whether it frees a quarter of the quota.
    pub(crate) fn weigh_ack(&self, command: Command) -> Option<(usize, bool)> {
        let ack = command.change().filter(|it| matches!(it.change, Change::Ack { .. }))?;
        let (at, backlog) = (self.data.cursors.index(ack.id).ok()?, self.data.backlogs.get(ack.id.participant())?);
        let freed = ack.cell.saturating_sub(self.data.cursors.all[at].acked.max(backlog.row.acked).cell);
        Some((at, ack.flagged_cell().is_none() && freed >= backlog.row.quota / 4))
    }

    /// `None` if the add would change nothing. A majority has archived all from its start up to `archived`.
    fn judge_add(
        &self,
        id: CursorId,
        change: Change,
        archived: Option<OrderNo>,
        limits: DataLimits,
    ) -> Result<Option<Add>, Declined> {
        let (bytes, seen, after, drop_after) = match change {
            Change::Add { quota, seen } if id.is_named() || id.participant().is_some() => (quota, seen, None, None),
            Change::AddCursor { quota, seen, after, drop_after } if id.is_named() => (quota, seen, after, drop_after),
            _ => return Err(Declined::Unsupported),
        };
        let (backlogs, cells) = (&self.data.backlogs, |bytes: usize| (bytes / CELL) as u64);
        let (backlog, rule) = (backlogs.get(id.participant()), self.data.cursors.get(id).map(|it| it.drop_after));
        let (before, used, was_capped) = backlog.map_or((0, 0, false), |it| (it.row.quota, it.used(), it.cap.is_set));
        let usual = || backlog.map_or_else(|| self.data.first_quota(id, limits), |_| before);
        let (quota, is_capped) = match bytes {
            0 => (usual(), was_capped),
            NO_QUOTA if self.is_archiving() => (usual(), false),
            _ => (bytes.div_ceil(CELL as u64), self.data.is_extended),
        };
        let (is_new, drop_after) = (rule.is_none(), drop_after.or(rule).unwrap_or_default());
        let after = after.filter(|_| is_new).map(ParticipantSeq::get);
        let pool = self.data.pool_of(id.participant());
        if (quota, is_capped, Some(drop_after)) == (before, was_capped, rule) {
            Ok(None)
        } else if seen < backlog.map_or(self.data.removed_at, |backlog| backlog.row.changed_at) {
            Err(Declined::Stale)
        } else if self.data.is_orphan(id) {
            Err(Declined::NotRegistered)
        } else if quota < used.max(cells(QUOTA_MIN)) {
            Err(Declined::QuotaTooSmall)
        } else if (backlog.is_none() && pool.backlogs >= REGISTERED_MAX) || (is_new && pool.cursors >= CURSORS_MAX) {
            Err(Declined::TooMany)
        } else if quota > before && pool.quotas - before + quota > cells(limits.backlog) {
            Err(Declined::NoMemory)
        } else {
            let reach = after.map(|after| self.reach_for(id.participant(), after, quota - used, archived));
            Ok(Some(Add { quota, after, reach: reach.transpose()?, drop_after, is_capped }))
        }
    }

    /// How far a backlog must reach back, by at most `room` cells, so that all after a number is kept.
    fn reach_for(
        &self,
        of: Option<NodeId>,
        after: u64,
        mut room: u64,
        archived: Option<OrderNo>,
    ) -> Result<u64, Declined> {
        let last = Some(self.last_of(of)).filter(|last| after <= *last).ok_or(Declined::PastTheEnd)?;
        let backlog = self.data.backlogs.get(of);
        let kept = backlog.map_or(last, |backlog| backlog.row.acked.seq);
        if let Some(slowest) = backlog.and_then(|backlog| self.data.slowest_in_archive(backlog)) {
            return (slowest.acked.seq <= after || archived.is_some()).then_some(kept).ok_or(Declined::Gone);
        }
        let archived = archived.filter(|through| self.retained_from() <= through.next());
        let mut earlier = backwards(&self.records, of, self.order_at(of, kept));
        for seq in (after..kept).rev() {
            let record = earlier.next();
            if archived.is_some_and(|through| record.is_none_or(|it| it.order() <= through)) {
                return Ok(seq + 1);
            }
            let cells = record.map(|it| cells_of(transaction_len(it.total().into(), it.data().len())));
            room = cells.and_then(|cells| room.checked_sub(cells)).ok_or(Declined::Gone)?;
        }
        Ok(after)
    }

    fn judge_delivered(&self, it: CursorChange) -> Option<Add> {
        let archived = it.flagged_cell().filter(|_| self.data.is_extended).map(OrderNo::new);
        self.judge_add(it.id, it.change, archived, self.data.limits.unwrap_or(DataLimits::LEAST)).ok()?
    }

    /// The bytes that all quotas take after an add, if the arena is too small for them.
    pub(crate) fn room_for_add(&self, command: Command) -> Option<usize> {
        let it = command.change()?;
        self.room_for_quota(it.id.participant(), self.judge_delivered(it)?.quota)
    }

    fn room_for_quota(&self, of: Option<NodeId>, quota: u64) -> Option<usize> {
        let backlogs = &self.data.backlogs;
        let others = backlogs.quotas() - backlogs.get(of).map_or(0, |backlog| backlog.row.quota);
        Some(narrow(others + quota) * CELL).filter(|all| *all > backlogs.capacity())
    }

    /// Makes the change of the command that is being delivered, unless it is outdated.
    pub(super) fn change_cursor(&mut self, it: CursorChange) {
        let data = &mut self.data;
        match (it.change, data.backlogs.index(it.id.participant()), data.cursors.index(it.id)) {
            (Change::Remove { seen }, Ok(at), Ok(own))
                if !data.is_overtaken(&data.backlogs.all()[at], &data.cursors.all[own], seen) =>
            {
                data.cursors.all.remove(own);
                data.on_removal(at, self.counters.delivered);
                data.remove_companions(it.id, self.counters.delivered);
            }
            (Change::Ack { seq }, Ok(at), Ok(own)) => data.ack(at, own, (seq.get(), it), data.service_time(self.time)),
            (Change::Remove { .. } | Change::Ack { .. }, ..) => {}
            _ => self.add(it),
        }
    }

    fn add(&mut self, it: CursorChange) {
        let Some(Add { quota, after, reach, drop_after, is_capped }) = self.judge_delivered(it) else { return };
        let (of, position) = (it.id.participant(), self.delivered());
        let (old, slowest) = (self.data.backlogs.get(of).copied(), self.data.cursors.slowest(of).copied());
        let within = match old.zip(after.map(|after| Mark::from_parts(after, it.cell))) {
            Some((Backlog { row, .. }, start)) if start.seq > row.acked.seq => {
                // Otherwise its server had not seen this part of the backlog. The client asks again.
                if row.added_at != it.added_at || !row.acked.precedes(start) || !start.precedes(row.end) {
                    return;
                }
                Some(start)
            }
            _ => None,
        };
        let at = self.set_quota(of, quota);
        match reach {
            Some(reach) => self.reach_back(at, reach, quota),
            // The participant may not have applied what is still retained. Half of the quota stays free for what comes.
            None if old.is_none() => self.reach_back(at, 0, quota / 2),
            None => {}
        }

        let data = &mut self.data;
        let slowest = slowest.filter(|slowest| after.is_none_or(|after| slowest.acked.seq <= after));
        let (start, own) = (data.backlogs.all()[at].row.acked, data.cursors.index(it.id));
        let seq = after.or(slowest.map(|slowest| slowest.acked.seq)).unwrap_or(start.seq);
        let acked = within.unwrap_or(updated!(start, seq));
        let oldest = slowest.map_or(Timestamp::new(it.added_at), |slowest| slowest.oldest);
        let (since, oldest) =
            (data.service_time(self.time), if seq < start.seq { oldest } else { Timestamp::default() });
        let moved_at = if data.is_extended { since } else { Timestamp::default() };
        let new = CursorRow { id: it.id, added_at: position, acked, drop_after, since, moved_at, oldest };
        match own {
            Ok(own) => data.cursors.all[own] = CursorRow { drop_after, since, ..data.cursors.all[own] },
            Err(own) => data.cursors.all.insert(own, new),
        }
        let is_same = old.is_some_and(|old| (old.row.quota, old.cap.is_set) == (quota, is_capped));
        if !(data.is_extended && is_same && own.is_err() && slowest.is_some()) {
            data.backlogs.row_mut(at).changed_at = position;
        }
        data.backlogs.cap_mut(at).is_set = is_capped;
        data.cursors.reindex();
        data.follow_new_cursors(at);
        data.share_rule(it.id);
    }

    /// Resizes a backlog, or makes an empty one. Returns where it is among all.
    pub(super) fn set_quota(&mut self, of: Option<NodeId>, quota: u64) -> usize {
        if let Some(room) = self.room_for_quota(of, quota) {
            self.data.backlogs.reserve(room);
            self.data.cursors.reserve();
        }
        let (position, end) = (self.delivered(), Mark::from_parts(self.last_of(of), FIRST_CELL));
        let backlogs = &mut self.data.backlogs;
        let at = backlogs.index(of).unwrap_or_else(|at| {
            let row = BacklogRow::from_parts(of.unwrap_or_default(), position, position, quota, end, end, end);
            backlogs.insert(at, updated!(row, is_order = of.is_none()));
            at
        });
        if backlogs.all()[at].row.quota != quota {
            backlogs.resize(at, quota);
        }
        at
    }

    /// Puts the retained transactions after a number before a backlog, as long as that has at most `most` cells.
    pub(super) fn reach_back(&mut self, at: usize, after: u64, most: u64) {
        let (row, mut buf) = (self.data.backlogs.all()[at].row, [0; TRANSACTION_MAX]);
        let newest = self.order_at(row.participant(), row.acked.seq);
        for (_, record) in (after..row.acked.seq).zip(backwards(&self.records, row.participant(), newest)) {
            if !self.data.backlogs.prepend(at, record.encode(&mut buf), most) {
                break;
            }
        }
    }
}
