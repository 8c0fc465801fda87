//! Cursors: the positions for which a backlog is kept (R-CURSOR).
//!
//! **Why two indices.** An acknowledgement must find the slowest cursor, and a transaction those that were idle.
//! Neither may cost a pass over the thousands that one participant can have.
//! **In force** from the first command for a named cursor, for good. Until then snapshots are those of an older build.
//! **Limits**: [`CURSOR_SLOTS`] in all.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::NodeId;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{Cap, CursorRow};

use super::votes::CURSOR_SLOTS;

/// What cursors are sorted by first: the whole order comes last.
fn rank(of: Option<NodeId>) -> u64 {
    of.map_or(u64::MAX, |id| id.get().into())
}

/// The cursors of all backlogs.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    /// By id. [`Self::reindex`] or [`Self::on_move`] must follow a change.
    pub(super) all: Vec<CursorRow>,
    /// A tournament tree over `all`: node `n` holds the slower of nodes `2n` and `2n + 1`.
    tree: Vec<u16>,
    /// A bit for each cursor that has moved since the last transaction of its sequence.
    moved: Vec<u64>,
    /// How often cursors were added, changed or removed here. No snapshot has it.
    pub(super) revision: u64,
    pub(super) are_named: bool,
    pub(super) dropped: u64,
    /// The latest of those, for the log. No snapshot has them.
    pub(super) last_dropped: VecDeque<CursorId>,
    /// `all` and `dropped` as they were when the current snapshot began.
    pub(super) kept: (Vec<(CursorRow, Cap)>, u64),
}

impl Cursors {
    pub(super) const BYTES: usize = CURSOR_SLOTS
        * (size_of::<(CursorRow, CursorRow, Cap)>() + size_of::<(CursorId, [u16; 2])>())
        + CURSOR_SLOTS / 8;

    pub(super) fn reserve(&mut self) {
        self.all.reserve_exact(CURSOR_SLOTS - self.all.len());
        self.tree.reserve_exact(2 * CURSOR_SLOTS - self.tree.len());
        self.moved.reserve_exact(CURSOR_SLOTS / 64 - self.moved.len());
        self.last_dropped.reserve_exact(CURSOR_SLOTS - self.last_dropped.len());
        self.kept.0.reserve_exact(CURSOR_SLOTS - self.kept.0.len());
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        self.last_dropped.clear();
        self.reindex();
        (self.are_named, self.dropped) = Default::default();
    }

    /// Where a cursor is among all, or would be.
    pub(super) fn index(&self, id: CursorId) -> Result<usize, usize> {
        self.all.binary_search_by(|cursor| cursor.id.cmp(&id))
    }

    pub(super) fn get(&self, id: CursorId) -> Option<&CursorRow> {
        self.all.get(self.index(id).ok()?)
    }

    pub(super) fn range(&self, of: Option<NodeId>) -> Range<usize> {
        let start = self.all.partition_point(|cursor| rank(cursor.id.participant()) < rank(of));
        start..start + self.all[start..].partition_point(|cursor| cursor.id.participant() == of)
    }

    /// The cursors of one backlog.
    pub(super) fn of(&self, of: Option<NodeId>) -> &[CursorRow] {
        &self.all[self.range(of)]
    }

    pub(super) fn of_mut(&mut self, of: Option<NodeId>) -> &mut [CursorRow] {
        let range = self.range(of);
        &mut self.all[range]
    }

    /// The slowest of those.
    pub(super) fn slowest(&self, of: Option<NodeId>) -> Option<&CursorRow> {
        let (range, leaves) = (self.range(of), self.all.len());
        let (mut low, mut high) = (range.start + leaves, range.end + leaves);
        let mut slowest = *self.tree.get(low..high)?.first()?;
        while low < high {
            slowest = self.slower(slowest, self.slower(self.tree[low], self.tree[high - 1]));
            (low, high) = (low.div_ceil(2), high / 2);
        }
        self.all.get(usize::from(slowest))
    }

    fn slower(&self, one: u16, other: u16) -> u16 {
        core::cmp::min_by_key(one, other, |at| (self.all[usize::from(*at)].acked.seq, *at))
    }

    fn play(&mut self, node: usize) {
        self.tree[node] = self.slower(self.tree[2 * node], self.tree[2 * node + 1]);
    }

    pub(super) fn reindex(&mut self) {
        self.revision += 1;
        let leaves = self.all.len();
        self.tree.clear();
        self.tree.resize(leaves, 0);
        self.tree.extend((0..u16::MAX).take(leaves));
        (1..leaves).rev().for_each(|node| self.play(node));
        self.moved.clear();
        self.moved.resize(leaves.div_ceil(64), u64::MAX);
    }

    pub(super) fn on_move(&mut self, at: usize) {
        self.moved[at / 64] |= 1 << (at % 64);
        let mut node = (self.all.len() + at) / 2;
        while node > 0 {
            self.play(node);
            node /= 2;
        }
    }

    /// Visits the cursors of a backlog that may have moved since the last call.
    pub(super) fn take_moved(&mut self, of: Option<NodeId>, mut visit: impl FnMut(&mut CursorRow)) {
        let Range { start: mut at, end } = self.range(of);
        while at < end {
            match self.moved[at / 64] >> (at % 64) {
                0 => at = (at + 1).next_multiple_of(64),
                bits if bits & 1 == 0 => at += bits.trailing_zeros() as usize,
                _ => {
                    self.moved[at / 64] &= !(1 << (at % 64));
                    visit(&mut self.all[at]);
                }
            }
        }
    }

    /// Removes some cursors of a backlog, and counts them as dropped.
    pub(super) fn drop_where(&mut self, of: Option<NodeId>, mut goes: impl FnMut(&CursorRow) -> bool) {
        for cursor in self.all.extract_if(self.range(of), |it| goes(it)) {
            if self.last_dropped.len() == CURSOR_SLOTS {
                self.last_dropped.pop_front();
            }
            self.last_dropped.push_back(cursor.id);
            self.dropped = self.dropped.saturating_add(1);
        }
    }
}
