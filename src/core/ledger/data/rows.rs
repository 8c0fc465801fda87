//! Data and backlogs in a snapshot.
//!
//! One row after the head has the offers. A record's data comes just before the record. The backlogs come last, each
//! followed by its cells, and then the cursors.
//! **Why backlogs never overtake a snapshot.** A cell is overwritten only after it was acknowledged, and then nobody
//! needs it. So the sender leaves it out, and says how much is `gone`. The receiver counts such cells until it delivers
//! that ack itself, but never reads them.
use ordain_types::{DATA_MAX, LONG_DATA_MAX, Principal, Timestamp, mutate};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::{
    BacklogRow, CELL, Cap, CellsRow, CursorRow, DataRow, Mark, PIECE_BYTES, Piece, RecordDataRow, Row, ServiceRow,
};

use super::backlog::{BACKLOG_SLOTS, Backlog, Backlogs, KeptBacklog, narrow};
use super::changes::FIRST_CELL;
use super::cursors::CURSOR_SLOTS;
use super::late_acks;
use super::limits::{DataLimits, smallest};
use super::state::DataState;
use crate::records::Record;
use crate::rules::Rules;
use crate::state::Ledger;

const ROW_CELLS: u64 = (PIECE_BYTES / CELL) as u64;
/// No cell has such a number, so that counting on cannot overflow.
const CELL_END: u64 = 1 << 63;
/// All cells of a backlog that has been removed since.
const ALL_GONE: Mark = Mark::from_parts(u64::MAX, u64::MAX);

/// The row with this piece of a record's data, if it has that much.
#[inline]
pub(crate) fn record_data(record: &Record<'_>, piece: u64) -> Option<Row> {
    let data = record.data();
    let sender = record.sender()?;
    let bytes = Piece::of(data.chunks(PIECE_BYTES).nth(narrow(piece))?);
    Some(Row::RecordData(RecordDataRow::from_parts(sender, bytes)))
}

impl Backlogs {
    /// Copies each backlog's row into `kept`, for a snapshot that begins now. Returns how many of the snapshot's
    /// positions the backlogs take.
    fn freeze_for_snapshot(&mut self) -> u64 {
        // The vector is taken out because `all` borrows the whole of `self`. It keeps its memory.
        let mut kept = core::mem::take(&mut self.kept);
        let mut end = 0;
        kept.clear();
        for backlog in self.all() {
            // One position is for the backlog's own row, and one for each row of its cells. The cells are read later.
            end += 1 + backlog.used().div_ceil(ROW_CELLS);
            kept.push(KeptBacklog { row: backlog.row, end });
        }
        self.kept = kept;
        end
    }

    /// The row at one of the positions that `freeze_for_snapshot` has counted; `None` past the last backlog.
    fn kept_row(&self, position: u64) -> Option<Row> {
        let index = self.kept.partition_point(|kept| kept.end <= position);
        let KeptBacklog { row, end } = *self.kept.get(index)?;
        // A backlog's own row comes just before those of its cells.
        let cells_start = end - (row.end.cell - row.acked.cell).div_ceil(ROW_CELLS);
        if position < cells_start {
            return Some(Row::Backlog(row));
        }
        let first_cell = row.acked.cell + (position - cells_start) * ROW_CELLS;
        Some(Row::Cells(self.cells_row(&row, first_cell)))
    }

    /// The row of a backlog's cells from `first_cell` on. `kept` is the backlog as it was when the snapshot began.
    /// Cells that were freed since are left out, and the row says up to where.
    fn cells_row(&self, kept: &BacklogRow, first_cell: u64) -> CellsRow {
        let mut bytes = Piece::default();
        let Some(live) = self.get(kept.participant()).filter(|live| live.row.added_at == kept.added_at) else {
            // The backlog was removed meanwhile. One that was added at another position is a new one.
            return CellsRow::from_parts(ALL_GONE, bytes);
        };
        // The snapshot's backlog begins at `kept.acked`, even if a new cursor has made the live one begin earlier.
        let gone = live.row.gone.max(kept.acked);
        mutate!(SnapshotOfFreedCells in self.mutation => let gone = kept.gone);
        let end = kept.end.cell.min(first_cell + ROW_CELLS);
        for cell in first_cell.max(gone.cell)..end {
            bytes.push(self.cell(live, cell));
        }
        CellsRow::from_parts(gone, bytes)
    }
}

