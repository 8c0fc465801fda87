//! The first site is lost at a random moment, under load, while a service has a replica at each site.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use ordain::{Bookmark, Connector, Options, Span, TxId};

use super::sites::{Site, TIMEOUT, two_sites};
use crate::support::replica::{Disk, ONE, Running, deposit, open_with, run};
use crate::support::{keep_checking, signal, tx_id, wait_until};

const SENDERS: u64 = 3;
/// It bounds the load, and keeps all transactions in the servers' memory.
const SENDS_MAX: u64 = 3_000;

/// What happens to the follower shortly before the first site is lost.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    None,
    /// It stalls, as behind a broken link.
    Stall,
    Crash,
}

fn start_replica(connector: &Connector, name: &str, disk: &Disk) -> Running {
    // Outages are what this test is about.
    run(open_with(&connector.clone().on_warning(|_| {}), ONE, name, disk), deposit)
}

/// Deposits 1 again and again. Returns the transactions that were answered, by their order numbers.
fn load(connector: &Connector, sender: u64, is_over: &AtomicBool) -> BTreeMap<u64, TxId> {
    let mut client = connector.client(Options { timeout: Span::millis(500), ..Options::default() }).unwrap();
    let mut answered = BTreeMap::new();
    for number in 0..SENDS_MAX {
        let tx = tx_id(1 + sender * SENDS_MAX + number);
        if let Ok(place) = client.send(tx, &[ONE], b"1") {
            answered.insert(place.order.get(), tx);
        }
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        std::thread::park_timeout(std::time::Duration::from_millis(2));
    }
    answered
}

/// Lets the load run for a random time, makes trouble for the follower, and kills the first site.
fn strike(first: &mut Site, second: &mut Site, trouble: Trouble, random: &mut fastrand::Rng) {
    keep_checking(Span::millis(random.u64(0..1_000)), || ());
    let follower = second.follower.as_ref().unwrap().pid();
    match trouble {
        Trouble::None => {}
        Trouble::Stall => signal("-STOP", [follower]),
        Trouble::Crash => signal("-KILL", [follower]),
    }
    keep_checking(Span::millis(random.u64(0..300)), || ());
    first.cluster.kill_all();
    if !matches!(trouble, Trouble::None) {
        // It must not write what has been waiting in its socket.
        signal("-KILL", [follower]);
        second.follower = None;
    }
}

/// The highest acknowledgement of the standby that any journal of the dead site has.
fn acknowledged(first: &Site) -> u64 {
    let in_journal = |id| {
        let line = first.expect(&format!("ordain journal export state-{id} --json 2>&- | grep '\"site-b\"'"), 0, "");
        serde_json::from_str::<serde_json::Value>(&line).unwrap()["acked"].as_u64().unwrap()
    };
    first.cluster.ids().map(in_journal).max().unwrap()
}

/// The successor's transactions through this order number, each with whether it is a call of the service.
pub(super) fn read_order(connector: &Connector, through: u64) -> BTreeMap<u64, (TxId, bool)> {
    let mut feed = connector.subscribe(None, Bookmark::START).unwrap();
    let mut order = BTreeMap::new();
    while feed.position().seq.get() < through {
        let batch = feed.next_batch(1_000, TIMEOUT).unwrap();
        assert!(!batch.is_empty(), "the order ends at {}, before {through}", feed.position().seq);
        for transaction in batch.iter() {
            let is_call = transaction.parts().any(|(id, _)| id == ONE);
            order.insert(transaction.order.get(), (transaction.tx, is_call));
        }
    }
    order
}

fn fail_over(seed: u64, trouble: Trouble) {
    let mut random = fastrand::Rng::with_seed(seed);
    let [mut first, mut second] = two_sites();
    let parent = first.connector();
    let [first_disk, second_disk] = [Disk::default(), Disk::default()];
    let replicas = [
        start_replica(&parent, "a", &first_disk),
        start_replica(&parent.clone().behind("site-b").unwrap(), "b", &second_disk),
    ];
    first.repeat("test $(ordain participant list --votes --json | grep -c 'votes[.][ab]') = 2");
    second.follow("Set up");

    let is_over = AtomicBool::new(false);
    let answered: BTreeMap<u64, TxId> = std::thread::scope(|scope| {
        let (parent, is_over) = (&parent, &is_over);
        let senders: Vec<_> = (0..SENDERS).map(|sender| scope.spawn(move || load(parent, sender, is_over))).collect();
        wait_until("the second site's replica to commit", || second_disk.calls() > 0);
        strike(&mut first, &mut second, trouble, &mut random);
        is_over.store(true, Ordering::Relaxed);
        for replica in replicas {
            // Each waits a while for the dead servers.
            scope.spawn(move || drop(replica));
        }
        senders.into_iter().flat_map(|sender| sender.join().unwrap()).collect()
    });
    let acknowledged = acknowledged(&first);
    let applied = second_disk.calls();

    second.follow("Restore the standby");
    second.follow("Start the servers");
    let successor = second.connector();
    let mut client = successor.connect(Options { timeout: TIMEOUT, insist: true, ..Options::default() }).unwrap();
    let last = client.send(tx_id(0), &[ONE], b"1").unwrap().order.get();
    let cut = last - 1;
    let lost = answered.range(last..).count();
    println!("seed {seed}, {trouble:?}: acknowledged {acknowledged}, cut {cut}, {lost} lost, {applied} applied before");
    assert!(
        cut >= acknowledged && acknowledged > 0,
        "the standby had acknowledged {acknowledged}, and the cut is {cut}"
    );
    let order = read_order(&successor, last);
    for (number, tx) in answered.range(..last) {
        assert_eq!(order[number].0, *tx, "order number {number}");
    }

    let _replica = start_replica(&successor, "b", &second_disk);
    let calls = order.values().filter(|(_, is_call)| *is_call).count();
    assert_eq!(second_disk.balance_after(calls), i64::try_from(calls).unwrap());
}

#[test]
fn a_failover_keeps_what_the_standby_has_acknowledged_and_the_second_sites_database() {
    // A replica that did not stay behind would be ahead of a stalled follower.
    fail_over(1, Trouble::Stall);
}

#[ignore = "long"]
#[test]
fn twenty_failovers_at_random_moments() {
    let troubles = [Trouble::None, Trouble::Stall, Trouble::None, Trouble::Crash];
    for (seed, trouble) in (2..22).zip(troubles.into_iter().cycle()) {
        fail_over(seed, trouble);
    }
}
