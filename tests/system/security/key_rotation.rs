//! An operator changes the cluster key and revokes a principal while clients order.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::keys::{REMOTE, assert_refused, assert_served, expect, has_dropped, load};
use crate::support::status::wait_status;
use crate::support::{Cluster, ordain, printed, wait_until};

fn restart(cluster: &mut Cluster, ids: &[u8]) {
    for id in ids.iter().copied() {
        expect(cluster, "status --check", 0, "");
        cluster.restart_by(ordain(), id, &[]);
        cluster.wait_log(id, "ready: instance");
    }
}

#[ignore = "long"]
#[test]
fn the_cluster_key_is_changed_under_load_and_the_old_one_is_refused_afterwards() {
    let mut cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
    let file = cluster.file("cluster.key");
    fs::copy(&file, file.with_file_name("stolen.key")).unwrap();
    expect(&cluster, "keygen --client billing old", 0, "");
    let old = load(&cluster, "old");

    expect(&cluster, "key switch", 2, "to begin, run `ordain key add`");
    expect(&cluster, "key add", 0, "added a new key");
    restart(&mut cluster, &[1, 2]);
    old.assert_served();
    expect(&cluster, "key switch", 1, "server 3 does not accept the new key yet");
    restart(&mut cluster, &[3]);

    expect(&cluster, &format!("key switch {REMOTE}"), 0, "switched");
    expect(&cluster, "keygen --client billing new", 0, "");
    let new = load(&cluster, "new");
    restart(&mut cluster, &[1]);
    old.assert_served();
    new.assert_served();
    expect(&cluster, "key end", 1, "server 2 does not use the new key yet");
    restart(&mut cluster, &[2, 3]);
    expect(&cluster, "status", 0, "old keys were used by billing (");
    expect(&cluster, &format!("status {REMOTE}"), 0, "old keys were used by billing (");
    expect(&cluster, "key end", 1, "old keys were used by billing (");
    old.assert_nothing_lost();

    expect(&cluster, "key end --force", 0, "removed the old key");
    restart(&mut cluster, &[1, 2, 3]);
    assert_refused(&cluster, "old");
    new.assert_nothing_lost();
    printed(&mut cluster.command("verify old.trace new.trace"));
    assert_served(&cluster, "new");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    cluster.kill(3);
    cluster.spawn(3, &["key=stolen.key", "state_dir=other-{id}"]);
    wait_until("the servers to refuse one with the old key", || has_dropped(&cluster, "peer_tag"));
}

#[ignore = "long"]
#[test]
fn a_revoked_principal_is_refused_and_gets_a_new_key_under_its_name() {
    let mut cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
    expect(&cluster, "keygen --client billing stolen", 0, "");
    expect(&cluster, "keygen --client shop other", 0, "");
    assert_served(&cluster, "stolen");
    expect(&cluster, "key revoke local", 2, "cannot be revoked");
    expect(&cluster, "key revoke biling", 2, "check the spelling");
    expect(&cluster, "key revoke billing", 0, "revoked");
    restart(&mut cluster, &[1, 2]);
    expect(&cluster, "status", 0, "revocations 0");
    restart(&mut cluster, &[3]);
    expect(&cluster, "keygen --client billing new", 0, "");
    assert_refused(&cluster, "stolen");
    assert_served(&cluster, "new");
    assert_served(&cluster, "other");
}

#[ignore = "long"]
#[test]
fn a_step_needs_force_while_a_server_is_down_and_none_once_all_are_ready() {
    let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop"]);
    expect(&cluster, "key add", 0, "added a new key");
    expect(&cluster, "key switch", 69, "server 1 did not report its keys");
    expect(&cluster, "key switch --force", 0, "switched");
    cluster.spawn(1, &[]);
    expect(&cluster, "status", 0, "old keys were used by nobody");
    expect(&cluster, "key end", 1, "cannot tell whether an old key was used before");
    cluster.stop(1);
    wait_status(&cluster, 1, |server| server["frozen"] == true);
    expect(&cluster, "key end --quiet-for 1ms", 69, "server 1 did not report");
    cluster.signal(1, "-CONT");
    wait_status(&cluster, 1, |server| server["keys"]["age_ms"].as_u64() > Some(1_000));
    expect(&cluster, "key revoke a --force", 0, "");
    expect(&cluster, "key reload", 0, "keys reloaded");
    wait_status(&cluster, 1, |server| {
        server["keys"]["age_ms"].as_f64().unwrap() + 1e3 < server["uptime_ms"].as_f64().unwrap()
    });
    expect(&cluster, "key end --quiet-for 1s", 0, "removed the old key");
}

#[test]
fn a_server_leaves_no_memory_in_a_core_dump() {
    let cluster = Cluster::start_with(1, &["ledger.profile=laptop"]);
    let read = |name: &str| fs::read_to_string(format!("/proc/{}/{name}", cluster.pid(1))).unwrap();
    assert_eq!(read("coredump_filter"), "00000000\n");
    let limits = read("limits");
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).unwrap();
    assert!(limit.split_whitespace().take(2).all(|bytes| ["0", "1"].contains(&bytes)), "{limit}");
}
