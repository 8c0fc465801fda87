//! The replicas of one service.
use std::sync::mpsc;

use ordain::{
    CallError, Connector, CursorId, CursorOptions, Difference, Failure, Instance, NodeId, Options, OutcomeError,
    ParticipantSeq, ServeError, Span, SubscriptionError,
};

use ordain_client::FailCallError;

use crate::support::data::failure;
use crate::support::data::{connect, registry_at, servers};
use crate::support::load::{Load, assert_ordered_or_shed};
use crate::support::replica::{
    Disk, ONE, await_cursor, cursor, deposit, lacks_table, open, pass_retention, run, start_cluster,
};
use crate::support::{Cluster, tx_id, wait_for};

fn add_cursor(cluster: &Cluster, name: &str) {
    registry_at(cluster, None).add_cursor(CursorId::new(Some(ONE), name).unwrap(), CursorOptions::default()).unwrap();
}

fn fail(cluster: &Cluster, call: u64) -> Result<(), FailCallError> {
    let connector = Connector::from(servers(cluster, "local"));
    connector.fail_call(ONE, ParticipantSeq::new(call), "poison", Span::secs(60))
}

fn difference(error: ServeError) -> Difference {
    let ServeError::Differs { how, .. } = error else { panic!("{error}") };
    how
}

#[test]
fn each_call_of_a_load_is_applied_once() {
    let cluster = start_cluster();
    let disk = Disk::default();
    let _a = run(open(&cluster, ONE, "a", &disk), deposit);
    let calls = cluster.file("calls.txt");
    std::fs::write(&calls, "5\n").unwrap();
    let trace = cluster.file("trace");
    let load = Load::endless(&cluster, 200, &trace, &["--service", "1", "--data-from", calls.to_str().unwrap()]);
    load.assert_served();
    let report = load.finish();
    assert_ordered_or_shed(&report);
    let ordered = report["ordered"].as_i64().unwrap();
    assert_eq!(disk.balance_after(usize::try_from(ordered).unwrap()), 5 * ordered);
}

#[test]
fn a_fault_of_one_replica_fails_no_call_and_a_callers_mistake_stops_no_replica() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let _a = run(open(&cluster, ONE, "a", &Disk::default()), deposit);
    await_cursor(&cluster, "a", Some(0));
    let disk = Disk::default();
    let b = run(open(&cluster, ONE, "b", &disk), lacks_table);
    assert_eq!(client.call(tx_id(1), &[ONE], b"5").unwrap(), b"5");
    assert_eq!(difference(b.stopped()), Difference::Raised("no such table".to_owned()));
    assert!(cursor(&cluster, "stopped.b").is_some());

    let _b = run(open(&cluster, ONE, "b", &disk), deposit);
    await_cursor(&cluster, "stopped.b", None);
    assert_eq!(failure(client.call(tx_id(2), &[ONE], b"five")), "no amount");
    assert_eq!(client.call(tx_id(3), &[ONE], b"1").unwrap(), b"6");
    assert_eq!(disk.balance_after(3), 6);
}

#[test]
fn a_replica_that_comes_after_retention_follows_a_failure_and_finds_other_results() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    add_cursor(&cluster, "b");
    let first = Disk::default();
    let a = run(open(&cluster, ONE, "a", &first), lacks_table);
    assert_eq!(failure(client.call(tx_id(1), &[ONE], b"100")), "no such table");
    drop(a);
    let _a = run(open(&cluster, ONE, "a", &first), deposit);
    for number in 2..=4 {
        client.call(tx_id(number), &[ONE], b"1").unwrap();
        await_cursor(&cluster, "a", Some(number));
    }
    pass_retention(&cluster);

    let late = Disk::default();
    let stopped = run(open(&cluster, ONE, "b", &late), |_, _| Ok(b"wrong".to_vec())).stopped();
    assert_eq!(difference(stopped), Difference::OtherResults);
    let _b = run(open(&cluster, ONE, "b", &late), deposit);
    assert_eq!(late.balance_after(4), 3);
}

#[test]
fn a_call_that_a_replica_has_committed_can_no_longer_fail() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let disk = Disk::default();
    client.send(tx_id(1), &[ONE], b"5").unwrap();
    let mut service = open(&cluster, ONE, "a", &disk);
    service.store().dies_after_commit = true;
    assert!(matches!(run(service, deposit).stopped(), ServeError::Store(_)));
    assert!(matches!(fail(&cluster, 1), Err(FailCallError::Succeeded)));
    let _a = run(open(&cluster, ONE, "a", &disk), deposit);
    assert_eq!(client.call(tx_id(1), &[ONE], b"5").unwrap(), b"5");
}

