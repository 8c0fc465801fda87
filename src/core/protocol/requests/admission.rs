//! Admission: decides whether a client's request is stamped, answered at once, or refused.
//!
//! **Why flow control comes last.** A request that is already answered or in flight needs no new entry, so a client
//! that retries under load still gets its answer. Only requests that need stamping count against the window
//! ([`ordain_flow`]). A large answer that is repeated counts towards its principal's share. It may be withheld, but is
//! never refused, because a refusal says that the request has no place.
//! **Invariants**: nothing refused here was stamped here; every stamped request is in the in-flight table.
//! **Limits**: the window, and never more than [`Settings::inflight`] requests in flight.
//!
//! **Budget**: 80 instructions an entry to admit it, with flow control (`bench/budget.rs`).
//!
//! A server refuses requests as `no_quorum` also if it has not reached a peer's epoch or order number within a second
//! and four round trips, or has had no stream for that long. In a sender's order (R-TURN), it admits a request only if
//! the one before has a place or is in flight here, which saves work but proves nothing.
use ordain_types::{Cause, DATA_MAX, Instance, OrderNo, Principal, Refusal, RequestNo, SessionId, Span, TxId, mutate};
use ordain_wire::client::Refused as RefusedMessage;
use ordain_wire::data::voting;
use ordain_wire::frame::Tail;
use ordain_wire::history::{Fit, Landmark};

use super::answer::{Answer, Finality};
use super::commands::WhoWaits;
use super::digests::Digests;
use super::in_flight::{AnswerState, RequestKey, Waiting};
use super::other_senders::place_for_reader;
use super::submission::Submission;
use crate::interface::io::{Now, Outbox, Refused, Request};
use crate::interface::settings::Settings;
use crate::ledger::{InSession, Ledger, Participants, Why};
use crate::log::Streams;
use crate::replica::{Counters, Replica};

/// The retry delays given to a client when there is no room for a frame, and when this server cannot order at all.
const NO_ROOM: Span = Span::millis(5);
pub(super) const UNAVAILABLE: Span = Span::millis(50);
/// The retry delay of a refusal that is not final, and asks for no wait.
const NO_DELAY: Span = Span::new(0);
/// The request number of an entry that ends a session.
const END: RequestNo = RequestNo::new(u64::MAX);

/// Why admission refuses a request for now, and when its client may send it again.
pub(super) struct Deferral {
    pub(super) why: Why,
    pub(super) retry_after: Span,
}

impl Deferral {
    pub(super) fn new(why: impl Into<Why>, retry_after: Span) -> Self {
        Self { why: why.into(), retry_after }
    }
}

/// What a client's landmark means for its request (R-LANDMARK).
enum LandmarkCheck {
    Fits,
    /// The ledger cannot tell before it has delivered a barrier. The request is dropped, and its retry is judged.
    AwaitsBarrier,
    Refused(Why),
}

