//! Writes the requests that wait for a server into a datagram, and records each attempt.
//!
//! **Not here**: which server a request goes to, and when (`retries`); the rules for requests with data (`data`).

use ordain_types::{Instance, LocalTime, ServerId, ServerSet, SessionId, Span};
use ordain_wire::bulk::{Extras, pad};
use ordain_wire::client::{RequestView, put_session};
use ordain_wire::data::send::SendView;
use ordain_wire::encryption::Encryption;
use ordain_wire::history::Landmark;
use ordain_wire::since::put_since;
use ordain_wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, OVERHEAD, PAYLOAD_MIN, Participants, body_max, serial};

use super::{Machine, next};
use crate::outbox::{Outbox, Path};
use crate::sans_io::backoff::{LEVELS, backoff};
use crate::sans_io::in_flight::{InFlight, Queue};
use crate::sans_io::types::Choice;

impl Machine {
    /// Writes one datagram for `server` into `buf`, with as much as fits; returns its length, 0 if there is nothing.
    ///
    /// `now` must have been read before the datagram is sent.
    pub fn fill(&mut self, now: LocalTime, server: ServerId, buf: &mut [u8]) -> usize {
        if let Some(len) = self.fill_proof(server, buf) {
            return len;
        }
        if let Some(last) = self.sessions.rotate()
            && self.config.choice == Choice::Spread
            && self.sessions.open() < self.sessions.len().min(self.config.servers)
        {
            // With fewer sessions than servers, rotate the session's home so that all servers get requests.
            let it = self.sessions.get_mut(last);
            it.home = next(it.home, self.config.servers);
        }
        let full = self.config.payload_max.min(buf.len());
        if full < PAYLOAD_MIN {
            return 0;
        }
        let is_blocked = self.latest.blocks_requests(self.config.servers);
        let opens = !self.opens[server.index()].is_empty() || self.latest.is_unsent(server) || is_blocked;
        let steps = self.out[server.index()].first().map_or(0, |slot| self.pool.get(slot).size_steps());
        let is_retry = steps > 0;
        let mtu = &mut self.mtu[server.index()];
        mtu.outbound.expire(now);
        mtu.inbound.expire(now);
        // OPENs that stay unanswered may have shared too long a datagram, and so may their answers.
        let steps = if opens { self.open_attempts.div_ceil(2).max(steps) } else { steps };
        let (payload, reply_max) = (mtu.outbound.below(full, steps), mtu.inbound.below(full, steps));
        let reply_max = if reply_max < full { u16::try_from(reply_max).unwrap_or(0) } else { 0 };
        // Where clear text is allowed, an OPEN in clear also finds a server that has gone back to an older release.
        let encrypts = if opens { self.auth.channel.is_required() } else { self.auth.channel.encrypts(server) };
        // A retry uses no extension, so that a server of any release can read it.
        let offered = if is_retry { Extras::default() } else { self.auth.offered(now, server) };
        let nonce_len = if encrypts { offered.with(Encryption::On).nonce_len() } else { 0 };
        let payload = payload - nonce_len;
        let mut session = self.connections[server.index()].packet().as_session();
        let mut body = BodyWriter::new(&mut buf[ENVELOPE_LEN..ENVELOPE_LEN + body_max(payload)]);
        if opens {
            self.put_handshake(now, server, &mut body);
        } else {
            session = self.put_requests(now, server, OVERHEAD + nonce_len, &mut body);
            if offered.reads_pad() && self.out[server.index()].first().is_some() && !self.sends_alone(server) {
                pad(&mut body, body_max(payload));
            }
        }
        let len = body.len();
        if len == 0 {
            return 0;
        }
        self.counters.sent += 1;
        self.connections[server.index()].note_sent();
        let (envelope, serial) = (self.envelope(session), serial::of_count(self.counters.sent));
        if encrypts {
            let head = self.auth.head(reply_max, serial);
            return self.auth.channel.seal((server, offered), buf, &envelope, head, len);
        }
        self.auth.seal(offered, len).with_serial(buf, &envelope, reply_max, serial, len)
    }

    /// The session of this client's RELAY messages. It is random, so that no recorded reply is taken.
    pub(super) fn relay_session(&self) -> SessionId {
        SessionId { nonce: self.config.seed | 1 << 63, ..SessionId::default() }
    }

    /// What a server has announced last.
    pub(crate) const fn offered_by(&self, server: ServerId) -> Extras {
        self.auth.last_offered(server)
    }

    /// Like [`Machine::fill`], with RELAY messages. So calls need no second socket, and are encrypted like requests.
    pub(crate) fn fill_relays(
        &mut self,
        now: LocalTime,
        server: ServerId,
        outbox: &mut Outbox,
        buf: &mut [u8],
    ) -> usize {
        let envelope = ClientEnvelope { instance: Instance::NONE, ..self.envelope(self.relay_session()) };
        let path = Path { server, offered: self.offered_by(server), envelope, payload_max: self.config.payload_max };
        outbox.fill(now, &path, &mut self.auth.channel, buf)
    }

