//! The backlogs: for each registered participant, a copy of the transactions that it has not acknowledged (R-BACKLOG).
//! The whole order can have one too; it goes by the participant `None`.
//!
//! **Why a copy at delivery.** Others' load can push any record out of retention at any time, so a quota has to cover
//! all that is unacknowledged anyway. With a copy, dropping a record costs nothing.
//! **Layout.** Each backlog is a ring of its quota's size, and the rings lie side by side in one arena, by id. A
//! transaction ([`ordain_wire::transaction`]) takes whole cells. Each cell begins with the low half of its sequence
//! number, so a binary search finds any transaction. Cells are numbered as they are written, the same at all servers.
//! **Invariants**: a backlog has every number after `gone.seq`, up to its participant's last.
//! **Limits**: [`BACKLOG_SLOTS`] backlogs. Adding, resizing or removing one moves the used cells of those after it.
use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::prefetch::prefetch_item;
use ordain_types::{NodeId, OrderNo, Timestamp};
use ordain_wire::snapshot::{BacklogRow, CELL, Cap, CursorRow, Mark};
use ordain_wire::transaction::{TRANSACTION_MAX, len_of};

use super::votes::BACKLOG_SLOTS;
use crate::mutations::Mutation;

const TAG_LEN: usize = 4;
/// The bytes of a transaction in one cell.
const HOLDS: usize = CELL - TAG_LEN;
/// How many cells ahead of a write are prefetched.
const AHEAD: usize = 16;

pub(super) type Cell = [u8; CELL];

pub(super) fn narrow(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The cells of a transaction of `len` bytes.
#[must_use]
pub const fn cells_of(len: usize) -> u64 {
    len.div_ceil(HOLDS) as u64
}

pub(super) const fn bytes(limit: usize) -> usize {
    limit + BACKLOG_SLOTS * (size_of::<Backlog>() + size_of::<(BacklogRow, u64)>())
}

#[expect(clippy::cast_possible_truncation, reason = "a backlog has fewer than 2^32 transactions")]
const fn tag(seq: u64) -> u32 {
    seq as u32
}

/// One backlog, and where it lies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub(crate) row: BacklogRow,
    /// The first cell of its ring in the arena.
    start: usize,
    /// The lowest number of a cell that would lie at `start`.
    base: u64,
    /// Whether one of its cursors may be dropped.
    pub(super) has_rule: bool,
    pub(super) cap: Cap,
}

impl Backlog {
    pub(super) const fn used(&self) -> u64 {
        self.row.end.cell - self.row.acked.cell
    }

    /// Whether a cursor needs transactions that have left the backlog. The cell of its mark then means nothing.
    pub(super) const fn is_in_archive(&self, cursor: &CursorRow) -> bool {
        cursor.acked.seq < self.row.acked.seq
    }

    /// The cells that a cursor needs.
    pub(super) fn held_by(&self, cursor: &CursorRow) -> u64 {
        self.row.end.cell - cursor.acked.max(self.row.acked).cell
    }

    fn slot(&self, cell: u64) -> usize {
        self.start + narrow((cell - self.base) % self.row.quota)
    }

    /// The slots of the cells from `cell` on, around the ring.
    fn slots(&self, cell: u64) -> impl Iterator<Item = usize> + use<> {
        let slot = self.slot(cell);
        (slot..self.start + narrow(self.row.quota)).chain(self.start..slot)
    }

    /// The slots in use, in the order of their addresses.
    fn used_slots(&self) -> [Range<usize>; 2] {
        let (first, limit) = (self.slot(self.row.acked.cell), self.start + narrow(self.row.quota));
        let end = first + narrow(self.used());
        [self.start..self.start + end.saturating_sub(limit), first..end.min(limit)]
    }
}

/// All backlogs.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    /// By id.
    all: Vec<Backlog>,
    arena: Vec<Cell>,
    /// The backlogs as they were when the current snapshot began, each with its end position there.
    pub(super) kept: Vec<(BacklogRow, u64)>,
    pub(crate) mutation: Mutation,
}

impl Backlogs {
    /// Allocates for quotas of `limit` bytes in all.
    pub(super) fn reserve(&mut self, limit: usize) {
        let cells = self.arena.len().max(limit / CELL);
        self.arena.reserve_exact(cells - self.arena.len());
        self.arena.resize(cells, [0; CELL]);
        self.all.reserve_exact(BACKLOG_SLOTS - self.all.len());
        self.kept.reserve_exact(BACKLOG_SLOTS - self.kept.len());
    }