#[test]
fn a_replica_that_differs_stops_at_every_start_until_it_is_trusted() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let faulty = run(open(&cluster, ONE, "faulty", &Disk::default()), |_, _| Ok(b"wrong".to_vec()));
    let place = client.send(tx_id(1), &[ONE], b"5").unwrap();
    await_cursor(&cluster, "faulty", Some(1));
    drop(faulty);
    let disk = Disk::default();
    for _ in 0..2 {
        assert_eq!(difference(run(open(&cluster, ONE, "a", &disk), deposit).stopped()), Difference::OtherResults);
    }
    let trusted = run(open(&cluster, ONE, "a", &disk).trust_through(place.order), deposit);
    assert_eq!(disk.balance_after(1), 5);
    drop(trusted);
    let _copy = run(open(&cluster, ONE, "copy", &disk.copy()), deposit);
    assert_eq!(client.call(tx_id(2), &[ONE], b"1").unwrap(), b"6");
}

#[test]
fn restarts_bring_the_cursor_to_a_call_that_kills_and_the_operator_fails_it() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    for number in 1..=20 {
        client.send(tx_id(number), &[ONE], if number == 14 { b"kill" } else { b"1" }).unwrap();
    }
    assert!(matches!(fail(&cluster, 14), Err(FailCallError::NoVotes)));
    let disk = Disk::default();
    let start = || {
        run(open(&cluster, ONE, "a", &disk), |account, call| match call.data {
            b"kill" => Err(Failure::Store("killed".into())),
            _ => deposit(account, call),
        })
    };
    for _ in 0..4 {
        assert!(matches!(start().stopped(), ServeError::Store(_)));
    }
    assert_eq!(cursor(&cluster, "a"), Some(13));
    assert!(matches!(fail(&cluster, 2), Err(FailCallError::Succeeded)));
    assert!(matches!(fail(&cluster, 21), Err(FailCallError::NoSuchCall)));
    for call in [17, 14, 14] {
        fail(&cluster, call).unwrap();
    }
    let _a = start();
    assert_eq!(failure(client.call(tx_id(14), &[ONE], b"kill")), "poison");
    assert_eq!(disk.balance_after(20), 18);
}

#[test]
fn a_cursor_that_reads_no_votes_does_not_fill_their_backlog() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let idle = CursorId::new(Some(ONE), "idle").unwrap();
    registry_at(&cluster, None).add_cursor(idle, CursorOptions::default().with_quota(16 << 10)).unwrap();
    let _a = run(open(&cluster, ONE, "a", &Disk::default()), |_, _| Err("x".repeat(1_000).into()));
    for number in 1..=80 {
        assert_eq!(failure(client.call(tx_id(number), &[ONE], b"1")).len(), 1_000);
    }
}

#[test]
fn a_store_that_cannot_write_fails_no_call() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    client.send(tx_id(1), &[ONE], b"5").unwrap();
    let disk = Disk::default();
    let mut service = open(&cluster, ONE, "a", &disk);
    service.store().is_full = true;
    assert!(matches!(run(service, lacks_table).stopped(), ServeError::Store(_)));
    let _a = run(open(&cluster, ONE, "a", &disk), deposit);
    assert_eq!(client.call(tx_id(1), &[ONE], b"5").unwrap(), b"5");
}

#[test]
fn the_later_of_two_processes_under_one_name_stops() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let _first = run(open(&cluster, ONE, "web", &Disk::default()), deposit);
    client.call(tx_id(1), &[ONE], b"5").unwrap();
    await_cursor(&cluster, "web", Some(1));
    let stopped = run(open(&cluster, ONE, "web", &Disk::default()), deposit).stopped();
    assert!(matches!(stopped, ServeError::NameInUse(_)), "{stopped}");
    assert_eq!(client.call(tx_id(2), &[ONE], b"1").unwrap(), b"6");
}

#[test]
fn an_id_that_the_servers_have_forgotten_is_applied_once() {
    let cluster = start_cluster();
    let disks = [Disk::default(), Disk::default()];
    let start =
        || [("a", &disks[0]), ("b", &disks[1])].map(|(name, disk)| run(open(&cluster, ONE, name, disk), deposit));
    let call = |number, data: &[u8]| connect(&cluster, "alice").call(tx_id(number), &[ONE], data);
    let replicas = start();
    assert_eq!(call(1, b"5").unwrap(), b"5");
    assert_eq!(call(2, b"2").unwrap(), b"7");
    assert_eq!(disks.each_ref().map(|disk| disk.balance_after(2)), [7, 7]);
    drop(replicas);
    pass_retention(&cluster);

    let replicas = start();
    assert!(failure(call(2, b"3")).contains("other data"));
    assert_eq!(call(1, b"5").unwrap(), b"5");
    drop(replicas);
    let _replicas = start();
    assert_eq!(call(3, b"1").unwrap(), b"8");
    assert_eq!(disks.each_ref().map(|disk| disk.balance_after(5)), [8, 8]);
}

#[test]
fn a_repeat_whose_result_has_expired_is_not_applied() {
    let cluster = start_cluster();
    let disk = Disk::default();
    let _a = run(open(&cluster, ONE, "a", &disk).keep_results(Span::new(1)), deposit);
    let call = |number, data: &[u8]| connect(&cluster, "alice").call(tx_id(number), &[ONE], data);
    assert_eq!(call(1, b"5").unwrap(), b"5");
    assert_eq!(call(2, b"2").unwrap(), b"7");
    pass_retention(&cluster);
    let told = call(1, b"5");
    assert!(matches!(told, Err(CallError::Outcome(OutcomeError::Expired))), "{told:?}");
    assert_eq!(call(3, b"1").unwrap(), b"8");
}

