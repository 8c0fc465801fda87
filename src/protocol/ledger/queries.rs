//! Builds pages of records: the record of one transaction, or a participant's sequence or the order from a given
//! number.
//!
//! **Why.** A client that missed an answer reads the order instead: a participant whose Tx host died, a restarted Tx
//! host, or a subscriber. A page is one message whose maximum cost is known in advance, so a role can build it between
//! its other work.
//! **Reading a sequence forwards.** Parts link only backwards. So the anchors (`participants`) locate the page's last
//! number, and the reader walks back from there, one step per record.
//! **Invariants**: a page's numbers are consecutive, its records are complete, and `next` follows the last. Only a
//! record too large for any page is split: it gets a page to itself and continues on the next.
//! **Limits**: [`PAGE_RECORDS_MAX`] records a page; [`Filled::looked`] says what it cost. Nothing is allocated.
//! **Not here**: the layout (`wire::records`), who asks (`server`).

use super::participants::{LEVELS, anchor_below, stride};
use super::records::{Link, Part, Record};
use super::state::Ledger;
use crate::types::{NodeId, OrderNo, ParticipantSeq, Timestamp, TxId};
use crate::wire::PAYLOAD_MAX;
use crate::wire::records::{Lookup, Page, RECORD_HEAD_LEN, RECORD_PART_LEN, RecordSource, RecordsWriter};

/// Maximum number of records in a page, for any datagram size.
pub const PAGE_RECORDS_MAX: usize = PAYLOAD_MAX / (RECORD_HEAD_LEN + RECORD_PART_LEN);

/// A page that was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filled {
    /// Bytes of its payload.
    pub len: usize,
    /// Records in it.
    pub count: u16,
    /// The range that the page covers.
    pub page: Page,
    /// The part of record `page.next` to go on with; zero unless that record was cut.
    pub part: u8,
    /// Records looked at: the measure of its cost.
    pub looked: usize,
}

impl RecordSource for Record<'_> {
    fn head(&self) -> (OrderNo, Timestamp, TxId) {
        (self.order(), self.ts(), self.tx())
    }

    fn total(&self) -> u8 {
        Self::total(self)
    }

    fn part(&self, index: u8) -> (NodeId, ParticipantSeq) {
        let part = self.part_at(index);
        (part.id, part.seq)
    }
}

/// A participant's part, and the order number of its record.
#[derive(Clone, Copy)]
struct Spot {
    order: OrderNo,
    part: Part,
}

/// How much of a record fitted into a page.
enum Put {
    Whole,
    /// As far as this part.
    Cut(u8),
    /// Not at all.
    Full,
}

fn put(page: &mut RecordsWriter<'_>, record: &Record<'_>, first: u8) -> Put {
    let total = record.total();
    // Start over if the record has fewer parts than the client has already read. Those must have come from another
    // ledger.
    let first = if first < total { first } else { 0 };
    if page.count() > 0 && !page.has_room(total - first) {
        return Put::Full;
    }
    match page.push(record, first) {
        Ok(next) if next == total => Put::Whole,
        Ok(next) => Put::Cut(next),
        Err(_) => Put::Full,
    }
}

/// Adds records until one does not fit completely. The first starts at `part`. Returns the number of completed records,
/// and the part at which the next one continues.
fn put_all<'a>(page: &mut RecordsWriter<'_>, records: impl Iterator<Item = Record<'a>>, mut part: u8) -> (u64, u8) {
    let mut whole = 0;
    for record in records {
        match put(page, &record, part) {
            Put::Whole => (whole, part) = (whole + 1, 0),
            Put::Cut(at) => return (whole, at),
            Put::Full => break,
        }
    }
    (whole, part)
}

impl Ledger {
    /// Builds a page for `lookup` with as many complete records as fit, up to `limit` (at least 1). The first record
    /// starts at `part`, which is zero unless the previous page ended inside it.
    ///
    /// Requested numbers that are past retention are skipped, and the page says so. A request past the end gets no
    /// records, and `next` is the next number to be assigned, which may be below `from`.
    #[must_use]
    pub fn page(&self, lookup: Lookup, part: u8, limit: u16, page: RecordsWriter<'_>) -> Filled {
        let limit = limit.max(1);
        match lookup {
            Lookup::Tx(tx) => self.page_of_tx(tx, part, page),
            Lookup::Participant(id, from) => self.page_of_participant(id, from, part, limit, page),
            Lookup::Order(from) => self.page_of_order(from, part, limit, page),
        }
    }

    fn page_of_tx(&self, tx: TxId, part: u8, mut page: RecordsWriter<'_>) -> Filled {
        let put = self.by_tx(tx).and_then(|order| self.record(order)).map(|record| put(&mut page, &record, part));
        let part = if let Some(Put::Cut(part)) = put { part } else { 0 };
        let at = Page { more: part > 0, ..Page::default() };
        Filled { count: page.count(), len: page.finish(&at), page: at, part, looked: 1 }
    }

