//! What a subscriber knows of the server that it uses. A move to another server begins this anew.

use ordain_types::{LocalTime, ServerId, Span};
use ordain_wire::congestion::RttEstimator;
use ordain_wire::data::read::Transactions;

use super::page_size::SizeLimit;

/// The timeout until a round trip is measured.
const INITIAL_TIMEOUT: Span = Span::millis(5);
/// A longer wait for the first page comes from an outage, not from the distance.
const ROUND_TRIP_MAX: Span = Span::millis(250);
/// A server is down after so many unanswered SUBSCRIBEs: about 40 ms on a local network.
const TRIES: u32 = 5;
/// The same for a first server that was drawn at random, and has not been heard yet. Nothing speaks for that server,
/// and five tries without a measured round trip would take a sixth of a second.
const TRIES_IF_DRAWN: u32 = 2;

/// How well the current server serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// It was just chosen.
    Unknown,
    Good,
    /// It answers, but is stalled, draining or behind the subscriber.
    Poor,
    /// It is silent, or refuses.
    Down,
}

/// Another server that had delivered more than the current one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lead {
    pub(super) server: ServerId,
    pub(super) end: u64,
    /// The subscriber moves there unless the current server has caught up by then.
    pub(super) until: LocalTime,
}

/// The subscription at the current server.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) server: ServerId,
    pub(super) health: Health,
    /// It was drawn at random, and has sent neither a page nor a CHALLENGE yet.
    pub(super) is_drawn: bool,
    /// A SUBSCRIBE is to be sent at once.
    pub(super) must_ask: bool,
    /// When the last SUBSCRIBE left, how many no page has followed, and how long they were waited for.
    pub(super) asked: LocalTime,
    pub(super) tries: u32,
    pub(super) waited: Span,
    pub(super) round_trip: RttEstimator,
    /// When the last page came, and what it said.
    pub(super) heard: LocalTime,
    pub(super) end: u64,
    pub(super) more: bool,
    /// The credit used, and how far it may go.
    pub(super) spent: u64,
    pub(super) granted: u64,
    /// Restarts since the last page that was taken.
    pub(super) restarts: u8,
    /// A READ has said since then that transactions are gone, so the next page must fit any path.
    pub(super) expects_gone: bool,
    /// A sample of the round trip may have been an outage, so the next exact one replaces the estimate.
    estimate_may_include_outage: bool,
    pub(super) size: SizeLimit,
    pub(super) lead: Option<Lead>,
}

impl Attachment {
    pub(super) fn to(server: ServerId, health: Health) -> Self {
        Self {
            server,
            health,
            is_drawn: false,
            must_ask: true,
            asked: LocalTime::default(),
            tries: 0,
            waited: Span::default(),
            round_trip: RttEstimator::new(INITIAL_TIMEOUT),
            heard: LocalTime::default(),
            end: 0,
            more: false,
            spent: 0,
            granted: 0,
            restarts: 0,
            expects_gone: false,
            estimate_may_include_outage: false,
            size: SizeLimit::default(),
            lead: None,
        }
    }

    /// The first server of a subscription.
    pub(super) fn drawn(server: ServerId, health: Health) -> Self {
        Self { is_drawn: true, ..Self::to(server, health) }
    }

    /// Whether the server counts as down if the last SUBSCRIBE stays unanswered too.
    pub(super) const fn is_at_last_try(&self) -> bool {
        self.tries >= if self.is_drawn { TRIES_IF_DRAWN } else { TRIES }
    }

    /// A CHALLENGE shows that a drawn server is alive. A distant one may count as down by then, and would be asked
    /// again only with a later round of the search. So it is asked at once, but only this one time.
    pub(super) fn on_challenge(&mut self) {
        self.must_ask |= self.is_drawn && self.health == Health::Down;
        self.is_drawn = false;
    }

    /// Notes that the server has sent a page, and measures the round trip by it if possible.
    pub(super) fn on_answer(&mut self, now: LocalTime, page: &Transactions<'_>) {
        self.measure_round_trip(page);
        self.is_drawn = false;
        self.tries = 0;
        self.waited = Span::default();
        self.heard = now;
        self.end = page.end;
        self.more = page.more;
        let has_caught_up = self.lead.is_some_and(|lead| page.end >= lead.end);
        if has_caught_up {
            self.lead = None;
        }
    }

    /// Takes the time that `page` was waited for as a sample of the round trip, if the page allows that.
    #[inline(always)]
    fn measure_round_trip(&mut self, page: &Transactions<'_>) {
        // A page with bytes may have been pushed before the SUBSCRIBE arrived, so only an empty one is a reply.
        let is_reply = page.bytes.is_empty();
        if is_reply && self.tries == 1 {
            // This sample is exact, so it replaces an estimate that is in doubt.
            if self.estimate_may_include_outage {
                self.estimate_may_include_outage = false;
                self.round_trip = RttEstimator::new(INITIAL_TIMEOUT);
            }
            self.round_trip.sample(self.waited.min(ROUND_TRIP_MAX));
            return;
        }

        // The reply to a repeated SUBSCRIBE gives only an upper bound. An idle subscriber takes that, or its renewals
        // would flood a slow server. And any sample is better than none.
        let was_repeated = self.tries > 1;
        let is_idle = is_reply && !page.more;
        if (was_repeated && is_idle) || !self.round_trip.is_measured() {
            if was_repeated && self.waited >= ROUND_TRIP_MAX {
                self.estimate_may_include_outage = true;
            }
            self.round_trip.sample(self.waited.min(ROUND_TRIP_MAX));
        }
    }
}
