//! A snapshot of the whole ledger at one position of the order, for a server that has none. It is read row by row while
//! ordering continues.
//!
//! **Why no copy.** Copying a hundred megabytes would stall all servers. Instead, every table can reproduce its earlier
//! state:
//! - Records never change, so those up to the snapshot's last number are sent as they are. They are kept for a while
//!   past retention, or the next entry would drop the oldest.
//! - A participant's parts link backwards, so walking back undoes later additions. Anchors shorten the walk.
//! - A session is copied before its first change (`sessions`).
//! - The join buffers and the state of the services are small, and are copied when the snapshot begins.
//!
//! **How.** [`Ledger::begin_snapshot`] fixes the position in the order. [`Ledger::tell`] produces the rows from any
//! snapshot position on, as often as asked. The head comes first, then the records (oldest first, because those expire
//! first), the participants, the sessions, the tombstones, the quota's counts, the join buffers, the services, the
//! backlogs and the ancestry. The receiver, [`SnapshotLoader`], fills an empty ledger in that order and checks the
//! totals. The ledger then delivers the entries that follow the snapshot.
//! Ids without a record (`idempotency`) are spread evenly between the records, because the oldest of both
//! expire first.
//! **Invariants**: a restored ledger behaves exactly like one that delivered everything itself, except that it lacks
//! the prefix hashes from before the snapshot.
//! **Limits**: one snapshot at a time. It is [`Overtaken`] when a record that it still needs is gone. That happens if
//! records arrive faster than they are sent, or if a full retention's worth arrives before all participants are sent.
//! **Not here**: which servers send and receive, and the entries after the snapshot (`state_transfer`).
//!
//! A *snapshot position* numbers the places for rows, of which many stay empty. It is no position in the order.

use alloc::boxed::Box;
use alloc::vec;
use core::ops::Range;

use ordain_types::{NodeId, OrderNo, PARTICIPANTS_MAX, ParticipantSeq, Refusal};
use ordain_wire::frame::IdShare;
use ordain_wire::snapshot::{COUNTED, DataRow, Head, NodeRow, PIECE_BYTES, PIECE_PARTS, PartFields, RecordRow, Row};
use ordain_wire::{Features, Few};
use thiserror::Error;

use super::data::backlog::narrow;
use super::data::long_records::{DATA_ROWS, RecordRows, extra_rows};
use super::data::rows::{self, DataLoader};
use super::participants::{LEVELS, SequenceEnd, anchor_below, level_of};
use super::records::{Link, PartRow, Record};
use super::rules::Rules;
use super::state::{Counters, INITIAL_HASH, Ledger, hash_slot};

/// A session takes two rows: its fields with the first half of its window, then the second half.
const SESSION_ROWS: u64 = 2;
const NO_CURSOR: SnapshotError = SnapshotError::DoesNotFit("cursor");
const NO_RECORD: SnapshotError = SnapshotError::DoesNotFit("record");
/// Rows that a record may need.
const RECORD_ROWS: u64 = PARTICIPANTS_MAX.div_ceil(PIECE_PARTS) as u64;

/// A snapshot that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    number: u64,
    head: Head,
    records_start: u64,
    /// The end positions (exclusive) of the records, participants, sessions, tombstones, counts, join buffers and
    /// services, and of the whole.
    records_end: u64,
    participants_end: u64,
    sessions_end: u64,
    tombstones_end: u64,
    quota_end: u64,
    joins_end: u64,
    roles_end: u64,
    end: u64,
    /// `None` unless data is in force.
    data: Option<DataRow>,
    required: Option<Features>,
    /// How many services there are; `None` if no participant has a role.
    services: Option<u64>,
    /// The position of the oldest tombstone.
    tombstones: u64,
    /// How many ids have no record; `None` unless retry tokens are checked (R-ONCE).
    ids: Option<u64>,
    /// The positions that each record takes, with its data and its part of these ids. Long data takes more.
    stride: u64,
    /// The running sum of those extra positions before the first record (`long_records`).
    extra_base: u64,
}

impl Snapshot {
    /// Which of this ledger's snapshots it is: from 1.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// One past its last position.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.end
    }

    /// About how many records lie before a position. One with long data counts as several.
    #[must_use]
    pub fn records_before(&self, position: u64) -> u64 {
        position.min(self.records_end) / self.stride
    }

    /// How many entries were delivered before it.
    #[must_use]
    pub const fn delivered(&self) -> u64 {
        self.head.delivered()
    }
}

/// The order has advanced so far that a record needed by the snapshot is gone. Start a new snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("records expired before the snapshot was complete")]
pub struct Overtaken;