/// Counts a refusal. A full backlog is no lack of participant ids, though it travels as one.
pub(crate) fn count_refusal(counters: &mut Counters, why: Why) {
    match why {
        Why::Cause(Cause::Backlogged(_) | Cause::OrderBacklogged) => counters.backlogged += 1,
        Why::Cause(Cause::OutOfTurn) => counters.out_of_turn += 1,
        _ => counters.refused[usize::from(why.refusal().code()) - 1] += 1,
    }
}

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
    pub fn refuses_all_requests(&self) -> bool {
        !self.is_staying() || self.is_catching_up() || self.steps_aside()
    }

    /// R-HEALTH-CHECK: whether clients are told to send new requests elsewhere, because this server would refuse them.
    #[must_use]
    pub fn sends_clients_elsewhere(&self, now: Now) -> bool {
        self.refuses_all_requests() || !self.keeps_up_with_majority(now)
    }

    #[inline(always)]
    pub(super) fn keeps_up_with_majority(&self, now: Now) -> bool {
        self.has_quorum(now) && !self.is_left_behind(now.local)
    }

    /// Handles a client's request. Answers at once if the ledger has the answer, attaches a retry to the request in
    /// flight, and otherwise stamps the request (R-STAMP) into this turn's frame.
    ///
    /// R-RUN: if it is stamped, as much of `tail` goes with it as would be stamped one by one, and fits its frame.
    /// Returns how many those are; the caller passes the rest as another run. The tail's requests must be valid,
    /// [cost](ordain_flow::Cost) as much as the head, and have data only if that has. Long data goes alone.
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
        let in_flight_before = self.in_flight.len();
        self.submit_one(now, head, waiter, out);
        let is_stamped = self.in_flight.len() != in_flight_before;
        if tail.is_empty() || !is_stamped || head.is_long() || self.streams.room_for_tail() == 0 {
            return 0;
        }
        self.admit_tail(head.request.key(), tail, head.digests.after(1))
    }

    /// Refuses a request that this server cannot take, or repeats its known outcome. Any other goes on to `admit`.
    fn submit_one(&mut self, now: Now, new: &Submission<'_>, waiter: W, out: &mut impl Outbox<W>) {
        let request = &new.request;
        let key = new.request.key();
        if self.refuses_all_requests() {
            self.refuse_as_non_member(key, waiter, out);
            return;
        }
        if request.instance != Instance::NONE && request.instance != self.instance() {
            self.refuse(key, waiter, Refusal::WrongInstance, None, out);
            return;
        }
        if let Some(outcome) = new.outcome_in(&self.ledger) {
            self.repeat_outcome(now, new, outcome, waiter, out);
            return;
        }
        if !new.data.is_empty()
            && let Err(deferral) = self.prepare_for_data(now, new)
        {
            self.refuse(key, waiter, deferral.why, Some(deferral.retry_after), out);
            return;
        }
        // R-ONCE: an order number from before the transaction's first attempt, if the client has named one.
        let since_order = new.since;
        mutate!(IgnoreFirstAttempt in self.settings.mutation() => let since_order = None);
        // Without such a number, this attempt counts as the first.
        self.admit(now, new, since_order.unwrap_or(self.ledger.last_order()), waiter, out);
    }

    /// R-RUN: stamps as much of `tail` as may follow `head`, and returns how many requests that is.
    #[inline(never)]
    fn admit_tail(&mut self, head: RequestKey, mut tail: Tail<'_>, digests: Digests<'_>) -> usize {
        // What was just stamped may be a control entry that the head has caused, and not the head itself.
        let Some(newest) = self.in_flight.newest().filter(|newest| newest.key == head) else { return 0 };
        let share = newest.share;
        // The tail skips the look-up of an earlier outcome. That is needless only if the session has had no request
        // delivered from the head's number on, which covers the higher numbers of the tail.
        if !self.ledger.is_new(head.principal, head.session, head.request) {
            return 0;
        }
        tail.limit_bytes(self.streams.room_for_tail());
        let fitting = self.in_flight.room_after(head, tail.most());
        let count = self.flow.admit_more(share, fitting);
        tail.limit(count);
        self.in_flight.push_tail(tail.clone(), digests);
        let last_ts = self.streams.write_tail(tail);
        self.hlc.raise(last_ts);
        self.counters.stamped += count as u64;
        self.counters.stamped_in_tails += count as u64;
        self.counters.runs_over_credit += u64::from(count < fitting);
        count
    }

    /// R-LANDMARK: whether a request may go on to `submit`. If not, the request was either refused, or dropped because
    /// the ledger must first deliver a barrier. Its client then sends it again.
    #[inline(never)]
    pub fn check_landmark(
        &mut self,
        now: Now,
        new: &Submission<'_>,
        landmark: Landmark,
        waiter: W,
        out: &mut impl Outbox<W>,
    ) -> bool {
        if !self.is_staying() || self.is_catching_up() || new.request.instance != self.instance() {
            // A server that is no member, is stopping, lags, or has another instance cannot judge the landmark. The
            // request is left to the checks of `submit`.
            return true;
        }
        match self.judge_landmark(now, new, landmark) {
            LandmarkCheck::Fits => true,
            LandmarkCheck::AwaitsBarrier => false,
            LandmarkCheck::Refused(why) => {
                self.refuse(new.request.key(), waiter, why, Some(NO_DELAY), out);
                false
            }
        }
    }

    /// Compares a landmark with the ledger, and orders a barrier if only that can tell.
    #[inline]
    fn judge_landmark(&mut self, now: Now, new: &Submission<'_>, landmark: Landmark) -> LandmarkCheck {
        // A request that was first sent before a restore has a special landmark, which names only the restore's cut.
        if let Some(cut) = landmark.cut() {
            return judge_retry_across_cut(&self.ledger, new, cut);
        }
        let fit = self.ledger.fit(landmark);
        // This also appends the barrier, if one is needed.
        let awaits_barrier = self.note_fit(now, landmark, fit);
        if fit == Fit::Lost {
            LandmarkCheck::Refused(Why::RolledBack)
        } else if awaits_barrier {
            LandmarkCheck::AwaitsBarrier
        } else {
            LandmarkCheck::Fits
        }
    }

    /// Refuses a request that names a participant which its principal may not name. Returns false if it is in flight
    /// or in its session's memory, or the ledger is behind: [`Self::submit`] then replies, and stamps nothing.
    #[cold]
    pub fn forbid(&mut self, new: &Submission<'_>, waiter: W, out: &mut impl Outbox<W>) -> bool {
        let key = new.request.key();
        if new.outcome_in(&self.ledger).is_some() || self.in_flight.contains(&key) || !self.is_up_to_date() {
            return false;
        }
        let why = why_forbidden(&self.ledger, &self.streams, &self.settings, new);
        // The refusal is never final: another attempt may meet other rights, at another server or after a reload.
        self.refuse(key, waiter, why, Some(NO_DELAY), out);
        true
    }

    /// R-DATA: a request may have data if the agreed limits go before it. The first such request has those limits
    /// appended.
    #[inline(never)]
    fn prepare_for_data(&mut self, now: Now, new: &Submission<'_>) -> Result<(), Deferral> {
        let key = new.request.key();
        let is_message = voting::addressee(new.request.participants, new.data).is_some();
        if is_message && !self.ledger.decides_calls() {
            // It would be numbered without effect. The ledger cannot refuse it, since a peer's may be older (R-RULES).
            return Err(Deferral::new(Refusal::Overloaded, UNAVAILABLE));
        }
        // A retry of a request in flight is not stamped again, and its first copy has passed these checks.
        let is_too_long = new.data.len() > DATA_MAX && new.data.len() > self.data_max_for(is_message);
        if is_too_long && !self.in_flight.contains(&key) {
            self.judge_too_long(now, new.request.tx, new.since, new.data.len())?;
        }
        if self.ledger.data_limits().is_some() || self.in_flight.contains(&key) {
            return Ok(());
        }
        if !self.has_quorum(now) {
            return Err(Deferral::new(Refusal::NoQuorum, UNAVAILABLE));
        }
        if self.begin_data(now) { Ok(()) } else { Err(Deferral::new(Refusal::Overloaded, NO_ROOM)) }
    }

    /// R-TOO-LONG: refuses a transaction whose `len` bytes of data exceed this server's limit, if it is new.
    /// One that may have got a place under a higher limit goes on, to be answered like any other repeat.
    ///
    /// Another server may have a higher limit, and may have admitted an earlier attempt. So no refusal is final.
    pub(super) fn judge_too_long(
        &self,
        now: Now,
        tx: TxId,
        token: Option<OrderNo>,
        len: usize,
    ) -> Result<(), Deferral> {
        let too_long = Deferral::new(Cause::DataTooLong, NO_DELAY);
        mutate!(LimitRepeats in self.settings.mutation() => return Err(too_long));
        if !self.keeps_up_with_majority(now) || self.streams.may_hold_unawaited() {
            // The transaction may have a place that this ledger does not show yet.
            return Err(Deferral::new(Refusal::NoQuorum, UNAVAILABLE));
        }
        let may_be_repeat = self.ledger.has_id(tx) || has_forgotten_ids_after(&self.ledger, token);
        if !may_be_repeat || !self.ledger.has_long_data() {
            return Err(too_long);
        }
        if len > self.data_max_of_ring() {
            // A repeat is answered through an entry, for which there will never be room. The outcome stays unknown.
            return Err(Deferral::new(Refusal::WindowExceeded, NO_DELAY));
        }
        Ok(())
    }

    /// R-TURN: a request is in turn if its predecessor is in flight here or has a place. The ledger checks that too,
    /// but this tells of a loss at once, and spares all servers the entries behind it.
    #[inline(never)]
    fn is_in_turn(&mut self, key: RequestKey) -> bool {
        key.request.predecessor().is_none_or(|request| {
            self.in_flight.contains(&RequestKey { request, ..key })
                || self.ledger.has_place(key.principal, key.session, request)
        })
    }

    /// Answers or refuses a request whose outcome the ledger already knows.
    fn repeat_outcome(
        &mut self,
        now: Now,
        new: &Submission<'_>,
        outcome: Result<OrderNo, Why>,
        waiter: W,
        out: &mut impl Outbox<W>,
    ) {
        let key = new.request.key();
        let outcome = outcome
            .or_else(|why| place_for_reader(&self.ledger, why, key, new.request.tx, new.digest(), out).ok_or(why));
        match outcome {
            Ok(order) => {
                if !self.flow.may_repeat(now.local, key.principal, new.cost()) {
                    // A refusal would say that the request has no place, so the client is left to ask again.
                    self.counters.repeats_withheld += 1;
                    return;
                }
                let answer = Answer {
                    key,
                    order,
                    depth: new.request.depth,
                    instance: self.instance(),
                    standing: Finality::Certain,
                    grant: self.flow.credit_of(key.principal),
                    ledger: &self.ledger,
                    overlay: None,
                };
                out.answer(waiter, &answer);
                self.counters.answered += 1;
            }
            Err(why) => {
                // A request that has left the window or retention may have been numbered, so that refusal is not final.
                let retry_after = (why.refusal() == Refusal::WindowExceeded).then(Span::default);
                count_refusal(&mut self.counters, why);
                let refused = Refused::new(key, why, retry_after, self.flow.credit_of(key.principal));
                let is_token_too_old = has_forgotten_ids_after(&self.ledger, new.since);
                out.refuse(waiter, &self.explain_lateness(refused, new.request.tx, is_token_too_old));
            }
        }
    }

    /// R-LATE-REPEAT: adds to the ledger's `window_exceeded` what the client needs to look for the transaction's place.
    /// The client sends the transaction again only if it is told that nothing but its token is wrong.
    #[cold]
    pub(crate) fn explain_lateness(&self, refused: Refused, tx: TxId, is_token_too_old: bool) -> Refused {
        if refused.why != Refusal::WindowExceeded || refused.detail != 0 {
            return refused;
        }
        let RequestKey { principal, session, request } = refused.key;
        let place = match self.ledger.in_session(principal, session, request) {
            InSession::Placed(order) => Some(order),
            InSession::Refused => self.ledger.number_of(tx),
            // The session has moved on, so the client no longer waits for this request.
            _ => return refused,
        };
        mutate!(SearchOnlyAfterToken in self.settings.mutation() => let place = None);
        match place {
            Some(_) => Refused { detail: RefusedMessage::ID_IN_USE, order: place, ..refused },
            None if is_token_too_old => {
                let last_forgotten = OrderNo::new(self.ledger.ids_from().get().saturating_sub(1));
                Refused { detail: RefusedMessage::TOKEN_TOO_OLD, order: Some(last_forgotten), ..refused }
            }
            None => refused,
        }
    }

    /// Joins a request to its earlier copy if that is in flight. Otherwise stamps it, if there is a quorum and room.
    /// `since` is an order number from before the transaction's first attempt (R-ONCE).
    fn admit(&mut self, now: Now, new: &Submission<'_>, since: OrderNo, waiter: W, out: &mut impl Outbox<W>) {
        let request = &new.request;
        let key = new.request.key();
        let body = new.digest();
        let has_quorum = self.keeps_up_with_majority(now);
        if let Some(waiting) = self.in_flight.find(&key) {
            if waiting.tx != request.tx || waiting.body != body {
                self.refuse(key, waiter, Refusal::RequestDiffers, None, out);
                return;
            }
            // The answer goes to the newest attempt, with the history that it asks for.
            waiting.waiter = Some(waiter);
            if waiting.depth != request.depth {
                waiting.depth = request.depth;
                self.flow.recharge(&mut waiting.share, new.cost());
            }
            // `Certainty` means that the client awaits a certain answer: a retry must not get a provisional one.
            waiting.told = AnswerState::Certainty;
            self.counters.retries_joined += 1;
            if !has_quorum {
                // The request stays in flight and is answered if a majority returns. Tell the client why it waits.
                self.refuse(key, waiter, Refusal::NoQuorum, Some(UNAVAILABLE), out);
            }
            return;
        }
        if !has_quorum {
            // Repeating an answer needs no quorum, but ordering a new request does.
            self.refuse(key, waiter, Refusal::NoQuorum, Some(UNAVAILABLE), out);
            return;
        }
        if key.request.is_in_order() && !self.is_in_turn(key) {
            self.refuse(key, waiter, Cause::OutOfTurn, Some(NO_DELAY), out);
            return;
        }
        let has_backlog = self.streams.has_backlog();
        mutate!(AdmitAmidPieces in self.settings.mutation() => let has_backlog = false);
        if has_backlog || self.in_flight.is_full() || self.must_wait_for_archives(now, key.principal) {
            // Older requests are still waiting for room and have priority, or too few archives keep up with the order.
            self.refuse(key, waiter, Refusal::Overloaded, Some(NO_ROOM), out);
            return;
        }
        let cost = new.cost();
        let share = match self.flow.admit_costing(now.local, key.principal, cost) {
            Ok(share) => share,
            Err(retry_after) => return self.refuse(key, waiter, Refusal::Overloaded, Some(retry_after), out),
        };
        let told = if request.is_retry { AnswerState::Certainty } else { AnswerState::Nothing };
        let waiting = Waiting { key, tx: request.tx, body, depth: request.depth, told, waiter: Some(waiter), share };
        if !self.put_in_flight(now, request, since, new.data, waiting) {
            // The stream is full, so the window is larger than this server can hold.
            self.flow.shrink_to_in_flight();
            self.refuse(key, waiter, Refusal::Overloaded, Some(NO_ROOM), out);
        }
    }

    #[inline(always)]
    fn must_wait_for_archives(&mut self, now: Now, principal: Principal) -> bool {
        match self.commands.waits_for_archives {
            WhoWaits::Nobody => false,
            WhoWaits::AllButLightUsers => !self.flow.is_light_user(now.local, principal),
            WhoWaits::Everybody => true,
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
        debug_assert!(!self.in_flight.contains(&waiting.key), "a request is in flight at most once");
        let is_stamped = if data.len() > DATA_MAX {
            self.stamp_long(now, request, since, data)
        } else {
            self.stamp(now, request, since, data)
        };
        if !is_stamped {
            self.flow.complete(waiting.share);
            return false;
        }
        let pushed = self.in_flight.push_since(waiting, since);
        assert!(pushed, "a stamped request must fit into the in-flight table");
        true
    }

    /// Stamps a request in flight again. It keeps its retry token, because its first attempt is as old as before.
    pub(crate) fn restamp(&mut self, now: Now, request: &Request<'_>, mut data: &[u8]) -> bool {
        let since = self.in_flight.since(&request.key()).unwrap_or_default();
        mutate!(RestampAsNew in self.settings.mutation() => let since = self.last_given());
        mutate!(RestampWithoutData in self.settings.mutation() => data = &[]);
        self.stamp(now, request, since, data)
    }

    /// Ends a client's session by putting an entry into the order. If there is no room now, the session expires once it
    /// has been unused for long enough.
    pub fn end_session(&mut self, now: Now, principal: Principal, session: SessionId) {
        if self.ledger.has_session(principal, session) {
            self.append_control_entry(now, RequestKey { principal, session, request: END }, TxId::default());
        }
    }

    /// Stamps a control entry, which gets no number and has no waiter. Returns false if there is no quorum or no room.
    pub(crate) fn append_control_entry(&mut self, now: Now, key: RequestKey, tx: TxId) -> bool {
        self.append_control_data(now, key, tx, &[])
    }

    /// Stamps a control entry that may have data, such as a command. Returns false if this server stamps nothing now,
    /// has no quorum or no room, or has this key in flight already.
    pub(crate) fn append_control_data(&mut self, now: Now, key: RequestKey, tx: TxId, data: &[u8]) -> bool {
        let has_room = !self.streams.has_backlog() && !self.in_flight.is_full();
        let is_ready = self.is_staying() && !self.steps_aside() && has_room && self.has_quorum(now);
        if !is_ready || self.in_flight.contains(&key) {
            return false;
        }
        let RequestKey { principal, session, request } = key;
        let request = &Request {
            principal,
            session,
            request,
            tx,
            participants: Participants::default(),
            depth: 0,
            instance: Instance::NONE,
            is_retry: false,
        };
        let share = self.flow.force_admit(now.local, principal);
        // Every own entry needs its place in the in-flight table. No client waits for this one, so there is no digest
        // to compare with a retry (`body`), no history to send (`depth`), and no provisional answer to give (`told`).
        let waiting = Waiting { key, tx, body: 0, depth: 0, told: AnswerState::Certainty, waiter: None, share };
        let retry_token = self.ledger.last_order();
        self.put_in_flight(now, request, retry_token, data, waiting)
    }

    /// Refuses a request with `not_member`.
    pub fn refuse_as_non_member(&mut self, key: RequestKey, waiter: W, out: &mut impl Outbox<W>) {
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
        let why = why.into();
        count_refusal(&mut self.counters, why);
        out.refuse(waiter, &Refused::new(key, why, retry_after, self.flow.credit_of(key.principal)));
    }

    /// This server's flow control, for recording measurements and reading its state.
    pub fn flow(&mut self) -> &mut ordain_flow::Control {
        &mut self.flow
    }
}

