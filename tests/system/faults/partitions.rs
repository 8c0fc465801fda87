//! Links between servers, cut one way and both ways.
//!
//! **Limits**: needs root and nftables; without them such a test says that it was left out.
use std::fs::File;
use std::process::Command;

use ordain::types::Refusal;

use crate::monitoring::status::of;
use crate::support::{Cluster, RawClient, Said, wait_for};
use crate::untested::not_tested;
use crate::wan::Wan;

pub(crate) use crate::links::{Links, run};

/// The links between a cluster's servers, in a network of its own.
pub(crate) struct Network(Links);

impl Network {
    /// What server `from` sends to server `to` is lost from now on.
    pub(crate) fn cut(&self, cluster: &Cluster, from: u8, to: u8) {
        self.0.cut(cluster.peer_address(from).port(), cluster.peer_address(to).port()).unwrap();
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
    let run = || match Links::make() {
        Ok(links) => test(&Network(links)),
        Err(why) => not_tested(&format!("links cannot be cut (run as root, install iproute2 and nftables): {why}")),
    };
    let named = std::thread::Builder::new().name(std::thread::current().name().unwrap().to_owned());
    std::thread::scope(|scope| {
        if let Err(panic) = named.spawn_scoped(scope, run).unwrap().join() {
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

/// A firewall separates a server from its peers at boot, and all log which servers they miss. Once it opens, they form
/// an instance without a restart.
#[test]
fn servers_behind_a_firewall_at_boot_join_when_it_opens() {
    in_own_network(|links| {
        let mut cluster = Cluster::prepare(3, &["ledger.profile=laptop"]);
        for (from, to) in [(3, 1), (3, 2), (1, 3), (2, 3)] {
            links.cut(&cluster, from, to);
        }
        (1..=3).for_each(|id| cluster.spawn(id, &[]));
        cluster.wait_log(1, "waiting for server 3");
        cluster.wait_log(3, "waiting for server");
        assert!((1..=3).all(|id| !cluster.log(id).contains("ready: instance")));
        links.heal();
        (1..=3).for_each(|id| cluster.wait_log(id, "ready: instance"));
    });
}

/// The links form a one-way ring, so nothing can be decided and clients are refused at once. When the links are back,
/// ordering continues.
#[test]
fn servers_that_hear_each_other_in_a_ring_refuse_for_want_of_a_quorum() {
    in_own_network(|links| {
        let cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
        let mut client = RawClient::new(&cluster, "local");
        client.open(cluster.client_address(1));
        assert!(matches!(client.order(cluster.client_address(1), 1, 1, &[9], 0), Said::Ordered { .. }));
        [(1, 2), (2, 3), (3, 1)].into_iter().for_each(|(from, to)| links.cut(&cluster, from, to));
        for id in 1..=3 {
            wait_for("the status to say it", || (of(&cluster, id)["state"] == "no_quorum").then_some(()));
            let said = client.ask(cluster.client_address(id), 2, 2, &[9], 0);
            assert_eq!(said, Said::Refused { why: Refusal::NoQuorum, is_final: false, detail: 0 }, "server {id}");
        }
        links.heal();
        let said = client.order(cluster.client_address(2), 2, 2, &[9], 0);
        assert!(matches!(&said, Said::Ordered { order, .. } if order.get() == 2), "{said:?}");
    });
}
