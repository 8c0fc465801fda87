//! The backlogs: for each registered participant, a copy of the transactions that it has not acknowledged (R-BACKLOG).
//! The whole order can have one too; it goes by the participant `None`.
//!
//! **Why a copy at delivery.** Others' load can push any record out of retention at any time, so a quota has to cover
//! all that is unacknowledged anyway. With a copy, dropping a record costs nothing.
//! **Layout.** Each backlog is a ring of its quota's size, and the rings lie side by side in one arena, by id. A
//! transaction ([`ordain_wire::transaction`]) takes whole cells. Each cell begins with the low half of its sequence
//! number, so a binary search finds any transaction. Cells are numbered as they are written, the same at all servers.
//! **Invariants**: a backlog has every number after `gone.seq`, up to its participant's last.
//! **Limits**: `BACKLOG_SLOTS` backlogs. Adding, resizing or removing one moves the used cells of those after it.
use alloc::vec::Vec;
use core::iter;
use core::ops::Range;

use ordain_types::prefetch::{prefetch_bytes, prefetch_item};
use ordain_types::{NodeId, OrderNo, Timestamp};
use ordain_wire::command::{REGISTERED_MAX, ROOM_LEAST};
use ordain_wire::snapshot::{BacklogRow, CELL, Cap, CursorRow, Mark};
use ordain_wire::transaction::{TRANSACTION_MAX, len_of};

use ordain_types::Mutation;

/// The most backlogs, with those of vote sequences and that of the whole order.
pub(super) const BACKLOG_SLOTS: usize = 2 * REGISTERED_MAX + 1;
const TAG_LEN: usize = 4;
/// The bytes of a transaction in one cell.
const CELL_PAYLOAD: usize = CELL - TAG_LEN;
/// How many cells ahead of a write or a read are prefetched.
const AHEAD: usize = 16;

pub(super) type Cell = [u8; CELL];

pub(crate) fn narrow(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The cells of a transaction of `len` bytes.
#[must_use]
pub const fn cells_of(len: usize) -> u64 {
    len.div_ceil(CELL_PAYLOAD) as u64
}

const _: () = assert!(ROOM_LEAST == cells_of(TRANSACTION_MAX) * CELL as u64, "clients judge room by it");

pub(super) const fn bytes(limit: usize) -> usize {
    limit + BACKLOG_SLOTS * (size_of::<Backlog>() + size_of::<KeptBacklog>())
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
    /// The number of a cell that would lie at `start`. It follows the end, so that most slots need no division.
    lap: u64,
    /// Whether one of its cursors may be dropped.
    pub(super) has_rule: bool,
    pub(super) cap: Cap,
}

impl Backlog {
    pub(super) const fn used(&self) -> u64 {
        self.row.end.cell - self.row.acked.cell
    }

    /// Whether its quota allows so many more cells.
    pub(super) const fn has_room(&self, cells: u64) -> bool {
        self.used() + cells <= self.row.quota
    }

    /// Whether a snapshot has left out its first cells. They count as used until the entry that frees them is
    /// delivered.
    pub(super) fn has_gap(&self) -> bool {
        self.row.gone != self.row.acked
    }

    /// Whether a cursor needs transactions that have left the backlog. The cell of its mark then means nothing.
    pub(super) const fn is_in_archive(&self, cursor: &CursorRow) -> bool {
        cursor.acked.seq < self.row.acked.seq
    }

    /// The cells that a cursor needs.
    pub(super) fn held_by(&self, cursor: &CursorRow) -> u64 {
        self.row.end.cell - cursor.acked.max(self.row.acked).cell
    }

    /// How far into the ring the cell with this number lies.
    #[inline]
    const fn offset(&self, cell: u64) -> u64 {
        let quota = self.row.quota;
        match cell.checked_sub(self.lap) {
            Some(ahead) if ahead < quota => ahead,
            Some(ahead) => ahead % quota,
            // The cell lies before `lap`, so count backwards from the ring's last slot, which holds cell `lap - 1`.
            None => quota - 1 - (self.lap - 1 - cell) % quota,
        }
    }

    /// The index in the arena of the cell with this number.
    #[inline]
    fn slot(&self, cell: u64) -> usize {
        self.start + narrow(self.offset(cell))
    }

    /// The slots of the cells from `cell` on, round and round the ring.
    #[inline]
    fn slots(&self, cell: u64) -> impl Iterator<Item = usize> + use<> {
        let start = self.start;
        let end = start + narrow(self.row.quota);
        iter::successors(Some(self.slot(cell)), move |slot| Some(if slot + 1 == end { start } else { slot + 1 }))
    }

    /// The slots in use, in the order of their addresses: first those that have wrapped around, if any, then the older
    /// ones.
    fn used_slots(&self) -> [Range<usize>; 2] {
        let first = self.slot(self.row.acked.cell);
        let limit = self.start + narrow(self.row.quota);
        let end = first + narrow(self.used());
        [self.start..self.start + end.saturating_sub(limit), first..end.min(limit)]
    }
}

/// A backlog in a snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeptBacklog {
    pub(super) row: BacklogRow,
    /// The position after its last row of cells, counted from the first backlog's row.
    pub(super) end: u64,
}

