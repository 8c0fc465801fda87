//! Numbers the datagrams to each server, and learns the connection id under which that server reads them
//! ([`ordain_wire::connection`]).
//!
//! **Why.** A server reads the requests of a datagram at most once, and no other process reads them at all. So the
//! refusal of a request's only attempt is final, however late the network delivers a copy (R-CONNECTION).
//! **Invariants.** No packet number is used twice towards a server, whatever the id.
//! **Not here**: what a refusal proves (`refusals`).

use ordain_types::{LocalTime, ServerId};
use ordain_wire::connection::{Connection, Packet};

use super::Machine;
use super::in_flight::Queue;

/// The connection with one server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerConnection {
    /// 0 until the server names one, which those up to `8ceff1d` never do.
    id: u64,
    process: u64,
    /// The last packet number that was used: of all, and before this id.
    sent: u64,
    sent_before: u64,
}

impl ServerConnection {
    /// The name of the datagram that is being written.
    #[inline]
    pub(super) const fn packet(&self) -> Packet {
        Packet { connection: self.id, number: self.sent + 1 }
    }

    #[inline]
    pub(super) const fn note_sent(&mut self) {
        self.sent += 1;
    }

    /// Whether `forbidden` that names the packet `refused` answers the attempt that began in the packet `attempt`. An
    /// older server names none, and grants no right until a second after its last such refusal.
    pub(super) const fn answers(&self, refused: u32, attempt: u32) -> bool {
        self.id == 0 || (refused != 0 && refused.wrapping_sub(attempt).cast_signed() >= 0)
    }
}

impl Machine {
    /// Takes the id that a server names, and at once repeats the requests that it has dropped for lack of that.
    #[cold]
    pub(super) fn on_connection(&mut self, now: LocalTime, server: ServerId, told: Connection) {
        let old = self.connections[server.index()];
        if told.answers <= old.sent_before || told.answers > old.sent {
            self.counters.late += 1;
            return;
        }
        self.on_handshake(now, server.index());
        // An earlier client at this address may have used higher numbers.
        let sent = old.sent.max(told.highest);
        let sent_before = if told.id == old.id { old.sent_before } else { sent };
        self.connections[server.index()] = ServerConnection { id: told.id, process: told.process, sent, sent_before };
        if told.id == old.id {
            return;
        }
        // This server has got the very first datagram, and reads no request without an id.
        let has_read_none = old.id == 0 && told.answers == 1;
        // This client's address has changed, so a late datagram from the old one may still be read.
        let has_two = old.id != 0 && told.process == old.process;
        let has_restarted = old.id != 0 && !has_two;
        let mut next = self.age.first();
        while let Some(slot) = next {
            next = self.pool.ages.after(slot);
            let flight = self.pool.get_mut(slot);
            if has_read_none {
                flight.forget_attempts_at(server);
            }
            flight.is_unsure |= has_two && flight.may_be_admitted_at().contains(server);
            if flight.asked == server && matches!(flight.queue, Queue::Wait(_)) {
                // A server that restarts again and again would keep the request for ever.
                if has_restarted && flight.here > 1 {
                    self.health[server.index()].avoid(now);
                    self.resend(slot, self.first_healthy(server));
                } else {
                    self.resend(slot, server);
                }
            }
        }
    }
}
