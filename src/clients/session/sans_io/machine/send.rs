//! Writes the requests that wait for a server into a datagram, and records each attempt.
//!
//! **Terms.** A *landmark* identifies a history by one of its transactions (`history`). A request's *since* is an order
//! number from before its first attempt. An envelope's session field carries the *packet*, which numbers the datagram
//! (`connection`).
//! **Not here**: which server a request goes to, and when (`retries`); the rules for requests with data (`data`).

use ordain_types::{Instance, LocalTime, OrderNo, ServerId, ServerSet, SessionId, Span};
use ordain_wire::bulk::{Extras, pad};
use ordain_wire::client::{RequestView, put_session};
use ordain_wire::connection::Packet;
use ordain_wire::data::send::SendView;
use ordain_wire::history::Landmark;
use ordain_wire::since::put_since;
use ordain_wire::timing::Timed;
use ordain_wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, Full, OVERHEAD, PAYLOAD_MIN, Participants, body_max};

use super::{Machine, next};
use crate::outbox::{Outbox, Path};
use crate::sans_io::backoff::{LEVELS, backoff};
use crate::sans_io::in_flight::{InFlight, Queue};
use crate::sans_io::types::Choice;

/// What a datagram has stated last. Each value holds for the requests that follow, so only a change is written.
pub(super) struct InForce {
    pub(super) session: SessionId,
    landmark: Landmark,
    since: Option<OrderNo>,
}

impl InForce {
    /// What holds before the first message of a datagram.
    pub(super) const fn at_start(packet: Packet) -> Self {
        Self { session: packet.as_session(), landmark: Landmark::NONE, since: None }
    }
}

/// What a datagram carries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cargo {
    Handshake,
    Requests,
    /// Pieces of long data.
    Pieces,
    Lookups,
}

/// How long one datagram may be, and how it is sealed.
struct Framing {
    /// The longest datagram, not counting the nonce.
    payload: usize,
    /// The longest reply; 0 leaves that to the server.
    reply_max: u16,
    /// It begins with a retry, and so stays as short as it can be.
    is_retry: bool,
    /// The length of the nonce; 0 in clear text.
    nonce_len: usize,
    /// The server's extensions that the datagram may use.
    offered: Extras,
}

impl Machine {
    /// Writes one datagram for `server` into `buf`, with as much as fits; returns its length, 0 if there is nothing.
    ///
    /// `now` must have been read before the datagram is sent.
    pub fn fill(&mut self, now: LocalTime, server: ServerId, buf: &mut [u8]) -> usize {
        if let Some(len) = self.fill_proof(server, buf) {
            return len;
        }
        let payload_max = self.config.payload_max.min(buf.len());
        if payload_max < PAYLOAD_MIN {
            return 0;
        }
        if self.paths[server.index()].has_unsent_probe() {
            return self.fill_probe(now, server, buf);
        }
        self.rotate_sessions();
        let cargo = self.choose_cargo(now, server);
        let framing = self.choose_framing(now, server, payload_max, cargo);
        let mut body = BodyWriter::new(&mut buf[ENVELOPE_LEN..ENVELOPE_LEN + body_max(framing.payload)]);
        match cargo {
            Cargo::Handshake => self.put_handshake(now, server, &mut body),
            Cargo::Pieces => self.put_pieces(now, server, &mut body),
            Cargo::Lookups => self.put_lookups(now, server, &mut body),
            Cargo::Requests => {
                self.put_requests(now, server, OVERHEAD + framing.nonce_len, &mut body);
                // The kernel batches only datagrams of equal length, so pad this one.
                if !framing.is_retry && self.has_more_for_batch(server) {
                    pad(&mut body, body_max(framing.payload));
                }
            }
        }
        let body_len = body.len();
        if body_len == 0 {
            return 0;
        }
        self.seal_datagram(server, &framing, buf, body_len)
    }

    /// Chooses what the next datagram to `server` carries. Short requests go before long data.
    #[inline(always)]
    fn choose_cargo(&mut self, now: LocalTime, server: ServerId) -> Cargo {
        let requests_await_probe = self.latest.blocks_requests(self.config.servers);
        if self.has_unsent_open(server) || requests_await_probe {
            return Cargo::Handshake;
        }
        if self.lookups.has_unsent(server) {
            return Cargo::Lookups;
        }
        if !self.has_short_request_ready(server) {
            self.queue_uploads(now, server);
            if !self.has_short_request_ready(server) {
                return Cargo::Pieces;
            }
        }
        Cargo::Requests
    }

