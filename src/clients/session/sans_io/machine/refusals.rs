//! Handles refusals: the request ends, fails over, backs off, or moves to another session.
//!
//! **R-REFUSAL.** A request ends as refused only if none of its attempts can still be admitted, or if no server could
//! order it. It gets a new number only if no attempt with the old one can be admitted. No clock has a part in a
//! verdict.
//! **Not here**: what each refusal means to a user of the library (`client::tx_host`).

use ordain_types::{Cause, Instance, LocalTime, OrderNo, Refusal, ServerId, SessionId, Span, TxId, mutate};
use ordain_wire::client::Refused;

use super::{MOVES_MAX, Machine, next};
use crate::sans_io::backoff::CONFIRMING;
use crate::sans_io::connection::ServerConnection;
use crate::sans_io::credits::Credits;
use crate::sans_io::in_flight::{InFlight, Lateness, Queue};
use crate::sans_io::sessions::State;
use crate::sans_io::types::{End, Event, RefusalDetails};

/// Servers remember a session at least this long after its use: `ledger.session_ttl` is no shorter, and they add
/// another second.
const SESSION_TTL_MIN: Span = Span::secs(1);
/// How long a request that a majority refuses waits for a silent server. That may only have paused, and its refusal
/// spares the program an undecided transaction.
const PAUSE_MAX: Span = Span::millis(500);
/// How long a request waits before it asks again whether its participants have roles.
const ROLE_PAUSE: Span = Span::millis(100);
/// It stops asking so long before its timeout, since an attempt without a reply would leave it undecided.
const ROLE_MARGIN: Span = Span::millis(250);

/// The refusal in the form in which the program is told of it.
pub(super) fn to_verdict(refused: &Refused) -> RefusalDetails {
    let retry_after = Span::micros(u64::from(refused.retry_after_us));
    RefusalDetails { refusal: refused.reason, retry_after, detail: refused.detail }
}

/// What becomes of a refused request that neither fails over nor moves to another session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// It has no place, and cannot get one.
    Refused,
    /// It may have a place, and waiting would not tell.
    Undecided,
    /// It stays in flight.
    Retried,
}

/// Whether a refusal applies to every attempt: the content is invalid or contradicts the ledger, or the table was full
/// at the first attempt, which the ledger remembers and repeats for all others.
const fn covers_all_attempts(refused: &Refused) -> bool {
    refused.is_final
        && matches!(
            refused.reason,
            Refusal::Malformed | Refusal::RequestDiffers | Refusal::TxDiffers | Refusal::ParticipantsFull
        )
}

const fn is_temporary(refused: &Refused) -> bool {
    !refused.is_final && matches!(refused.reason, Refusal::Overloaded | Refusal::NoQuorum | Refusal::NotMember)
}

fn has_session_expired(refused: &Refused) -> bool {
    refused.is_final && refused.reason == Refusal::SessionUnknown
}

/// Whether, after this refusal, no attempt under the request's present number is left to wait for.
fn is_no_attempt_pending(flight: &InFlight, refused: &Refused, now: LocalTime) -> bool {
    // An expired session stays expired, and it would hardly have expired so soon after an attempt was ordered. If
    // the clocks mislead, the retry token gets the request its original place in the next session.
    let had_expired_before =
        has_session_expired(refused) && flight.early.is_none() && now.since(flight.sent) < SESSION_TTL_MIN;
    had_expired_before || flight.may_be_admitted_at().is_empty()
}

impl Machine {
    /// Handles the refusal of a session; `instance` is the one in the envelope.
    pub(super) fn on_session_refused(
        &mut self,
        now: LocalTime,
        server: ServerId,
        instance: Instance,
        refused: &Refused,
    ) {
        // Stop timing the OPEN, or its next attempt would pass for a long round trip.
        self.credits[server.index()].bdp.refused();
        self.avoid_unless_member(now, server, refused);
        // This is the reason that the program gets if no session opens.
        self.open_refused = Some(to_verdict(refused));
        // A probe is an OPEN too. Requests stop waiting for it once all servers have refused.
        self.latest.refused(server);
        // Error messages say what each server has replied, and which instance's state it reports as lost.
        let lost_instance = refused.tells_loss().then_some(instance);
        self.refusals[server.index()] = Some((refused.reason, lost_instance));
    }

