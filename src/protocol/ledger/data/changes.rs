//! Adds, acknowledges and removes cursors (R-BACKLOG, R-CURSOR).
//!
//! A change is judged twice by the same code: by the server that a client asks, and by all when its command is delivered.
//! **Invariants**: no outcome at delivery depends on cells, since a snapshot may have left them out.
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Span, updated};
use ordain_wire::command::{Change, Declined, QUOTA_MIN, REGISTERED_MAX};
use ordain_wire::data::cursor::{CURSORS_MAX, CursorId};
use ordain_wire::snapshot::{BacklogRow, CELL, CursorRow, Mark};
use ordain_wire::transaction::{TRANSACTION_MAX, transaction_len};

use super::backlog::{cells_of, narrow};
use super::commands::{Command, CursorChange};
use super::limits::DataLimits;
use crate::ledger::records::{Record, Records};
use crate::ledger::state::Ledger;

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
    drop_after: Span,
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

impl Ledger {
    /// The command that makes a change under these limits; `None` if things are as wanted already.
    pub(crate) fn command_for(
        &self,
        id: CursorId,
        change: Change,
        limits: DataLimits,
    ) -> Result<Option<Command>, Declined> {
        let (backlogs, backlog) = (&self.data.backlogs, self.data.backlogs.get(id.participant()));
        let found = match (change, backlog.zip(self.data.cursors.get(id))) {
            (Change::Remove { .. }, None) => None,
            (Change::Remove { seen }, Some((backlog, _))) if backlogs.is_overtaken(backlog, seen) => {
                return Err(Declined::Stale);
            }
            (Change::Remove { .. }, Some(_)) => Some((0, 0)),
            (Change::Ack { .. }, None) => return Err(Declined::NotRegistered),
            (Change::Ack { seq }, Some((backlog, _))) if seq.get() > backlog.row.end.seq => {
                return Err(Declined::PastTheEnd);
            }
            (Change::Ack { seq }, Some((backlog, cursor))) => (seq.get() > backlog.row.gone.seq.max(cursor.acked.seq))
                .then(|| (cursor.added_at, backlogs.after(backlog, seq.get()).cell)),
            _ => self.judge_add(id, change, limits)?.map(|add| {
                let within = backlog.zip(add.after).filter(|(backlog, after)| *after >= backlog.row.gone.seq);
                within.map_or((0, 0), |(backlog, after)| (backlog.row.added_at, backlogs.after(backlog, after).cell))
            }),
        };
        Ok(found.map(|(added_at, cell)| CursorChange { id, change, added_at, cell }.into()))
    }

    /// For an ack: where its cursor is among all, and whether it moves by a quarter of the quota.
    pub(crate) fn weigh_ack(&self, command: Command) -> Option<(usize, bool)> {
        let ack = command.change().filter(|it| matches!(it.change, Change::Ack { .. }))?;
        let (at, backlog) = (self.data.cursors.index(ack.id).ok()?, self.data.backlogs.get(ack.id.participant())?);
        Some((at, ack.cell.saturating_sub(self.data.cursors.all[at].acked.cell) >= backlog.row.quota / 4))
    }

    /// `None` if the add would change nothing.
    fn judge_add(&self, id: CursorId, change: Change, limits: DataLimits) -> Result<Option<Add>, Declined> {
        let (bytes, seen, after, drop_after) = match change {
            Change::Add { quota, seen } if id.is_named() || id.participant().is_some() => (quota, seen, None, None),
            Change::AddCursor { quota, seen, after, drop_after } if id.is_named() => (quota, seen, after, drop_after),
            _ => return Err(Declined::Unsupported),
        };
        let (backlogs, cells) = (&self.data.backlogs, |bytes: usize| (bytes / CELL) as u64);
        let (backlog, rule) = (backlogs.get(id.participant()), self.data.cursors.get(id).map(|it| it.drop_after));
        let (before, used) = backlog.map_or((0, 0), |backlog| (backlog.row.quota, backlog.used()));
        let quota = match (bytes, backlog) {
            (0, Some(_)) => before,
            (0, None) => cells(limits.default_quota()),
            _ => bytes.div_ceil(CELL as u64),
        };
        let (is_new, drop_after) = (rule.is_none(), drop_after.or(rule).unwrap_or_default());
        let after = after.filter(|_| is_new).map(ParticipantSeq::get);
        if quota == before && rule == Some(drop_after) {
            Ok(None)
        } else if seen < backlog.map_or(self.data.removed_at, |backlog| backlog.row.changed_at) {
            Err(Declined::Stale)
        } else if quota < used.max(cells(QUOTA_MIN)) {
            Err(Declined::QuotaTooSmall)
        } else if (backlog.is_none() && backlogs.all().len() == REGISTERED_MAX)
            || (is_new && self.data.cursors.all.len() == CURSORS_MAX)
        {
            Err(Declined::TooMany)
        } else if quota > before && backlogs.quotas() - before + quota > cells(limits.backlog) {
            Err(Declined::NoMemory)
        } else {
            after.map_or(Ok(()), |after| self.check_start(id.participant(), after, quota - used))?;
            Ok(Some(Add { quota, after, drop_after }))
        }
    }

