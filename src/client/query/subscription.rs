//! Decides what a subscriber requests next. Uses no socket and no clock.
//!
//! **How.** The server pushes pages as far as its credit goes. The credit counts from the furthest page, so a lost one
//! does not stop the others. Gaps are filled by queries ([`RangeRead`]). The answer to a FOLLOW tells the server's
//! position, and so reveals a lost last page.
//! **Limits**: [`CREDIT_MAX`] records in flight. **Not here**: sending and waiting ([`super::Subscriber`]).

use ordain_types::{LocalTime, OrderNo, Span};
use ordain_wire::records::{Follow, Lookup, RecordsView};

use super::pages::{CREDIT_MAX, Record};
use super::range_read::{RangeRead, Retry};

/// Interval between a subscriber's keep-alives.
const KEEP_ALIVE: Span = Span::millis(250);
/// A subscriber that has caught up asks this long after its last record whether it has missed one.
const TAIL_PROBE: Span = Span::millis(25);
/// Pages of credit beyond the window of queries. They wait in no queue of the server.
const PAGES_AHEAD: u64 = 64;

#[derive(Debug)]
pub(super) struct Subscription {
    /// The id of its pages. Its queries have the complement.
    pub(super) id: u32,
    /// It has handed on nothing yet, and starts at the oldest retained record.
    is_anywhere: bool,
    /// The FOLLOWs since the last new page.
    retry: Retry,
    is_answered: bool,
    /// The server has records that it has not sent.
    is_behind: bool,
    /// When the last new page came, unless a FOLLOW was sent since the lull after it.
    grown: Option<LocalTime>,
    /// When the credit is renewed: at this time, or when the pages have come to this number.
    renews: (LocalTime, u64),
}

impl Subscription {
    /// From a number on, or from the oldest retained.
    pub(super) fn new(range_read: &mut RangeRead, id: u32, from: Option<u64>) -> Self {
        seek(range_read, !id, from.map_or(1, |from| from.max(1)));
        let (retry, renews) = Default::default();
        Self { id, is_anywhere: from.is_none(), retry, is_answered: false, is_behind: false, grown: None, renews }
    }

    /// Restarts from the current position under a new id, so that pages in transit are ignored.
    pub(super) fn restart(&mut self, range_read: &mut RangeRead, id: u32) {
        *self = Self { is_anywhere: self.is_anywhere, ..Self::new(range_read, id, Some(range_read.transfer.next())) };
    }

    /// Handles a page, and appends the records whose turn has come.
    ///
    /// # Errors
    /// The next record is past retention; records are available from this number.
    pub(super) fn on_page(
        &mut self,
        range_read: &mut RangeRead,
        now: LocalTime,
        view: &RecordsView<'_>,
        whole: &mut Vec<Record>,
    ) -> Result<(), u64> {
        let (page, furthest, had) = (view.page(), range_read.transfer.end(), whole.len());
        if view.id() != self.id && view.id() != range_read.id {
            return Ok(());
        }
        if page.gone_below && page.from > range_read.transfer.next() {
            if !self.is_anywhere {
                return Err(page.from);
            }
            seek(range_read, range_read.id, page.from);
        }
        if !std::mem::replace(&mut self.is_answered, true) {
            self.retry.answered(now, &mut range_read.transfer.round_trip);
        }
        let reached = page.from.max(page.next);
        range_read.transfer.set_end(reached.max(furthest));
        if reached >= furthest {
            self.is_behind = page.more;
        }
        if reached > furthest {
            self.retry = Retry::default();
            self.retry.sent(now);
            self.grown = Some(now);
        }
        let round_trip = range_read.transfer.round_trip;
        range_read.keep(now, view, whole);
        if view.id() == self.id {
            // A late page may fill a gap just after a query for it. That says nothing about the round trip.
            range_read.transfer.round_trip = round_trip;
        }
        self.is_anywhere &= whole.len() == had;
        Ok(())
    }

    /// When the next FOLLOW is due, if no page arrives.
    pub(super) fn due(&self, range_read: &RangeRead) -> LocalTime {
        let is_waiting = self.is_behind || !self.is_answered;
        let probe_at = self.grown.map_or(LocalTime::NEVER, |grown| grown.plus(TAIL_PROBE));
        self.renews.0.min(if is_waiting { self.retry.due(&range_read.transfer.round_trip) } else { probe_at })
    }

    /// The FOLLOW to send now, if a quarter of the credit is used or its time has come.
    pub(super) fn ask(&mut self, range_read: &RangeRead, now: LocalTime) -> Option<Follow> {
        let from = range_read.transfer.end();
        if now < self.due(range_read) && from < self.renews.1 {
            return None;
        }
        let credit = u32::try_from(range_read.transfer.credit(PAGES_AHEAD)).unwrap_or(CREDIT_MAX).clamp(1, CREDIT_MAX);
        self.renews = (now.plus(KEEP_ALIVE), from.saturating_add(credit.div_ceil(4).into()));
        self.grown.take_if(|grown| now >= grown.plus(TAIL_PROBE));
        self.retry.sent(now);
        Some(Follow { id: self.id, credit, from: OrderNo::new(from) })
    }
}

fn seek(range_read: &mut RangeRead, id: u32, from: u64) {
    range_read.begin(id, Lookup::Order(OrderNo::new(from)), from..from);
}
