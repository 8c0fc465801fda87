//! Reads a range of records with many queries in flight, and puts their pages in order. Uses no socket and no clock.
//!
//! **Why queries.** A QUERY names a range and gets one page, which is all that selective repeat needs. So it works with
//! every server, for the order and for a participant's sequence.
//! **Invariants**: a record is handed on whole, once, in the order of its numbers.
//! **Limits**: a fixed number of pages, requested or waiting. **Not here**: which range is due ([`Transfer`]).

use std::ops::Range;

use ordain_types::{LocalTime, OrderNo, Span};
use ordain_wire::congestion::RttEstimator;
use ordain_wire::records::{Lookup, Query, RECORD_HEAD_LEN, RECORD_PART_LEN, RecordsView};
use ordain_wire::transfer::Transfer;

use super::pages::{Broken, Joiner, Record};

/// One server is given at least this long to answer before another is asked, and at least [`TIMEOUTS`] RTOs. A server
/// that has missed a poll gets only the RTOs.
pub(super) const SERVER_TIMEOUT: Span = Span::millis(250);
pub(super) const TIMEOUTS: u64 = 4;

/// The queries in flight on a short path: half of what a server lets one principal queue by default.
const QUERIES_IN_FLIGHT: u64 = 32;
/// The timeout until a round trip is measured.
const INITIAL_TIMEOUT: Span = Span::millis(10);

/// The pages of one lookup at one server.
#[derive(Debug)]
pub(super) struct RangeRead {
    pub(super) transfer: Transfer,
    slots: Vec<Vec<Record>>,
    joiner: Joiner,
    /// The records of the page that is being checked.
    joined: Vec<Record>,
    id: u32,
    lookup: Lookup,
    /// The server had no record from this number on.
    last: Option<u64>,
}

impl RangeRead {
    /// Buffers at most this many pages.
    pub(super) fn new(slots: usize) -> Self {
        Self {
            transfer: Transfer::new(slots, QUERIES_IN_FLIGHT, RttEstimator::new(INITIAL_TIMEOUT)),
            slots: vec![Vec::new(); slots],
            joiner: Joiner::default(),
            joined: Vec::new(),
            id: 0,
            lookup: Lookup::Order(OrderNo::default()),
            last: None,
        }
    }

    /// Drops what is in flight, and reads `range` under a new id. Only a lookup that continues the last keeps the
    /// window, because a short sequence must not cost a whole window of queries.
    pub(super) fn begin(&mut self, id: u32, lookup: Lookup, range: Range<u64>) {
        if lookup != self.lookup.at(self.transfer.next()) {
            self.transfer.slow_start();
        }
        self.transfer.seek(range);
        self.id = id;
        self.lookup = lookup;
        self.last = None;
        self.joiner = Joiner::default();
    }

    /// The next query to send. Call it until it returns `None`.
    pub(super) fn query(&mut self, now: LocalTime) -> Option<Query> {
        let (range, _) = self.transfer.request(now)?;
        let limit = u16::try_from(range.end - range.start).unwrap_or(u16::MAX);
        Some(Query { id: self.id, limit, lookup: self.lookup.at(range.start) })
    }

    /// Handles a page, and appends the records whose turn has come to `whole`. The range ends early where the server's
    /// records end, or where retention has overtaken the reader. `data_len` bytes of data have come with the records.
    pub(super) fn on_page(&mut self, now: LocalTime, view: &RecordsView<'_>, data_len: usize, whole: &mut Vec<Record>) {
        let page = view.page();
        if view.id() != self.id {
            return;
        }
        if page.gone_below {
            // The read ends with what was delivered. The next lookup reports that records are gone.
            self.transfer.set_end(self.transfer.next());
            return;
        }
        self.keep(now, view, data_len, whole);
        if !page.more && page.next <= self.transfer.end() {
            self.last = Some(page.next);
            self.transfer.set_end(page.next);
        }
    }

    pub(super) const fn is_done(&self) -> bool {
        self.transfer.next() >= self.transfer.end()
    }

    /// Whether the server has records after those handed on.
    pub(super) fn has_more(&self) -> bool {
        self.last.is_none_or(|last| self.transfer.next() < last)
    }

    fn join(&mut self, view: &RecordsView<'_>) -> Result<(), Broken> {
        self.joined.clear();
        self.joiner.join(view, &mut self.joined)
    }

    /// Keeps a page, and appends the records whose turn has come. A page that does not add up counts as lost.
    fn keep(&mut self, now: LocalTime, view: &RecordsView<'_>, data_len: usize, whole: &mut Vec<Record>) {
        let range = view.page().from..view.page().next;
        let mut joined = self.join(view);
        if joined.is_err() {
            // The joiner may have held half a record whose other half was lost. The failure has dropped that.
            joined = self.join(view);
        }
        let number = |record: &Record| match self.lookup {
            Lookup::Participant(id, _) => record.seq(id).map(|seq| seq.get()),
            _ => Some(record.order.get()),
        };
        let has_each_number = self.joined.iter().map(number).eq(range.clone().map(Some));
        if joined.is_err() || !has_each_number {
            return;
        }
        let record_len = |record: &Record| RECORD_HEAD_LEN + RECORD_PART_LEN * record.parts.len();
        // The data must count. Otherwise each query asks for many pages, and the server reads in many places at once.
        let bytes = self.joined.iter().map(record_len).sum::<usize>() + data_len;
        if let Some(slot) = self.transfer.arrived(now, range, bytes) {
            std::mem::swap(&mut self.slots[slot], &mut self.joined);
        }
        while let Some(slot) = self.transfer.pop() {
            whole.append(&mut self.slots[slot]);
        }
    }
}

/// Times a single request that is repeated until it is answered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retry {
    first: LocalTime,
    last: LocalTime,
    tries: u32,
    /// An answer can have several pieces, of which the first gives the best bound.
    is_answered: bool,
}

impl Retry {
    /// When to send it.
    pub(super) fn due(&self, round_trip: &RttEstimator) -> LocalTime {
        match self.tries {
            0 => LocalTime::default(),
            tries => self.last.plus(round_trip.timeout(tries - 1)),
        }
    }

    pub(super) const fn sent(&mut self, now: LocalTime) {
        if self.tries == 0 {
            self.first = now;
        }
        self.last = now;
        self.tries += 1;
    }

    /// The answer to a repeated request only bounds the round trip, since the server may have held it back. That bound
    /// serves as the guess, which the first real sample replaces.
    pub(super) fn answered(&mut self, now: LocalTime, round_trip: &mut RttEstimator) {
        // A longer wait comes from a pause of either process.
        let took = now.since(self.first).min(SERVER_TIMEOUT);
        if self.tries == 1 {
            round_trip.sample(took);
        } else if self.tries > 1 && !self.is_answered && !round_trip.is_measured() {
            *round_trip = RttEstimator::new(Span::new(2 * took.get()));
        }
        self.is_answered = true;
    }
}
