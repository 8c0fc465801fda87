//! What a subscription does with a page: judges its server, adds it to the stream, and adapts the window.

use ordain_types::{LocalTime, ServerId, Span, mutate};
use ordain_wire::OVERHEAD;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::data::read::{PAGE_CHARGE, Transactions};

use super::{FAILURES_FOR_SHORTEST, Machine, READ_ID};
use crate::subscription::attachment::{Health, Lead};
use crate::subscription::page_size::TO_SMALLEST;
use crate::subscription::search::Obstacle;
use crate::subscription::stream::{Invalid, Stream};

/// After a transaction, the server is asked whether it is alive after this much silence. The interval then grows.
const QUIET_MIN: Span = Span::millis(25);
/// How long, beyond a round trip, the server may take to deliver what another has delivered.
const LAG_MAX: Span = Span::millis(100);
/// After so many attempts to repair one loss, the path to this server is no good.
const REPAIRS_MAX: u8 = 8;
/// A gap of more full pages than this restarts the subscription, because READs fill it at one page a round trip.
const GAP_PAGES_MAX: u64 = 2;

impl Machine {
    /// Passes a page to the handler for the request that it answers. A page of a run that was given up is dropped.
    #[inline(always)]
    pub(super) fn route_page(&mut self, now: LocalTime, server: ServerId, page: &Transactions<'_>) {
        let is_from_current = server == self.current.server;
        let answers_read = page.id == READ_ID;
        if is_from_current && page.id == self.id {
            self.on_page(now, page);
        } else if is_from_current && answers_read {
            self.on_repair(now, page);
        } else if answers_read {
            self.on_probe_reply(now, server, page);
        }
    }

    /// Records what a page says about its server. `None` if that server lacks the next transaction for good.
    fn judge(&mut self, server: ServerId, page: &Transactions<'_>) -> Option<Health> {
        let next = self.stream.next();
        if page.gone_below && page.from.number > next && !self.may_skip {
            self.on_obstacle(server, Obstacle::Gone(page.from.number));
            return None;
        }
        let is_behind = page.end < next;
        let answers_earlier_position = page.from.number < next;
        let is_certainly_behind = is_behind && !page.stalled && !answers_earlier_position;
        self.search.record(server, is_certainly_behind.then_some(Obstacle::Behind(page.end)));
        Some(if is_behind || page.stalled || page.draining { Health::Poor } else { Health::Good })
    }

    /// Handles another server's reply to a probe, and moves there if it would serve better than the current one.
    fn on_probe_reply(&mut self, now: LocalTime, server: ServerId, page: &Transactions<'_>) {
        let Some(health) = self.judge(server, page) else { return };
        if self.search.is_avoided(server, now) {
            return;
        }
        let is_last_resort = self.current.health == Health::Down && self.search.has_failed_once();
        if (health == Health::Good && self.is_searching()) || is_last_resort {
            self.move_to(server, now);
        } else if self.server().is_some() && page.end > self.current.end && self.current.lead.is_none() {
            // The other server is ahead. The subscription moves there unless the current one catches up in time.
            let until = now.plus(LAG_MAX).plus(self.current.round_trip.timeout(0));
            self.current.lead = Some(Lead { server, end: page.end, until });
            self.current.must_ask = true;
        }
    }

    /// Handles the current server's reply to a READ. It fills a gap, unless it says that transactions are gone.
    fn on_repair(&mut self, now: LocalTime, page: &Transactions<'_>) {
        if !page.gone_below {
            self.fill(now, page);
            return;
        }
        if !self.stream.has_gap() {
            return;
        }
        // The READ may have been for a later gap. To learn whether the first missing transaction is gone, subscribe
        // again from there. `expects_gone` makes that SUBSCRIBE ask for pages that are short enough for any path.
        self.stream.rewind();
        self.resubscribe_after_loss(now);
        self.current.expects_gone = true;
    }

    fn fill(&mut self, now: LocalTime, page: &Transactions<'_>) {
        if let Err(Invalid) = self.stream.fill(page) {
            self.resubscribe_after_loss(now);
        }
        self.may_skip &= self.stream.waiting() == 0;
    }

