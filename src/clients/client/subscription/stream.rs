//! Puts pages in order, joins them into transactions, and keeps those until the caller takes them.
//!
//! **How.** Pages are pushed at the *frontier*. One that begins beyond it leaves a gap, and waits until the gap has
//! been filled by a late page or by a READ (selective repeat). A page that reaches past its gap is cut.
//! **Invariants**: the transactions are whole, valid and numbered without a gap, whatever the pages say (R-SUBSCRIBE).
//! **Not here**: how much may be kept, and when a gap is too long to be read (`machine`).

use std::collections::BTreeMap;

use ordain_session::shared::batch::{Batch, split};
use ordain_session::shared::bookmark::{Bookmark, Position};
use ordain_types::{Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Timestamp, TxId};
use ordain_wire::congestion::RttEstimator;
use ordain_wire::data::read::{Cursor, Transactions};
use ordain_wire::history::Landmark;
use ordain_wire::transaction::TransactionView;

/// A shorter batch is copied out of the stream's buffer, which then need not be allocated anew.
const HAND_OVER_MIN: usize = 4_096;

/// Missing bytes, from the cursor under which it is kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    pub(super) end: Cursor,
    /// How often it was asked for, and when to ask next.
    pub(super) tries: u8,
    due: LocalTime,
}

/// A page's bytes do not add up. All that waited for a gap was dropped, and the frontier has moved back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Invalid;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    InOrder,
    /// The page has waited for a gap before it to be filled.
    Early,
}

/// How far the whole transactions reach that continue a stream.
struct Whole {
    /// The number after the last of them, and the byte after it.
    next_number: u64,
    end: usize,
    /// The landmark of the last.
    newest: Landmark,
}

#[derive(Debug)]
pub(super) struct Stream {
    /// Whose sequence; `None` for the whole order.
    pub(super) participant: Option<NodeId>,
    /// The bytes before `next`. The first `taken` were handed out, and the last may be an incomplete transaction.
    bytes: Vec<u8>,
    taken: usize,
    /// The number of the last transaction handed out.
    last: u64,
    /// The landmarks of that transaction, and of the last one that has come whole and in order.
    handed: Landmark,
    newest: Landmark,
    next: Cursor,
    frontier: Cursor,
    /// Together these cover `next..frontier`. A page is kept with the cursor up to which it is needed.
    gaps: BTreeMap<Cursor, Gap>,
    early: BTreeMap<Cursor, (Cursor, Vec<u8>)>,
    early_bytes: usize,
}

impl Stream {
    pub(super) fn after(participant: Option<NodeId>, last: u64) -> Self {
        let next = Cursor::new(last.saturating_add(1), 0);
        Self {
            participant,
            bytes: Vec::new(),
            taken: 0,
            last,
            handed: Landmark::NONE,
            newest: Landmark::NONE,
            next,
            frontier: next,
            gaps: BTreeMap::new(),
            early: BTreeMap::new(),
            early_bytes: 0,
        }
    }

    /// Drops all that was not handed out. `landmark` is that of the last transaction that was.
    pub(super) fn reset(&mut self, landmark: Landmark) {
        *self = Self { handed: landmark, newest: landmark, ..Self::after(self.participant, self.last) };
    }

    /// The bookmark after the last transaction handed out.
    pub(super) const fn bookmark(&self, instance: Instance) -> Bookmark {
        Bookmark::new(self.participant, Position::new(instance, self.last())).knowing(self.handed)
    }

    /// The number and the landmark of the last transaction whose head has come in order.
    pub(super) fn seen(&self) -> (u64, Landmark) {
        match self.partial_landmark() {
            Some(landmark) => (self.next.number, landmark),
            None => (self.next.number - 1, self.newest),
        }
    }

    /// The landmark of the incomplete transaction at the end, if its head has come.
    fn partial_landmark(&self) -> Option<Landmark> {
        let start = self.bytes.len() - usize::from(self.next.offset);
        let (order, rest) = self.bytes[start..].split_first_chunk()?;
        let (ts, rest) = rest.split_first_chunk()?;
        let tx = TxId::new(*rest.first_chunk()?);
        Some(Landmark::of(OrderNo::new(u64::from_le_bytes(*order)), Timestamp::new(u64::from_le_bytes(*ts)), tx))
    }

