//! Pages of records: a transaction's, a participant's sequence from a number on, the order from a number on.
//!
//! **Why.** Whoever missed an answer reads the order instead: a participant whose Tx host died, a Tx host that started
//! anew, whoever follows. A page is one message; what it may cost is known before it is made, so a role can answer between
//! its other work.
//! **How a sequence is read forwards**, though parts only lead backwards: the last number wanted is found by the anchors
//! (`nodes`), and from it as many steps back as the page has records.
//! **Invariants**: the numbers of a page follow on one another, its records are whole, and `next` follows on the last. Only
//! a record that no page could hold whole stands alone, cut; the rest of it is the next page.
//! **Limits**: [`PAGE_RECORDS_MAX`] records a page; [`Filled::looked`] says what it cost. Nothing is allocated.
//! **Not here**: the layout (`wire::records`), who asks (`server`).

use super::nodes::{LEVELS, anchor_below, stride};
use super::records::{Link, Part, Record};
use super::{Ledger, OrderNo, ParticipantSeq, Timestamp, TxId};
use crate::types::NodeId;
use crate::wire::PAYLOAD_MAX;
use crate::wire::records::{Lookup, Page, RECORD_HEAD_LEN, RECORD_PART_LEN, RecordSource, RecordsWriter};

/// Most records of a page, however long its datagram.
pub const PAGE_RECORDS_MAX: usize = PAYLOAD_MAX / (RECORD_HEAD_LEN + RECORD_PART_LEN);

/// A page that was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filled {
    /// Bytes of its payload.
    pub len: usize,
    /// Records in it.
    pub count: u16,
    /// Where it stands.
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

/// A participant's part, and the record it is of.
#[derive(Clone, Copy)]
struct Spot {
    order: OrderNo,
    part: Part,
}

/// How a record went into a page.
enum Put {
    Whole,
    /// As far as this part.
    Cut(u8),
    /// Not at all.
    Full,
}

fn put(page: &mut RecordsWriter<'_>, record: &Record<'_>, first: u8) -> Put {
    let total = record.total();
    // A record that changed hands: it has fewer parts than were told before. Only another ledger could be so.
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

/// Puts records until one finds no room for all of it; the first goes on at `part`. Returns how many are told to their end,
/// and where the next one goes on.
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
    /// Makes a page of what is looked for: at most `limit` records (from 1), whole ones, as many as fit; the first from its part
    /// `part` on, which is zero unless the page before ended in it.
    ///
    /// Numbers asked for that are past retention are left out, and the page says so. What is past the end is answered by
    /// no records, and a `next` of where it is going to go on: below `from`, if more than the next number was asked for.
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
        let last = self.nodes.stand(id).map_or(0, |stand| stand.seq.get());
        let wanted = usize::from(limit).min(page.records_max()).min(PAGE_RECORDS_MAX);
        let mut links = [Link::NONE; PAGE_RECORDS_MAX];
        let (first, found, looked) = self.links(id, ParticipantSeq::new(asked), &mut links[..wanted]);
        // All of it past retention: it goes on after the last number.
        let gone = asked <= last && first.is_none_or(|first| first.get() > asked);
        let from = first.map_or(if gone { last + 1 } else { asked }, ParticipantSeq::get);
        let records = links[..found].iter().rev().map_while(|link| self.record(link.order()));
        let (whole, part) = put_all(&mut page, records, if gone { 0 } else { first_part });
        let next = whole + if asked <= last { from } else { last + 1 };
        let at = Page { more: next <= last, gone_below: gone, from, next };
        Filled { count: page.count(), len: page.finish(&at), page: at, part, looked: looked + found }
    }

    /// Where the participant's numbers from `from` on stand, or from the oldest retained: as many as `links` has room for,
    /// newest first. Returns the least of these numbers, how many they are, and the records looked at.
    fn links(&self, id: NodeId, from: ParticipantSeq, links: &mut [Link]) -> (Option<ParticipantSeq>, usize, usize) {
        let (least, found, looked) = self.links_down_to(id, from, links);
        let Some(oldest) = least.filter(|least| *least > from && found < links.len()) else {
            return (least, found, looked);
        };
        // Retention ends in between: there is room for more from there on.
        let (least, found, again) = self.links_down_to(id, oldest, links);
        (least, found, looked + again)
    }

    /// The same, with nothing in place of what is past retention.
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

    /// The participant's part with number `wanted`; the last one, if it has not come so far; the oldest retained, if that
    /// is later. `None` if none at or above `from` is retained. And how many records were looked at.
    fn seek(&self, id: NodeId, from: ParticipantSeq, wanted: ParticipantSeq) -> (Option<Spot>, usize) {
        let Some(stand) = self.nodes.stand(id).filter(|stand| stand.seq >= from) else { return (None, 0) };
        let Some(part) = self.records.linked(stand.last) else { return (None, 1) };
        let mut spot = Spot { order: stand.last.order(), part };
        let (mut anchored, mut looked) = (false, 1);
        // By the widest strides that do not lead too far, then by the narrower ones, then by single steps.
        for level in (0..LEVELS).rev() {
            if !anchored {
                let seq = anchor_below(stand.seq, level);
                looked += 1;
                let Some(anchor) = self.anchor(id, stand.anchors[level], seq, wanted) else { continue };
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

    /// The anchor with number `seq`, if it does not lead too far, and its record is retained.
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
