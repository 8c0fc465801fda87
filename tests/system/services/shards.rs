//! Calls to several services.
use ordain::{
    Call, CallError, Connector, Difference, Failure, NodeId, OutcomeError, ParticipantSeq, ServeError, Span, Timestamp,
};

use crate::support::data::failure;
use crate::support::data::{connect, servers};
use crate::support::replica::{
    Account, Disk, ONE, Returned, Running, TWO, await_cursor, deposit, open, pass_retention, run, start_cluster,
};
use crate::support::{Cluster, tx_id, wait_until};

const BOTH: [NodeId; 2] = [ONE, TWO];

/// Moves 10 from the first shard to the second. The data may name a shard that fails.
fn transfer(shard: NodeId, account: &mut Account, call: &Call<'_>) -> Returned {
    account.balance += if shard == ONE { -10 } else { 10 };
    if call.data == shard.to_string().as_bytes() {
        return Err(format!("declined by {shard}").into());
    }
    Ok(account.balance.to_string().into())
}

fn start(cluster: &Cluster, shard: NodeId, name: &str, disk: &Disk, together: &[NodeId]) -> Running {
    let service = open(cluster, shard, name, disk).together(together, Timestamp::default()).unwrap();
    run(service, move |account, call| transfer(shard, account, call))
}

