//! A snapshot of the whole ledger at one position of the order, for a server that has none. It is read row by row while
//! ordering continues.
//!
//! **Why no copy.** Copying a hundred megabytes would stall all servers. Instead, every table can reproduce its earlier
//! state:
//! - Records never change, so those up to the snapshot's last number are sent as they are. They are kept for a while
//!   past retention, or the next entry would drop the oldest.
//! - A participant's parts link backwards, so walking back undoes later additions. Anchors shorten the walk.
//! - A session is copied before its first change (`sessions`).
//!
//! **How.** [`Ledger::begin_snapshot`] fixes the position in the order. [`Ledger::tell`] produces the rows from any
//! snapshot position on, as often as asked. The head comes first, then the records (oldest first, because those expire
//! first), the participants, the sessions, the tombstones, the quota's counts, the backlogs and the ancestry. The receiver,
//! [`SnapshotLoader`], fills an empty ledger in that order and checks the totals. The ledger then delivers the entries that follow the
//! snapshot. Ids without a record (`idempotency`) are spread evenly between the records, because the oldest of both
//! expire first.
//! **Invariants**: a restored ledger behaves exactly like one that delivered everything itself, except that it lacks
//! the prefix hashes from before the snapshot.
//! **Limits**: one snapshot at a time. It is [`Overtaken`] when a record that it still needs is gone. That happens if
//! records arrive faster than they are sent, or if a full retention's worth arrives before all participants are sent.
//! **Not here**: which servers send and receive, and the entries after the snapshot (`state_transfer`).

use alloc::boxed::Box;
use alloc::vec;
use core::ops::Range;

use ordain_types::{NodeId, OrderNo, PARTICIPANTS_MAX, ParticipantSeq, Refusal};
use ordain_wire::frame::IdShare;
use ordain_wire::snapshot::{COUNTED, DataRow, Head, NodeRow, PIECE_BYTES, PIECE_PARTS, PartFields, RecordRow, Row};
use ordain_wire::{Features, Few};
use thiserror::Error;

use super::data::rows::{self, DATA_ROWS, DataLoader};
use super::participants::{LEVELS, SequenceEnd, anchor_below, level_of};
use super::records::{Link, PartRow, Record};
use super::state::{Counters, INITIAL_HASH, Ledger, hash_slot};

/// A session takes two rows: its fields with the first half of its window, then the second half.
const SESSION_ROWS: u64 = 2;
const NO_CURSOR: SnapshotError = SnapshotError::DoesNotFit("cursor");
/// Rows that a record may need.
const RECORD_ROWS: u64 = PARTICIPANTS_MAX.div_ceil(PIECE_PARTS) as u64;

/// A snapshot that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    number: u64,
    head: Head,
    records_start: u64,
    /// The end positions (exclusive) of the records, participants, sessions, tombstones and counts, and of the whole.
    records_end: u64,
    participants_end: u64,
    sessions_end: u64,
    tombstones_end: u64,
    quota_end: u64,
    end: u64,
    /// `None` unless data is in force.
    data: Option<DataRow>,
    required: Option<Features>,
    /// The position of the oldest tombstone.
    tombstones: u64,
    /// How many ids have no record; `None` unless R-ONCE is in force.
    ids: Option<u64>,
    /// The positions that each record takes, with its data and its part of these ids.
    stride: u64,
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

    /// About how many records lie before a position.
    #[must_use]
    pub fn records_before(&self, at: u64) -> u64 {
        at.min(self.records_end) / self.stride
    }

    /// How many entries were delivered before it.
    #[must_use]
    pub const fn delivered(&self) -> u64 {
        self.head.delivered()
    }
}

/// The order has advanced so far that a record needed by the snapshot is gone. Start a new snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the snapshot was overtaken by the end of retention")]
pub struct Overtaken;

