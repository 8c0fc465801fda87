//! Long polls, acknowledgements and fresh reads.
use ordain::{Bookmark, Connector, NodeId, Span};
use serde_json::{Value, json};

use super::harness::{Answer, Gateway, Request, run, start_cluster};
use crate::support::data::{connect, send, servers};
use crate::support::replica::{self, Disk, ONE, await_cursor, deposit};
use crate::support::{Cluster, wait_for, wait_until};

#[test]
fn a_read_waits_for_transactions_and_begins_at_its_bookmark() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let (nothing, start) = gateway.insist(&Request::read(&json!({"participant": 7, "wait_ms": 50}))).batch();
    assert!(nothing.is_empty());

    let mut waiting = gateway.begin(&Request::read_after(&start));
    gateway.wait_in_flight(1);
    for (participant, key) in [("9", "other"), ("7", "a")] {
        gateway.order(participant, key);
    }
    let (first, after_a) = waiting.answer().batch();
    assert_eq!(first, ["a"]);
    for key in ["b", "c"] {
        gateway.order("7", key);
    }
    let one = Request::read(&json!({"participant": 7, "after": after_a, "limit": 1}));
    let (_, after_b) = gateway.insist(&one).batch();
    assert_eq!(gateway.insist(&one).batch(), (vec!["b".to_owned()], after_b.clone()), "an answer may have been lost");
    // A new subscription must ask the servers, even for a read that does not want to wait.
    let all = gateway.insist(&Request::read(&json!({"participant": "all", "wait_ms": 0}))).batch();
    assert_eq!(all.0, ["other", "a", "b", "c"]);
    gateway.ask(&Request::read_after(&all.1)).expect(400, "invalid_argument");

    let library = Connector::from(servers(&cluster, "shop"));
    let mut feed = library.subscribe(Some(NodeId::new(7)), after_b.parse::<Bookmark>().unwrap()).unwrap();
    let batch = feed.next_batch(9, Span::secs(60)).unwrap();
    assert_eq!(
        gateway.insist(&Request::read_after(&after_b)).batch(),
        (vec!["c".into()], batch.bookmark().to_string())
    );
}

#[test]
fn a_reader_that_is_far_behind_gets_everything_in_bounded_answers() {
    let cluster = start_cluster(&[]);
    let mut client = connect(&cluster, "other");
    for number in 1..=1_500 {
        send(&mut client, number, 7, if number <= 1_100 { 0 } else { 1_024 }).unwrap();
    }
    let gateway = Gateway::start(&cluster);
    let mut orders = Vec::new();
    let mut bookmark = json!("");
    while orders.len() < 1_500 {
        let answer = gateway.insist(&Request::read(&json!({"participant": 7, "after": bookmark})));
        let batch = answer.json();
        let transactions = batch["transactions"].as_array().unwrap();
        assert!(transactions.len() <= 1_000 && answer.body.len() < 1 << 20);
        orders.extend(transactions.iter().map(|transaction| transaction["order"].as_u64().unwrap()));
        bookmark = batch["bookmark"].clone();
    }
    assert_eq!(orders, Vec::from_iter(1..=1_500));
}

fn acknowledging(bookmark: &str) -> Request {
    Request::read(&json!({"participant": 7, "cursor": "a", "after": bookmark, "ack": bookmark, "wait_ms": 0}))
}

#[test]
fn an_acknowledgement_moves_the_cursor_and_the_subscription_is_kept() {
    let cluster = start_cluster(&[]);
    assert_eq!(run(&cluster, "participant add 7 --cursor a --timeout 60s").0, Some(0));
    let gateway = Gateway::start(&cluster);
    let mut bookmarks = vec![String::new()];
    for number in 1..=5 {
        gateway.order("7", &format!("key-{number}"));
        let after = bookmarks.last().unwrap();
        let next = wait_for("the transaction", || {
            let (data, next) = gateway.insist(&acknowledging(after)).batch();
            data.first().map(|_| next)
        });
        bookmarks.push(next);
    }
    // The fifth was delivered, but only its reader knows whether it was committed.
    await_cursor(&cluster, "a", Some(4));
    assert!(gateway.metric("subscriptions") <= 1);
    gateway.insist(&acknowledging(&bookmarks[5])).json();
    await_cursor(&cluster, "a", Some(5));

    for after in ["", &bookmarks[1]] {
        let ahead = json!({"participant": 7, "cursor": "a", "after": after, "ack": bookmarks[2]});
        gateway.ask(&Request::read(&ahead)).expect(400, "past_the_end");
    }
}

