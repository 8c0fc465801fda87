//! What happens to a client's datagram before its messages are read: it is authenticated or decrypted, and checked
//! against the setting `encryption`. Then its address is checked, and whether it is a duplicate.
//!
//! **Invariant**: a datagram of a client that answers CHALLENGE does nothing until its address is validated.
//! **Limits**: one CHALLENGE for each datagram at most. **Not here**: what is known of addresses
//! (`address_validation`).
use std::net::SocketAddr;

use ordain_engine::backend::SocketId;
use ordain_types::{LocalTime, Principal, Refusal, RequestNo, SessionId};
use ordain_wire::address_validation::{AddressProof, Challenge, proves};
use ordain_wire::bulk::Extras;
use ordain_wire::client::{ToServer, parse_to_server};
use ordain_wire::connection::{Connection, Packet};
use ordain_wire::encryption::{Encryption, can_encrypt, is_encrypted};
use ordain_wire::envelope::claimed_principal;
use ordain_wire::path::room_of;
use ordain_wire::{ClientEnvelope, DropReason, OVERHEAD, Opened, VERSION};

use super::Ingress;
use super::address_validation::{Caller, ProofAge};
use super::connection::Seen;
use crate::messages::{Reply, Trust};
use crate::rights::denials::Why;

/// What becomes of an authentic datagram.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Read,
    Drop,
}

/// Whether a body asks for a transaction to be ordered.
fn has_requests(body: &[u8], session: SessionId) -> bool {
    let Ok(mut messages) = parse_to_server(body, session) else { return false };
    messages.any(|(_, message)| matches!(message, ToServer::Request(_) | ToServer::Send(_)))
}

impl Ingress {
    pub(crate) fn with_encryption(mut self, encryption: Encryption) -> Self {
        self.packets.announce(encryption);
        Self { encryption, ..self }
    }

    /// Validates an address without the exchange, for the simulator. Returns the id of its connection.
    pub(crate) fn connect(&mut self, address: SocketAddr, principal: Principal, now: LocalTime) -> u64 {
        let caller = Caller { address, principal };
        self.addresses.prove(caller, self.addresses.cookie(caller, now), now);
        self.addresses.connection(caller, now).expect("the address was just validated").id
    }

    pub(super) fn receive(&mut self, datagram: &[u8], address: SocketAddr, socket: SocketId) {
        // The body may borrow this buffer, while its handler needs all of `self`.
        let mut plain = std::mem::take(&mut self.plain);
        self.open(datagram, address, socket, &mut plain);
        self.plain = plain;
    }

    /// Checks a datagram's key, version, encryption and address, and that it is no duplicate. Then passes its body on.
    fn open(&mut self, datagram: &[u8], address: SocketAddr, socket: SocketId, plain: &mut [u8]) {
        let is_encrypted = is_encrypted(datagram);
        let opened = if is_encrypted { self.keys.decrypt(datagram, plain) } else { self.keys.open(datagram) };
        let (opened, key) = match opened {
            Ok(opened) => opened,
            Err(reason) => return self.on_dropped(datagram, address, reason),
        };
        let (Opened::Body(envelope, _) | Opened::OtherVersion(envelope, _)) = opened;
        let ClientEnvelope { principal, session, .. } = envelope;
        let caller = Caller { address, principal };
        let generation = self.keys.generation();
        // The longest datagram that reaches this client. 0 means that no limit is known.
        let room = self.path_mtus.limit(address.ip(), room_of(datagram), self.now).unwrap_or(0);
        let encrypts = is_encrypted || (self.encryption != Encryption::Off && can_encrypt(datagram));
        let reply_encryption = if encrypts { Encryption::On } else { Encryption::Off };
        let extras = Extras::default().with(reply_encryption);
        let reply = Reply {
            address,
            principal,
            key,
            generation,
            session,
            room,
            socket: socket.into(),
            extras,
            ..Reply::default()
        };
        let Opened::Body(_, body) = opened else {
            self.metrics.client_dropped[DropReason::Version.index()].add(1);
            self.addresses.credit(caller, datagram.len(), self.now);
            self.refuse(reply, RequestNo::default(), Refusal::Version, VERSION);
            return;
        };
        if self.encryption != Encryption::Off && !is_encrypted {
            let verdict = self.on_clear_text(caller, reply, body);
            if verdict == Action::Drop {
                return;
            }
        }
        if let Some(proof) = AddressProof::of(body) {
            self.on_proof(caller, proof, socket, plain);
            return;
        }
        if !proves(datagram) {
            // This client answers no CHALLENGE, like an operator's command. It is sent only as much as its account
            // covers, and its requests are refused.
            self.metrics.unproved_datagrams.add(1);
            self.addresses.credit(caller, datagram.len(), self.now);
            self.read_body(&envelope, body, reply, self.now);
            return;
        }
        let verdict = self.validate_address(caller, reply, datagram);
        if verdict == Action::Drop {
            return;
        }
        let verdict = self.filter_duplicate(caller, reply, body);
        if verdict == Action::Read {
            let extras = Extras::of_client(datagram).with(reply_encryption);
            self.read_or_queue(&envelope, body, Reply { trust: Trust::Proved, extras, ..reply });
        }
    }

    /// Challenges an address whose proof is missing or ageing. Without a proof, the datagram is not read now, but
    /// passed to `unvalidated` to wait for one.
    #[inline(always)]
    fn validate_address(&mut self, caller: Caller, reply: Reply, datagram: &[u8]) -> Action {
        let age = self.addresses.proof(caller, self.now);
        if age != ProofAge::Fresh {
            self.challenge(caller, reply);
        }
        if age == ProofAge::Missing {
            let evicted = self.unvalidated.hold(caller, datagram, self.now);
            self.metrics.held_dropped.add(evicted);
            return Action::Drop;
        }
        Action::Read
    }

