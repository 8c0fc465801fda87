//! Runs a test in a network namespace of its own, where it can partition, drop and delay.
//!
//! **Limits**: needs root and nftables; without them the test reports that it did not run.
use std::fs::File;
use std::process::Command;

use super::Cluster;
use crate::network_namespace::Links;
pub(crate) use crate::network_namespace::run;
use crate::untested::not_tested;
use crate::wan::Wan;

/// The links between a cluster's servers, in a network of its own.
pub(crate) struct Network(Links);

impl Network {
    /// What server `from` sends to server `to` is lost from now on.
    pub(crate) fn cut(&self, cluster: &Cluster, from: u8, to: u8) {
        let from = cluster.peer_address(from);
        let to = cluster.peer_address(to).port();
        if cluster.has_hosts() {
            return lose(&format!("ip saddr {} udp dport {to}", from.ip()));
        }
        self.0.cut(from.port(), to).unwrap();
    }

    /// Lets only 50 long datagrams a second reach server `to`: headers pass, and a snapshot takes many seconds.
    pub(crate) fn throttle(&self, cluster: &Cluster, to: u8) {
        let port = cluster.peer_address(to).port();
        lose(&format!("udp dport {port} meta length > 400 limit rate over 50/second"));
    }

    /// All links are there again.
    pub(crate) fn heal(&self) {
        self.0.heal().unwrap();
    }
}

/// From now on, packets that match are lost in this thread's own network, until [`Network::heal`].
pub(crate) fn lose(matching: &str) {
    let rule = format!("add rule ip cut in {matching} drop");
    let output = Command::new("nft").arg(&rule).output().unwrap();
    assert!(output.status.success(), "{rule}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Runs a test in a network of its own.
pub(crate) fn in_own_network(test: impl FnOnce(&Network) + Send) {
    in_own_thread(|| match Links::make() {
        Ok(links) => test(&Network(links)),
        Err(why) => not_tested(&format!("links cannot be cut (run as root, install iproute2 and nftables): {why}")),
    });
}

/// Runs a test in a new thread of the same name, so that its namespaces end with it.
pub(super) fn in_own_thread(test: impl FnOnce() + Send) {
    let named = std::thread::Builder::new().name(std::thread::current().name().unwrap().to_owned());
    std::thread::scope(|scope| {
        if let Err(panic) = named.spawn_scoped(scope, test).unwrap().join() {
            std::panic::resume_unwind(panic);
        }
    });
}

/// Runs a test in a network of its own, with delay and loss as it chooses. See [`Cluster::start_on`].
pub(crate) fn on_wan(test: impl FnOnce(&Wan) + Send) {
    in_own_network(|network| match File::open("/dev/net/tun") {
        Ok(_) => test(&Wan::make(&network.0, 1).unwrap()),
        Err(why) => not_tested(&format!("delay and loss cannot be emulated without /dev/net/tun: {why}")),
    });
}