/// Why received rows do not form a usable snapshot. The partial ledger is invalid, so start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// A row arrived out of order.
    #[error("a row of the snapshot is out of order")]
    OutOfTurn,
    /// A row exceeds the limits here, is a duplicate, or has invalid contents.
    #[error("a {0} in the snapshot is invalid or exceeds this server's limits")]
    DoesNotFit(&'static str),
    /// The rows do not add up to what the head said.
    #[error("the snapshot is incomplete: {0} differ")]
    NotWhole(&'static str),
}

impl Ledger {
    /// Starts a snapshot of the ledger's current state, and aborts any earlier one.
    pub fn begin_snapshot(&mut self) -> Snapshot {
        self.snapshots += 1;
        self.sessions.expire_tombstones(self.time);
        // Delivery goes on during a snapshot. So `keep_for`, `keep_data` and `keep` each freeze a table's present
        // state. The last two also return how many rows that state takes.
        self.sessions.keep_for(self.snapshots);
        let wide = |rows: usize| rows as u64;
        let head = Head {
            last: self.records.last(),
            first: self.records.first(),
            hash: self.hash,
            time: self.time,
            parts: wide(self.records.parts_len()),
            nodes: wide(self.participants.len()),
            sessions: wide(self.sessions.len()),
            counters: counted(&self.counters, self.sessions.evicted()),
        };
        // To check retries, the ledger remembers the transaction ids of some dropped records. They are sent in equal
        // shares after the retained records.
        let ids_without_records = self.checks_retries().then(|| head.first.get() - self.ids_from().get());
        let (data, backlogs) = self.keep_data().unzip();
        // Every record gets the same number of positions, used or not, so a division finds the record at a position.
        let data_rows = if data.is_some() { DATA_ROWS } else { 0 };
        let ids_per_record = ids_without_records.unwrap_or(0).div_ceil(wide(self.records.len().max(1)));
        let stride = data_rows + RECORD_ROWS + ids_per_record;
        let required = Some(self.required()).filter(|features| *features != Features::NOTHING);
        let (services, role_rows) = self.services.keep().unzip();
        // The head is followed by a row each for required features, roles, data and the count of ids, if in force.
        let in_force = [required.is_some(), services.is_some(), data.is_some(), ids_without_records.is_some()];
        let head_rows = 1 + in_force.into_iter().map(u64::from).sum::<u64>();
        let long_records = self.records.long_records();
        let extra_base = long_records.extra_before(head.first);
        let extra = long_records.extra_before(head.last.next()) - extra_base;
        let records_end = head_rows + wide(self.records.len()) * stride + extra;
        let participants_end = records_end + wide(self.participants.rows());
        let sessions_end = participants_end + wide(self.sessions.rows()) * SESSION_ROWS;
        let tombstones = self.sessions.tombstones().held();
        let tombstones_end = sessions_end + (tombstones.end - tombstones.start);
        let quota_rows = self.quota.keep();
        let quota_end = tombstones_end + wide(quota_rows);
        let joins_end = quota_end + self.keep_joins();
        let roles_end = joins_end + role_rows.unwrap_or(0);
        Snapshot {
            number: self.snapshots,
            head,
            records_start: head_rows,
            records_end,
            participants_end,
            sessions_end,
            tombstones_end,
            quota_end,
            joins_end,
            roles_end,
            end: roles_end + backlogs.unwrap_or(0) + u64::from(self.ancestry.parent().is_some()),
            data,
            required,
            services,
            tombstones: tombstones.start,
            ids: ids_without_records,
            stride,
            extra_base,
        }
    }

    /// Ends the current snapshot.
    pub const fn end_snapshot(&mut self) {
        self.sessions.keep_for(0);
    }

    /// Swaps this ledger for `other`. That ends the current snapshot, and the numbers of snapshots go on rising.
    pub fn swap_with(&mut self, other: &mut Self) {
        self.end_snapshot();
        other.snapshots = self.snapshots + 1;
        core::mem::swap(self, other);
    }

    /// Passes a snapshot's rows to `put`, starting at position `from`, until `put` returns false or `most` positions
    /// were scanned. Returns the position to continue from.
    ///
    /// # Errors
    /// [`Overtaken`], also if another snapshot has begun since.
    pub fn tell(
        &self,
        snapshot: &Snapshot,
        from: u64,
        most: u64,
        put: impl FnMut(&Row) -> bool,
    ) -> Result<u64, Overtaken> {
        self.emit_rows(snapshot, from, most, u64::MAX, put)
    }

    /// As [`Ledger::tell`], but also stops after the row with which it has walked back `steps_max` links.
    pub fn emit_rows(
        &self,
        snapshot: &Snapshot,
        from: u64,
        positions_max: u64,
        steps_max: u64,
        mut put: impl FnMut(&Row) -> bool,
    ) -> Result<u64, Overtaken> {
        if snapshot.number != self.snapshots {
            return Err(Overtaken);
        }
        let end = snapshot.end.min(from.saturating_add(positions_max));
        let mut position = from;
        let mut steps = 0;
        while position < end && steps < steps_max {
            if (snapshot.records_start..snapshot.records_end).contains(&position) {
                let range_end = end.min(snapshot.records_end);
                position = self.emit_record_rows(snapshot, position..range_end, &mut put)?;
                if position < range_end {
                    // `put` has refused a row.
                    break;
                }
                continue;
            }
            if let Some(row) = self.row(snapshot, position, &mut steps)?
                && !put(&row)
            {
                break;
            }
            position += 1;
        }
        Ok(position)
    }

    /// The row at a position outside the records, if there is one.
    fn row(&self, snapshot: &Snapshot, position: u64, steps: &mut u64) -> Result<Option<Row>, Overtaken> {
        if position < snapshot.records_start {
            let Snapshot { head, required, services, data, ids, .. } = *snapshot;
            let heads = [
                Some(Row::Head(head)),
                required.map(Row::Required),
                services.map(Row::Roles),
                data.map(Row::Data),
                ids.map(Row::Ids),
            ];
            return Ok(heads.into_iter().flatten().nth(narrow(position)));
        }
        let row = if position < snapshot.participants_end {
            self.participant_row(narrow(position - snapshot.records_end), snapshot.head.last, steps)?
        } else if position < snapshot.sessions_end {
            self.session_row(position - snapshot.participants_end)
        } else if position < snapshot.tombstones_end {
            let tombstone = snapshot.tombstones + (position - snapshot.sessions_end);
            self.sessions.tombstones().get(tombstone).map(Row::Ended)
        } else if position < snapshot.quota_end {
            self.quota.kept(narrow(position - snapshot.tombstones_end)).map(Row::Quota)
        } else if position < snapshot.joins_end {
            self.kept_join_row(position - snapshot.quota_end)
        } else if position < snapshot.roles_end {
            self.services.kept_row(position - snapshot.joins_end)
        } else if position + 1 == snapshot.end && self.ancestry.parent().is_some() {
            Some(Row::Ancestry(self.ancestry))
        } else {
            self.data.kept_row(position - snapshot.roles_end)
        };
        Ok(row)
    }

    /// The participant at this index of the table, as it was when `last` was the last order number.
    fn participant_row(&self, index: usize, last: OrderNo, steps: &mut u64) -> Result<Option<Row>, Overtaken> {
        let Some((id, current)) = self.participants.row(index) else { return Ok(None) };
        let Some(end) = self.sequence_end_at(id, current, last, steps)? else { return Ok(None) };
        let row = NodeRow { id, anchors: end.anchors, seq: end.seq, last: end.last.word() };
        // A later entry may have cleared the owners. The receiver also delivers that entry before it needs an owner.
        Ok(Some(match self.participants.owner(index) {
            0 => Row::Node(row),
            owner => Row::OwnedNode(row, owner),
        }))
    }

    /// The row at this offset among those of the sessions.
    fn session_row(&self, offset: u64) -> Option<Row> {
        let (session, second_half) = self.sessions.row(narrow(offset / SESSION_ROWS))?;
        Some(if offset.is_multiple_of(SESSION_ROWS) { Row::Session(session) } else { Row::Slots(second_half) })
    }

    /// Passes to `put` the rows at the snapshot positions `within`, which lie among the records. Returns the position
    /// of the row that `put` has refused, or else the end of `within`.
    ///
    /// Each record takes `stride` positions, and more for long data. A position holds at most one row, and most hold
    /// none:
    ///
    /// ```text
    /// data_at             parts_at             ids_at
    /// | the record's data | the record's parts | a share of the ids of dropped records |
    /// ```
    fn emit_record_rows(
        &self,
        snapshot: &Snapshot,
        within: Range<u64>,
        put: &mut impl FnMut(&Row) -> bool,
    ) -> Result<u64, Overtaken> {
        let Snapshot { head, ids, data, stride, records_start, extra_base, .. } = *snapshot;
        let id_count = ids.unwrap_or(0);
        let data_rows = data.map_or(0, |_| DATA_ROWS);
        let ids_per_record = stride - data_rows - RECORD_ROWS;
        let long_records = self.records.long_records();
        let first = long_records.place_at(within.start - records_start, head.first, extra_base, stride);
        let RecordRows { mut index, start, extra: first_extra } = first.ok_or(Overtaken)?;
        let mut data_at = records_start + start;
        while data_at < within.end {
            let record = self.records.held(OrderNo::new(head.first.get() + index));
            // Only the first record may be gone, if no more than its ids are wanted. That overtakes no snapshot.
            let extra = record.map_or(first_extra, |record| extra_rows(record.data().len()));
            let parts_at = data_at + data_rows + extra;
            let ids_at = parts_at + RECORD_ROWS;
            let wanted = |position: u64, rows: u64| position.max(within.start)..within.end.min(position + rows);
            if within.start < ids_at {
                let record = record.ok_or(Overtaken)?;
                let used_data_rows = record.data().len().div_ceil(PIECE_BYTES) as u64;
                for position in wanted(data_at, used_data_rows) {
                    if let Some(row) = &rows::record_data(&record, position - data_at)
                        && !put(row)
                    {
                        return Ok(position);
                    }
                }
                let used_part_rows = u64::from(record.total()).div_ceil(PIECE_PARTS as u64);
                for position in wanted(parts_at, used_part_rows) {
                    if !put_piece(&record, position - parts_at, put) {
                        return Ok(position);
                    }
                }
            }
            // The ids without a record are those of the numbers just before the first record. They go oldest first.
            let ids_left = id_count.saturating_sub(index * ids_per_record);
            for position in wanted(ids_at, ids_per_record.min(ids_left)) {
                let oldest_left = head.first.get() - ids_left;
                let order = OrderNo::new(oldest_left + (position - ids_at));
                let (ts, tx) = self.records.held_id(order).ok_or(Overtaken)?;
                if !put(&Row::Id(ts, tx)) {
                    return Ok(position);
                }
            }
            index += 1;
            data_at = ids_at + ids_per_record;
        }
        Ok(within.end)
    }

    /// A participant's state when `snapshot_order` was the last order number; `None` if it did not exist yet.
    ///
    /// Delivery goes on during a snapshot, so this undoes the later parts of `current`, newest first. They form a skip
    /// list: each links to the one `before` it, and an anchor also has a `jump` to the previous anchor of its level.
    /// Every link that is followed counts in `steps`, by which the caller limits its turn.
    fn sequence_end_at(
        &self,
        id: NodeId,
        current: SequenceEnd,
        snapshot_order: OrderNo,
        steps: &mut u64,
    ) -> Result<Option<SequenceEnd>, Overtaken> {
        let nearer = self.undo_by_anchors(id, current, snapshot_order, steps);
        let SequenceEnd { mut seq, last: mut newest, mut anchors } = nearer;
        // Undo the rest part by part.
        while newest.order() > snapshot_order {
            *steps += 1;
            let part = self.records.linked(newest).ok_or(Overtaken)?;
            if let Some(level) = level_of(part.seq) {
                anchors[level] = part.jump;
            }
            seq = ParticipantSeq::new(part.seq.get() - 1);
            newest = part.before;
        }
        Ok((seq.get() != 0).then_some(SequenceEnd { seq, last: newest, anchors }))
    }

    /// Takes a sequence back in jumps, the longest first. Each jump undoes an anchor that came after `snapshot_order`,
    /// with all later parts.
    ///
    /// An *anchor* is a part whose `jump` locates the previous anchor of its level. Level 0 has the sequence numbers
    /// 128, 256, 384 and so on. Level 1 has the multiples of 16,384, plus one: 1, 16,385, 32,769 and so on. `anchors`
    /// locates the newest anchor of each level. Both hold the low 32 bits of an order number.
    #[inline(always)]
    fn undo_by_anchors(
        &self,
        id: NodeId,
        current: SequenceEnd,
        snapshot_order: OrderNo,
        steps: &mut u64,
    ) -> SequenceEnd {
        let SequenceEnd { mut seq, last: mut newest, mut anchors } = current;
        for level in (0..LEVELS).rev() {
            while newest.order() > snapshot_order {
                let anchor = ParticipantSeq::new(anchor_below(seq, level));
                let Some((order, part)) = self.records.find_anchor(anchors[level], id, anchor) else { break };
                if order <= snapshot_order {
                    break;
                }
                // The sequence now ends at the part before this anchor. For example, undoing 32,769 on level 1 leaves
                // 32,768 as the end. That is a multiple of 128, and so the newest anchor of level 0. The newest of
                // level 1 is then 16,385, to which `jump` leads.
                anchors[..level].fill(part.before.low());
                anchors[level] = part.jump;
                seq = ParticipantSeq::new(anchor.get() - 1);
                newest = part.before;
                *steps += 1;
            }
        }
        SequenceEnd { seq, last: newest, anchors }
    }

    /// Resets the ledger to its initial, empty state.
    pub fn clear(&mut self) {
        self.sessions.clear();
        self.participants.clear();
        self.data.clear();
        self.services.clear();
        self.ancestry = Default::default();
        self.quota.follow(IdShare::ALL);
        self.number_after(OrderNo::new(0));
        self.time = Default::default();
        self.counters = Counters::default();
        self.apply(self.configured);
    }

    /// Forgets all records, and goes on after `last`.
    pub fn number_after(&mut self, last: OrderNo) {
        self.records.clear(last);
        self.hash = INITIAL_HASH;
        self.hashes_from = last;
        self.hashes[hash_slot(last)] = self.hash;
    }
}

/// Passes on one row of a record's parts. It is filled in place, since most of it is unused and costly to move.
#[inline(always)]
fn put_piece(record: &Record<'_>, piece: u64, put: &mut impl FnMut(&Row) -> bool) -> bool {
    let from = u8::try_from(piece * PIECE_PARTS as u64).expect("below 64");
    let total = record.total();
    let mut row = Row::Record(RecordRow { ts: record.ts(), tx: record.tx(), total, from, parts: Few::new() });
    if let Row::Record(RecordRow { parts, .. }) = &mut row {
        for part in (from..total).take(PIECE_PARTS).map(|index| record.part_at(index)) {
            let fits =
                parts.push(PartFields { id: part.id, jump: part.jump, seq: part.seq, before: part.before.word() });
            assert!(fits.is_ok(), "no more parts were taken than a row holds");
        }
    }
    put(&row)
}

/// The counters, in the order in which a head carries them.
fn counted(counters: &Counters, evicted: u64) -> [u64; COUNTED] {
    let Counters { delivered, numbered, requests_repeated, txs_repeated, refused, records_dropped } = *counters;
    let mut counted = [0; COUNTED];
    let (plain, by_reason) = counted.split_at_mut(COUNTED - Refusal::ALL.len());
    plain.copy_from_slice(&[delivered, numbered, requests_repeated, txs_repeated, records_dropped, evicted]);
    by_reason.copy_from_slice(&refused);
    counted
}

/// Restores a snapshot into a ledger that nothing else touches meanwhile.
#[derive(Clone, Debug, Default)]
pub struct SnapshotLoader {
    head: Option<Head>,
    /// The stage of the last row.
    stage: Stage,
    /// The row of the session whose other half is due.
    session: Option<u32>,
    /// The record whose other parts are due: its first row, and the parts that have come.
    record: Option<RecordRow>,
    parts: usize,
    held: Box<[PartFields]>,
    /// How many ids without a record were announced, and how many have come.
    ids_announced: u64,
    ids_loaded: usize,
    data: DataLoader,
    /// How many services were announced, if any participant has a role.
    services: Option<usize>,
}

impl SnapshotLoader {
    /// Before the first row.
    #[must_use]
    pub fn new() -> Self {
        Self { held: vec![PartFields::default(); PARTICIPANTS_MAX].into_boxed_slice(), ..Self::default() }
    }

    /// Starts over. The ledger must be empty ([`Ledger::clear`]).
    pub fn clear(&mut self) {
        self.head = None;
        self.stage = Stage::Head;
        self.session = None;
        self.record = None;
        self.parts = 0;
        self.ids_announced = 0;
        self.ids_loaded = 0;
        self.data = DataLoader::default();
        self.services = None;
    }

    /// Whether a row that makes the ledger grow may still come.
    #[must_use]
    pub const fn is_early(&self) -> bool {
        matches!(self.stage, Stage::Head)
    }

    /// Applies the next row.
    ///
    /// # Errors
    /// If the row is out of order or does not fit. The ledger is then invalid and must be cleared.
    pub fn row(&mut self, ledger: &mut Ledger, row: &Row) -> Result<(), SnapshotError> {
        let Some(head) = self.head else { return self.begin(ledger, row) };
        let stage = stage_of(row);
        if stage < self.stage || stage == Stage::Head {
            return Err(SnapshotError::OutOfTurn);
        }
        // The second half of a window comes directly after its session, and nowhere else.
        if self.session.is_some() != matches!(row, Row::Slots(_)) {
            return Err(SnapshotError::OutOfTurn);
        }
        // Callers expect a row that makes the ledger allocate only while the stage is `Head` (see `is_early`).
        // `Row::Data` is such a row, and follows these two, which therefore must not advance the stage.
        if !matches!(row, Row::Required(_) | Row::Roles(_)) {
            self.stage = stage;
        } else if self.stage != Stage::Head {
            // The limits of data depend on the required features, so those must not change afterwards.
            return Err(SnapshotError::OutOfTurn);
        }
        self.load(ledger, &head, row)
    }

    /// Applies a row that has come in its turn.
    fn load(&mut self, ledger: &mut Ledger, head: &Head, row: &Row) -> Result<(), SnapshotError> {
        match row {
            Row::Head(_) | Row::Configuration(_) | Row::Moment(_) | Row::Stream(_) | Row::Limits(_) => {
                Err(SnapshotError::OutOfTurn)
            }
            Row::Node(row) => load_participant(ledger, head, row),
            Row::OwnedNode(row, owner) => {
                load_participant(ledger, head, row)?;
                ledger.participants.set_owner(row.id, *owner);
                Ok(())
            }
            Row::Session(row) => {
                self.session = ledger.sessions.restore(row);
                ensure_fit(self.session.is_some(), "session")
            }
            Row::Slots(slots) => {
                let session = self.session.take().ok_or(SnapshotError::DoesNotFit("session"))?;
                let fits = ledger.sessions.restore_slots(session, slots);
                ensure_fit(fits, "session")
            }
            Row::Record(row) => self.record(ledger, head, row),
            Row::Data(row) => self.data.begin(ledger, row).ok_or(SnapshotError::OutOfTurn),
            Row::RecordData(row) => {
                self.data.record_data(ledger, row).ok_or(SnapshotError::DoesNotFit("piece of data"))
            }
            Row::Join(row) => ensure_fit(ledger.load_join_row(row), "piece of long data"),
            Row::Roles(services) => {
                let is_first = self.services.replace(narrow(*services)).is_none();
                ensure_fit(is_first && ledger.services.begin_loading(narrow(*services)), "count of services")
            }
            Row::RoleBytes(piece) => {
                let services = self.services.ok_or(SnapshotError::OutOfTurn)?;
                ensure_fit(ledger.services.load_piece(services, piece.as_slice()), "service")
            }
            Row::Backlog(row) => self.data.backlog(ledger, row).ok_or(SnapshotError::DoesNotFit("backlog")),
            Row::Cells(row) => self.data.cells(ledger, row).ok_or(SnapshotError::DoesNotFit("backlog")),
            Row::Cursors(count, dropped) => self.data.cursors(ledger, *count, *dropped).ok_or(SnapshotError::OutOfTurn),
            Row::Cursor(row) => self.data.cursor(ledger, row, None).ok_or(NO_CURSOR),
            Row::LongCursor((row, cap)) => self.data.cursor(ledger, row, Some(*cap)).ok_or(NO_CURSOR),
            Row::Service(row) => self.data.service(ledger, row).ok_or(SnapshotError::OutOfTurn),
            Row::Ancestry(ancestry) => {
                ledger.ancestry = *ancestry;
                let fits = ancestry.cuts().iter().all(|cut| cut.order <= head.last);
                ensure_fit(fits, "cut")
            }
            Row::Required(features) => {
                ledger.data.rules = Rules::new(*features);
                ensure_fit(Features::ALL.has(*features), "feature")
            }
            Row::Ids(count) => {
                self.ids_announced = *count;
                // Ids outlive their records only while there are newer records.
                ensure_fit(*count == 0 || head.first <= head.last, "count of ids")?;
                let fits = ledger.records.expect_ids(*count);
                ensure_fit(fits, "count of ids")
            }
            Row::Id(ts, tx) => {
                let fits = ledger.records.restore_id(self.ids_loaded, *ts, *tx);
                self.ids_loaded += 1;
                ensure_fit(fits, "transaction id")
            }
            Row::Ended(id) => {
                let fits = ledger.sessions.restore_tombstone(*id);
                ensure_fit(fits, "ended session")
            }
            Row::Quota(row) => {
                ensure_fit(row.ids as usize <= ledger.participants.len(), "count of ids")?;
                let fits = ledger.quota.restore(*row);
                ensure_fit(fits, "count of ids")
            }
        }
    }

    fn begin(&mut self, ledger: &mut Ledger, row: &Row) -> Result<(), SnapshotError> {
        let Row::Head(head) = row else { return Err(SnapshotError::OutOfTurn) };
        let is_empty = ledger.delivered() == 0 && ledger.participants.len() == 0 && ledger.sessions.len() == 0;
        let last = head.last.get();
        // Without records, the first number is one past the last.
        let is_valid = last < 1 << Link::ORDER_BITS && (1..=last + 1).contains(&head.first.get());
        ensure_fit(is_empty && is_valid, "head")?;
        ledger.records.clear(OrderNo::new(head.first.get() - 1));
        self.head = Some(*head);
        Ok(())
    }

    /// Collects the parts of a record, which may take several rows, and appends it with the last.
    fn record(&mut self, ledger: &mut Ledger, head: &Head, row: &RecordRow) -> Result<(), SnapshotError> {
        let is_same_record =
            self.record.is_none_or(|begun| (begun.ts, begun.tx, begun.total) == (row.ts, row.tx, row.total));
        // A row must go on where the last one ended, and no record may follow the last that the head announced.
        if !is_same_record || usize::from(row.from) != self.parts || ledger.records.last() == head.last {
            return Err(NO_RECORD);
        }
        let more = row.parts.as_slice();
        let Some(held) = self.held.get_mut(self.parts..self.parts + more.len()) else { return Err(NO_RECORD) };
        held.copy_from_slice(more);
        self.parts += more.len();
        self.record = Some(*row);
        if self.parts < usize::from(row.total) {
            return Ok(());
        }
        self.append_record(ledger, row)
    }

    /// Checks the parts that were collected, and appends their record, whose last row is `row`.
    #[inline(always)]
    fn append_record(&mut self, ledger: &mut Ledger, row: &RecordRow) -> Result<(), SnapshotError> {
        let parts = self.held.get(..self.parts).unwrap_or_default();
        let order = ledger.records.last().next();
        // No sequence is longer than the order.
        let fits = |part: &PartFields| {
            (1..=order.get()).contains(&part.seq.get()) && ledger.records.may_link(Link::from_word(part.before))
        };
        if !parts.iter().all(fits) {
            return Err(NO_RECORD);
        }
        let rows = parts.iter().map(|part| {
            let PartFields { id, jump, seq, before } = *part;
            PartRow { seq, before: Link::from_word(before), id, jump }
        });
        let mut dropped = ledger.records.put(row.ts, row.tx, parts.len(), rows);
        dropped += self.data.attach(ledger);
        self.record = None;
        self.parts = 0;
        // The sender retained all of them under the same limits, so none may push out another.
        if dropped == 0 { Ok(()) } else { Err(NO_RECORD) }
    }

    /// Completes the ledger after the last row. It then stands at the snapshot's position in the order.
    ///
    /// # Errors
    /// If the rows do not add up.
    pub fn finish(&mut self, ledger: &mut Ledger) -> Result<(), SnapshotError> {
        let Some(head) = self.head.take() else { return Err(SnapshotError::NotWhole("heads")) };
        let wide = |rows: usize| rows as u64;
        let same = |what, one: u64, other: u64| if one == other { Ok(()) } else { Err(SnapshotError::NotWhole(what)) };
        same("records", ledger.records.last().get(), head.last.get())?;
        same("transaction ids", wide(self.ids_loaded), self.ids_announced)?;
        same("transaction ids", ledger.ids_from().get().saturating_add(self.ids_announced), head.first.get())?;
        self.data.finish(ledger).map_err(SnapshotError::NotWhole)?;
        same("parts", wide(ledger.records.parts_len()), head.parts)?;
        same("participants", wide(ledger.participants.len()), head.nodes)?;
        same("sessions", wide(ledger.sessions.len()), head.sessions)?;
        if let Some(services) = self.services {
            let is_in_force = ledger.decides_calls() && ledger.data_limits().is_some();
            let exists = |id| ledger.participants.sequence_end(id).is_some();
            ensure_fit(is_in_force && ledger.services.finish_loading(services, head.last, exists), "service")?;
        }
        let [delivered, numbered, requests_repeated, txs_repeated, records_dropped, evicted, ..] = head.counters;
        let mut refused = [0; Refusal::ALL.len()];
        refused.copy_from_slice(&head.counters[COUNTED - Refusal::ALL.len()..]);
        if !ledger.sessions.settle(evicted) {
            return Err(SnapshotError::NotWhole("uses of sessions"));
        }
        ledger.counters = Counters { delivered, numbered, requests_repeated, txs_repeated, refused, records_dropped };
        ledger.hash = head.hash;
        ledger.hashes_from = head.last;
        ledger.hashes[hash_slot(head.last)] = head.hash;
        ledger.time = head.time;
        self.clear();
        Ok(())
    }
}

fn load_participant(ledger: &mut Ledger, head: &Head, row: &NodeRow) -> Result<(), SnapshotError> {
    let end = SequenceEnd { seq: row.seq, last: Link::from_word(row.last), anchors: row.anchors };
    ensure_fit(end.seq.get() <= head.last.get() && ledger.records.may_link(end.last), "participant")?;
    let fits = ledger.participants.restore(row.id, end);
    ensure_fit(fits, "participant")
}

const fn ensure_fit(fits: bool, what: &'static str) -> Result<(), SnapshotError> {
    if fits { Ok(()) } else { Err(SnapshotError::DoesNotFit(what)) }
}

/// The sections of a snapshot, in the order in which they come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Head,
    InForce,
    Records,
    Participants,
    Sessions,
    Tombstones,
    Quota,
    Joins,
    Roles,
    Backlogs,
    Cursors,
    Ancestry,
}

