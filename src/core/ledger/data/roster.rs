//! The roster: all cursors as bytes, which an archive stores whenever one is added, changed or removed.
//!
//! **Why.** Such commands have no order number, so a restore that replays archived transactions would miss them.
//! `docs/reference/archive-format.md` has the layout.

use alloc::vec::Vec;

use ordain_types::{NodeId, OrderNo, Span, Timestamp, updated};
use ordain_wire::Features;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{CELL, CursorRow};

use super::backlog::BACKLOG_SLOTS;
use super::cursors::CURSOR_SLOTS;
use super::dropping::buffers::BUFFER_MIN;
use crate::state::Ledger;

const HEAD_LEN: usize = 3 * 8;
const WORDS: usize = 7;
const ENTRY_LEN: usize = 8 * WORDS + 32;
/// It stands in place of a participant.
const WHOLE_ORDER: u64 = u64::MAX;

/// The cursors of a ledger at one moment.
#[derive(Clone, Debug)]
pub struct Roster {
    /// The ledger's last number.
    pub last: OrderNo,
    /// Its time.
    pub time: Timestamp,
    /// Vote sequences were in force.
    has_votes: bool,
    /// Sorted by their ids.
    cursors: Vec<Listed>,
}

#[derive(Clone, Copy, Debug)]
struct Listed {
    id: CursorId,
    acked: u64,
    /// The last number of its sequence.
    last: u64,
    /// Its next transaction has this timestamp, or a later one.
    oldest: Timestamp,
    /// In bytes.
    quota: u64,
    is_capped: bool,
    drop_after: Span,
}

impl Listed {
    fn decode(bytes: &[u8; ENTRY_LEN]) -> Option<Self> {
        let words: [u64; WORDS] = bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        let [participant, acked, last, oldest, quota, is_capped, drop_after] = words;
        let participant =
            if participant == WHOLE_ORDER { None } else { Some(NodeId::new(participant.try_into().ok()?)) };
        if acked > last || quota < BUFFER_MIN as u64 {
            return None;
        }
        Some(Self {
            id: CursorId::from_padded(participant, &bytes[8 * WORDS..])?,
            acked,
            last,
            oldest: Timestamp::new(oldest),
            quota,
            is_capped: is_capped != 0,
            drop_after: Span::new(drop_after),
        })
    }
}

impl Roster {
    /// The most bytes of one.
    pub const LEN_MAX: usize = HEAD_LEN + CURSOR_SLOTS * ENTRY_LEN;

    /// A number that changes whenever a ledger's cursors are added, changed or removed.
    #[must_use]
    pub const fn revision(ledger: &Ledger) -> u64 {
        ledger.data.cursors.revision
    }

    /// Replaces `bytes` with that of a ledger. It allocates nothing if they have room for [`Self::LEN_MAX`].
    pub fn write(ledger: &Ledger, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.extend(ledger.last_order().get().to_le_bytes());
        bytes.extend(ledger.time().get().to_le_bytes());
        bytes.extend(u64::from(ledger.data.rules.has_votes()).to_le_bytes());
        for state in ledger.backlogs() {
            let participant = state.cursor.participant();
            let words: [u64; WORDS] = [
                participant.map_or(WHOLE_ORDER, |id| id.get().into()),
                state.acked.get(),
                state.last.get(),
                state.oldest.unwrap_or_default().get(),
                state.quota,
                ledger.data.backlogs.get(participant).is_some_and(|backlog| backlog.cap.is_set).into(),
                state.drop_after.unwrap_or_default().get(),
            ];
            bytes.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
            bytes.extend_from_slice(state.cursor.padded());
        }
    }

    /// `None` if no ledger can have written these bytes.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let [last, time, votes] = bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        let (entries, []) = bytes[HEAD_LEN..].as_chunks() else { return None };
        let cursors = entries.iter().map(Listed::decode).collect::<Option<_>>()?;
        let roster = Self { last: OrderNo::new(last), time: Timestamp::new(time), has_votes: votes != 0, cursors };
        let is_sorted = roster.cursors.is_sorted_by(|one, next| one.id < next.id);
        let fits = roster.cursors.len() <= CURSOR_SLOTS && roster.backlogs().count() <= BACKLOG_SLOTS;
        (is_sorted && fits).then_some(roster)
    }

    /// The memory that its backlogs take.
    #[must_use]
    pub fn quotas(&self) -> u64 {
        self.backlogs().fold(0, |sum, cursors| sum.saturating_add(cursors[0].quota))
    }

    /// The cursors of each backlog.
    fn backlogs(&self) -> impl Iterator<Item = &[Listed]> {
        self.cursors.chunk_by(|one, next| one.id.participant() == next.id.participant())
    }

    fn get(&self, id: CursorId) -> Option<&Listed> {
        self.cursors.get(self.cursors.binary_search_by_key(&id, |listed| listed.id).ok()?)
    }
}

impl Ledger {
    /// For a restore: makes the ledger's set of cursors that of `roster`. The roster must have been written at the
    /// order number that this ledger has now reached.
    ///
    /// A cursor that the ledger has already is not advanced, since its participant's database may be as old as this
    /// ledger's backup.
    ///
    /// # Panics
    /// If the roster is of another moment.
    pub fn adopt(&mut self, roster: &Roster) {
        assert_eq!(roster.last, self.last_order(), "a roster of another moment");
        // A change of cursors is stamped with the count of delivered entries, by which stale commands are recognised.
        // The archive lacks the commands that made these changes, so they count as one entry, to get a new stamp.
        self.counters.delivered += 1;
        if roster.has_votes {
            self.require_for_restore(self.time, Features::VOTES);
        }
        self.remove_outdated_cursors(roster);
        for cursors in roster.backlogs() {
            self.adopt_backlog(cursors);
        }
    }

