//! What a machine does about refusals: ends the request, asks elsewhere, waits, or moves it to another session.
//!
//! **Invariants.** A request ends as refused only if none of its attempts can still be admitted, or if no server could
//! order it. It gets a new number only if no attempt with the old one can be admitted.
//! **Not here**: what each refusal means to a user of the library ([`crate::client::tx_host`]).

use super::credits::ServerGrant;
use super::in_flight::{Queue, Servers};
use super::sessions::State;
use super::{End, Event, MOVES_MAX, Machine, TOLD, Verdict, next};
use crate::types::{Instance, LocalTime, OrderNo, Refusal, ServerId, SessionId, Span};
use crate::wire::client::Refused;

/// Servers remember a session at least this long after its use: `ledger.session_ttl` is no shorter, and they add
/// another second.
const KNOWN_LEAST: Span = Span::secs(1);

fn verdict(refused: &Refused) -> Verdict {
    let retry_after = Span::micros(u64::from(refused.retry_after_us));
    Verdict { refusal: refused.reason, retry_after, detail: refused.detail }
}

impl Machine {
    /// A session was refused; `instance`: the one that the envelope names.
    pub(super) fn refused_session(&mut self, server: ServerId, instance: Instance, refused: &Refused) {
        self.open_refused = Some(verdict(refused));
        self.learnt.refused(server);
        self.refusals[server.index()] = Some((refused.reason, refused.tells_loss().then_some(instance)));
    }

    pub(super) fn refused(
        &mut self,
        now: LocalTime,
        server: ServerId,
        session: SessionId,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let verdict = verdict(refused);
        if refused.reason == Refusal::NotMember {
            // Also if the request has moved on: a server that stutters refuses late.
            self.peers[server.index()].avoid(now);
        }
        let flight = self.sessions.find(session).and_then(|known| self.sessions.flight(known, refused.request));
        let Some(slot) = flight else {
            self.counters.late += 1;
            return;
        };
        if refused.reason == Refusal::WrongInstance {
            return self.wrong_instance(now, server);
        }
        let flight = self.pool.get_mut(slot);
        flight.said = Some(verdict);
        // The client uses a number only after the one a window below has finished, so it cannot have overrun the
        // window. So the servers can no longer tell whether the transaction has a place, or which.
        // Every server would give the same reply.
        if refused.reason == Refusal::WindowExceeded {
            return self.finish(slot, End::Unanswered, OrderNo::default(), sink);
        }
        // A provisional answer proves that an attempt was admitted, so after one only a final refusal counts.
        if refused.is_final || flight.early.is_none() {
            flight.refused.add(server);
        }
        // No attempt was ordered: the session would still be known if one had been, and an expired session stays
        // expired.
        let never_was = refused.reason == Refusal::SessionUnknown
            && refused.is_final
            && flight.early.is_none()
            && now.since(flight.sent) < KNOWN_LEAST;
        let (known, nowhere) = (flight.session, never_was || flight.may_be_admitted_at().is_empty());
        if refused.reason == Refusal::SessionUnknown {
            let moved = flight.moves > 0;
            self.forget(known, moved);
        }
        // These refusals apply to every attempt: the content is invalid or contradicts the ledger, or there was no room
        // for the first attempt, which the ledger remembers and repeats for all others.
        let never = matches!(
            refused.reason,
            Refusal::Malformed | Refusal::RequestDiffers | Refusal::TxDiffers | Refusal::ParticipantsFull
        );
        if nowhere && !refused.is_final && self.elsewhere(slot, now, refused.reason) {
            return;
        }
        if nowhere && refused.reason == Refusal::SessionUnknown && self.evict(slot) {
            return;
        }
        let mends = matches!(refused.reason, Refusal::Overloaded | Refusal::NoQuorum | Refusal::NotMember);
        let insist = self.config.insist && mends && !refused.is_final;
        let wait = self.wait_after(slot, server, verdict.retry_after);
        if (nowhere && !insist) || (refused.is_final && never) {
            self.finish(slot, End::Refused(verdict), OrderNo::default(), sink);
        } else if self.pool.get(slot).asked == server {
            match self.pool.get(slot).queue {
                // This server will not confirm or correct its provisional answer.
                Queue::Wait(TOLD) => self.ask(slot, self.up_from(next(server, self.config.servers))),
                Queue::Wait(_) => self.put_off(slot, now, wait),
                Queue::Out | Queue::Refused(_) | Queue::Homeless | Queue::Nowhere => {}
            }
        }
        if refused.reason == Refusal::Overloaded {
            let until = now.plus(wait);
            self.rooms[server.index()].refused(until);
            if self.rooms.iter().all(ServerGrant::is_empty) {
                self.rooms.iter_mut().for_each(|room| room.close(until));
            }
        }
    }

    /// Reopens a session that the servers have forgotten after long disuse. When a request hits a second such session,
    /// reopens all idle ones; otherwise the request would be refused in one after the other.
    fn forget(&mut self, session: u32, is_second: bool) {
        if is_second && self.sessions.get(session).state == State::Open {
            for other in self.sessions.all() {
                if self.sessions.is_idle(other) && self.sessions.lost(other) {
                    self.want(other);
                }
            }
        }
        if self.sessions.lost(session) {
            self.want(session);
        }
    }

    /// Retries at once at a server not asked yet, if that server might not refuse for the same reason.
    fn elsewhere(&mut self, slot: u32, now: LocalTime, refusal: Refusal) -> bool {
        if !matches!(refusal, Refusal::NoQuorum | Refusal::NotMember) {
            return false;
        }
        let flight = self.pool.get(slot);
        let servers = self.config.servers;
        let others = std::iter::successors(Some(next(flight.asked, servers)), |server| Some(next(*server, servers)));
        let Some(fresh) = others.take(servers).find(|server| !flight.once.has(*server)) else { return false };
        self.peers[flight.asked.index()].avoid(now);
        self.ask(slot, fresh);
        true
    }

    /// How long a refused request waits: as the server advised. A server that sends no grants gives constant advice or
    /// none, so for such a server the pauses double.
    fn wait_after(&mut self, slot: u32, server: ServerId, advice: Span) -> Span {
        let reached = match self.pool.get(slot).queue {
            Queue::Wait(level) if !self.rooms[server.index()].is_told() => level,
            _ => 0,
        };
        let least = if reached > 0 || advice == Span::default() { self.attempt_pause(server, reached) } else { advice };
        self.spread_out(least.max(advice))
    }

    /// Takes a request out of a session that the servers have forgotten, to wait for another. Returns false if it was
    /// moved too often.
    fn evict(&mut self, slot: u32) -> bool {
        if self.pool.get(slot).moves == MOVES_MAX {
            return false;
        }
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        flight.moves += 1;
        if let Some(early) = &mut flight.early {
            early.renumber();
        }
        let (session, request) = (flight.session, flight.request);
        self.enqueue(slot, Queue::Homeless);
        self.release(session, request, OrderNo::default());
        true
    }

    /// Assigns requests without a session to sessions that have room.
    pub(super) fn rehouse(&mut self, now: LocalTime) {
        while let Some(slot) = self.homeless.first()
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
            (flight.once, flight.again, flight.refused) = (Servers::default(), Servers::default(), Servers::default());
            self.sessions.depart(session, request, slot);
            self.enqueue(slot, Queue::Out);
        }
    }
}
