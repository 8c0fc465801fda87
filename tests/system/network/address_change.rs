//! Hosts that come back with another address, and names that do not resolve.
use crate::support::load::Load;
use crate::support::status::{wait_all_safe, wait_status};
use crate::support::{Cluster, RawClient, Reply, assert_verified};

/// A host dies under load and is replaced at an address that the others' configuration does not have. They accept it
/// because its datagrams verify. Nothing is lost, and it is a member again.
#[ignore = "long"]
#[test]
fn host_is_replaced_by_one_with_another_address_under_load() {
    let mut cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
    let scratch = tempfile::tempdir().unwrap();
    let trace = scratch.path().join("trace.jsonl");
    let load = Load::endless(&cluster, 5_000, &trace, &["--history", "2"]);
    wait_status(&cluster, 1, |server| server["n_ordered"].as_u64() > Some(2_000));
    cluster.kill(3);
    cluster.spawn(3, &["server.3.host=127.0.0.9"]);
    cluster.wait_log(3, "server 3 ready");
    cluster.wait_log(1, "server 3 is at 127.0.0.9:");
    wait_all_safe(&cluster);
    load.assert_nothing_lost();
    assert_verified(&[trace]);
}

/// One host's name does not resolve. The other servers start, order and log that name, and a client works without it
/// too.
#[test]
fn name_without_an_address_costs_only_its_own_server() {
    let mut cluster = Cluster::prepare(3, &["ledger.profile=laptop", "server.3.host=no-such-host.invalid"]).made_open();
    for id in [1, 2] {
        cluster.run(&format!("new-instance --id {id} --vacant 3")).printed();
        cluster.spawn(id, &[]);
    }
    for id in [1, 2] {
        cluster.wait_log(id, &format!("server {id} ready"));
        cluster.wait_log(id, "server 3: its name no-such-host.invalid does not resolve on this host");
    }
    let mut client = RawClient::connect(&cluster, "local", cluster.client_address(2));
    assert!(matches!(client.order(cluster.client_address(2), 1, 1, &[9], 0), Reply::Ordered { .. }));
    let order = cluster.run("order --participants 1-3 --set server.3.host=no-such-host.invalid");
    order.expect_err(0, "server 3: cannot resolve the host name no-such-host.invalid");
}
