//! What happens when a backlog is full: its senders wait, cursors are dropped, or the transaction is refused (R-DROP).
//!
//! **Why service time.** A cursor cannot move while nothing is ordered, so an outage must not count against it. The
//! ledger sees an outage as a gap between timestamps. While a timeout runs in an idle order, servers order barriers.
//! **In force**: service time, the sign of life and waiting come with the archive's format (`rules`).
//!
//! **Votes** (R-DROP-VOTER). A vote cursor stays behind even while its service is idle, and is of no use without its
//! replica's own cursor. So a backlog of votes judges and drops whole replicas. While it is full, no replica can move a
//! cursor, so the servers give the sign of life for them.

pub(super) mod buffers;
mod fitting;

use ordain_types::{Cause, DATA_MAX, NodeId, Participants, Span, Timestamp, mutate};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::snapshot::CursorRow;
use ordain_wire::transaction::transaction_len;

use super::backlog::{Backlog, cells_of, narrow};
use super::state::DataState;
use crate::state::Ledger;
use crate::state::verdict::Why;

/// A longer gap between entries is an outage.
const OUTAGE: Span = Span::secs(1);
/// A cursor that has moved within this time has a live reader.
const ALIVE: Span = Span::secs(1);
/// How long a full backlog waits for the archives or for a sign of life. Meanwhile its senders are told to retry.
const GRACE: Span = Span::secs(2);
/// The bounds of the advised wait. The upper one is low, because the sender's other requests wait as well.
const RETRY_MIN_MS: u8 = 5;
const RETRY_MAX_MS: u8 = 50;

/// When dropping cursors makes room in a backlog.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Room {
    Now,
    /// A replica that keeps up would remain, but it must first show that it is alive.
    AfterSignOfLife,
    None,
}

/// Tells a sender to retry after an eighth of the time for which its backlog has been full. All servers order and
/// journal each retry, so retries must become rarer while a backlog stays full.
fn back_off(full_for: Span) -> Why {
    let full_for_ms = full_for.get() / Span::millis(1).get();
    let wait_ms = u8::try_from(full_for_ms / 8).unwrap_or(u8::MAX);
    Why::NoRoomYet { retry_after_ms: wait_ms.clamp(RETRY_MIN_MS, RETRY_MAX_MS) }
}

impl DataState {
    /// The service time of the entry that is being delivered.
    pub(super) const fn service_time(&self, ts: Timestamp) -> Timestamp {
        Timestamp::new(ts.get().saturating_sub(self.service.paused))
    }

    /// Notes an entry that shows that the cluster serves, and returns its service time.
    pub(crate) fn tick(&mut self, ts: Timestamp) -> Timestamp {
        if self.rules.has_archive_format() {
            let gap = ts.since(self.service.last);
            self.service.last = ts;
            let is_outage = gap > OUTAGE;
            mutate!(CountOutages in self.backlogs.mutation => let is_outage = false);
            if is_outage {
                self.service.paused = self.service.paused.saturating_add(gap.get());
            }
        }
        self.service_time(ts)
    }

    /// The index of a participant's backlog, if it has one that lacks room for so many cells.
    #[inline]
    fn full_backlog(&self, participant: Option<NodeId>, cells: u64) -> Option<usize> {
        let index = self.backlogs.index(participant).ok()?;
        (!self.backlogs.all()[index].has_room(cells)).then_some(index)
    }

