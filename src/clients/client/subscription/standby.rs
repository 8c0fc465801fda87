//! Keeps a subscription behind a standby: no transaction is handed out above the standby's cursor (R-BEHIND).
//!
//! **How.** While a transaction is withheld, the subscription asks a server where the cursor stands. The *question* is
//! an acknowledgement of 0, which changes nothing and adds nothing to the order.
//! **Why any server's word is enough.** A server that lags shows an earlier position or none, which only delays.
//! **Why the latest reply counts, and not the highest.** A cursor can be removed or dropped, and added further back.
//! **Limits**: one question in [`ASK_PAUSE_MIN`], and [`ARRIVALS_MAX`] times of arrival.
//! **Not here**: that the cursor never passes what a restore would reach. Its follower sees to that.

use std::collections::VecDeque;

use ordain_types::{LocalTime, OrderNo, ParticipantSeq, ServerId, ServerSet, Span, majority_of, mutate};
use ordain_wire::command::{Change, Declined};
use ordain_wire::congestion::RttEstimator;
use ordain_wire::data::backlog::{Action, Backlog, BacklogsView};
use ordain_wire::data::cursor::CursorId;

use super::error::SubscriptionError;
use super::outgoing::{Message, Outgoing};

/// The pause between questions while a transaction is withheld. It grows with the time that it has been held.
const ASK_PAUSE_MIN: Span = Span::millis(5);
const ASK_PAUSE_MAX: Span = Span::millis(250);
/// The pause while none is. These questions find a cursor that has gone, or has moved back.
const ASK_PAUSE_IDLE: Span = Span::secs(1);
/// Transactions that arrive within this time count as having arrived with the first of them.
const ARRIVAL_STEP: Span = Span::millis(100);
const ARRIVALS_MAX: usize = 32;

/// What the servers have said of the cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Unknown,
    Missing,
    At(OrderNo),
}

/// When the transactions up to an order number have arrived.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    through: OrderNo,
    at: LocalTime,
}

#[derive(Debug)]
pub(super) struct Standby {
    cursor: CursorId,
    standing: Standing,
    /// Of the transactions that are withheld, oldest first.
    arrivals: VecDeque<Arrival>,
    /// How long the oldest of those had been held when the servers last said so. A caller's absence does not add to it.
    confirmed_hold: Span,
    servers: ServerSet,
    /// The server to ask, and those that have refused to show the cursor.
    server: ServerId,
    refusers: ServerSet,
    /// The ids of the last question, and of the last one whose reply no longer counts. No question has the id 0.
    asked_id: u32,
    settled_id: u32,
    asked_at: LocalTime,
    /// The questions since the last that was answered in time.
    tries: u32,
}

impl Standby {
    pub(super) fn new(cursor: CursorId, servers: ServerSet, server: ServerId) -> Self {
        Self {
            cursor,
            standing: Standing::Unknown,
            arrivals: VecDeque::with_capacity(ARRIVALS_MAX),
            confirmed_hold: Span::default(),
            servers,
            server,
            refusers: ServerSet::EMPTY,
            asked_id: 0,
            settled_id: 0,
            asked_at: LocalTime::default(),
            tries: 0,
        }
    }

    /// The last order number that may be handed out.
    pub(super) fn limit(&self) -> OrderNo {
        mutate!(StayBehindStandby => return OrderNo::new(u64::MAX));
        match self.standing {
            Standing::At(position) => position,
            Standing::Unknown | Standing::Missing => OrderNo::default(),
        }
    }

    pub(super) const fn has_position(&self) -> bool {
        matches!(self.standing, Standing::At(_))
    }

    /// Forgets the position and the replies in flight, because `server` may have another history. After a restore or a
    /// rollback, the same numbers stand for transactions that the standby does not have.
    pub(super) fn begin_again(&mut self, server: ServerId) {
        mutate!(ForgetStandbyOfParent => return);
        self.standing = Standing::Unknown;
        self.settled_id = self.asked_id;
        self.server = server;
    }

