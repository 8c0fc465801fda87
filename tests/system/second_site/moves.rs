//! A planned move to the second site, at a random moment under load.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ordain::{Connector, NodeId, Options, RetryId, Span, TxId};

use super::failovers::read_order;
use super::sites::{TIMEOUT, two_sites};
use crate::support::{keep_checking, wait_until};

const SENDERS: usize = 3;
const PARTICIPANT: NodeId = NodeId::new(7);
/// It bounds the load.
const SENDS_MAX: usize = 5_000;

/// What became of one sender's transactions at the first site.
#[derive(Default)]
struct Sent {
    answered: BTreeMap<u64, TxId>,
    /// The id that it was retrying when the site stopped.
    open: Option<RetryId>,
}

/// Sends one transaction after the other, and repeats each until it has its place.
fn load(connector: &Connector, answers: &AtomicU64, is_over: &AtomicBool) -> Sent {
    let options = Options { timeout: Span::millis(500), ..Options::default() };
    let mut client = connector.clone().on_warning(|_| {}).client(options).unwrap();
    let mut sent = Sent::default();
    while !is_over.load(Ordering::Relaxed) && sent.answered.len() < SENDS_MAX {
        let Some(id) = sent.open.or_else(|| client.new_id().ok()) else { continue };
        sent.open = Some(id);
        if let Ok(place) = client.send(id, &[PARTICIPANT], b"data") {
            sent.answered.insert(place.order.get(), id.tx());
            sent.open = None;
            answers.fetch_add(1, Ordering::Relaxed);
        }
        std::thread::park_timeout(std::time::Duration::from_millis(2));
    }
    sent
}

fn move_under_load(seed: u64) {
    let [mut first, mut second] = two_sites();
    second.follow("Set up");
    let parent = first.connector();
    let answers = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    // The operator has a thread too, so that the senders are stopped even if a command fails.
    let (moved, senders) = std::thread::scope(|scope| {
        let senders: Vec<_> = (0..SENDERS).map(|_| scope.spawn(|| load(&parent, &answers, &is_over))).collect();
        let operator = scope.spawn(|| {
            wait_until("the load", || answers.load(Ordering::Relaxed) >= 20);
            keep_checking(Span::millis(fastrand::Rng::with_seed(seed).u64(0..500)), || ());
            // The standby's backup so far is missing this cursor.
            first.repeat("ordain participant add 7 --cursor late");
            second.follow("Move the cluster on purpose")
        });
        let moved = operator.join();
        is_over.store(true, Ordering::Relaxed);
        (moved, senders.into_iter().map(|sender| sender.join().unwrap()).collect::<Vec<_>>())
    });
    let said = moved.unwrap();
    assert!(said.contains("nothing is lost"), "{said}");

    for id in first.cluster.ids() {
        assert!(first.cluster.ended(id).success(), "{}", first.cluster.log(id));
        first.expect(&format!("! timeout 60 ordain serve --id {id}"), 0, "has moved to a standby");
    }
    second.follow("Start the servers");
    second.expect("ordain participant list --timeout 60s | grep -w late", 0, "");
    let successor = second.connector();
    let mut client = successor.connect(Options { timeout: TIMEOUT, insist: true, ..Options::default() }).unwrap();
    let mut expected = BTreeMap::new();
    let mut retried = 0;
    for sent in senders {
        expected.extend(sent.answered);
        if let Some(id) = sent.open {
            expected.insert(client.send(id, &[PARTICIPANT], b"data").unwrap().order.get(), id.tx());
            retried += 1;
        }
    }
    let id = client.new_id().unwrap();
    let last = client.send(id, &[PARTICIPANT], b"data").unwrap().order.get();
    expected.insert(last, id.tx());
    let order: BTreeMap<_, _> =
        read_order(&successor, last).into_iter().map(|(number, (tx, _))| (number, tx)).collect();
    println!("seed {seed}: {last} transactions, of which {retried} were retried at the successor");
    assert_eq!(order, expected);
}

#[test]
fn a_planned_move_under_load_loses_nothing_and_the_first_site_stays_stopped() {
    move_under_load(fastrand::u64(..));
}
