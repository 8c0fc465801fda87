//! Frees from a backlog what a majority of the servers has archived (R-ARCHIVED).
//!
//! A cursor may then lie before its backlog: it is *in the archive*. It keeps a timestamp at or before that of its next
//! transaction, and no archive deletes anything from there on ([`Ledger::keep_from`]).
//!
//! **Why a quarter.** An archive must already protect what a command is about to free, but one forgotten transaction
//! should not fill it. So it protects a backlog that holds a quarter of its quota, and a command frees at least that.
//! It does nothing if the backlog's start has moved, since the backlog may have held less in between.
//! **In force** from the entry that requires [`Features::AFTER_8CEFF1D`]. That format also changes which commands are
//! outdated (`changes`), and when a cursor is dropped (`dropping`).
//! **Not here**: which archives have what (`server::order::archive`).

use ordain_types::{NodeId, OrderNo, Participants, Timestamp};
use ordain_wire::Features;
use ordain_wire::archive::ArchiveNeed;
use ordain_wire::snapshot::{CELL, CursorRow, Mark};
use ordain_wire::transaction::transaction_len;

use super::backlog::{Backlog, cells_of};
use super::commands::Archived;
use super::limits::DataLimits;
use super::state::DataState;
use crate::ledger::state::Ledger;
use crate::mutations::RemovedRule;

/// A backlog that the archives should relieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filling {
    /// Its participant; `None` for the whole order.
    pub of: Option<NodeId>,
    /// The order number of its oldest transaction.
    pub first: OrderNo,
    /// That transaction's number in its sequence.
    pub seq: u64,
    /// Only an archive that has seen so many entries knows its cursors.
    pub changed_at: u64,
}

impl DataState {
    /// Whether archives relieve a backlog, so that its quota limits only its memory.
    pub(super) const fn is_archived(&self, backlog: &Backlog) -> bool {
        self.service.is_archiving && !backlog.cap.is_set
    }

    pub(super) fn slowest_in_archive(&self, backlog: &Backlog) -> Option<&CursorRow> {
        self.cursors.slowest(backlog.row.participant()).filter(|it| backlog.is_in_archive(it))
    }

    /// Whether a rule might free the archives of one of its cursors.
    pub(super) fn is_pinned(&self, backlog: &Backlog) -> bool {
        backlog.has_rule && self.slowest_in_archive(backlog).is_some()
    }

    /// The format comes into force at this entry. A quota that is not the default was asked for, so it stays a cap.
    pub(crate) fn extend(&mut self, ts: Timestamp, position: u64) {
        self.is_extended = true;
        let Some(limits) = self.limits else { return };
        self.service.last = ts;
        for at in 0..self.backlogs.all().len() {
            let row = self.backlogs.row_mut(at);
            row.changed_at = position;
            self.backlogs.cap_mut(at).is_set = row.quota != (limits.default_quota() / CELL) as u64;
        }
    }

    /// The quota of a participant that is added without one, in cells. With archives it is only a buffer, so it
    /// shrinks to leave room for many more.
    pub(super) fn default_quota(&self, limits: DataLimits) -> u64 {
        let pool = self.pool_of(None);
        let free = limits.backlog.saturating_sub(super::backlog::narrow(pool.quotas) * CELL);
        let share = DataLimits { backlog: free / (16 + pool.backlogs) * 16, ..limits };
        (if self.service.is_archiving { share } else { limits }.default_quota() / CELL) as u64
    }

    pub(super) fn on_archived(&mut self, it: Archived) {
        let Ok(at) = self.backlogs.index(it.of) else { return };
        let backlog @ Backlog { row, .. } = self.backlogs.all()[at];
        let is_current = (row.changed_at, row.acked.seq) == (it.changed_at, it.start);
        if is_current && self.is_archived(&backlog) && row.acked.precedes(it.through) && it.through.precedes(row.end) {
            self.leave_to_archive(at, it.through, it.oldest);
        }
    }

    /// `oldest` is the timestamp of the backlog's first transaction, or earlier.
    pub(super) fn leave_to_archive(&mut self, at: usize, through: Mark, oldest: Timestamp) {
        let row = self.backlogs.all()[at].row;
        let passed = self.cursors.of_mut(row.participant()).iter_mut();
        passed.filter(|it| (row.acked.seq..through.seq).contains(&it.acked.seq)).for_each(|it| it.oldest = oldest);
        self.backlogs.follow(at, through);
    }
}

impl Ledger {
    /// Whether archives relieve the backlogs.
    #[must_use]
    pub const fn is_archiving(&self) -> bool {
        self.data.service.is_archiving
    }

    /// Whether the format that archives need is in force.
    #[must_use]
    pub const fn has_archive_format(&self) -> bool {
        self.data.is_extended
    }

    /// The quota of a participant that is added without one under these limits, in bytes.
    #[must_use]
    pub fn default_quota(&self, limits: DataLimits) -> u64 {
        self.data.default_quota(limits) * CELL as u64
    }

    /// No archive may delete a transaction with this timestamp, or a later one.
    #[must_use]
    pub fn keep_from(&self) -> Option<Timestamp> {
        let data = &self.data;
        let needed = data.backlogs.all().iter().filter(|_| data.is_extended).filter_map(|backlog| {
            if let Some(cursor) = data.slowest_in_archive(backlog) {
                return Some(cursor.oldest);
            }
            (!backlog.cap.is_set && backlog.used() >= backlog.row.quota / 4).then_some(())?;
            // A snapshot may have left out its first transactions, because a later entry leaves them to the archives.
            let oldest = data.backlogs.head_after(backlog, backlog.row.acked).map(|(_, ts)| ts);
            Some(oldest.filter(|_| backlog.row.gone == backlog.row.acked).unwrap_or_default())
        });
        needed.min().filter(|_| !data.backlogs.mutation.is(RemovedRule::DeleteNeeded))
    }