    fn avoid_unless_member(&mut self, now: LocalTime, server: ServerId, refused: &Refused) {
        if refused.reason == Refusal::NotMember {
            self.health[server.index()].avoid(now);
        }
    }

    /// Handles the refusal of a request: records what it proves about the attempts, and then acts on it.
    pub(super) fn on_refused(
        &mut self,
        now: LocalTime,
        server: ServerId,
        session: SessionId,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        // A client that keeps its order treats some refusals as temporary ones.
        let mut refused = self.order.understand(*refused);
        let cause = Cause::of(refused.reason, refused.detail);
        let mut forbidden_packet = None;
        if cause == Some(Cause::Forbidden) {
            // `forbidden` names the packet that it answers, in place of a time to wait.
            forbidden_packet = Some(refused.retry_after_us);
            refused.retry_after_us = 0;
        }
        let mut data_max = 0;
        if cause == Some(Cause::DataTooLong) {
            // `data_too_long` names the cluster's limit there.
            data_max = u16::try_from(refused.retry_after_us).unwrap_or(u16::MAX);
            refused.retry_after_us = 0;
            // R-TOO-LONG: this client sends nothing that is too long for every server. So another server may have
            // ordered the request, even if this one calls its refusal final.
            let is_final = false;
            mutate!(DoubtDataTooLong => let is_final = refused.is_final);
            refused.is_final = is_final;
        }
        let refused = &refused;
        let verdict = to_verdict(refused);
        // This comes before the look-up, because a server that stalls refuses requests that have long ended.
        self.avoid_unless_member(now, server, refused);
        let flight =
            self.sessions.find(session).and_then(|session_index| self.sessions.flight(session_index, refused.request));
        let Some(slot) = flight else {
            self.counters.late += 1;
            return;
        };
        self.budget.on_reply(slot);
        if self.pool.get(slot).lateness != Lateness::None {
            // The ledger has refused it already, and another copy's refusal adds nothing.
            return;
        }
        if refused.reason == Refusal::WrongInstance {
            return self.on_wrong_instance(now, server);
        }
        if cause == Some(Cause::OutOfTurn) {
            return self.on_out_of_turn(now, server, slot);
        }
        let flight = self.pool.get_mut(slot);
        flight.last_refusal = Some(verdict);
        flight.data_max = data_max;
        flight.has_met_gap |= verdict.is_at_gap();
        if refused.reason == Refusal::WindowExceeded {
            return self.on_window_exceeded(now, server, slot, refused, sink);
        }
        // A provisional answer proves that an attempt was admitted, so after one only a final refusal counts.
        let has_provisional_answer = flight.early.is_some();
        if refused.is_final || !has_provisional_answer {
            flight.refused.insert(server);
        }
        self.settle_forbidden_attempts(server, slot, forbidden_packet);
        if cause == Some(Cause::DataTooLong) {
            self.settle_too_long_attempts(server, slot);
        }
        if self.is_follower(slot) {
            // The client keeps its order, and an older request is still open. Only the oldest fails over or ends.
            return self.on_follower_refused(now, server, slot, verdict);
        }
        let is_time_left = now.plus(ROLE_PAUSE).plus(ROLE_MARGIN) < self.times_out(slot);
        if matches!(cause, Some(Cause::NoRole(_))) && refused.is_final && self.config.insist && is_time_left {
            return self.wait_for_role(now, slot);
        }
        self.act_on_refusal(now, server, slot, refused, sink);
    }