    fn page_of_order(&self, asked: OrderNo, first_part: u8, limit: u16, mut page: RecordsWriter<'_>) -> Filled {
        let asked = asked.get().max(1);
        let end = self.last_order().get() + 1;
        let from = asked.max(self.retained_from().get());
        let gone_below = from > asked;
        let next = from.min(end);
        let records = (next..).take(usize::from(limit)).map_while(|order| self.record(OrderNo::new(order)));
        let (whole, part) = put_all(&mut page, records, if gone_below { 0 } else { first_part });
        let next = next + whole;
        let at = Page { more: next < end, gone_below, from, next };
        let count = page.count();
        Filled { len: page.finish(&at), count, page: at, part, looked: usize::from(count) + 1 }
    }

    fn page_of_participant(
        &self,
        id: NodeId,
        asked: ParticipantSeq,
        first_part: u8,
        limit: u16,
        mut page: RecordsWriter<'_>,
    ) -> Filled {
        let asked = asked.get().max(1);
        let last = self.participants.sequence_end(id).map_or(0, |end| end.seq.get());
        let wanted = usize::from(limit).min(page.records_max()).min(PAGE_RECORDS_MAX);
        let mut links = [Link::NONE; PAGE_RECORDS_MAX];
        let (first, found, looked) = self.links(id, ParticipantSeq::new(asked), &mut links[..wanted]);
        // If the whole sequence is past retention, continue after its last number.
        let gone = asked <= last && first.is_none_or(|first| first.get() > asked);
        let from = first.map_or(if gone { last + 1 } else { asked }, ParticipantSeq::get);
        let records = links[..found].iter().rev().map_while(|link| self.record(link.order()));
        let (whole, part) = put_all(&mut page, records, if gone { 0 } else { first_part });
        let next = whole + if asked <= last { from } else { last + 1 };
        let at = Page { more: next <= last, gone_below: gone, from, next };
        Filled { count: page.count(), len: page.finish(&at), page: at, part, looked: looked + found }
    }

    /// Fills `links`, newest first, with the participant's records starting at `from` or at the oldest retained one.
    /// Returns the lowest sequence number found, the number of links, and the number of records examined.
    fn links(&self, id: NodeId, from: ParticipantSeq, links: &mut [Link]) -> (Option<ParticipantSeq>, usize, usize) {
        let (least, found, looked) = self.links_down_to(id, from, links);
        let Some(oldest) = least.filter(|least| *least > from && found < links.len()) else {
            return (least, found, looked);
        };
        // Retention cut the range short, so fill the page from the oldest retained number.
        let (least, found, again) = self.links_down_to(id, oldest, links);
        (least, found, looked + again)
    }

    /// Like `links`, but does not make up for records that are past retention.
    fn links_down_to(
        &self,
        id: NodeId,
        from: ParticipantSeq,
        links: &mut [Link],
    ) -> (Option<ParticipantSeq>, usize, usize) {
        let until = ParticipantSeq::new(from.get().saturating_add(links.len() as u64 - 1));
        let (mut next, mut looked) = self.seek(id, from, until);
        let (mut least, mut found) = (None, 0);
        while let Some(spot) = next.filter(|spot| spot.part.seq >= from)
            && let Some(link) = links.get_mut(found)
        {
            *link = Link::new(spot.order, 0);
            (least, found, looked) = (Some(spot.part.seq), found + 1, looked + 1);
            next = self.before(spot);
        }
        (least, found, looked)
    }

    /// Finds the participant's part with number `wanted`, clamped between its oldest retained part and its latest;
    /// `None` if no part at or above `from` is retained. Also returns the number of records examined.
    fn seek(&self, id: NodeId, from: ParticipantSeq, wanted: ParticipantSeq) -> (Option<Spot>, usize) {
        let Some(end) = self.participants.sequence_end(id).filter(|end| end.seq >= from) else { return (None, 0) };
        let Some(part) = self.records.linked(end.last) else { return (None, 1) };
        let mut spot = Spot { order: end.last.order(), part };
        let (mut anchored, mut looked) = (false, 1);
        // Take the widest strides that do not overshoot, then narrower ones, then single steps.
        for level in (0..LEVELS).rev() {
            if !anchored {
                let seq = anchor_below(end.seq, level);
                looked += 1;
                let Some(anchor) = self.anchor(id, end.anchors[level], seq, wanted) else { continue };
                (spot, anchored) = (anchor, true);
            }
            while let Some(anchor) =
                self.anchor(id, spot.part.jump, spot.part.seq.get().saturating_sub(stride(level)), wanted)
            {
                spot = anchor;
                looked += 1;
            }
            // One step back is an anchor of the next level.
            if let Some(before) = self.before(spot).filter(|before| before.part.seq >= wanted) {
                spot = before;
            }
        }
        while let Some(before) = self.before(spot).filter(|before| before.part.seq >= wanted) {
            spot = before;
            looked += 1;
        }
        (Some(spot), looked)
    }

    /// The anchor with number `seq`, if it is not below `wanted` and its record is retained.
    fn anchor(&self, id: NodeId, low: u32, seq: u64, wanted: ParticipantSeq) -> Option<Spot> {
        if seq < wanted.get() || seq == 0 {
            return None;
        }
        let (order, part) = self.records.sought(low, id, ParticipantSeq::new(seq))?;
        Some(Spot { order, part })
    }

    /// The participant's part before, while its record is retained.
    fn before(&self, spot: Spot) -> Option<Spot> {
        let link = spot.part.before;
        Some(Spot { order: link.order(), part: self.records.linked(link)? })
    }
}
