//! How a client shows a server that it receives at its address ([`crate::wire::address_validation`]).
//!
//! The server holds back what it was sent until the PROOF comes, so nothing is sent again.

use super::Machine;
use crate::types::{LocalTime, ServerId, SessionId};
use crate::wire::address_validation::Challenge;
use crate::wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, PAYLOAD_MIN, seal_client_proving};

impl Machine {
    pub(super) fn challenged(&mut self, now: LocalTime, server: ServerId, challenge: Challenge) {
        self.challenges[server.index()] = Some(challenge);
        self.heard(now, server.index());
    }

    /// Writes the PROOF that this server waits for, if there is one. Returns the datagram's length.
    pub(super) fn fill_proof(&mut self, server: ServerId, buf: &mut [u8]) -> Option<usize> {
        let mut body = BodyWriter::new(buf.get_mut(ENVELOPE_LEN..PAYLOAD_MIN)?);
        self.challenges[server.index()].take()?.proof().put(&mut body).ok()?;
        let (len, session) = (body.len(), SessionId::default());
        let envelope = ClientEnvelope { instance: self.instance, principal: self.principal, session };
        self.counters.sent += 1;
        Some(seal_client_proving(buf, &envelope, 0, len, &self.config.key))
    }
}
