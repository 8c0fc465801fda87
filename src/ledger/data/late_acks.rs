//! Records in a backup what cursors have acknowledged while it was written.
//!
//! **Why.** A snapshot leaves out the cells that are freed meanwhile, and does not say whether they were acknowledged or
//! left to the archives. A restore would have to assume the latter, and miss transactions that nobody needs.
//! **Why in `oldest`.** That field has no other use for a cursor within its backlog, so every release reads the file.

use alloc::collections::BTreeMap;

use ordain_types::{NodeId, Timestamp};
use ordain_wire::snapshot::{CursorRow, Mark, Row};

/// With this bit, `oldest` is no timestamp, but the last number that the cursor has acknowledged.
const IS_ACK: u64 = 1 << 63;

/// Follows the rows of a backup.
#[derive(Debug, Default)]
pub struct LateAcks {
    /// The backlog whose cells are coming, and its start.
    participant: Option<NodeId>,
    start: Mark,
    /// The start of each backlog that lacks cells.
    gaps: BTreeMap<Option<NodeId>, Mark>,
}

impl LateAcks {
    /// Takes the next row, and notes its backlog if the row shows that cells were left out.
    pub fn note(&mut self, row: &Row) {
        let gone = match row {
            Row::Backlog(backlog) => {
                self.participant = backlog.participant();
                self.start = backlog.acked;
                backlog.gone
            }
            Row::Cells(cells) => cells.gone,
            _ => return,
        };
        if gone > self.start {
            self.gaps.insert(self.participant, self.start);
        }
    }

    /// Whether the backlog of a cursor lacks cells.
    #[must_use]
    pub fn concerns(&self, cursor: &CursorRow) -> bool {
        self.gaps.contains_key(&cursor.id.participant())
    }

    /// Records that a cursor has acknowledged up to this number by now.
    pub fn record(&self, cursor: &mut CursorRow, acked: u64) {
        let Some(start) = self.gaps.get(&cursor.id.participant()) else { return };
        if acked > start.seq {
            // A cursor in the archive needs `oldest` as a timestamp. This one has left the archive by now, so it moves
            // to its backlog's start, which frees that field.
            cursor.acked = if cursor.acked.seq < start.seq { *start } else { cursor.acked };
            cursor.oldest = Timestamp::new(IS_ACK | acked);
        }
    }
}

/// Moves a cursor by what was recorded for it, but not beyond `start`, where the cells of its backlog begin.
pub(super) fn apply(cursor: &mut CursorRow, start: Mark) {
    // `record` has put the number into `oldest`, with the top bit set. Without that bit, nothing was recorded.
    let Some(acked) = cursor.oldest.get().checked_sub(IS_ACK) else { return };
    cursor.oldest = Timestamp::default();
    if acked >= start.seq {
        cursor.acked = cursor.acked.max(start);
    } else {
        // It comes to lie before its backlog, where its cell means nothing.
        cursor.acked.seq = cursor.acked.seq.max(acked);
    }
}