impl DataState {
    /// Moves the cursors that lie within a backlog forward to `start`, unless they are past it already.
    fn advance_cursors_to(&mut self, backlog: &Backlog, start: Mark) {
        for cursor in self.cursors.of_mut(backlog.row.participant()) {
            // A cursor may lie before the backlog, from a time when the backlog used the archives. Such a cursor has
            // yet to read the archived transactions, so it stays.
            if !backlog.is_in_archive(cursor) {
                cursor.acked = cursor.acked.max(start);
            }
        }
    }

    /// Copies the backlogs' rows, the cursors and the service time as they are now, since delivery goes on during a
    /// snapshot. Returns how many of the snapshot's positions they take, in the layout that `kept_row` reads.
    fn freeze_for_snapshot(&mut self) -> u64 {
        let Self { cursors, backlogs, .. } = self;
        cursors.kept.clear();
        for cursor in &cursors.all {
            // A backlog's row has no field for its cap, so each of its cursors carries that.
            let cap = backlogs.get(cursor.id.participant()).map(|backlog| backlog.cap).unwrap_or_default();
            cursors.kept.push((*cursor, cap));
        }
        cursors.kept_dropped = cursors.dropped;
        self.kept_service = self.rules.has_archive_format().then_some(self.service);
        let backlog_rows = backlogs.freeze_for_snapshot();
        if !cursors.are_named && !self.rules.has_archive_format() {
            // Each backlog implies its one cursor, so no rows for cursors follow.
            return backlog_rows;
        }
        // Before the cursors comes a row with their count and, in the archive's format, one with the service time.
        let heads = 1 + u64::from(self.rules.has_archive_format());
        backlog_rows + heads + cursors.all.len() as u64
    }

    /// A row of the current snapshot, from the copies in the `kept` fields that were made when it began. `position`
    /// counts from the first backlog's row. After the backlogs come the count of cursors, the service time if the
    /// archive's format is in force, and the cursors.
    pub(crate) fn kept_row(&self, position: u64) -> Option<Row> {
        let backlogs_end = self.backlogs.kept.last().map_or(0, |last| last.end);
        if position < backlogs_end {
            return self.backlogs.kept_row(position);
        }
        let cursors = &self.cursors.kept;
        // `kept_service` is `Some` exactly in the archive's format, which also has longer rows for cursors.
        match (position - backlogs_end, self.kept_service) {
            (0, _) => Some(Row::Cursors(cursors.len() as u64, self.cursors.kept_dropped)),
            (offset, None) => cursors.get(narrow(offset - 1)).map(|(cursor, _)| Row::Cursor(*cursor)),
            (1, Some(service)) => Some(Row::Service(service)),
            (offset, Some(_)) => cursors.get(narrow(offset - 2)).copied().map(Row::LongCursor),
        }
    }
}

