//! Matches answers to their requests. `reassembly` joins those that come in parts.
//!
//! **Runs.** Requests that were sent together are mostly answered together, and lie side by side in the lists. For such
//! a *run*, lists, credit, session and server health are updated once. Anything unusual ends the run.

use ordain_types::{LocalTime, OrderNo, ServerId, SessionId, Timestamp};
use ordain_wire::DropReason;
use ordain_wire::answer::AnswerView;
use ordain_wire::answer_run::AnswerRun;
use ordain_wire::client::ToClientMessages;
use ordain_wire::history::Landmark;

use super::Machine;
use crate::sans_io::in_flight::{InFlight, Lateness, Queue};
use crate::sans_io::types::{End, Event};

/// Whether this is the whole and certain answer to a request that has had only its first attempt, and no other reply.
/// One with long data is not usual, because a run does not free that.
#[inline(always)]
fn is_usual(flight: &InFlight, view: &AnswerView<'_>) -> bool {
    let is_untouched = flight.attempts == 1 && !flight.has_token && flight.assembly.is_none() && flight.early.is_none();
    let is_whole_and_certain = !view.head().provisional && view.is_whole() && view.total() == flight.participants;
    is_untouched && is_whole_and_certain && !flight.has_long_data()
}

/// Requests that lie side by side in the lists, and were answered together. All were sent to `server` at `sent`, and
/// each has reserved `answer_bytes`.
struct Run {
    first_slot: u32,
    last_slot: u32,
    len: u32,
    server: ServerId,
    sent: LocalTime,
    answer_bytes: u16,
}

/// What becomes of an answer, given that a rollback or a restore may have given its order number out twice.
enum Judgement {
    Accept,
    /// The number may be one that the program knows for another transaction.
    Doubtful,
    /// The answer contradicts a place that the program knows, which proves a rollback.
    RolledBack,
}

