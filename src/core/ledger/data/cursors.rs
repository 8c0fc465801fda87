//! Cursors: the positions for which a backlog is kept (R-CURSOR).
//!
//! **Why two indices.** An acknowledgement must find the slowest cursor, and a transaction those that were idle.
//! Neither may cost a pass over the thousands that one participant can have.
//! **In force** from the first command for a named cursor, for good. Until then snapshots have no rows for cursors.
//! **Limits**: [`CURSOR_SLOTS`] in all.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::NodeId;
use ordain_wire::data::cursor::{CURSORS_MAX, CursorId};
use ordain_wire::snapshot::{Cap, CursorRow};

/// The most cursors, with those of vote sequences.
pub const CURSOR_SLOTS: usize = 2 * CURSORS_MAX;

/// What cursors are sorted by first: the whole order comes last.
fn rank(participant: Option<NodeId>) -> u64 {
    participant.map_or(u64::MAX, |id| id.get().into())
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
    /// Whether named cursors are in force.
    pub(super) are_named: bool,
    /// Whether [`CursorId::MOVING`] is among them. Each transaction asks that.
    pub(super) has_moving: bool,
    /// How many cursors their rules have dropped.
    pub(super) dropped: u64,
    /// The latest of those, for the log. No snapshot has them.
    pub(super) last_dropped: VecDeque<CursorId>,
    /// The latest dropped cursors of the whole order that have not been added again. No snapshot has them.
    pub(super) missing_of_order: [Option<CursorId>; 4],
    /// `all` and `dropped` as they were when the current snapshot began.
    pub(super) kept: Vec<(CursorRow, Cap)>,
    pub(super) kept_dropped: u64,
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
        self.kept.reserve_exact(CURSOR_SLOTS - self.kept.len());
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        self.last_dropped.clear();
        self.missing_of_order = Default::default();
        self.reindex();
        self.are_named = false;
        self.dropped = 0;
    }

    /// Where a cursor is among all, or would be.
    pub(super) fn index(&self, id: CursorId) -> Result<usize, usize> {
        self.all.binary_search_by(|cursor| cursor.id.cmp(&id))
    }

    pub(super) fn get(&self, id: CursorId) -> Option<&CursorRow> {
        self.all.get(self.index(id).ok()?)
    }

    pub(super) fn range(&self, participant: Option<NodeId>) -> Range<usize> {
        let start = self.all.partition_point(|cursor| rank(cursor.id.participant()) < rank(participant));
        start..start + self.all[start..].partition_point(|cursor| cursor.id.participant() == participant)
    }

    /// The cursors of one backlog.
    pub(super) fn of(&self, participant: Option<NodeId>) -> &[CursorRow] {
        &self.all[self.range(participant)]
    }

    pub(super) fn of_mut(&mut self, participant: Option<NodeId>) -> &mut [CursorRow] {
        let range = self.range(participant);
        &mut self.all[range]
    }

    /// The slowest cursor of one backlog.
    pub(super) fn slowest(&self, participant: Option<NodeId>) -> Option<&CursorRow> {
        let range = self.range(participant);
        let leaves = self.all.len();
        let mut low = range.start + leaves;
        let mut high = range.end + leaves;
        let mut slowest = *self.tree.get(low..high)?.first()?;
        // Climb the tree. On each level, take both ends of the range; their parents' range covers what lies between.
        while low < high {
            slowest = self.slower(slowest, self.slower(self.tree[low], self.tree[high - 1]));
            low = low.div_ceil(2);
            high /= 2;
        }
        self.all.get(usize::from(slowest))
    }

    fn slower(&self, one: u16, other: u16) -> u16 {
        core::cmp::min_by_key(one, other, |index| (self.all[usize::from(*index)].acked.seq, *index))
    }

    fn update_node(&mut self, node: usize) {
        self.tree[node] = self.slower(self.tree[2 * node], self.tree[2 * node + 1]);
    }

    /// Rebuilds both indices after cursors were added or removed. Every cursor then counts as moved.
    pub(super) fn reindex(&mut self) {
        self.revision += 1;
        self.has_moving = self.index(CursorId::MOVING).is_ok();
        self.missing_of_order = self.missing_of_order.map(|id| id.filter(|id| self.index(*id).is_err()));
        let leaves = self.all.len();
        self.tree.clear();
        // The first half is for the inner nodes, with the root at 1. The second has the leaves: each cursor's index.
        self.tree.resize(leaves, 0);
        self.tree.extend((0..u16::MAX).take(leaves));
        for node in (1..leaves).rev() {
            self.update_node(node);
        }
        self.moved.clear();
        self.moved.resize(leaves.div_ceil(64), u64::MAX);
    }

    /// After an ack, marks the cursor as moved, and updates the tree that finds the slowest cursor.
    pub(super) fn on_move(&mut self, index: usize) {
        self.moved[index / 64] |= 1 << (index % 64);
        // The cursor's leaf is at `all.len() + index`, and a node's parent is at half its position.
        let mut node = (self.all.len() + index) / 2;
        while node > 0 {
            self.update_node(node);
            node /= 2;
        }
    }

    /// Visits the cursors of a backlog that may have moved since the last call.
    pub(super) fn take_moved(&mut self, participant: Option<NodeId>, mut visit: impl FnMut(&mut CursorRow)) {
        let Range { start: mut index, end } = self.range(participant);
        while index < end {
            // `moved` has one bit for each cursor. These are the bits from `index` to the end of its word.
            let bits = self.moved[index / 64] >> (index % 64);
            if bits == 0 {
                index = (index + 1).next_multiple_of(64);
            } else if bits & 1 == 0 {
                index += bits.trailing_zeros() as usize;
            } else {
                // With its bit cleared, the next round skips this cursor.
                self.moved[index / 64] &= !(1 << (index % 64));
                visit(&mut self.all[index]);
            }
        }
    }

    /// Removes some cursors of a backlog, and counts them as dropped.
    pub(super) fn drop_where(&mut self, participant: Option<NodeId>, mut is_dropped: impl FnMut(&CursorRow) -> bool) {
        for cursor in self.all.extract_if(self.range(participant), |it| is_dropped(it)) {
            if self.last_dropped.len() == CURSOR_SLOTS {
                self.last_dropped.pop_front();
            }
            self.last_dropped.push_back(cursor.id);
            if participant.is_none() {
                // The first free place is taken, or else that of the oldest.
                let last = self.missing_of_order.len() - 1;
                let replaced = self.missing_of_order.iter().position(Option::is_none).unwrap_or(last);
                self.missing_of_order[..=replaced].rotate_right(1);
                self.missing_of_order[0] = Some(cursor.id);
            }
            self.dropped = self.dropped.saturating_add(1);
        }
    }
}