    /// Handles a page of the current run.
    fn on_page(&mut self, now: LocalTime, page: &Transactions<'_>) {
        if page.from < self.stream.frontier() {
            // The page is late, and may still fill a gap.
            self.fill(now, page);
            return;
        }
        let cost = if page.bytes.is_empty() { 0 } else { page.bytes.len() as u64 + PAGE_CHARGE };
        let spent_before_page = || page.spent.saturating_sub(cost);
        if page.gone_below && !self.may_skip && self.has_missed_pages(spent_before_page()) {
            // The server may still have the missed transactions, before a hole in its archive. A new run shows that.
            self.stream.rewind();
            self.resubscribe_after_loss(now);
            return;
        }
        let Some(health) = self.judge(self.current.server, page) else {
            // The next transaction is gone at this server and may not be skipped. `judge` has marked the server down.
            self.restart();
            return;
        };
        if page.gone_below && self.may_skip {
            self.stream = Stream::after(self.stream.participant, page.from.number - 1);
        }
        self.window.on_page(now, page.spent, cost, self.current.more);
        self.on_answer(now, page);
        self.push_page(now, page, cost);
        let repairs = self.current.restarts.max(self.stream.tries());
        self.current.health = if repairs < REPAIRS_MAX { health } else { Health::Poor };
        if self.current.health == Health::Good {
            self.search.end();
        }
    }

    /// Adds a page to the stream and adapts the window, unless the page follows a long gap or is invalid. `cost` is the
    /// credit that the page has used.
    #[inline(always)]
    fn push_page(&mut self, now: LocalTime, page: &Transactions<'_>, cost: u64) {
        let follows_gap = page.from > self.stream.frontier();
        // The server's count of spent credit includes the pages that were lost before this one.
        let lost_bytes = if follows_gap { page.spent.saturating_sub(self.current.spent + cost) } else { 0 };
        self.window.on_lost(lost_bytes);
        // A short gap is filled by READs. For a long one, it is cheaper to have all pushed again.
        let is_long_gap = lost_bytes > GAP_PAGES_MAX * (self.payload_max as u64 + PAGE_CHARGE);
        if is_long_gap {
            self.resubscribe_after_loss(now);
            return;
        }
        let pushed = self.stream.push(page);
        if pushed.is_err() {
            self.resubscribe_after_loss(now);
            return;
        }
        self.on_taken(now, page, follows_gap);
    }

    /// Whether any of the pages is missing on which the server has spent this much credit.
    fn has_missed_pages(&self, spent: u64) -> bool {
        mutate!(NoticeMissedPages => return false);
        spent > self.current.spent || self.stream.has_gap()
    }

    fn on_answer(&mut self, now: LocalTime, page: &Transactions<'_>) {
        self.current.on_answer(now, page);
        self.silence = Span::default();
        self.is_stalled = page.stalled && page.bytes.is_empty();
        if !self.is_stalled {
            self.unserved = Span::default();
        }
    }

    /// Updates the credit, the page size and the timers after the stream has accepted a page.
    fn on_taken(&mut self, now: LocalTime, page: &Transactions<'_>, follows_gap: bool) {
        self.current.spent = page.spent;
        if self.needs_shortest_pages(page) {
            self.current.size.step_down(TO_SMALLEST, now);
        }
        self.current.restarts = 0;
        self.current.expects_gone = false;
        self.current
            .size
            .on_delivered(OVERHEAD + HEAD_LEN + Transactions::HEAD_LEN + page.bytes.len(), self.payload_max);
        if follows_gap {
            self.current.size.missed(self.payload_max, now);
        }
        if follows_gap || !page.bytes.is_empty() {
            self.quiet_timeout = QUIET_MIN;
        }
        // Only the start may be skipped. Once a transaction waits for the caller, a skip would leave a hole.
        self.may_skip &= self.stream.waiting() == 0;
    }

    /// Whether this page has come only because it is of the shortest size. Longer ones would be lost again, and leave a
    /// gap that takes as many attempts to repair.
    fn needs_shortest_pages(&self, page: &Transactions<'_>) -> bool {
        self.current.restarts >= FAILURES_FOR_SHORTEST && !page.bytes.is_empty()
    }

    fn resubscribe_after_loss(&mut self, now: LocalTime) {
        self.restart();
        self.current.size.missed(self.payload_max, now);
        self.current.must_ask = true;
        self.current.restarts = self.current.restarts.saturating_add(1);
    }
}