    /// Whether the next request in this server's queue may go, and needs no upload.
    #[inline(always)]
    fn has_short_request_ready(&self, server: ServerId) -> bool {
        let is_short = self.out[server.index()].first().is_some_and(|slot| !self.pool.get(slot).has_long_data());
        is_short && self.may_pass_uploads(server)
    }

    /// Whether another datagram to `server` follows, and may leave in one batch with the one just written.
    #[inline(always)]
    fn has_more_for_batch(&self, server: ServerId) -> bool {
        self.has_short_request_ready(server) && !self.sends_alone(server)
    }

    /// Chooses the size, the encryption and the extensions of the next datagram to `server`.
    #[inline(always)]
    fn choose_framing(&mut self, now: LocalTime, server: ServerId, payload_max: usize, cargo: Cargo) -> Framing {
        let first = self.out[server.index()].first().map(|slot| self.pool.get(slot));
        let is_retry = first.is_some_and(|flight| flight.attempts > 0);
        let needs_smallest = match cargo {
            Cargo::Requests => first.is_some_and(InFlight::needs_smallest),
            Cargo::Handshake => self.open_attempts >= 2,
            Cargo::Lookups => true,
            Cargo::Pieces => self.upload_needs_smallest(server),
        };
        self.has_fallen_back |= needs_smallest;
        let usual = self.paths[server.index()].limit(now).min(payload_max);
        let reply_limit = if needs_smallest { PAYLOAD_MIN } else { usual };
        // Acknowledged pieces are repaired one by one, so the probes have time to find the size for them.
        let payload = if cargo == Cargo::Pieces && self.auth.acknowledges_pieces(server) { usual } else { reply_limit };
        // Zero leaves the size of replies to the server.
        let reply_max = if reply_limit < payload_max { u16::try_from(reply_limit).unwrap_or(0) } else { 0 };

        let offered = self.auth.offered(server);
        let nonce_len = self.nonce_len(offered);
        Framing { payload: payload - nonce_len, reply_max, is_retry, nonce_len, offered }
    }

    /// Numbers the datagram whose body is in `buf`, and seals it. Returns its length.
    #[inline(always)]
    fn seal_datagram(&mut self, server: ServerId, framing: &Framing, buf: &mut [u8], body_len: usize) -> usize {
        // The envelope's session field carries the datagram's packet number. Sessions are named in the body.
        let packet = self.connections[server.index()].packet().as_session();
        self.connections[server.index()].note_sent();
        self.seal(framing.offered, packet, framing.reply_max, buf, body_len)
    }

    /// Counts the datagram whose body is in `buf`, adds its envelope, and encrypts or authenticates it. Returns its
    /// length.
    #[inline(always)]
    pub(super) fn seal(
        &mut self,
        offered: Extras,
        session: SessionId,
        reply_max: u16,
        buf: &mut [u8],
        len: usize,
    ) -> usize {
        self.counters.sent += 1;
        let envelope = self.envelope(session);
        if self.auth.channel.encrypts() {
            let head = self.auth.head(reply_max);
            return self.auth.channel.seal(offered, buf, &envelope, head, len);
        }
        self.auth.seal(offered, len).for_server(buf, &envelope, reply_max, len)
    }

    /// Lets the next requests use another session.
    #[inline]
    fn rotate_sessions(&mut self) {
        let Some(last) = self.sessions.rotate() else { return };
        if self.config.choice == Choice::Spread && self.sessions.open() < self.sessions.len().min(self.config.servers) {
            // With fewer sessions than servers, rotate the session's home so that all servers get requests.
            let session = self.sessions.get_mut(last);
            session.home = next(session.home, self.config.servers);
        }
    }

    /// The session of this client's RELAY messages. It is random, so that no recorded reply is taken.
    pub(super) fn relay_session(&self) -> SessionId {
        SessionId { nonce: self.config.seed | 1 << 63, ..SessionId::default() }
    }

    /// Like [`Machine::fill`], with RELAY messages. So calls need no second socket, and are encrypted like requests.
    pub fn fill_relays(&mut self, now: LocalTime, server: ServerId, outbox: &mut Outbox, buf: &mut [u8]) -> usize {
        let envelope = ClientEnvelope { instance: Instance::NONE, ..self.envelope(self.relay_session()) };
        let path = Path { server, offered: self.auth.offered(server), envelope, payload_max: self.config.payload_max };
        outbox.fill(now, &path, &mut self.auth.channel, buf)
    }