    /// Remembers a datagram from a validated address, and has it dropped if it is a duplicate.
    #[inline(always)]
    fn filter_duplicate(&mut self, caller: Caller, reply: Reply, body: &[u8]) -> Action {
        // Only requests must not be read twice, and `read_body` refuses those of a datagram without a number.
        let Some(packet) = Packet::of(reply.session, body) else { return Action::Read };
        let seen = match self.addresses.connection(caller, self.now) {
            Some(window) => {
                let skipped = window.skipped_by(packet);
                if skipped > 0 {
                    self.traffic.on_lost(caller, skipped, self.now);
                }
                window.insert(packet)
            }
            None => Seen::Unknown,
        };
        match seen {
            Seen::Never => Action::Read,
            Seen::Before => {
                self.metrics.client_duplicates.add(1);
                Action::Drop
            }
            // The datagram is of no current connection, or too old for its window, so it may or may not be a duplicate.
            Seen::Unknown => self.on_unconnected(caller, reply, packet, body),
        }
    }

    /// Handles a datagram that may be a copy. Only requests must not be read twice, so other messages are read.
    #[cold]
    fn on_unconnected(&mut self, caller: Caller, reply: Reply, packet: Packet, body: &[u8]) -> Action {
        self.tell_connection(caller, reply, packet);
        if has_requests(body, reply.session) {
            self.metrics.client_unconnected.add(1);
            return Action::Drop;
        }
        Action::Read
    }

    /// Queues a CONNECTION, which tells a client the id under which to send again.
    fn tell_connection(&mut self, caller: Caller, reply: Reply, packet: Packet) {
        let Some(window) = self.addresses.connection(caller, self.now) else { return };
        // One is enough for a burst of datagrams, if it answers the earliest.
        if self.connections.last().is_some_and(|(_, last)| last.id == window.id && last.answers <= packet.number) {
            return;
        }
        if self.connections.len() == self.connections.capacity() {
            self.metrics.client_out_full.add(1);
            return;
        }
        let connection = Connection {
            id: window.id,
            answers: packet.number,
            highest: window.highest,
            process: self.about.started_ns,
        };
        self.connections.push((reply, connection));
    }

    #[cold]
    fn on_dropped(&mut self, datagram: &[u8], address: SocketAddr, reason: DropReason) {
        self.metrics.client_dropped[reason.index()].add(1);
        if reason == DropReason::Tag
            && let Some(principal) = claimed_principal(datagram)
        {
            self.denials.note(self.now, principal, address, Why::Key);
        }
    }

    /// Handles a datagram in clear at a server that encrypts. Every client begins in clear, and learns from the reply
    /// that it should encrypt.
    #[inline(never)]
    fn on_clear_text(&mut self, caller: Caller, reply: Reply, body: &[u8]) -> Action {
        if !reply.extras.encrypts() {
            return self.on_client_without_encryption(caller, reply, body);
        }
        if self.encryption == Encryption::Required && has_requests(body, reply.session) {
            // The client learns from the CHALLENGE, and encrypts its retry.
            self.metrics.client_unencrypted.add(1);
            self.challenge(caller, reply);
            return Action::Drop;
        }
        Action::Read
    }

    fn on_client_without_encryption(&mut self, caller: Caller, reply: Reply, body: &[u8]) -> Action {
        self.metrics.client_unencrypted.add(1);
        // The log should name the client, even if its OPEN gets no further than this.
        if let Ok(mut messages) = parse_to_server(body, reply.session)
            && let Some((_, ToServer::Open(open))) = messages.next()
        {
            self.denials.learn_name(self.now, reply.principal, reply.address, open.name);
        }
        if self.encryption != Encryption::Required {
            self.denials.note(self.now, reply.principal, reply.address, Why::InClear);
            return Action::Read;
        }
        self.deny(reply, "encryption is required, but the client does not support it; upgrade the client");
        self.addresses.credit(caller, OVERHEAD + body.len(), self.now);
        self.refuse(reply, RequestNo::default(), Refusal::Version, VERSION);
        Action::Drop
    }

    fn challenge(&mut self, caller: Caller, reply: Reply) {
        let challenge = Challenge { cookie: self.addresses.cookie(caller, self.now) };
        // One is enough for a burst of datagrams.
        if self.challenges.last().is_some_and(|(_, last)| *last == challenge) {
            return;
        }
        if self.challenges.len() == self.challenges.capacity() {
            self.metrics.client_out_full.add(1);
            return;
        }
        self.metrics.challenges.add(1);
        self.challenges.push((reply, challenge));
    }

    /// Validates the caller's address, and reads the datagrams that have waited for that. A bad cookie gets no new
    /// CHALLENGE: behind a NAT that changes the port each time, the exchange would never end.
    fn on_proof(&mut self, caller: Caller, proof: AddressProof, socket: SocketId, plain: &mut [u8]) {
        let is_good = self.addresses.prove(caller, proof.cookie, self.now);
        if !is_good {
            self.metrics.proofs_refused.add(1);
            return;
        }
        if let Some(round_trip) = self.traffic.on_proof(caller, super::timing::arrival(self.stamp, self.now)) {
            self.metrics.network_to_server_ns.record(round_trip.get());
        }
        // The caller is validated now, so none of its datagrams is held again meanwhile.
        let mut unvalidated = std::mem::take(&mut self.unvalidated);
        unvalidated.release(caller, self.now, |datagram| self.open(datagram, caller.address, socket, plain));
        self.unvalidated = unvalidated;
    }
}
