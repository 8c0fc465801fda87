//! Finds out at once which requests of a sender that keeps its order are too old for the servers (R-RESUME).
//!
//! **Why.** After a long outage, many retries may have *expired*: the servers would refuse them as `window_exceeded`.
//! But only the head is ever judged, and its failure ends all behind it. The program would send the rest again for
//! each. The head's refusal proves nothing about them, since the servers may still know their places.
//! **How.** Before the client reports that failure, it sends the retries among the followers as *questions*. These ask
//! for no new place ([`Landmark::ANY_PLACE`]), and their numbers follow one that is never sent, so no server
//! admits them. All requests then end together, the expired ones as the head does.
//! **Limits**: a round of questions is repeated only if one of them was answered. Without an answer, a request ends as
//! any follower does. So questions without long data go in the smallest datagrams, which every path carries.

use ordain_types::{LocalTime, OrderNo, Refusal, ServerId, ServerSet, Span};
use ordain_wire::client::Refused;
#[cfg(doc)]
use ordain_wire::history::Landmark;

use super::Machine;
use crate::sans_io::in_flight::{Expiry, Queue};
use crate::sans_io::sender_order::Questions;
use crate::sans_io::sessions::ONLY_SESSION;
use crate::sans_io::types::{End, Event, RefusalDetails};

/// A round ends after a silence of the server's timeout at this backoff level.
const TIMEOUT_LEVEL: u8 = 2;

impl Machine {
    /// Whether a follower is worth a question. A first attempt is not, since the program's next one gets a new token.
    fn may_have_expired(&self, slot: u32) -> bool {
        let is_of_other_instance = self.pool.token(slot).is_some_and(|token| token.instance() != self.instance);
        self.pool.get(slot).has_given_token && !is_of_other_instance
    }

    /// Whether to ask about the followers before the failure of this expired request is reported.
    pub(super) fn has_followers_to_ask_about(&self, slot: u32) -> bool {
        let is_head = self.order.is_on && !self.is_follower(slot);
        let mut followers = std::iter::successors(self.pool.ages.after(slot), |slot| self.pool.ages.after(*slot));
        is_head && self.before_loss.is_none() && followers.any(|slot| self.may_have_expired(slot))
    }

    /// Numbers the questions. `server` has just refused the head as expired.
    #[cold]
    pub(super) fn begin_questions(&mut self, now: LocalTime, server: ServerId, head: u32) {
        self.give_back_numbers(head);
        let mut open = 0;
        let mut next = Some(head);
        while let Some(slot) = next {
            next = self.pool.ages.after(slot);
            if slot != head && !self.may_have_expired(slot) {
                continue;
            }
            // The head begins a chain, and is not sent. So all numbers after it are out of turn for good.
            let Some(request) = self.sessions.next_in_order(slot == head) else { break };
            self.sessions.start_request(ONLY_SESSION, request, slot);
            let flight = self.pool.get_mut(slot);
            flight.request = request;
            if slot != head {
                flight.expiry = Expiry::Asked;
                open += 1;
            }
        }
        let ends_at = now.plus(self.question_timeout(server));
        self.order.questions = Some(Questions { server, next: Some(head), open, has_progress: false, ends_at });
        self.order.due = Some(now);
    }

    fn question_timeout(&self, server: ServerId) -> Span {
        self.attempt_timeout(server, TIMEOUT_LEVEL)
    }

    /// Takes the refusal of a question as its answer.
    #[cold]
    pub(super) fn on_question_refused(&mut self, now: LocalTime, server: ServerId, slot: u32, refused: &Refused) {
        let ends_at = now.plus(self.question_timeout(server));
        let flight = self.pool.get_mut(slot);
        let Some(questions) = self.order.questions.as_mut().filter(|_| flight.expiry == Expiry::Asked) else { return };
        // Only this detail says that the archive was searched. Any other `window_exceeded` is no answer.
        if refused.reason == Refusal::WindowExceeded && refused.detail == Refused::EXPIRED {
            flight.expiry = Expiry::Expired;
            flight.last_refusal =
                Some(RefusalDetails { refusal: refused.reason, retry_after: Span::default(), detail: 0 });
        } else {
            flight.expiry = Expiry::NotExpired;
        }
        questions.open -= 1;
        questions.has_progress = true;
        questions.ends_at = ends_at;
        self.order.due = Some(now);
        self.dequeue(slot);
        self.enqueue(slot, Queue::Held);
    }

    /// Sends the questions that are due, or reports the failure if there is nothing more to learn.
    #[cold]
    pub(super) fn poll_questions(&mut self, now: LocalTime, sink: &mut impl FnMut(Event<'_>)) {
        let (Some(mut questions), Some(head)) = (self.order.questions, self.age.first()) else { return };
        let is_round_over = now >= questions.ends_at;
        if questions.open == 0 || (is_round_over && !questions.has_progress) {
            self.finish(head, End::Unanswered, OrderNo::default(), sink);
            return;
        }
        if is_round_over {
            // The other questions were lost, or were more than may wait for the server's archive.
            questions.next = Some(head);
            questions.has_progress = false;
            questions.ends_at = now.plus(self.question_timeout(questions.server));
        }
        let credit_at = self.send_questions(now, &mut questions);
        self.order.due = Some(credit_at.min(questions.ends_at));
        self.order.questions = Some(questions);
    }

    /// Queues the rest of a round, as far as the credit allows. Returns when it can go on.
    fn send_questions(&mut self, now: LocalTime, questions: &mut Questions) -> LocalTime {
        let server = questions.server;
        self.credits[server.index()].refresh(now);
        while let Some(slot) = questions.next {
            if self.pool.get(slot).expiry == Expiry::Asked {
                // A question of the last round gives its credit back first.
                self.dequeue(slot);
                let credit_at = self.credits[server.index()].opens_at();
                if credit_at > now {
                    self.enqueue(slot, Queue::Held);
                    return credit_at;
                }
                let flight = self.pool.get_mut(slot);
                // It goes as a retry, since only those always name their landmark.
                flight.attempts = 1;
                flight.attempts_here = 0;
                // The questions get no further round if the path drops them all for their size (S363).
                flight.is_urgent = true;
                flight.sent = flight.sent.min(now);
                flight.was_held = true;
                flight.data_sent = 0;
                flight.asked = server;
                self.enqueue(slot, Queue::Out);
            }
            questions.next = self.pool.ages.after(slot);
        }
        LocalTime::NEVER
    }

    /// Ends the questions, so that the failure of the head can be reported.
    pub(super) fn end_questions(&mut self) {
        self.order.questions = None;
        self.order.due = None;
        let mut next = self.age.first();
        while let Some(slot) = next {
            self.dequeue(slot);
            self.enqueue(slot, Queue::Held);
            // No server has admitted a question. `is_unsure` still tells of the attempts before it.
            let flight = self.pool.get_mut(slot);
            flight.tried = ServerSet::EMPTY;
            flight.retried = ServerSet::EMPTY;
            flight.refused = ServerSet::EMPTY;
            next = self.pool.ages.after(slot);
        }
        self.order.first_held = self.age.first();
    }
}