    /// Makes room for `cells` in the backlog at `index` by dropping cursors, for the entry at `position`. Otherwise its
    /// sender is told to retry, or the entry is refused for `cause`.
    #[cold]
    fn make_room(&mut self, index: usize, cells: u64, now: Timestamp, position: u64, cause: Cause) -> Result<(), Why> {
        // For `GRACE` after a backlog fills, senders are told to retry if the archives or a sign of life may free it.
        // That wait is in force only with the archive's format.
        let mut full_for = Span::default();
        if self.rules.has_archive_format() {
            let full_since = self.backlogs.cap_mut(index).full_since.get_or_insert(now);
            full_for = now.since(*full_since);
        }
        let is_in_grace = self.rules.has_archive_format() && full_for < GRACE;
        let backlog = self.backlogs.all()[index];
        if is_in_grace && self.is_archived(&backlog) {
            // The archives can free it without the loss of a cursor.
            return Err(back_off(full_for));
        }
        let is_in_the_way = |cursor: &CursorRow| backlog.held_by(cursor) + cells > backlog.row.quota;
        match self.judge_drop(&backlog, now, is_in_the_way) {
            Room::Now => {
                self.drop_cursors(index, position, is_in_the_way);
                Ok(())
            }
            Room::AfterSignOfLife if is_in_grace => Err(back_off(full_for)),
            Room::AfterSignOfLife | Room::None => Err(cause.into()),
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
            // The cursors of the whole order are no participant's replicas, so none of them has to remain (R-DROP).
            return Room::Now;
        }
        // A backlog of votes is judged by whole replicas (R-DROP-VOTER).
        let has_voters = self.rules.drops_voters() && cursors.iter().any(|cursor| votes::is_vote_cursor(cursor.id));
        // Unless one replica keeps up, dropping another helps nobody, and the participant could lose transactions. A
        // replica that needs more than half the quota does not count, since it may soon be in the way itself.
        let keeps_up = |cursor: &CursorRow| {
            !is_in_the_way(cursor) && backlog.held_by(cursor) <= row.quota / 2 && self.can_serve(cursor, has_voters)
        };
        if cursors.iter().any(|cursor| keeps_up(cursor) && self.has_live_replica(cursor, now)) {
            Room::Now
        } else if cursors.iter().any(keeps_up) {
            Room::AfterSignOfLife
        } else {
            Room::None
        }
    }

    /// A replica that has reported that it has stopped serves nobody. In a backlog of votes (`has_voters`), that report
    /// is looked up for the cursor's replica. In any other, the report is itself a cursor, which must not count.
    fn can_serve(&self, cursor: &CursorRow, has_voters: bool) -> bool {
        if has_voters {
            self.voter_of(cursor).is_some_and(|voter| self.cursors.get(votes::stopped_cursor(voter.id)).is_none())
        } else {
            !(self.rules.has_votes() && votes::is_stopped(cursor.id))
        }
    }

    /// Whether a cursor shows life, or for a vote cursor, its replica's own cursor does.
    fn has_live_replica(&self, cursor: &CursorRow, now: Timestamp) -> bool {
        self.shows_life(cursor, now) || self.voter_of(cursor).is_some_and(|voter| self.shows_life(voter, now))
    }

    /// Whether a cursor has caught up, or has just moved. Before the archive's format, moves are not timed, so every
    /// cursor counts as alive.
    fn shows_life(&self, cursor: &CursorRow, now: Timestamp) -> bool {
        let backlog = self.backlogs.get(cursor.id.participant()).expect("a cursor has a backlog");
        !self.rules.has_archive_format() || cursor.acked == backlog.row.end || now.since(cursor.moved_at) < ALIVE
    }

    /// Whether a cursor has a rule, and has been behind without moving for as long as that says.
    fn has_timed_out(&self, cursor: &CursorRow, now: Timestamp) -> bool {
        let is_over = |cursor: &CursorRow| {
            mutate!(DropEarly in self.backlogs.mutation => return true);
            now.since(cursor.since) >= cursor.drop_after
        };
        let has_rule = cursor.drop_after.get() > 0;
        // A vote cursor stays behind even while its service is idle. So it times out only if the same replica's cursor
        // in the service's calls, which `voter_of` finds, has timed out too.
        has_rule && is_over(cursor) && self.voter_of(cursor).is_none_or(is_over)
    }

    /// For a vote cursor, its replica's own cursor, by which it is judged.
    fn voter_of(&self, cursor: &CursorRow) -> Option<&CursorRow> {
        if !self.rules.drops_voters() || !votes::is_vote_cursor(cursor.id) {
            return None;
        }
        self.replica_of(cursor.id)
    }

    /// Delivers the word of a server that a replica of this service listens. The server cannot tell which one.
    pub(super) fn on_sign_of_life(&mut self, service: NodeId, now: Timestamp) {
        let Some(sequence) = votes::sequence_of(service).filter(|_| self.rules.drops_voters()) else { return };
        for cursor in self.cursors.of_mut(Some(sequence)) {
            cursor.moved_at = now;
        }
    }

