//! The page from its top to its end.
use ordain::{Bookmark, NodeId, Options, Span, SubscriptionError};

use super::sites::{Site, TIMEOUT, two_sites};
use crate::support::{tx_id, wait_for, wait_until};

const PARTICIPANT: NodeId = NodeId::new(7);

/// Sends a transaction, and returns its order number.
fn send(site: &Site, tx: u64) -> u64 {
    let mut client =
        site.connector().connect(Options { timeout: TIMEOUT, insist: true, ..Options::default() }).unwrap();
    client.send(tx_id(tx), &[PARTICIPANT], b"data").unwrap().order.get()
}

fn await_standby(primary: &Site, name: &str, order: u64) {
    primary.repeat(&format!("ordain participant list --json | grep '\"{name}\"' | grep '\"acked\":{order},'"));
}

#[test]
fn the_commands_set_up_a_standby_rehearse_fail_over_and_turn_the_sites_around() {
    let [mut first, mut second] = two_sites();
    first.repeat("ordain participant add 7 --cursor a");
    assert_eq!(send(&first, 1), 1);
    second.follow("Set up");
    assert_eq!(send(&first, 2), 2);
    await_standby(&first, "site-b", 2);

    let drill = second.follow("Run a drill");
    assert!(drill.lines().any(|line| line.split_whitespace().eq(["number", "3"])), "{drill}");
    assert_eq!(send(&first, 3), 3);
    await_standby(&first, "site-b", 3);

    first.cluster.kill_all();
    second.follow("Restore the standby");
    second.follow("Start the servers");
    let mut forgotten =
        second.connector().behind("site-b").unwrap().subscribe(Some(PARTICIPANT), Bookmark::START).unwrap();
    forgotten.set_silence_limit(Some(Span::millis(100)));
    let reason = wait_for("the reason", || match forgotten.next_batch(1, TIMEOUT) {
        // A busy host may keep the servers silent for that long.
        Err(SubscriptionError::Silent { .. }) => None,
        told => Some(told.unwrap_err()),
    });
    assert!(reason.to_string().contains("If you have failed over, remove the option"), "{reason}");
    second.follow("Remove the lost cursors");
    second.follow("Move the participants");
    assert_eq!(send(&second, 4), 4);

    first.cluster.restart_as_configured().unwrap();
    let status = wait_for("the follower to fail", || second.follower.as_mut().unwrap().ended());
    let log = second.follower_log();
    assert!(status.code() == Some(1) && log.contains("TWO CLUSTERS"), "{status}: {log}");
    std::fs::copy(second.cluster.file("successor.backup"), first.cluster.file("successor.backup")).unwrap();
    assert_eq!(first.follow("When the first site returns").matches("is retired").count(), 3);
    first.expect("! timeout 60 ordain serve --id 1", 0, "this server was retired");

    first.follow("Move back");
    assert_eq!(send(&second, 5), 5);
    await_standby(&second, "site-a", 5);
    wait_until("the follower's log", || first.follower_log().contains("the standby is ready"));
}