    pub(super) const fn capacity(&self) -> usize {
        self.arena.len() * CELL
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    #[inline(always)]
    pub(crate) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn all(&self) -> &[Backlog] {
        &self.all
    }

    /// The sum of all quotas, in cells.
    pub(super) fn quotas(&self) -> u64 {
        self.all.last().map_or(0, |last| last.start as u64 + last.row.quota)
    }

    /// The same for the backlogs before this index.
    pub(super) fn quotas_before(&self, index: usize) -> u64 {
        self.all.get(index).map_or(self.quotas(), |backlog| backlog.start as u64)
    }

    /// Where a participant's backlog is among all, or would be.
    pub(super) fn index(&self, of: Option<NodeId>) -> Result<usize, usize> {
        let participants = self.all.len() - usize::from(self.has_order());
        match of {
            Some(id) => self.all[..participants].binary_search_by_key(&id, |backlog| backlog.row.id),
            None if self.has_order() => Ok(participants),
            None => Err(participants),
        }
    }

    /// Whether the whole order has a backlog.
    pub(crate) fn has_order(&self) -> bool {
        self.all.last().is_some_and(|last| last.row.is_order)
    }

    pub(crate) fn get(&self, of: impl Into<Option<NodeId>>) -> Option<&Backlog> {
        self.all.get(self.index(of.into()).ok()?)
    }

    pub(super) fn row_mut(&mut self, at: usize) -> &mut BacklogRow {
        &mut self.all[at].row
    }

    pub(super) fn cap_mut(&mut self, at: usize) -> &mut Cap {
        &mut self.all[at].cap
    }

    pub(super) fn set_has_rule(&mut self, at: usize, has_rule: bool) {
        self.all[at].has_rule = has_rule;
    }

    /// Frees all before a mark.
    pub(super) fn follow(&mut self, at: usize, start: Mark) {
        let Backlog { row, cap, .. } = &mut self.all[at];
        if start > row.acked {
            (row.acked, row.gone, cap.full_since) = (start, row.gone.max(start), None);
        }
    }

    /// The order number and the timestamp of the first transaction after a mark that can be read.
    pub(super) fn head_after(&self, backlog: &Backlog, mark: Mark) -> Option<(OrderNo, Timestamp)> {
        let cell = Some(mark.cell.max(backlog.row.gone.cell)).filter(|cell| *cell < backlog.row.end.cell)?;
        let word = |at: usize| u64::from_le_bytes(self.cell(backlog, cell)[TAG_LEN..].as_chunks().0[at]);
        Some((OrderNo::new(word(0)), Timestamp::new(word(1))))
    }

    /// Appends the next transaction of a sequence, for which there is room.
    pub(super) fn append(&mut self, at: usize, seq: u64, transaction: &[u8]) {
        let BacklogRow { id, end, quota, .. } = self.all[at].row;
        let next = Mark::from_parts(end.seq + 1, end.cell + cells_of(transaction.len()));
        self.all[at].row.end = next;
        assert!(next.seq == seq && self.all[at].used() <= quota, "backlog of participant {id}");
        self.write(at, end.cell, next.seq, transaction);
    }

    /// Puts the transaction before the oldest into a backlog, if that then has at most `most` cells.
    pub(super) fn prepend(&mut self, at: usize, transaction: &[u8], most: u64) -> bool {
        let (backlog, cells) = (&mut self.all[at], cells_of(transaction.len()));
        let (oldest, fits) = (backlog.row.acked, backlog.used() + cells <= most);
        if fits {
            let before = Mark::from_parts(oldest.seq - 1, oldest.cell - cells);
            // Cells that a snapshot has left out stay a gap, until the entry that frees them.
            let gone = if backlog.row.gone == oldest { before } else { backlog.row.gone };
            (backlog.row.acked, backlog.row.gone) = (before, gone);
            self.write(at, before.cell, oldest.seq, transaction);
        }
        fits
    }

    fn write(&mut self, at: usize, cell: u64, seq: u64, transaction: &[u8]) {
        let (mut slots, (whole, rest)) = (self.all[at].slots(cell), transaction.as_chunks::<HOLDS>());
        let mut put = |piece: &[u8; HOLDS]| {
            let Some(slot) = slots.next() else { return };
            // The ring is too large for the cache.
            prefetch_item(&self.arena, slot + AHEAD);
            let (head, bytes) = self.arena[slot].split_at_mut(TAG_LEN);
            head.copy_from_slice(&tag(seq).to_le_bytes());
            bytes.copy_from_slice(piece);
        };
        whole.iter().for_each(&mut put);
        if !rest.is_empty() {
            let mut last = [0; HOLDS];
            last[..rest.len()].copy_from_slice(rest);
            put(&last);
        }
    }

    /// Where the transactions after `seq` begin. `seq` must lie from `gone` to the end.
    pub(crate) fn after(&self, backlog: &Backlog, seq: u64) -> Mark {
        let BacklogRow { gone, end, .. } = backlog.row;
        let (mut low, mut high) = (gone.cell, end.cell);
        // If all transactions have one length, two probes find the place.
        let guess = low + (high - low).checked_div(end.seq - gone.seq).unwrap_or(0) * (seq - gone.seq);
        let mut guesses = [guess, guess.wrapping_sub(1)].into_iter();
        while low < high {
            let middle = guesses.find(|guess| (low..high).contains(guess)).unwrap_or(low + (high - low) / 2);
            let found = u32::from_le_bytes(self.arena[backlog.slot(middle)].as_chunks().0[0]);
            if u64::from(found.wrapping_sub(tag(gone.seq))) <= seq - gone.seq {
                low = middle + 1
            } else {
                high = middle
            }
        }
        Mark::from_parts(seq, low)
    }

    /// Copies the transaction at `mark` into `buf`, and moves the mark past it. `None` at the end.
    pub(crate) fn read<'b>(
        &self,
        backlog: &Backlog,
        mark: &mut Mark,
        buf: &'b mut [u8; TRANSACTION_MAX],
    ) -> Option<&'b [u8]> {
        if mark.seq >= backlog.row.end.seq {
            return None;
        }
        let mut cells = backlog.slots(mark.cell).map(|slot| &self.arena[slot][TAG_LEN..]).peekable();
        let bytes = buf.get_mut(..len_of(cells.peek()?.first_chunk()?))?;
        let (whole, rest) = bytes.as_chunks_mut::<HOLDS>();
        whole.iter_mut().zip(&mut cells).for_each(|(piece, cell)| piece.copy_from_slice(cell));
        if !rest.is_empty() {
            rest.copy_from_slice(&cells.next()?[..rest.len()]);
        }
        *mark = Mark::from_parts(mark.seq + 1, mark.cell + cells_of(bytes.len()));
        Some(bytes)
    }

    pub(super) fn cell(&self, backlog: &Backlog, cell: u64) -> &Cell {
        &self.arena[backlog.slot(cell)]
    }

    pub(super) fn cell_mut(&mut self, at: usize, cell: u64) -> &mut Cell {
        &mut self.arena[self.all[at].slot(cell)]
    }

    /// Adds a backlog at the place that [`Backlogs::index`] gave. The arena must have room for its quota.
    pub(super) fn insert(&mut self, at: usize, row: BacklogRow) {
        let start = at.checked_sub(1).map_or(0, |before| self.all[before].start + narrow(self.all[before].row.quota));
        self.move_from(at, start + narrow(row.quota));
        self.all.insert(at, Backlog { row, start, base: 0, has_rule: false, cap: Cap::default() });
    }

    pub(super) fn remove(&mut self, at: usize) {
        let start = self.all.remove(at).start;
        self.move_from(at, start);
    }

    /// Gives a backlog another quota, which holds its used cells and fits the arena.
    pub(super) fn resize(&mut self, at: usize, quota: u64) {
        let old = self.all[at];
        let oldest = old.slot(old.row.acked.cell) - old.start;
        self.arena[old.start..][..narrow(old.row.quota)].rotate_left(oldest);
        (self.all[at].base, self.all[at].row.quota) = (old.row.acked.cell % quota, quota);
        self.all[at].cap.full_since = None;
        self.move_from(at + 1, old.start + narrow(quota));
    }

    /// Moves the backlogs from `at` on, so that the first begins at `start`.
    fn move_from(&mut self, at: usize, start: usize) {
        let Self { all, arena, .. } = self;
        let Some(from) = all.get(at).map(|first| first.start) else { return };
        let used = all[at..].iter().flat_map(Backlog::used_slots);
        let copy = |slots: Range<usize>| arena.copy_within(slots.clone(), slots.start + start - from);
        if start < from {
            used.for_each(copy)
        } else {
            used.rev().for_each(copy)
        }
        all[at..].iter_mut().for_each(|backlog| backlog.start = backlog.start + start - from);
    }
}