    /// Drops the cursors that are in the way in the backlog at `index`, for the entry at `position`.
    ///
    /// A replica of a service has a cursor in the backlog of calls, and another in the backlog of votes. If its vote
    /// cursor is in the way, both are dropped.
    fn drop_cursors(&mut self, index: usize, position: u64, is_in_the_way: impl Fn(&CursorRow) -> bool) {
        let participant = self.backlogs.all()[index].row.participant();
        // Each round drops one replica's cursor in the calls. That also removes its vote cursor, so the loop ends.
        while let Some(voter) = self.first_voter(participant, &is_in_the_way) {
            mutate!(DropVotesAlone in self.backlogs.mutation => break);
            // `judge_drop` has found a replica that stays. Its cursors keep both backlogs, so `index` remains valid.
            let calls_index = self.backlogs.index(voter.participant()).expect("a cursor has a backlog");
            self.drop_from_backlog(calls_index, position, |cursor| cursor.id == voter);
        }
        self.drop_from_backlog(index, position, is_in_the_way);
    }

    /// The own cursor of the first replica whose vote cursor in this sequence satisfies `is_such`.
    fn first_voter(&self, sequence: Option<NodeId>, is_such: impl Fn(&CursorRow) -> bool) -> Option<CursorId> {
        let mut cursors = self.cursors.of(sequence).iter().filter(|cursor| is_such(cursor));
        cursors.find_map(|cursor| self.voter_of(cursor)).map(|voter| voter.id)
    }

    fn drop_from_backlog(&mut self, index: usize, position: u64, is_in_the_way: impl Fn(&CursorRow) -> bool) {
        let participant = self.backlogs.all()[index].row.participant();
        let before = self.cursors.all.len();
        self.cursors.drop_where(participant, is_in_the_way);
        self.on_removal(index, position);
        self.remove_companions_of_dropped(before - self.cursors.all.len(), position);
    }

    /// Whether more service time could change which cursors of this backlog may be dropped.
    fn waits_for_time(&self, backlog: &Backlog, now: Timestamp) -> bool {
        // Dropping takes a cursor with a `drop_after`, and something to free: either cells of the backlog, or archived
        // transactions that a cursor still needs (`is_pinned`).
        let may_drop = (backlog.has_rule && backlog.used() > 0) || self.is_pinned(backlog);
        if !may_drop {
            return false;
        }
        self.cursors.of(backlog.row.participant()).iter().any(|cursor| {
            // `moved_at` is the cursor's last sign of life. It has been behind without moving from `since` on.
            let counts_as_alive = now.since(cursor.moved_at) < ALIVE;
            let timeout_runs = cursor.acked != backlog.row.end && now.since(cursor.since) < cursor.drop_after;
            counts_as_alive || timeout_runs
        })
    }

    /// Drops the cursors that need the archives, as far as their `drop_after` allows. The entry at `position` has
    /// reported that the archives are full.
    pub(super) fn drop_from_archive(&mut self, now: Timestamp, position: u64) {
        // Go backwards, because a backlog is removed with its last cursor.
        for index in (0..self.backlogs.all().len()).rev() {
            let backlog = self.backlogs.all()[index];
            let is_in_the_way = |cursor: &CursorRow| backlog.is_in_archive(cursor);
            // `is_pinned` says that a cursor needs the archives, and that some cursor has a `drop_after`.
            let may_drop_now = self.is_pinned(&backlog) && self.judge_drop(&backlog, now, is_in_the_way) == Room::Now;
            if may_drop_now {
                self.drop_cursors(index, position, is_in_the_way);
            }
        }
    }
}

impl Ledger {
    /// R-MOVE: whether the order has ended here, so that a successor can continue it without a loss.
    #[must_use]
    #[inline]
    pub const fn is_moving(&self) -> bool {
        self.data.cursors.has_moving && self.data.rules.stops_for_move()
    }

    /// Finds room in the backlogs for a transaction with `data_len` bytes of data, or says why the first has none.
    #[inline(never)]
    pub(crate) fn first_full(&mut self, participants: Participants<'_>, data_len: usize) -> Option<Why> {
        if self.is_moving() {
            // No session remembers this refusal, so the sender's retry gets its place from the successor.
            return Some(Why::NoRoomYet { retry_after_ms: RETRY_MAX_MS });
        }
        let why = self.find_room_in_all(participants, data_len).err();
        mutate!(IgnoreQuota in self.data.backlogs.mutation => return None);
        why
    }

