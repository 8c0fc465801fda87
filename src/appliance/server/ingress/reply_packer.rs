//! Packs the messages to each client into datagrams, and seals them.
//!
//! **Limits**: [`OPEN_MAX`] datagrams under construction. **Not here**: how much an address may get
//! (`address_validation`).
use std::net::SocketAddr;

use ordain_engine::backend::{Io, SocketId};
use ordain_keys::accepted::ClientKeys;
use ordain_keys::aes_mac;
use ordain_keys::keyring::KeySlot;
use ordain_stats::metrics;
use ordain_types::{Instance, Principal, SessionId};
use ordain_wire::answer::ANSWER;
use ordain_wire::answer_run::AnswerRun;
use ordain_wire::bulk::{AesMac, Extras, Seal, pad};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::client::put_session;
use ordain_wire::encryption::{Encryption, Nonces, ServerHead};
use ordain_wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, Full, Notice, PAYLOAD_MIN, body_max};

use super::OPEN_MAX;
use crate::messages::{Reply, Trust};

/// A datagram under construction.
pub(super) struct Packet {
    pub(super) address: SocketAddr,
    /// Where the first message's request came in. A client uses one address of a server at a time.
    socket: SocketId,
    pub(super) envelope: ClientEnvelope,
    key: KeySlot,
    generation: u8,
    /// The highest trust level among the messages in this datagram.
    pub(super) trust: Trust,
    /// What the client can read, and what this server can.
    pub(super) extras: Extras,
    offer: Extras,
    nonces: Nonces,
    session: SessionId,
    /// The latest credit among the messages in this datagram.
    grant: u16,
    /// The longest body that reaches the client, and whether that is less than the configured size.
    body_max: usize,
    is_narrow: bool,
    pub(super) len: usize,
    bytes: Box<[u8]>,
}

/// The datagrams under construction in one turn.
pub(super) struct Packets {
    open: Vec<Packet>,
    used: usize,
    pub(super) body_max: usize,
}

impl Packet {
    fn begin(&mut self, reply: &Reply, instance: Instance, longest: usize) {
        self.body_max = longest - reply.extras.nonce_len();
        self.is_narrow = false;
        self.address = reply.address;
        self.key = reply.key;
        self.trust = reply.trust;
        self.envelope = ClientEnvelope { instance, principal: reply.principal, session: reply.session };
        self.session = reply.session;
        self.extras = reply.extras;
        self.socket = reply.socket.into();
        self.generation = reply.generation;
        self.grant = 0;
        self.len = 0;
    }

    /// Lowers the size limit to what the client's path carries. Every message fits the smallest possible limit.
    fn limit_to_path(&mut self, limit: u16) {
        // Zero means that the client has no limit.
        if limit == 0 {
            return;
        }
        let body = body_max(usize::from(limit).max(PAYLOAD_MIN)) - self.extras.nonce_len();
        if body < self.body_max {
            self.body_max = body;
            self.is_narrow = true;
        }
    }

    /// Pads a datagram to full length when another follows, so that both leave in one GSO batch.
    fn pad_to_full_length(&mut self) {
        if self.extras.reads_pad() && !self.is_narrow {
            let mut body = BodyWriter::after(&mut self.bytes[ENVELOPE_LEN..], self.len);
            pad(&mut body, self.body_max);
            self.len = body.len();
        }
    }

    /// Appends messages, preceded by a session switch if needed. Returns how many bytes fitted: all or none, but
    /// a run of answers may be split between two of them.
    #[inline(always)]
    fn append(&mut self, session: SessionId, messages: &[u8], body_max: usize) -> usize {
        let switch = if session == self.session { 0 } else { HEAD_LEN + size_of::<SessionId>() };
        let room = body_max.saturating_sub(self.len + switch);
        let message = if messages.len() <= room { messages } else { answers_within(&messages[..room]) };
        if message.is_empty() {
            return 0;
        }
        let free = &mut self.bytes[ENVELOPE_LEN + self.len..][..switch + message.len()];
        let (head, rest) = free.split_at_mut(switch);
        if switch > 0 {
            let fits = put_session(&mut BodyWriter::new(head), &mut self.session, session);
            debug_assert!(fits.is_ok(), "the space is of its size");
        }
        self.len += switch + message.len();
        rest.copy_from_slice(message);
        message.len()
    }

