//! Admission: decides whether a client's request is stamped, answered at once, or refused.
//!
//! **Why flow control comes last.** A request that is already answered or in flight needs no new entry, so a client
//! that retries under load still gets its answer. Only requests that need stamping count against the window
//! ([`ordain_flow`]). A large answer that is repeated counts towards its principal's share. It may be withheld, but is
//! never refused, because a refusal says that the request has no place.
//! **Invariants**: nothing refused here was stamped here; every stamped request is in the in-flight table.
//! **Limits**: the window, and never more than [`Settings::inflight`](crate::interface::settings::Settings) requests in flight.
//!
//! **Budget**: 80 instructions an entry to admit it, with flow control (`bench/budget.rs`).
use ordain_types::{Cause, DATA_MAX, Instance, OrderNo, Principal, Refusal, RequestNo, SessionId, Span, TxId};
use ordain_wire::Features;
use ordain_wire::command::Declined;
use ordain_wire::frame::Tail;
use ordain_wire::history::{Fit, Landmark};

use super::answer::{Answer, Standing};
use super::digests::Digests;
use super::in_flight::{AnswerState, RequestKey, Waiting};
use super::submission::Submission;
use crate::interface::io::{Now, Outbox, Refused, Request};
use crate::ledger::{Participants, Why};
use crate::mutations::RemovedRule;
use crate::replica::Replica;

/// The retry delays given to a client when there is no room for a frame, and when this server cannot order at all.
pub(crate) const NO_ROOM: Span = Span::millis(5);
const UNAVAILABLE: Span = Span::millis(50);
/// The request number of an entry that ends a session.
const END: RequestNo = RequestNo::new(u64::MAX);

impl<W: Copy> Replica<W> {
    /// Creates a session id. Its creation time is the server's cluster time, never the client's clock.
    #[must_use]
    pub fn open_session(&mut self, now: Now) -> Option<SessionId> {
        if !self.is_staying() {
            return None;
        }
        // This clock may lag behind the ledger's time. Use the later one, or the new session could already be expired.
        let created = self.capped_clock(now).max(self.ledger.time());
        Some(SessionId { created, nonce: self.rng.u64(..) })
    }

    /// Whether it refuses every request as `not_member`, without a look at its earlier copies.
    #[inline(always)]
    #[must_use]
    pub fn turns_requests_away(&self) -> bool {
        !self.is_staying() || self.is_catching_up() || self.steps_aside()
    }

    /// Handles a client's request. Answers at once if the ledger has the answer, attaches a retry to the request in
    /// flight, and otherwise stamps the request (R-STAMP) into this turn's frame.
    ///
    /// R-RUN: if it is stamped, as much of `tail` goes with it as would be stamped one by one, and fits its frame.
    /// Returns how many those are; the caller passes the rest as another run. The tail's requests must be valid,
    /// [cost](ordain_flow::Cost) as much as the head, and have data only if that has.
    ///
    /// # Panics
    /// If a stamped request does not fit into the in-flight table. That is a bug that endangers the order.
    #[inline(always)]
    pub fn submit(
        &mut self,
        now: Now,
        head: &Submission<'_>,
        tail: Tail<'_>,
        waiter: W,
        out: &mut impl Outbox<W>,
    ) -> usize {
        let before = self.in_flight.len();
        self.submit_one(now, head, waiter, out);
        if tail.is_empty() || self.in_flight.len() == before || self.streams.room_for_tail() == 0 {
            0
        } else {
            self.admit_tail(head.request.key(), tail, head.digests.after(1))
        }
    }

    fn submit_one(&mut self, now: Now, new: &Submission<'_>, waiter: W, out: &mut impl Outbox<W>) {
        let (request, key) = (&new.request, new.request.key());
        if self.turns_requests_away() {
            self.turn_away(key, waiter, out);
        } else if request.instance != Instance::NONE && request.instance != self.instance() {
            self.refuse(key, waiter, Refusal::WrongInstance, None, out);
        } else if !self.answer_known(now, new, waiter, out)
            && (new.data.is_empty() || self.admits_data(now, key, new.data, waiter, out))
        {
            let since = new.since.filter(|_| !self.settings.omits(RemovedRule::IgnoreFirstAttempt));
            // While an older build takes part, delivery cannot refuse a late retry. This server still can.
            let is_late =
                |since: OrderNo| since.next() < self.ledger.ids_from() && self.ledger.by_tx(request.tx).is_none();
            if !self.ledger.checks_retries() {
                core::hint::cold_path();
                if self.settings.supports(Features::ONCE) && since.is_some_and(is_late) {
                    return self.refuse(key, waiter, Refusal::WindowExceeded, Some(Span::default()), out);
                }
            }
            self.admit(now, new, since.unwrap_or(self.ledger.last_order()), waiter, out);
        }
    }

