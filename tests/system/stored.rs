//! Files that an older build stored open in this one: configuration, keys, instance file, stats file, trace, interval log.
//! `ORDAIN_TEST_BEFORE` names the older program, as for `upgrade`.
use std::process::Command;

use ordain::{Forwarding, Identity, NodeId};
use serde_json::Value;

use super::support::{Cluster, ordain, wait_for};

/// Runs a command in the cluster's directory, and returns what it prints.
#[track_caller]
fn run(mut program: Command, cluster: &Cluster, arguments: &str) -> String {
    let output = program.current_dir(cluster.config().parent().unwrap()).args(arguments.split(' ')).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{arguments}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn files_of_an_older_build_open_and_say_the_same() {
    let Some(before) = std::env::var_os("ORDAIN_TEST_BEFORE") else {
        println!("ORDAIN_TEST_BEFORE names no older program: nothing was tried");
        return;
    };
    let before = std::fs::canonicalize(before).unwrap();
    let old = || Command::new(&before);
    let mut cluster = Cluster::prepare_by(old(), 1, &[]);
    run(ordain(), &cluster, "config check ordain.toml");

    run(old(), &cluster, "keygen --client bank-3 --config ordain.toml host.key");
    run(old(), &cluster, "keygen --client bank-3 --participant 12 --config ordain.toml 12.key");
    let host = Identity::read(&cluster.config().with_file_name("host.key")).unwrap();
    let participant = Forwarding::read(&cluster.config().with_file_name("12.key")).unwrap();
    assert_eq!(host.key().expose(), Identity::derive(&cluster.key(), "bank-3").unwrap().key().expose());
    assert_eq!(participant.key().expose(), host.forwarding(NodeId::new(12)).key().expose());

    cluster.spawn_by(old(), 1, &[]);
    cluster.wait_log(1, "ready: instance");
    let load = "load --config ordain.toml --rate 200 --duration 1s --timeout 30s --trace run.trace --hist run.hlog";
    run(old(), &cluster, load);
    let status = "status --json state-1/server-1.stats";
    wait_for("figures", || json(&run(old(), &cluster, status))["n_ordered"].as_u64().filter(|count| *count > 0));
    assert!(cluster.terminate(1).success());

    let same = |arguments: &str, field: &str| {
        let [was, is] = [old(), ordain()].map(|program| json(&run(program, &cluster, arguments)));
        assert!(was.pointer(field).is_some_and(|value| !value.is_null()), "{arguments}: no {field} in {was}");
        assert_eq!(is.pointer(field), was.pointer(field), "{arguments}: {field}");
        is
    };
    same("verify --json run.trace", "/ordered");
    same("hist show --json run.hlog", "/logs/0/latency_us/p50");
    same(status, "/n_ordered");
    let stats = same(status, "/instance");

    cluster.spawn(1, &[]);
    cluster.wait_log(1, &format!("instance {} is lost", stats["instance"].as_str().unwrap()));
}