/// The answers that follow one in its datagram: further messages, or the rest of its own.
pub(super) trait Following<'a> {
    /// Takes the next answer of the same session, if it `is_wanted`.
    fn next_if(&mut self, is_wanted: impl FnOnce(&AnswerView<'a>) -> bool) -> Option<AnswerView<'a>>;
}

impl<'a> Following<'a> for ToClientMessages<'a> {
    #[inline(always)]
    fn next_if(&mut self, is_wanted: impl FnOnce(&AnswerView<'a>) -> bool) -> Option<AnswerView<'a>> {
        self.next_answer_if(is_wanted)
    }
}

impl<'a> Following<'a> for AnswerRun<'a> {
    #[inline(always)]
    fn next_if(&mut self, is_wanted: impl FnOnce(&AnswerView<'a>) -> bool) -> Option<AnswerView<'a>> {
        self.next_answer_if(is_wanted)
    }
}

impl Machine {
    /// Lets servers answer a run of requests with one message. Such answers have no [payload](AnswerView::payload), so
    /// this is only for a caller that reads none, and passes no view on.
    pub const fn read_answer_runs(&mut self) {
        self.auth.announce_answer_runs();
    }

    /// Handles the answers of one ANSWERS.
    #[inline]
    pub(super) fn on_answers(
        &mut self,
        now: LocalTime,
        server: ServerId,
        session: SessionId,
        mut run: AnswerRun<'_>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        while let Some(view) = run.next_answer() {
            self.on_answer(now, server, session, view, &mut run, sink);
        }
    }

    /// Handles an answer, and takes those of its run from `rest`.
    #[inline(always)]
    pub(super) fn on_answer<'a>(
        &mut self,
        now: LocalTime,
        server: ServerId,
        session: SessionId,
        view: AnswerView<'a>,
        rest: &mut impl Following<'a>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let head = view.head();
        if head.instance != self.instance {
            self.counters.late += 1;
            return;
        }
        let Some(session_index) = self.sessions.find_again(session) else {
            self.counters.late += 1;
            return;
        };
        let Some(slot) = self.sessions.flight(session_index, head.request) else {
            self.counters.late += 1;
            if !head.provisional {
                let earlier_order = self.sessions.on_late_answer(session_index, head.request, head.order);
                // Two certain places for one request show that the cluster is broken.
                if earlier_order.is_some_and(|earlier_order| earlier_order != head.order) {
                    self.counters.duplicates += 1;
                }
            }
            return;
        };
        let flight = self.pool.get(slot);
        // The fast path is for a request that waits at this server, at the first level of backoff.
        if flight.queue == Queue::Wait(0) && flight.asked == server && is_usual(flight, &view) {
            self.on_run(now, slot, view, rest, sink);
        } else {
            self.on_unusual(now, server, slot, &view, sink);
        }
    }

    /// Ends the request in `first_slot` with its answer, and those behind it whose answers come next in `rest`.
    #[inline(never)]
    fn on_run<'a>(
        &mut self,
        now: LocalTime,
        first_slot: u32,
        mut view: AnswerView<'a>,
        rest: &mut impl Following<'a>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let InFlight { session, sent, asked: server, answer_bytes, .. } = *self.pool.get(first_slot);
        let mut run = Run { first_slot, last_slot: first_slot, len: 1, server, sent, answer_bytes };
        // Each round extends the run by one request, and reports the one before. `view` stays the answer to the last
        // request, which is reported only after `record_run` has read its slot.
        loop {
            let head = view.head();
            // Only a prefetch, for a later round or run.
            self.pool.warm(self.sessions.slot_ahead(session, head.request));
            self.sessions.free_number(session, head.request, head.order);
            let Some((next_slot, flight)) = self.pool.next_in_run(run.last_slot) else { break };
            // `record_run` is called once, so all of a run must share these.
            let is_alike = flight.session == session && flight.sent == sent && flight.answer_bytes == answer_bytes;
            let continues_run = |next: &AnswerView<'a>| {
                let is_for_flight = next.head().request == flight.request && next.head().instance == self.instance;
                // Numbers must rise, because only the last answer is recorded as the latest.
                is_alike && is_for_flight && next.head().order > head.order && is_usual(flight, next)
            };
            let Some(next) = rest.next_if(continues_run) else { break };
            sink(Event::Done(self.completion(run.last_slot, End::Ordered(view))));
            self.pool.release(run.last_slot);
            run.last_slot = next_slot;
            view = next;
            run.len += 1;
        }
        self.record_run(now, &run, &view);
        sink(Event::Done(self.completion(run.last_slot, End::Ordered(view))));
        self.pool.release(run.last_slot);
        self.sessions.finish_run(session, run.len);
        self.renew_if_lost(session);
    }

    /// Updates the latest order number, and the server's health and credit, and takes the run off the lists.
    #[inline(always)]
    fn record_run(&mut self, now: LocalTime, run: &Run, last_answer: &AnswerView<'_>) {
        let Run { first_slot, last_slot, len, server, sent, answer_bytes } = *run;
        let head = last_answer.head();
        let server_index = server.index();
        self.latest.on_order(now, sent, head.order);
        self.latest.on_answer(Landmark::of(head.order, head.ts, self.pool.get(last_slot).tx));
        self.health[server_index].measure(now, now.since(sent));
        self.count_answers(server, last_slot, len);
        self.credits[server_index].leave_run(len, len as usize * usize::from(answer_bytes));
        // All were first attempts, so they have waited at backoff level 0.
        self.pool.queues.remove_run(&mut self.wait[server_index][0], first_slot, last_slot);
        self.pool.ages.remove_run(&mut self.age, first_slot, last_slot);
    }

    #[inline(always)]
    fn count_answers(&mut self, server: ServerId, last: u32, count: u32) {
        self.order.on_answers(server, count);
        let flight = self.pool.get(last);
        if flight.attempts == 1 && flight.asked == server {
            // `resent` is the time of the latest attempt, which here is the only one.
            self.health[server.index()].note_answer(flight.resent);
        }
        self.budget.answered(count);
        self.credits[server.index()].answered(count);
    }

    /// Handles an answer that cannot begin a run, such as one to a retry, a provisional one, or a part.
    #[inline(never)]
    pub(super) fn on_unusual(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        view: &AnswerView<'_>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let head = view.head();
        let InFlight { participants, sent, early, tx, has_token, was_held, lateness, .. } = *self.pool.get(slot);
        if view.total() != participants {
            return self.drop(DropReason::Malformed);
        }
        if !head.provisional {
            // A request with a retry token of its own may be from before a rollback or a restore.
            if has_token {
                match self.judge_answer(slot, head.order, head.ts) {
                    Judgement::Accept => self.note_answer_with_token(now, head.order),
                    // The request stays in flight, and the servers will refuse its retry unless its place is safe.
                    Judgement::Doubtful => return self.ask_again_with_landmark(now, server, slot),
                    // The request ends without a place. Its last refusal tells the program of the rollback.
                    Judgement::RolledBack => return self.finish(slot, End::Unanswered, OrderNo::default(), sink),
                }
            }
            self.latest.on_order(now, sent, head.order);
            self.latest.on_answer(Landmark::of(head.order, head.ts, tx));
        }
        self.budget.on_reply(slot);
        // Only the first answer to a request counts towards response time, credit and retry budget.
        let was_provisional = early.is_some();
        // The reply to a lookup says nothing about any of those.
        if !was_provisional && lateness == Lateness::None {
            // A request that was sent again because of another one says nothing about the response time.
            if !was_held {
                self.measure(now, server, slot);
            }
            self.count_answers(server, slot, 1);
            // That has counted the first piece.
            self.budget.answered(self.pool.get(slot).pieces() - 1);
        }
        // A second provisional answer is not reported, so its parts need not be joined.
        if view.is_whole() || (head.provisional && was_provisional) {
            return self.on_whole_answer(now, server, slot, view, sink);
        }
        self.on_part(now, server, slot, &{ *view }, sink);
    }

    /// Repeats a request at once if its answer needs a check of a later landmark. A timeout would be another silence,
    /// and put the next answer in doubt too (S365).
    #[cold]
    fn ask_again_with_landmark(&mut self, now: LocalTime, server: ServerId, slot: u32) {
        let flight = self.pool.get_mut(slot);
        if !flight.has_new_landmark || !matches!(flight.queue, Queue::Wait(_)) {
            return;
        }
        flight.was_held = true;
        // The retry waits for the probe's reply, which settles the doubt. So a late copy of this answer does no harm.
        self.start_probe(now);
        if self.is_follower(slot) { self.hold_from(slot) } else { self.resend(slot, server) }
    }

    /// Checks the answer to a request with a retry token against the places that the client knows. The checks also
    /// record what they find: a rollback, the token for the request's retry, or the refusal with which it ends.
    #[inline(always)]
    fn judge_answer(&mut self, slot: u32, order: OrderNo, ts: Timestamp) -> Judgement {
        let is_number_safe = self.takes_answer(slot, order, ts);
        if !is_number_safe {
            return Judgement::Doubtful;
        }
        let timestamp_proves_rollback = self.refuses_answer(slot, order, ts);
        if timestamp_proves_rollback { Judgement::RolledBack } else { Judgement::Accept }
    }

    /// Handles a part of an answer that is too long for one message.
    #[inline(never)]
    fn on_part(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        view: &AnswerView<'_>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        // The whole answer borrows the reassembler while the rest of the machine changes.
        let mut answers = std::mem::take(&mut self.answers);
        let mut held = self.pool.get(slot).assembly;
        if answers.add(&mut held, server, view).is_err() {
            self.counters.duplicates += 1;
        }
        self.pool.get_mut(slot).assembly = held;
        if let Some(assembly) = held
            && let Some(whole) = answers.whole(assembly)
        {
            self.pool.get_mut(slot).assembly = None;
            self.on_whole_answer(now, server, slot, &whole, sink);
            answers.release(assembly);
        }
        self.answers = answers;
    }

    #[inline(always)]
    fn on_whole_answer(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        view: &AnswerView<'_>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        if view.head().provisional {
            // This rare path borrows a copy, so that the compiler may keep the view itself in registers.
            self.on_provisional(now, server, slot, &{ *view }, sink);
        } else {
            // A lookup may find another sender's place of the same id, with which a late answer need not agree.
            let is_sought = self.pool.get(slot).lateness == Lateness::Sought;
            let own_order = if is_sought { OrderNo::default() } else { view.head().order };
            self.finish(slot, End::Ordered(*view), own_order, sink);
        }
    }
}