    #[inline(never)]
    fn admit_tail(&mut self, head: RequestKey, mut tail: Tail<'_>, digests: Digests<'_>) -> usize {
        let Some(share) = self.in_flight.newest().filter(|it| it.key == head).map(|it| it.share) else { return 0 };
        if !self.ledger.checks_retries() || !self.ledger.is_new(head.principal, head.session, head.request) {
            return 0;
        }
        tail.limit_bytes(self.streams.room_for_tail());
        let fitting = self.in_flight.room_after(head, tail.most());
        let count = self.flow.admit_more(share, fitting);
        tail.limit(count);
        self.in_flight.push_tail(tail.clone(), digests);
        self.hlc.raise(self.streams.write_tail(tail));
        self.counters.stamped += count as u64;
        self.counters.stamped_in_tails += count as u64;
        self.counters.runs_over_credit += u64::from(count < fitting);
        count
    }

    /// R-LANDMARK: whether a request may go on to [`Self::submit`]. If not, it was refused, or its retry will tell.
    #[inline(never)]
    pub fn check_landmark(
        &mut self,
        now: Now,
        Submission { request, since, .. }: &Submission<'_>,
        landmark: Landmark,
        waiter: W,
        out: &mut impl Outbox<W>,
    ) -> bool {
        if !self.is_staying() || self.is_catching_up() || request.instance != self.instance() {
            return true;
        }
        let why = if landmark == Landmark::only_through(landmark.order) {
            if self.ledger.has_place_through(request.tx, landmark.order) {
                return true;
            }
            // A forgotten id may have a place before the cut, which no reconciliation takes back.
            let is_unsure = since.is_some_and(|since| self.ledger.has_forgotten_between(since, landmark.order));
            if is_unsure { Refusal::WindowExceeded.into() } else { Why::BeyondCut }
        } else {
            let fit = self.ledger.fit(landmark);
            let is_unsure = self.note_fit(now, landmark, fit);
            if fit != Fit::Lost {
                return !is_unsure;
            }
            Why::RolledBack
        };
        self.refuse(request.key(), waiter, why, Some(Span::default()), out);
        false
    }

    /// Refuses a request that names a participant which its principal may not name. Returns false if it is in flight
    /// or in its session's memory, or the ledger is behind: [`Self::submit`] then replies, and stamps nothing.
    #[cold]
    pub fn forbid(&mut self, new: &Submission<'_>, waiter: W, out: &mut impl Outbox<W>) -> bool {
        let (key, Submission { request: Request { tx, participants, .. }, since, data, .. }) =
            (new.request.key(), *new);
        if self.known(new).is_some() || self.in_flight.position(&key).is_some() || !self.is_up_to_date() {
            return false;
        }
        // Its sender must not conclude that it has no place. But it may not own the id, so it is not told the place.
        let is_late = since.is_some_and(|since| since.next() < self.ledger.ids_from());
        let why = if is_late || self.ledger.may_have(tx, participants, data) {
            Why::Plain(Refusal::WindowExceeded)
        } else if self.streams.may_hold_unawaited() && !self.settings.omits(RemovedRule::ForbidAdmitted) {
            // R-RIGHTS: it may have been admitted under other rules, before a restart or a snapshot (S150, S246).
            Why::Plain(Refusal::NotMember)
        } else {
            Why::Cause(Cause::Forbidden)
        };
        // Another server may have other rules, and may have admitted an earlier attempt.
        let is_final = why == Cause::Forbidden.into() && self.quorum.peers().is_empty();
        self.refuse(key, waiter, why, (!is_final).then(Span::default), out);
        true
    }

    /// R-DATA: refuses a request with data, unless all members can follow it and the agreed limits go before it.
    #[inline(never)]
    fn admits_data(&mut self, now: Now, key: RequestKey, data: &[u8], waiter: W, out: &mut impl Outbox<W>) -> bool {
        let (why, retry_after) = if data.len() > DATA_MAX {
            (Cause::DataTooLong.into(), Span::default())
        } else if self.ledger.data_limits().is_some() || self.in_flight.position(&key).is_some() {
            return true;
        } else if !self.has_quorum(now) {
            (Why::Plain(Refusal::NoQuorum), UNAVAILABLE)
        } else if self.supports_data(now) == Err(Declined::Unsupported) {
            (Cause::DataUnsupported.into(), Span::default())
        } else if self.supports_data(now).is_ok() && self.begin_data(now) {
            return true;
        } else {
            (Why::Plain(Refusal::Overloaded), NO_ROOM)
        };
        self.refuse(key, waiter, why, Some(retry_after), out);
        false
    }