    #[inline]
    fn find_room_in_all(&mut self, participants: Participants<'_>, data_len: usize) -> Result<(), Why> {
        let cells = cells_of(transaction_len(participants.len(), data_len));
        let now = self.data.tick(self.time);
        let position = self.counters.delivered;
        if data_len > DATA_MAX {
            // Short data fits half of the smallest quota.
            self.fit_backlogs(participants, cells)?;
        }
        for (id, index) in participants.iter().zip(0..u8::MAX) {
            if let Some(full) = self.data.full_backlog(Some(id), cells) {
                self.data.make_room(full, cells, now, position, Cause::Backlogged(index))?;
            }
        }
        if let Some(full) = self.data.full_backlog(None, cells) {
            self.data.make_room(full, cells, now, position, Cause::OrderBacklogged)?;
        }
        Ok(())
    }

    /// Whether the backlogs can take a decision of `data_len` bytes as they are, and without it filling half of one.
    pub(crate) fn has_spare_room(&self, sequence: NodeId, data_len: usize) -> bool {
        let cells = cells_of(transaction_len(1, data_len));
        let mut backlogs = [Some(sequence), None].into_iter().filter_map(|id| self.data.backlogs.get(id));
        backlogs.all(|backlog| backlog.has_room(cells) && 2 * cells <= backlog.row.quota)
    }

    /// Finds room for a decision as for any transaction, and returns whether there is some. One that exceeds half of a
    /// quota drops no cursor (R-FIT), but is not refused either: it waits until the backlog is empty enough.
    pub(crate) fn make_room_for_decision(&mut self, sequence: NodeId, data_len: usize) -> bool {
        let cells = cells_of(transaction_len(1, data_len));
        let now = self.data.service_time(self.time);
        let position = self.counters.delivered;
        [Some(sequence), None].into_iter().all(|participant| {
            let Some(full) = self.data.full_backlog(participant, cells) else { return true };
            let may_drop = 2 * cells <= self.data.backlogs.all()[full].row.quota;
            may_drop && self.data.make_room(full, cells, now, position, Cause::OrderBacklogged).is_ok()
        })
    }

    /// Whether service time has stood still for `idle` up to `clock`, although a rule waits for it.
    #[must_use]
    pub fn needs_tick(&self, clock: Timestamp, idle: Span) -> bool {
        let data = &self.data;
        if !data.rules.has_archive_format() || clock.since(data.service.last) < idle {
            return false;
        }
        let now = data.service_time(data.service.last);
        data.backlogs.all().iter().any(|backlog| data.waits_for_time(backlog, now))
    }

    /// Whether a rule may soon be asked to make room for votes.
    #[must_use]
    pub fn are_votes_filling_up(&self) -> bool {
        let data = &self.data;
        data.vote_backlogs().any(|(_, backlog)| {
            // Under load, a backlog that the archives relieve is often half full.
            let is_half_full = !data.is_archived(backlog) && backlog.used() > backlog.row.quota / 2;
            backlog.has_rule && (is_half_full || backlog.cap.full_since.is_some())
        })
    }

    /// The services whose backlog of votes is full, and whose slowest replica can be dropped as soon as a replica that
    /// keeps up shows that it is alive.
    pub fn awaiting_sign_of_life(&self) -> impl Iterator<Item = NodeId> {
        let data = &self.data;
        let now = data.service_time(data.service.last);
        data.vote_backlogs().filter_map(move |(service, backlog)| {
            let is_slowest = |cursor: &CursorRow| backlog.held_by(cursor) == backlog.used();
            let awaits =
                backlog.cap.full_since.is_some() && data.judge_drop(backlog, now, is_slowest) == Room::AfterSignOfLife;
            awaits.then_some(service)
        })
    }

    /// How many cursors their rules have dropped, and the last, unless a snapshot came after it.
    #[must_use]
    pub fn dropped_cursors(&self) -> (u64, Option<CursorId>) {
        (self.data.cursors.dropped, self.data.cursors.last_dropped.back().copied())
    }

    /// The latest few cursors of the whole order that were dropped, and not added again. Those from before a snapshot
    /// are left out.
    pub fn missing_cursors_of_order(&self) -> impl Iterator<Item = CursorId> {
        self.data.cursors.missing_of_order.into_iter().flatten()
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
