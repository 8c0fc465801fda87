//! A sender's order (R-TURN): the servers give a request a place only behind its predecessor, and the client makes up
//! for losses by go-back-N.
//!
//! All requests have one session, and follow the oldest, the *head*, to its server. Only the head is retried, backs off
//! and fails over. At any trouble its *followers* are held, and answers then let them go again, as in TCP's slow start.
//! The exception is a follower with long data that has overtaken an unfinished upload: it is just submitted again.
//! **R-RESUME.** A failure ends all requests behind it, and stops the client until its program resumes. The next
//! request begins a new chain of numbers.
//! **Terms.** A *held* request waits in the client, to be sent or sent again. The *window* is how many requests may be
//! sent, counted from the head. Numbers are request numbers of the session.
//! **Invariants.** The held requests are the youngest, and those without a number the youngest of these. All others are
//! at the head's server, and were first sent there in order.

use ordain_types::{Cause, LocalTime, OrderNo, Refusal, RequestNo, ServerId, Span, WINDOW, mutate};
use ordain_wire::auth::NameError;

use super::{Machine, Route};
use crate::sans_io::backoff::{LEVELS, backoff};
use crate::sans_io::credits::Credits;
use crate::sans_io::in_flight::{InFlight, Lateness, Pool, Queue};
use crate::sans_io::sender_order::SenderOrder;
use crate::sans_io::sessions::ONLY_SESSION;
use crate::sans_io::types::{Config, End, Event, RefusalDetails, SubmitError};

/// How long the head first waits if a server has yet to deliver its predecessor.
const LAG: Span = Span::micros(500);
/// How often an upload that is out of turn is submitted again, before it is held with all behind it.
const RESUBMITS_MAX: u32 = 3;
/// A session that has used half of its numbers is replaced at its next failure. Without failures the rest last for
/// ever.
const HALF_OF_NUMBERS_USED: RequestNo = RequestNo::new(RequestNo::FIRST_IN_ORDER.get() + (1 << 55));
/// The refusal that the client itself gives a request whose predecessor has no place.
const OUT_OF_TURN: RefusalDetails = RefusalDetails {
    refusal: Cause::OutOfTurn.refusal(),
    retry_after: Span::new(0),
    detail: Cause::OutOfTurn.detail(),
};

/// Whether the session has assigned a number to this request. Until then the number is 0.
#[inline(always)]
const fn has_request_number(flight: &InFlight) -> bool {
    flight.request.get() != 0
}

impl Machine {
    /// Like [`Machine::new`], for a client whose requests are ordered as they are submitted. It has as many in flight,
    /// but in one session, and it always [insists](Config::insist).
    ///
    /// # Errors
    /// As [`Machine::new`].
    pub fn in_order(config: Config) -> Result<Self, NameError> {
        let requests = config.in_flight_max.min(config.sessions * WINDOW);
        let mut machine = Self::new(Config { sessions: 1, sessions_at_once: 1, insist: true, ..config })?;
        machine.pool = Pool::new(requests, machine.config.participants_max);
        machine.sessions.widen_for_order(requests);
        machine.order = SenderOrder { is_on: true, window: u64::MAX, ..SenderOrder::default() };
        Ok(machine)
    }

    /// Whether it was created by [`Machine::in_order`].
    #[must_use]
    pub const fn keeps_order(&self) -> bool {
        self.order.is_on
    }

    /// Whether it keeps its order, and a request has failed. It then takes none ([`SubmitError::NoSession`]).
    #[must_use]
    #[inline]
    pub const fn is_stopped(&self) -> bool {
        self.order.is_stopped
    }

    /// If it keeps its order, takes no more requests until [`Machine::resume`].
    pub const fn stop(&mut self) {
        self.order.is_stopped = self.order.is_on;
    }

    /// Takes requests again. Returns whether it had stopped.
    pub const fn resume(&mut self) -> bool {
        std::mem::replace(&mut self.order.is_stopped, false)
    }

