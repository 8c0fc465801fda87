//! Joins the pages of [`Reader::read`](crate::Reader::read) into records with their data.
//!
//! **How.** It is [`Reader::page`](crate::Reader::page) with READ in place of QUERY. Each page of transactions is
//! turned into a page of records, so that selective repeat and failover work on it as on any other, and the data is set
//! aside until the end.
//! **A long transaction** comes in batches of pieces, each of which counts as one query of the range read. Its last
//! piece is asked for alone, since that page also says where the read goes on.

use std::collections::BTreeMap;

use ordain_types::{OrderNo, Principal};
use ordain_wire::data::read::{Read, Transactions};
use ordain_wire::records::{Lookup, Page, Query, RECORDS_HEAD_LEN, RecordsWriter};
use ordain_wire::transaction::{LONG_TRANSACTION_MAX, len_of, order_of};

use crate::subscription::batch::split;

/// While a long transaction is on its way, this shortens the lead to about one window.
const LONG_WEIGHT: u64 = 8;

/// What has come of a transaction that is longer than a page.
#[derive(Debug, Default)]
struct Begun {
    bytes: Vec<u8>,
    /// Its first page said that the transactions before it are gone.
    gone_below: bool,
    /// The pieces that have overtaken an earlier one, by their offsets.
    early: BTreeMap<usize, Vec<u8>>,
    /// The offset of the last piece that was asked for.
    last_asked: usize,
}

impl Begun {
    /// Appends the early pieces whose turn has come.
    fn absorb_early(&mut self) {
        while let Some(entry) = self.early.first_entry().filter(|entry| *entry.key() <= self.bytes.len()) {
            let (offset, piece) = entry.remove_entry();
            self.bytes.extend_from_slice(piece.get(self.bytes.len() - offset..).unwrap_or_default());
        }
    }

    /// The offsets of up to `most` missing pieces of this length. The first is where the bytes end.
    fn next_batch(&mut self, piece_len: usize, most: usize) -> Vec<usize> {
        let total = self.bytes.first_chunk().map_or(0, len_of);
        let further = (self.bytes.len()..total.saturating_sub(piece_len)).step_by(piece_len.max(1)).skip(1);
        let missing = further.filter(|offset| !self.early.contains_key(offset));
        let batch: Vec<_> = std::iter::once(self.bytes.len()).chain(missing).take(most.max(1)).collect();
        self.last_asked = batch[batch.len() - 1];
        batch
    }
}

/// The state of one call of [`Reader::read`](crate::Reader::read).
#[derive(Debug)]
pub(super) struct WithData {
    lookup: Lookup,
    /// By the transaction's number.
    begun: BTreeMap<u64, Begun>,
    pub(super) data: BTreeMap<OrderNo, (Principal, Vec<u8>)>,
    /// How often one of `begun` has grown.
    pub(super) pieces: u64,
    /// The most bytes that a page has carried.
    longest_page: usize,
    /// How many transactions have begun to arrive, and their bytes.
    count: u64,
    bytes: u64,
}

/// What a page of transactions leads to.
pub(super) enum Step {
    Ignore,
    /// It holds only a part of one transaction: ask for these further parts.
    Continue(Vec<Read>),
    /// The payload of the equivalent RECORDS, and how much of a datagram their data takes.
    Records(Vec<u8>, usize),
}

impl WithData {
    pub(super) fn new(lookup: Lookup) -> Self {
        Self { lookup, begun: BTreeMap::new(), data: BTreeMap::new(), pieces: 0, longest_page: 0, count: 0, bytes: 0 }
    }

    /// What each transaction counts against [`Transfer::limit_lead`](ordain_wire::transfer::Transfer::limit_lead).
    ///
    /// A long transaction takes several round trips. If other queries ran ahead meanwhile, they would push it out of
    /// the server's cache, and the server would read it from its archive again for each piece.
    pub(super) fn weight(&self) -> u64 {
        let mean_len = self.bytes / self.count.max(1);
        if self.begun.is_empty() { mean_len } else { LONG_WEIGHT * mean_len }
    }

    /// The READ that asks for the same as `query`, without the bytes that have come.
    pub(super) fn read(&mut self, query: Query) -> Read {
        let number = match query.lookup {
            Lookup::Tx(_) => 0,
            Lookup::Participant(_, seq) => seq.get(),
            Lookup::Order(order) => order.get(),
        };
        let received = self.begun.get_mut(&number).map_or(0, |begun| {
            // The rest of its batch counts as lost.
            begun.last_asked = begun.bytes.len();
            begun.last_asked
        });
        Read::new(query, u16::try_from(received).unwrap_or(0))
    }

    /// Whether the id that is looked up has been used again since its first bytes came.
    fn is_of_other_transaction(&self, page: &Transactions<'_>) -> bool {
        // In a lookup by id, `page.end` is the transaction's order number, or 0 if the server does not tell.
        if !matches!(self.lookup, Lookup::Tx(_)) || page.end == 0 {
            return false;
        }
        let order = self.begun.get(&page.from.number).and_then(|begun| order_of(&begun.bytes));
        order.is_some_and(|order| order.get() != page.end)
    }