    /// Whether it holds bytes that [`Self::seen`] does not cover. A server cannot tell if those are of its history.
    pub(super) fn has_loose_bytes(&self) -> bool {
        self.frontier > self.next || (self.next.offset > 0 && self.partial_landmark().is_none())
    }

    /// The number of the first transaction that has not come whole and in order.
    pub(super) const fn next(&self) -> u64 {
        self.next.number
    }

    /// Where the next pushed page should begin.
    pub(super) const fn frontier(&self) -> Cursor {
        self.frontier
    }

    /// The number of the last transaction handed out.
    pub(super) const fn last(&self) -> ParticipantSeq {
        ParticipantSeq::new(self.last)
    }

    /// Bytes of the whole transactions that wait for the caller.
    pub(super) const fn waiting(&self) -> usize {
        self.bytes.len() - self.taken - self.next.offset as usize
    }

    /// The order number of the last of those.
    pub(super) const fn newest_waiting(&self) -> Option<OrderNo> {
        if self.waiting() > 0 { Some(self.newest.order) } else { None }
    }

    /// How many of them, up to `most`, have an order number of at most `limit`.
    pub(super) fn count_through(&self, limit: OrderNo, most: usize) -> usize {
        if self.newest.order <= limit {
            return self.waiting_count().min(most);
        }
        let waiting = &self.bytes[self.taken..][..self.waiting()];
        split(waiting).take(most).take_while(|(view, _)| view.order <= limit).count()
    }

    fn waiting_count(&self) -> usize {
        usize::try_from((self.next.number - 1).saturating_sub(self.last)).unwrap_or(usize::MAX)
    }

    /// Like [`Self::waiting`], with the bytes that wait for a gap.
    pub(super) const fn held(&self) -> usize {
        self.waiting() + self.early_bytes
    }

    /// Drops the loose bytes, and moves the frontier back to the first missing byte.
    pub(super) fn rewind(&mut self) {
        // A partial transaction stays only if its head has come: without a landmark, no server can check its history.
        if self.partial_landmark().is_none() {
            self.bytes.truncate(self.bytes.len() - usize::from(self.next.offset));
            self.next.offset = 0;
        }
        self.gaps.clear();
        self.early.clear();
        self.early_bytes = 0;
        self.frontier = self.next;
    }

    /// Takes a page that begins at the frontier or beyond it.
    pub(super) fn push(&mut self, page: &Transactions<'_>) -> Result<(), Invalid> {
        debug_assert!(page.from >= self.frontier, "a late page can only fill a gap");
        if page.from > self.frontier {
            self.gaps.insert(self.frontier, Gap { end: page.from, tries: 0, due: LocalTime::default() });
        }
        self.frontier = page.from.max(page.next);
        self.keep(page, page.next)
    }

    /// Takes a page if it begins in a gap.
    pub(super) fn fill(&mut self, page: &Transactions<'_>) -> Result<(), Invalid> {
        let Some((&start, &gap)) = self.gaps.range(..=page.from).next_back() else { return Ok(()) };
        let is_empty = page.next <= page.from;
        if is_empty || page.from >= gap.end {
            return Ok(());
        }
        self.gaps.remove(&start);
        if start < page.from {
            self.gaps.insert(start, Gap { end: page.from, ..gap });
        }
        if page.next < gap.end {
            // `tries` selects the size of the reply, and was raised after the last request. Taking 1 off asks for the
            // rest of the gap in the size that has just got through.
            self.gaps.insert(page.next, Gap { tries: gap.tries.saturating_sub(1), due: LocalTime::default(), ..gap });
        }
        self.keep(page, page.next.min(gap.end))
    }

    /// Appends a page's bytes before `until`, or sets them aside if a gap precedes them. Then appends the pages whose
    /// turn has come.
    fn keep(&mut self, page: &Transactions<'_>, until: Cursor) -> Result<(), Invalid> {
        if page.from == self.next {
            self.append(page.bytes, until, Arrival::InOrder)?;
        } else if page.from < until {
            self.early_bytes += page.bytes.len();
            self.early.insert(page.from, (until, page.bytes.to_vec()));
        }
        while let Some((until, bytes)) = self.early.remove(&self.next) {
            self.early_bytes -= bytes.len();
            self.append(&bytes, until, Arrival::Early)?;
        }
        debug_assert!(self.next <= self.frontier, "no byte comes from beyond the frontier");
        Ok(())
    }