    /// R-ROLES: a participant without a role may be a service that is starting, so the request is tried again.
    ///
    /// The ledger remembers the refusal, which proves that the request has no place, but also means that only a new
    /// number is judged afresh. Requests pause only with a number. So this one pauses, is refused once more from the
    /// session's memory, and then gets its new number.
    fn wait_for_role(&mut self, now: LocalTime, slot: u32) {
        let flight = self.pool.get_mut(slot);
        flight.settle_all_attempts();
        if !std::mem::replace(&mut flight.has_paused_for_role, true) {
            return self.back_off(slot, now, ROLE_PAUSE);
        }
        flight.has_paused_for_role = false;
        // The requests behind it are out of turn for good, so all go on in a new chain.
        self.order.is_broken |= self.order.is_on;
        self.renumber(slot);
    }

    /// Handles `window_exceeded`: looks for the request's place, unless a restore or a rollback may have lost that.
    ///
    /// This client never overruns its window: with a window of 64, it sends request 65 only after request 1 has ended.
    /// So the refusal means that the ledger can no longer tell whether the transaction has a place, or which.
    /// Failing over would not help, since every server would give the same reply.
    #[inline(always)]
    fn on_window_exceeded(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        if matches!(refused.detail, Refused::BEYOND_CUT | Refused::ROLLED_BACK) {
            return self.on_place_lost(slot, refused, sink);
        }
        if self.pool.get(slot).since >= Some(self.latest.last) {
            // However young the client's latest number is, the next request would be refused with it too.
            self.latest.fresh_until = now;
        }
        if self.is_follower(slot) {
            // It is sent again, and refused again, once it is the oldest.
            return self.hold_from(slot);
        }
        let has_expired_in_flight = refused.detail == Refused::TOKEN_TOO_OLD && !self.auth.answers_lookups(server);
        if has_expired_in_flight && !self.order.is_on && self.pool.get(slot).moves < MOVES_MAX {
            // A server of 0.1.5 searches its archive when the request comes under a new number.
            return self.retry_with_new_number(slot);
        }
        self.look_up(now, server, slot, refused);
        // The previous release's refusal needs no lookup.
        self.end_unknown(now, sink);
    }

