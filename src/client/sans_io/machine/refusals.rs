//! Handles refusals: the request ends, fails over, backs off, or moves to another session.
//!
//! **R-VERDICT.** A request ends as refused only if none of its attempts can still be admitted, or if no server could
//! order it. It gets a new number only if no attempt with the old one can be admitted. No clock has a part in a
//! verdict.
//! **Not here**: what each refusal means to a user of the library ([`crate::tx_host`]).

use ordain_os::simulated::Fix;
use ordain_types::{Cause, Instance, LocalTime, OrderNo, Refusal, ServerId, SessionId, Span};
use ordain_wire::client::Refused;

use super::{MOVES_MAX, Machine, next};
use crate::sans_io::backoff::CONFIRMING;
use crate::sans_io::credits::Credits;
use crate::sans_io::in_flight::Queue;
use crate::sans_io::sessions::State;
use crate::sans_io::types::{End, Event, Verdict};

/// Servers remember a session at least this long after its use: `ledger.session_ttl` is no shorter, and they add
/// another second.
const SESSION_TTL_MIN: Span = Span::secs(1);

fn verdict(refused: &Refused) -> Verdict {
    let retry_after = Span::micros(u64::from(refused.retry_after_us));
    Verdict { refusal: refused.reason, retry_after, detail: refused.detail }
}

impl Machine {
    /// Handles the refusal of a session; `instance` is the one in the envelope.
    pub(super) fn on_session_refused(&mut self, server: ServerId, instance: Instance, refused: &Refused) {
        self.open_refused = Some(verdict(refused));
        self.latest.refused(server);
        self.refusals[server.index()] = Some((refused.reason, refused.tells_loss().then_some(instance)));
    }

    pub(super) fn avoid_unless_member(&mut self, now: LocalTime, server: ServerId, refused: &Refused) {
        if refused.reason == Refusal::NotMember {
            self.health[server.index()].avoid(now);
        }
    }

    pub(super) fn on_refused(
        &mut self,
        now: LocalTime,
        server: ServerId,
        session: SessionId,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let mut refused = self.order.understand(*refused);
        let cause = Cause::of(refused.reason, refused.detail);
        // `forbidden` names the packet that it answers, in place of a time to wait.
        let packet = (cause == Some(Cause::Forbidden)).then(|| std::mem::take(&mut refused.retry_after_us));
        let refused = &refused;
        let verdict = verdict(refused);
        // Even if the request has failed over: a server that stalls refuses late.
        self.avoid_unless_member(now, server, refused);
        let flight = self.sessions.find(session).and_then(|known| self.sessions.flight(known, refused.request));
        let Some(slot) = flight else {
            self.counters.late += 1;
            return;
        };
        self.budget.on_reply(slot);
        self.on_data_arrived(now, slot);
        if cause == Some(Cause::OutOfTurn) {
            return self.on_out_of_turn(now, server, slot);
        }
        if refused.reason == Refusal::WrongInstance {
            return self.on_wrong_instance(now, server);
        }
        let flight = self.pool.get_mut(slot);
        flight.last_refusal = Some(verdict);
        // The client uses a number only after the one a window below has finished, so it cannot have overrun the
        // window. So the servers can no longer tell whether the transaction has a place, or which.
        // Every server would give the same reply.
        if refused.reason == Refusal::WindowExceeded {
            if refused.detail == Refused::ROLLED_BACK && !flight.has_token {
                self.on_rollback(self.latest.landmark);
            }
            return self.finish(slot, End::Unanswered, OrderNo::default(), sink);
        }
        // A provisional answer proves that an attempt was admitted, so after one only a final refusal counts.
        if refused.is_final || flight.early.is_none() {
            flight.refused.insert(server);
        }
        // R-RIGHTS: a server that forbids the latest attempt has admitted no earlier one, and never will.
        let latest = *self.pool.repeated_in(slot, server);
        let is_for_all = packet.is_some_and(|packet| self.connections[server.index()].answers(packet, latest));
        if is_for_all || Fix::DoubtRefusalOfRetry.is_undone() {
            self.pool.get_mut(slot).again.remove(server);
        }
        if self.is_follower(slot) {
            return self.on_follower_refused(now, server, slot, verdict);
        }
        self.act_on_refusal((now, server), slot, refused, sink);
    }

