//! Addresses, and the datagrams that servers send. Those too long for their link are dropped.
//!
//! **Black holes.** In some schedules, some links start to silently drop every datagram above a length. These black
//! holes usually remain when the other faults stop, and ordering must continue regardless.
use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use ordain_types::SERVERS_MAX;
use ordain_wire::encryption::{Cipher, is_encrypted};
use ordain_wire::{ENVELOPE_LEN, OVERHEAD, PAYLOAD_MIN};

use super::{Event, World};
use crate::{Faults, Schedule};

/// What an address stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A server's socket for its peers, after so many moves.
    ForPeers(usize, u16),
    ForClients(usize),
    /// A user, and the port of one of its processes.
    User(usize, u16),
    Recorder,
}

impl Endpoint {
    pub(crate) fn address(self) -> SocketAddr {
        let (kind, index, port) = match self {
            Self::ForPeers(server, moves) => (1, server, moves + 1),
            Self::ForClients(server) => (2, server, 1),
            Self::User(user, port) => (3, user, port),
            Self::Recorder => (4, 0, 1),
        };
        let [low, high, ..] = index.to_le_bytes();
        ([127, kind, high, low], port).into()
    }

    /// The server whose socket it is.
    pub(crate) const fn server(self) -> Option<usize> {
        match self {
            Self::ForPeers(server, _) | Self::ForClients(server) => Some(server),
            Self::User(..) | Self::Recorder => None,
        }
    }

    /// The reverse of `address`: the IP is 127, the kind, and two bytes of the index. A peer's port is its moves plus
    /// 1.
    pub(crate) fn at(address: SocketAddr) -> Self {
        let [_, kind, high, low] = if let IpAddr::V4(ip) = address.ip() { ip.octets() } else { [0; 4] };
        let index = u16::from_le_bytes([low, high]).into();
        match kind {
            1 => Self::ForPeers(index, address.port() - 1),
            2 => Self::ForClients(index),
            3 => Self::User(index, address.port()),
            _ => Self::Recorder,
        }
    }
}

/// A sealed datagram for a server.
#[derive(Clone, Debug)]
pub(super) struct Datagram {
    /// It goes to the port for peers.
    pub(super) is_of_peer: bool,
    pub(super) source: SocketAddr,
    pub(super) bytes: Rc<[u8]>,
    /// When it was first sent; none: in an earlier instance.
    pub(super) written: Option<u64>,
}

impl Datagram {
    pub(super) const fn of_user(source: SocketAddr, bytes: Rc<[u8]>, now: u64) -> Self {
        Self { is_of_peer: false, source, bytes, written: Some(now) }
    }

    /// Its messages, unless it is encrypted.
    pub(super) fn body(&self) -> &[u8] {
        &self.bytes[ENVELOPE_LEN..][..self.bytes.len() - OVERHEAD]
    }
}

/// The messages of a datagram between servers, encrypted or not.
pub(super) fn plain_body<'a>(cipher: &Cipher, datagram: &'a [u8]) -> Cow<'a, [u8]> {
    if !is_encrypted(datagram) {
        return Cow::Borrowed(&datagram[ENVELOPE_LEN..][..datagram.len() - OVERHEAD]);
    }
    let mut plain = vec![0; datagram.len()];
    let (_, len) = cipher.open_peer(datagram, &mut plain).expect("all servers have one key, and no link garbles");
    plain.truncate(len);
    Cow::Owned(plain)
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
    links: [[Option<BlackHole>; SERVERS_MAX]; SERVERS_MAX],
}

impl BlackHoles {
    /// Draws the links that silently drop long datagrams. With `stays`, they may outlast the other faults.
    pub(super) fn draw(schedule: &Schedule) -> Self {
        let mut random = fastrand::Rng::with_seed(schedule.seed ^ 0x686f_6c65);
        let is_eligible = matches!(schedule.faults, Faults::All | Faults::Long) && schedule.restarts == 0;
        let is_on = is_eligible && random.u32(0..4) == 0;
        let stays = random.u32(0..4) > 0;
        let holes_per_four_links = random.u32(1..5);
        let mut links = [[None; SERVERS_MAX]; SERVERS_MAX];
        if !is_on {
            return Self { is_on, stays, links };
        }
        for link in links.iter_mut().flatten() {
            // Every link carries 508 bytes, which is the protocol's `BASE_MTU`.
            let carries = if random.bool() { random.usize(508..PAYLOAD_MIN) } else { random.usize(508..1_472) };
            let from = random.u64(0..100_000_000);
            *link = (random.u32(0..4) < holes_per_four_links).then_some(BlackHole { carries, from });
        }
        Self { is_on, stays, links }
    }

    pub(super) const fn are_drawn(&self) -> bool {
        self.is_on
    }

    /// Called when the other faults stop.
    pub(super) fn heal(&mut self) {
        if !self.stays {
            self.links = [[None; SERVERS_MAX]; SERVERS_MAX];
        }
    }

    fn drops(&self, from: usize, to: usize, bytes: usize, now: u64) -> bool {
        self.links[from][to].is_some_and(|hole| bytes > hole.carries && now >= hole.from)
    }
}

impl World {
    /// Where a server's peers reach it now.
    pub(super) fn peer_address(&self, server: usize) -> SocketAddr {
        Endpoint::ForPeers(server, self.replays.as_ref().map_or(0, |replays| replays.moves[server])).address()
    }

    /// Passes a server's datagram to the network.
    pub(super) fn send_datagram(&mut self, server: usize, to: SocketAddr, bytes: Rc<[u8]>) {
        let receiver = match Endpoint::at(to) {
            Endpoint::User(user, port) => return self.send_to_user(server, user, port, &bytes),
            // What is sent to the address from before a move is lost.
            Endpoint::ForPeers(receiver, _) => Some(receiver).filter(|receiver| self.peer_address(*receiver) == to),
            Endpoint::Recorder => self.replays.as_mut().and_then(|replays| replays.passes_on(self.tally.steps)),
            Endpoint::ForClients(_) => None,
        };
        let datagram = Datagram { is_of_peer: true, source: self.peer_address(server), bytes, written: Some(self.now) };
        if self.output.checks_replays
            && to != Endpoint::Recorder.address()
            && let Some(replays) = &mut self.replays
        {
            replays.record(&datagram);
        }
        let Some(receiver) = receiver else { return };
        if self.holes.drops(server, receiver, datagram.bytes.len(), self.now) {
            self.tally.too_long += 1;
            return;
        }
        for at in self.network.send(&mut self.rng, &mut self.tally, [server, receiver], datagram.bytes.len(), self.now)
        {
            self.enqueue(at, Event::Arrive { server: receiver, datagram: datagram.clone() });
        }
    }
}