    /// Writes as many requests as fit.
    /// Each request that is written in full leaves the send queue, and its retry timer starts. `overhead` is the
    /// datagram's length without its body.
    fn put_requests(&mut self, now: LocalTime, server: ServerId, overhead: usize, body: &mut BodyWriter<'_>) {
        let packet = self.connections[server.index()].packet();
        let mut requests_left = self.config.requests_per_datagram;
        let mut in_force = InForce::at_start(packet);
        let timeout = self.attempt_timeout(server, 0);
        let mut needs_landmarks = self.check_history_in_doubt(now);
        while requests_left > 0 {
            let Some(slot) = self.out[server.index()].first() else { break };
            let flight = self.pool.get(slot);
            if flight.has_long_data() {
                break;
            }
            let len_before = body.len();
            let is_first = len_before == 0;
            // A landmark holds for the rest of the datagram, so after one each request needs its own.
            needs_landmarks = needs_landmarks || flight.has_token || flight.attempts > 0;
            // A prefix has no effect without its request, so the part that did fit may stay.
            let Ok(()) = self.put_prefix(now, slot, needs_landmarks, &mut in_force, body) else { break };
            let flight = self.pool.get(slot);
            let written = self.put_request(slot, is_first, &mut in_force.session, body);
            // A retry starts a new datagram if this one would exceed its size limit.
            let is_too_long = flight.needs_smallest() && !is_first && body.len() + overhead > PAYLOAD_MIN;
            let bytes = match written {
                Some(bytes) if !is_too_long => bytes,
                _ => {
                    // Take back the request and all that was written for it. It stays queued for the next datagram.
                    body.truncate(len_before);
                    break;
                }
            };
            if flight.tried.contains(server) && flight.data_sent == 0 {
                // A retry at this server begins here. The refusal `forbidden` covers all attempts only if it answers
                // this packet or a later one (R-RIGHTS).
                *self.pool.repeated_in(slot, server) = packet.short_number();
            }
            let is_complete = self.pool.get_mut(slot).note_written(server, bytes);
            if !is_complete {
                // The next piece goes into this datagram too, if it fits whole.
                continue;
            }
            self.note_sent(slot, now, timeout, server);
            requests_left -= 1;
            if requests_left > 0 && !needs_landmarks {
                // This is the fast path for the following requests that need no prefix of their own.
                requests_left = self.put_run(slot, requests_left, body);
            }
        }
    }

    /// Whether the servers may have lost transactions that this client has seen: it has had no answer for a while,
    /// which this call notes, or it knows of a loss that the program has not accepted yet.
    #[inline(always)]
    pub(super) fn check_history_in_doubt(&mut self, now: LocalTime) -> bool {
        let is_unconfirmed = self.latest.check_silence(now);
        is_unconfirmed || self.before_loss.is_some()
    }

    /// Writes the messages that precede a request, as far as it needs them. LANDMARK names a transaction that the
    /// server's history must have, SINCE has the retry token's order number, and TIMED asks for the server's timing.
    #[inline(always)]
    pub(super) fn put_prefix(
        &mut self,
        now: LocalTime,
        slot: u32,
        needs_landmark: bool,
        in_force: &mut InForce,
        body: &mut BodyWriter<'_>,
    ) -> Result<(), Full> {
        if needs_landmark {
            self.put_landmark_if_changed(slot, in_force, body)?;
        }
        self.put_since_if_changed(slot, in_force, body)?;
        if self.pool.get(slot).is_timed {
            Timed { echo: now.get() }.put(body, &mut in_force.session)?;
        }
        Ok(())
    }

    /// Writes a request's landmark, unless that is in force already.
    #[inline(always)]
    fn put_landmark_if_changed(
        &mut self,
        slot: u32,
        in_force: &mut InForce,
        body: &mut BodyWriter<'_>,
    ) -> Result<(), Full> {
        let landmark = self.landmark_for(slot);
        if landmark != in_force.landmark {
            landmark.put(body, &mut in_force.session)?;
            in_force.landmark = landmark;
        }
        Ok(())
    }

    /// Writes a request's since, unless that is in force already.
    #[inline(always)]
    fn put_since_if_changed(
        &mut self,
        slot: u32,
        in_force: &mut InForce,
        body: &mut BodyWriter<'_>,
    ) -> Result<(), Full> {
        // The first attempt fixes this number for all retries (R-ONCE).
        let since = *self.pool.get_mut(slot).since.get_or_insert(self.latest.last);
        if in_force.since != Some(since) {
            put_since(body, &mut in_force.session, since)?;
            in_force.since = Some(since);
        }
        Ok(())
    }

