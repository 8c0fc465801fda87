//! The retained records: two ring buffers, and an index by transaction id.
//!
//! **Why two rings.** A record has 1 to 64 parts, one per participant. With separate rings for records and parts, all
//! rows have a fixed size, waste no space and never move. Each part links to the same participant's previous part by
//! order number and index. So a history is a walk along these links, which needs no table and stops where retention
//! ends.
//! **Why the rings exceed retention.** A snapshot sends the records that were retained when it began, while new ones
//! arrive. So the oldest records must outlive their retention until they are sent ([`Records::held`]).
//! **Invariants**, asserted in release: numbers are dense. Records are dropped oldest first.
//! **Limits**: `retain_entries` records, `retain_parts` parts, `retain_data` bytes; whichever is full first evicts. A
//! record that is dropped for its parts or data may leave its id, which counts against `retain_entries` alone
//! (`idempotency`).
//! **Not here**: which entries get a number (`state`).

use alloc::vec;
use alloc::vec::Vec;
use core::iter::FusedIterator;

use ordain_types::prefetch::prefetch_item;
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Participants, Principal, Timestamp, TxId};
use ordain_wire::transaction;

pub(super) use self::link::{Link, PartRow};
pub(super) use self::sizes::{Extent, Spare};
use super::data::long_records::LongRecords;
use super::data::ring::{self, DataRef, DataRing};
use super::hash::TableHasher;
use super::tx_index::{self, Retained, Scalar, Search, TxIndex};

mod link;
mod sizes;

/// How many rows ahead the rings are prefetched. The processor's own prefetch stops at each page.
const AHEAD: usize = 32;

/// The size in bytes of the rings, including their spare rows, and of the index.
pub(super) const fn bytes(entries: usize, parts: usize, spare: Spare) -> usize {
    spare.with(entries) * size_of::<Row>() + spare.with(parts) * size_of::<PartRow>() + tx_index::bytes(entries)
}

#[derive(Clone, Copy, Debug)]
struct Row {
    ts: Timestamp,
    tx: TxId,
    first_part: u32,
    parts: u8,
    data: DataRef,
}

const _: () = assert!(size_of::<Row>() == 32 && size_of::<PartRow>() == 24);

/// A transaction with its hash in the index, so that search and insertion compute it once.
#[derive(Clone, Copy)]
pub(super) struct HashedTx {
    tx: TxId,
    hash: u32,
}

/// The retained records, by order number and by transaction. A record's row is never touched after it was added.
#[derive(Debug)]
pub(super) struct Records {
    rows: Vec<Row>,
    parts: Vec<PartRow>,
    data: DataRing,
    by_tx: TxIndex,
    hasher: TableHasher,
    /// Number of the newest record, and the row it is in.
    last: OrderNo,
    newest: usize,
    /// How many records and parts are retained, and how many may be.
    len: usize,
    parts_len: usize,
    len_max: usize,
    parts_max: usize,
    /// How many ids are remembered: those of the records and, if `keeps_ids`, some before them.
    ids_len: usize,
    keeps_ids: bool,
    /// The first record whose parts begin in the previous lap of their ring, and in the present one.
    first_of_previous_lap: OrderNo,
    first_of_present_lap: OrderNo,
    /// Where the next record's parts begin.
    parts_next: usize,
}

impl Records {
    pub(super) fn new(entries: usize, parts: usize, spare: Spare, hasher: TableHasher) -> Self {
        let row = Row { ts: Timestamp::new(0), tx: TxId::default(), first_part: 0, parts: 0, data: DataRef::NONE };
        let part = PartRow { seq: ParticipantSeq::new(0), before: Link::NONE, id: NodeId::new(0), jump: 0 };
        Self {
            rows: vec![row; spare.with(entries)],
            parts: vec![part; spare.with(parts)],
            data: DataRing::default(),
            by_tx: TxIndex::new(entries),
            hasher,
            last: OrderNo::new(0),
            newest: spare.with(entries) - 1,
            len: 0,
            parts_len: 0,
            len_max: entries,
            parts_max: parts,
            ids_len: 0,
            keeps_ids: false,
            first_of_previous_lap: OrderNo::new(1),
            first_of_present_lap: OrderNo::new(1),
            parts_next: 0,
        }
    }

