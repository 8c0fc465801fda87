//! The cluster as a client sees it: where its servers listen, and who the client is.
//!
//! **Not here**: reading it from a configuration or a key file (`cli::target`).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::instance_quorum::Census;
use super::sans_io::Machine;
use crate::engine::{clock, route};
use crate::keys::Identity;
use crate::types::{Instance, Refusal, ServerId};
use crate::wire::PAYLOAD_DEFAULT;
use crate::wire::auth::PrincipalKey;

/// Servers' client addresses in the order of their ids, and a principal.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Where each server listens for clients; server 1 first.
    pub servers: Vec<SocketAddr>,
    /// The principal's name.
    pub name: String,
    /// Its key.
    pub key: PrincipalKey,
    /// Longest datagram to send, in bytes of UDP payload.
    pub payload_max: usize,
}

/// Why a server refused a session, and the instance that it reported as lost, if any.
pub type RefusedSession = (Refusal, Option<Instance>);

/// Each server's reply to the request for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRefusals(Vec<(SocketAddr, Said)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Said {
    Nothing,
    Refusal(Refusal),
    Lost(Instance),
    /// An instance that no majority names.
    Instance(Instance),
}

impl SessionRefusals {
    /// Whether servers would serve, but too few of them name one instance.
    pub(crate) fn lacks_majority(&self) -> bool {
        self.0.iter().any(|(_, said)| matches!(said, Said::Instance(_)))
    }
}

impl fmt::Display for SessionRefusals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lacks_majority() {
            write!(f, "no quorum, since no majority names one instance: ")?;
        }
        for (place, (address, said)) in self.0.iter().enumerate() {
            let comma = if place > 0 { ", " } else { "" };
            write!(f, "{comma}server {} ({address}) says ", place + 1)?;
            match said {
                Said::Nothing => write!(f, "nothing")?,
                Said::Refusal(refusal) => write!(f, "{refusal}")?,
                Said::Lost(instance) => write!(f, "that instance {instance} is lost")?,
                Said::Instance(instance) => write!(f, "that it is of instance {instance}")?,
            }
        }
        if self.0.iter().any(|(_, said)| *said == Said::Nothing) {
            write!(f, " (a silent server is down, not reached, or has another key)")?;
        }
        if self.lacks_majority() {
            write!(f, "; if you know the cluster's instance, give it (--instance), and one server is enough")?;
        }
        Ok(())
    }
}

impl Cluster {
    /// A cluster of these servers, used as `identity`, with a datagram size that every Ethernet carries.
    #[must_use]
    pub fn new(servers: Vec<SocketAddr>, identity: &Identity) -> Self {
        Self { servers, name: identity.name().to_owned(), key: *identity.key(), payload_max: PAYLOAD_DEFAULT }
    }

    /// Pairs each server's address with its refusal, server 1 first.
    #[must_use]
    pub fn said(&self, refusals: &[Option<RefusedSession>]) -> SessionRefusals {
        let said = refusals.iter().map(|refusal| match *refusal {
            None => Said::Nothing,
            Some((refusal, None)) => Said::Refusal(refusal),
            Some((_, Some(instance))) => Said::Lost(instance),
        });
        SessionRefusals(self.servers.iter().copied().zip(said).collect())
    }

    /// Like [`Cluster::said`], with the servers that did not refuse but named another instance than `own`.
    pub(crate) fn heard(&self, refusals: &[Option<RefusedSession>], census: &Census, own: Instance) -> SessionRefusals {
        let mut all = self.said(refusals);
        for (server, named) in census.strangers(own) {
            if let Some((_, said @ Said::Nothing)) = all.0.get_mut(server.index()) {
                *said = Said::Instance(named);
            }
        }
        all
    }

    /// The server that listens at this address.
    #[must_use]
    pub fn server_at(&self, address: SocketAddr) -> Option<ServerId> {
        self.servers.iter().position(|server| *server == address).and_then(ServerId::from_index)
    }

    /// Tells a client's machine how long its datagrams to each server may be, as far as the kernel knows.
    pub(crate) fn measure_paths(&self, machine: &mut Machine) {
        for (place, address) in self.servers.iter().enumerate() {
            if let Some((server, bytes)) = ServerId::from_index(place).zip(route::carries(*address)) {
                machine.path_carries(server, bytes, clock::monotonic());
            }
        }
    }

    /// The local address to bind for talking to `server`: of the same family, and loopback if the server's is.
    #[must_use]
    pub const fn local_for(server: SocketAddr) -> SocketAddr {
        let host = match server.ip() {
            IpAddr::V4(ip) if ip.is_loopback() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(ip) if ip.is_loopback() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        SocketAddr::new(host, 0)
    }
}