/// R-ONCE: whether an earlier attempt with this retry token may have a place that the ledger no longer knows.
fn has_forgotten_ids_after(ledger: &Ledger, token: Option<OrderNo>) -> bool {
    token.is_some_and(|token| !ledger.remembers_ids_after(token))
}

/// A request that was first sent before a restore gets only a place from before its `cut`.
fn judge_retry_across_cut(ledger: &Ledger, new: &Submission<'_>, cut: OrderNo) -> LandmarkCheck {
    if ledger.has_place_through(new.request.tx, cut) {
        LandmarkCheck::Fits
    } else if new.since.is_some_and(|token| ledger.has_forgotten_between(token, cut)) {
        // A forgotten id may have a place before the cut, so the client must not be told that it has none.
        LandmarkCheck::Refused(Refusal::WindowExceeded.into())
    } else {
        LandmarkCheck::Refused(Why::BeyondCut)
    }
}

/// R-RIGHTS: chooses the refusal for a request whose sender lacks a right.
///
/// A client takes `forbidden` to mean that no attempt of its transaction is ordered through this server. But an earlier
/// attempt may have been admitted while the sender had the right. Unless that can be ruled out, another refusal is
/// borrowed that makes no such claim.
fn why_forbidden(ledger: &Ledger, streams: &Streams, settings: &Settings, new: &Submission<'_>) -> Why {
    let Request { principal, tx, participants, .. } = new.request;
    let may_be_in_log = may_hold_untracked_attempt(streams, settings);
    let may_be_ordered =
        has_forgotten_ids_after(ledger, new.since) || ledger.may_have(principal, tx, participants, new.data);
    if may_be_ordered {
        // On `window_exceeded`, a client gives up and reports the outcome as unknown. It is not told the order number,
        // because the transaction id may be another principal's.
        Why::Plain(Refusal::WindowExceeded)
    } else if may_be_in_log {
        // On `not_member`, a client tries again. The doubt ends once the entries in the log are delivered.
        Why::Plain(Refusal::NotMember)
    } else {
        Why::Cause(Cause::Forbidden)
    }
}

/// Whether the log may hold an undelivered request that this server admitted before a restart or a snapshot. The
/// in-flight table does not show such a request. The simulator's scenarios S150 and S246 test this.
fn may_hold_untracked_attempt(streams: &Streams, settings: &Settings) -> bool {
    mutate!(ForbidAdmitted in settings.mutation() => return false);
    streams.may_hold_unawaited()
}
