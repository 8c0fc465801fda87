//! Long datagrams between real servers get the AES MAC, unless a server of an older build must read them.
use std::process::Command;

use ordain_keys::aes_mac::is_accelerated;

use crate::support::releases::{FIRST, each_since};
use crate::support::status::{is_safe, metric};
use crate::support::{Cluster, RawClient, Reply, ordain, replace, wait_until};

/// Orders an entry at server 1 that makes a long datagram by itself.
fn order_long(cluster: &Cluster, client: &mut RawClient, request: &mut u64) {
    let participants: Vec<u32> = (1..=64).collect();
    *request += 1;
    let said = client.order(cluster.client_address(1), *request, *request, &participants, 0);
    assert!(matches!(said, Reply::Ordered { .. }), "{said:?}");
}

/// Servers of this build that use AES MACs, in a configuration that `init` wrote; their client, and its last request.
fn with_aes_macs(init: Command) -> (Cluster, RawClient, u64) {
    let mut cluster = Cluster::prepare_by(init, 3, &[]);
    for id in 1..=3 {
        cluster.spawn(id, &["ledger.participants_share=100", "wire.runs=off"]);
    }
    wait_until("all to be members", || is_safe(&cluster));
    let mut client = RawClient::new(&cluster, "local");
    let mut request = 0;
    client.open(cluster.client_address(1));
    wait_until("AES MACs, if this processor makes them", || {
        order_long(&cluster, &mut client, &mut request);
        (metric(&cluster, 1, "peer_aes_tags") > 0) == is_accelerated()
    });
    (cluster, client, request)
}

#[test]
fn long_datagrams_get_the_aes_mac() {
    with_aes_macs(ordain());
}

#[ignore = "long"]
#[test]
fn a_server_that_goes_back_reads_long_datagrams_with_each_release() {
    each_since(FIRST, |old| {
        let (mut cluster, mut client, mut request) = with_aes_macs(old());
        replace(&mut cluster, 2, old(), &[]);
        // Now no entry is decided unless the older server opens its frame.
        cluster.stop(3);
        order_long(&cluster, &mut client, &mut request);
    });
}
