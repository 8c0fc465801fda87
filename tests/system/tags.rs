//! Long datagrams between real servers get the AES tag, unless a server of an older build must read them.
use std::process::Command;

use ordain::keys::aes_tag::is_accelerated;

use super::replays::metric;
use super::support::{Cluster, RawClient, Said, ordain, wait_for};
use super::upgrade::{is_safe, replace};

/// Orders an entry at server 1 that makes a long datagram by itself.
fn order_long(cluster: &Cluster, client: &mut RawClient, request: &mut u64) {
    let participants: Vec<u32> = (1..=64).collect();
    wait_for("a number", || {
        *request += 1;
        let said = client.order(cluster.client_address(1), *request, *request, &participants, 0);
        matches!(said, Said::Ordered { .. }).then_some(())
    });
}

#[test]
fn long_datagrams_get_the_aes_tag_until_a_server_goes_back() {
    let before = std::env::var_os("ORDAIN_TEST_BEFORE");
    let mut cluster = Cluster::prepare_by(before.as_ref().map_or_else(ordain, Command::new), 3, &[]);
    (1..=3).for_each(|id| cluster.spawn(id, &["ledger.participants_share=100"]));
    wait_for("all to be members", || is_safe(&cluster).then_some(()));
    let (mut client, mut request) = (RawClient::new(&cluster, "local"), 0);
    client.open(cluster.client_address(1));
    wait_for("AES tags, if this processor makes them", || {
        order_long(&cluster, &mut client, &mut request);
        ((metric(&cluster, 1, "peer_aes_tags") > 0) == is_accelerated()).then_some(())
    });
    let Some(before) = before else { return };
    replace(&mut cluster, 2, Command::new(before), &[]);
    // Now no entry is decided unless the older server opens its frame.
    cluster.stop(3);
    order_long(&cluster, &mut client, &mut request);
}
