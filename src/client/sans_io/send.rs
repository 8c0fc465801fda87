//! Writes the requests that wait for a server into a datagram, and records each attempt.
//!
//! **Not here**: which server a request goes to, and when (`retries`); the rules for requests with data (`data`).

use ordain_types::{LocalTime, ServerId, SessionId, Span};
use ordain_wire::client::{RequestView, put_session};
use ordain_wire::since::put_since;
use ordain_wire::{BodyWriter, OVERHEAD, Participants};

use super::in_flight::Queue;
use super::{LEVELS, Machine, backoff};

impl Machine {
    /// Writes as many requests as fit, and returns the session for the envelope.
    pub(super) fn put_requests(&mut self, now: LocalTime, server: ServerId, body: &mut BodyWriter<'_>) -> SessionId {
        let Some(first) = self.out[server.index()].first() else { return SessionId::default() };
        let reads_data = self.auth.offered(now, server).reads_data();
        let (envelope, most) = match self.pool.get(first) {
            flight if flight.data_len > 0 && !reads_data => (self.label(first), 1),
            flight => (self.sessions.get(flight.session).id, self.config.requests_per_datagram),
        };
        let (mut in_force, mut named, timeout) = (envelope, None, self.attempt_timeout(server, 0));
        for _ in 0..most {
            let Some(slot) = self.out[server.index()].first() else { break };
            let since = *self.pool.get_mut(slot).since.get_or_insert(self.latest.last);
            let whole = body.len();
            if named != Some(since) {
                named = Some(since);
                if self.latest.is_enabled && put_since(body, &mut in_force, since).is_err() {
                    break;
                }
            }
            let flight = self.pool.get(slot);
            let written = put_session(body, &mut in_force, self.sessions.get(flight.session).id).ok();
            let written = written.and_then(|()| match flight.data_len {
                0 => self.request(slot).put(body).ok().map(|()| 0),
                _ if whole > 0 && !reads_data => None,
                _ => self.put_send(slot, whole == 0, body).ok(),
            });
            // A retry starts a new datagram if this one would exceed its size limit.
            let is_long = flight.attempts > 0 && whole > 0 && body.len() + OVERHEAD > self.size_limit(server, flight);
            let Some(bytes) = written.filter(|_| !is_long) else {
                body.truncate(whole);
                break;
            };
            if !self.pool.get_mut(slot).note_written(server, bytes) {
                break;
            }
            self.note_sent(slot, (now, timeout), server, body);
        }
        envelope
    }

    #[inline]
    pub(super) fn request(&self, slot: u32) -> RequestView<'_> {
        let flight = self.pool.get(slot);
        RequestView {
            request: flight.request,
            tx: flight.tx,
            depth: flight.depth,
            retry: flight.attempts > 0,
            participants: Participants::new(self.pool.participants(slot)),
        }
    }

    /// Moves a request that was written to the end of `body` from the server's queue to those that wait for its answer.
    /// `timeout` is that of a first attempt.
    #[inline(always)]
    fn note_sent(&mut self, slot: u32, (now, timeout): (LocalTime, Span), server: ServerId, body: &BodyWriter<'_>) {
        let (flight, at) = (self.pool.get_mut(slot), server.index());
        let mut level = 0;
        if flight.attempts == 0 {
            flight.sent = now;
        } else {
            self.counters.retries += 1;
            // The first retry at a live server does not raise the backoff level.
            let is_repeat = flight.here > 0 && !self.health[at].avoid;
            level = u8::try_from(flight.attempts - u32::from(is_repeat)).unwrap_or(LEVELS).min(LEVELS - 1);
        }
        flight.attempts += 1;
        flight.here = flight.here.saturating_add(1);
        flight.datagram_len = u16::try_from(body.len() + OVERHEAD).unwrap_or(u16::MAX);
        flight.resent = now;
        flight.expires = now.plus(if level == 0 { timeout } else { backoff(timeout, level) });
        // It stays at the same server, so the credits do not change.
        flight.queue = Queue::Wait(level);
        self.pool.queues.remove(&mut self.out[at], slot);
        self.pool.queues.push_back(&mut self.wait[at][usize::from(level)], slot);
        self.waits_used[at] = self.waits_used[at].max(usize::from(level) + 1);
    }
}
