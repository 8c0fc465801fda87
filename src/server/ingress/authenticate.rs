//! What happens to a client's datagram before its messages are read: it is authenticated or decrypted, and checked
//! against the setting `encryption`. Then its address is checked, and whether it is a duplicate.
//!
//! **Invariant**: a datagram of a client that answers CHALLENGE does nothing until its address is validated.
//! **Limits**: one CHALLENGE for each datagram at most. **Not here**: what is known of addresses
//! (`address_validation`).
use std::net::SocketAddr;

use ordain_engine::backend::SocketId;
use ordain_types::{Refusal, RequestNo};
use ordain_wire::address_validation::{AddressProof, Challenge, proves};
use ordain_wire::bulk::Extras;
use ordain_wire::client::{ToServer, parse_to_server};
use ordain_wire::connection::{Connection, Packet};
use ordain_wire::encryption::{Encryption, can_encrypt, is_encrypted};
use ordain_wire::envelope::claimed_principal;
use ordain_wire::path::room_of;
use ordain_wire::{ClientEnvelope, DropReason, OVERHEAD, Opened, VERSION, serial};

use super::Ingress;
use super::address_validation::{Caller, ProofAge};
use super::connection::Seen;
use crate::messages::{Reply, Trust};
use crate::rights::denials::Why;

impl Ingress {
    pub(crate) fn with_encryption(mut self, encryption: Encryption) -> Self {
        self.packets.announce(encryption);
        Self { encryption, ..self }
    }

    pub(super) fn receive(&mut self, datagram: &[u8], address: SocketAddr, came_at: SocketId) {
        let mut plain = std::mem::take(&mut self.plain);
        self.open(datagram, address, came_at, &mut plain);
        self.plain = plain;
    }

    fn open(&mut self, datagram: &[u8], address: SocketAddr, came_at: SocketId, plain: &mut [u8]) {
        let is_encrypted = is_encrypted(datagram);
        let opened = if is_encrypted { self.keys.decrypt(datagram, plain) } else { self.keys.open(datagram) };
        let (opened, key) = match opened {
            Ok(opened) => opened,
            Err(reason) => return self.on_dropped(datagram, address, reason),
        };
        let (Opened::Body(envelope, _) | Opened::OtherVersion(envelope, _)) = opened;
        let ClientEnvelope { principal, session, .. } = envelope;
        let (caller, generation) = (Caller { address, principal }, self.keys.generation());
        let room = self.path_mtus.limit(address.ip(), room_of(datagram), self.now).unwrap_or(0);
        let encrypts = is_encrypted || (self.encryption != Encryption::Off && can_encrypt(datagram));
        let replies = if encrypts { Encryption::On } else { Encryption::Off };
        let (socket, extras) = (came_at.into(), Extras::default().with(replies));
        let reply = Reply { address, principal, key, generation, session, room, socket, extras, ..Reply::default() };
        let Opened::Body(_, body) = opened else {
            self.metrics.client_dropped[DropReason::Version.index()].add(1);
            self.addresses.came(caller, datagram.len(), self.now);
            return self.refuse(reply, RequestNo::default(), Refusal::Version, VERSION);
        };
        if self.encryption != Encryption::Off && !is_encrypted && !self.admits_in_clear(caller, reply, body) {
            return;
        }
        if let Some(proof) = AddressProof::of(body) {
            return self.on_proof(caller, proof, came_at, plain);
        }
        if !proves(datagram) {
            self.metrics.unproved_datagrams.add(1);
            self.addresses.came(caller, datagram.len(), self.now);
            return self.body(&envelope, body, reply, self.now);
        }
        let age = self.addresses.proof(caller, self.now);
        if age != ProofAge::Fresh {
            self.challenge(caller, reply);
        }
        if age == ProofAge::Missing {
            return self.metrics.held_dropped.add(self.unvalidated.hold(caller, datagram, self.now));
        }
        let seen = match Packet::of(session, body) {
            Some(packet) => self.addresses.connection(caller, self.now).map_or(Seen::Unknown, |it| it.insert(packet)),
            None if serial::identity(datagram).is_none_or(|mac| self.duplicates.is_new(mac, self.now)) => Seen::Never,
            None => Seen::Before,
        };
        if seen == Seen::Before {
            self.metrics.client_duplicates.add(1);
        } else if seen == Seen::Never || self.admits_unconnected(caller, reply, body) {
            let extras = Extras::of(datagram).with(replies);
            self.body_in_turn(&envelope, body, Reply { trust: Trust::Proved, extras, ..reply });
        }
    }

