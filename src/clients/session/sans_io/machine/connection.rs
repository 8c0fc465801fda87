//! Gets a server to read this client's requests: answers its CHALLENGE ([`ordain_wire::address_validation`]), and
//! adopts the connection id that it announces.
//!
//! The server buffers the client's datagram until the PROOF arrives, so a CHALLENGE causes no retransmission.

use ordain_types::{LocalTime, ServerId, SessionId};
use ordain_wire::address_validation::Challenge;
use ordain_wire::bulk::Extras;
use ordain_wire::connection::Connection;
use ordain_wire::encryption::ClientHead;
use ordain_wire::{BodyWriter, ENVELOPE_LEN, PAYLOAD_MIN};

use super::Machine;
use crate::sans_io::connection::ServerConnection;
use crate::sans_io::in_flight::Queue;

/// Why a server has named a new connection id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdChange {
    /// It has got the very first datagram, and reads no request without an id.
    NothingRead,
    /// This is its first id, but another process may have got the earlier datagrams.
    First,
    /// This client's address has changed, so a late datagram from the old one may still be read.
    ClientMoved,
    ServerRestarted,
}

impl IdChange {
    /// Tells why a server has `announced` a connection id other than the `old` one. The reason decides whether the
    /// requests that were sent to that server before may have been read, and so may have a place.
    const fn between(old: &ServerConnection, announced: &Connection) -> Self {
        let is_first_id = old.id == 0;
        if is_first_id {
            // A server drops all requests that come without an id. If it replies to this client's packet 1, it was
            // there from the beginning, so no request was read. If it replies to a later packet, nothing is known of
            // the process that got the earlier ones: it may have been too old to need an id.
            let answered_packet = announced.answers;
            if answered_packet == 1 { Self::NothingRead } else { Self::First }
        } else if announced.process == old.process {
            Self::ClientMoved
        } else {
            Self::ServerRestarted
        }
    }
}

impl Machine {
    pub(super) fn on_challenge(&mut self, now: LocalTime, server: ServerId, challenge: Challenge) {
        self.challenges[server.index()] = Some(challenge);
        self.on_handshake(now, server.index());
    }

    /// Writes the PROOF that this server waits for, if there is one. Returns the datagram's length.
    pub(super) fn fill_proof(&mut self, server: ServerId, buf: &mut [u8]) -> Option<usize> {
        let mut body = BodyWriter::new(buf.get_mut(ENVELOPE_LEN..PAYLOAD_MIN)?);
        let challenge = self.challenges[server.index()].take()?;
        challenge.proof().put(&mut body).ok()?;
        let len = body.len();
        let envelope = self.envelope(SessionId::default());
        self.counters.sent += 1;
        let head = ClientHead { proves: true, ..ClientHead::default() };
        Some(self.auth.channel.seal(Extras::default(), buf, &envelope, head, len))
    }

    /// Takes the id that a server names, and at once repeats the requests that it has dropped for lack of that.
    #[cold]
    pub(super) fn on_connection(&mut self, now: LocalTime, server: ServerId, announced: Connection) {
        let old = self.connections[server.index()];
        let answered_packet = announced.answers;
        // The packets under the current id have the numbers after `sent_before`, up to `sent`.
        if answered_packet <= old.sent_before || answered_packet > old.sent {
            self.counters.late += 1;
            return;
        }
        self.on_handshake(now, server.index());
        // An earlier client at this address may have used higher packet numbers.
        let sent = old.sent.max(announced.highest);
        let sent_before = if announced.id == old.id { old.sent_before } else { sent };
        self.connections[server.index()] =
            ServerConnection { id: announced.id, process: announced.process, sent, sent_before };
        if announced.id == old.id {
            return;
        }
        let change = IdChange::between(&old, &announced);
        let mut next = self.age.first();
        while let Some(slot) = next {
            next = self.pool.ages.after(slot);
            self.on_new_id(now, server, slot, change);
        }
    }

    /// Updates what is known of a request's attempts at a server with a new id, and repeats the one that waits there.
    fn on_new_id(&mut self, now: LocalTime, server: ServerId, slot: u32, change: IdChange) {
        let flight = self.pool.get_mut(slot);
        match change {
            IdChange::NothingRead => flight.forget_attempts_at(server),
            // A late datagram from the old address may still be read, and get the request a place.
            IdChange::ClientMoved => flight.is_unsure |= flight.may_be_admitted_at().contains(server),
            IdChange::First | IdChange::ServerRestarted => {
                if flight.tried.contains(server) {
                    flight.restarted.insert(server);
                }
            }
        }
        if flight.asked != server || !matches!(flight.queue, Queue::Wait(_) | Queue::Uploading) {
            return;
        }
        if change == IdChange::ServerRestarted && flight.attempts_here > 1 {
            // A server that restarts again and again would keep the request for ever.
            self.health[server.index()].avoid(now);
            self.resend(slot, self.first_healthy(server));
        } else {
            self.resend(slot, server);
        }
    }
}
