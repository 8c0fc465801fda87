//! Settings are changed on one server after the other, under load: nothing is lost, and in the end all use the new
//! ones.
use std::path::Path;

use crate::support::load::Load;
use crate::support::{Cluster, assert_verified, ordain, replace, wait_for, wait_until};

/// What each server says in `ordain status --json`, one a line; none while one does not answer.
fn reports(config: &Path) -> Option<Vec<serde_json::Value>> {
    let status = ordain().args(["status", "--json", "--config"]).arg(config).output().unwrap();
    let lines = String::from_utf8(status.stdout).unwrap();
    lines.lines().map(|line| serde_json::from_str(line).ok()).collect()
}

fn all_say(cluster: &Cluster, what: impl Fn(&serde_json::Value) -> bool) -> bool {
    reports(&cluster.config()).is_some_and(|reports| reports.len() == 3 && reports.iter().all(what))
}

/// What is in force and offered of a setting at every server.
fn values(cluster: &Cluster, key: &str) -> Vec<(u64, u64)> {
    let value = |report: &serde_json::Value| {
        let setting = &report["settings"][key];
        setting["in_force"].as_u64().zip(setting["offered"].as_u64())
    };
    // The first metrics of a new process have no settings yet.
    wait_for("all servers to answer", || reports(&cluster.config())?.iter().map(value).collect())
}

#[ignore = "long"]
#[test]
fn settings_are_changed_server_by_server_under_load() {
    const KEY: &str = "ledger.sessions";
    let mut cluster = Cluster::start(3);
    let before = values(&cluster, KEY)[0].0;
    let old = before;
    let new = 2 * before;
    let changed = [format!("{KEY}={new}"), "wire.payload=1200".to_owned(), "ledger.retain_entries=5000".to_owned()];
    let changed = changed.each_ref().map(String::as_str);
    let trace = cluster.file("trace");
    let client = Load::endless(&cluster, 500, &trace, &["--participants", "1..30"]);
    let restart_under_load = |cluster: &mut Cluster, id: u8, settings: &[&str]| {
        replace(cluster, id, ordain(), settings);
        client.assert_served();
    };
    restart_under_load(&mut cluster, 3, &changed);
    assert_eq!(values(&cluster, KEY), [(old, old), (old, old), (old, new)], "one of three offers it");
    restart_under_load(&mut cluster, 1, &changed);
    // Roll back half-way, then forward again.
    restart_under_load(&mut cluster, 3, &[]);
    assert_eq!(values(&cluster, KEY), [(old, new), (old, old), (old, old)]);
    restart_under_load(&mut cluster, 2, &changed);
    restart_under_load(&mut cluster, 3, &changed);
    wait_until("the new limits to be in force", || {
        let is_new = values(&cluster, KEY) == [(new, new); 3] && values(&cluster, "wire.payload") == [(1200, 1200); 3];
        is_new && values(&cluster, "ledger.retain_entries") == [(5000, 5000); 3]
    });
    // A server that restarts with the old file uses the limits in force, although its own are smaller.
    cluster.kill(2);
    cluster.spawn(2, &[]);
    wait_until("all to be members", || all_say(&cluster, |report| report["safe_to_stop"] == true));
    assert_eq!(values(&cluster, KEY), [(new, new), (new, old), (new, new)]);
    client.assert_nothing_lost();
    assert_verified(&[trace]);
}
