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

use super::backlog::{cells_of, narrow};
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
    Soon,
    None,
}

impl DataState {
    /// The service time of the entry that is being delivered.
    pub(super) const fn service_time(&self, ts: Timestamp) -> Timestamp {
        Timestamp::new(ts.get().saturating_sub(self.service.paused))
    }

    /// The same, for an entry that shows that the cluster serves.
    pub(crate) fn tick(&mut self, ts: Timestamp) -> Timestamp {
        if self.is_extended {
            let gap = ts.since(core::mem::replace(&mut self.service.last, ts));
            if gap > OUTAGE && !self.backlogs.mutation.is(RemovedRule::CountOutages) {
                self.service.paused = self.service.paused.saturating_add(gap.get());
            }
        }
        self.service_time(ts)
    }

    #[cold]
    fn make_room(&mut self, at: usize, cells: u64, now: Timestamp, position: u64) -> Room {
        let is_early = self.is_extended && now.since(*self.backlogs.cap_mut(at).full_since.get_or_insert(now)) < GRACE;
        let backlog = self.backlogs.all()[at];
        if is_early && self.is_archived(&backlog) {
            return Room::Soon;
        }
        match self.drop_cursors(at, (now, position), |it| backlog.held_by(it) + cells > backlog.row.quota) {
            Room::Soon if !is_early => Room::None,
            room => room,
        }
    }

    /// Drops the cursors that are in the way, if the rules of all of them allow it. The slowest must be one of them.
    fn drop_cursors(
        &mut self,
        at: usize,
        (now, position): (Timestamp, u64),
        is_in_the_way: impl Fn(&CursorRow) -> bool,
    ) -> Room {
        let (backlog, mutation) = (self.backlogs.all()[at], self.backlogs.mutation);
        let (of, row) = (backlog.row.participant(), backlog.row);
        let is_early = |it: &CursorRow| now.since(it.since) < it.drop_after && !mutation.is(RemovedRule::DropEarly);
        let stays = |it: &CursorRow| is_in_the_way(it) && (it.drop_after.get() == 0 || is_early(it));
        let own = self.cursors.of(of);
        if self.cursors.slowest(of).is_some_and(stays) || own.iter().any(stays) {
            return Room::None;
        }
        // Unless one replica keeps up, dropping another helps nobody, and the participant could lose transactions.
        let running = own.iter().filter(|it| !(self.has_votes && votes::is_stopped(it.id)));
        let others = || running.clone().filter(|it| !is_in_the_way(it) && backlog.held_by(it) <= row.quota / 2);
        let is_alive = |it: &CursorRow| !self.is_extended || it.acked == row.end || now.since(it.moved_at) < ALIVE;
        if !row.is_order && !others().any(is_alive) {
            return if others().next().is_some() { Room::Soon } else { Room::None };
        }
        let before = self.cursors.all.len();
        self.cursors.drop_where(of, is_in_the_way);
        self.on_removal(at, position);
        self.remove_companions_of_dropped(before - self.cursors.all.len(), position);
        Room::Now
    }

    /// The archives are full: drops the cursors that need them, as far as their rules allow.
    pub(super) fn drop_from_archive(&mut self, now: Timestamp, position: u64) {
        for at in (0..self.backlogs.all().len()).rev() {
            let backlog = self.backlogs.all()[at];
            if self.is_pinned(&backlog) {
                self.drop_cursors(at, (now, position), |it| backlog.is_in_archive(it));
            }
        }
    }
}

impl Ledger {
    /// Finds room in the backlogs for a transaction with `data_len` bytes of data, or says why the first has none.
    #[inline(never)]
    pub(crate) fn first_full(&mut self, participants: Participants<'_>, data_len: usize) -> Option<Why> {
        let (cells, data) = (cells_of(transaction_len(participants.len(), data_len)), &mut self.data);
        let now = data.tick(self.time);
        let mut refusal = |of: Option<NodeId>, cause: Cause| {
            let at = data.backlogs.index(of).ok()?;
            let backlog = &data.backlogs.all()[at];
            (backlog.used() + cells > backlog.row.quota).then_some(())?;
            match data.make_room(at, cells, now, self.counters.delivered) {
                Room::Now => None,
                Room::Soon => Some(Refusal::Overloaded.into()),
                Room::None => Some(cause.into()),
            }
        };
        let first = participants.iter().zip(0..u8::MAX).find_map(|(id, at)| refusal(Some(id), Cause::Backlogged(at)));
        let why = first.or_else(|| refusal(None, Cause::OrderBacklogged));
        why.filter(|_| !data.backlogs.mutation.is(RemovedRule::IgnoreQuota))
    }

    /// Whether service time has stood still for `idle` up to `clock`, although a rule waits for it.
    pub(crate) fn needs_tick(&self, clock: Timestamp, idle: Span) -> bool {
        let data = &self.data;
        let now = data.service_time(data.service.last);
        let mut waiting = data.backlogs.all().iter().filter(|it| it.has_rule && it.used() > 0 || data.is_pinned(it));
        data.is_extended
            && clock.since(data.service.last) >= idle
            && waiting.any(|backlog| {
                data.cursors.of(backlog.row.participant()).iter().any(|it| {
                    now.since(it.moved_at) < ALIVE
                        || (it.acked != backlog.row.end && now.since(it.since) < it.drop_after)
                })
            })
    }

    /// How many cursors their rules have dropped, and the last, unless a snapshot came after it.
    #[must_use]
    pub fn dropped_cursors(&self) -> (u64, Option<CursorId>) {
        (self.data.cursors.dropped, self.data.cursors.last_dropped.back().copied())
    }

    /// Those after the first `known`, each with its count, as far as this ledger has dropped them itself.
    pub fn dropped_after(&self, known: u64) -> impl Iterator<Item = (u64, CursorId)> {
        let (count, names) = (self.data.cursors.dropped, &self.data.cursors.last_dropped);
        let new = narrow(count.saturating_sub(known)).min(names.len());
        (count - new as u64..).map(|before| before + 1).zip(names.range(names.len() - new..).copied())
    }
}