/// The stage of the snapshot that a row belongs to.
const fn stage_of(row: &Row) -> Stage {
    match row {
        Row::Head(_) | Row::Configuration(_) | Row::Moment(_) | Row::Stream(_) | Row::Limits(_) => Stage::Head,
        Row::Required(_) | Row::Roles(_) | Row::Data(_) => Stage::InForce,
        Row::Record(_) | Row::RecordData(_) | Row::Ids(_) | Row::Id(..) => Stage::Records,
        Row::Node(_) | Row::OwnedNode(..) => Stage::Participants,
        Row::Session(_) | Row::Slots(_) => Stage::Sessions,
        Row::Ended(_) => Stage::Tombstones,
        Row::Quota(_) => Stage::Quota,
        Row::Join(_) => Stage::Joins,
        Row::RoleBytes(_) => Stage::Roles,
        Row::Backlog(_) | Row::Cells(_) => Stage::Backlogs,
        Row::Cursors(..) | Row::Service(_) | Row::Cursor(_) | Row::LongCursor(_) => Stage::Cursors,
        Row::Ancestry(_) => Stage::Ancestry,
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use ordain_types::{Principal, RequestNo, SessionId, Timestamp, TxId};

    use super::*;
    use crate::participants::FEW;
    use crate::{Entry, Limits, Outcome, Participants};

    fn deliver(ledger: &mut Ledger, at: u64) {
        let ids = [[1, 0, 0, 0], [u8::try_from(at % 3 + 2).unwrap(), 0, 0, 0]];
        let session = SessionId { created: Timestamp::new(1), nonce: at % 5 };
        ledger.deliver_entry(&Entry {
            ts: Timestamp::new(at + 1),
            principal: Principal::new(1),
            session,
            request: RequestNo::new(at / 5 + 1),
            tx: TxId::new(u128::from(at).to_le_bytes()),
            participants: Participants::held(&ids),
        });
    }

    /// Walking back over later additions recovers a participant's sequence number, newest part, and anchors of both
    /// levels.
    #[test]
    fn participants_are_sent_as_they_were_with_their_anchors() {
        let limits = Limits { retain_entries: 2_000, retain_parts: 4_000, participants: 10, ..Limits::laptop() };
        let mut ledger = Ledger::new(limits);
        let mut next = 0;
        for snapshots in 1..=40 {
            let upto = snapshots * 450;
            while next < upto {
                deliver(&mut ledger, next);
                next += 1;
            }
            let were = [1, 2, 3, 4, 5].map(|id| ledger.participants.sequence_end(NodeId::new(id)));
            let snapshot = ledger.begin_snapshot();
            for more in 0..400 {
                deliver(&mut ledger, next + more);
            }
            next += 400;
            let mut sent = 0;
            let nodes = snapshot.participants_end - snapshot.records_end;
            let reached = ledger.tell(&snapshot, snapshot.records_end, nodes, |row| {
                let Row::Node(row) = row else { panic!("{row:?}") };
                let were = were[row.id.get() as usize - 1].unwrap();
                assert_eq!((row.seq, row.last, row.anchors), (were.seq, were.last.word(), were.anchors));
                sent += 1;
                true
            });
            assert_eq!((reached, sent), (Ok(snapshot.participants_end), 4));
        }
        assert!(ledger.participants.sequence_end(NodeId::new(1)).unwrap().anchors.iter().all(|anchor| *anchor != 0));
    }

    /// A checkpoint reaches the participants seconds after it began, and ordering waits while it walks back.
    #[test]
    fn a_long_walk_back_takes_few_steps_and_is_spread_over_slices() {
        let limits = Limits { retain_entries: 60_000, retain_parts: 120_000, participants: 10, ..Limits::laptop() };
        let mut ledger = Ledger::new(limits);
        let mut earlier = Vec::new();
        let fields = |end: SequenceEnd| (end.seq, end.last, end.anchors);
        for at in 0..55_000 {
            if at % 997 == 0 || (at + 2) % 16_384 < 6 {
                let end = |id| (id, ledger.last_order(), ledger.participants.sequence_end(id).map(fields));
                earlier.extend([1, 2].map(NodeId::new).map(end));
            }
            deliver(&mut ledger, at);
        }
        for (id, last, was) in earlier {
            let now = ledger.participants.sequence_end(id).unwrap();
            let mut steps = 0;
            assert_eq!(ledger.sequence_end_at(id, now, last, &mut steps).unwrap().map(fields), was);
            assert!(steps <= 4 + 2 * 128, "{steps} steps back to {last}");
        }
        let snapshot = ledger.begin_snapshot();
        let mut rows = 0;
        for at in 55_000..55_010 {
            deliver(&mut ledger, at);
        }
        let reached = ledger.emit_rows(&snapshot, snapshot.records_end, u64::MAX, 1, |_| {
            rows += 1;
            true
        });
        assert!(rows == 1 && reached.unwrap() < snapshot.participants_end);
    }

    /// Entries of 64 new participants fill the small table as far as it can be filled.
    #[test]
    fn participants_keep_their_numbers_and_owners_when_they_move_to_the_full_table() {
        let limits = Limits { retain_entries: 100, participants: 3 * FEW, ..Limits::laptop() };
        let mut ledger = Ledger::new(limits);
        let mut at = 0;
        let few = u32::try_from(FEW).unwrap();
        let mut name = |ledger: &mut Ledger, ids: Range<u32>| {
            let ids: Vec<_> = ids.map(u32::to_le_bytes).collect();
            at += 1;
            let entry = Entry {
                ts: Timestamp::new(at),
                principal: Principal::new(1),
                session: SessionId { created: Timestamp::new(1), nonce: 1 },
                request: RequestNo::new(at),
                tx: TxId::new(u128::from(at).to_le_bytes()),
                participants: Participants::held(&ids),
            };
            assert!(matches!(ledger.deliver_data(&entry, IdShare::percent(80).unwrap(), &[]), Outcome::Numbered(_)));
        };
        let rows = |ledger: &Ledger| -> BTreeMap<_, _> {
            let row =
                |at| ledger.participants.row(at).map(|(id, end)| (id.get(), (end, ledger.participants.owner(at))));
            let comparable =
                |(id, (end, owner)): (u32, (SequenceEnd, u16))| (id, (end.seq, end.last, end.anchors, owner));
            (0..ledger.participants.rows()).filter_map(row).map(comparable).collect()
        };
        for _ in 0..200 {
            name(&mut ledger, 0..1);
        }
        for id in 1..few {
            name(&mut ledger, id..id + 1);
        }
        let before = rows(&ledger);
        let snapshot = ledger.begin_snapshot();
        assert!(!ledger.participants.is_spread() && before[&0].2 != [0; 2] && before[&0].3 != 0);

        name(&mut ledger, few..few + 64);
        assert!(ledger.participants.is_spread());
        assert_eq!(ledger.tell(&snapshot, 0, 1, |_| true), Err(Overtaken));
        let mut after = rows(&ledger);
        assert_eq!((after.split_off(&few).len(), after), (64, before));

        for step in 1..40 {
            name(&mut ledger, few + 64 * step..few + 64 * (step + 1));
        }
        let snapshot = ledger.begin_snapshot();
        let mut receiver = Ledger::new(limits);
        let mut loader = SnapshotLoader::new();
        let sent = ledger.tell(&snapshot, 0, u64::MAX, |row| loader.row(&mut receiver, row).is_ok());
        assert_eq!((sent, loader.finish(&mut receiver)), (Ok(snapshot.end()), Ok(())));
        assert_eq!(
            (rows(&receiver), receiver.participants.available()),
            (rows(&ledger), ledger.participants.available())
        );
    }

    /// A full ledger drops a record for each new one. Its snapshot must still succeed, even if a quarter of all records
    /// expires while the other tables are sent. Otherwise a restarted server would never become a member again.
    #[test]
    fn a_full_ledger_is_transferred_while_ordering_continues() {
        let limits = Limits { retain_entries: 8_000, participants: 10, sessions: 10_000, ..Limits::laptop() };
        let mut ledger = Ledger::new(limits);
        let mut receiver = Ledger::new(limits);
        let mut loader = SnapshotLoader::new();
        let mut next = 0;
        while next < 20_000 {
            deliver(&mut ledger, next);
            next += 1;
        }
        let snapshot = ledger.begin_snapshot();
        let mut at = 0;
        while at < snapshot.end() {
            at = ledger.tell(&snapshot, at, 10, |row| loader.row(&mut receiver, row).is_ok()).unwrap();
            deliver(&mut ledger, next);
            next += 1;
        }
        loader.finish(&mut receiver).unwrap();
        assert!(next > 25_000, "more than half of all records went meanwhile");
        for at in 20_000..next {
            deliver(&mut receiver, at);
        }
        assert_eq!((receiver.hash(), receiver.records.first()), (ledger.hash(), ledger.records.first()));
    }

    #[test]
    fn snapshot_is_overtaken_by_another_and_by_retention() {
        let limits = Limits { retain_entries: 64, participants: 10, ..Limits::laptop() };
        let mut ledger = Ledger::new(limits);
        for at in 0..64 {
            deliver(&mut ledger, at);
        }
        let first = ledger.begin_snapshot();
        let second = ledger.begin_snapshot();
        assert_eq!(ledger.tell(&first, 0, 9, |_| true), Err(Overtaken));
        assert_eq!(ledger.tell(&second, 0, 9, |_| true), Ok(9));
        assert_eq!(ledger.tell(&second, 1, 1, |_| true), Ok(2));
        for at in 64..72 {
            deliver(&mut ledger, at);
        }
        assert_eq!(ledger.tell(&second, 1, 1, |_| true), Ok(2), "held for an eighth more");
        deliver(&mut ledger, 72);
        assert_eq!(ledger.tell(&second, 1, 1, |_| true), Err(Overtaken), "the oldest is gone");
        let Snapshot { records_end, participants_end, end, .. } = second;
        assert_eq!(ledger.tell(&second, records_end, end, |_| true), Ok(end));
        for at in 73..200 {
            deliver(&mut ledger, at);
        }
        assert_eq!(
            ledger.tell(&second, records_end, end, |_| true),
            Err(Overtaken),
            "earlier sequence numbers cannot be recovered"
        );
        assert_eq!(ledger.tell(&second, participants_end, end, |_| true), Ok(end), "sessions wait");
    }
}