/// Why received rows do not form a usable snapshot. The partial ledger is invalid, so start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// A row arrived out of order.
    #[error("a row of the snapshot is out of order")]
    OutOfTurn,
    /// A row exceeds the limits here, is a duplicate, or has invalid contents.
    #[error("a {0} of the snapshot does not fit")]
    DoesNotFit(&'static str),
    /// The rows do not add up to what the head said.
    #[error("the snapshot is not whole: {0} differ")]
    NotWhole(&'static str),
}

impl Ledger {
    /// Starts a snapshot of the ledger's current state, and aborts any earlier one.
    pub fn begin_snapshot(&mut self) -> Snapshot {
        self.snapshots += 1;
        self.sessions.expire_tombstones(self.time);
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
        let ids = self.checks_retries().then(|| head.first.get() - self.ids_from().get());
        let (data, backlogs) = self.keep_data().unzip();
        let stride =
            data.map_or(0, |_| DATA_ROWS) + RECORD_ROWS + ids.unwrap_or(0).div_ceil(wide(self.records.len().max(1)));
        let required = Some(self.required).filter(|features| *features != Features::NOTHING);
        let heads = 1 + u64::from(required.is_some()) + u64::from(data.is_some()) + u64::from(ids.is_some());
        let records_end = heads + wide(self.records.len()) * stride;
        let participants_end = records_end + wide(self.participants.rows());
        let sessions_end = participants_end + wide(self.sessions.rows()) * SESSION_ROWS;
        let (tombstones, next) = self.sessions.tombstones().held();
        let tombstones_end = sessions_end + (next - tombstones);
        let quota_end = tombstones_end + wide(self.quota.keep());
        Snapshot {
            number: self.snapshots,
            head,
            records_start: heads,
            records_end,
            participants_end,
            sessions_end,
            tombstones_end,
            quota_end,
            end: quota_end + backlogs.unwrap_or(0) + u64::from(self.ancestry.parent().is_some()),
            data,
            required,
            tombstones,
            ids,
            stride,
        }
    }

    /// Ends the current snapshot.
    pub const fn end_snapshot(&mut self) {
        self.sessions.keep_for(0);
    }

    /// Swaps this ledger for `other`. That ends the current snapshot, and the numbers of snapshots go on rising.
    pub(crate) fn swap_with(&mut self, other: &mut Self) {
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
        self.tell_within(snapshot, from, (most, u64::MAX), put)
    }

    /// As [`Ledger::tell`], but also stops after the row with which it has walked back `steps_max` links.
    pub(crate) fn tell_within(
        &self,
        snapshot: &Snapshot,
        from: u64,
        (most, steps_max): (u64, u64),
        mut put: impl FnMut(&Row) -> bool,
    ) -> Result<u64, Overtaken> {
        if snapshot.number != self.snapshots {
            return Err(Overtaken);
        }
        let end = snapshot.end.min(from.saturating_add(most));
        let (mut at, mut steps) = (from, 0);
        while at < end && steps < steps_max {
            if (snapshot.records_start..snapshot.records_end).contains(&at) {
                let last = end.min(snapshot.records_end);
                at = self.tell_records(snapshot, at..last, &mut put)?;
                if at < last {
                    break;
                }
                continue;
            }
            if let Some(row) = self.row(snapshot, at, &mut steps)?
                && !put(&row)
            {
                break;
            }
            at += 1;
        }
        Ok(at)
    }

    /// The row at a position outside the records, if there is one.
    fn row(&self, snapshot: &Snapshot, at: u64, steps: &mut u64) -> Result<Option<Row>, Overtaken> {
        let narrow = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
        if at < snapshot.records_start {
            let Snapshot { head, required, data, ids, .. } = *snapshot;
            let heads = [Some(Row::Head(head)), required.map(Row::Required), data.map(Row::Data), ids.map(Row::Ids)];
            return Ok(heads.into_iter().flatten().nth(narrow(at)));
        }
        if at < snapshot.participants_end {
            let Some((id, end)) = self.participants.row(narrow(at - snapshot.records_end)) else { return Ok(None) };
            return Ok(self.as_it_was((id, end), snapshot.head.last, steps)?.map(|end| {
                let SequenceEnd { seq, last, anchors } = end;
                let row = NodeRow { id, anchors, seq, last: last.word() };
                // A later entry may have cleared the owners. The receiver also delivers that entry before it needs an
                // owner.
                match self.participants.owner(narrow(at - snapshot.records_end)) {
                    0 => Row::Node(row),
                    owner => Row::OwnedNode(row, owner),
                }
            }));
        }
        if at + 1 == snapshot.end && self.ancestry.parent().is_some() {
            return Ok(Some(Row::Ancestry(self.ancestry)));
        }
        if at >= snapshot.quota_end {
            return Ok(self.data.kept_row(at - snapshot.quota_end));
        }
        if at >= snapshot.tombstones_end {
            return Ok(self.quota.kept(narrow(at - snapshot.tombstones_end)).map(Row::Quota));
        }
        if at >= snapshot.sessions_end {
            let position = snapshot.tombstones + (at - snapshot.sessions_end);
            return Ok(self.sessions.tombstones().get(position).map(Row::Ended));
        }
        let offset = at - snapshot.participants_end;
        let session = self.sessions.row(narrow(offset / SESSION_ROWS));
        Ok(session.map(
            |(row, slots)| {
                if offset.is_multiple_of(SESSION_ROWS) { Row::Session(row) } else { Row::Slots(slots) }
            },
        ))
    }

    /// [`Ledger::tell`] for positions among the records and ids. Most of those are empty, so it goes record by record.
    fn tell_records(
        &self,
        snapshot: &Snapshot,
        within: Range<u64>,
        put: &mut impl FnMut(&Row) -> bool,
    ) -> Result<u64, Overtaken> {
        let Snapshot { head, ids, data, stride, records_start, .. } = *snapshot;
        let (ids, data_rows) = (ids.unwrap_or(0), data.map_or(0, |_| DATA_ROWS));
        let ids_each = stride - data_rows - RECORD_ROWS;
        for index in (within.start - records_start) / stride..(within.end - records_start).div_ceil(stride) {
            let data_at = records_start + index * stride;
            let (parts_at, ids_at) = (data_at + data_rows, data_at + data_rows + RECORD_ROWS);
            let wanted = |at: u64, rows: u64| at.max(within.start)..within.end.min(at + rows);
            if within.start < ids_at {
                let record = self.records.held(OrderNo::new(head.first.get() + index)).ok_or(Overtaken)?;
                for at in wanted(data_at, record.data().len().div_ceil(PIECE_BYTES) as u64) {
                    if rows::record_data(&record, at - data_at).as_ref().is_some_and(|row| !put(row)) {
                        return Ok(at);
                    }
                }
                for at in wanted(parts_at, u64::from(record.total()).div_ceil(PIECE_PARTS as u64)) {
                    if !put_piece(&record, at - parts_at, put) {
                        return Ok(at);
                    }
                }
            }
            let left = ids.saturating_sub(index * ids_each);
            for at in wanted(ids_at, ids_each.min(left)) {
                let order = OrderNo::new(head.first.get() - left + (at - ids_at));
                let (ts, tx) = self.records.held_id(order).ok_or(Overtaken)?;
                if !put(&Row::Id(ts, tx)) {
                    return Ok(at);
                }
            }
        }
        Ok(within.end)
    }

    /// A participant's state when `last` was the last order number; `None` if it did not exist yet.
    fn as_it_was(
        &self,
        (id, now): (NodeId, SequenceEnd),
        last: OrderNo,
        steps: &mut u64,
    ) -> Result<Option<SequenceEnd>, Overtaken> {
        let SequenceEnd { mut seq, last: mut newest, mut anchors } = now;
        for level in (0..LEVELS).rev() {
            while newest.order() > last
                && let anchor = ParticipantSeq::new(anchor_below(seq, level))
                && let Some((_, part)) = self.records.sought(anchors[level], id, anchor).filter(|(at, _)| *at > last)
            {
                // A higher anchor directly follows a lower one.
                anchors[..level].fill(part.before.low());
                (anchors[level], seq, newest) = (part.jump, ParticipantSeq::new(anchor.get() - 1), part.before);
                *steps += 1;
            }
        }
        while newest.order() > last {
            *steps += 1;
            let part = self.records.linked(newest).ok_or(Overtaken)?;
            if let Some(level) = level_of(part.seq) {
                anchors[level] = part.jump;
            }
            (seq, newest) = (ParticipantSeq::new(part.seq.get() - 1), part.before);
        }
        Ok((seq.get() != 0).then_some(SequenceEnd { seq, last: newest, anchors }))
    }

    /// Resets the ledger to its initial, empty state.
    pub fn clear(&mut self) {
        self.sessions.clear();
        self.participants.clear();
        self.data.clear();
        (self.ancestry, self.required) = Default::default();
        self.quota.follow(IdShare::ALL);
        self.number_after(OrderNo::new(0));
        self.time = Default::default();
        self.counters = Counters::default();
        self.apply(self.configured);
    }

    /// Forgets all records, and goes on after `last`.
    pub(crate) fn number_after(&mut self, last: OrderNo) {
        self.records.clear(last);
        (self.hash, self.hashes_from) = (INITIAL_HASH, last);
        self.hashes[hash_slot(last)] = self.hash;
    }
}

/// Passes on one row of a record's parts. It is filled in place, since most of it is unused and costly to move.
#[inline(always)]
fn put_piece(record: &Record<'_>, piece: u64, put: &mut impl FnMut(&Row) -> bool) -> bool {
    let (from, total) = (u8::try_from(piece * PIECE_PARTS as u64).expect("below 64"), record.total());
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
    /// The stage of the last row. Rows come in the order head, records, participants, sessions.
    stage: u8,
    /// The row of the session whose other half is due.
    session: Option<u32>,
    /// The record whose other parts are due: its first row, and the parts that have come.
    record: Option<RecordRow>,
    parts: usize,
    held: Box<[PartFields]>,
    /// How many ids without a record were announced, and how many have come.
    ids: (u64, usize),
    data: DataLoader,
}

impl SnapshotLoader {
    /// Before the first row.
    #[must_use]
    pub fn new() -> Self {
        Self { held: vec![PartFields::default(); PARTICIPANTS_MAX].into_boxed_slice(), ..Self::default() }
    }

    /// Starts over. The ledger must be empty ([`Ledger::clear`]).
    pub fn clear(&mut self) {
        (self.head, self.stage, self.session, self.record, self.parts) = (None, 0, None, None, 0);
        (self.ids, self.data) = Default::default();
    }

    /// Whether a row that makes the ledger grow may still come.
    pub(crate) const fn is_early(&self) -> bool {
        self.stage == 0
    }

    /// Applies the next row.
    ///
    /// # Errors
    /// If the row is out of order or does not fit. The ledger is then invalid and must be cleared.
    pub fn row(&mut self, ledger: &mut Ledger, row: &Row) -> Result<(), SnapshotError> {
        let (Some(head), stage) = (self.head, stage_of(row)) else {
            return self.begin(ledger, row);
        };
        if stage < self.stage || stage == 0 || self.session.is_some() != matches!(row, Row::Slots(_)) {
            return Err(SnapshotError::OutOfTurn);
        }
        // The row that follows it may still make the ledger grow.
        self.stage = if matches!(row, Row::Required(_)) { self.stage } else { stage };
        match row {
            Row::Head(_) | Row::Configuration(_) | Row::Moment(_) | Row::Stream(_) | Row::Limits(_) => {
                Err(SnapshotError::OutOfTurn)
            }
            Row::Node(row) => {
                let (seq, last, anchors) = (row.seq, Link::from_word(row.last), row.anchors);
                let fits = seq.get() <= head.last.get()
                    && ledger.records.may_link(last)
                    && ledger.participants.restore(row.id, SequenceEnd { seq, last, anchors });
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("participant"))
            }
            Row::OwnedNode(row, owner) => {
                self.row(ledger, &Row::Node(*row))?;
                ledger.participants.set_owner(row.id, *owner);
                Ok(())
            }
            Row::Session(row) => {
                self.session = ledger.sessions.restore(row);
                self.session.map(drop).ok_or(SnapshotError::DoesNotFit("session"))
            }
            Row::Slots(slots) => {
                let fits = self.session.take().is_some_and(|row| ledger.sessions.restore_slots(row, slots));
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("session"))
            }
            Row::Record(row) => self.record(ledger, &head, row),
            Row::Data(row) => self.data.begin(ledger, row).ok_or(SnapshotError::OutOfTurn),
            Row::RecordData(row) => self.data.record_data(row).ok_or(SnapshotError::DoesNotFit("piece of data")),
            Row::Backlog(row) => self.data.backlog(ledger, row).ok_or(SnapshotError::DoesNotFit("backlog")),
            Row::Cells(row) => self.data.cells(ledger, row).ok_or(SnapshotError::DoesNotFit("backlog")),
            Row::Cursors(count, dropped) => self.data.cursors(ledger, *count, *dropped).ok_or(SnapshotError::OutOfTurn),
            Row::Cursor(row) => self.data.cursor(ledger, row, None).ok_or(NO_CURSOR),
            Row::LongCursor((row, cap)) => self.data.cursor(ledger, row, Some(*cap)).ok_or(NO_CURSOR),
            Row::Service(row) => self.data.service(ledger, row).ok_or(SnapshotError::OutOfTurn),
            Row::Ancestry(ancestry) => {
                ledger.ancestry = *ancestry;
                let fits = ancestry.cuts().iter().all(|cut| cut.order <= head.last);
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("cut"))
            }
            Row::Required(features) => {
                (ledger.required, ledger.data.is_extended) = (*features, features.has(Features::AFTER_8CEFF1D));
                ledger.data.has_votes = features.has(Features::AFTER_0F955E9);
                Features::ALL.has(*features).then_some(()).ok_or(SnapshotError::DoesNotFit("feature"))
            }
            Row::Ids(count) => {
                self.ids.0 = *count;
                // Ids outlive their records only while there are newer records.
                let fits = (*count == 0 || head.first <= head.last) && ledger.records.expect_ids(*count);
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("count of ids"))
            }
            Row::Id(ts, tx) => {
                let fits = ledger.records.restore_id(self.ids.1, *ts, *tx);
                self.ids.1 += 1;
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("transaction id"))
            }
            Row::Ended(id) => {
                let fits = ledger.sessions.restore_tombstone(*id);
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("ended session"))
            }
            Row::Quota(row) => {
                let fits = row.ids as usize <= ledger.participants.len() && ledger.quota.restore(*row);
                fits.then_some(()).ok_or(SnapshotError::DoesNotFit("count of ids"))
            }
        }
    }

    fn begin(&mut self, ledger: &mut Ledger, row: &Row) -> Result<(), SnapshotError> {
        let Row::Head(head) = row else { return Err(SnapshotError::OutOfTurn) };
        let fits = |before: &u64| *before <= head.last.get() && head.last.get() < 1 << Link::ORDER_BITS;
        let before = head.first.get().checked_sub(1).filter(fits);
        let empty = ledger.delivered() == 0 && ledger.participants.len() == 0 && ledger.sessions.len() == 0;
        let Some(before) = before.filter(|_| empty) else { return Err(SnapshotError::DoesNotFit("head")) };
        ledger.records.clear(OrderNo::new(before));
        self.head = Some(*head);
        Ok(())
    }

    fn record(&mut self, ledger: &mut Ledger, head: &Head, row: &RecordRow) -> Result<(), SnapshotError> {
        const NO_FIT: SnapshotError = SnapshotError::DoesNotFit("record");
        let goes_on = self.record.is_none_or(|of| (of.ts, of.tx, of.total) == (row.ts, row.tx, row.total));
        if !goes_on || usize::from(row.from) != self.parts || ledger.records.last() == head.last {
            return Err(NO_FIT);
        }
        let more = row.parts.as_slice();
        let Some(held) = self.held.get_mut(self.parts..self.parts + more.len()) else { return Err(NO_FIT) };
        held.copy_from_slice(more);
        self.parts += more.len();
        self.record = Some(*row);
        if self.parts < usize::from(row.total) {
            return Ok(());
        }
        let parts = self.held.get(..self.parts).unwrap_or_default();
        let order = ledger.records.last().next();
        // No sequence is longer than the order.
        let fits = |part: &PartFields| {
            (1..=order.get()).contains(&part.seq.get()) && ledger.records.may_link(Link::from_word(part.before))
        };
        if !parts.iter().all(fits) {
            return Err(NO_FIT);
        }
        let rows = parts.iter().map(|part| {
            let PartFields { id, jump, seq, before } = *part;
            PartRow { seq, before: Link::from_word(before), id, jump }
        });
        let dropped = ledger.records.put(row.ts, row.tx, parts.len(), rows) + self.data.attach(ledger);
        (self.record, self.parts) = (None, 0);
        if dropped == 0 { Ok(()) } else { Err(NO_FIT) }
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
        same("transaction ids", wide(self.ids.1), self.ids.0)?;
        same("transaction ids", ledger.ids_from().get().saturating_add(self.ids.0), head.first.get())?;
        self.data.finish(ledger).map_err(SnapshotError::NotWhole)?;
        same("parts", wide(ledger.records.parts_len()), head.parts)?;
        same("participants", wide(ledger.participants.len()), head.nodes)?;
        same("sessions", wide(ledger.sessions.len()), head.sessions)?;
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

/// The stage of the snapshot that a row belongs to.
const fn stage_of(row: &Row) -> u8 {
    match row {
        Row::Head(_) | Row::Configuration(_) | Row::Moment(_) | Row::Stream(_) | Row::Limits(_) => 0,
        Row::Required(_) | Row::Data(_) => 1,
        Row::Record(_) | Row::RecordData(_) | Row::Ids(_) | Row::Id(..) => 2,
        Row::Node(_) | Row::OwnedNode(..) => 3,
        Row::Session(_) | Row::Slots(_) => 4,
        Row::Ended(_) => 5,
        Row::Quota(_) => 6,
        Row::Backlog(_) | Row::Cells(_) => 7,
        Row::Cursors(..) | Row::Service(_) | Row::Cursor(_) | Row::LongCursor(_) => 8,
        Row::Ancestry(_) => 9,
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use ordain_types::{Principal, RequestNo, SessionId, Timestamp, TxId};

    use super::*;
    use crate::ledger::participants::FEW;
    use crate::ledger::{Entry, Limits, Outcome, Participants};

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
            (0..400).for_each(|more| deliver(&mut ledger, next + more));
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
        let (mut ledger, mut earlier) = (Ledger::new(limits), Vec::new());
        let fields = |end: SequenceEnd| (end.seq, end.last, end.anchors);
        for at in 0..55_000 {
            if at % 997 == 0 || (at + 2) % 16_384 < 6 {
                let end = |id| (id, ledger.last_order(), ledger.participants.sequence_end(id).map(fields));
                earlier.extend([1, 2].map(NodeId::new).map(end));
            }
            deliver(&mut ledger, at);
        }
        for (id, last, was) in earlier {
            let (now, mut steps) = (ledger.participants.sequence_end(id).unwrap(), 0);
            assert_eq!(ledger.as_it_was((id, now), last, &mut steps).unwrap().map(fields), was);
            assert!(steps <= 4 + 2 * 128, "{steps} steps back to {last}");
        }
        let (snapshot, mut rows) = (ledger.begin_snapshot(), 0);
        (55_000..55_010).for_each(|at| deliver(&mut ledger, at));
        let reached = ledger.tell_within(&snapshot, snapshot.records_end, (u64::MAX, 1), |_| {
            rows += 1;
            true
        });
        assert!(rows == 1 && reached.unwrap() < snapshot.participants_end);
    }

    /// Entries of 64 new participants fill the small table as far as it can be filled.
    #[test]
    fn participants_keep_their_numbers_and_owners_when_they_move_to_the_full_table() {
        let limits = Limits { retain_entries: 100, participants: 3 * FEW, ..Limits::laptop() };
        let (mut ledger, mut at, few) = (Ledger::new(limits), 0, u32::try_from(FEW).unwrap());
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
        (0..200).for_each(|_| name(&mut ledger, 0..1));
        (1..few).for_each(|id| name(&mut ledger, id..id + 1));
        let (before, snapshot) = (rows(&ledger), ledger.begin_snapshot());
        assert!(!ledger.participants.is_spread() && before[&0].2 != [0; 2] && before[&0].3 != 0);

        name(&mut ledger, few..few + 64);
        assert!(ledger.participants.is_spread());
        assert_eq!(ledger.tell(&snapshot, 0, 1, |_| true), Err(Overtaken));
        let mut after = rows(&ledger);
        assert_eq!((after.split_off(&few).len(), after), (64, before));

        (1..40).for_each(|step| name(&mut ledger, few + 64 * step..few + 64 * (step + 1)));
        let (snapshot, mut receiver, mut loader) =
            (ledger.begin_snapshot(), Ledger::new(limits), SnapshotLoader::new());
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
        let (mut ledger, mut receiver, mut loader) = (Ledger::new(limits), Ledger::new(limits), SnapshotLoader::new());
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
        (20_000..next).for_each(|at| deliver(&mut receiver, at));
        assert_eq!((receiver.hash(), receiver.records.first()), (ledger.hash(), ledger.records.first()));
    }

    #[test]
    fn snapshot_is_overtaken_by_another_and_by_retention() {
        let limits = Limits { retain_entries: 64, participants: 10, ..Limits::laptop() };
        let mut ledger = Ledger::new(limits);
        (0..64).for_each(|at| deliver(&mut ledger, at));
        let first = ledger.begin_snapshot();
        let second = ledger.begin_snapshot();
        assert_eq!(ledger.tell(&first, 0, 9, |_| true), Err(Overtaken));
        assert_eq!(ledger.tell(&second, 0, 9, |_| true), Ok(9));
        assert_eq!(ledger.tell(&second, 1, 1, |_| true), Ok(2));
        (64..72).for_each(|at| deliver(&mut ledger, at));
        assert_eq!(ledger.tell(&second, 1, 1, |_| true), Ok(2), "held for an eighth more");
        deliver(&mut ledger, 72);
        assert_eq!(ledger.tell(&second, 1, 1, |_| true), Err(Overtaken), "the oldest is gone");
        let Snapshot { records_end, participants_end, end, .. } = second;
        assert_eq!(ledger.tell(&second, records_end, end, |_| true), Ok(end));
        (73..200).for_each(|at| deliver(&mut ledger, at));
        assert_eq!(
            ledger.tell(&second, records_end, end, |_| true),
            Err(Overtaken),
            "earlier sequence numbers cannot be recovered"
        );
        assert_eq!(ledger.tell(&second, participants_end, end, |_| true), Ok(end), "sessions wait");
    }
}