impl Ledger {
    /// Freezes the state of backlogs and cursors for a snapshot that begins now. Returns the row with the offers and
    /// totals, and the number of rows that backlogs and cursors take; `None` unless data is in force.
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
        let positions = self.data.freeze_for_snapshot();
        Some((row, positions))
    }

    /// Prepares the ledger for a successor with so many servers. It will never deliver the acks that freed cells during
    /// a snapshot, a new offer of a server that it lacks, or the rest of any long data.
    pub fn settle_data(&mut self, servers: usize) {
        let agreed = self.agreed_data_limits();
        self.data.offers = core::array::from_fn(|server| agreed.filter(|_| server < servers));
        self.settle_backlogs();
        mutate!(SuccessorKeepsJoins in self.data.backlogs.mutation => return);
        self.forget_pieces();
    }

    /// Makes each backlog begin after the cells that the loaded snapshot has left out, and adjusts its cursors.
    ///
    /// A snapshot leaves out the cells that are freed while it is written. A running server goes on to deliver the
    /// entries that freed them. A restored ledger never does, so this stands in for those entries.
    pub fn settle_backlogs(&mut self) {
        let data = &mut self.data;
        for index in 0..data.backlogs.all().len() {
            let backlog = data.backlogs.all()[index];
            // The backlog now begins at its first readable cell. `gone` lies past the end if it is `ALL_GONE`.
            let start = backlog.row.gone.min(backlog.row.end);
            // A backup may record what each cursor has acknowledged while it was written. Those acks are certain.
            for cursor in data.cursors.of_mut(backlog.row.participant()) {
                late_acks::apply(cursor, start);
            }
            let uses_archives = data.is_archived(&backlog);
            if uses_archives {
                // The missing cells may have been archived, and not acknowledged. So the cursors stay where they are,
                // and the timestamp zero makes the archives keep everything for them.
                data.leave_to_archive(index, start, Timestamp::default());
            } else {
                // Without archives, cells are freed only once no cursor needs them. So the cursors can skip them.
                data.advance_cursors_to(&backlog, start);
            }
            let row = data.backlogs.row_mut(index);
            row.acked = start;
            row.gone = start;
        }
        data.cursors.reindex();
    }

    /// The bytes that an empty ledger has to allocate when it loads this row.
    #[must_use]
    pub fn growth_for(&self, row: &Row) -> usize {
        match row {
            Row::Limits(limits) => self.room_for(limits).map_or(0, |room| room.bytes() - self.capacity.bytes()),
            // The row with the offers allocates this, but a caller may ask about both rows before it loads either.
            Row::Required(features) if Rules::new(*features).has_long_data() => {
                self.growth_to(DataLimits::LEAST_WITH_LONG_DATA)
            }
            Row::Data(row) => self.growth_to(self.at_least_for_long_data(needed(row))),
            Row::Roles(services) => self.services.growth_for(narrow(*services)),
            _ => 0,
        }
    }

    fn growth_to(&self, needed: DataLimits) -> usize {
        self.data_capacity().map_or(needed.bytes(), |held| held.with(needed, usize::max).bytes() - held.bytes())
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
    // Number and cell must agree on whether `gone` lies before the end.
    row.acked.precedes(gone) && (gone.seq < row.end.seq) == (gone.cell < row.end.cell)
}

/// Whether a cursor that is not in the archive lies within its backlog, and in the same order by number as by cell with
/// the backlog's marks and its other cursors.
fn is_consistent(cursor: &CursorRow, backlog: &Backlog, others: &[CursorRow]) -> bool {
    let BacklogRow { acked, gone, end, .. } = backlog.row;
    let others = others.iter().filter(|other| !backlog.is_in_archive(other));
    let mut marks = others.map(|other| other.acked).chain([acked, gone, end]);
    cursor.acked <= end && marks.all(|mark| mark.seq.cmp(&cursor.acked.seq) == mark.cell.cmp(&cursor.acked.cell))
}

/// Loads these rows. They come from a peer or a file, so each method checks its row, and returns `None` if it is
/// invalid.
#[derive(Clone, Debug, Default)]
pub(crate) struct DataLoader {
    /// The row with the servers' offers of limits, which must come before all other rows about data.
    offers_row: Option<DataRow>,
    /// The sender of the next record, and how much of its data has come. That waits in the ledger's `encoded`.
    sender: Principal,
    buffered_len: usize,
    /// The next cell of the last backlog.
    cell: u64,
    /// How many cursors are still to come.
    cursors_left: u64,
}

