//! Writes the requests that wait for a server into a datagram, and records each attempt.
//!
//! **Not here**: which server a request goes to, and when (`retries`).

use super::in_flight::Queue;
use super::{LEVELS, Machine};
use crate::types::{LocalTime, ServerId, SessionId};
use crate::wire::client::{RequestView, put_session};
use crate::wire::since::put_since;
use crate::wire::{BodyWriter, OVERHEAD, Participants};

impl Machine {
    pub(super) fn put_requests(
        &mut self,
        now: LocalTime,
        server: ServerId,
        mut in_force: SessionId,
        body: &mut BodyWriter<'_>,
    ) {
        let longest = self.mtu[server.index()].outbound.limit(self.config.payload_max, true);
        let mut named = None;
        for _ in 0..self.config.requests_per_datagram {
            let Some(slot) = self.out[server.index()].first() else { return };
            let since = *self.pool.get_mut(slot).since.get_or_insert(self.latest.last);
            let flight = self.pool.get(slot);
            let session = self.sessions.get(flight.session).id;
            let request = RequestView {
                request: flight.request,
                tx: flight.tx,
                depth: flight.depth,
                retry: flight.attempts > 0,
                participants: Participants::new(self.pool.participants(slot)),
            };
            let whole = body.len();
            if named != Some(since) {
                named = Some(since);
                if self.latest.is_enabled && put_since(body, &mut in_force, since).is_err() {
                    return;
                }
            }
            let fits = put_session(body, &mut in_force, session).and_then(|()| request.put(body)).is_ok();
            // A retry starts a new datagram if this one would exceed the size limit for retries.
            let is_long = request.retry && whole > 0 && body.len() + OVERHEAD > longest;
            if !fits || is_long {
                return body.truncate(whole);
            }
            self.dequeue(slot);
            self.pool.get_mut(slot).datagram_len = u16::try_from(body.len() + OVERHEAD).unwrap_or(u16::MAX);
            self.note_sent(slot, now, server);
        }
    }

    fn note_sent(&mut self, slot: u32, now: LocalTime, server: ServerId) {
        let attempts = self.pool.get(slot).attempts;
        self.counters.retries += u64::from(attempts > 0);
        // The first retry at a live server does not raise the backoff level.
        let is_repeat = self.pool.get(slot).here > 0 && !self.health[server.index()].avoid;
        let level = u8::try_from(attempts - u32::from(is_repeat)).unwrap_or(LEVELS).min(LEVELS - 1);
        let expires = now.plus(self.attempt_timeout(server, level));
        let flight = self.pool.get_mut(slot);
        if flight.attempts == 0 {
            flight.sent = now;
        }
        flight.attempts += 1;
        flight.here = flight.here.saturating_add(1);
        flight.resent = now;
        if flight.once.contains(server) {
            flight.again.insert(server);
        }
        flight.once.insert(server);
        flight.expires = expires;
        self.enqueue(slot, Queue::Wait(level));
    }
}
