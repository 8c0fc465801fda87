//! A clean stop of all servers keeps the order, also with the journal off. Only `new-instance` begins anew.
use std::fs;

use crate::support::Cluster;
use crate::support::outage::{Clients, JOURNAL, SMALL, journal_dir, start_durable, wait_all_durable};
use crate::support::status::{of, wait_all_safe, wait_status};

fn terminate_all(cluster: &Cluster) {
    cluster.signal_together(&cluster.ids().collect::<Vec<_>>(), "-TERM");
}

fn stop_all(cluster: &Cluster) {
    cluster.run("stop --all").printed();
}

/// Stops and starts all servers under load, twice in each way.
fn survives_clean_stops(n: u8, journal: &str) -> Cluster {
    let mut cluster = Cluster::start_with(n, &[&SMALL[..], &[journal]].concat());
    let mut clients = Clients::start(&cluster);
    for stop in [terminate_all, stop_all].repeat(2) {
        clients.survive(|| {
            stop(&cluster);
            cluster.assert_all_end();
            cluster.spawn_all();
        });
        cluster.wait_ready();
        if n > 1 {
            wait_all_safe(&cluster);
        }
    }
    clients.assert_one_order();
    cluster
}

/// The state of the last clean stop must be gone by then: going on from it would give numbers twice.
fn assert_a_crash_loses_the_order(mut cluster: Cluster) {
    let instance = of(&cluster, 1)["instance"].as_str().unwrap().to_owned();
    cluster.kill_all();
    cluster.spawn_all();
    for id in cluster.ids() {
        cluster.wait_log(id, &format!("instance {instance} is lost"));
    }
}

#[ignore = "long"]
#[test]
fn three_servers_without_journals_keep_the_order_across_a_stop_but_not_across_a_crash() {
    assert_a_crash_loses_the_order(survives_clean_stops(3, "journal.on=false"));
}

#[ignore = "long"]
#[test]
fn one_server_without_a_journal_keeps_the_order_across_a_stop_but_not_across_a_crash() {
    assert_a_crash_loses_the_order(survives_clean_stops(1, "journal.on=false"));
}

#[ignore = "long"]
#[test]
fn three_servers_with_journals_keep_the_order_across_a_stop() {
    survives_clean_stops(3, JOURNAL);
}

#[ignore = "long"]
#[test]
fn new_instance_begins_anew_and_keeps_the_journals() {
    let mut cluster = start_durable(3, &[]);
    Clients::start(&cluster).assert_one_order();
    let before = of(&cluster, 1)["instance"].as_str().unwrap().to_owned();
    stop_all(&cluster);
    cluster.assert_all_end();
    for id in cluster.ids() {
        let count = |dir| fs::read_dir(dir).unwrap().count();
        let files = count(journal_dir(&cluster, id).join("segments"));
        cluster.run(&format!("new-instance --id {id} --yes {before}")).printed();
        let left: Vec<_> = fs::read_dir(journal_dir(&cluster, id)).unwrap().map(Result::unwrap).collect();
        let [aside] = &left[..] else { panic!("{left:?}") };
        assert!(aside.file_name().to_str().unwrap().starts_with("aside-") && count(aside.path()) == files, "{aside:?}");
    }
    cluster.spawn_all();
    wait_all_durable(&cluster);
    wait_status(&cluster, 1, |server| server["instance"] != before.as_str());
    // The numbers begin at 1 again.
    fs::remove_file(cluster.file("load.trace")).unwrap();
    Clients::start(&cluster).assert_one_order();
}