    fn act_on_refusal(
        &mut self,
        (now, server): (LocalTime, ServerId),
        slot: u32,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let (verdict, cause) = (verdict(refused), Cause::of(refused.reason, refused.detail));
        let (mut all, flight) = (self.round_robin(server), self.pool.get(slot));
        // An upgrade may end while another attempt is on its way, so the outcome is open. Waiting will not settle it,
        // unless this is an older server among newer ones.
        let lacks_data = cause == Some(Cause::DataUnsupported)
            && (self.auth.has_read_data(server) || !all.any(|other| self.auth.has_read_data(other)));
        let stays_open =
            (lacks_data || cause == Some(Cause::InOrderUnsupported)) && (flight.once - flight.refused).is_empty();

        // An expired session stays expired, and it would hardly have expired so soon after an attempt was ordered. If
        // the clocks mislead, the retry token gets the request its original place in the next session.
        let may_move = refused.reason == Refusal::SessionUnknown
            && refused.is_final
            && flight.early.is_none()
            && now.since(flight.sent) < SESSION_TTL_MIN;
        // Otherwise no server will ever tell, and the session cannot be reopened while the request waits.
        let is_forgotten = refused.reason == Refusal::SessionUnknown && refused.is_final && !flight.again.is_empty();
        let (known, nowhere) = (flight.session, may_move || flight.may_be_admitted_at().is_empty());
        let end = if flight.is_nowhere() { End::Refused(verdict) } else { End::Unanswered };
        if refused.reason == Refusal::SessionUnknown {
            self.forget(known, self.pool.get(slot).moves > 0);
        }
        // These refusals apply to every attempt: the content is invalid or contradicts the ledger, or the table was
        // full at the first attempt, which the ledger remembers and repeats for all others.
        let never = matches!(
            refused.reason,
            Refusal::Malformed | Refusal::RequestDiffers | Refusal::TxDiffers | Refusal::ParticipantsFull
        );
        if nowhere && !refused.is_final && self.fail_over(slot, now, server, verdict) {
            return;
        }
        if nowhere && refused.reason == Refusal::SessionUnknown && self.evict(slot) {
            return;
        }
        let is_temporary = matches!(refused.reason, Refusal::Overloaded | Refusal::NoQuorum | Refusal::NotMember);
        let retries = self.config.insist && is_temporary && !refused.is_final;
        let wait = self.wait_after(slot, server, verdict.retry_after);
        if refused.is_final && never {
            self.finish(slot, End::Refused(verdict), OrderNo::default(), sink);
        } else if nowhere && !retries {
            self.finish(slot, end, OrderNo::default(), sink);
        } else if stays_open || is_forgotten {
            self.finish(slot, End::Unanswered, OrderNo::default(), sink);
        } else if self.pool.get(slot).asked == server {
            match self.pool.get(slot).queue {
                // This server will not confirm or correct its provisional answer.
                Queue::Wait(CONFIRMING) => self.resend(slot, self.first_healthy(next(server, self.config.servers))),
                Queue::Wait(_) => self.back_off(slot, now, wait),
                Queue::Out | Queue::Refused(_) | Queue::Sessionless | Queue::Held | Queue::Nowhere => {}
            }
        }
        if refused.reason == Refusal::Overloaded {
            let until = now.plus(wait);
            self.credits[server.index()].refused(until);
            if self.credits.iter().all(Credits::is_empty) {
                self.credits.iter_mut().for_each(|credits| credits.close(until));
            }
        }
    }

    /// Reopens a session that the servers have forgotten after long disuse. When a request hits a second such session,
    /// reopens all idle ones; otherwise the request would be refused in one after the other.
    fn forget(&mut self, session: u32, is_second: bool) {
        if is_second && self.sessions.get(session).state == State::Open {
            for other in self.sessions.all() {
                if self.sessions.is_idle(other) && self.sessions.lost(other) {
                    self.start_open(other);
                }
            }
        }
        if self.sessions.lost(session) {
            self.start_open(session);
        }
    }

    /// Retries at once at a server not asked yet, if that server might not refuse for the same reason.
    fn fail_over(&mut self, slot: u32, now: LocalTime, from: ServerId, verdict: Verdict) -> bool {
        // A server of an older release may be one that the others keep out.
        let cause = Cause::of(verdict.refusal, verdict.detail);
        let is_older = cause == Some(Cause::InOrderUnsupported)
            || (cause == Some(Cause::DataUnsupported) && !self.auth.has_read_data(from));
        if !is_older && !matches!(verdict.refusal, Refusal::NoQuorum | Refusal::NotMember) {
            return false;
        }
        let flight = self.pool.get(slot);
        let may_help = |server: ServerId| {
            !is_older || (self.auth.has_read_data(server) && self.health[server.index()].silent_since.is_none())
        };
        let untried = self.round_robin(flight.asked).find(|server| !flight.once.contains(*server) && may_help(*server));
        let Some(untried) = untried else { return false };
        self.health[flight.asked.index()].avoid(now);
        self.resend(slot, untried);
        true
    }

    /// How long a refused request waits: as the server advised. A server that sends no credit gives constant advice or
    /// none, so the client backs off exponentially.
    fn wait_after(&mut self, slot: u32, server: ServerId, advice: Span) -> Span {
        let reached = match self.pool.get(slot).queue {
            Queue::Wait(level) if !self.credits[server.index()].has_credit() => level,
            _ => 0,
        };
        let least =
            if reached > 0 || advice == Span::default() { self.attempt_timeout(server, reached) } else { advice };
        self.with_jitter(least.max(advice))
    }

    /// Takes a request out of a session that the servers have forgotten, to wait for another. Returns false if it was
    /// moved too often.
    fn evict(&mut self, slot: u32) -> bool {
        if self.pool.get(slot).moves == MOVES_MAX {
            return false;
        }
        self.pool.get_mut(slot).moves += 1;
        if self.order.is_on {
            self.evict_all(slot);
            return true;
        }
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        flight.renumber();
        if let Some(early) = &mut flight.early {
            early.renumber();
        }
        let (session, request) = (flight.session, flight.request);
        self.enqueue(slot, Queue::Sessionless);
        self.release(session, request, OrderNo::default());
        true
    }

    /// Assigns requests without a session to sessions whose window is open.
    pub(super) fn assign_sessions(&mut self, now: LocalTime) {
        while let Some(slot) = self.sessionless.first()
            && let Some((session, request)) = self.sessions.next()
        {
            self.dequeue(slot);
            let home = self.sessions.get(session).home;
            let asked = self.pick(home, now).unwrap_or(home);
            let flight = self.pool.get_mut(slot);
            self.counters.moved += u64::from(flight.moves > 0);
            if flight.attempts == 0 {
                flight.first = asked;
            }
            (flight.session, flight.request, flight.asked, flight.here) = (session, request, asked, 0);
            flight.data_sent = 0;
            self.sessions.start_request(session, request, slot);
            self.enqueue(slot, Queue::Out);
        }
    }
}