    #[inline]
    pub(super) const fn last(&self) -> OrderNo {
        self.last
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// The oldest number retained; one past the last if none is.
    pub(super) const fn first(&self) -> OrderNo {
        OrderNo::new(self.last.get() - self.len as u64 + 1)
    }

    #[inline]
    pub(super) const fn ids_len(&self) -> usize {
        self.ids_len
    }

    /// The oldest number whose id is remembered; one past the last if none is.
    pub(super) const fn first_id(&self) -> OrderNo {
        OrderNo::new(self.last.get() - self.ids_len as u64 + 1)
    }

    pub(super) const fn keeps_ids(&self) -> bool {
        self.keeps_ids
    }

    /// Sets whether ids outlive their records. If not, forgets those that have.
    #[inline]
    pub(super) const fn keep_ids(&mut self, keeps_ids: bool) {
        self.keeps_ids = keeps_ids;
        self.forget_dropped_ids_unless_kept();
    }

    /// Forgets the transaction ids of the dropped records, unless ids outlive their records.
    #[inline(always)]
    const fn forget_dropped_ids_unless_kept(&mut self) {
        if !self.keeps_ids {
            self.ids_len = self.len;
        }
    }

    /// Reserves rows for `count` ids before the first record of a snapshot. Returns false if they do not fit.
    pub(super) fn expect_ids(&mut self, count: u64) -> bool {
        let Ok(ids) = usize::try_from(count) else { return false };
        let Some(before) = self.last.get().checked_sub(count) else { return false };
        if ids > self.len_max || self.ids_len > 0 || self.keeps_ids {
            return false;
        }
        self.by_tx.clear(OrderNo::new(before));
        self.ids_len = ids;
        self.keeps_ids = true;
        true
    }

    /// Restores the next expected id, which has this index from the oldest. Returns false if there is none. The ids can
    /// be found once the last has come.
    pub(super) fn restore_id(&mut self, index: usize, ts: Timestamp, tx: TxId) -> bool {
        let ids_without_records = self.ids_len - self.len;
        if index >= ids_without_records {
            return false;
        }
        // `index` counts from the oldest id, but `self.row` counts back from the newest.
        let row = self.row(self.ids_len - 1 - index);
        self.rows[row] = Row { ts, tx, first_part: 0, parts: 0, data: DataRef::NONE };
        // Each id misses the cache in the index. They are entered in groups, so that those misses overlap.
        self.warm(tx);
        let restored = index + 1;
        if restored.is_multiple_of(AHEAD) || restored == ids_without_records {
            let group_start = index / AHEAD * AHEAD;
            for member in group_start..restored {
                let tx = self.rows[self.row(self.ids_len - 1 - member)].tx;
                let order = OrderNo::new(self.first_id().get() + member as u64);
                self.by_tx.restore(self.hasher.tx(tx), order, self.retained());
            }
        }
        true
    }

    #[inline(always)]
    pub(super) const fn hashed(&self, tx: TxId) -> HashedTx {
        HashedTx { tx, hash: self.hasher.tx(tx) }
    }

    /// The number of a transaction while its id is remembered. Its record may be gone.
    pub(super) fn find(&self, tx: TxId) -> Option<OrderNo> {
        self.find_hashed(Scalar, self.hashed(tx))
    }

    #[inline(always)]
    pub(super) fn find_hashed(&self, search: impl Search, HashedTx { tx, hash }: HashedTx) -> Option<OrderNo> {
        let has_tx = move |order| self.held_id(order).is_some_and(|(_, held)| held == tx);
        self.by_tx.find(search, hash, self.retained(), has_tx)
    }

    /// Prefetches a transaction's line of the index.
    #[inline]
    pub(super) fn warm(&self, tx: TxId) {
        self.by_tx.warm(self.hasher.tx(tx));
    }

    /// Plans that prefetch for the moment when `order` is appended.
    #[inline]
    pub(super) const fn warm_at(&mut self, order: u64, tx: TxId) {
        self.by_tx.warm_at(order, self.hasher.tx(tx));
    }

    /// Prefetches the first step of each history of the records from `order` on, unless a ring wraps on the way.
    #[inline]
    pub(super) fn warm_histories(&self, order: OrderNo) {
        let parts = self.record(order).and_then(|it| self.parts.get(it.row.first_part as usize..self.parts_next));
        for part in parts.unwrap_or_default() {
            let back = Link::from_word(self.last.get()).low().wrapping_sub(part.before.low());
            prefetch_item(&self.rows, self.newest.wrapping_sub(back as usize));
        }
    }

    /// The record of a number, while it is retained.
    #[inline]
    pub(super) fn record(&self, order: OrderNo) -> Option<Record<'_>> {
        let back = usize::try_from(self.last.get().checked_sub(order.get())?).ok().filter(|back| *back < self.len)?;
        Some(Record { records: self, row: &self.rows[self.row(back)], order })
    }

