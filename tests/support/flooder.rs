//! Sends a server of a test's own cluster datagrams that it must drop.
use std::net::{SocketAddr, UdpSocket};

use ordain_types::{Incarnation, Instance, ServerId, Timestamp};
use ordain_wire::auth::{ClusterKey, principal_id};
use ordain_wire::{ClientEnvelope, ENVELOPE_LEN, PeerEnvelope, seal_client, seal_peer};

/// Two datagrams for each port that a server must drop: garbage, and one that is right in everything but its key.
pub struct Flooder {
    socket: UdpSocket,
    targets: [(SocketAddr, [Vec<u8>; 2]); 2],
    pub sent: u64,
}

impl Flooder {
    /// For the server `id` of three, which has these addresses on the loopback.
    pub fn new(id: u8, client_address: SocketAddr, peer_address: SocketAddr) -> Self {
        let key = ClusterKey::from_bytes([9; 32]);
        let garbage: Vec<u8> = (0..200_u8).collect();
        let principal = principal_id("local").expect("a name");
        let mut client = vec![0; 300];
        let envelope = ClientEnvelope { instance: Instance::new(1), principal, session: Default::default() };
        let len = seal_client(&mut client, &envelope, 300 - ENVELOPE_LEN - 16, &key.principal(principal));
        client.truncate(len);
        let mut peer = vec![0; 300];
        let from = ServerId::from_index(usize::from(id % 3)).expect("a server");
        let inc = Incarnation::new(5);
        let sent = Timestamp::new(1);
        let envelope = PeerEnvelope { from, instance: Instance::new(1), inc, sent, eps_ns: 0 };
        let len = seal_peer(&mut peer, &envelope, 300 - ENVELOPE_LEN - 16, &key.peer());
        peer.truncate(len);
        let targets = [(client_address, [garbage.clone(), client]), (peer_address, [garbage, peer])];
        Self { socket: UdpSocket::bind("127.0.0.1:0").expect("a socket"), targets, sent: 0 }
    }

    /// Sends `count` datagrams to each port.
    pub fn flood(&mut self, count: u64) {
        for _ in 0..count / 2 {
            for (to, datagrams) in &self.targets {
                for datagram in datagrams {
                    self.socket.send_to(datagram, to).expect("a send on the loopback");
                    self.sent += 1;
                }
            }
        }
    }
}
