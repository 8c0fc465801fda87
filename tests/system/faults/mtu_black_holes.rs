//! Paths that silently drop long datagrams: ordering continues, and the log and status name the size.
//!
//! Offloads are off, so that the rule judges every datagram by itself, as a tunnel does.
use serde_json::Value;

use crate::support::load::Load;
use crate::support::network::{in_own_network, lose};
use crate::support::status::{of, wait_status};
use crate::support::{Cluster, wait_until};

/// Longest IPv4 packet that gets through, and the payload of a datagram in it.
const PACKET: usize = 1_400;
const PAYLOAD: usize = PACKET - 28;
const SETTINGS: [&str; 2] = ["ledger.profile=laptop", "engine.offload=off"];

/// From now on, what is longer than [`PACKET`] and matches is lost. (The network is the test's own; it ends with it.)
fn lose_long(matching: &str) {
    lose(&format!("{matching} meta length > {PACKET}"));
}

/// A load of requests with many participants, so that frames, requests and answers are long.
fn load(cluster: &Cluster) -> Load {
    let more =
        ["--duration", "300s", "--warmup", "0s", "--rate", "2000", "--participants", "30..60", "--offload", "off"];
    Load::start(cluster, &more)
}

fn ordered(cluster: &Cluster) -> u64 {
    of(cluster, 1)["n_ordered"].as_u64().unwrap()
}

#[track_caller]
fn goes_on(cluster: &Cluster) {
    let before = ordered(cluster);
    wait_until("the order to go on", || ordered(cluster) > before + 1_000);
}

/// Asserts that few requests went unanswered, although a low path MTU is detected only after it drops datagrams. (The
/// number of refusals depends on the machine.)
#[track_caller]
fn few_are_unanswered(report: &Value) {
    let [unanswered, offered] = ["unanswered", "offered"].map(|name| report[name].as_u64().unwrap());
    assert!(unanswered * 10 < offered, "{report}");
}

#[ignore = "long"]
#[test]
fn order_goes_on_when_no_path_between_servers_carries_long_datagrams() {
    in_own_network(|links| {
        let cluster = Cluster::start_with(3, &SETTINGS);
        let load = load(&cluster);
        goes_on(&cluster);
        for id in 1..=3 {
            lose_long(&format!("udp dport {}", cluster.peer_address(id).port()));
        }
        for id in 1..=3 {
            cluster.wait_log(id, &format!("carries datagrams of {PAYLOAD} bytes at most, but `wire.payload` is 1472"));
        }
        goes_on(&cluster);
        let is_narrow = |peer: &Value| peer["path_bytes"] == PAYLOAD && peer["path_narrow"] == true;
        wait_status(&cluster, 1, |server| is_narrow(&server["peers"][0]));
        few_are_unanswered(&load.finish());
        links.heal();
        cluster.wait_log(1, "carries datagrams of 1472 bytes again");
    });
}

#[ignore = "long"]
#[test]
fn clients_are_served_whose_path_carries_no_long_datagrams() {
    in_own_network(|_| {
        let cluster = Cluster::start_with(3, &SETTINGS);
        for id in 1..=3 {
            let port = cluster.client_address(id).port();
            lose_long(&format!("udp dport {port}"));
            lose_long(&format!("udp sport {port}"));
        }
        let load = load(&cluster);
        goes_on(&cluster);
        goes_on(&cluster);
        few_are_unanswered(&load.finish());
    });
}
