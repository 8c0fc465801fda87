//! Restores, rollbacks and new orders are reported to those whom they concern, and a caller's mistake is none of them.
use std::process::Command;

use serde_json::json;

use super::harness::{Gateway, PATIENT, Request, SECRET, run, start_cluster};
use crate::support::outage::start_durable;
use crate::support::replica::{self, Disk, ONE, await_cursor, deposit};
use crate::support::status::{fresh, metric, text};
use crate::support::{Cluster, STEADY, ordain, wait_until};

const SAVE: &str = "mkdir saved; cp -a state-1 saved";
const PUT_BACK: &str = "rm -r state-1; cp -a saved/state-1 .";

/// Stops the server, runs a script in its directory with the program as `$0`, and starts it again.
fn while_stopped(cluster: &mut Cluster, script: &str) {
    assert_eq!(run(cluster, "stop --all").0, Some(0));
    assert!(cluster.ended(1).success());
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).arg(ordain().get_program()).current_dir(cluster.config().with_file_name(""));
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{script}: {}", text(&output.stderr));
    cluster.spawn_all();
    cluster.wait_log(1, "ready: instance");
}

/// The order number from which the server reports a rollback; 0 without the alarm.
fn alarm(cluster: &Cluster) -> u64 {
    fresh(cluster, 1);
    metric(cluster, 1, "rolled_back_from")
}

/// The text with each character changed, with each left out, and cut short at each.
fn damaged(text: &str) -> impl Iterator<Item = String> {
    (1..text.len()).flat_map(|at| {
        let (before, after) = (&text[..at], &text[at + 1..]);
        let other = if &text[at..=at] == "1" { '2' } else { '1' };
        [format!("{before}{other}{after}"), format!("{before}{after}"), before.to_owned()]
    })
}

#[test]
fn a_mistyped_truncated_or_invented_token_or_bookmark_raises_no_alarm() {
    let cluster = start_cluster(&[]);
    let gateway = Gateway::start(&cluster);
    let instance = gateway.insist(&Request::send("7", "first", &gateway.token())).json()["instance"].clone();
    let token = gateway.token();
    let (_, bookmark) = gateway.insist(&Request::read_after("")).batch();

    // These name transaction 1 with another timestamp, as a real rollback would.
    let (instance, landmark) = (instance.as_str().unwrap(), format!("{:014x}{:016x}", 1, 1));
    let bare_token = format!("{instance}-1-{landmark}");
    let invented_tokens = [bare_token.clone(), format!("t1-{bare_token}-0123456789abcdef"), bookmark.clone()];
    let invented_bookmarks = [format!("b1-{instance}-p7-1-{landmark}-01234567"), token.clone()];
    let mut connection = gateway.connect();
    for token in damaged(&token).chain(invented_tokens) {
        connection.ask(&Request::send("7", "second", &token)).expect(400, "invalid_argument");
        connection.ask(&Request::call("7", "second", "").with_token(&token)).expect(400, "invalid_argument");
    }
    for wrong in damaged(&bookmark).chain(invented_bookmarks) {
        for request in [
            Request::read_after(&wrong),
            Request::read(&json!({"participant": 7, "after": bookmark, "ack": wrong})),
            Request::fresh(&json!({"participant": 7, "bookmark": wrong, "votes": ""})),
        ] {
            connection.ask(&request).expect(400, "invalid_argument");
        }
    }
    assert_eq!(gateway.insist(&Request::send("7", "second", &token)).order(), 2);
    assert_eq!(alarm(&cluster), 0);

    // Without the gateway's check, the invented token does raise it.
    run(&cluster, &format!("order --participants 7 --timeout 60s --retry-token {bare_token} --tx {:032}", 1));
    wait_until("the alarm", || alarm(&cluster) == 1);
}

/// Transaction `kept` is in the saved state. Transactions `lost` and `last` came later.
struct Past {
    cluster: Cluster,
    /// Both have seen the numbers that will be lost.
    gateways: [Gateway; 2],
    instance: String,
    kept: Request,
    last: Request,
    after_kept: String,
    after_last: String,
}

