//! What happens when a backlog is full: its senders wait, cursors are dropped, or the transaction is refused (R-DROP).
//!
//! **Why service time.** A cursor cannot move while nothing is ordered, so an outage must not count against it. The
//! ledger sees an outage as a gap between timestamps. While a timeout runs in an idle order, servers order barriers.
//! **In force**: service time, the sign of life and waiting come with the archive's format (`archived`).

use ordain_types::{Cause, NodeId, Participants, Refusal, Span, Timestamp};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::snapshot::CursorRow;
use ordain_wire::transaction::transaction_len;

use super::backlog::{Backlog, cells_of, narrow};
use super::state::DataState;
use crate::ledger::state::Ledger;
use crate::ledger::state::verdict::Why;
use crate::mutations::RemovedRule;

/// A longer gap between entries is an outage.
const OUTAGE: Span = Span::secs(1);
/// A cursor that has moved within this time has a live reader.
const ALIVE: Span = Span::secs(1);
/// How long a full backlog waits for the archives or for a sign of life. Meanwhile its senders are told to retry.
const GRACE: Span = Span::secs(2);

/// Whether a transaction gets into a backlog.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Room {
    Now,
    /// The archives, or a replica's sign of life, may still make room. The sender is told to retry.
    Soon,
    /// The transaction is refused.
    None,
}

impl Room {
    fn or_refuse(self, cause: Cause) -> Result<(), Why> {
        match self {
            Self::Now => Ok(()),
            Self::Soon => Err(Refusal::Overloaded.into()),
            Self::None => Err(cause.into()),
        }
    }
}

impl DataState {
    /// The service time of the entry that is being delivered.
    pub(super) const fn service_time(&self, ts: Timestamp) -> Timestamp {
        Timestamp::new(ts.get().saturating_sub(self.service.paused))
    }

    /// Notes an entry that shows that the cluster serves, and returns its service time.
    pub(crate) fn tick(&mut self, ts: Timestamp) -> Timestamp {
        if self.has_archive_format {
            let gap = ts.since(self.service.last);
            self.service.last = ts;
            if gap > OUTAGE && !self.backlogs.mutation.is(RemovedRule::CountOutages) {
                self.service.paused = self.service.paused.saturating_add(gap.get());
            }
        }
        self.service_time(ts)
    }

    /// Finds room for so many cells in a participant's backlog, if it has one, for the entry at `position`.
    #[inline]
    fn find_room(&mut self, participant: Option<NodeId>, cells: u64, now: Timestamp, position: u64) -> Room {
        match self.backlogs.index(participant) {
            Ok(index) if !self.backlogs.all()[index].has_room(cells) => self.make_room(index, cells, now, position),
            _ => Room::Now,
        }
    }

    #[cold]
    fn make_room(&mut self, index: usize, cells: u64, now: Timestamp, position: u64) -> Room {
        let mut is_in_grace = false;
        if self.has_archive_format {
            let full_since = self.backlogs.cap_mut(index).full_since.get_or_insert(now);
            is_in_grace = now.since(*full_since) < GRACE;
        }
        let backlog = self.backlogs.all()[index];
        if is_in_grace && self.is_archived(&backlog) {
            // The archives can free it without the loss of a cursor.
            return Room::Soon;
        }
        let is_in_the_way = |cursor: &CursorRow| backlog.held_by(cursor) + cells > backlog.row.quota;
        match self.judge_drop(&backlog, now, is_in_the_way) {
            Room::Now => {
                self.drop_cursors(index, position, is_in_the_way);
                Room::Now
            }
            Room::Soon if is_in_grace => Room::Soon,
            Room::Soon | Room::None => Room::None,
        }
    }

    /// Decides when all cursors that are in the way may be dropped. The slowest must be one of them.
    fn judge_drop(&self, backlog: &Backlog, now: Timestamp, is_in_the_way: impl Fn(&CursorRow) -> bool) -> Room {
        let row = &backlog.row;
        let cursors = self.cursors.of(row.participant());
        let stays = |cursor: &CursorRow| is_in_the_way(cursor) && !self.has_timed_out(cursor, now);
        // The slowest alone often decides, which saves a pass over all.
        if self.cursors.slowest(row.participant()).is_some_and(stays) || cursors.iter().any(stays) {
            return Room::None;
        }
        if row.is_order {
            return Room::Now;
        }
        // Unless one replica keeps up, dropping another helps nobody, and the participant could lose transactions.
        let is_stopped = |cursor: &CursorRow| self.has_votes && votes::is_stopped(cursor.id);
        let keeps_up = |cursor: &CursorRow| {
            !is_stopped(cursor) && !is_in_the_way(cursor) && backlog.held_by(cursor) <= row.quota / 2
        };
        let is_alive = |cursor: &CursorRow| {
            !self.has_archive_format || cursor.acked == row.end || now.since(cursor.moved_at) < ALIVE
        };
        if cursors.iter().any(|cursor| keeps_up(cursor) && is_alive(cursor)) {
            Room::Now
        } else if cursors.iter().any(keeps_up) {
            Room::Soon
        } else {
            Room::None
        }
    }