    /// The record of a number while it is in the rings, retained or not. For snapshots: answers never depend on it.
    pub(super) fn held(&self, order: OrderNo) -> Option<Record<'_>> {
        let row = self.held_row(order)?;
        // Parts of the previous lap are intact only where the present lap has not reached them yet.
        let is_ahead_of_writer = order >= self.first_of_previous_lap && row.first_part as usize >= self.parts_next;
        let is_whole = order >= self.first_of_present_lap || is_ahead_of_writer;
        (is_whole && self.data.holds(order, row.data)).then_some(Record { records: self, row, order })
    }

    /// The timestamp and id of a number that was remembered, while its row is in the ring.
    pub(super) fn held_id(&self, order: OrderNo) -> Option<(Timestamp, TxId)> {
        self.held_row(order).map(|row| (row.ts, row.tx))
    }

    fn held_row(&self, order: OrderNo) -> Option<&Row> {
        let back = usize::try_from(self.last.get().checked_sub(order.get())?).ok()?;
        (back < self.rows.len()).then(|| &self.rows[self.row(back)])
    }

    /// The row of the record that is `back` records before the newest.
    #[inline]
    const fn row(&self, back: usize) -> usize {
        let (row, wraps) = self.newest.overflowing_sub(back);
        if wraps { row.wrapping_add(self.rows.len()) } else { row }
    }

    /// Appends the record with the next number, evicting the oldest records if needed. Returns how many were
    /// dropped. `next_part` supplies each participant's part, in request order.
    #[inline(always)]
    pub(super) fn append(
        &mut self,
        ts: Timestamp,
        tx: HashedTx,
        participants: Participants<'_>,
        mut next_part: impl FnMut(u8, NodeId) -> PartRow,
    ) -> u64 {
        let first = self.parts_next;
        for (id, index) in participants.iter().zip(0..u8::MAX) {
            self.put_part(next_part(index, id));
        }
        self.put_row(ts, tx, first, participants.len())
    }

    /// Like [`Records::append`], but with `wanted` ready-made parts, such as those of a snapshot.
    pub(super) fn put(&mut self, ts: Timestamp, tx: TxId, wanted: usize, parts: impl Iterator<Item = PartRow>) -> u64 {
        let first = self.parts_next;
        for part in parts {
            self.put_part(part);
        }
        self.put_row(ts, self.hashed(tx), first, wanted)
    }

    /// Drops the oldest records until a new record with `new_parts` parts fits, and adds it to the counts. Returns how
    /// many it dropped, and the order numbers whose transaction ids are remembered, as yet without the new record's.
    ///
    /// `len <= ids_len <= len_max` and `parts_len <= parts_max` hold before and after, so no count wraps.
    #[inline(always)]
    fn make_room(&mut self, new_parts: usize) -> (u64, Retained) {
        let mut dropped = 0;
        if self.len == self.len_max {
            // In the steady state, the new record just replaces the oldest. `self.row` counts back from the newest.
            let oldest_row = self.row(self.len.wrapping_sub(1));
            // The ring has more rows than are retained, so the prefetch for new rows does not reach the oldest record.
            prefetch_item(&self.rows, oldest_row.wrapping_add(AHEAD));
            let parts_len = self.parts_len.wrapping_sub(self.rows[oldest_row].parts.into()).wrapping_add(new_parts);
            if parts_len <= self.parts_max {
                // `len` and `ids_len` both stay at `len_max`.
                self.parts_len = parts_len;
                return (1, self.retained());
            }
        }
        // If `len` is at `len_max` here, the parts have not fitted above. So this drops a record, and `len` can grow.
        if self.parts_len.wrapping_add(new_parts) > self.parts_max {
            dropped = self.evict_for_parts(new_parts);
        }
        let retained = self.retained();
        self.len = self.len.wrapping_add(1);
        self.parts_len = self.parts_len.wrapping_add(new_parts);
        self.ids_len = self.ids_len.wrapping_add(1).min(self.len_max);
        (dropped, retained)
    }

    #[inline(never)]
    fn evict_for_parts(&mut self, wanted: usize) -> u64 {
        let mut dropped = 0;
        while self.parts_max - self.parts_len < wanted {
            self.drop_oldest();
            dropped += 1;
        }
        self.forget_dropped_ids_unless_kept();
        dropped
    }

    /// Where the next record's parts begin.
    #[inline(always)]
    pub(super) const fn parts_next(&self) -> usize {
        self.parts_next
    }

    /// Lets `fill` write the next `N` parts in place. Puts none if it returns `None`, or if they would end a lap.
    #[inline(always)]
    pub(super) fn put_parts<const N: usize, T>(
        &mut self,
        fill: impl FnOnce(&mut [PartRow; N]) -> Option<T>,
    ) -> Option<T> {
        // One more row must follow them, so that only `put_part` ever wraps.
        let (parts, [_, ..]) = self.parts[self.parts_next..].split_first_chunk_mut()? else { return None };
        let filled = fill(parts)?;
        self.parts_next = self.parts_next.wrapping_add(N);
        Some(filled)
    }

    #[inline(always)]
    pub(super) fn put_part(&mut self, part: PartRow) {
        let index = self.parts_next;
        let len = self.parts.len();
        self.parts[index] = part;
        self.parts_next = index + 1;
        if index + 1 == len {
            core::hint::cold_path();
            // The record that is being written, `last + 1`, began in the lap that ends here. The next begins the new
            // lap.
            self.first_of_previous_lap = self.first_of_present_lap;
            self.first_of_present_lap = self.last.next().next();
            self.parts_next = 0;
        }
    }

    /// Completes the record whose `new_parts` were put from index `first` on. Returns how many records that drops.
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "limits are checked to fit 32 bits")]
    pub(super) fn put_row(
        &mut self,
        ts: Timestamp,
        HashedTx { tx, hash }: HashedTx,
        first: usize,
        new_parts: usize,
    ) -> u64 {
        let (dropped, retained) = self.make_room(new_parts);
        debug_assert!(
            self.len <= self.len_max && self.parts_len <= self.parts_max,
            "more is retained than the limits allow"
        );
        let parts = u8::try_from(new_parts).expect("checked: at most 64 participants");
        let mut next_row = self.newest.wrapping_add(1);
        if next_row >= self.rows.len() {
            core::hint::cold_path();
            next_row = 0;
        }
        self.newest = next_row;
        self.last = OrderNo::new(retained.last + 1);
        self.rows[next_row] = Row { ts, tx, first_part: first as u32, parts, data: DataRef::NONE };
        prefetch_item(&self.rows, next_row.wrapping_add(AHEAD));
        prefetch_item(&self.parts, first.wrapping_add(AHEAD));
        self.by_tx.insert(hash, retained);
        dropped
    }

    /// Forgets all records; the next one gets the number after `last`.
    pub(super) fn clear(&mut self, last: OrderNo) {
        self.by_tx.clear(last);
        self.data.clear();
        self.last = last;
        self.newest = self.rows.len() - 1;
        self.len = 0;
        self.parts_len = 0;
        self.parts_next = 0;
        self.keep_ids(false);
        self.first_of_previous_lap = last.next();
        self.first_of_present_lap = last.next();
    }

    /// Parts of all records retained.
    pub(super) const fn parts_len(&self) -> usize {
        self.parts_len
    }

    /// Whether a record with `parts` parts fits without dropping another.
    pub(super) const fn has_room(&self, parts: usize) -> bool {
        self.len < self.len_max && self.parts_max - self.parts_len >= parts
    }

    /// How many records there are from `order` on, which is retained, and how many parts they have.
    pub(super) fn since(&self, order: OrderNo) -> Option<Extent> {
        let row = self.record(order)?.row;
        let records = usize::try_from(self.last.get() - order.get()).expect("retained, so within the ring") + 1;
        let parts = match (self.parts_next + self.parts.len() - row.first_part as usize) % self.parts.len() {
            // Every record has parts, so zero means that the ring is full.
            0 => self.parts.len(),
            parts => parts,
        };
        Some(Extent { records, parts })
    }

    /// The parts of all records from `order` on, if that is retained.
    #[inline]
    pub(super) fn parts_from(&self, order: OrderNo) -> Option<impl Iterator<Item = &PartRow>> {
        let count = self.since(order)?.parts;
        // The newest parts end at `parts_next`. Any that do not fit before it lie at the end of the ring.
        let (newer, older) = self.parts.split_at(self.parts_next);
        let wrapped = count.saturating_sub(newer.len());
        Some(older[older.len() - wrapped..].iter().chain(&newer[newer.len() - (count - wrapped)..]))
    }

    /// How many eighths of the tightest limit the records after this number fill. They begin to be dropped at eight.
    pub(super) fn eighths_after(&self, order: OrderNo) -> usize {
        if order >= self.last {
            return 0;
        }
        let first = order.next().max(self.first());
        let Some(extent) = self.since(first) else { return 0 };
        let by_count = (8 * extent.records / self.len_max).max(8 * extent.parts / self.parts_max);
        // A record with data tells how much data follows it. Millions may have none, so the steps grow. They may skip
        // records with data, and so underestimate. The result only paces the archives, and decides no outcome.
        let mut ahead = 0;
        while self.data.retained() > 0
            && let Some(record) = self.record(OrderNo::new(first.get() + ahead))
        {
            if let Some(by_data) = self.data.eighths_from(record.row.data) {
                return by_count.max(by_data);
            }
            ahead += 1 + ahead / 8;
        }
        by_count
    }

    /// All that is retained.
    pub(super) const fn extent(&self) -> Extent {
        Extent { records: self.len, parts: self.parts_len }
    }

    /// Whether the limits retain so much.
    pub(super) const fn keeps(&self, extent: Extent) -> bool {
        extent.records <= self.len_max && extent.parts <= self.parts_max
    }

    /// Sets the retention limits. Returns how many records that drops.
    pub(super) fn limit(&mut self, len_max: usize, parts_max: usize) -> u64 {
        assert!(len_max <= self.rows.len() && parts_max <= self.parts.len(), "a retained record would be overwritten");
        self.len_max = len_max;
        self.parts_max = parts_max;
        // Binary search for the largest number of records whose parts fit.
        let mut kept = 0;
        let mut too_many = self.len.min(len_max) + 1;
        while too_many - kept > 1 {
            let middle = kept + (too_many - kept) / 2;
            if self.parts_of_newest(middle) <= parts_max { kept = middle } else { too_many = middle }
        }
        let dropped = self.len - kept;
        self.parts_len = self.parts_of_newest(kept);
        self.len = kept;
        self.ids_len = self.ids_len.min(len_max);
        self.forget_dropped_ids_unless_kept();
        dropped as u64
    }

    /// How many parts the newest `count` records have.
    fn parts_of_newest(&self, count: usize) -> usize {
        let first = OrderNo::new(self.last.get() - count as u64 + 1);
        if count == 0 { 0 } else { self.since(first).map_or(0, |extent| extent.parts) }
    }

    /// Forgets the oldest record, if there is one.
    pub(super) fn drop_first(&mut self) {
        if self.len > 0 {
            self.drop_oldest();
            self.forget_dropped_ids_unless_kept();
        }
    }

    #[inline(always)]
    fn drop_oldest(&mut self) {
        self.len -= 1;
        prefetch_item(&self.rows, self.row(self.len).wrapping_add(AHEAD));
        self.parts_len -= usize::from(self.rows[self.row(self.len)].parts);
    }

    const fn retained(&self) -> Retained {
        Retained { last: self.last.get(), len: self.ids_len as u64 }
    }

    /// The part that a link leads to, while its record is retained.
    pub(super) fn linked(&self, link: Link) -> Option<Part> {
        let record = self.record(link.order())?;
        (link.index() < usize::from(record.row.parts)).then(|| self.part(record.row, link.index()))
    }

    /// Whether a snapshot may have this link: it leads back to a part, or past retention.
    pub(super) fn may_link(&self, link: Link) -> bool {
        let has_part = |record: Record<'_>| link.index() < usize::from(record.row.parts);
        link.order() <= self.last && self.record(link.order()).is_none_or(has_part)
    }

    /// The retained record whose number has this low half, if the participant has number `seq` of its sequence there.
    pub(super) fn find_anchor(&self, low: u32, id: NodeId, seq: ParticipantSeq) -> Option<(OrderNo, Part)> {
        let back = Link::new(self.last, 0).low().wrapping_sub(low);
        let order = OrderNo::new(self.last.get().checked_sub(u64::from(back))?);
        let part = self.record(order)?.part(id).filter(|part| part.seq == seq)?;
        Some((order, part))
    }

    #[inline]
    fn part(&self, row: &Row, index: usize) -> Part {
        let unwrapped = row.first_part as usize + index;
        let slot = if unwrapped < self.parts.len() { unwrapped } else { unwrapped - self.parts.len() };
        let PartRow { seq, before, id, jump } = self.parts[slot];
        Part { id, jump, seq, before }
    }
}