    /// Notes the newest transaction that waits for the caller, or that none does.
    pub(super) fn note_waiting(&mut self, newest: Option<OrderNo>, now: LocalTime) {
        let Some(through) = newest.filter(|newest| *newest > self.limit()) else {
            self.arrivals.clear();
            self.confirmed_hold = Span::default();
            return;
        };
        let is_full = self.arrivals.len() == ARRIVALS_MAX;
        match self.arrivals.back_mut() {
            Some(last) if last.through >= through => {}
            Some(last) if is_full || now.since(last.at) < ARRIVAL_STEP => last.through = through,
            _ => self.arrivals.push_back(Arrival { through, at: now }),
        }
    }

    /// How long the oldest transaction that is withheld has been here at that time.
    pub(super) fn hold_at(&self, time: LocalTime) -> Span {
        self.arrivals.front().map_or(Span::default(), |oldest| time.since(oldest.at))
    }

    pub(super) const fn confirmed_hold(&self) -> Span {
        self.confirmed_hold
    }

    /// Why transactions are withheld, if the servers have said that they are.
    pub(super) fn why_held(&self) -> Option<SubscriptionError> {
        let position = match self.standing {
            Standing::Unknown => return None,
            Standing::Missing => None,
            Standing::At(position) => Some(position),
        };
        let error = SubscriptionError::Withheld { standby: self.cursor, position, waited: self.confirmed_hold };
        if self.arrivals.is_empty() { None } else { Some(error) }
    }

    /// Whether a majority has refused to show the cursor. One server may merely have other rights.
    pub(super) fn is_forbidden(&self) -> bool {
        self.refusers.len() >= majority_of(self.servers.len())
    }

    /// Returns the refusal, and forgets it, so that the next takes another round of questions.
    pub(super) const fn report_refusal(&mut self) -> SubscriptionError {
        self.refusers = ServerSet::EMPTY;
        SubscriptionError::StandbyForbidden(self.cursor)
    }

    /// When the next question is due.
    pub(super) fn due(&self, round_trip: &RttEstimator) -> LocalTime {
        let pause = if self.arrivals.is_empty() {
            ASK_PAUSE_IDLE
        } else {
            Span::new(self.hold_at(self.asked_at).get() / 8).clamp(ASK_PAUSE_MIN, ASK_PAUSE_MAX)
        };
        let timeout = self.tries.checked_sub(1).map_or(Span::default(), |repeats| round_trip.timeout(repeats));
        self.asked_at.plus(pause.max(timeout))
    }

    /// Builds the next question, and notes it as sent.
    pub(super) fn ask(&mut self, now: LocalTime) -> Outgoing {
        // A single loss is no reason to leave a server.
        if self.tries > 1 {
            self.turn_to_next_server();
        }
        self.tries = self.tries.saturating_add(1);
        self.asked_at = now;
        self.asked_id = self.asked_id.wrapping_add(1).max(1);
        let action = Action::Change(Change::Ack { seq: ParticipantSeq::default() });
        Message::Question(Backlog::about(self.asked_id, self.cursor, action)).to(self.server)
    }

    fn turn_to_next_server(&mut self) {
        let next = self.servers.into_iter().min_by_key(|server| (*server <= self.server, *server));
        self.server = next.unwrap_or(self.server);
    }

    /// Handles the reply to a question, unless a later one has overtaken it.
    pub(super) fn on_reply(&mut self, server: ServerId, reply: &BacklogsView<'_>) {
        let questions_since = self.asked_id.wrapping_sub(reply.head.id);
        if questions_since >= self.asked_id.wrapping_sub(self.settled_id) {
            return;
        }
        self.settled_id = reply.head.id;
        let is_in_time = questions_since == 0;
        if is_in_time {
            self.tries = 0;
        }
        if reply.head.declined == Some(Declined::Forbidden) {
            self.refusers.insert(server);
            self.turn_to_next_server();
            return;
        }
        self.refusers = ServerSet::EMPTY;
        let shown = reply.states().find(|state| state.cursor == self.cursor);
        let standing = shown.map_or(Standing::Missing, |state| Standing::At(OrderNo::new(state.acked.get())));
        mutate!(FollowStandbyBack if shown.is_none_or(|it| it.acked.get() < self.limit().get()) => return);
        self.standing = standing;

        let limit = self.limit();
        self.arrivals.retain(|arrival| arrival.through > limit);
        self.confirmed_hold = self.hold_at(self.asked_at);
    }
}
