//! What a subscriber knows of the server that it uses. A move to another server begins this anew.

use ordain_types::{LocalTime, ServerId, Span};
use ordain_wire::data::read::Transactions;
use ordain_wire::transfer::RttEstimator;

use crate::sans_io::path_mtu::SizeLimit;

/// The timeout until a round trip is measured.
const INITIAL_TIMEOUT: Span = Span::millis(5);
/// A longer wait for the first page comes from an outage, not from the distance.
const ROUND_TRIP_MAX: Span = Span::millis(250);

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
    has_timed_outage: bool,
    pub(super) size: SizeLimit,
    pub(super) lead: Option<Lead>,
}

impl Attachment {
    pub(super) fn to(server: ServerId, health: Health) -> Self {
        Self {
            server,
            health,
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
            has_timed_outage: false,
            size: SizeLimit::default(),
            lead: None,
        }
    }

    /// Notes that the server has sent a page, and measures the round trip by it if possible.
    pub(super) fn on_answer(&mut self, now: LocalTime, page: &Transactions<'_>) {
        let was_asked_once = self.tries == 1;
        let was_asked_again = self.tries > 1;
        // A page with bytes may have been pushed before the SUBSCRIBE arrived. The answer to a repeated one only bounds
        // the round trip. It counts if the subscriber is idle, or renewals would flood a slow server.
        let is_sample = page.bytes.is_empty() && (was_asked_once || (was_asked_again && !page.more));
        // If the estimate includes the length of an outage, the first sample without a retry replaces it.
        if is_sample && was_asked_once && self.has_timed_outage {
            self.has_timed_outage = false;
            self.round_trip = RttEstimator::new(INITIAL_TIMEOUT);
        }
        if is_sample || !self.round_trip.is_measured() {
            let may_be_outage = was_asked_again && self.waited >= ROUND_TRIP_MAX;
            self.has_timed_outage |= may_be_outage;
            self.round_trip.sample(self.waited.min(ROUND_TRIP_MAX));
        }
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
}