/// The data of the records.
impl Records {
    /// Allocates for `limit` bytes of data. Returns false if that would lose data.
    pub(super) fn reserve_data(&mut self, limit: usize) -> bool {
        self.data.reserve(limit)
    }

    pub(super) const fn data_capacity(&self) -> usize {
        self.data.capacity()
    }

    pub(super) const fn data_retained(&self) -> usize {
        self.data.retained()
    }

    pub(super) const fn long_records(&self) -> &LongRecords {
        self.data.long_records()
    }

    pub(super) fn expire_data(&mut self) {
        self.data.skip_dropped(self.first());
    }

    /// Sets the limit in bytes. Returns how many records that drops.
    pub(super) fn limit_data(&mut self, limit: usize) -> u64 {
        self.data.set_limit(limit);
        self.evict_for_data(0)
    }

    /// Gives the newest record its data. Returns how many records that drops.
    #[inline(never)]
    pub(super) fn attach(&mut self, sender: Principal, data: &[u8]) -> u64 {
        let dropped = self.evict_for_data(ring::cells_of(data.len()));
        self.rows[self.newest].data = self.data.push(self.last, sender, data);
        dropped
    }

    /// Drops the oldest records until `cells` of data fit, and their ids unless those are kept. Returns how many.
    #[inline(always)]
    fn evict_for_data(&mut self, cells: usize) -> u64 {
        let first = self.first();
        let dropped = self.data.make_room(first, cells).get() - first.get();
        for _ in 0..dropped {
            self.drop_oldest();
        }
        self.forget_dropped_ids_unless_kept();
        dropped
    }
}

