//! Works out from the rows of a snapshot which transactions its cursors need, and its backlogs do not hold.
//!
//! **Invariant**: the result is what `Ledger::sequences_in_archives` gives once a restore has loaded those rows and
//! settled the backlogs.
//! **Why it loads no ledger.** That takes as much memory as a server, and a backup should run on any host.

use std::collections::BTreeMap;

use ordain_types::NodeId;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::Row;

use crate::sequences::Sequences;

/// Three places in a backlog's sequence. Each is the number before that place.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    /// Where it began when the snapshot began.
    start: u64,
    /// Where the cells in the snapshot begin. The server leaves out those that it frees during the transfer.
    kept_after: u64,
    end: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    acked: u64,
    /// What it had acknowledged when the transfer ended, if the backup records that.
    late_ack: Option<u64>,
    /// Whether its backlog may be freed because the archives have the transactions.
    uses_archives: bool,
}

/// Follows the rows of a snapshot.
#[derive(Debug, Default)]
pub(super) struct Needs {
    is_archiving: bool,
    /// The backlog whose cells are coming.
    current: Option<NodeId>,
    backlogs: BTreeMap<Option<NodeId>, Backlog>,
    cursors: BTreeMap<CursorId, Cursor>,
}

impl Needs {
    pub(super) fn note(&mut self, row: &Row) {
        match row {
            Row::Backlog(row) => {
                self.current = row.participant();
                let backlog = Backlog { start: row.acked.seq, kept_after: row.gone.seq, end: row.end.seq };
                self.backlogs.insert(self.current, backlog);
            }
            Row::Cells(cells) => {
                if let Some(backlog) = self.backlogs.get_mut(&self.current) {
                    backlog.kept_after = backlog.kept_after.max(cells.gone.seq);
                }
            }
            // This row comes before the cursors.
            Row::Service(service) => self.is_archiving = service.is_archiving,
            // The shorter rows of cursors are written only while no cursor can be in the archive.
            Row::LongCursor((row, cap)) => {
                let uses_archives = self.is_archiving && !cap.is_set;
                self.cursors.insert(row.id, Cursor { acked: row.acked.seq, late_ack: None, uses_archives });
            }
            _ => {}
        }
    }

    /// Notes a number that `LateAcks` has recorded for a cursor.
    pub(super) fn note_late_ack(&mut self, id: CursorId, acked: u64) {
        if let Some(cursor) = self.cursors.get_mut(&id) {
            cursor.late_ack = Some(acked);
        }
    }

    /// The numbers that the slowest cursor of each sequence needs from before its backlog.
    pub(super) fn sequences(&self) -> Sequences {
        let mut slowest: BTreeMap<Option<NodeId>, u64> = BTreeMap::new();
        for (id, cursor) in &self.cursors {
            let Some(backlog) = self.backlogs.get(&id.participant()) else { continue };
            let position = restored_position(*cursor, *backlog);
            let known = slowest.entry(id.participant()).or_insert(position);
            *known = position.min(*known);
        }
        let needed = |(sequence, position): (Option<NodeId>, u64)| {
            (sequence, position.saturating_add(1)..=restored_start(self.backlogs[&sequence]))
        };
        slowest.into_iter().map(needed).collect()
    }
}

/// Where a backlog begins after a restore. All cells are left out of one that was removed during the transfer.
fn restored_start(backlog: Backlog) -> u64 {
    backlog.kept_after.min(backlog.end)
}

/// The last number that a cursor has acknowledged after a restore.
fn restored_position(cursor: Cursor, backlog: Backlog) -> u64 {
    let start = restored_start(backlog);
    let mut position = cursor.acked;
    // An acknowledgement is recorded only if it covers some of the cells that were left out.
    if let Some(late_ack) = cursor.late_ack.filter(|late_ack| *late_ack > backlog.start) {
        position = position.max(late_ack.min(start));
    }
    // Without archives, cells are freed only once all cursors within the backlog have acknowledged them.
    if !cursor.uses_archives && position >= backlog.start {
        position = position.max(start);
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_skips_only_what_it_is_known_to_have_acknowledged() {
        let backlog = Backlog { start: 10, kept_after: 20, end: 30 };
        for (case, acked, late_ack, uses_archives, expected) in [
            ("it is in the archive", 5, None, true, 5),
            ("it is still in the archive at the end", 5, Some(8), true, 5),
            ("the cells may have been left to the archive", 10, None, true, 10),
            ("it has acknowledged some of them", 5, Some(15), true, 15),
            ("it has acknowledged all of them", 10, Some(25), true, 20),
            ("it is past them", 25, Some(28), true, 25),
            ("only acknowledgements can have freed them", 10, None, false, 20),
            ("it was in the archive before its quota was set", 5, None, false, 5),
        ] {
            assert_eq!(restored_position(Cursor { acked, late_ack, uses_archives }, backlog), expected, "{case}");
        }
        assert_eq!(restored_start(Backlog { kept_after: u64::MAX, ..backlog }), 30);
    }
}