    /// Writes one request behind its session. Returns how many bytes of data it wrote, or `None` if the request needs
    /// another datagram. Only the first of a datagram is cut into pieces.
    #[inline(always)]
    fn put_request(
        &self,
        slot: u32,
        is_first: bool,
        in_force: &mut SessionId,
        body: &mut BodyWriter<'_>,
    ) -> Option<usize> {
        let flight = self.pool.get(slot);
        put_session(body, in_force, self.sessions.get(flight.session).id).ok()?;
        if flight.data_len == 0 {
            self.request(slot).put(body).ok()?;
            return Some(0);
        }
        self.put_send(slot, is_first, body).ok()
    }

    /// After the first attempt of `head`, writes up to `left` more first attempts, which share its timer. Returns what
    /// is left of `left`.
    ///
    /// Nothing is written between them. So each must have the head's session and `since`, and no stored token, which
    /// would need a landmark. A request that has no `since` yet gets the latest order number.
    #[inline(always)]
    fn put_run(&mut self, head: u32, mut left: usize, body: &mut BodyWriter<'_>) -> usize {
        let InFlight { session, since, asked, sent, expires, .. } = *self.pool.get(head);
        let Some(first) = self.out[asked.index()].first() else { return left };
        let mut slot = first;
        let mut last = None;
        let mut tried = ServerSet::default();
        tried.insert(asked);
        while left > 0 {
            let flight = self.pool.get(slot);
            let is_new = flight.attempts == 0 && flight.tried.is_empty() && !flight.has_token;
            let continues_run = is_new
                && !flight.is_timed
                && flight.session == session
                && flight.since.or(Some(self.latest.last)) == since;
            if !continues_run {
                break;
            }
            let fits = match flight.data_len {
                0 => put_unrolled(self.request(slot), body),
                _ if flight.has_long_data() => false,
                _ => SendView::new(self.request(slot), self.pool.data(slot)).put(body).is_ok(),
            };
            if !fits {
                break;
            }
            // This is what `note_written` and `note_sent` do for a first attempt. The queues change once, below.
            let flight = self.pool.get_mut(slot);
            flight.since = since;
            flight.sent = sent;
            flight.resent = sent;
            flight.expires = expires;
            flight.attempts = 1;
            flight.attempts_here = 1;
            flight.tried = tried;
            flight.queue = Queue::Wait(0);
            last = Some(slot);
            left -= 1;
            let Some(next) = self.pool.queues.after(slot) else { break };
            slot = next;
        }
        if let Some(last) = last {
            self.pool.queues.remove_run(&mut self.out[asked.index()], first, last);
            self.pool.queues.push_run(&mut self.wait[asked.index()][0], first, last);
        }
        left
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
    fn note_sent(&mut self, slot: u32, now: LocalTime, timeout: Span, server: ServerId) {
        let level = self.count_attempt(slot, now, server);
        let flight = self.pool.get_mut(slot);
        let server_index = server.index();
        flight.expires = now.plus(if level == 0 { timeout } else { backoff(timeout, level) });
        // It stays at the same server, so the credits do not change.
        flight.queue = Queue::Wait(level);
        self.pool.queues.remove(&mut self.out[server_index], slot);
        self.pool.queues.push_back(&mut self.wait[server_index][usize::from(level)], slot);
        self.waits_used[server_index] = self.waits_used[server_index].max(usize::from(level) + 1);
    }

    /// Counts an attempt that is sent now, and returns its level of backoff.
    #[inline(always)]
    pub(super) fn count_attempt(&mut self, slot: u32, now: LocalTime, server: ServerId) -> u8 {
        let flight = self.pool.get_mut(slot);
        let mut level = 0;
        if flight.attempts == 0 {
            flight.sent = now;
        } else {
            self.counters.retries += 1;
            // The first retry at a live server does not raise the backoff level.
            let is_repeat = flight.attempts_here > 0 && !self.health[server.index()].avoid;
            level = u8::try_from(flight.attempts - u32::from(is_repeat)).unwrap_or(LEVELS).min(LEVELS - 1);
        }
        flight.attempts += 1;
        flight.has_new_landmark = false;
        flight.attempts_here = flight.attempts_here.saturating_add(1);
        flight.resent = now;
        level
    }
}

/// Writes a request, and returns whether it fits. Where the compiler knows its length, it needs no call to copy it.
#[inline(always)]
fn put_unrolled(request: RequestView<'_>, body: &mut BodyWriter<'_>) -> bool {
    let with_len =
        |len| RequestView { participants: Participants::new(&request.participants.bytes()[..len]), ..request };
    // A participant takes 4 bytes. All arms write the same, but the first two with a constant length.
    let written = match request.participants.len() {
        1 => with_len(4).put(body),
        2 => with_len(8).put(body),
        _ => request.put(body),
    };
    written.is_ok()
}