    /// Whether a cursor has a rule, and has been behind without moving for as long as that says.
    fn has_timed_out(&self, cursor: &CursorRow, now: Timestamp) -> bool {
        let has_rule = cursor.drop_after.get() > 0;
        has_rule && (now.since(cursor.since) >= cursor.drop_after || self.backlogs.mutation.is(RemovedRule::DropEarly))
    }

    fn drop_cursors(&mut self, index: usize, position: u64, is_in_the_way: impl Fn(&CursorRow) -> bool) {
        let participant = self.backlogs.all()[index].row.participant();
        let before = self.cursors.all.len();
        self.cursors.drop_where(participant, is_in_the_way);
        self.on_removal(index, position);
        self.remove_companions_of_dropped(before - self.cursors.all.len(), position);
    }

    /// Whether more service time could change which cursors of this backlog may be dropped.
    fn waits_for_time(&self, backlog: &Backlog, now: Timestamp) -> bool {
        let may_drop = (backlog.has_rule && backlog.used() > 0) || self.is_pinned(backlog);
        if !may_drop {
            return false;
        }
        self.cursors.of(backlog.row.participant()).iter().any(|cursor| {
            let counts_as_alive = now.since(cursor.moved_at) < ALIVE;
            let timeout_runs = cursor.acked != backlog.row.end && now.since(cursor.since) < cursor.drop_after;
            counts_as_alive || timeout_runs
        })
    }

    /// The archives are full: drops the cursors that need them, as far as their rules allow.
    pub(super) fn drop_from_archive(&mut self, now: Timestamp, position: u64) {
        // Go backwards, because a backlog is removed with its last cursor.
        for index in (0..self.backlogs.all().len()).rev() {
            let backlog = self.backlogs.all()[index];
            let is_in_the_way = |cursor: &CursorRow| backlog.is_in_archive(cursor);
            if self.is_pinned(&backlog) && self.judge_drop(&backlog, now, is_in_the_way) == Room::Now {
                self.drop_cursors(index, position, is_in_the_way);
            }
        }
    }
}

impl Ledger {
    /// Finds room in the backlogs for a transaction with `data_len` bytes of data, or says why the first has none.
    #[inline(never)]
    pub(crate) fn first_full(&mut self, participants: Participants<'_>, data_len: usize) -> Option<Why> {
        let why = self.find_room_in_all(participants, data_len).err();
        if self.data.backlogs.mutation.is(RemovedRule::IgnoreQuota) { None } else { why }
    }

    #[inline]
    fn find_room_in_all(&mut self, participants: Participants<'_>, data_len: usize) -> Result<(), Why> {
        let cells = cells_of(transaction_len(participants.len(), data_len));
        let now = self.data.tick(self.time);
        let position = self.counters.delivered;
        for (id, index) in participants.iter().zip(0..u8::MAX) {
            self.data.find_room(Some(id), cells, now, position).or_refuse(Cause::Backlogged(index))?;
        }
        self.data.find_room(None, cells, now, position).or_refuse(Cause::OrderBacklogged)
    }

    /// Whether service time has stood still for `idle` up to `clock`, although a rule waits for it.
    pub(crate) fn needs_tick(&self, clock: Timestamp, idle: Span) -> bool {
        let data = &self.data;
        if !data.has_archive_format || clock.since(data.service.last) < idle {
            return false;
        }
        let now = data.service_time(data.service.last);
        data.backlogs.all().iter().any(|backlog| data.waits_for_time(backlog, now))
    }

    /// How many cursors their rules have dropped, and the last, unless a snapshot came after it.
    #[must_use]
    pub fn dropped_cursors(&self) -> (u64, Option<CursorId>) {
        (self.data.cursors.dropped, self.data.cursors.last_dropped.back().copied())
    }

    /// The cursors that were dropped after the first `known`, numbered from 1. Those from before a snapshot are left
    /// out.
    pub fn dropped_after(&self, known: u64) -> impl Iterator<Item = (u64, CursorId)> {
        let count = self.data.cursors.dropped;
        let names = &self.data.cursors.last_dropped;
        let new = narrow(count.saturating_sub(known)).min(names.len());
        let numbers = (count - new as u64..).map(|before| before + 1);
        numbers.zip(names.range(names.len() - new..).copied())
    }
}