    /// Whether all after a number is in the backlog, or is retained and fits `room` more cells.
    fn check_start(&self, of: Option<NodeId>, after: u64, mut room: u64) -> Result<(), Declined> {
        let last = Some(self.last_of(of)).filter(|last| after <= *last).ok_or(Declined::PastTheEnd)?;
        let kept = self.data.backlogs.get(of).map_or(last, |backlog| backlog.row.acked.seq);
        let mut earlier = backwards(&self.records, of, self.order_at(of, kept));
        for _ in after..kept {
            let cells = earlier.next().map(|it| cells_of(transaction_len(it.total().into(), it.data().len())));
            room = cells.and_then(|cells| room.checked_sub(cells)).ok_or(Declined::Gone)?;
        }
        Ok(())
    }

    /// The bytes that all quotas take after an add, if the arena is too small for them.
    pub(crate) fn room_for_add(&self, command: Command) -> Option<usize> {
        let CursorChange { id, change, .. } = command.change()?;
        let add = self.judge_add(id, change, self.data.limits.unwrap_or(DataLimits::LEAST)).ok()??;
        self.room_for_quota(id.participant(), add.quota)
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
            (Change::Remove { seen }, Ok(at), Ok(cursor))
                if !data.backlogs.is_overtaken(&data.backlogs.all()[at], seen) =>
            {
                data.cursors.all.remove(cursor);
                data.on_removal(at, self.counters.delivered);
            }
            (Change::Ack { seq }, Ok(at), Ok(cursor)) => {
                let (cursor, through) = (&mut data.cursors.all[cursor], Mark::from_parts(seq.get(), it.cell));
                let is_ahead = cursor.acked != through && cursor.acked.precedes(through);
                if cursor.added_at == it.added_at && is_ahead && through.precedes(data.backlogs.all()[at].row.end) {
                    (cursor.acked, cursor.since) = (through, self.time);
                    data.follow_cursors(at);
                }
            }
            (Change::Remove { .. } | Change::Ack { .. }, ..) => {}
            _ => self.add(it),
        }
    }

    fn add(&mut self, it: CursorChange) {
        let (of, limits) = (it.id.participant(), self.data.limits.unwrap_or(DataLimits::LEAST));
        let Ok(Some(Add { quota, after, drop_after })) = self.judge_add(it.id, it.change, limits) else { return };
        let old = self.data.backlogs.get(of).map(|backlog| backlog.row);
        let within = match old.zip(after.map(|after| Mark::from_parts(after, it.cell))) {
            Some((row, start)) if start.seq > row.acked.seq => {
                // Otherwise its server had not seen this part of the backlog. The client asks again.
                if row.added_at != it.added_at || !row.acked.precedes(start) || !start.precedes(row.end) {
                    return;
                }
                Some(start)
            }
            _ => None,
        };
        let at = self.set_quota(of, quota);
        match after {
            Some(after) => self.reach_back(at, after, quota),
            // The participant may not have applied what is still retained. Half of the quota stays free for what comes.
            None if old.is_none() => self.reach_back(at, 0, quota / 2),
            None => {}
        }
        let (acked, since) = (within.unwrap_or(self.data.backlogs.all()[at].row.acked), self.time);
        let (added_at, cursors) = (self.delivered(), &mut self.data.cursors);
        match cursors.index(it.id) {
            Ok(own) => cursors.all[own] = CursorRow { drop_after, since, ..cursors.all[own] },
            Err(own) => cursors.all.insert(own, CursorRow { id: it.id, added_at, acked, drop_after, since }),
        }
        self.data.follow_cursors(at);
    }

    /// Resizes a backlog, or makes an empty one. Returns where it is among all.
    fn set_quota(&mut self, of: Option<NodeId>, quota: u64) -> usize {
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
        backlogs.row_mut(at).changed_at = position;
        if backlogs.all()[at].row.quota != quota {
            backlogs.resize(at, quota);
        }
        at
    }

    /// Puts the retained transactions after a number before a backlog, as long as that has at most `most` cells.
    fn reach_back(&mut self, at: usize, after: u64, most: u64) {
        let (row, mut buf) = (self.data.backlogs.all()[at].row, [0; TRANSACTION_MAX]);
        let newest = self.order_at(row.participant(), row.acked.seq);
        for (_, record) in (after..row.acked.seq).zip(backwards(&self.records, row.participant(), newest)) {
            if !self.data.backlogs.prepend(at, record.encode(&mut buf), most) {
                break;
            }
        }
    }
}