    pub(super) fn is_follower(&self, slot: u32) -> bool {
        self.order.is_on && self.age.first() != Some(slot)
    }

    /// The head, unless it is held itself.
    #[inline]
    fn head(&self) -> Option<&InFlight> {
        self.age.first().map(|slot| self.pool.get(slot)).filter(|head| head.queue != Queue::Held)
    }

    /// When there is credit for a new request, unless a datagram changes that.
    pub(super) fn opens_for_new(&self) -> LocalTime {
        if self.order.is_on
            && let Some(head) = self.head()
        {
            return self.credits[head.asked.index()].opens_at();
        }
        self.opens_at()
    }

    /// The server for the next request, which is the head's if there is one; or the time at which it will have credit.
    #[inline]
    fn next_server(&mut self, now: LocalTime) -> Result<ServerId, LocalTime> {
        let Some(head) = self.head() else {
            let preferred = self.order.server.unwrap_or(self.sessions.get(ONLY_SESSION).home);
            return self.pick(preferred, now);
        };
        let opens = self.credits[head.asked.index()].opens_at();
        if opens <= now { Ok(head.asked) } else { Err(opens) }
    }

    /// The number under which the next request may be sent now: its own, if it has one.
    /// After a failure, the first new number also begins the new chain.
    #[inline]
    fn prepare_number(&mut self, assigned: Option<RequestNo>) -> Option<RequestNo> {
        let request = match assigned {
            Some(request) => request,
            None => {
                let request = self.sessions.next_in_order(self.order.is_broken)?;
                self.order.is_broken = false;
                request
            }
        };
        let Some(head) = self.head() else { return Some(request) };
        // While the head backs off, a follower would only be refused as out of turn.
        let is_head_ahead = head.queue.is_at_server();
        let may_follow = is_head_ahead && request.get() - head.request.get() < self.order.window;
        may_follow.then_some(request)
    }

    #[inline(never)]
    pub(super) fn route_in_order(&mut self, now: LocalTime) -> Result<Route, SubmitError> {
        if self.order.is_stopped {
            return Err(SubmitError::NoSession);
        }
        // A new request must not overtake those that are held.
        let is_any_held = self.order.first_held.is_some();
        let number = if is_any_held { None } else { self.prepare_number(None) };
        match self.next_server(now) {
            Ok(server) => Ok(Route { server, number: number.map(|request| (ONLY_SESSION, request)) }),
            Err(opens) => Err(self.apply_backpressure(now, opens)),
        }
    }

    /// Lets held requests go, as far as the window and the credit allow.
    /// They move to their server's send queue, oldest first. `fill` writes them.
    pub(super) fn send_held(&mut self, now: LocalTime) {
        // The timer is set again below if credit is what stops the loop.
        self.order.due = None;
        while let Some(slot) = self.order.first_held {
            let held = self.pool.get(slot);
            if held.lateness != Lateness::None {
                return;
            }
            let own_number = has_request_number(held).then_some(held.request);
            let Some(request) = self.prepare_number(own_number) else { return };
            let server = match self.next_server(now) {
                Ok(server) => server,
                Err(credit_at) => {
                    self.order.due = Some(credit_at);
                    return;
                }
            };
            if own_number.is_none() {
                self.sessions.start_request(ONLY_SESSION, request, slot);
            }
            // This also moves `first_held` on to the next request.
            self.dequeue(slot);
            let flight = self.pool.get_mut(slot);
            // `was_held` keeps a response time from being measured. A request that was never sent can still be timed.
            let was_sent_before = flight.attempts > 0;
            flight.was_held = was_sent_before;
            // The backoff grows with `attempts`. Being held is no timeout, so all earlier attempts count as one.
            flight.attempts = flight.attempts.min(1);
            flight.request = request;
            flight.asked = server;
            flight.attempts_here = 0;
            // The new attempt sends its data from the beginning.
            flight.data_sent = 0;
            if flight.attempts == 0 {
                flight.first = server;
            }
            self.enqueue(slot, Queue::Out);
        }
    }