    /// Writes as many requests as fit, and returns the session for the envelope.
    fn put_requests(
        &mut self,
        now: LocalTime,
        server: ServerId,
        overhead: usize,
        body: &mut BodyWriter<'_>,
    ) -> SessionId {
        let Some(first) = self.out[server.index()].first() else { return SessionId::default() };
        let reads_data = self.auth.offered(now, server).reads_data();
        let packet = self.connections[server.index()].packet();
        let (envelope, mut most) = match self.pool.get(first) {
            flight if flight.data_len > 0 && !reads_data => (self.label(first), 1),
            _ => (packet.as_session(), self.config.requests_per_datagram),
        };
        let (mut in_force, mut named, timeout) = (envelope, None, self.attempt_timeout(server, 0));
        // Where a label takes its place in the envelope, the packet is the first message.
        let fits = put_session(body, &mut in_force, packet.as_session());
        debug_assert!(fits.is_ok(), "the body is empty");
        let empty = body.len();
        // A landmark holds for the rest of the datagram, so after one each request needs its own.
        let (mut landmark, mut is_careful) =
            (Landmark::NONE, self.latest.check_silence(now) || self.before_loss.is_some());
        while most > 0 {
            let Some(slot) = self.out[server.index()].first() else { break };
            let (flight, whole) = (self.pool.get(slot), body.len());
            if is_careful || flight.has_token || flight.attempts > 0 {
                let before = std::mem::replace(&mut landmark, self.landmark_for(slot));
                is_careful = true;
                if landmark != before && self.latest.is_enabled && landmark.put(body, &mut in_force).is_err() {
                    break;
                }
            }
            let since = *self.pool.get_mut(slot).since.get_or_insert(self.latest.last);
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
                _ if whole > empty && !reads_data => None,
                _ => self.put_send(slot, whole == empty, body).ok(),
            });
            // A retry starts a new datagram if this one would exceed its size limit.
            let is_long =
                flight.attempts > 0 && whole > empty && body.len() + overhead > self.size_limit(server, flight);
            let Some(bytes) = written.filter(|_| !is_long) else {
                body.truncate(whole);
                break;
            };
            if flight.once.contains(server) && flight.data_sent == 0 {
                *self.pool.repeated_in(slot, server) = packet.short_number();
            }
            if !self.pool.get_mut(slot).note_written(server, bytes) {
                break;
            }
            self.note_sent(slot, (now, timeout), server, body.len() + overhead);
            most -= 1;
            if most > 0 && !is_careful {
                most = self.put_run(slot, (most, reads_data), overhead, body);
            }
        }
        envelope
    }

    /// After a first attempt, writes up to `most` more that have its session and token, and so also get its timer.
    /// Returns what is left of `most`.
    #[inline(always)]
    fn put_run(
        &mut self,
        head: u32,
        (mut most, reads_data): (usize, bool),
        overhead: usize,
        body: &mut BodyWriter<'_>,
    ) -> usize {
        let InFlight { session, since, asked, sent, expires, .. } = *self.pool.get(head);
        let Some(first) = self.out[asked.index()].first() else { return most };
        let (mut slot, mut last, mut once) = (first, None, ServerSet::default());
        once.insert(asked);
        while most > 0 {
            let flight = self.pool.get(slot);
            let is_new = flight.attempts == 0 && flight.once.is_empty() && !flight.has_token;
            if !is_new || flight.session != session || flight.since.or(Some(self.latest.last)) != since {
                break;
            }
            let fits = match flight.data_len {
                0 => put_unrolled(self.request(slot), body),
                _ => reads_data && SendView::new(self.request(slot), self.pool.data(slot)).put(body).is_ok(),
            };
            if !fits {
                break;
            }
            let flight = self.pool.get_mut(slot);
            (flight.since, flight.sent, flight.resent, flight.expires) = (since, sent, sent, expires);
            (flight.attempts, flight.here, flight.once, flight.queue) = (1, 1, once, Queue::Wait(0));
            flight.datagram_len = u16::try_from(body.len() + overhead).unwrap_or(u16::MAX);
            (last, most) = (Some(slot), most - 1);
            let Some(next) = self.pool.queues.after(slot) else { break };
            slot = next;
        }
        if let Some(last) = last {
            self.pool.queues.remove_run(&mut self.out[asked.index()], first, last);
            self.pool.queues.push_run(&mut self.wait[asked.index()][0], first, last);
        }
        most
    }

    #[inline(always)]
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

    /// Moves a request that was just written from the server's queue to those that wait for its answer.
    /// `timeout` is that of a first attempt.
    #[inline(always)]
    fn note_sent(&mut self, slot: u32, (now, timeout): (LocalTime, Span), server: ServerId, datagram_len: usize) {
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
        flight.datagram_len = u16::try_from(datagram_len).unwrap_or(u16::MAX);
        flight.resent = now;
        flight.expires = now.plus(if level == 0 { timeout } else { backoff(timeout, level) });
        // It stays at the same server, so the credits do not change.
        flight.queue = Queue::Wait(level);
        self.pool.queues.remove(&mut self.out[at], slot);
        self.pool.queues.push_back(&mut self.wait[at][usize::from(level)], slot);
        self.waits_used[at] = self.waits_used[at].max(usize::from(level) + 1);
    }
}

/// Writes a request, and returns whether it fits. Where the compiler knows its length, it needs no call to copy it.
#[inline(always)]
fn put_unrolled(request: RequestView<'_>, body: &mut BodyWriter<'_>) -> bool {
    let with = |len| RequestView { participants: Participants::new(&request.participants.bytes()[..len]), ..request };
    match request.participants.len() {
        1 => with(4).put(body),
        2 => with(8).put(body),
        _ => request.put(body),
    }
    .is_ok()
}