/// A transaction's place in the order. Every answer about the transaction is built from it, and it is the same at any
/// server at any time.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    records: &'a Records,
    row: &'a Row,
    order: OrderNo,
}

impl<'a> Record<'a> {
    /// Its order number.
    #[must_use]
    #[inline]
    pub const fn order(&self) -> OrderNo {
        self.order
    }

    /// Its timestamp.
    #[must_use]
    #[inline]
    pub const fn ts(&self) -> Timestamp {
        self.row.ts
    }

    /// Its id.
    #[must_use]
    pub const fn tx(&self) -> TxId {
        self.row.tx
    }

    /// Its participants' parts, in the order of the request.
    #[must_use]
    #[inline]
    pub fn parts(&self) -> RecordParts<'a> {
        RecordParts { record: *self, index: 0 }
    }

    /// How many participants it has.
    #[must_use]
    #[inline]
    pub const fn total(&self) -> u8 {
        self.row.parts
    }

    /// The part at an index of the request's participant list.
    ///
    /// # Panics
    /// If the index is out of range.
    #[must_use]
    #[inline]
    pub fn part_at(&self, index: u8) -> Part {
        assert!(index < self.row.parts, "part {index} of {}", self.row.parts);
        self.records.part(self.row, usize::from(index))
    }

    /// The part of participant `id`, if the record has one.
    #[must_use]
    #[inline]
    pub fn part(&self, id: NodeId) -> Option<Part> {
        self.parts().find(|part| part.id == id)
    }

    /// Its data; empty if it has none.
    #[must_use]
    pub fn data(&self) -> &'a [u8] {
        self.records.data.get(self.row.data).map_or(&[], |(_, data)| data)
    }

    /// The principal that sent it, if it has data.
    #[must_use]
    pub fn sender(&self) -> Option<Principal> {
        self.records.data.get(self.row.data).map(|(sender, _)| sender)
    }

    /// Whether it names a sender, and that is not `principal`.
    #[must_use]
    pub fn is_of_other_than(&self, principal: Principal) -> bool {
        self.sender().is_some_and(|sender| sender != principal)
    }

    /// The whole transaction, as readers get it.
    ///
    /// # Panics
    /// If `buf` is shorter than [`Record::encoded_len`]. With long data, that may exceed `TRANSACTION_MAX`.
    #[inline]
    pub fn encode<'b>(&self, buf: &'b mut [u8]) -> &'b [u8] {
        let (sender, data) = self.records.data.get(self.row.data).unwrap_or_default();
        let parts = self.parts().map(|part| (part.id, part.seq));
        transaction::write_any(buf, (self.order, self.row.ts, self.row.tx), parts, sender, data)
    }

    /// Whether the record matches this body, including its data.
    pub(super) fn matches(&self, tx: TxId, participants: Participants<'_>, data: &[u8]) -> bool {
        self.answers(tx, participants) && self.data() == data
    }

    /// Whether the record is of the same transaction, with the same participants in the same order.
    #[must_use]
    pub fn answers(&self, tx: TxId, participants: Participants<'_>) -> bool {
        self.row.tx == tx
            && usize::from(self.row.parts) == participants.len()
            && self.parts().zip(participants).all(|(part, id)| part.id == id)
    }
}

