//! Calls to several services.
use ordain::{
    Call, CallError, Connector, Difference, Failure, NodeId, Options, OutcomeError, ParticipantSeq, SendError,
    ServeError, Span,
};

use crate::support::data::{connect, failure, servers};
use crate::support::keys::expect;
use crate::support::replica::{
    Account, Disk, ONE, Returned, Running, TWO, await_cursor, await_service, deposit, open, pass_retention, run,
    start_cluster,
};
use crate::support::{Cluster, tx_id, wait_until};

const BOTH: [NodeId; 2] = [ONE, TWO];
const THREE: NodeId = NodeId::new(3);

/// Moves 10 from the first shard to the second. The data may name a shard that fails.
fn transfer(account: &mut Account, call: &mut Call<'_>) -> Returned {
    account.balance += if call.participant == ONE { -10 } else { 10 };
    if call.data == call.participant.to_string().as_bytes() {
        return Err(format!("failed at {}", call.participant).into());
    }
    Ok(account.balance.to_string().into())
}

fn start(cluster: &Cluster, shard: NodeId, name: &str, disk: &Disk) -> Running {
    run(open(cluster, shard, name, disk), transfer)
}

/// Makes a participant a service, whose only replica has one call, and is down.
fn add_dead_shard(cluster: &Cluster, shard: NodeId, disk: &Disk) {
    let _replica = run(open(cluster, shard, "dead", disk), deposit);
    await_service(cluster, shard);
}

#[test]
fn a_call_takes_effect_at_all_shards_or_at_none_and_only_once() {
    let cluster = start_cluster();
    let replicas = [(ONE, "a"), (ONE, "b"), (TWO, "a"), (TWO, "b")].map(|(shard, name)| (shard, name, Disk::default()));
    let start_all = || replicas.each_ref().map(|(shard, name, disk)| start(&cluster, *shard, name, disk));
    let balances = |calls| replicas.each_ref().map(|(.., disk)| disk.balance_after(calls));
    let call = |number, data: &[u8]| connect(&cluster, "alice").call(tx_id(number), &BOTH, data);
    let running = start_all();
    assert_eq!(call(1, b"pay").unwrap(), b"-10");
    assert_eq!(failure(call(2, b"1")), "failed at 1");
    assert_eq!(failure(call(3, b"2")), "failed at 2");
    assert_eq!(balances(3), [-10, -10, 10, 10]);
    drop(running);
    pass_retention(&cluster);

    connect(&cluster, "alice").send(tx_id(4), &BOTH, b"pay").unwrap();
    Connector::from(servers(&cluster, "local"))
        .fail_call(TWO, ParticipantSeq::new(4), "poison", Span::secs(60))
        .unwrap();
    let _running = start_all();
    assert_eq!(failure(call(4, b"pay")), "poison");
    assert_eq!(call(5, b"pay").unwrap(), b"-20");
    assert_eq!(call(1, b"pay").unwrap(), b"-10");
    assert_eq!(balances(6), [-20, -20, 20, 20]);
}

#[test]
fn a_caller_gets_the_result_of_each_shard_or_a_decline() {
    let cluster = start_cluster();
    let disks = [Disk::default(), Disk::default()];
    let _seats = run(open(&cluster, ONE, "a", &disks[0]), |account, call| {
        account.balance += 1;
        call.give_verdict(&[40; 8_192])?;
        match call.data {
            b"fail" => Err("ordain.Declined: by accident".into()),
            _ => Ok(b"booked".to_vec()),
        }
    });
    let _wallets = run(open(&cluster, TWO, "a", &disks[1]), |account, call| {
        account.balance -= i64::from(call.verdict_of(ONE)?[8_191]);
        if account.balance < -50 {
            return Err(Failure::Declined("short".to_owned()));
        }
        Ok(account.balance.to_string().into())
    });
    let mut client = connect(&cluster, "alice");
    let results = client.call_all(tx_id(1), &BOTH, b"buy").unwrap();
    assert_eq!(results, [(ONE, b"booked".to_vec()), (TWO, b"-40".to_vec())].into());
    let told = client.call_all(tx_id(2), &BOTH, b"buy");
    assert!(matches!(&told, Err(CallError::Outcome(OutcomeError::Declined(text))) if text == "short"), "{told:?}");
    assert!(failure(client.call(tx_id(3), &BOTH, b"fail")).contains("by accident"));
    assert_eq!(disks.each_ref().map(|disk| disk.balance_after(3)), [1, -40]);
}

