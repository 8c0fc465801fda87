//! Runs a test in a network namespace of its own, where it can partition, drop and delay.
//!
//! **Limits**: needs root and nftables; without them the test reports that it did not run.
use std::fs::File;

use crate::cluster::Cluster;
use crate::network_namespace::Links;
pub use crate::network_namespace::{in_own_thread, run};
use crate::untested::not_tested;
use crate::wan::Wan;

/// The links between a cluster's servers, in a network of its own.
pub struct Network(pub Links);

impl Network {
    /// What server `from` sends to server `to` is lost from now on.
    pub fn cut(&self, cluster: &Cluster, from: u8, to: u8) {
        let from = cluster.peer_address(from);
        let to = cluster.peer_address(to).port();
        if cluster.has_hosts() {
            return lose(&format!("ip saddr {} udp dport {to}", from.ip()));
        }
        self.0.cut(from.port(), to).unwrap();
    }

    /// Lets only 50 long datagrams a second reach server `to`: headers pass, and a snapshot takes many seconds.
    pub fn throttle(&self, cluster: &Cluster, to: u8) {
        let port = cluster.peer_address(to).port();
        lose(&format!("udp dport {port} meta length > 400 limit rate over 50/second"));
    }

    /// All links are there again.
    pub fn heal(&self) {
        self.0.heal().unwrap();
    }
}

/// From now on, packets that match are lost in this thread's own network, until [`Network::heal`].
pub fn lose(matching: &str) {
    run("nft", &[&format!("add rule ip cut in {matching} drop")]).unwrap();
}

/// Runs a test in a network of its own.
pub fn in_own_network(test: impl FnOnce(&Network) + Send) {
    in_own_thread(|| match Links::make() {
        Ok(links) => test(&Network(links)),
        Err(why) => not_tested(&format!("links cannot be cut (run as root, install iproute2 and nftables): {why}")),
    });
}

/// Runs a test in a network of its own, with delay and loss as it chooses. See [`Cluster::start_on`].
pub fn on_wan(test: impl FnOnce(&Wan) + Send) {
    in_own_network(|network| match File::open("/dev/net/tun") {
        Ok(_) => test(&Wan::make(&network.0, 1).unwrap()),
        Err(why) => not_tested(&format!("delay and loss cannot be emulated without /dev/net/tun: {why}")),
    });
}