    /// Tells a client its connection, because its datagram may be a copy. Returns whether that is read all the same:
    /// only requests must not be read twice.
    #[cold]
    fn admits_unconnected(&mut self, caller: Caller, reply: Reply, body: &[u8]) -> bool {
        if let Some((packet, window)) = Packet::of(reply.session, body).zip(self.addresses.connection(caller, self.now))
            && self.connections.last().is_none_or(|(_, last)| last.id != window.id || last.answers > packet.number)
        {
            let (id, highest, process) = (window.id, window.highest, self.about.started_ns);
            if self.connections.len() < self.connections.capacity() {
                self.connections.push((reply, Connection { id, answers: packet.number, highest, process }));
            } else {
                self.metrics.client_out_full.add(1);
            }
        }
        let mut messages = parse_to_server(body, reply.session).into_iter().flatten();
        let has_requests = messages.any(|(_, it)| matches!(it, ToServer::Request(_) | ToServer::Send(_)));
        self.metrics.client_unconnected.add(has_requests.into());
        !has_requests
    }

    #[cold]
    fn on_dropped(&mut self, datagram: &[u8], address: SocketAddr, reason: DropReason) {
        self.metrics.client_dropped[reason.index()].add(1);
        if let Some(principal) = claimed_principal(datagram).filter(|_| reason == DropReason::Tag) {
            self.denials.note(self.now, principal, address, Why::Key);
        }
    }

    /// Whether a server that encrypts reads these messages, which came in clear. Every client begins in clear, and
    /// learns better from the reply.
    #[inline(never)]
    fn admits_in_clear(&mut self, caller: Caller, reply: Reply, body: &[u8]) -> bool {
        let is_required = self.encryption == Encryption::Required;
        let mut messages = parse_to_server(body, reply.session).into_iter().flatten().map(|(_, message)| message);
        if !reply.extras.encrypts() {
            self.metrics.client_unencrypted.add(1);
            if let Some(ToServer::Open(open)) = messages.next() {
                self.denials.learn_name(self.now, reply.principal, reply.address, open.name);
            }
            if is_required {
                self.deny(reply, "encryption is required, and its client cannot encrypt; upgrade it");
                self.addresses.came(caller, OVERHEAD + body.len(), self.now);
                self.refuse(reply, RequestNo::default(), Refusal::Version, VERSION);
            } else {
                self.denials.note(self.now, reply.principal, reply.address, Why::InClear);
            }
            return !is_required;
        }
        if is_required && messages.any(|message| matches!(message, ToServer::Request(_) | ToServer::Send(_))) {
            // The client learns from the CHALLENGE, and encrypts its retry.
            self.metrics.client_unencrypted.add(1);
            self.challenge(caller, reply);
            return false;
        }
        true
    }

    fn challenge(&mut self, caller: Caller, reply: Reply) {
        let challenge = Challenge { cookie: self.addresses.cookie(caller, self.now) };
        if self.challenges.last().is_some_and(|(_, last)| *last == challenge) {
            return;
        }
        if self.challenges.len() == self.challenges.capacity() {
            return self.metrics.client_out_full.add(1);
        }
        self.metrics.challenges.add(1);
        self.challenges.push((reply, challenge));
    }

    /// A bad cookie gets no new CHALLENGE: behind a NAT that changes the port each time, the exchange would never end.
    fn on_proof(&mut self, caller: Caller, proof: AddressProof, socket: SocketId, plain: &mut [u8]) {
        if !self.addresses.prove(caller, proof.cookie, self.now) {
            return self.metrics.proofs_refused.add(1);
        }
        // The caller is validated now, so none of its datagrams is held again meanwhile.
        let mut unvalidated = std::mem::take(&mut self.unvalidated);
        unvalidated.release(caller, self.now, |datagram| self.open(datagram, caller.address, socket, plain));
        self.unvalidated = unvalidated;
    }
}
