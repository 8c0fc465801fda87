//! What a machine does about refusals: ends the request, asks elsewhere, waits, or moves it to another session.
//!
//! **Invariants.** A request ends as refused only if no attempt at it can be admitted any more, or if what it asks for can
//! not be ordered by anybody. It gets a new number only if no attempt with the old one can be admitted.
//! **Not here**: what each refusal means to a user of the library ([`crate::client::tx_host`]).

use super::flight::{Queue, Servers};
use super::grants::Room;
use super::sessions::State;
use super::{End, Event, MOVES_MAX, Machine, TOLD, Verdict, next};
use crate::types::{Instance, LocalTime, OrderNo, Refusal, ServerId, SessionId, Span};
use crate::wire::client::{Refused, ToClient, parse_to_client};

/// Whether a server says in this body that the memory of the instance it names is lost.
pub(super) fn tells_loss(body: &[u8], session: SessionId) -> bool {
    let is_loss = |(_, message): (SessionId, ToClient<'_>)| match message {
        ToClient::Refused(refused) => refused.tells_loss(),
        _ => false,
    };
    parse_to_client(body, session).is_ok_and(|mut messages| messages.any(is_loss))
}

/// No server forgets a session so soon after its use: `ledger.session_ttl` is at least as long, and another second is added.
const KNOWN_LEAST: Span = Span::secs(1);

fn verdict(refused: &Refused) -> Verdict {
    let retry_after = Span::micros(u64::from(refused.retry_after_us));
    Verdict { refusal: refused.reason, retry_after, detail: refused.detail }
}

impl Machine {
    /// Whether a message speaks of a session or an opening of this client.
    pub(super) fn concerns(&self, session: SessionId, message: &ToClient<'_>) -> bool {
        if let ToClient::Opened(opened) = message {
            return self.opening_of(opened.nonce).is_some();
        }
        self.sessions.find(session).is_some()
    }

    /// A session was refused; `instance`: the one that the envelope names.
    pub(super) fn refused_session(&mut self, server: ServerId, instance: Instance, refused: &Refused) {
        self.open_refused = Some(verdict(refused));
        self.refusals[server.place()] = Some((refused.reason, refused.tells_loss().then_some(instance)));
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
        let flight = self.sessions.find(session).and_then(|known| self.sessions.flight(known, refused.request));
        let Some(slot) = flight else {
            self.counters.late += 1;
            return;
        };
        let flight = self.pool.get_mut(slot);
        flight.said = Some(verdict);
        // A number is used again only once the one a window below is done with, so it is no window that closed on this
        // request: it was numbered, and its record is past retention. Asking on would bring nothing else, at no server.
        if refused.reason == Refusal::WindowExceeded {
            return self.finish(slot, End::Unanswered, OrderNo::default(), sink);
        }
        // A provisional answer proves that an attempt was admitted: only a last word can be the truth about it.
        if refused.is_final || flight.early.is_none() {
            flight.refused.add(server);
        }
        // A session that an attempt had used would still be there, and one that is too old stays too old.
        let never_was = refused.reason == Refusal::SessionUnknown
            && refused.is_final
            && flight.early.is_none()
            && now.since(flight.sent) < KNOWN_LEAST;
        let (known, nowhere) = (flight.session, never_was || flight.may_be_admitted_at().is_empty());
        if refused.reason == Refusal::SessionUnknown {
            let moved = flight.moves > 0;
            self.forget(known, moved);
        }
        // Content that no server takes, or that the ledger holds against: no attempt at it was ever good. Nor will one be for
        // which there was no room when the first was looked at: the ledger remembers that, and says the same of all.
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
                // It will not settle what it told.
                Queue::Wait(TOLD) => self.ask(slot, self.up_from(next(server, self.config.servers))),
                Queue::Wait(_) => self.put_off(slot, now, wait),
                Queue::Out | Queue::Refused(_) | Queue::Homeless | Queue::Nowhere => {}
            }
        }
        if refused.reason == Refusal::Overloaded {
            let until = now.plus(wait);
            self.rooms[server.place()].refused(until);
            if self.rooms.iter().all(Room::is_empty) {
                self.rooms.iter_mut().for_each(|room| room.close(until));
            }
        }
    }

    /// Has a session that no server knows any more opened anew. Servers forget what was long unused: when a request meets the
    /// second such session, all that are idle are opened anew, or it would be refused in one after the other.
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

    /// If another server that was not asked yet may be of another mind, asks it at once.
    fn elsewhere(&mut self, slot: u32, now: LocalTime, refusal: Refusal) -> bool {
        if !matches!(refusal, Refusal::NoQuorum | Refusal::NotMember) {
            return false;
        }
        let flight = self.pool.get(slot);
        let servers = self.config.servers;
        let others = std::iter::successors(Some(next(flight.asked, servers)), |server| Some(next(*server, servers)));
        let Some(fresh) = others.take(servers).find(|server| !flight.once.has(*server)) else { return false };
        self.peers[flight.asked.place()].avoid(now);
        self.ask(slot, fresh);
        true
    }

    /// How long a refused request waits: as advised. A server that grants nothing advises the same whatever happens, or nothing:
    /// there, pauses double.
    fn wait_after(&mut self, slot: u32, server: ServerId, advice: Span) -> Span {
        let reached = match self.pool.get(slot).queue {
            Queue::Wait(level) if !self.rooms[server.place()].is_told() => level,
            _ => 0,
        };
        let least = if reached > 0 || advice == Span::default() { self.attempt_pause(server, reached) } else { advice };
        self.spread_out(least.max(advice))
    }

    /// Takes a request out of its session, which no server knows any more, to be given another; false if it was moved
    /// too often.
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

    /// Gives those without a session a number in one that has room.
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