    /// Appends the bytes that lie before `until`, if they end there as their page says.
    fn append(&mut self, bytes: &[u8], until: Cursor, arrival: Arrival) -> Result<(), Invalid> {
        // An earlier page may have brought the beginning of the first transaction.
        let start = self.bytes.len() - usize::from(self.next.offset);
        self.bytes.extend_from_slice(bytes);
        let whole = self.scan_whole(start, until.number, arrival);
        let end = whole.end + usize::from(until.offset);

        let goes_forward = until >= self.next;
        let has_all_numbers = whole.next_number == until.number;
        // After the whole transactions must come nothing, or a proper prefix of one more.
        let rest = self.bytes.get(whole.end..end);
        let is_rest_valid = rest.is_some_and(|rest| TransactionView::split(rest) == Ok(None));
        if goes_forward && has_all_numbers && is_rest_valid {
            self.bytes.truncate(end);
            self.next = until;
            self.newest = whole.newest;
            return Ok(());
        }
        // The fault may be in the part of a transaction that came earlier, so that part is dropped too. `rewind` drops
        // all later pages, so that everything from here on is fetched again.
        self.bytes.truncate(start);
        self.next.offset = 0;
        self.rewind();
        Err(Invalid)
    }

    /// Reads the whole transactions from the byte `start` on, as long as they continue the stream and lie below
    /// `end_number`.
    fn scan_whole(&self, start: usize, end_number: u64, arrival: Arrival) -> Whole {
        let mut whole = Whole { next_number: self.next.number, end: start, newest: self.newest };
        for (view, end) in split(&self.bytes[start..]) {
            // Timestamps rise along one history. If they fall, the gap before this page was filled after a rollback.
            let is_lost = arrival == Arrival::Early && whole.newest.is_after(view.ts);
            if is_lost || whole.next_number == end_number || self.number_of(&view) != Some(whole.next_number) {
                break;
            }
            whole.next_number += 1;
            whole.end = start + end;
            whole.newest = Landmark::of(view.order, view.ts, view.tx);
        }
        whole
    }

    fn number_of(&self, view: &TransactionView<'_>) -> Option<u64> {
        self.participant.map_or(Some(view.order.get()), |id| view.seq_of(id).map(ParticipantSeq::get))
    }

    /// Whether a gap waits to be repaired.
    #[inline(always)]
    pub(super) fn has_gap(&self) -> bool {
        self.repair_due() != LocalTime::NEVER
    }

    /// When a gap is to be asked for.
    pub(super) fn repair_due(&self) -> LocalTime {
        self.gaps.values().map(|gap| gap.due).min().unwrap_or(LocalTime::NEVER)
    }

    /// A gap to ask for now, and where it begins.
    pub(super) fn repair(&mut self, now: LocalTime, round_trip: &RttEstimator) -> Option<(Cursor, Gap)> {
        let (start, gap) = self.gaps.iter_mut().find(|(_, gap)| now >= gap.due)?;
        let before = *gap;
        gap.due = now.plus(round_trip.timeout(gap.tries.into()));
        gap.tries = gap.tries.saturating_add(1);
        Some((*start, before))
    }

    /// How often the first gap was asked for.
    pub(super) fn tries(&self) -> u8 {
        self.gaps.values().next().map_or(0, |gap| gap.tries)
    }

    /// Hands out up to `most` transactions.
    pub(super) fn take(&mut self, most: usize, instance: Instance) -> Batch {
        let (count, len) = self.pass_over(most);
        let bytes = self.take_bytes(len);
        self.last += count as u64;
        debug_assert!(count == 0 || self.last < self.next.number, "only what has come in order is handed out");
        Batch::new(bytes, count, self.bookmark(instance))
    }