    /// Whether a cursor needs this number of a participant's sequence, or of the whole order.
    #[must_use]
    pub fn is_needed(&self, of: Option<NodeId>, number: u64) -> bool {
        self.data.cursors.slowest(of).is_some_and(|it| it.acked.seq < number)
    }

    /// The oldest timestamp that a cursor needs of the archives alone.
    #[must_use]
    pub fn left_to_archives(&self) -> Option<Timestamp> {
        self.data.backlogs.all().iter().filter_map(|it| self.data.slowest_in_archive(it)).map(|it| it.oldest).min()
    }

    /// What cursors need of the archives alone, if anything.
    #[must_use]
    pub fn archive_need(&self) -> Option<ArchiveNeed> {
        let mut oldest: Option<(&Backlog, &CursorRow)> = None;
        let mut in_memory_from = OrderNo::default();
        for backlog in self.data.backlogs.all() {
            let Some(cursor) = self.data.slowest_in_archive(backlog) else { continue };
            let head = self.data.backlogs.head_after(backlog, backlog.row.acked);
            in_memory_from = in_memory_from.max(head.map_or(self.retained_from(), |(order, _)| order));
            if oldest.is_none_or(|(_, known)| cursor.oldest < known.oldest) {
                oldest = Some((backlog, cursor));
            }
        }
        let (backlog, cursor) = oldest?;
        Some(ArchiveNeed {
            since: cursor.oldest,
            last: OrderNo::new(in_memory_from.min(self.retained_from()).get().saturating_sub(1)),
            participant: backlog.row.participant(),
            first_seq: cursor.acked.seq + 1,
            last_seq: backlog.row.acked.seq,
        })
    }

    /// Whether a cursor with a rule needs the archives.
    #[must_use]
    pub fn may_drop_from_archive(&self) -> bool {
        self.data.backlogs.all().iter().any(|backlog| self.data.is_pinned(backlog))
    }

    /// The backlog at this place among all, if it fills up and the archives may relieve it. `None` past the last.
    #[must_use]
    pub fn filling(&self, at: usize) -> Option<Option<Filling>> {
        let backlog @ Backlog { row, .. } = self.data.backlogs.all().get(at)?;
        let is_due = self.data.is_archived(backlog) && backlog.used() >= row.quota / 8 * 3 && row.gone == row.acked;
        let head = is_due.then(|| self.data.backlogs.head_after(backlog, row.acked)).flatten();
        Some(head.map(|(first, _)| Filling {
            of: row.participant(),
            first,
            seq: row.acked.seq + 1,
            changed_at: row.changed_at,
        }))
    }

    /// Whether archives that have all up to this order number may free a backlog.
    #[must_use]
    pub fn frees(&self, of: Option<NodeId>, last: OrderNo) -> bool {
        self.archived(of, last).is_some()
    }

    /// The command that frees a backlog up to this order number, if that is at least a quarter of its quota.
    pub(crate) fn archived(&self, of: Option<NodeId>, last: OrderNo) -> Option<Archived> {
        let (backlogs, backlog) = (&self.data.backlogs, self.data.backlogs.get(of)?);
        let row = Some(backlog.row).filter(|row| row.gone == row.acked)?;
        let (mut low, mut high) = (row.acked.seq, row.end.seq);
        while low < high {
            let middle = low + (high - low) / 2;
            let (next, _) = backlogs.head_after(backlog, backlogs.after(backlog, middle))?;
            if next <= last { low = middle + 1 } else { high = middle }
        }
        let (through, (_, oldest)) = (backlogs.after(backlog, low), backlogs.head_after(backlog, row.acked)?);
        let it = Archived { of, changed_at: row.changed_at, start: row.acked.seq, through, oldest };
        (through.cell - row.acked.cell >= row.quota / 4).then_some(it)
    }

    /// For a restore: the numbers that cursors need and no backlog holds, in the sequence of each participant or the whole order.
    #[doc(hidden)]
    pub fn sequences_in_archives(&self) -> impl Iterator<Item = (Option<NodeId>, core::ops::RangeInclusive<u64>)> {
        self.data.backlogs.all().iter().filter_map(|backlog| {
            let slowest = self.data.slowest_in_archive(backlog)?;
            Some((backlog.row.participant(), slowest.acked.seq + 1..=backlog.row.acked.seq))
        })
    }

    /// For a restore: leaves the older half of each backlog to the archive, if it has no room for a transaction.
    pub(crate) fn relieve(&mut self, participants: Participants<'_>, data_len: usize) {
        let cells = cells_of(transaction_len(participants.len(), data_len));
        for of in participants.iter().map(Some).chain([None]) {
            while let Ok(at) = self.data.backlogs.index(of)
                && let backlog @ Backlog { row, .. } = self.data.backlogs.all()[at]
                && backlog.used() + cells > row.quota
            {
                if !self.data.is_extended {
                    self.require(self.time, Features::AFTER_8CEFF1D);
                }
                let backlogs = &self.data.backlogs;
                let through = backlogs.after(&backlog, row.acked.seq + (row.end.seq - row.acked.seq).div_ceil(2));
                let (_, oldest) = backlogs.head_after(&backlog, row.acked).unwrap_or_default();
                self.data.leave_to_archive(at, through, oldest);
            }
        }
    }
}