#[test]
fn a_call_takes_effect_at_all_shards_or_at_none_and_only_once() {
    let cluster = start_cluster();
    let replicas = [(ONE, "a"), (ONE, "b"), (TWO, "a"), (TWO, "b")].map(|(shard, name)| (shard, name, Disk::default()));
    let start_all = || replicas.each_ref().map(|(shard, name, disk)| start(&cluster, *shard, name, disk, &BOTH));
    let balances = |calls| replicas.each_ref().map(|(.., disk)| disk.balance_after(calls));
    let call = |number, data: &[u8]| connect(&cluster, "alice").call(tx_id(number), &BOTH, data);
    let running = start_all();
    assert_eq!(call(1, b"pay").unwrap(), b"-10");
    assert_eq!(failure(call(2, b"1")), "declined by 1");
    assert_eq!(failure(call(3, b"2")), "declined by 2");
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
    let open_shard = |shard, disk| open(&cluster, shard, "a", disk).together(&BOTH, Timestamp::default()).unwrap();
    let _seats = run(open_shard(ONE, &disks[0]), |account, call| {
        account.balance += 1;
        call.give_verdict(&[40])?;
        match call.data {
            b"fail" => Err("ordain.Declined: by accident".into()),
            _ => Ok(b"booked".to_vec()),
        }
    });
    let _wallets = run(open_shard(TWO, &disks[1]), |account, call| {
        account.balance -= i64::from(call.verdict_of(ONE)?[0]);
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
fn a_call_fails_at_both_shards_if_only_one_declares_them() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let disks = [Disk::default(), Disk::default()];
    let _one = start(&cluster, ONE, "one", &disks[0], &BOTH);
    // Its declaration precedes its first vote.
    failure(client.call(tx_id(1), &[ONE], b"1"));
    let _two = start(&cluster, TWO, "two", &disks[1], &[]);
    assert!(failure(client.call(tx_id(2), &BOTH, b"pay")).contains("the same `together`"));
    assert_eq!([disks[0].balance_after(2), disks[1].balance_after(1)], [0, 0]);
}

#[test]
fn a_shard_stops_once_if_the_other_has_committed_alone() {
    let cluster = start_cluster();
    let _two = start(&cluster, TWO, "two", &Disk::default(), &[]);
    connect(&cluster, "alice").call(tx_id(1), &[TWO, ONE], b"pay").unwrap();
    let disk = Disk::default();
    let stopped = start(&cluster, ONE, "one", &disk, &BOTH).stopped();
    assert!(matches!(&stopped, ServeError::Together(text) if text.contains("participant 2 has finished")), "{stopped}");
    let _one = start(&cluster, ONE, "one", &disk, &[]);
    assert_eq!(disk.balance_after(1), -10);
    await_cursor(&cluster, "stopped.one", None);
}

#[test]
fn a_verdict_outlives_a_failure_only_if_it_was_sent() {
    let cluster = start_cluster();
    let mut client = connect(&cluster, "alice");
    let one = run(open(&cluster, ONE, "a", &Disk::default()), |_, call| {
        call.give_verdict(&[7; 1_024])?;
        if call.data == b"wait" {
            call.verdict_of(TWO)?;
        }
        Err("x".repeat(1_024).into())
    });
    let _two = run(open(&cluster, TWO, "two", &Disk::default()), |_, call| call.verdict_of(ONE).map(<[u8]>::to_vec));
    let tickets =
        [(1, b"fail"), (2, b"wait")].map(|(number, data)| client.send(tx_id(number), &BOTH, data).unwrap().ticket());
    await_cursor(&cluster, "a", Some(2));
    drop(one);

    // This replica has only the votes to go by.
    let _late = run(open(&cluster, ONE, "b", &Disk::default()), deposit);
    let mut asker = Connector::from(servers(&cluster, "alice")).outcomes(None).unwrap();
    let mut outcome = |call: usize, number| asker.wait(&tickets[call], ONE, number, Span::secs(60)).map_err(Into::into);
    assert_eq!(failure(outcome(0, 1)), "x".repeat(1_024));
    assert_eq!(failure(outcome(1, 0)), "x".repeat(1_024));
    assert_eq!(outcome(1, 1).unwrap(), [7; 1_024]);
}

#[test]
fn a_split_call_stops_the_shard_at_every_start_until_it_is_trusted() {
    let cluster = start_cluster();
    let _two = start(&cluster, TWO, "two", &Disk::default(), &[]);
    let place = connect(&cluster, "alice").send(tx_id(1), &BOTH, b"1").unwrap();
    await_cursor(&cluster, "two", Some(1));
    let disk = Disk::default();
    for _ in 0..2 {
        let stopped = start(&cluster, ONE, "one", &disk, &BOTH).stopped();
        assert!(stopped.to_string().contains("has committed it alone"), "{stopped}");
    }
    let _one = run(open(&cluster, ONE, "one", &disk).trust_through(place.order), deposit);
    assert_eq!(disk.balance_after(1), 0);
}

#[test]
fn shards_that_commit_together_refuse_a_later_starting_time() {
    let cluster = start_cluster();
    let disk = Disk::default();
    let one = start(&cluster, ONE, "one", &disk, &BOTH);
    let _two = start(&cluster, TWO, "two", &Disk::default(), &BOTH);
    connect(&cluster, "alice").call(tx_id(1), &BOTH, b"pay").unwrap();
    drop(one);
    let later = open(&cluster, ONE, "one", &disk).together(&BOTH, Timestamp::new(u64::MAX)).unwrap();
    assert!(run(later, deposit).stopped().to_string().contains("Keep the original starting time"));
}

#[test]
fn the_operator_ends_the_wait_for_a_shard_that_has_never_run() {
    let cluster = start_cluster();
    let connector = Connector::from(servers(&cluster, "local"));
    let disks = [Disk::default(), Disk::default()];
    let _one = start(&cluster, ONE, "one", &disks[0], &BOTH);
    connect(&cluster, "alice").send(tx_id(1), &BOTH, b"pay").unwrap();
    let mut votes = connector.subscribe(Some(NodeId::new(4_250_000_002)), ordain::Bookmark::START).unwrap();
    wait_until("the hello and the yes", || votes.next_batch(2, Span::millis(20)).unwrap().position().seq.get() >= 2);
    connector.fail_call(ONE, ParticipantSeq::new(1), "no such shard", Span::secs(60)).unwrap();
    assert_eq!(disks[0].balance_after(1), 0);
    let _two = start(&cluster, TWO, "two", &disks[1], &BOTH);
    assert_eq!(disks[1].balance_after(1), 0);
}

#[test]
fn a_replica_that_has_read_another_verdict_stops_although_its_result_is_the_same() {
    let cluster = start_cluster();
    let sell = |name, price: &'static [u8]| {
        run(open(&cluster, ONE, name, &Disk::default()), move |_, call| {
            call.give_verdict(price)?;
            Ok(call.verdict_of(TWO)?.to_vec())
        })
    };
    let buy = |name, disk: &Disk| {
        run(open(&cluster, TWO, name, disk), |account, call| {
            account.balance -= i64::from(call.verdict_of(ONE)?[0]);
            Ok(Vec::new())
        })
    };
    let disk = Disk::default();
    let sound = [sell("a", &[10]), buy("b", &disk)];
    connect(&cluster, "alice").call(tx_id(1), &BOTH, b"seat").unwrap();
    await_cursor(&cluster, "a", Some(1));
    await_cursor(&cluster, "b", Some(1));
    drop(sound);

    let faulty = sell("c", &[99]);
    let stop = buy("d", &Disk::default()).stopped();
    assert!(matches!(stop, ServeError::Differs { how: Difference::OtherVerdicts, .. }), "{stop}");

    // After a restart, a replica compares the verdicts that it had read from what it has stored.
    let _restarted = buy("b", &disk);
    assert!(matches!(faulty.stopped(), ServeError::Differs { how: Difference::OtherResults, .. }));
    let _rebuilt = sell("e", &[10]);
    connect(&cluster, "alice").call(tx_id(2), &BOTH, b"seat").unwrap();
    assert_eq!(disk.balance_after(2), -20);
}