impl DataLoader {
    /// Loads the row with the offers, and reserves the memory for data; `None` if that row has come before.
    pub(crate) fn begin(&mut self, ledger: &mut Ledger, row: &DataRow) -> Option<()> {
        if self.offers_row.is_some() {
            return None;
        }
        self.offers_row = Some(*row);
        ledger.data.offers = offers(row);
        ledger.data.removed_at = row.removed_at;
        ledger.reserve_data(ledger.at_least_for_long_data(needed(row)));
        ledger.apply_offers();
        Some(())
    }

    /// Buffers a piece of the next record's data; `None` if the piece comes too early, or makes the data too long.
    pub(crate) fn record_data(&mut self, ledger: &mut Ledger, row: &RecordDataRow) -> Option<()> {
        // The memory for data is reserved when the row with the offers is loaded, so that row must have come.
        self.offers_row?;
        let bytes = row.bytes.as_slice();
        let data_max = if ledger.has_long_data() { LONG_DATA_MAX } else { DATA_MAX };
        let buffer = ledger.encoded.get_mut(..data_max)?;
        buffer.get_mut(self.buffered_len..self.buffered_len + bytes.len())?.copy_from_slice(bytes);
        self.sender = row.sender;
        self.buffered_len += bytes.len();
        Some(())
    }

    /// Gives the newest record the data that came before it. Returns how many records that drops.
    pub(crate) fn attach(&mut self, ledger: &mut Ledger) -> u64 {
        match core::mem::take(&mut self.buffered_len) {
            0 => 0,
            len => ledger.records.attach(self.sender, &ledger.encoded[..len]),
        }
    }

    /// Loads the row of the next backlog; `None` if it is out of turn, or contradicts the ledger.
    pub(crate) fn backlog(&mut self, ledger: &mut Ledger, row: &BacklogRow) -> Option<()> {
        let last_seq = ledger.last_of(row.participant());
        let backlogs = &mut ledger.data.backlogs;
        let count = backlogs.all().len();
        let free_cells = (backlogs.capacity() / CELL) as u64 - backlogs.quotas();
        // The previous backlog must have all its cells, and this one must sort after all so far.
        let is_next =
            self.is_filled(backlogs) && backlogs.index(row.participant()) == Err(count) && count < BACKLOG_SLOTS;
        let is_valid = may_be_gone(row, row.gone)
            && row.acked.precedes(row.end)
            && row.end.seq == last_seq
            && (FIRST_CELL..CELL_END).contains(&row.end.cell)
            && row.id == row.participant().unwrap_or_default();
        if !is_next || !is_valid {
            return None;
        }
        let used_cells = row.end.cell - row.acked.cell;
        if row.quota < used_cells.max(1) || row.quota > free_cells {
            return None;
        }
        backlogs.insert(count, *row);
        self.cell = row.acked.cell;
        // A snapshot without named cursors has no rows for cursors, so each backlog comes with the unnamed one.
        let id = CursorId::unnamed(row.participant());
        ledger.data.cursors.all.push(CursorRow {
            id,
            added_at: row.added_at,
            acked: row.acked,
            ..CursorRow::default()
        });
        Some(())
    }

    /// Loads the count of the cursors that follow. They replace the unnamed ones that the backlogs came with. `None` if
    /// the row comes before the offers or a second time, or if there are too many.
    pub(crate) fn cursors(&mut self, ledger: &mut Ledger, count: u64, dropped: u64) -> Option<()> {
        let cursors = &mut ledger.data.cursors;
        if self.offers_row.is_none() || cursors.are_named || narrow(count) > CURSOR_SLOTS {
            return None;
        }
        cursors.all.clear();
        self.cursors_left = count;
        cursors.are_named = true;
        cursors.dropped = dropped;
        Some(())
    }

    pub(crate) fn service(&self, ledger: &mut Ledger, row: &ServiceRow) -> Option<()> {
        if self.offers_row.is_none() || !ledger.data.rules.has_archive_format() {
            return None;
        }
        ledger.data.service = *row;
        Some(())
    }