    /// Moves `handed` past up to `most` waiting transactions. Returns their number, and their bytes.
    fn pass_over(&mut self, most: usize) -> (usize, usize) {
        let waiting = &self.bytes[self.taken..][..self.waiting()];
        let whole = self.waiting_count();
        if (1..=most).contains(&whole) {
            // All that wait are taken, and `append` has noted the landmark of the last, so none is parsed again.
            self.handed = self.newest;
            return (whole, waiting.len());
        }
        let mut count = 0;
        let mut len = 0;
        for (view, end) in split(waiting).take(most) {
            count += 1;
            len = end;
            self.handed = Landmark::of(view.order, view.ts, view.tx);
        }
        (count, len)
    }

    /// Takes the next `len` bytes that were not handed out.
    fn take_bytes(&mut self, len: usize) -> Vec<u8> {
        if self.taken == 0 && len >= HAND_OVER_MIN && len == self.waiting() {
            // The batch gets the buffer itself. The next one will be about as long.
            let mut rest = Vec::with_capacity(len + len / 2);
            rest.extend_from_slice(&self.bytes[len..]);
            self.bytes.truncate(len);
            return std::mem::replace(&mut self.bytes, rest);
        }
        let bytes = self.bytes[self.taken..][..len].to_vec();
        self.taken += len;
        // Move the rest to the front only when it is no longer than what was taken, so that this costs linear time.
        if 2 * self.taken >= self.bytes.len() {
            self.bytes.drain(..self.taken);
            self.taken = 0;
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Principal, updated};
    use ordain_wire::transaction::{self, TRANSACTION_MAX};

    use super::*;

    /// Passes on a page with one transaction, which was ordered at this millisecond.
    fn with_page<T>(number: u64, ms: u64, then: impl FnOnce(&Transactions<'_>) -> T) -> T {
        let head = (OrderNo::new(number), Timestamp::new(ms * 1_000_000), TxId::default());
        let parts = [(NodeId::new(0), ParticipantSeq::new(number))].into_iter();
        let bytes = transaction::write(&mut [0; TRANSACTION_MAX], head, parts, Principal::new(1), &[]).to_vec();
        let [from, next] = [number, number + 1].map(|number| Cursor::new(number, 0));
        then(&updated!(Transactions::default(), id = 1, from, next, end = next.number, bytes = &bytes[..]))
    }

    #[test]
    fn batches_have_the_same_transactions_and_bookmarks_however_many_are_taken_at_once() {
        const COUNT: u64 = 2 * HAND_OVER_MIN as u64 / 47;
        let [one_by_one, in_parts, at_once] = [1, 100, usize::MAX].map(|most| {
            let mut stream = Stream::after(None, 0);
            let mut read = Vec::new();
            for first in [1, COUNT + 1] {
                for number in first..first + COUNT {
                    // The beginning of each has come already, except for the first.
                    let offset = stream.next.offset;
                    with_page(number, number, |page| {
                        let from = Cursor::new(number, offset);
                        stream.push(&updated!(*page, from, bytes = &page.bytes[offset.into()..])).unwrap();
                    });
                    with_page(number + 1, number + 1, |page| {
                        let next = Cursor::new(number + 1, 40);
                        stream.push(&updated!(*page, next, bytes = &page.bytes[..40])).unwrap();
                    });
                }
                while stream.waiting() > 0 {
                    let batch = stream.take(most, Instance::NONE);
                    let bookmarks: Vec<_> = batch.iter().map(|transaction| transaction.bookmark()).collect();
                    assert_eq!((bookmarks.len(), bookmarks.last()), (batch.len(), Some(&batch.bookmark())));
                    read.extend(bookmarks);
                }
            }
            read
        });
        assert_eq!(one_by_one.len() as u64, 2 * COUNT);
        assert!(in_parts == one_by_one && at_once == one_by_one);
    }

    #[test]
    fn a_page_from_before_a_rollback_does_not_follow_a_repair_from_after_it() {
        for (ms, count) in [(1, 2), (300, 1)] {
            let mut stream = Stream::after(None, 0);
            with_page(2, 2, |page| stream.push(page)).unwrap();
            assert_eq!(with_page(1, ms, |page| stream.fill(page)).is_ok(), count == 2);
            assert_eq!((stream.take(9, Instance::NONE).iter().count(), stream.has_loose_bytes()), (count, false));
        }
    }
}
