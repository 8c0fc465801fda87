//! Numbers outgoing datagrams, and adopts the connection ids that servers announce.

use ordain_types::{LocalTime, ServerId};
use ordain_wire::connection::Connection;

use super::Machine;
use crate::sans_io::connection::ServerConnection;
use crate::sans_io::in_flight::Queue;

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