    /// Holds a request that was just submitted.
    pub(super) fn hold_last(&mut self, slot: u32) {
        debug_assert!(self.pool.ages.after(slot).is_none(), "the held requests are the youngest");
        self.enqueue(slot, Queue::Held);
        self.order.first_held.get_or_insert(slot);
    }

    /// Takes a request and all behind it back into the queue of those that wait to be sent. The window shrinks to the
    /// oldest open request alone.
    pub(super) fn hold_from(&mut self, first: u32) {
        let mut next = Some(first);
        // All behind a held request are held already.
        while let Some(slot) = next.filter(|slot| self.pool.get(*slot).queue != Queue::Held) {
            self.dequeue(slot);
            self.enqueue(slot, Queue::Held);
            next = self.pool.ages.after(slot);
            self.order.first_held = Some(first);
        }
        self.order.window = 1;
    }

    /// Holds the followers, because the head is about to be sent again.
    pub(super) fn hold_behind(&mut self, head: u32) {
        if self.order.is_on
            && let Some(follower) = self.pool.ages.after(head)
        {
            self.hold_from(follower);
        }
    }

    /// Notes that a request is no longer held.
    #[cold]
    pub(super) fn unhold(&mut self, slot: u32) {
        self.forget_lateness(slot);
        if self.order.first_held == Some(slot) {
            self.order.first_held = self.pool.ages.after(slot);
        }
    }

    fn waits_for(&self, slot: u32, server: ServerId) -> bool {
        let flight = self.pool.get(slot);
        matches!(flight.queue, Queue::Wait(_) | Queue::Uploading) && flight.asked == server
    }

    /// Whether a request has long data, and the server keeps that for its next attempt (R-UPLOAD).
    fn is_data_kept_by(&self, slot: u32, server: ServerId) -> bool {
        self.pool.get(slot).has_long_data() && self.auth.acknowledges_pieces(server)
    }

    /// A server lacks a request's predecessor.
    pub(super) fn on_out_of_turn(&mut self, now: LocalTime, server: ServerId, slot: u32) {
        self.pool.get_mut(slot).refused.insert(server);
        let attempts = self.pool.get(slot).attempts;
        let head = self.age.first().unwrap_or(slot);
        if !self.waits_for(slot, server) || !self.waits_for(head, server) {
            return;
        }
        if slot == head {
            // The predecessor has its place, but this server has yet to deliver it.
            let level = u8::try_from(attempts).unwrap_or(LEVELS).min(LEVELS);
            self.back_off(slot, now, backoff(LAG, level));
        } else if self.upload_count > 0 && attempts <= RESUBMITS_MAX && self.is_data_kept_by(slot, server) {
            // An earlier upload repairs its own losses, and one byte submits this request again. Holding the uploads
            // behind it would leave the link idle after every loss.
            self.dequeue(slot);
            self.pool.get_mut(slot).was_held = true;
            self.enqueue(slot, Queue::Out);
        } else if self.upload_count > 0 {
            // An earlier upload repairs its own losses. This request follows again once answers come.
            self.hold_from(slot);
        } else if attempts == 1 {
            // An earlier request was lost, so go back to the head. Only the refusal of a first attempt shows this: that
            // of a retry may be about a loss that is repaired already. A further loss then shows when a new request is
            // refused, or by a timeout.
            // The lost datagram may have been too long for the path.
            self.suspect_size(server, now);
            // Like a held request, the head is resent because of another one, so its response time is not measured.
            self.pool.get_mut(head).was_held = true;
            self.resend(head, server);
        }
    }

    /// Holds a refused request that is not the oldest, and all behind it, to send them again. It fails only if it is
    /// still refused once it is the oldest, so the caller hears of the first failure first.
    pub(super) fn on_follower_refused(&mut self, now: LocalTime, server: ServerId, slot: u32, verdict: RefusalDetails) {
        if self.waits_for(slot, server) {
            self.hold_from(slot);
            if verdict.refusal == Refusal::Overloaded {
                self.credits[server.index()].refused(now.plus(verdict.retry_after));
            }
        }
    }