    /// Loads the next cursor; `None` if none is due, it is out of order, or it does not fit its backlog.
    pub(crate) fn cursor(&mut self, ledger: &mut Ledger, row: &CursorRow, cap: Option<Cap>) -> Option<()> {
        let has_archive_format = ledger.data.rules.has_archive_format();
        // Cursors come with their backlog's cap exactly if the archive's format is in force.
        if self.cursors_left == 0 || cap.is_some() != has_archive_format {
            return None;
        }
        self.cursors_left -= 1;
        let DataState { cursors, backlogs, .. } = &mut ledger.data;
        let participant = row.id.participant();
        let index = backlogs.index(participant).ok()?;
        *backlogs.cap_mut(index) = cap.unwrap_or_default();
        let backlog = &backlogs.all()[index];
        // A cursor may lie before its backlog only in the archive's format, and then holds no cell of it.
        let fits = if backlog.is_in_archive(row) {
            has_archive_format && row.acked.cell <= backlog.row.acked.cell
        } else {
            is_consistent(row, backlog, cursors.of(participant))
        };
        let is_next = cursors.all.last().is_none_or(|last| last.id < row.id);
        if !fits || !is_next {
            return None;
        }
        cursors.all.push(*row);
        Some(())
    }

    /// Loads the next cells of the backlog that came last; `None` if it has all of them, or the row does not fit it.
    pub(crate) fn cells(&mut self, ledger: &mut Ledger, row: &CellsRow) -> Option<()> {
        let backlogs = &mut ledger.data.backlogs;
        if self.is_filled(backlogs) {
            return None;
        }
        let index = backlogs.all().len().checked_sub(1)?;
        let backlog = backlogs.row_mut(index);
        // Rows are made at different times, and again after a loss, so either mark may be the later one. But a mark is
        // a pair of sequence number and cell, and neither mark precedes the other if those two disagree.
        let is_ordered = backlog.gone.precedes(row.gone) || row.gone.precedes(backlog.gone);
        if !is_ordered || !may_be_gone(backlog, row.gone) {
            return None;
        }
        backlog.gone = backlog.gone.max(row.gone);
        let end = backlog.end.cell.min(self.cell.saturating_add(ROW_CELLS));
        // The sender leaves out the cells that were freed since the snapshot began.
        let first_sent = self.cell.max(row.gone.cell).min(end);
        let (cells, rest) = row.bytes.as_slice().as_chunks();
        if !rest.is_empty() || cells.len() as u64 != end - first_sent {
            return None;
        }
        for (number, cell) in (first_sent..end).zip(cells) {
            *backlogs.cell_mut(index, number) = *cell;
        }
        self.cell = end;
        Some(())
    }

    /// Whether all cells of the backlogs so far have come.
    fn is_filled(&self, backlogs: &Backlogs) -> bool {
        backlogs.all().last().is_none_or(|last| last.row.end.cell == self.cell)
    }

    /// Indexes the loaded cursors, and checks that all has come. The error names what differs.
    pub(crate) fn finish(&self, ledger: &mut Ledger) -> Result<(), &'static str> {
        let data = &mut ledger.data;
        data.cursors.reindex();
        for index in 0..data.backlogs.all().len() {
            let start = data.backlogs.all()[index].row.acked;
            // This frees what lies before the slowest cursor. The sender's backlog held nothing there, so the snapshot
            // is invalid if the start moves.
            data.follow_new_cursors(index);
            if !data.has_cursor(index) || data.backlogs.all()[index].row.acked != start {
                return Err("cursors");
            }
        }
        if self.cursors_left > 0 {
            return Err("cursors");
        }
        let row = self.offers_row.unwrap_or_default();
        let backlogs = &ledger.data.backlogs;
        if ledger.data_retained() as u64 != row.retained || self.buffered_len > 0 {
            return Err("bytes of data");
        }
        let is_whole = backlogs.all().len() as u64 == row.backlogs && backlogs.quotas() == row.quotas;
        if is_whole && self.is_filled(backlogs) { Ok(()) } else { Err("backlogs") }
    }
}