fn past() -> Past {
    let mut cluster = start_durable(1, &[STEADY]);
    assert_eq!(run(&cluster, "participant add 7 --cursor a --timeout 60s").0, Some(0));
    let gateways = [Gateway::start(&cluster), Gateway::start(&cluster)];
    let kept = Request::send("7", "kept", &gateways[0].token());
    let instance = gateways[0].insist(&kept).json()["instance"].as_str().unwrap().to_owned();
    let (_, after_kept) = gateways[0].insist(&Request::read_after("")).batch();
    while_stopped(&mut cluster, SAVE);
    assert_eq!(gateways[0].order("7", "lost"), 2);
    let last = Request::send("7", "last", &gateways[0].token());
    for gateway in &gateways {
        assert_eq!(gateway.insist(&last).order(), 3);
    }
    let (data, after_last) = gateways[0].insist(&Request::read_after(&after_kept)).batch();
    assert_eq!(data, ["lost", "last"]);
    Past { cluster, gateways, instance, kept, last, after_kept, after_last }
}

fn restore(cluster: &mut Cluster, instance: &str) {
    while_stopped(cluster, &format!("{PUT_BACK}; \"$0\" restore state-1 --config ordain.toml --yes {instance}"));
}

#[test]
fn a_real_rollback_is_reported_and_raises_the_alarm() {
    let Past { mut cluster, gateways, last, after_kept, after_last, .. } = past();
    // These have seen the lost numbers, so a subscription that they have kept would raise the alarm by itself.
    for gateway in &gateways {
        gateway.signal("-STOP");
    }
    while_stopped(&mut cluster, PUT_BACK);
    // This gateway knows nothing of the past, and has another secret. Only the caller's texts can show the rollback.
    let unaware = Gateway::start_with(&cluster, "shop", &format!("another-secret-altogether\n{SECRET}"), &[PATIENT]);
    for number in 2..=4 {
        assert_eq!(unaware.order("7", &format!("new-{number}")), number);
    }
    assert_eq!(alarm(&cluster), 0);
    assert_eq!(unaware.insist(&last).expect(410, "rolled_back")["order"], 2);
    wait_until("the alarm", || alarm(&cluster) == 2);

    gateways[0].signal("-CONT");
    let acknowledging =
        Request::read(&json!({"participant": 7, "cursor": "a", "after": after_last, "ack": after_last}));
    for gateway in [&unaware, &gateways[0]] {
        assert_eq!(gateway.insist(&acknowledging).expect(410, "rolled_back")["order"], 3);
    }
    // A gateway that has seen the lost numbers reports that, and then serves new requests again.
    gateways[0].insist(&last).expect(410, "rolled_back");
    assert_eq!(gateways[0].order("7", "new-5"), 5);
    assert_eq!(gateways[0].insist(&Request::read_after(&after_kept)).batch().0, ["new-2", "new-3", "new-4", "new-5"]);
    await_cursor(&cluster, "a", Some(0));
}

#[test]
fn after_a_restore_old_tokens_and_bookmarks_get_the_cut_and_new_ones_work() {
    let Past { mut cluster, gateways, instance, kept, last, after_kept, after_last } = past();
    let pinned = Gateway::start_with(&cluster, "shop", SECRET, &[PATIENT, "--instance", &instance]);
    assert_eq!(pinned.insist(&last).order(), 3);
    restore(&mut cluster, &instance);

    // The second gateway has been idle, so this token is the first that it hears of the restore.
    let new = Request::send("7", "new", &gateways[0].token());
    let place = gateways[1].insist(&new).json();
    assert!(place["order"] == 2 && place["instance"] != instance, "{place}");
    for gateway in &gateways {
        let problem = gateway.insist(&last).expect(410, "beyond_cut");
        assert_eq!((&problem["cut"], &problem["running_instance"]), (&json!(1), &place["instance"]));
        assert_eq!(gateway.insist(&kept).order(), 1);
        assert_eq!(gateway.insist(&Request::read_after(&after_last)).expect(410, "beyond_cut")["cut"], 1);
        assert_eq!(gateway.insist(&Request::read_after(&after_kept)).batch().0, ["new"]);
    }
    // Once the program has reconciled, it sends the lost transaction with the same key and a new token.
    let again = last.with_token(&gateways[1].token());
    for gateway in &gateways {
        assert_eq!(gateway.insist(&again).order(), 3);
    }

    pinned.insist(&Request::get("/v1/retry-token")).expect(410, "instance_changed");
    pinned.insist(&Request::send("7", "pinned", &gateways[0].token())).expect(410, "beyond_cut");
    pinned.ask(&Request::get("/ready")).expect(503, "unavailable");
    assert_eq!(alarm(&cluster), 0);
}

