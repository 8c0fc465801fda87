//! Decides what a follower requests next. Uses no socket and no clock.
//!
//! **How.** The server pushes pages as far as its credit goes. The credit counts from the furthest page, so a lost one
//! does not stop the others. Gaps are filled by queries ([`Reading`]). The answer to a FOLLOW tells the server's position,
//! and so reveals a lost last page.
//! **Limits**: [`CREDIT_MAX`] records on their way. **Not here**: sending and waiting ([`super::Follower`]).

use super::pages::{CREDIT_MAX, Record};
use super::range_read::{Reading, Retry};
use crate::types::{LocalTime, OrderNo, Span};
use crate::wire::records::{Follow, Lookup, RecordsView};

/// Interval between a follower's keep-alives.
const REPEAT: Span = Span::millis(250);
/// A follower that has caught up asks this long after its last record whether it has missed one.
const LULL: Span = Span::millis(25);
/// Pages of credit beyond the window of queries. They wait in no queue of the server.
const PAGES_AHEAD: u64 = 64;

/// A follower's subscription.
#[derive(Debug)]
pub(super) struct Following {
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

impl Following {
    /// From a number on, or from the oldest retained.
    pub(super) fn new(reading: &mut Reading, id: u32, from: Option<u64>) -> Self {
        seek(reading, !id, from.map_or(1, |from| from.max(1)));
        let (retry, renews) = Default::default();
        Self { id, is_anywhere: from.is_none(), retry, is_answered: false, is_behind: false, grown: None, renews }
    }

    /// Restarts from the current position under a new id, so that pages in transit are ignored.
    pub(super) fn restart(&mut self, reading: &mut Reading, id: u32) {
        *self = Self { is_anywhere: self.is_anywhere, ..Self::new(reading, id, Some(reading.transfer.next())) };
    }

    /// Takes a page, and appends the records whose turn has come.
    ///
    /// # Errors
    /// The next record is past retention; records are available from this number.
    pub(super) fn take(
        &mut self,
        reading: &mut Reading,
        now: LocalTime,
        view: &RecordsView<'_>,
        whole: &mut Vec<Record>,
    ) -> Result<(), u64> {
        let (page, furthest, had) = (view.page(), reading.transfer.end(), whole.len());
        if view.id() != self.id && view.id() != reading.id {
            return Ok(());
        }
        if page.gone_below && page.from > reading.transfer.next() {
            if !self.is_anywhere {
                return Err(page.from);
            }
            seek(reading, reading.id, page.from);
        }
        if !std::mem::replace(&mut self.is_answered, true) {
            self.retry.answered(now, &mut reading.transfer.round_trip);
        }
        let reached = page.from.max(page.next);
        reading.transfer.set_end(reached.max(furthest));
        if reached >= furthest {
            self.is_behind = page.more;
        }
        if reached > furthest {
            self.retry = Retry::default();
            self.retry.sent(now);
            self.grown = Some(now);
        }
        let round_trip = reading.transfer.round_trip;
        reading.keep(now, view, whole);
        if view.id() == self.id {
            // A late page may fill a gap just after a query for it. That says nothing about the round trip.
            reading.transfer.round_trip = round_trip;
        }
        self.is_anywhere &= whole.len() == had;
        Ok(())
    }

    /// When the next FOLLOW is due, if no page arrives.
    pub(super) fn due(&self, reading: &Reading) -> LocalTime {
        let is_waiting = self.is_behind || !self.is_answered;
        let lull_ends = self.grown.map_or(LocalTime::NEVER, |grown| grown.plus(LULL));
        self.renews.0.min(if is_waiting { self.retry.due(&reading.transfer.round_trip) } else { lull_ends })
    }

    /// The FOLLOW to send now, if a quarter of the credit is used or its time has come.
    pub(super) fn ask(&mut self, reading: &Reading, now: LocalTime) -> Option<Follow> {
        let from = reading.transfer.end();
        if now < self.due(reading) && from < self.renews.1 {
            return None;
        }
        let credit = u32::try_from(reading.transfer.credit(PAGES_AHEAD)).unwrap_or(CREDIT_MAX).clamp(1, CREDIT_MAX);
        self.renews = (now.plus(REPEAT), from.saturating_add(credit.div_ceil(4).into()));
        self.grown.take_if(|grown| now >= grown.plus(LULL));
        self.retry.sent(now);
        Some(Follow { id: self.id, credit, from: OrderNo::new(from) })
    }
}

fn seek(reading: &mut Reading, id: u32, from: u64) {
    reading.begin(id, Lookup::Order(OrderNo::new(from)), from..from);
}