#[test]
fn a_call_fails_if_a_shard_reads_a_later_verdict_or_one_that_is_not_given() {
    let cluster = start_cluster();
    let _one = run(open(&cluster, ONE, "a", &Disk::default()), deposit);
    let _two = run(open(&cluster, TWO, "a", &Disk::default()), |_, call| call.verdict_of(ONE).map(<[u8]>::to_vec));
    let mut client = connect(&cluster, "alice");
    assert!(failure(client.call(tx_id(1), &BOTH, b"1")).contains("gives no verdict"));
    assert!(failure(client.call(tx_id(2), &[TWO, ONE], b"1")).contains("listed before it"));
    assert!(failure(client.call(tx_id(3), &[TWO], b"1")).contains("not another participant"));
    assert_eq!(client.call(tx_id(4), &[ONE], b"1").unwrap(), b"1");
}

#[test]
fn a_participant_needs_a_role_beside_a_service_and_an_observer_has_no_say() {
    let cluster = start_cluster();
    let disk = Disk::default();
    let _one = run(open(&cluster, ONE, "a", &disk).together(&BOTH).unwrap(), deposit);
    await_service(&cluster, ONE);
    let options = Options { timeout: Span::secs(2), ..Options::default() };
    let told =
        Connector::from(servers(&cluster, "alice")).connect(options).unwrap().send(tx_id(1), &[ONE, THREE], b"5");
    assert!(matches!(told, Err(SendError::NoRole(THREE))), "{told:?}");

    expect(&cluster, "participant observe 3", 0, "observer");
    let refusal = run(open(&cluster, THREE, "a", &Disk::default()), deposit).stopped();
    assert!(matches!(refusal, ServeError::Vote(SendError::OtherRole(THREE))), "{refusal}");
    let call = || connect(&cluster, "alice").call(tx_id(2), &[ONE, THREE], b"5");
    assert_eq!(call().unwrap(), b"5");
    pass_retention(&cluster);
    assert_eq!(call().unwrap(), b"5");
    assert_eq!(disk.balance_after(3), 5);
}

#[test]
fn a_call_that_names_a_service_outside_the_list_is_declined_everywhere() {
    let cluster = start_cluster();
    let disks = [Disk::default(), Disk::default()];
    let _one = run(open(&cluster, ONE, "a", &disks[0]).together(&BOTH).unwrap(), deposit);
    let _three = run(open(&cluster, THREE, "a", &disks[1]), deposit);
    let told = connect(&cluster, "alice").call(tx_id(1), &[ONE, THREE], b"5");
    assert!(
        matches!(&told, Err(CallError::Outcome(OutcomeError::Declined(text))) if text.contains("service 3")),
        "{told:?}"
    );
    assert_eq!(disks.each_ref().map(|disk| disk.balance_after(1)), [0, 0]);
}

#[test]
fn the_operator_ends_the_wait_for_a_shard_that_has_never_run() {
    let cluster = start_cluster();
    let disks = [Disk::default(), Disk::default()];
    // This is ordered only because neither participant is a service yet.
    connect(&cluster, "alice").send(tx_id(1), &BOTH, b"pay").unwrap();
    let _one = start(&cluster, ONE, "one", &disks[0]);
    let connector = Connector::from(servers(&cluster, "local"));
    let fail = || connector.fail_call(ONE, ParticipantSeq::new(1), "no such shard", Span::secs(5));
    wait_until("the call to be failed", || fail().is_ok());
    assert_eq!(disks[0].balance_after(1), 0);
    let _two = start(&cluster, TWO, "two", &disks[1]);
    assert_eq!(disks[1].balance_after(1), 0);
}