    /// Turns a page of transactions into one of records, and keeps their data. Asks for the rest of a long transaction,
    /// with up to `batch_max` READs.
    pub(super) fn on_page(&mut self, page: &Transactions<'_>, batch_max: usize) -> Step {
        let number = page.from.number;
        let offset = usize::from(page.from.offset);
        self.longest_page = self.longest_page.max(page.bytes.len());
        if offset > 0 && self.is_of_other_transaction(page) {
            // In a lookup by id, a new transaction may have reused the id between two pieces. The read then starts
            // over. Such a lookup has no position, so it is repeated as it is.
            self.begun.remove(&number);
            return Step::Continue(vec![self.read(Query { id: page.id, limit: 1, lookup: self.lookup })]);
        }
        let is_unfinished = page.next.number == number && page.next.offset > 0;
        if offset == 0 {
            self.count += page.next.number.saturating_sub(number).max(1);
            self.bytes += page.bytes.first_chunk().map_or(0, len_of).max(page.bytes.len()) as u64;
        }
        if offset == 0 && !is_unfinished {
            self.begun.remove(&number);
            return self.convert_to_records(page, page.bytes, page.gone_below);
        }
        let begun = if offset == 0 { Some(self.begun.entry(number).or_default()) } else { self.begun.get_mut(&number) };
        let Some(begun) = begun.filter(|_| offset < LONG_TRANSACTION_MAX) else { return Step::Ignore };
        if offset == 0 {
            begun.gone_below = page.gone_below;
        }
        if offset == begun.bytes.len() {
            begun.bytes.extend_from_slice(page.bytes);
        } else if is_unfinished && (begun.bytes.len()..=begun.last_asked).contains(&offset) {
            begun.early.insert(offset, page.bytes.to_vec());
            return Step::Ignore;
        } else if offset > 0 {
            return Step::Ignore;
        }
        if is_unfinished {
            // The reply to a repeated query begins again, and must not undo what has come since.
            self.pieces += u64::from(offset + page.bytes.len() == begun.bytes.len());
            begun.absorb_early();
            // A read that has skipped what is gone repeats its first query after a loss, and so gets the first piece.
            if offset > 0 && begun.bytes.len() <= begun.last_asked && begun.early.is_empty() {
                // The rest of the batch is on its way.
                return Step::Ignore;
            }
            // An id may be used again between two pieces, and each of them must be checked for that.
            let batch_max = if matches!(self.lookup, Lookup::Tx(_)) { 1 } else { batch_max };
            let query = Query { id: page.id, limit: 1, lookup: self.lookup.at(number) };
            let read = |offset: usize| Read::new(query, u16::try_from(offset).unwrap_or(0));
            return Step::Continue(begun.next_batch(page.bytes.len(), batch_max).into_iter().map(read).collect());
        }
        let Begun { bytes, gone_below, .. } = self.begun.remove(&number).expect("it was just extended");
        self.convert_to_records(page, &bytes, gone_below)
    }

    /// Makes records of the whole transactions in `bytes`, which end with those of `page`, and keeps their data.
    #[inline(always)]
    fn convert_to_records(&mut self, page: &Transactions<'_>, bytes: &[u8], gone_below: bool) -> Step {
        // Each record is at most one byte longer than its transaction, so twice the bytes have room for all records.
        let mut records = vec![0; RECORDS_HEAD_LEN + 2 * bytes.len()];
        let mut writer = RecordsWriter::new(&mut records, page.id);
        let mut whole_len = 0;
        let mut data_len = 0;
        for (view, end) in split(bytes) {
            let written = writer.push(&view, 0);
            // With that much room, a push fails only if the count of records overflows. `whole_len` then falls short,
            // which the check below notices.
            if written.is_ok() {
                whole_len = end;
            }
            if let Some(sender) = view.sender {
                data_len += view.data.len();
                self.data.insert(view.order, (sender, view.data.to_vec()));
            }
        }
        // A page whose bytes do not end where it says counts as lost.
        if bytes.len() - whole_len != usize::from(page.next.offset) {
            return Step::Ignore;
        }
        let len = writer.finish(&Page { gone_below, ..page.page() });
        records.truncate(len);
        // A long transaction has taken several datagrams, and must not make one seem longer.
        Step::Records(records, data_len.min(self.longest_page))
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{NodeId, ParticipantSeq, Timestamp, TxId, updated};
    use ordain_wire::data::read::Cursor;
    use ordain_wire::transaction::{self, TRANSACTION_MAX};

    use super::*;

    const CUT: u16 = 100;

    /// Passes on the first or the second page of the transaction with this number, whose data repeats the number.
    fn receive(reader: &mut WithData, order: u8, offset: u16) -> Step {
        let mut buffer = [0; TRANSACTION_MAX];
        let head = (OrderNo::new(order.into()), Timestamp::new(1), TxId::default());
        let parts = [(NodeId::new(1), ParticipantSeq::new(1))].into_iter();
        let whole = transaction::write(&mut buffer, head, parts, Principal::new(1), &[order; 200]);
        let (first, second) = whole.split_at(CUT.into());
        let (bytes, next) = if offset == 0 { (first, Cursor::new(0, CUT)) } else { (second, Cursor::new(0, 0)) };
        let from = Cursor::new(0, offset);
        reader.on_page(&updated!(Transactions::default(), from, next, end = order.into(), bytes), 1)
    }

    #[test]
    fn the_parts_of_two_transactions_with_one_id_are_not_joined() {
        let mut reader = WithData::new(Lookup::Tx(TxId::default()));
        assert!(matches!(receive(&mut reader, 5, 0), Step::Continue(read) if read[0].offset == CUT));
        assert!(matches!(receive(&mut reader, 9, CUT), Step::Continue(read) if read[0].offset == 0));
        assert!(matches!(receive(&mut reader, 9, 0), Step::Continue(read) if read[0].offset == CUT));
        assert!(matches!(receive(&mut reader, 9, CUT), Step::Records(..)));
        assert_eq!(Vec::from_iter(reader.data), [(OrderNo::new(9), (Principal::new(1), vec![9; 200]))]);
    }
}
