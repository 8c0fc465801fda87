//! Carries datagrams between servers. Some are really sealed and opened, and those too long for their link are dropped.
//!
//! **Black holes.** In some schedules, some links start to silently drop every datagram above a length. These black
//! holes usually remain when the other faults stop, and ordering must continue regardless.
//! **Why only for some seeds.** Servers probe paths only in these schedules, because probes consume values of the
//! shared random generator. So the schedules that once found a bug stay unchanged.
use std::rc::Rc;

use ordain_protocol::replica::{Sender, To};
use ordain_types::{SERVERS_MAX, Timestamp};
use ordain_wire::anti_replay::{Mark, Postmark};
use ordain_wire::{ENVELOPE_LEN, Features, OVERHEAD, PAYLOAD_MIN, PeerEnvelope, open_peer, seal_peer_with};

use super::replays::Address;
use super::{Event, Input, World};
use crate::check::receivers;
use crate::{Faults, Schedule};

/// A datagram between servers.
#[derive(Clone, Debug)]
pub(super) struct Datagram {
    pub(super) sender: Sender,
    pub(super) postmark: Postmark,
    pub(super) body: Rc<[u8]>,
    pub(super) source: Address,
    /// When it was first sent; none: in an earlier instance.
    pub(super) written: Option<u64>,
}

/// A link that drops datagrams longer than `carries`, starting at time `from`.
#[derive(Clone, Copy, Debug)]
struct BlackHole {
    carries: usize,
    from: u64,
}

/// The black holes of a schedule.
#[derive(Debug)]
pub(super) struct BlackHoles {
    is_on: bool,
    stays: bool,
    of: [[Option<BlackHole>; SERVERS_MAX]; SERVERS_MAX],
}

impl BlackHoles {
    pub(super) fn draw(schedule: &Schedule) -> Self {
        let mut random = fastrand::Rng::with_seed(schedule.seed ^ 0x686f_6c65);
        let can_be = matches!(schedule.faults, Faults::All | Faults::Long) && schedule.restarts == 0;
        let (is_on, stays, often) = (can_be && random.u32(0..4) == 0, random.u32(0..4) > 0, random.u32(1..5));
        let mut of = [[None; SERVERS_MAX]; SERVERS_MAX];
        for link in of.iter_mut().flatten().filter(|_| is_on) {
            let carries = if random.bool() { random.usize(508..PAYLOAD_MIN) } else { random.usize(508..1_472) };
            let from = random.u64(0..100_000_000);
            *link = (random.u32(0..4) < often).then_some(BlackHole { carries, from });
        }
        Self { is_on, stays, of }
    }

    /// The servers' features in this schedule.
    pub(super) const fn features(&self) -> Features {
        if self.is_on { Features::ALL } else { Features::ALL.without(Features::PATHS) }
    }

    /// Called when the other faults stop. An older build cannot detect black holes, so none may remain in an upgrade.
    pub(super) fn heal(&mut self, is_upgrade: bool) {
        if is_upgrade || !self.stays {
            self.of = [[None; SERVERS_MAX]; SERVERS_MAX];
        }
    }

    fn drops(&self, from: usize, to: usize, bytes: usize, now: u64) -> bool {
        self.of[from][to].is_some_and(|hole| bytes > hole.carries && now >= hole.from)
    }
}

impl World {
    /// Passes a server's outgoing datagrams to the network.
    pub(super) fn send_datagrams(&mut self, server: usize, sent: Timestamp, datagrams: &[(To, Sender, Rc<[u8]>)]) {
        for (to, sender, body) in datagrams {
            let datagram = self.write(server, *to, *sender, sent, body);
            for receiver in receivers(*to, server, self.servers.len()) {
                if self.replays.as_ref().is_none_or(|replays| replays.finds(server, receiver)) {
                    self.carry(server, receiver, &datagram);
                }
            }
        }
    }

    /// Puts a body in its envelope.
    pub(super) fn write(
        &mut self,
        server: usize,
        to: To,
        sender: Sender,
        sent: Timestamp,
        body: &Rc<[u8]>,
    ) -> Datagram {
        let (sender, sent, body) = self.seal_and_open(sender, sent, body);
        let postmark = Postmark { to: to.one(), mark: Mark { era: 0, sent } };
        let mut datagram = Datagram { sender, postmark, body, source: server, written: Some(self.now) };
        if let Some(replays) = &mut self.replays {
            replays.mark(server, &mut datagram);
        }
        datagram
    }

    /// Sends a datagram over one link.
    pub(super) fn carry(&mut self, server: usize, receiver: usize, datagram: &Datagram) {
        if self.holes.drops(server, receiver, datagram.body.len() + OVERHEAD, self.now) {
            self.tally.too_long += 1;
            return;
        }
        for at in self.network.send(&mut self.rng, &mut self.tally, server, receiver, self.now) {
            self.enqueue(at, Event::Arrive { server: receiver, input: Input::Datagram(datagram.clone()) });
        }
    }

    /// Every sixteenth datagram really is sealed and opened.
    fn seal_and_open(&mut self, sender: Sender, sent: Timestamp, body: &Rc<[u8]>) -> (Sender, Timestamp, Rc<[u8]>) {
        if self.rng.u32(0..16) != 0 {
            return (sender, sent, Rc::clone(body));
        }
        self.sealed.resize(body.len() + OVERHEAD, 0);
        self.sealed[ENVELOPE_LEN..ENVELOPE_LEN + body.len()].copy_from_slice(body);
        let envelope =
            PeerEnvelope { from: sender.server, instance: sender.instance, inc: sender.incarnation, sent, eps_ns: 0 };
        let len = seal_peer_with(&mut self.sealed, &envelope, sender.speaks, body.len(), &self.key);
        let opened = open_peer(&self.sealed[..len], &self.key);
        let (envelope, body) = opened.expect("what was sealed with a key opens with it");
        let speaks = Features::of(&self.sealed);
        let sender = Sender { server: envelope.from, incarnation: envelope.inc, instance: envelope.instance, speaks };
        (sender, envelope.sent, body.into())
    }
}
