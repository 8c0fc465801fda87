//! Data and backlogs in a snapshot.
//!
//! One row after the head has the offers. A record's data comes just before the record. The backlogs come last, each
//! followed by its cells, and then the cursors.
//! **Why backlogs never overtake a snapshot.** A cell is overwritten only after it was acknowledged, and then nobody needs
//! it. So the sender leaves it out, and says how much is `gone`. The receiver counts such cells until it delivers that
//! ack itself, but never reads them.
use ordain_types::{DATA_MAX, Principal, Timestamp};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{
    BacklogRow, CELL, Cap, CellsRow, CursorRow, DataRow, Mark, PIECE_BYTES, Piece, RecordDataRow, Row, ServiceRow,
};

use super::backlog::{Backlogs, narrow};
use super::changes::FIRST_CELL;
use super::limits::{DataLimits, smallest};
use super::state::DataState;
use super::votes::{BACKLOG_SLOTS, CURSOR_SLOTS};
use crate::ledger::records::Record;
use crate::ledger::state::Ledger;
use crate::mutations::RemovedRule;

/// Rows that the data of a record may need.
pub(crate) const DATA_ROWS: u64 = DATA_MAX.div_ceil(PIECE_BYTES) as u64;
const ROW_CELLS: u64 = (PIECE_BYTES / CELL) as u64;
/// No cell has such a number, so that counting on cannot overflow.
const CELL_END: u64 = 1 << 63;
/// All cells of a backlog that has been removed since.
const ALL_GONE: Mark = Mark::from_parts(u64::MAX, u64::MAX);

/// The row with this piece of a record's data, if it has that much.
#[inline]
pub(crate) fn record_data(record: &Record<'_>, piece: u64) -> Option<Row> {
    let (data, sender) = (record.data(), record.sender()?);
    let bytes = Piece::of(data.chunks(PIECE_BYTES).nth(narrow(piece))?);
    Some(Row::RecordData(RecordDataRow::from_parts(sender, bytes)))
}

impl Backlogs {
    /// Copies the rows for a snapshot. Returns how many positions they take with their cells.
    fn keep(&mut self) -> u64 {
        let (mut kept, mut end) = (core::mem::take(&mut self.kept), 0);
        kept.clear();
        kept.extend(self.all().iter().map(|backlog| {
            end += 1 + backlog.used().div_ceil(ROW_CELLS);
            (backlog.row, end)
        }));
        self.kept = kept;
        end
    }

    /// The row at one of these positions.
    fn kept_row(&self, at: u64) -> Option<Row> {
        let (row, end) = *self.kept.get(self.kept.partition_point(|(_, end)| *end <= at))?;
        let rows = (row.end.cell - row.acked.cell).div_ceil(ROW_CELLS);
        let Some(index) = (at + rows).checked_sub(end) else { return Some(Row::Backlog(row)) };
        let from = row.acked.cell + index * ROW_CELLS;
        let live = self.get(row.participant()).filter(|live| live.row.added_at == row.added_at);
        // A new cursor may have made the backlog begin earlier.
        let (gone, mut bytes) = (live.map_or(ALL_GONE, |live| live.row.gone.max(row.acked)), Piece::default());
        let gone = if live.is_some() && self.mutation.is(RemovedRule::SnapshotOfFreedCells) { row.gone } else { gone };
        if let Some(live) = live {
            (from.max(gone.cell)..row.end.cell.min(from + ROW_CELLS))
                .for_each(|cell| bytes.push(self.cell(live, cell)));
        }
        Some(Row::Cells(CellsRow::from_parts(gone, bytes)))
    }
}

impl DataState {
    /// Copies the backlogs' rows and the cursors for a snapshot. Returns how many positions they take.
    fn keep(&mut self) -> u64 {
        let Self { cursors, backlogs, .. } = self;
        let with_cap = |it: &CursorRow| (*it, backlogs.get(it.id.participant()).map(|it| it.cap).unwrap_or_default());
        cursors.kept.0.clear();
        cursors.kept.0.extend(cursors.all.iter().map(with_cap));
        (cursors.kept.1, self.kept_service) = (cursors.dropped, self.is_extended.then_some(self.service));
        let heads = 1 + u64::from(self.is_extended);
        backlogs.keep() + if cursors.are_named || self.is_extended { heads + cursors.all.len() as u64 } else { 0 }
    }

    /// The row at one of these positions.
    pub(crate) fn kept_row(&self, at: u64) -> Option<Row> {
        let (cursors, dropped) = &self.cursors.kept;
        match at.checked_sub(self.backlogs.kept.last().map_or(0, |(_, end)| *end)) {
            None => self.backlogs.kept_row(at),
            Some(0) => Some(Row::Cursors(cursors.len() as u64, *dropped)),
            Some(at) if self.kept_service.is_none() => cursors.get(narrow(at - 1)).map(|(it, _)| Row::Cursor(*it)),
            Some(1) => self.kept_service.map(Row::Service),
            Some(at) => cursors.get(narrow(at - 2)).copied().map(Row::LongCursor),
        }
    }
}