#[ignore = "long"]
#[test]
fn a_timeout_names_the_dead_shard_and_with_vote_timeout_only_its_calls_fail() {
    let cluster = start_cluster();
    let disks = [Disk::default(), Disk::default()];
    add_dead_shard(&cluster, TWO, &disks[1]);
    let patient = run(open(&cluster, ONE, "a", &disks[0]), deposit);
    let mut client = connect(&cluster, "alice");
    client.send(tx_id(1), &BOTH, b"5").unwrap();
    let options = Options { timeout: Span::secs(1), ..Options::default() };
    let mut hasty = Connector::from(servers(&cluster, "alice")).connect(options).unwrap();
    wait_until("the dead shard to be named", || {
        let told = hasty.call(tx_id(2), &[ONE], b"1").unwrap_err().to_string();
        told.contains("no replica of service 2 is listening") && told.contains("vote_timeout")
    });
    drop(patient);

    let _one = run(open(&cluster, ONE, "a", &disks[0]).vote_timeout(Span::millis(500)), deposit);
    assert_eq!(client.call(tx_id(2), &[ONE], b"1").unwrap(), b"1");
    for (number, participants) in [(1, BOTH), (3, [TWO, ONE])] {
        let told = client.call(tx_id(number), &participants, b"5");
        assert!(matches!(told, Err(CallError::Outcome(OutcomeError::Unavailable { shard: TWO, .. }))), "{told:?}");
    }
    let _two = run(open(&cluster, TWO, "dead", &disks[1]), deposit);
    assert_eq!(disks[1].balance_after(3), 0);
    let mut number = 3;
    wait_until("a call to both shards", || {
        number += 1;
        client.call(tx_id(number), &BOTH, b"5").is_ok()
    });
    assert_eq!(client.call(tx_id(0), &[TWO], b"0").unwrap(), b"5");
}

#[ignore = "long"]
#[test]
fn a_declined_call_does_not_wait_for_a_dead_shard() {
    let cluster = start_cluster();
    add_dead_shard(&cluster, TWO, &Disk::default());
    let _one = run(open(&cluster, ONE, "a", &Disk::default()), |_, _| Err(Failure::Declined("retired".to_owned())));
    for (number, participants) in [(1, BOTH), (2, [TWO, ONE])] {
        let told = connect(&cluster, "alice").call(tx_id(number), &participants, b"5");
        assert!(
            matches!(&told, Err(CallError::Outcome(OutcomeError::Declined(text))) if text == "retired"),
            "{told:?}"
        );
    }
}

#[test]
fn all_replicas_read_the_decided_verdict_and_one_that_gives_another_stops() {
    let cluster = start_cluster();
    let sell = |name, price: &'static [u8]| {
        run(open(&cluster, ONE, name, &Disk::default()), move |_, call| {
            call.give_verdict(price)?;
            Ok(Vec::new())
        })
    };
    let buy = |name, disk: &Disk| {
        run(open(&cluster, TWO, name, disk), |account, call| {
            account.balance -= i64::from(call.verdict_of(ONE)?[0]);
            Ok(Vec::new())
        })
    };
    let sound = [sell("a", &[10]), buy("b", &Disk::default())];
    connect(&cluster, "alice").call(tx_id(1), &BOTH, b"seat").unwrap();
    await_cursor(&cluster, "b", Some(1));
    drop(sound);

    let faulty = sell("c", &[99]);
    let disk = Disk::default();
    let _late = buy("d", &disk);
    assert!(matches!(faulty.stopped(), ServeError::Differs { how: Difference::OtherResults, .. }));
    assert_eq!(disk.balance_after(1), -10);

    let _rebuilt = sell("e", &[10]);
    connect(&cluster, "alice").call(tx_id(2), &BOTH, b"seat").unwrap();
    assert_eq!(disk.balance_after(2), -20);
}