    /// R-TURN: refuses a request unless its predecessor is in flight here or has a place. The ledger would too, but this
    /// tells of a loss at once, and spares all servers the entries behind it.
    #[inline(never)]
    fn admits_in_order(&mut self, now: Now, key: RequestKey, waiter: W, out: &mut impl Outbox<W>) -> bool {
        let is_next = key.request.predecessor().is_none_or(|request| {
            self.in_flight.position(&RequestKey { request, ..key }).is_some()
                || self.ledger.has_place(key.principal, key.session, request)
        });
        let cause = match self.require(now, Features::IN_ORDER) {
            Ok(()) if is_next => return true,
            Err(Declined::Unsupported) => Cause::InOrderUnsupported,
            _ => Cause::OutOfTurn,
        };
        self.refuse(key, waiter, cause, Some(Span::default()), out);
        false
    }

    /// The outcome that its session remembers for a request.
    #[inline(always)]
    pub(crate) fn known(&self, Submission { request, data, .. }: &Submission<'_>) -> Option<Result<OrderNo, Why>> {
        self.ledger.known(request.principal, request.session, request.request, request.tx, request.participants, data)
    }

    /// Answers or refuses a request whose outcome the ledger already knows. Returns false if it does not know it.
    fn answer_known(&mut self, now: Now, new: &Submission<'_>, waiter: W, out: &mut impl Outbox<W>) -> bool {
        let (request, key) = (&new.request, new.request.key());
        match self.known(new) {
            Some(Ok(_)) if !self.flow.may_repeat(now.local, key.principal, new.cost()) => {
                self.counters.repeats_withheld += 1;
                true
            }
            Some(Ok(order)) => {
                let (depth, instance, standing) = (request.depth, self.instance(), Standing::Certain);
                let (ledger, grant) = (&self.ledger, self.flow.grant_of(key.principal));
                out.answer(waiter, &Answer { key, order, depth, instance, standing, grant, ledger, overlay: None });
                self.counters.answered += 1;
                true
            }
            Some(Err(why)) => {
                // A request that has left the window or retention may have been numbered, so that refusal is not final.
                self.refuse(key, waiter, why, (why.refusal() == Refusal::WindowExceeded).then(Span::default), out);
                true
            }
            None => false,
        }
    }

    /// Joins a request to its earlier copy if that is in flight. Otherwise stamps it, if there is a quorum and room.
    fn admit(&mut self, now: Now, new: &Submission<'_>, since: OrderNo, waiter: W, out: &mut impl Outbox<W>) {
        let (request, key, body) = (&new.request, new.request.key(), new.digest());
        let has_quorum = self.has_quorum(now) && !self.is_left_behind(now.local);
        if let Some(waiting) = self.in_flight.find(&key) {
            if waiting.tx == request.tx && waiting.body == body {
                waiting.waiter = Some(waiter);
                if core::mem::replace(&mut waiting.depth, request.depth) != request.depth {
                    self.flow.recharge(&mut waiting.share, new.cost());
                }
                waiting.told = AnswerState::Certainty;
                self.counters.retries_joined += 1;
                if !has_quorum {
                    // The request stays in flight and is answered if a majority returns. Tell the client why it waits.
                    self.refuse(key, waiter, Refusal::NoQuorum, Some(UNAVAILABLE), out);
                }
            } else {
                self.refuse(key, waiter, Refusal::RequestDiffers, None, out);
            }
            return;
        }
        if !has_quorum {
            // Repeating an answer (above) needs no quorum, but ordering a new request does.
            self.refuse(key, waiter, Refusal::NoQuorum, Some(UNAVAILABLE), out);
            return;
        }
        if key.request.is_in_order() && !self.admits_in_order(now, key, waiter, out) {
            return;
        }
        if self.streams.has_backlog() || self.in_flight.is_full() || self.commands.waits_for_archives {
            // Older requests have priority and are still waiting for room.
            self.refuse(key, waiter, Refusal::Overloaded, Some(NO_ROOM), out);
            return;
        }
        let share = match self.flow.admit_costing(now.local, key.principal, new.cost()) {
            Ok(share) => share,
            Err(retry_after) => return self.refuse(key, waiter, Refusal::Overloaded, Some(retry_after), out),
        };
        let told = if request.is_retry { AnswerState::Certainty } else { AnswerState::Nothing };
        let waiting = Waiting { key, tx: request.tx, body, depth: request.depth, told, waiter: Some(waiter), share };
        if !self.put_in_flight(now, request, since, new.data, waiting) {
            self.flow.shrink_to_in_flight();
            self.refuse(key, waiter, Refusal::Overloaded, Some(NO_ROOM), out);
        }
    }