    /// Moves as many of a run's answers here as fit, preceded by a session switch if needed.
    #[inline]
    fn append_run(&mut self, session: SessionId, run: &mut AnswerRun<'_>) -> Result<(), Full> {
        let mut body = BodyWriter::after(&mut self.bytes[ENVELOPE_LEN..][..self.body_max], self.len);
        // The switch counts only if an answer follows it.
        let mut in_force = self.session;
        put_session(&mut body, &mut in_force, session)?;
        run.move_to(&mut body)?;
        self.session = in_force;
        self.len = body.len();
        Ok(())
    }

    /// Notes the trust and the credit of messages that were appended.
    #[inline(always)]
    fn note_appended(&mut self, trust: Trust, grant: u16) {
        self.trust = self.trust.max(trust);
        if grant != 0 {
            self.grant = grant;
        }
    }

    /// Encrypts the datagram or gives it a tag, and returns its length.
    #[inline(always)]
    fn seal(&mut self, keys: &mut ClientKeys, slot: KeySlot, metrics: &metrics::Ingress) -> usize {
        let notice = Notice { grant: self.grant, ends_sessions: true };
        if self.extras.encrypts() {
            metrics.client_encrypted.add(1);
            let cipher = keys.cipher(self.envelope.principal, slot);
            let head = ServerHead::new(notice, self.offer);
            cipher.seal_server(&mut self.bytes, &self.envelope, head, self.extras, self.len, &mut self.nonces)
        } else {
            let key = keys.key(self.envelope.principal, slot);
            let wants_aes = self.extras.wants_aes(self.len) && self.offer.wants_aes(self.len);
            let aes = if wants_aes { keys.aes_key(self.envelope.principal, slot) } else { None };
            metrics.client_aes_tags.add(u64::from(aes.is_some()));
            let seal = Seal { key: &key, aes: aes.map(|aes| aes as &dyn AesMac), offer: self.offer };
            seal.for_client(&mut self.bytes, &self.envelope, notice, self.len)
        }
    }

    /// Seals and sends the datagram. It is empty afterwards, even if it could not be sent.
    pub(super) fn send(&mut self, io: &mut dyn Io, keys: &mut ClientKeys, metrics: &metrics::Ingress) {
        if self.len == 0 {
            return;
        }
        let Some(slot) = keys.slot_now(self.envelope.principal, self.key, self.generation) else {
            // The client's key was revoked or retired after its request came.
            metrics.invalid_key_withheld.add(1);
            self.len = 0;
            return;
        };
        let len = self.seal(keys, slot, metrics);
        let mut fill = |buffer: &mut [u8]| {
            buffer[..len].copy_from_slice(&self.bytes[..len]);
            len
        };
        let sent = if self.is_narrow {
            io.send_alone(self.socket, self.address, &mut fill)
        } else {
            io.send(self.socket, self.address, &mut fill)
        };
        if sent.is_err() {
            metrics.client_out_full.add(1);
        }
        self.len = 0;
    }
}

/// The whole ANSWER messages with which `bytes` begin.
fn answers_within(bytes: &[u8]) -> &[u8] {
    let mut rest = bytes;
    // The last two bytes of a message's head are the length of its payload.
    while let [ANSWER, _, low, high, payload @ ..] = rest
        && let Some(after) = payload.get(u16::from_le_bytes([*low, *high]).into()..)
    {
        rest = after;
    }
    &bytes[..bytes.len() - rest.len()]
}

impl Packets {
    pub(super) fn new(payload_max: usize) -> Self {
        let packet = || Packet {
            address: Reply::default().address,
            socket: SocketId::default(),
            envelope: ClientEnvelope {
                instance: Instance::NONE,
                principal: Principal::default(),
                session: SessionId::default(),
            },
            session: SessionId::default(),
            key: KeySlot::Current,
            generation: 0,
            trust: Trust::Unproved,
            grant: 0,
            extras: Extras::default(),
            offer: Extras::offer(aes_mac::is_accelerated()).with_aegis().with_upload_acks(),
            nonces: ordain_keys::nonces(),
            body_max: 0,
            is_narrow: false,
            len: 0,
            bytes: vec![0; payload_max].into_boxed_slice(),
        };
        let open = (0..OPEN_MAX).map(|_| packet()).collect();
        Self { open, used: 0, body_max: body_max(payload_max) }
    }