/// Removes a reader's cursor after its first four reads. `read` makes the request with this number. Every read finds a
/// transaction, so none waits for the refusal by chance.
fn assert_reader_learns_that_its_cursor_is_gone(cluster: &Cluster, mut read: impl FnMut(usize, &Request) -> Answer) {
    assert_eq!(run(cluster, "participant add 7 --cursor a --timeout 60s").0, Some(0));
    let mut client = connect(cluster, "other");
    let mut bookmark = String::new();
    for number in 1..=4 {
        send(&mut client, number as u64, 7, 0).unwrap();
        bookmark = wait_for("the transaction", || {
            let (data, next) = read(number, &acknowledging(&bookmark)).batch();
            data.first().map(|_| next)
        });
    }
    assert_eq!(run(cluster, "participant remove 7 --cursor a --timeout 60s").0, Some(0));
    send(&mut client, 5, 7, 0).unwrap();
    let error = read(5, &acknowledging(&bookmark));
    assert!(error.expect(410, "gone")["detail"].as_str().unwrap().contains("dropped, removed or never added"));
}

#[test]
fn a_busy_reader_behind_a_load_balancer_learns_that_its_cursor_is_gone() {
    let cluster = start_cluster(&[]);
    let gateways = [Gateway::start(&cluster), Gateway::start(&cluster)];
    assert_reader_learns_that_its_cursor_is_gone(&cluster, |number, read| gateways[number % 2].insist(read));
}

#[test]
fn a_reader_that_keeps_its_subscription_learns_that_its_cursor_is_gone() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    assert_reader_learns_that_its_cursor_is_gone(&cluster, |_, read| gateway.insist(read));
}

#[test]
fn a_reader_that_never_finds_its_subscription_again_learns_that_its_cursor_is_gone() {
    let cluster = start_cluster(&[]);
    assert_reader_learns_that_its_cursor_is_gone(&cluster, |_, read| Gateway::start(&cluster).insist(read));
}

#[test]
fn a_database_is_fresh_once_it_has_reached_the_first_target() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let disk = Disk::default();
    let ask = |disk: &Disk, target: &Value| {
        let (bookmark, votes) = disk.progress();
        Request::fresh(&json!({"participant": 1, "bookmark": bookmark, "votes": votes, "target": target}))
    };
    let problem = gateway.ask(&ask(&disk, &Value::Null)).expect(503, "timeout");
    assert!(problem["detail"].as_str().unwrap().contains("no replica"), "{problem}");

    let _replica = replica::run(replica::open(&cluster, ONE, "a", &disk), deposit);
    let after_call = |number: usize| {
        assert_eq!(gateway.insist(&Request::call("1", &format!("key-{number}"), "1")).text(), number.to_string());
        disk.balance_after(number);
        disk.copy()
    };
    let after_one = after_call(1);
    assert_eq!(gateway.insist(&ask(&after_one, &Value::Null)).json(), json!({"fresh": true}));
    let after_two = after_call(2);
    let behind = gateway.insist(&ask(&after_one, &Value::Null)).json();
    assert_eq!(behind["fresh"], false);

    // The service stays ahead of this database, which is fresh only by the target that it was given first.
    after_call(3);
    let other = Gateway::start(&cluster);
    assert_eq!(other.insist(&ask(&after_one, &behind["target"])).json(), behind);
    assert_eq!(other.insist(&ask(&after_two, &behind["target"])).json(), json!({"fresh": true}));
    assert_eq!(other.insist(&ask(&after_two, &Value::Null)).json()["fresh"], false);
}

#[ignore = "long"]
#[test]
fn an_idle_subscription_is_closed() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    gateway.insist(&Request::read(&json!({"participant": 7, "wait_ms": 0}))).json();
    assert_eq!(gateway.metric("subscriptions"), 1);
    wait_until("the subscription to close", || gateway.metric("subscriptions") == 0);
}

#[test]
fn a_read_without_a_bookmark_begins_after_the_acknowledgement_just_before_it() {
    let cluster = start_cluster(&[]);
    run(&cluster, "participant add 7");
    let gateway = Gateway::start(&cluster);
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        gateway.order("7", key);
    }
    for key in keys {
        let (read, bookmark) = gateway.insist(&Request::read(&json!({"participant": 7, "limit": 1}))).batch();
        assert_eq!(read, [key]);
        gateway.insist(&Request::read(&json!({"participant": 7, "ack": bookmark, "wait_ms": 0})));
    }
}

#[test]
fn two_readers_that_share_a_cursor_are_told() {
    let cluster = start_cluster(&[]);
    run(&cluster, "participant add 7");
    let gateway = Gateway::start(&cluster);
    for key in ["a", "b", "c"] {
        gateway.order("7", key);
    }
    let next = |after: &str| Request::read(&json!({"participant": 7, "after": after, "ack": after, "limit": 1}));
    let (_, after_a) = gateway.insist(&next("")).batch();
    let (_, after_b) = gateway.insist(&next(&after_a)).batch();
    assert_eq!(gateway.insist(&next(&after_a)).batch().0, ["b"], "a reader may repeat its last read");
    assert_eq!(gateway.insist(&next(&after_b)).batch().0, ["c"]);

    let slower = gateway.ask(&next(&after_a)).expect(500, "refused");
    assert!(slower["detail"].as_str().unwrap().contains("shares"), "{slower}");
    let onlooker = Request::read(&json!({"participant": 7, "after": after_a}));
    assert_eq!(gateway.insist(&onlooker).batch().0, ["b", "c"]);
}