/// All backlogs.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    /// By id.
    all: Vec<Backlog>,
    arena: Vec<Cell>,
    /// The backlogs as they were when the current snapshot began.
    pub(super) kept: Vec<KeptBacklog>,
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

    /// The index of a participant's backlog, or the index at which to insert it. That of the whole order comes last.
    #[inline]
    pub(super) fn index(&self, participant: Option<NodeId>) -> Result<usize, usize> {
        let participants = self.all.len() - usize::from(self.has_order());
        match participant {
            Some(id) => self.all[..participants].binary_search_by_key(&id, |backlog| backlog.row.id),
            None if self.has_order() => Ok(participants),
            None => Err(participants),
        }
    }

    /// Whether the whole order has a backlog.
    pub(crate) fn has_order(&self) -> bool {
        self.all.last().is_some_and(|last| last.row.is_order)
    }

    pub(crate) fn get(&self, participant: impl Into<Option<NodeId>>) -> Option<&Backlog> {
        self.all.get(self.index(participant.into()).ok()?)
    }

    pub(super) fn row_mut(&mut self, index: usize) -> &mut BacklogRow {
        &mut self.all[index].row
    }

    pub(super) fn cap_mut(&mut self, index: usize) -> &mut Cap {
        &mut self.all[index].cap
    }

    pub(super) fn set_has_rule(&mut self, index: usize, has_rule: bool) {
        self.all[index].has_rule = has_rule;
    }

    /// Frees all before a mark.
    pub(super) fn free_before(&mut self, index: usize, start: Mark) {
        let Backlog { row, cap, .. } = &mut self.all[index];
        if start > row.acked {
            row.acked = start;
            row.gone = row.gone.max(start);
            cap.full_since = None;
        }
    }

    /// The order number and the timestamp of the first transaction after a mark that can be read.
    pub(super) fn head_after(&self, backlog: &Backlog, mark: Mark) -> Option<(OrderNo, Timestamp)> {
        let cell = mark.cell.max(backlog.row.gone.cell);
        if cell >= backlog.row.end.cell {
            return None;
        }
        // An encoded transaction begins with these two words.
        let (words, _) = self.cell(backlog, cell)[TAG_LEN..].as_chunks();
        let order = OrderNo::new(u64::from_le_bytes(words[0]));
        let ts = Timestamp::new(u64::from_le_bytes(words[1]));
        Some((order, ts))
    }

    /// Appends the next transaction of a sequence, for which there is room.
    pub(super) fn append(&mut self, index: usize, seq: u64, transaction: &[u8]) {
        let backlog = &mut self.all[index];
        let BacklogRow { id, end, quota, .. } = backlog.row;
        let next = Mark::from_parts(end.seq + 1, end.cell + cells_of(transaction.len()));
        backlog.row.end = next;
        assert!(next.seq == seq && backlog.used() <= quota, "backlog of participant {id}");
        // Move `lap` to the start of the lap that is being written, so that `offset` needs no division for new cells.
        // This affects only speed. So if that lap would begin before cell number 0, `lap` can stay as it is.
        if let Some(lap) = end.cell.checked_sub(backlog.offset(end.cell)) {
            backlog.lap = lap;
        }
        self.write(index, end.cell, next.seq, transaction);
    }

    /// Puts a transaction before the oldest of a backlog, which has room for it.
    pub(super) fn prepend(&mut self, index: usize, transaction: &[u8]) {
        let backlog = &mut self.all[index];
        let cells = cells_of(transaction.len());
        assert!(backlog.has_room(cells), "backlog of participant {} would overwrite its end", backlog.row.id);
        let old_start = backlog.row.acked;
        let new_start = Mark::from_parts(old_start.seq - 1, old_start.cell - cells);
        // The backlog begins at `acked`, and can be read from `gone` on. The two differ only if a snapshot has left out
        // the cells `acked..gone`. Then `gone` must stay, or readers would run into those missing cells.
        if !backlog.has_gap() {
            backlog.row.gone = new_start;
        }
        backlog.row.acked = new_start;
        // A mark has the number of the transaction before it, so the old start names the one that is put in.
        self.write(index, new_start.cell, old_start.seq, transaction);
    }

    /// Writes a transaction into the cells from number `cell` on, and tags each with its sequence number.
    fn write(&mut self, index: usize, cell: u64, seq: u64, transaction: &[u8]) {
        for (piece, slot) in transaction.chunks(CELL_PAYLOAD).zip(self.all[index].slots(cell)) {
            // The ring is too large for the cache.
            prefetch_item(&self.arena, slot + AHEAD);
            let (head, bytes) = self.arena[slot].split_at_mut(TAG_LEN);
            head.copy_from_slice(&tag(seq).to_le_bytes());
            // With a length that the compiler knows, the copy needs no call.
            if let Ok(whole) = <&[u8; CELL_PAYLOAD]>::try_from(piece) {
                bytes.copy_from_slice(whole);
            } else {
                // Snapshots have whole cells, which must be the same at all servers.
                bytes.fill(0);
                bytes[..piece.len()].copy_from_slice(piece);
            }
        }
    }

    /// Where the transactions after `seq` begin. `seq` must lie from `gone` to the end.
    pub(crate) fn after(&self, backlog: &Backlog, seq: u64) -> Mark {
        let BacklogRow { gone, end, .. } = backlog.row;
        let mut low = gone.cell;
        let mut high = end.cell;
        // If all transactions have one length, two probes find the place.
        let mean_cells = (high - low).checked_div(end.seq - gone.seq).unwrap_or(0);
        let guess = low + mean_cells * (seq - gone.seq);
        let mut guesses = [guess, guess.wrapping_sub(1)].into_iter();
        // Search for the first cell of a later transaction. Each cell begins with a tag of its sequence number.
        while low < high {
            let middle = guesses.find(|guess| (low..high).contains(guess)).unwrap_or(low + (high - low) / 2);
            let found = u32::from_le_bytes(self.arena[backlog.slot(middle)].as_chunks().0[0]);
            // Tags wrap, so compare distances from the backlog's start.
            let distance = u64::from(found.wrapping_sub(tag(gone.seq)));
            if distance <= seq - gone.seq { low = middle + 1 } else { high = middle }
        }
        Mark::from_parts(seq, low)
    }

    /// Copies the transaction at `mark` into `buf`, as far as it fits, and moves the mark past it. Returns the
    /// transaction's length; `None` at the end.
    pub(crate) fn read(&self, backlog: &Backlog, mark: &mut Mark, buf: &mut [u8; TRANSACTION_MAX]) -> Option<usize> {
        if mark.seq >= backlog.row.end.seq {
            return None;
        }
        let mut cells = backlog.slots(mark.cell).map(|slot| &self.arena[slot][TAG_LEN..]).peekable();
        let first = *cells.peek()?;
        let len = len_of(first.first_chunk()?);
        let bytes = &mut buf[..len.min(TRANSACTION_MAX)];
        prefetch_bytes(first, AHEAD * CELL, bytes.len());
        let (whole, rest) = bytes.as_chunks_mut::<CELL_PAYLOAD>();
        for (piece, cell) in whole.iter_mut().zip(&mut cells) {
            piece.copy_from_slice(cell);
        }
        if !rest.is_empty() {
            rest.copy_from_slice(&cells.next()?[..rest.len()]);
        }
        *mark = Mark::from_parts(mark.seq + 1, mark.cell + cells_of(len));
        Some(len)
    }

    /// Fills `space` with the bytes from `offset` on of the transaction that begins at `first_cell`, which has so many.
    pub(crate) fn copy_part(&self, backlog: &Backlog, first_cell: u64, offset: usize, mut space: &mut [u8]) {
        let mut skipped = offset % CELL_PAYLOAD;
        for slot in backlog.slots(first_cell + (offset / CELL_PAYLOAD) as u64) {
            let bytes = &self.arena[slot][TAG_LEN + skipped..];
            let Some(piece) = space.split_off_mut(..bytes.len()) else {
                space.copy_from_slice(&bytes[..space.len()]);
                return;
            };
            piece.copy_from_slice(bytes);
            skipped = 0;
        }
    }

    pub(super) fn cell(&self, backlog: &Backlog, cell: u64) -> &Cell {
        &self.arena[backlog.slot(cell)]
    }

    pub(super) fn cell_mut(&mut self, index: usize, cell: u64) -> &mut Cell {
        &mut self.arena[self.all[index].slot(cell)]
    }

    /// Adds a backlog at the place that [`Backlogs::index`] gave. The arena must have room for its quota.
    pub(super) fn insert(&mut self, index: usize, row: BacklogRow) {
        let previous = self.all[..index].last();
        let start = previous.map_or(0, |previous| previous.start + narrow(previous.row.quota));
        self.move_from(index, start + narrow(row.quota));
        self.all.insert(index, Backlog { row, start, lap: 0, has_rule: false, cap: Cap::default() });
    }

    pub(super) fn remove(&mut self, index: usize) {
        let start = self.all.remove(index).start;
        self.move_from(index, start);
    }

    /// Gives a backlog another quota, which holds its used cells and fits the arena.
    pub(super) fn resize(&mut self, index: usize, quota: u64) {
        let old = self.all[index];
        assert!(old.used() <= quota, "a quota of {quota} cells for {} in use", old.used());
        // With its oldest cell in the first slot, the ring does not wrap, so its end can move.
        let oldest = old.slot(old.row.acked.cell) - old.start;
        self.arena[old.start..][..narrow(old.row.quota)].rotate_left(oldest);
        self.all[index].lap = old.row.acked.cell;
        self.all[index].row.quota = quota;
        self.all[index].cap.full_since = None;
        self.move_from(index + 1, old.start + narrow(quota));
    }

    /// Moves the backlogs from `index` on, so that the first begins at `start`.
    fn move_from(&mut self, index: usize, start: usize) {
        let Self { all, arena, .. } = self;
        let Some(from) = all.get(index).map(|first| first.start) else { return };
        let used = all[index..].iter().flat_map(Backlog::used_slots);
        let copy = |slots: Range<usize>| arena.copy_within(slots.clone(), slots.start + start - from);
        // Old and new slots may overlap, so begin on the side that they move towards.
        if start < from {
            used.for_each(copy)
        } else {
            used.rev().for_each(copy)
        }
        for backlog in all[index..].iter_mut() {
            backlog.start = backlog.start + start - from;
        }
    }
}