#[test]
fn a_restore_stops_no_caller_that_has_lost_nothing() {
    let Past { mut cluster, gateways, instance, after_kept, .. } = past();
    restore(&mut cluster, &instance);
    // The gateway has seen the lost numbers, but this caller has not.
    let _replica = replica::run(replica::open(&cluster, ONE, "a", &Disk::default()), deposit);
    assert_eq!(gateways[0].insist(&Request::call("1", "without a token", "5")).text(), "5");

    // This reader's acknowledgements lag, so they are still of the old instance.
    gateways[0].order("7", "new");
    let (_, after_new) = gateways[0].insist(&Request::read_after(&after_kept)).batch();
    gateways[0].order("7", "newer");
    let lagging = Request::read(&json!({"participant": 7, "cursor": "a", "after": after_new, "ack": after_kept}));
    assert_eq!(gateways[1].insist(&lagging).batch().0, ["newer"]);
    await_cursor(&cluster, "a", Some(1));
}

#[test]
fn a_database_with_a_call_that_a_restore_has_lost_is_never_fresh() {
    let mut cluster = start_durable(1, &[STEADY]);
    let gateway = Gateway::start(&cluster);
    let instance = gateway.insist(&Request::send("7", "first", &gateway.token())).json()["instance"].clone();
    let disk = Disk::default();
    let call = |cluster: &Cluster, number: usize| {
        let _replica = replica::run(replica::open(cluster, ONE, "a", &disk), deposit);
        assert_eq!(gateway.insist(&Request::call("1", &format!("key-{number}"), "1")).text(), number.to_string());
        disk.balance_after(number);
        let (bookmark, votes) = disk.progress();
        Request::fresh(&json!({"participant": 1, "bookmark": bookmark, "votes": votes}))
    };
    let within_cut = call(&cluster, 1);
    while_stopped(&mut cluster, SAVE);
    let beyond_cut = call(&cluster, 2);
    restore(&mut cluster, instance.as_str().unwrap());
    gateway.insist(&beyond_cut).expect(410, "beyond_cut");
    assert_eq!(gateway.insist(&within_cut).json(), json!({"fresh": true}));
}

#[test]
fn after_a_new_order_old_tokens_and_bookmarks_are_refused_and_new_ones_work() {
    let Past { mut cluster, gateways, instance, kept, after_kept, .. } = past();
    let pinned = Gateway::start_with(&cluster, "shop", SECRET, &[PATIENT, "--instance", &instance]);
    while_stopped(&mut cluster, "rm -r state-1; \"$0\" new-instance --config ordain.toml --id 1");
    let new = Request::send("7", "new", &gateways[0].token());
    assert_eq!(gateways[1].insist(&new).order(), 1);
    for gateway in &gateways {
        gateway.insist(&kept).expect(410, "instance_changed");
        gateway.insist(&Request::read_after(&after_kept)).expect(410, "instance_changed");
        assert_eq!(gateway.insist(&new).order(), 1);
    }
    let (_, after_new) = gateways[0].insist(&Request::read_after("")).batch();
    let foreign_ack = Request::read(&json!({"participant": 7, "after": after_new, "ack": after_kept}));
    gateways[0].insist(&foreign_ack).expect(410, "instance_changed");
    for request in [new, Request::get("/v1/retry-token"), Request::read_after("")] {
        pinned.insist(&request).expect(410, "instance_changed");
    }
}