    /// Ends a request whose place may have been lost in a restore or a rollback.
    pub(super) fn on_place_lost(&mut self, slot: u32, refused: &Refused, sink: &mut impl FnMut(Event<'_>)) {
        let flight = self.pool.get_mut(slot);
        flight.last_refusal = Some(to_verdict(refused));
        // `ROLLED_BACK` says that the order has lost the landmark, the earlier transaction that the request has named.
        // A request without a token of its own names the client's landmark, so the loss concerns the whole client.
        if refused.detail == Refused::ROLLED_BACK && !flight.has_token {
            self.on_rollback(self.latest.landmark);
        }
        self.finish(slot, End::Unanswered, OrderNo::default(), sink);
    }

    /// Notes an undecided request if a gap in the archives is the reason, which its error has no way to say.
    #[cold]
    pub(super) fn note_if_left_at_gap(&mut self, slot: u32) {
        let flight = self.pool.get(slot);
        let has_expired = flight.last_refusal.is_some_and(|verdict| verdict.refusal == Refusal::WindowExceeded);
        if flight.has_met_gap && !has_expired {
            self.left_at_gap = Some(flight.tx);
        }
    }

    /// The last transaction that has ended undecided for that reason since the last call.
    pub const fn take_left_at_gap(&mut self) -> Option<TxId> {
        self.left_at_gap.take()
    }

    /// R-RIGHTS: a server that forbids the latest attempt has admitted no earlier one, and never will.
    /// `packet` is the one that `server` has forbidden, if any.
    #[inline(always)]
    fn settle_forbidden_attempts(&mut self, server: ServerId, slot: u32, packet: Option<u32>) {
        let latest = *self.pool.repeated_in(slot, server);
        let forbids_all_attempts = packet.is_some_and(|packet| ServerConnection::answers(packet, latest));
        mutate!(DoubtRefusalOfRetry => let forbids_all_attempts = true);
        if forbids_all_attempts {
            self.pool.get_mut(slot).retried.remove(server);
        }
    }

    /// R-TOO-LONG: a process keeps its limit for life, so it admits no attempt at a request that it finds too long.
    /// That settles all attempts at `server`, unless one may have reached another process, which may have had a higher
    /// limit.
    fn settle_too_long_attempts(&mut self, server: ServerId, slot: u32) {
        mutate!(SettleTooLongAttempts => return);
        // Only a connection ties each datagram to one process.
        let has_connection = self.connections[server.index()].id != 0;
        let flight = self.pool.get_mut(slot);
        let has_met_one_process = has_connection && !flight.restarted.contains(server);
        mutate!(DoubtTooLongAfterRestart => let has_met_one_process = true);
        if has_met_one_process {
            flight.retried.remove(server);
        }
    }

    /// Lets a refused request fail over, move to another session, end, or wait for a retry.
    fn act_on_refusal(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let verdict = to_verdict(refused);
        let flight = *self.pool.get(slot);
        if refused.reason == Refusal::SessionUnknown {
            self.reopen_forgotten(&flight);
        }
        if is_no_attempt_pending(&flight, refused, now) {
            if !refused.is_final
                && verdict.is_of_unavailable_server()
                && let Some(untried) = self.untried_server(&flight)
            {
                self.health[flight.asked.index()].avoid(now);
                self.resend(slot, untried);
                return;
            }
            if refused.reason == Refusal::SessionUnknown && flight.moves < MOVES_MAX {
                self.retry_with_new_number(slot);
                return;
            }
        }
        let wait = self.wait_after(slot, server, verdict.retry_after);
        match self.judge_refusal(now, &flight, refused) {
            Fate::Refused => self.finish(slot, End::Refused(verdict), OrderNo::default(), sink),
            Fate::Undecided => self.finish(slot, End::Unanswered, OrderNo::default(), sink),
            Fate::Retried => self.retry_after_refusal(now, server, slot, wait),
        }
        if refused.reason == Refusal::Overloaded {
            self.on_overloaded(server, now.plus(wait));
        }
    }

    /// R-REFUSAL: decides what a refusal proves.
    fn judge_refusal(&self, now: LocalTime, flight: &InFlight, refused: &Refused) -> Fate {
        if covers_all_attempts(refused) {
            return Fate::Refused;
        }
        // A late retry may have a place in the gap, so the program must not hear that it was not ordered.
        let insists = (self.config.insist || flight.has_met_gap) && is_temporary(refused);
        if is_no_attempt_pending(flight, refused, now) && !insists {
            // The clock may say when to stop waiting, but only refusals prove that there is no place.
            return if flight.is_nowhere() { Fate::Refused } else { Fate::Undecided };
        }
        let has_waited = flight.have_all_refused() || now.since(flight.sent) >= PAUSE_MAX;
        let is_given_up = has_waited && flight.have_enough_refused(self.config.servers);
        if is_given_up && Cause::of(refused.reason, refused.detail) == Some(Cause::DataTooLong) {
            // Another attempt may have reached a process with a higher limit. Waiting will not settle that.
            return Fate::Undecided;
        }
        let was_any_server_asked_twice = !flight.retried.is_empty();
        if has_session_expired(refused) && was_any_server_asked_twice {
            // The other attempt may have been ordered before the session expired, and no server remembers whether it
            // was. Waiting would only keep the session from being reopened.
            return Fate::Undecided;
        }
        Fate::Retried
    }

    /// Schedules the next attempt, unless the request has stopped waiting for the server that refused it.
    pub(super) fn retry_after_refusal(&mut self, now: LocalTime, server: ServerId, slot: u32, wait: Span) {
        let flight = self.pool.get(slot);
        if flight.asked != server {
            return;
        }
        match flight.queue {
            // This server will not confirm or correct its provisional answer.
            Queue::Wait(CONFIRMING) => self.resend(slot, self.first_healthy(next(server, self.config.servers))),
            Queue::Wait(_) | Queue::Uploading => self.back_off(slot, now, wait),
            Queue::Out | Queue::Refused(_) | Queue::Sessionless | Queue::Held | Queue::Nowhere => {}
        }
    }

    /// Lowers the limit at an overloaded server. With nothing in flight anywhere, no server gets a request before
    /// `until`.
    fn on_overloaded(&mut self, server: ServerId, until: LocalTime) {
        self.credits[server.index()].refused(until);
        if self.credits.iter().all(Credits::is_empty) {
            for credits in &mut self.credits {
                credits.close(until);
            }
        }
    }

    /// Reopens a request's session, which the servers have forgotten after long disuse. If it is the request's second
    /// such session, reopens all idle ones; otherwise the request would be refused in one after the other.
    fn reopen_forgotten(&mut self, flight: &InFlight) {
        if flight.moves > 0 && self.sessions.get(flight.session).state == State::Open {
            for other in self.sessions.all() {
                if self.sessions.is_idle(other) {
                    self.replace_session(other);
                }
            }
        }
        self.replace_session(flight.session);
    }

    /// Gives up a session. It is reopened at once, or else when its last request has ended.
    pub(super) fn replace_session(&mut self, session: u32) {
        let may_reopen = self.sessions.lost(session);
        if may_reopen {
            self.start_open(session);
        }
    }

    /// A server that was not asked yet.
    fn untried_server(&self, flight: &InFlight) -> Option<ServerId> {
        let untried = self.round_robin(flight.asked).filter(|server| !flight.tried.contains(*server));
        // An avoided server may be dead, so it comes last.
        untried.min_by_key(|server| self.health[server.index()].avoid)
    }

    /// How long a refused request waits: as the server advised. A server that sends no credit gives constant advice or
    /// none, so the client backs off exponentially.
    fn wait_after(&mut self, slot: u32, server: ServerId, advice: Span) -> Span {
        // `has_credit` says whether the server sends credit at all, and not whether some is left. At backoff level 0,
        // the advice alone counts, if there is any.
        let level = match self.pool.get(slot).queue {
            Queue::Wait(level) if !self.credits[server.index()].has_credit() => level,
            _ => 0,
        };
        let shortest =
            if level > 0 || advice == Span::default() { self.attempt_timeout(server, level) } else { advice };
        self.with_jitter(shortest.max(advice))
    }

    /// Takes a request out of its session, in which it can get no place, to wait for another number.
    pub(super) fn retry_with_new_number(&mut self, slot: u32) {
        self.pool.get_mut(slot).moves += 1;
        self.renumber(slot);
    }

    pub(super) fn renumber(&mut self, slot: u32) {
        if self.order.is_on {
            self.evict_all(slot);
            return;
        }
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        flight.renumber();
        if let Some(early) = &mut flight.early {
            early.renumber();
        }
        let session = flight.session;
        let request = flight.request;
        self.enqueue(slot, Queue::Sessionless);
        self.release(session, request, OrderNo::default());
    }

    /// Assigns requests without a session to sessions whose window is open.
    pub(super) fn assign_sessions(&mut self, now: LocalTime) {
        while let Some(slot) = self.sessionless.first() {
            let Some((session, request)) = self.sessions.next() else { return };
            self.dequeue(slot);
            let home = self.sessions.get(session).home;
            let asked = self.pick(home, now).unwrap_or_else(|_| self.first_healthy(home));
            let flight = self.pool.get_mut(slot);
            self.counters.moved += u64::from(flight.moves > 0);
            if flight.attempts == 0 {
                flight.first = asked;
            }
            flight.session = session;
            flight.request = request;
            flight.asked = asked;
            flight.attempts_here = 0;
            flight.data_sent = 0;
            self.sessions.start_request(session, request, slot);
            self.enqueue(slot, Queue::Out);
        }
    }
}