    /// Who waits for the answer to this request, if it is in flight here.
    pub fn waiter(&mut self, key: &RequestKey) -> Option<W> {
        self.in_flight.find(key)?.waiter
    }

    /// Stamps a request and records its waiter. Returns false if there is no room for its frame.
    #[inline(always)]
    fn put_in_flight(
        &mut self,
        now: Now,
        request: &Request<'_>,
        since: OrderNo,
        data: &[u8],
        waiting: Waiting<W>,
    ) -> bool {
        if !self.stamp(now, request, since, data) {
            self.flow.leave(waiting.share);
            return false;
        }
        let pushed = self.in_flight.push_since(waiting, since);
        assert!(pushed, "a stamped request must fit into the in-flight table");
        true
    }

    /// Stamps a request in flight again. It names the same number as before, because it is as old as before.
    pub(crate) fn restamp(&mut self, now: Now, request: &Request<'_>, data: &[u8]) -> bool {
        let as_new = self.settings.omits(RemovedRule::RestampAsNew);
        let since = if as_new { self.last_given() } else { self.in_flight.since(&request.key()).unwrap_or_default() };
        self.stamp(now, request, since, if self.settings.omits(RemovedRule::RestampWithoutData) { &[] } else { data })
    }

    /// Ends a client's session by putting an entry into the order, if all members support that. If they do not, or
    /// there is no room now, the session expires once it has been unused for long enough.
    pub fn end_session(&mut self, now: Now, principal: Principal, session: SessionId) {
        if self.all_support(Features::SESSION_END, now) && self.ledger.has_session(principal, session) {
            self.append_session_end(now, principal, session);
        }
    }

    pub(crate) fn append_session_end(&mut self, now: Now, principal: Principal, session: SessionId) {
        self.append_control_entry(now, RequestKey { principal, session, request: END }, TxId::default());
    }

    /// Stamps a control entry, which gets no number and has no waiter. Returns false if there is no quorum or no room.
    pub(crate) fn append_control_entry(&mut self, now: Now, key: RequestKey, tx: TxId) -> bool {
        self.append_control_data(now, key, tx, &[])
    }

    /// The same for a command, which may have data.
    pub(crate) fn append_control_data(&mut self, now: Now, key: RequestKey, tx: TxId, data: &[u8]) -> bool {
        let has_room = !self.streams.has_backlog() && !self.in_flight.is_full();
        let is_ready = self.is_staying() && !self.steps_aside() && has_room && self.has_quorum(now);
        if !is_ready || self.in_flight.position(&key).is_some() {
            return false;
        }
        let RequestKey { principal, session, request } = key;
        let (participants, instance) = (Participants::default(), Instance::NONE);
        let request = &Request { principal, session, request, tx, participants, depth: 0, instance, is_retry: false };
        let share = self.flow.enter_always(now.local, principal);
        let waiting = Waiting { key, tx, body: 0, depth: 0, told: AnswerState::Certainty, waiter: None, share };
        self.put_in_flight(now, request, self.ledger.last_order(), data, waiting)
    }

    /// Refuses a request with `not_member`.
    pub fn turn_away(&mut self, key: RequestKey, waiter: W, out: &mut impl Outbox<W>) {
        self.refuse(key, waiter, Refusal::NotMember, Some(UNAVAILABLE), out);
    }

    /// Without `retry_after`, the refusal is final.
    pub(crate) fn refuse(
        &mut self,
        key: RequestKey,
        waiter: W,
        why: impl Into<Why>,
        retry_after: Option<Span>,
        out: &mut impl Outbox<W>,
    ) {
        // R-LATE: that entry may yet give it a place, so the request is as good as in flight.
        if self.commands.has_placed && self.is_being_placed(key) {
            return;
        }
        let why = why.into();
        self.counters.count_refusal(why);
        out.refuse(waiter, &Refused::new(key, why, retry_after, self.flow.grant_of(key.principal)));
    }

    /// Passes the lags of live members that are not set aside to flow control, at the end of a turn.
    pub(crate) fn poll_flow_control(&mut self, now: Now) {
        let live = self.quorum.peers() - self.state.failure_detector.silent() - self.aside();
        let lags = live.into_iter().map(|peer| (peer.byte(), self.state.peers[peer.index()].status.lag));
        let bound = self.bound();
        self.flow.turn(now.local, bound, lags);
    }

    /// This server's flow control, for recording measurements and reading its state.
    pub fn flow(&mut self) -> &mut ordain_flow::Control {
        &mut self.flow
    }
}