impl Ledger {
    /// The row for a snapshot that begins now, and the positions that its backlogs take; `None` unless data is in force.
    pub(crate) fn keep_data(&mut self) -> Option<(DataRow, u64)> {
        self.data.limits?;
        self.records.expire_data();
        let backlogs = &self.data.backlogs;
        let row = DataRow::from_parts(
            self.data.offers.map(|offer| offer.map_or([0; 2], DataLimits::words)),
            self.data.removed_at,
            self.records.data_retained() as u64,
            backlogs.all().len() as u64,
            backlogs.quotas(),
        );
        Some((row, self.data.keep()))
    }

    /// Prepares the ledger for a successor with so many servers. It will never deliver the acks that freed cells during
    /// a snapshot, nor a new offer of a server that it lacks.
    pub(crate) fn settle_data(&mut self, servers: usize) {
        self.data.offers = core::array::from_fn(|server| self.data.limits.filter(|_| server < servers));
        self.settle_backlogs();
    }

    /// Frees the cells that a snapshot has left out.
    pub(crate) fn settle_backlogs(&mut self) {
        let data = &mut self.data;
        for at in 0..data.backlogs.all().len() {
            let backlog = data.backlogs.all()[at];
            let start = backlog.row.gone.min(backlog.row.end);
            if data.is_archived(&backlog) {
                // They may have been archived, and not acknowledged.
                data.leave_to_archive(at, start, Timestamp::default());
            } else {
                let own = data.cursors.of_mut(backlog.row.participant()).iter_mut();
                own.filter(|it| !backlog.is_in_archive(it)).for_each(|it| it.acked = it.acked.max(start));
            }
            let row = data.backlogs.row_mut(at);
            (row.acked, row.gone) = (start, start);
        }
        data.cursors.reindex();
    }

    /// The bytes that an empty ledger has to allocate when it loads this row.
    pub(crate) fn growth_for(&self, row: &Row) -> usize {
        match row {
            Row::Limits(limits) => self.room_for(limits).map_or(0, |room| room.bytes() - self.capacity.bytes()),
            Row::Data(row) => {
                let (needed, held) = (needed(row), self.data_capacity());
                held.map_or(needed.bytes(), |held| held.with(needed, usize::max).bytes() - held.bytes())
            }
            _ => 0,
        }
    }
}

fn offers(row: &DataRow) -> [Option<DataLimits>; ordain_types::SERVERS_MAX] {
    row.offers.map(|words| (words != [0; 2]).then(|| DataLimits::from_words(words)))
}

/// What a ledger must have allocated for the snapshot. Quotas may exceed a limit that was lowered.
fn needed(row: &DataRow) -> DataLimits {
    let quotas = DataLimits::from_words([0, row.quotas.saturating_mul(CELL as u64)]);
    smallest(offers(row)).with(quotas, usize::max)
}

/// Whether a backlog can have been acknowledged up to `gone` since, which may lie beyond the end that it had.
fn may_be_gone(row: &BacklogRow, gone: Mark) -> bool {
    row.acked.precedes(gone) && (gone.seq < row.end.seq) == (gone.cell < row.end.cell)
}

/// Loads these rows.
#[derive(Clone, Debug)]
pub(crate) struct DataLoader {
    row: Option<DataRow>,
    /// The data of the next record.
    sender: Principal,
    data: [u8; DATA_MAX],
    len: usize,
    /// The next cell of the last backlog.
    cell: u64,
    /// How many cursors are still to come.
    cursors: u64,
}

impl Default for DataLoader {
    fn default() -> Self {
        Self { row: None, sender: Principal::default(), data: [0; DATA_MAX], len: 0, cell: 0, cursors: 0 }
    }
}

impl DataLoader {
    pub(crate) fn begin(&mut self, ledger: &mut Ledger, row: &DataRow) -> Option<()> {
        self.row.replace(*row).is_none().then_some(())?;
        (ledger.data.offers, ledger.data.removed_at) = (offers(row), row.removed_at);
        ledger.reserve_data(needed(row));
        ledger.apply_offers();
        Some(())
    }

    pub(crate) fn record_data(&mut self, row: &RecordDataRow) -> Option<()> {
        let (bytes, _) = (row.bytes.as_slice(), self.row?);
        self.data.get_mut(self.len..self.len + bytes.len())?.copy_from_slice(bytes);
        (self.sender, self.len) = (row.sender, self.len + bytes.len());
        Some(())
    }

    /// Gives the newest record the data that came before it. Returns how many records that drops.
    pub(crate) fn attach(&mut self, ledger: &mut Ledger) -> u64 {
        match core::mem::take(&mut self.len) {
            0 => 0,
            len => ledger.records.attach(self.sender, &self.data[..len]),
        }
    }