#[test]
fn an_old_copy_finds_its_votes_before_the_cursor() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let disk = Disk::default();
    let a = run(open(&cluster, ONE, "a", &disk), deposit);
    client.call(tx_id(1), &[ONE], b"5").unwrap();
    let copy = disk.copy();
    drop(a);
    let a = run(open(&cluster, ONE, "a", &disk), lacks_table);
    for number in 2..=6 {
        failure(client.call(tx_id(number), &[ONE], b"1"));
    }
    wait_for("the votes to be acknowledged", || cursor(&cluster, "votes.a").filter(|acked| *acked >= 4));
    drop(a);
    let _a = run(open(&cluster, ONE, "a", &copy), deposit);
    assert_eq!(copy.balance_after(6), 5);
}

#[test]
fn an_empty_store_does_not_start_in_another_instance_than_its_program_has_asked_for() {
    let cluster = start_cluster();
    let connector = Connector::from(servers(&cluster, "local")).with_instance(Instance::new(1));
    let service = connector.service(CursorId::new(Some(ONE), "a").unwrap(), Disk::default().open()).unwrap();
    let stop = run(service, deposit).stopped();
    assert!(matches!(stop, ServeError::Subscription(SubscriptionError::OtherInstance { .. })), "{stop}");
}

#[test]
fn a_participant_that_can_have_no_vote_sequence_is_refused() {
    let cluster = start_cluster();
    connect(&cluster, "alice").send(tx_id(0), &[NodeId::new(4_250_000_001)], b"in use").unwrap();
    let refusal = run(open(&cluster, ONE, "a", &Disk::default()), deposit).stopped();
    assert!(matches!(&refusal, ServeError::Unfit(why) if why.contains("another id")), "{refusal}");
    assert_eq!(cursor(&cluster, "votes.a"), None);

    let too_large = CursorId::new(Some(NodeId::new(50_000_000)), "a").unwrap();
    let refusal = Connector::from(servers(&cluster, "local")).service(too_large, Disk::default().open()).unwrap_err();
    assert!(matches!(&refusal, ServeError::Unfit(why) if why.contains("44967295")), "{refusal}");
}

#[ignore = "long"]
#[test]
fn a_replica_in_a_long_call_is_not_called_absent_and_follows_a_no_from_meanwhile() {
    let cluster = start_cluster();
    let (release, released) = mpsc::channel();
    let disk = Disk::default();
    let _a = run(open(&cluster, ONE, "a", &disk), move |account, call| {
        released.recv().unwrap();
        deposit(account, call)
    });
    let options = Options { timeout: Span::secs(6), ..Options::default() };
    let told = Connector::from(servers(&cluster, "alice")).connect(options).unwrap().call(tx_id(1), &[ONE], b"5");
    let Err(CallError::Outcome(OutcomeError::Stalled(why))) = told else { panic!("{told:?}") };
    assert!(why.contains("in its function, on call 1"), "{why}");
    fail(&cluster, 1).unwrap();
    release.send(()).unwrap();
    assert_eq!(disk.balance_after(1), 0);
}

#[test]
fn an_answered_call_is_failed_by_nobody_while_the_next_one_hangs() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let (release, released) = mpsc::channel();
    let _a = run(open(&cluster, ONE, "a", &Disk::default()), move |account, call| {
        if call.data == b"0" {
            // This ends when the sender is dropped.
            released.recv().unwrap_or(());
        }
        deposit(account, call)
    });
    wait_for("the start", || cursor(&cluster, "votes.a"));
    assert_eq!(client.call(tx_id(1), &[ONE], b"5").unwrap(), b"5");
    client.send(tx_id(2), &[ONE], b"0").unwrap();
    let stopped = run(open(&cluster, ONE, "b", &Disk::default()), lacks_table).stopped();
    assert!(matches!(difference(stopped), Difference::Raised(_)));
    assert!(matches!(fail(&cluster, 1), Err(FailCallError::Succeeded)));
    drop(release);
}

#[test]
fn two_faulty_replicas_do_not_overrule_a_healthy_one() {
    let cluster = start_cluster();
    let _a = run(open(&cluster, ONE, "a", &Disk::default()), deposit);
    let faulty = ["b", "c"].map(|name| run(open(&cluster, ONE, name, &Disk::default()), lacks_table));
    for name in ["votes.a", "votes.b", "votes.c"] {
        wait_for(name, || cursor(&cluster, name));
    }
    assert_eq!(connect(&cluster, "alice").call(tx_id(1), &[ONE], b"5").unwrap(), b"5");
    for replica in faulty {
        assert!(matches!(difference(replica.stopped()), Difference::Raised(_)));
    }
}
