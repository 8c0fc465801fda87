//! Sizes a subscription's credit with the controller of all bulk transfers (R-CONGESTION).
//!
//! A grant of credit stands for the pages that it allows. So the time from a grant to its first page is a round trip,
//! if the server had transactions waiting for it.
//! **Why delay alone shrinks nothing.** A page also waits in the socket for as long as the caller is busy.

use std::collections::VecDeque;

use ordain_types::{LocalTime, Span};
use ordain_wire::congestion::{Controller, RttEstimator};
use ordain_wire::data::read::PAGE_CHARGE;

/// The least limit on the window, in bytes of credit.
const LIMIT_MIN: u64 = 16 << 10;
/// A grant beyond so many unused ones is not timed.
const GRANTS_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
struct Grant {
    /// The credit that had been granted before it.
    after: u64,
    at: LocalTime,
}

#[derive(Debug)]
pub(super) struct Window {
    controller: Controller,
    round_trip: RttEstimator,
    /// The credit of a full page, which the controller counts as one datagram.
    page: u64,
    /// The most bytes that the socket and the caller allow.
    limit: u64,
    /// The grants of which no page has come yet, oldest first.
    unused: VecDeque<Grant>,
    /// When the credit was granted that the server is spending now.
    granted_at: LocalTime,
    /// The credit of short pages that do not add up to a full one yet.
    uncounted: u64,
}

impl Window {
    pub(super) fn new(payload_max: usize, buffer: usize) -> Self {
        let page = payload_max as u64 + PAGE_CHARGE;
        let limit = LIMIT_MIN.max(buffer as u64);
        Self {
            controller: Controller::new(limit.div_ceil(page)),
            round_trip: RttEstimator::new(Span::default()),
            page,
            limit,
            unused: VecDeque::with_capacity(GRANTS_MAX),
            granted_at: LocalTime::default(),
            uncounted: 0,
        }
    }

    /// The bytes that may be in flight, or wait for the caller.
    pub(super) fn size(&self) -> u64 {
        self.controller.window().saturating_mul(self.page).min(self.limit)
    }

    /// How much new credit is worth a datagram. The server sends all of it in one burst, which a congested path drops.
    pub(super) fn step(&self) -> u64 {
        if self.controller.is_in_slow_start() { self.size() / 2 } else { (self.size() / 8).max(self.page / 2) }
    }

    pub(super) fn lower_limit(&mut self, bytes: u64) {
        self.limit = bytes.clamp(LIMIT_MIN, self.limit);
    }

    /// Records that the credit, which had gone up to `after`, now reaches further.
    pub(super) fn on_grant(&mut self, now: LocalTime, after: u64) {
        if self.unused.len() < GRANTS_MAX {
            self.unused.push_back(Grant { after, at: now });
        }
        self.controller.on_sent(self.size().div_ceil(self.page));
    }

    /// Records a page that has used `cost`, and brought the credit that is spent to `spent`. `was_waiting` says that the
    /// server had its bytes when it sent the page before.
    #[inline]
    pub(super) fn on_page(&mut self, now: LocalTime, spent: u64, cost: u64, was_waiting: bool) {
        let mut is_first_of_grant = false;
        while let Some(grant) = self.unused.pop_front_if(|grant| cost > 0 && grant.after <= spent.saturating_sub(cost))
        {
            self.granted_at = grant.at;
            is_first_of_grant = true;
        }
        if is_first_of_grant && was_waiting {
            let took = now.since(self.granted_at);
            self.round_trip.sample(took);
            self.controller.on_round_trip(now, took);
        }
        self.uncounted += cost;
        // A full page is a little shorter than a datagram.
        if self.uncounted >= self.page - self.page / 4 {
            self.uncounted = 0;
            self.controller.on_delivered(now, self.granted_at, self.round_trip.deviation());
        }
    }

    /// Records that pages with this much credit were lost.
    pub(super) fn on_lost(&mut self, bytes: u64) {
        for _ in 0..bytes.min(self.limit).div_ceil(self.page) {
            self.controller.on_lost(self.granted_at);
        }
    }

    /// Forgets the credit of a run of pages that was given up.
    pub(super) fn forget_grants(&mut self) {
        self.unused.clear();
    }

    /// Forgets what the path carries, because the subscription has moved to another server.
    pub(super) fn forget_path(&mut self) {
        self.controller.restart();
        self.round_trip = RttEstimator::new(Span::default());
    }
}
