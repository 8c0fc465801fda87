//! What happens to a client's datagram before its messages are read: its MAC is checked, then its address, and
//! then whether it is a duplicate.
//!
//! **Invariant**: a datagram of a client that answers CHALLENGE does nothing until its address is validated.
//! **Limits**: one CHALLENGE for each datagram at most. **Not here**: what is known of addresses
//! (`address_validation`).
use std::net::SocketAddr;

use ordain_engine::backend::SocketId;
use ordain_types::{Refusal, RequestNo};
use ordain_wire::address_validation::{AddressProof, Challenge, proves};
use ordain_wire::bulk::Extras;
use ordain_wire::envelope::claimed_principal;
use ordain_wire::path::room_of;
use ordain_wire::{ClientEnvelope, DropReason, Opened, VERSION, serial};

use super::Ingress;
use super::address_validation::{Caller, ProofAge};
use crate::messages::{Reply, Trust};
use crate::rights::denials::Why;

impl Ingress {
    pub(super) fn receive(&mut self, datagram: &[u8], address: SocketAddr, came_at: SocketId) {
        let (opened, key) = match self.keys.open(datagram) {
            Ok(opened) => opened,
            Err(reason) => return self.on_dropped(datagram, address, reason),
        };
        let (Opened::Body(envelope, _) | Opened::OtherVersion(envelope, _)) = opened;
        let ClientEnvelope { principal, session, .. } = envelope;
        let (caller, generation) = (Caller { address, principal }, self.keys.generation());
        let room = self.path_mtus.limit(address.ip(), room_of(datagram), self.now).unwrap_or(0);
        let socket = came_at.into();
        let reply = Reply { address, principal, key, generation, session, room, socket, ..Reply::default() };
        let Opened::Body(_, body) = opened else {
            self.metrics.client_dropped[DropReason::Version.index()].add(1);
            self.addresses.came(caller, datagram.len(), self.now);
            return self.refuse(reply, RequestNo::default(), Refusal::Version, VERSION);
        };
        if let Some(proof) = AddressProof::of(body) {
            return self.on_proof(caller, proof, came_at);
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
            self.metrics.held_dropped.add(self.unvalidated.hold(caller, datagram, self.now));
        } else if serial::identity(datagram).is_some_and(|mac| !self.duplicates.is_new(mac, self.now)) {
            self.metrics.client_duplicates.add(1);
        } else {
            self.body_in_turn(&envelope, body, Reply { trust: Trust::Proved, extras: Extras::of(datagram), ..reply });
        }
    }

    #[cold]
    fn on_dropped(&mut self, datagram: &[u8], address: SocketAddr, reason: DropReason) {
        self.metrics.client_dropped[reason.index()].add(1);
        if let Some(principal) = claimed_principal(datagram).filter(|_| reason == DropReason::Tag) {
            self.denials.note(self.now, principal, address, Why::Key);
        }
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
    fn on_proof(&mut self, caller: Caller, proof: AddressProof, socket: SocketId) {
        if !self.addresses.prove(caller, proof.cookie, self.now) {
            return self.metrics.proofs_refused.add(1);
        }
        // The caller is validated now, so none of its datagrams is held again meanwhile.
        let mut unvalidated = std::mem::take(&mut self.unvalidated);
        unvalidated.release(caller, self.now, |datagram| self.receive(datagram, caller.address, socket));
        self.unvalidated = unvalidated;
    }
}
