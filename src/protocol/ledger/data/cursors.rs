//! Cursors: the positions for which a backlog is kept (R-CURSOR).
//!
//! **In force** from the first command for a named cursor, for good. Until then snapshots are those of an older build.
//! **Limits**: [`CURSORS_MAX`] in all.
use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::NodeId;
use ordain_wire::data::cursor::{CURSORS_MAX, CursorId};
use ordain_wire::snapshot::CursorRow;

/// What cursors are sorted by first: the whole order comes last.
fn rank(of: Option<NodeId>) -> u64 {
    of.map_or(u64::MAX, |id| id.get().into())
}

/// The cursors of all backlogs.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    /// By id.
    pub(super) all: Vec<CursorRow>,
    pub(super) are_named: bool,
    pub(super) dropped: u64,
    /// For the log; no snapshot has it.
    pub(super) last_dropped: Option<CursorId>,
    /// `all` and `dropped` as they were when the current snapshot began.
    pub(super) kept: (Vec<CursorRow>, u64),
}

impl Cursors {
    pub(super) const BYTES: usize = 2 * CURSORS_MAX * size_of::<CursorRow>();

    pub(super) fn reserve(&mut self) {
        for rows in [&mut self.all, &mut self.kept.0] {
            rows.reserve_exact(CURSORS_MAX - rows.len());
        }
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        (self.are_named, self.dropped, self.last_dropped) = Default::default();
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
        start..start + self.all[start..].iter().take_while(|cursor| cursor.id.participant() == of).count()
    }

    /// The cursors of one backlog.
    pub(super) fn of(&self, of: Option<NodeId>) -> &[CursorRow] {
        &self.all[self.range(of)]
    }

    pub(super) fn of_mut(&mut self, of: Option<NodeId>) -> &mut [CursorRow] {
        let range = self.range(of);
        &mut self.all[range]
    }
}