/// One participant's place in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The participant.
    pub id: NodeId,
    /// The record's number in this participant's own sequence, dense from 1.
    pub seq: ParticipantSeq,
    pub(super) jump: u32,
    pub(super) before: Link,
}

impl Part {
    /// The record before this one in the participant's sequence, retained or not. Zero: this is its first.
    #[must_use]
    pub const fn before(&self) -> OrderNo {
        self.before.order()
    }
}

/// The parts of a [`Record`], in the order of the request.
#[derive(Clone, Debug)]
pub struct RecordParts<'a> {
    record: Record<'a>,
    index: u8,
}

impl Iterator for RecordParts<'_> {
    type Item = Part;

    #[inline(always)]
    fn next(&mut self) -> Option<Part> {
        if self.index == self.record.row.parts {
            return None;
        }
        let part = self.record.records.part(self.record.row, usize::from(self.index));
        self.index += 1;
        Some(part)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = usize::from(self.record.row.parts - self.index);
        (left, Some(left))
    }
}

impl ExactSizeIterator for RecordParts<'_> {}
impl FusedIterator for RecordParts<'_> {}

/// Iterates over a participant's transactions before a part, newest first. Stops at the requested depth, at the
/// participant's first record, or where retention ends.
#[derive(Clone, Debug)]
pub struct History<'a> {
    records: &'a Records,
    /// The older records to continue in when `records` is exhausted.
    below: Option<&'a Records>,
    next: Link,
    left: usize,
}