    /// For a restore: removes a cursor, if it exists.
    pub fn remove_cursor(&mut self, id: CursorId) {
        let Ok(index) = self.data.cursors.index(id) else { return };
        let Ok(backlog) = self.data.backlogs.index(id.participant()) else { return };
        // Like the changes of a roster, this counts as one entry, to get a new stamp.
        self.counters.delivered += 1;
        self.data.cursors.all.remove(index);
        self.data.on_removal(backlog, self.counters.delivered);
    }

    /// Removes the cursors that had been removed by the time at which `roster` was written.
    fn remove_outdated_cursors(&mut self, roster: &Roster) {
        for index in (0..self.data.cursors.all.len()).rev() {
            let cursor = self.data.cursors.all[index];
            // No cursor moves backwards. If the roster has it at an earlier number, it was removed and added again.
            if roster.get(cursor.id).is_none_or(|listed| listed.acked < cursor.acked.seq) {
                let backlog = self.data.backlogs.index(cursor.id.participant()).expect("a cursor has a backlog");
                self.data.cursors.all.remove(index);
                self.data.on_removal(backlog, self.counters.delivered);
            }
        }
    }

    /// Creates or resizes the backlog that these cursors of a roster share, and adds the cursors that it lacks.
    fn adopt_backlog(&mut self, cursors: &[Listed]) {
        // Each cursor of a roster repeats the fields of its backlog.
        let Listed { id, last, is_capped, .. } = cursors[0];
        let participant = id.participant();
        self.enable_adopted_cursors();
        // The roster knows no transaction of the participant. If this ledger does, the participant has expired since,
        // and its sequence begins again.
        if let Some(participant) = participant
            && last == 0
        {
            self.forget(participant);
        }

        // The backlog is filled first, because each new cursor looks up its place in it.
        let backlog_index = self.size_and_fill_adopted_backlog(cursors);
        for listed in cursors {
            self.adopt_cursor(backlog_index, listed);
        }
        self.data.backlogs.cap_mut(backlog_index).is_set = is_capped;
        // Find the slowest cursor again, free what lies before it, and note whether any cursor has a `drop_after`.
        self.data.cursors.reindex();
        self.data.follow_new_cursors(backlog_index);
    }

    /// Puts in force what a roster's cursors depend on, in case the backup is older than the commands that did so.
    fn enable_adopted_cursors(&mut self) {
        // Backlogs need limits of data, which `apply_offers` sets. In a running cluster, the first command does that.
        if self.data.limits.is_none() {
            self.apply_offers();
        }
        // Only in the archive's format can a cursor lie before its backlog.
        self.require_for_restore(self.time, Features::ARCHIVE_FORMAT);
    }

    /// Creates or resizes the backlog that these cursors of a roster share. Then copies retained transactions in front
    /// of its start, back to the slowest of these cursors or until it is full. Returns its index.
    fn size_and_fill_adopted_backlog(&mut self, cursors: &[Listed]) -> usize {
        let Listed { id, last, quota, .. } = cursors[0];
        let participant = id.participant();
        let old_backlog = self.data.backlogs.get(participant).copied();
        // A backlog cannot shrink below what it holds.
        let cells = (quota / CELL as u64).max(old_backlog.map_or(0, |old| old.used()));
        let has_cursor_in_archive = old_backlog.is_some_and(|old| self.data.slowest_in_archive(&old).is_some());
        let backlog_index = self.set_quota(participant, cells);
        // A cursor in the archive lies before the backlog, and names no valid cell. If the backlog grew back past that
        // cursor, the cursor would point to a wrong place in it. So nothing is copied then.
        if !has_cursor_in_archive {
            let slowest_seq = cursors.iter().map(|listed| listed.acked).min().unwrap_or(last);
            self.reach_back(backlog_index, slowest_seq, cells);
        }
        backlog_index
    }

    /// Adds a roster's cursor to the backlog at this index. One that exists keeps its place, and takes only
    /// the roster's `drop_after`, whose time begins anew.
    fn adopt_cursor(&mut self, backlog_index: usize, listed: &Listed) {
        let Listed { id, drop_after, .. } = *listed;
        let data = &mut self.data;
        let now = data.service_time(self.time);
        let index = match data.cursors.index(id) {
            Ok(known) => {
                data.cursors.all[known].drop_after = drop_after;
                data.cursors.all[known].since = now;
                return;
            }
            Err(index) => index,
        };
        let backlog = data.backlogs.all()[backlog_index];
        let seq = listed.acked.min(backlog.row.end.seq);
        // A cursor before the start of its backlog reads from the archive. The backlog then cannot tell the timestamp
        // of its next transaction, so the roster's is kept.
        let is_in_archive = seq < backlog.row.acked.seq;
        let acked = if is_in_archive { updated!(backlog.row.acked, seq) } else { data.backlogs.after(&backlog, seq) };
        let oldest = if is_in_archive { listed.oldest } else { Timestamp::default() };
        let added_at = self.counters.delivered;
        let row = CursorRow { id, added_at, acked, drop_after, since: now, moved_at: now, oldest, is_late: false };
        data.cursors.all.insert(index, row);
        data.cursors.are_named |= id.is_named();
    }
}
