//! A service that stands still is reported, and a dead replica does not keep it so.
use std::sync::mpsc;

use ordain::{CursorId, CursorOptions, NodeId, Span};

use crate::support::data::{connect, registry_at};
use crate::support::keys::expect;
use crate::support::probes::{get, metrics_port, wait_check};
use crate::support::replica::{Disk, ONE, Running, TWO, await_cursor, cursor, deposit, open, run, start_cluster};
use crate::support::{Cluster, STEADY, free_ports, tx_id, wait_for, wait_until};

const BOTH: [NodeId; 2] = [ONE, TWO];

fn start_shard(cluster: &Cluster, shard: NodeId, name: &str, disk: &Disk) -> Running {
    run(open(cluster, shard, name, disk), deposit)
}

/// Its verdicts make the votes on a call much longer than the call.
fn start_wordy_shard(cluster: &Cluster, shard: NodeId, name: &str, disk: &Disk) -> Running {
    run(open(cluster, shard, name, disk), |account, call| {
        call.give_verdict(&[7; 2_000])?;
        deposit(account, call)
    })
}

fn list(cluster: &Cluster, flags: &str) -> String {
    cluster.run(&format!("participant list --timeout 60s {flags}")).printed()
}

/// Waits until the list has a line that begins and ends so.
fn await_line(cluster: &Cluster, start: &str, end: &str) {
    let has_line = || list(cluster, "").lines().any(|line| line.starts_with(start) && line.ends_with(end));
    wait_until(&format!("the line `{start}...{end}`"), has_line);
}

#[ignore = "long"]
#[test]
fn a_dead_shard_fails_the_check_and_is_named_but_holds_up_no_restart() {
    let port = format!("metrics.port={}", free_ports(3));
    let cluster = Cluster::start_with(3, &["ledger.profile=laptop", STEADY, &port]);
    let mut client = connect(&cluster, "alice");
    let disk = Disk::default();
    let _one = start_shard(&cluster, ONE, "one", &Disk::default());
    let two = start_shard(&cluster, TWO, "two", &disk);
    client.call(tx_id(1), &BOTH, b"1").unwrap();
    await_cursor(&cluster, "two", Some(1));
    drop(two);
    client.send(tx_id(2), &BOTH, b"1").unwrap();

    await_line(
        &cluster,
        "service 1 is waiting at call 2 ",
        "the vote of service 2: no replica of service 2 is listening",
    );
    let words =
        ["but service 2 has been stalled", "(none of its replicas is listening), and service 1 ", "participant list"];
    for is_remote in [false, true] {
        wait_check(&cluster, is_remote, 1, &words);
    }
    expect(
        &cluster,
        "status --check --ignore-services",
        0,
        "any one server may be stopped; service 2 has been stalled",
    );
    let port = metrics_port(&cluster, 1);
    let series = "ordain_standstill_seconds{server=\"1\",participant=\"2\"}";
    wait_for("the series", || get(port, "/metrics").filter(|(_, page)| page.contains(series)));
    assert_eq!(get(port, "/ready").unwrap().0, 200);

    let _two = start_shard(&cluster, TWO, "two", &disk);
    wait_check(&cluster, false, 0, &["any one server may be stopped"]);
    assert!(!list(&cluster, "").contains("is waiting"));
}

#[test]
fn the_list_has_a_row_for_each_replica_and_points_to_a_function_that_hangs() {
    let cluster = start_cluster();
    let (release, held) = mpsc::channel::<()>();
    let _a = run(open(&cluster, ONE, "a", &Disk::default()), move |account, call| {
        // This ends once the test drops its sender.
        held.recv().unwrap_err();
        deposit(account, call)
    });
    wait_for("the hello", || cursor(&cluster, "votes.a").filter(|acked| *acked > 0));
    for name in ["b", "stopped.b"] {
        let id = CursorId::new(Some(ONE), name).unwrap();
        registry_at(&cluster, None).add_cursor(id, CursorOptions::default()).unwrap();
    }
    let rows = list(&cluster, "");
    let names: Vec<_> = rows.lines().filter_map(|row| row.rsplit("  ").next()).collect();
    assert_eq!(names, ["cursor", "a", "b (stopped or overruled)", "(--votes also shows votes.a)"]);
    assert_eq!(list(&cluster, "--votes").lines().count(), 1 + 4);
    assert_eq!(list(&cluster, "--json").lines().count(), 4);

    expect(&cluster, "participant remove 1 --cursor b", 0, "no longer registered");
    connect(&cluster, "alice").send(tx_id(1), &[ONE], b"1").unwrap();
    await_line(
        &cluster,
        "service 1 is waiting at call 1 ",
        "and has not voted on it: if the service's function is hung, the replicas' logs say how to fail the call",
    );
    drop(release);
}

/// Registers the replica `dead` of the first shard, with a small quota.
fn add_dead_replica(cluster: &Cluster, drop_after: Span) {
    let options = CursorOptions::default().with_quota(16 << 10).with_drop_after(drop_after);
    registry_at(cluster, None).add_cursor(CursorId::new(Some(ONE), "dead").unwrap(), options).unwrap();
}

#[ignore = "long"]
#[test]
fn a_dead_replica_that_fills_the_votes_is_named_and_then_dropped() {
    let cluster = start_cluster();
    add_dead_replica(&cluster, Span::secs(3_600));
    let disk = Disk::default();
    let _shards = [start_wordy_shard(&cluster, ONE, "one", &disk), start_shard(&cluster, TWO, "two", &Disk::default())];
    let dead = start_shard(&cluster, ONE, "dead", &Disk::default());
    wait_for("the hello", || cursor(&cluster, "votes.dead").filter(|acked| *acked > 0));
    drop(dead);
    let mut client = connect(&cluster, "alice");
    // These calls fit the quota. Their votes do not, even if a long vote has made the replica raise it to 136 KiB.
    for number in 1..=100 {
        client.send(tx_id(number), &BOTH, b"1").unwrap();
    }
    await_line(
        &cluster,
        "service 1 is waiting",
        "out of space for votes, because its replica dead has not acknowledged the earlier votes",
    );

    // By then, the sign of life that its peer has given by moving is too old.
    add_dead_replica(&cluster, Span::secs(2));
    assert_eq!(disk.balance_after(100), 100);
    assert_eq!([cursor(&cluster, "dead"), cursor(&cluster, "votes.dead")], [None, None]);
}

#[ignore = "long"]
#[test]
fn the_votes_that_are_kept_for_a_replica_that_has_never_run_stall_no_shard() {
    let cluster = start_cluster();
    add_dead_replica(&cluster, Span::secs(3_600));
    let disk = Disk::default();
    let _shards = [start_wordy_shard(&cluster, ONE, "one", &disk), start_shard(&cluster, TWO, "two", &Disk::default())];
    let mut client = connect(&cluster, "alice");
    for number in 1..=100 {
        client.send(tx_id(number), &BOTH, b"1").unwrap();
    }
    assert_eq!(disk.balance_after(100), 100);
}
