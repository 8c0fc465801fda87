//! Servers of each release and of this build form one cluster during an upgrade under load, and each can be downgraded.
use std::process::Command;

use crate::support::load::{self, Load};
use crate::support::releases::{FIRST, each_since};
use crate::support::status::is_safe;
use crate::support::{Cluster, assert_verified, ordain, replace, wait_for};

#[test]
fn a_cluster_is_upgraded_server_by_server_under_load_and_can_go_back() {
    each_since(FIRST, upgrade_and_go_back);
}

fn upgrade_and_go_back(old: &dyn Fn() -> Command) {
    let mut cluster = Cluster::prepare_by(old(), 3, &[]);
    (1..=3).for_each(|id| cluster.spawn_by(old(), id, &[]));
    (1..=3).for_each(|id| cluster.wait_log(id, "ready: instance"));
    wait_for("all to be members", || is_safe(&cluster).then_some(()));
    let traces = [cluster.config().with_file_name("old.trace"), cluster.config().with_file_name("new.trace")];
    let clients: Vec<_> = [old(), ordain()]
        .into_iter()
        .zip(&traces)
        .map(|(program, trace)| Load::endless_by(load::command(program, &cluster, &[]), 500, trace))
        .collect();
    (1..=2).for_each(|id| replace(&mut cluster, id, ordain(), &[]));
    replace(&mut cluster, 2, old(), &[]);
    (2..=3).for_each(|id| replace(&mut cluster, id, ordain(), &[]));
    // After the last upgrade, a server can go back only if the quota of participant ids is off.
    (1..=3).for_each(|id| replace(&mut cluster, id, ordain(), &["ledger.participants_share=100"]));
    replace(&mut cluster, 2, old(), &[]);
    replace(&mut cluster, 2, ordain(), &[]);
    for client in clients {
        client.assert_nothing_lost();
    }
    assert_verified(&traces);
}