    pub(crate) fn backlog(&mut self, ledger: &mut Ledger, row: &BacklogRow) -> Option<()> {
        let last = ledger.last_of(row.participant());
        let backlogs = &mut ledger.data.backlogs;
        let (count, room) = (backlogs.all().len(), (backlogs.capacity() / CELL) as u64 - backlogs.quotas());
        let is_next =
            self.is_filled(backlogs) && backlogs.index(row.participant()) == Err(count) && count < BACKLOG_SLOTS;
        let is_valid = may_be_gone(row, row.gone)
            && row.acked.precedes(row.end)
            && row.end.seq == last
            && (FIRST_CELL..CELL_END).contains(&row.end.cell)
            && row.id == row.participant().unwrap_or_default();
        (is_next && is_valid && ((row.end.cell - row.acked.cell).max(1)..=room).contains(&row.quota)).then_some(())?;
        backlogs.insert(count, *row);
        self.cell = row.acked.cell;
        let id = CursorId::unnamed(row.participant());
        ledger.data.cursors.all.push(CursorRow {
            id,
            added_at: row.added_at,
            acked: row.acked,
            ..CursorRow::default()
        });
        Some(())
    }

    /// The cursors that follow replace those that the backlogs came with.
    pub(crate) fn cursors(&mut self, ledger: &mut Ledger, count: u64, dropped: u64) -> Option<()> {
        let cursors = &mut ledger.data.cursors;
        (self.row.is_some() && !cursors.are_named && narrow(count) <= CURSOR_SLOTS).then_some(())?;
        cursors.all.clear();
        (self.cursors, cursors.are_named, cursors.dropped) = (count, true, dropped);
        Some(())
    }

    pub(crate) fn service(&self, ledger: &mut Ledger, row: &ServiceRow) -> Option<()> {
        (self.row.is_some() && ledger.data.is_extended).then(|| ledger.data.service = *row)
    }

    pub(crate) fn cursor(&mut self, ledger: &mut Ledger, row: &CursorRow, cap: Option<Cap>) -> Option<()> {
        self.cursors = self.cursors.checked_sub(1).filter(|_| cap.is_some() == ledger.data.is_extended)?;
        let (DataState { cursors, backlogs, .. }, of) = (&mut ledger.data, row.id.participant());
        let at = backlogs.index(of).ok()?;
        *backlogs.cap_mut(at) = cap.unwrap_or_default();
        let backlog = &backlogs.all()[at];
        let BacklogRow { acked, gone, end, .. } = backlog.row;
        let others = cursors.of(of).iter().filter(|it| !backlog.is_in_archive(it));
        let mut marks = others.map(|it| it.acked).chain([acked, gone, end]);
        let fits = if backlog.is_in_archive(row) {
            cap.is_some() && row.acked.cell <= acked.cell
        } else {
            row.acked <= end && marks.all(|mark| mark.seq.cmp(&row.acked.seq) == mark.cell.cmp(&row.acked.cell))
        };
        (fits && cursors.all.last().is_none_or(|last| last.id < row.id)).then(|| cursors.all.push(*row))
    }

    pub(crate) fn cells(&mut self, ledger: &mut Ledger, row: &CellsRow) -> Option<()> {
        let backlogs = &mut ledger.data.backlogs;
        let at = backlogs.all().len().checked_sub(1).filter(|_| !self.is_filled(backlogs))?;
        let backlog = backlogs.row_mut(at);
        let is_ordered = backlog.gone.precedes(row.gone) || row.gone.precedes(backlog.gone);
        (is_ordered && may_be_gone(backlog, row.gone)).then_some(())?;
        backlog.gone = backlog.gone.max(row.gone);
        let end = backlog.end.cell.min(self.cell.saturating_add(ROW_CELLS));
        let (sent, (cells, rest)) = (self.cell.max(row.gone.cell).min(end)..end, row.bytes.as_slice().as_chunks());
        (rest.is_empty() && cells.len() as u64 == sent.end - sent.start).then_some(())?;
        sent.zip(cells).for_each(|(number, cell)| *backlogs.cell_mut(at, number) = *cell);
        self.cell = end;
        Some(())
    }

    fn is_filled(&self, backlogs: &Backlogs) -> bool {
        backlogs.all().last().is_none_or(|last| last.row.end.cell == self.cell)
    }

    /// Checks that all has come, or says what differs.
    pub(crate) fn finish(&self, ledger: &mut Ledger) -> Result<(), &'static str> {
        let data = &mut ledger.data;
        data.cursors.reindex();
        let begin_at_cursors = (0..data.backlogs.all().len()).all(|at| {
            let acked = data.backlogs.all()[at].row.acked;
            data.follow_new_cursors(at) && data.backlogs.all()[at].row.acked == acked
        });
        if self.cursors > 0 || !begin_at_cursors {
            return Err("cursors");
        }
        let (row, backlogs) = (self.row.unwrap_or_default(), &ledger.data.backlogs);
        if ledger.data_retained() as u64 != row.retained || self.len > 0 {
            return Err("bytes of data");
        }
        let is_whole = (backlogs.all().len() as u64, backlogs.quotas()) == (row.backlogs, row.quotas);
        if is_whole && self.is_filled(backlogs) { Ok(()) } else { Err("backlogs") }
    }
}