    /// Takes all requests out of a session that the servers have forgotten. The head has no place, so none has.
    pub(super) fn evict_all(&mut self, head: u32) {
        // The requests wait in the client, and `send_held` gives them new numbers once the session is reopened.
        self.counters.moved += self.give_back_numbers(head);
    }

    /// Holds all requests, and frees their numbers. Returns how many had one.
    pub(super) fn give_back_numbers(&mut self, head: u32) -> u64 {
        self.hold_from(head);
        let mut count = 0;
        // Go from the oldest to the youngest. The requests without a number come last, and have none to give back.
        let mut next = Some(head);
        while let Some(slot) = next.filter(|slot| has_request_number(self.pool.get(*slot))) {
            let flight = self.pool.get_mut(slot);
            let request = std::mem::take(&mut flight.request);
            // This assigns no number. It forgets which servers were asked under the old one.
            flight.renumber();
            self.release(ONLY_SESSION, request, OrderNo::default());
            count += 1;
            next = self.pool.ages.after(slot);
        }
        count
    }

    /// Ends a request that has failed, and all later ones, since none can be ordered before its predecessor.
    ///
    /// Suppose that request 1 times out, 2 was sent, and 3 was never sent. Then 1 may have a place, and so may 2: both
    /// end unanswered. But 3 has none, so it is refused as out of turn, like every request after it.
    #[cold]
    pub(super) fn fail_from(&mut self, failed: u32, end: End<'_>, sink: &mut impl FnMut(Event<'_>)) {
        self.stop_after_failure(failed);

        let mut next = self.end_failed(failed, end, sink);
        while let Some(follower) = next.filter(|follower| self.ends_like_predecessor(*follower, end)) {
            next = self.end_failed(follower, end, sink);
        }
        while let Some(follower) = next {
            next = self.end_failed(follower, End::Refused(OUT_OF_TURN), sink);
        }

        let is_idle = self.order.first_held.is_none() && self.credits.iter().all(Credits::is_empty);
        debug_assert!(self.age.first().is_some() || is_idle, "requests that have ended hold no turn and no credit");
    }

    /// Accepts no further request until the program resumes, and prepares the numbers for that.
    fn stop_after_failure(&mut self, failed: u32) {
        self.order.is_stopped = true;
        mutate!(StopAtFailure => self.order.is_stopped = false);
        // The next request must begin a new chain of numbers, since its predecessor may have no place.
        self.order.is_broken = true;
        if self.pool.get(failed).request >= HALF_OF_NUMBERS_USED {
            // Each new chain skips numbers, so replace the session long before they run out.
            self.sessions.lost(ONLY_SESSION);
        }
    }

    /// Whether a follower ends as its predecessor has. If not, it is certain to get no place.
    fn ends_like_predecessor(&self, follower: u32, end_of_predecessor: End<'_>) -> bool {
        match end_of_predecessor {
            End::Refused(_) => false,
            // The predecessor may have a place, and so may the follower if a server may have admitted it.
            End::Unanswered => !self.pool.get(follower).is_nowhere(),
            End::InstanceChanged(_) => true,
            End::Ordered(_) => unreachable!("a request with a place has not failed"),
        }
    }

    /// Reports the end of one of the requests that fail together, and returns the next.
    fn end_failed(&mut self, slot: u32, end: End<'_>, sink: &mut impl FnMut(Event<'_>)) -> Option<u32> {
        let next = self.pool.ages.after(slot);
        let end = match end {
            End::InstanceChanged(_) => end,
            // The servers have forgotten whether it has a place. Its last refusal tells the program so.
            _ if self.pool.get(slot).lateness == Lateness::Unknown => End::Unanswered,
            _ => end,
        };
        self.finish_one(slot, end, OrderNo::default(), sink);
        next
    }
}