    /// Tells clients about this setting from now on.
    pub(super) fn announce(&mut self, encryption: Encryption) {
        for packet in &mut self.open {
            packet.offer = packet.offer.with(encryption);
        }
    }

    /// Begins a datagram for another client, and returns its index.
    #[inline]
    fn begin(&mut self, reply: &Reply, instance: Instance, send: &mut impl FnMut(&mut Packet)) -> usize {
        if self.used == OPEN_MAX {
            // Send the oldest datagram early and reuse its slot.
            send(&mut self.open[0]);
            self.open.rotate_left(1);
            self.used -= 1;
        }
        let index = self.used;
        self.open[index].begin(reply, instance, self.body_max);
        self.used += 1;
        index
    }

    /// The datagram that a client's next messages go into.
    #[inline(always)]
    fn packet_for(&mut self, reply: &Reply, instance: Instance, send: &mut impl FnMut(&mut Packet)) -> &mut Packet {
        // A replay can cause a reply in clear, which encrypted ones must not join. The nonce's length tells the cipher.
        let same = |packet: &Packet| {
            (packet.address, packet.envelope.principal, packet.key) == (reply.address, reply.principal, reply.key)
                && packet.extras.nonce_len() == reply.extras.nonce_len()
        };
        let index = match self.open[..self.used].iter().position(same) {
            Some(index) => index,
            None => self.begin(reply, instance, send),
        };
        let packet = &mut self.open[index];
        if instance != Instance::NONE {
            packet.envelope.instance = instance;
        }
        packet
    }

    /// Adds messages to their client's datagram. Passes that to `send` whenever it is full.
    #[inline(always)]
    pub(super) fn add(
        &mut self,
        reply: &Reply,
        instance: Instance,
        grant: u16,
        mut messages: &[u8],
        send: &mut impl FnMut(&mut Packet),
    ) {
        let longest = self.body_max;
        let packet = self.packet_for(reply, instance, send);
        loop {
            packet.limit_to_path(reply.room);
            // Only answers need to be split for the client's path. Any other reply is short, or is a page of records
            // that was sized when it was built. So it may take the whole of an empty datagram.
            let is_presized = packet.len == 0 && messages.first() != Some(&ANSWER);
            let limit = if is_presized { longest - reply.extras.nonce_len() } else { packet.body_max };
            let len = packet.append(reply.session, messages, limit);
            if len > 0 {
                packet.note_appended(reply.trust, grant);
            }
            // What does not fit an empty datagram would not fit the next one either.
            if len == messages.len() || packet.len == 0 {
                debug_assert!(len == messages.len(), "a message fits an empty datagram");
                return;
            }
            messages = &messages[len..];
            packet.pad_to_full_length();
            send(packet);
            packet.begin(reply, instance, longest);
        }
    }

    /// Adds the answers of a run to their client's datagram. Passes that to `send` whenever it is full.
    pub(super) fn add_run(
        &mut self,
        reply: &Reply,
        instance: Instance,
        grant: u16,
        mut run: AnswerRun<'_>,
        send: &mut impl FnMut(&mut Packet),
    ) {
        let longest = self.body_max;
        let packet = self.packet_for(reply, instance, send);
        loop {
            packet.limit_to_path(reply.room);
            let appended = packet.append_run(reply.session, &mut run);
            if appended.is_ok() {
                packet.note_appended(reply.trust, grant);
            }
            // What does not fit an empty datagram would not fit the next one either.
            if run.is_empty() || packet.len == 0 {
                debug_assert!(run.is_empty(), "an answer of a run fits an empty datagram");
                return;
            }
            packet.pad_to_full_length();
            send(packet);
            packet.begin(reply, instance, longest);
        }
    }

    pub(super) fn send_all(&mut self, send: &mut impl FnMut(&mut Packet)) {
        self.open[..self.used].iter_mut().for_each(send);
        self.used = 0;
    }
}
