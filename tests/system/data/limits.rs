//! Hosts with different memory for data, and the first data while one is dead.
use std::process::Command;

use ordain::NodeId;
use serde_json::json;

use crate::support::data::{connect, registry_at, send};
use crate::support::outage::{JOURNAL, SMALL, prepare_durable, wait_all_durable};
use crate::support::probes::status;
use crate::support::releases::{FOURTH, THIRD, each_since, only};
use crate::support::status::{text, wait_status};
use crate::support::{Cluster, ordain, replace, wait_until};

const MIB: u64 = 1 << 20;
const ID: NodeId = NodeId::new(1);
const RAISED: [&str; 1] = ["ledger.backlog=16MiB"];

#[ignore = "long"]
#[test]
fn a_limit_rises_with_the_last_host_and_falls_no_lower_than_the_quotas() {
    let mut cluster = prepare_durable(3, &[]);
    for id in cluster.ids() {
        cluster.spawn(id, if id < 3 { &RAISED } else { &[] });
    }
    wait_all_durable(&cluster);
    assert_eq!(registry_at(&cluster, Some(1)).add(ID, None).unwrap().quota, MIB / 16);
    let shown = "ledger.backlog: 1 MiB is in effect; server 1 is configured with 16 MiB, server 2 is configured \
         with 16 MiB, server 3 is configured with 1 MiB";
    for is_remote in [false, true] {
        wait_until(shown, || text(&status(&cluster, &[], is_remote).stdout).contains(shown));
    }
    let offer = json!({"server": 1, "retain_data_bytes": MIB, "backlog_bytes": 16 * MIB});
    wait_status(&cluster, 1, |server| server["data"]["offers"][0] == offer);

    replace(&mut cluster, 3, ordain(), &RAISED);
    registry_at(&cluster, Some(3)).add(ID, Some(4 * MIB)).unwrap();
    replace(&mut cluster, 2, ordain(), &[]);
    wait_status(&cluster, 1, |server| server["backlogs"]["limit_bytes"] == 4 * MIB);
}

/// Server 3 has the least memory, and does not come back from a power cut. Returns `ledger.backlog` in force.
fn first_data_without_server_3(before: &dyn Fn() -> Command, is_ready: impl Fn(&serde_json::Value) -> bool) -> u64 {
    let mut cluster = Cluster::prepare_by(before(), 3, &[&SMALL[..], &[JOURNAL, "journal.patience=1s"]].concat());
    for id in cluster.ids() {
        cluster.spawn_by(before(), id, if id < 3 { &RAISED } else { &[] });
    }
    wait_all_durable(&cluster);
    for id in 1..=2 {
        wait_status(&cluster, id, &is_ready);
    }
    let mut client = connect(&cluster, "billing");
    send(&mut client, 1, 1, 0).unwrap();
    cluster.kill_all();
    for id in 1..=2 {
        cluster.spawn(id, &RAISED);
    }
    assert_eq!(send(&mut client, 2, 1, 100).unwrap().order.get(), 2);
    wait_status(&cluster, 1, |server| server["data"]["in_force"] == true)["backlogs"]["limit_bytes"].as_u64().unwrap()
}

#[ignore = "long"]
#[test]
fn the_first_data_is_ordered_while_a_host_stays_dead_after_a_power_cut_with_each_release() {
    let knows_the_offer = |server: &serde_json::Value| server["data"]["offers"][2].is_object();
    assert_eq!(first_data_without_server_3(&ordain, knows_the_offer), MIB);
    each_since(FOURTH, |old| assert_eq!(first_data_without_server_3(old, knows_the_offer), MIB));
    only(THIRD, |old| assert_eq!(first_data_without_server_3(old, |_| true), 8 * MIB));
}

#[test]
fn an_older_member_has_its_say_before_the_first_quota_with_each_release() {
    each_since(THIRD, |old| {
        let mut cluster = Cluster::prepare_by(old(), 3, &[&SMALL[..], &[JOURNAL], &RAISED].concat());
        for id in cluster.ids() {
            cluster.spawn_by(if id == 1 { ordain() } else { old() }, id, &[]);
        }
        wait_all_durable(&cluster);
        registry_at(&cluster, Some(1)).add(ID, Some(12 * MIB)).unwrap();
    });
}

fn limit_address_space(cluster: &Cluster, id: u8, bytes: &str) {
    let arguments = [format!("--pid={}", cluster.pid(id)), format!("--as={bytes}:")];
    assert!(Command::new("prlimit").args(arguments).status().unwrap().success());
}

/// Only a server of the third release still puts its offer in force alone.
#[ignore = "needs a past release"]
#[test]
fn a_server_without_memory_for_an_entry_says_so_and_goes_on_once_it_has_it_with_past_release() {
    only(THIRD, |old| {
        let mut cluster = Cluster::prepare_by(old(), 3, &[&SMALL[..], &[JOURNAL]].concat());
        cluster.spawn_by(old(), 1, &["ledger.backlog=64MiB"]);
        for id in 2..=3 {
            cluster.spawn(id, &[]);
        }
        wait_all_durable(&cluster);
        let sizes = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(3))).unwrap();
        let kib: u64 = sizes.split("VmSize:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap();
        limit_address_space(&cluster, 3, &((kib << 10) + 32 * MIB).to_string());
        registry_at(&cluster, Some(1)).add(ID, Some(64 * MIB)).unwrap();
        cluster.wait_log(3, "needs 64 MiB more memory");
        let says = || text(&status(&cluster, &[], false).stdout).contains("server 3 is not serving clients");
        wait_until("the status to say it", says);
        send(&mut connect(&cluster, "billing"), 1, 1, 100).unwrap();
        limit_address_space(&cluster, 3, "unlimited");
        assert_eq!(registry_at(&cluster, Some(3)).list().unwrap()[0].last.get(), 1);
    });
}