impl<'a> History<'a> {
    #[inline]
    pub(super) const fn new(records: &'a Records, part: Part, depth: usize) -> Self {
        Self { records, below: None, next: part.before, left: depth }
    }

    /// As [`History::new`], going on in `below` past the oldest of `records`.
    pub(super) const fn over(records: &'a Records, below: &'a Records, part: Part, depth: usize) -> Self {
        Self { records, below: Some(below), next: part.before, left: depth }
    }
}

impl Iterator for History<'_> {
    type Item = (OrderNo, TxId);

    #[inline(always)]
    fn next(&mut self) -> Option<(OrderNo, TxId)> {
        if self.left == 0 {
            return None;
        }
        let record = match self.records.record(self.next.order()) {
            Some(record) => record,
            None => {
                // The history has passed the oldest of these records, and goes on in the older ones, if there are any.
                self.records = self.below.take()?;
                self.records.record(self.next.order())?
            }
        };
        self.left -= 1;
        // Parts are stored elsewhere in memory, so skip that read on the last step, which does not need it.
        if self.left > 0 {
            self.next = self.records.part(record.row, self.next.index()).before;
        }
        Some((record.order, record.row.tx))
    }
}

impl FusedIterator for History<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    /// The model keeps the longest run of newest records that fits both rings.
    #[test]
    fn a_record_is_held_until_a_ring_overwrites_it() {
        let mut random = fastrand::Rng::with_seed(9);
        for (entries, parts, widest) in [(8, 64, 64), (40, 64, 3), (16, 200, 30), (1, 64, 1)] {
            let mut records = Records::new(entries, parts, Spare::Eighth, TableHasher::new(1));
            let mut model: Vec<usize> = Vec::new();
            for number in 1..5_000 {
                if number % 700 == 0 {
                    records.clear(records.last());
                    model.clear();
                }
                let wanted = random.usize(1..=widest);
                let seq = ParticipantSeq::new(number);
                let part = PartRow { seq, before: Link::NONE, id: NodeId::new(0), jump: 0 };
                let tx = TxId::new(u128::from(number).to_le_bytes());
                records.put(Timestamp::new(number), tx, wanted, core::iter::repeat_n(part, wanted));
                model.insert(0, wanted);
                while model.len() > records.rows.len() || model.iter().sum::<usize>() > records.parts.len() {
                    model.pop();
                }
                for (back, order) in (0..=number).rev().enumerate().take(60) {
                    let own = |record: Record<'_>| record.parts().filter(|part| part.seq.get() == order).count();
                    assert_eq!(records.held(OrderNo::new(order)).map(own), model.get(back).copied());
                }
            }
        }
    }
}
