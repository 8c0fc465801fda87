//! Files that a release stored open in this build, and say the same.
//!
//! | since | files |
//! |---|---|
//! | 713c5e6 | configuration, keys, instance file, stats file, trace, interval log of a load |
//! | 13f2b22 | key file with two keys or a revocation, `cluster.principals`, a server's interval log, the record of `tune` |
//! | 84588e9 | journal and saved state, with data and backlogs |
//! | 8ceff1d | journal with runs and named cursors, backup, successor, `lineage`, marker, `revoked` |
//!
//! `data/archive.rs` has the archives since 0f955e9.
//! `tests/client/released.rs` has the bookmarks, tickets and retry tokens that programs store.
use std::fs;
use std::process::Command;

use ordain::tune::host::{Host, Knob};
use ordain::tune::record::{self, Record, Undone};
use ordain::{
    BacklogState, Bookmark, Connector, CursorId, CursorOptions, Forwarding, Identity, NodeId, ParticipantSeq, Span,
};
use serde_json::Value;

use crate::support::data::{assert_holds, connect, registry_at, send, servers};
use crate::support::outage::{JOURNAL, SMALL, wait_all_durable};
use crate::support::releases::{FIRST, FOURTH, THIRD, each_since, only};
use crate::support::status::{is_safe, metric, wait_archives, wait_status};
use crate::support::{Cluster, RawClient, UNLIMITED, ordain, tx_id, wait_for, wait_until};

const SECOND: &str = "13f2b22";

/// Runs a command in the cluster's directory, and returns what it prints.
#[track_caller]
fn run(mut program: Command, cluster: &Cluster, arguments: &str) -> String {
    let output = program.current_dir(cluster.config().parent().unwrap()).args(arguments.split(' ')).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{arguments}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

/// Whether the release has saved its state at a clean stop.
fn has_saved(cluster: &Cluster) -> bool {
    cluster.config().with_file_name("state-1/journal/segments").exists()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// Checks that a release and this build print the same for a field. Returns what this build prints.
#[track_caller]
fn same(old: &dyn Fn() -> Command, cluster: &Cluster, arguments: &str, field: &str) -> Value {
    let [was, is] = [old(), ordain()].map(|program| json(&run(program, cluster, arguments)));
    assert!(was.pointer(field).is_some_and(|value| !value.is_null()), "{arguments}: no {field} in {was}");
    assert_eq!(is.pointer(field), was.pointer(field), "{arguments}: {field}");
    is
}

#[ignore = "long"]
#[test]
fn files_of_an_older_build_open_and_say_the_same() {
    each_since(FIRST, files_say_the_same);
}

fn files_say_the_same(old: &dyn Fn() -> Command) {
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
    wait_for("metrics", || json(&run(old(), &cluster, status))["n_ordered"].as_u64().filter(|count| *count > 0));
    assert!(cluster.terminate(1).success());

    same(old, &cluster, "verify --json run.trace", "/ordered");
    same(old, &cluster, "hist show --json run.hlog", "/logs/0/latency_us/p50");
    same(old, &cluster, status, "/n_ordered");
    let stats = same(old, &cluster, status, "/instance");

    let has_saved = has_saved(&cluster);
    let instance = stats["instance"].as_str().unwrap();
    cluster.spawn(1, &[]);
    cluster.wait_log(
        1,
        &if has_saved { format!("ready: instance {instance}") } else { format!("instance {instance} is lost") },
    );
}

/// All servers end at once, and the other build goes on from their files: this one, and then the release again.
#[ignore = "long"]
#[test]
fn journals_and_saved_states_open_with_their_data_and_backlogs_in_both_directions() {
    for journal in [JOURNAL, "journal.on=false"] {
        let open_both_ways = |old: &dyn Fn() -> Command, quota: u64| {
            let mut cluster = Cluster::prepare_by(old(), 3, &[&SMALL[..], &[journal]].concat());
            let mut lens = Vec::new();
            let mut backlogs = Vec::new();
            let participant = NodeId::new(1);
            for program in [old, &ordain, old] {
                // The quota follows from the offer in force, so it tells whether the journal means the same.
                cluster.spawn_by(program(), 1, &["ledger.backlog=4MiB"]);
                for id in 2..=3 {
                    cluster.spawn_by(program(), id, &[]);
                }
                for id in cluster.ids() {
                    cluster.wait_log(id, "ready: instance");
                }
                wait_until("all to be members", || is_safe(&cluster));
                wait_archives(&cluster);
                for id in cluster.ids() {
                    assert_holds(&cluster, id, &lens);
                    wait_until("the same backlogs", || registry_at(&cluster, Some(id)).list().unwrap() == backlogs);
                }
                let mut client = connect(&cluster, "billing");
                let mut registry = registry_at(&cluster, Some(1));
                assert_eq!(registry.add(participant, None).unwrap().quota, quota);
                for len in [0, 1, 500, 1_024] {
                    lens.push(len);
                    assert_eq!(send(&mut client, lens.len() as u64, 2, len).unwrap().order.get(), lens.len() as u64);
                }
                backlogs = vec![registry.ack(participant, ParticipantSeq::new(lens.len() as u64 - 2)).unwrap()];
                wait_status(&cluster, 1, |server| server["backlogs"]["limit_bytes"] == 1 << 20);
                if journal == JOURNAL {
                    cluster.kill_all();
                } else {
                    cluster.signal_together(&[1, 2, 3], "-TERM");
                    for id in cluster.ids() {
                        assert!(cluster.ended(id).success());
                    }
                }
            }
        };
        // Only the third release puts the larger offer in force alone.
        only(THIRD, |old| open_both_ways(old, 256 << 10));
        each_since(FOURTH, |old| open_both_ways(old, 64 << 10));
    }
}

/// Starts all servers of a stopped cluster, and waits until they are members.
fn start_all(cluster: &mut Cluster, program: &dyn Fn() -> Command) {
    for id in cluster.ids() {
        cluster.spawn_by(program(), id, &[]);
    }
    wait_all_durable(cluster);
}

/// Either build restores the release's backup. This one then runs the successor, from the files that the first left.
#[ignore = "long"]
#[test]
fn backups_and_successors_keep_their_runs_cursors_and_bookmarks() {
    let wait = Span::secs(60);
    let shard = NodeId::new(1);
    let cursor = CursorId::new(Some(shard), "replica").unwrap();
    let lens = [0, 1, 500, 1_024];
    let order_a_run = |cluster: &Cluster| {
        wait_until("runs", || cluster.ids().all(|id| metric(cluster, id, "runs_in_force") == 1));
        let to = cluster.client_address(2);
        let run: Vec<_> = (101..=120).map(|tx| (tx, 5_000)).collect();
        RawClient::connect(cluster, "billing", to).order_run(to, &run)
    };
    each_since(FOURTH, |old| {
        for restorer in [old, &ordain] {
            let mut cluster = Cluster::prepare_by(old(), 3, &[&SMALL[..], &[JOURNAL, UNLIMITED]].concat());
            start_all(&mut cluster, old);
            let mut registry = registry_at(&cluster, Some(1));
            wait_for("the cursor", || registry.add_cursor(cursor, CursorOptions::default()).ok());
            let mut client = connect(&cluster, "billing");
            let token = client.retry_token().unwrap();
            for (number, len) in (1..).zip(lens) {
                send(&mut client, number, 1, len).unwrap();
            }
            let places = order_a_run(&cluster);
            assert_eq!(places, Vec::from_iter((5..=24).map(Ok)));
            let subscribe = |cluster: &Cluster, at| Connector::from(servers(cluster, "local")).subscribe_at(cursor, at);
            let mut feed = subscribe(&cluster, Bookmark::START).unwrap();
            let bookmark = feed.next_batch(1, wait).unwrap().bookmark();
            feed.acknowledge(bookmark).unwrap();
            assert!(feed.wait_acked(wait).unwrap());
            let cursors = registry.cursors().unwrap();
            drop((client, feed));

            run(old(), &cluster, "backup old.backup --config ordain.toml");
            run(ordain(), &cluster, "journal check old.backup");
            cluster.kill_all();
            let parent = token.instance();
            let settings = SMALL.map(|setting| format!("--set {setting}")).join(" ");
            let restore = format!("restore old.backup --yes {parent} --config ordain.toml --set {JOURNAL} {settings}");
            run(restorer(), &cluster, &restore);
            start_all(&mut cluster, restorer);
            assert_eq!(send(&mut connect(&cluster, "billing"), 200, 2, 0).unwrap().order.get(), 25);
            cluster.kill_all();
            for file in ["state-1/lineage", ".ordain-1.marker"] {
                assert!(cluster.config().with_file_name(file).exists(), "{file}");
            }

            start_all(&mut cluster, &ordain);
            for id in cluster.ids() {
                assert!(cluster.log(id).contains("recovered instance"), "{}", cluster.log(id));
                assert_holds(&cluster, id, &lens);
            }
            assert_eq!(order_a_run(&cluster), places);
            let again = connect(&cluster, "billing").send_with(token, tx_id(1), &[shard], &[]);
            assert_eq!(again.unwrap().order.get(), 1);
            let kept = registry_at(&cluster, Some(1)).cursors().unwrap();
            let positions = |of: &[BacklogState]| Vec::from_iter(of.iter().map(|it| (it.id, it.acked, it.quota)));
            assert_eq!(positions(&kept), positions(&cursors));
            let mut feed = subscribe(&cluster, bookmark).unwrap();
            assert_eq!(feed.next_batch(1, wait).unwrap().iter().next().map(|tx| tx.tx), Some(tx_id(2)));
        }
    });
}

/// The release has remembered a revocation that the key file no longer has.
#[ignore = "long"]
#[test]
fn remembered_revocations_outlast_an_old_key_file() {
    each_since(FOURTH, |old| {
        let mut cluster = Cluster::prepare_by(old(), 1, &["ledger.profile=laptop"]);
        let file = cluster.config().with_file_name("cluster.key");
        let before = fs::read(&file).unwrap();
        for words in ["keygen --client billing stolen.key", "keygen --client shop shop.key", "key revoke billing"] {
            run(old(), &cluster, &format!("{words} --config ordain.toml"));
        }
        cluster.spawn_by(old(), 1, &[]);
        cluster.wait_log(1, "ready: instance");
        assert!(cluster.terminate(1).success());
        fs::write(&file, before).unwrap();
        serves(&mut cluster, &[("stolen.key", false), ("shop.key", true)]);
    });
}

/// Starts a server of this build, checks which of these key files it serves, and deletes its state.
#[track_caller]
fn serves(cluster: &mut Cluster, keys: &[(&str, bool)]) {
    cluster.spawn(1, &[]);
    cluster.wait_log(1, "ready: instance");
    for (key, is_served) in keys {
        let mut order = ordain();
        order.args(["order", "--participants", "1", "--timeout", if *is_served { "60s" } else { "500ms" }]);
        order.args(["--servers", &cluster.client_address(1).to_string(), "--key"]);
        let output = order.arg(cluster.config().with_file_name(key)).output().unwrap();
        assert_eq!(output.status.success(), *is_served, "{key}: {output:?}");
    }
    assert!(cluster.terminate(1).success());
    assert!(cluster.counted(1, "client_dropped_tag") > 0, "no key was refused");
    fs::remove_dir_all(cluster.config().with_file_name("state-1")).unwrap();
}

#[ignore = "long"]
#[test]
fn key_files_with_a_revocation_and_two_keys_admit_the_same_clients() {
    each_since(SECOND, |old| {
        let mut cluster = Cluster::prepare_by(old(), 1, &["ledger.profile=laptop"]);
        let by_old = |cluster: &Cluster, words: &str| run(old(), cluster, &format!("{words} --config ordain.toml"));
        by_old(&cluster, "keygen --client billing stolen.key");
        by_old(&cluster, "key revoke billing");
        by_old(&cluster, "keygen --client billing first.key");
        serves(&mut cluster, &[("stolen.key", false), ("first.key", true)]);

        by_old(&cluster, "key add");
        let file = cluster.config().with_file_name("cluster.key");
        let added = fs::read(&file).unwrap();
        by_old(&cluster, "key switch --force");
        by_old(&cluster, "keygen --client billing second.key");
        let both = [("stolen.key", false), ("first.key", true), ("second.key", true)];
        serves(&mut cluster, &both);
        fs::write(&file, added).unwrap();
        serves(&mut cluster, &both);
    });
}

#[test]
fn the_list_of_principals_is_read_and_continued() {
    each_since(SECOND, |old| {
        let cluster = Cluster::prepare_by(old(), 1, &[]);
        run(old(), &cluster, "keygen --client billing --config ordain.toml a.key");
        run(old(), &cluster, "keygen --client shop --config ordain.toml b.key");
        run(ordain(), &cluster, "keygen --client shop --config ordain.toml c.key");
        run(ordain(), &cluster, "keygen --client audit --config ordain.toml d.key");
        let list = fs::read_to_string(cluster.config().with_file_name("cluster.principals")).unwrap();
        assert_eq!(list, "billing\nshop\naudit\n");
    });
}

#[test]
fn the_interval_log_of_a_server_is_read_and_continued() {
    each_since(SECOND, |old| {
        let mut cluster = Cluster::prepare_by(old(), 1, &["ledger.profile=laptop"]);
        let show = "hist show --json state-1/server-1.hlog";
        let order_one = |cluster: &mut Cluster, server: Command| {
            cluster.spawn_by(server, 1, &[]);
            cluster.wait_log(1, "ready: instance");
            run(ordain(), cluster, "order --participants 1 --timeout 60s --config ordain.toml");
            assert!(cluster.terminate(1).success());
            let shown = json(&run(ordain(), cluster, show));
            let stage = shown["logs"].as_array().unwrap().iter().find(|log| log["tag"] == "order");
            stage.unwrap_or_else(|| panic!("{shown}"))["count"].as_u64().unwrap()
        };
        let before = order_one(&mut cluster, old());
        for field in ["/logs/0/tag", "/logs/0/count", "/logs/0/latency_us/max"] {
            same(old, &cluster, show, field);
        }
        if !has_saved(&cluster) {
            fs::remove_file(cluster.config().with_file_name("state-1/instance")).unwrap();
        }
        let after = order_one(&mut cluster, ordain());
        assert!(before > 0 && after > before, "{before} values, then {after}");
    });
}

/// `ordain tune` works only on the real host. So the record is a kept sample, with a knob of each kind, and the host is a
/// directory. Devices are always real ones, so their changes are only read.
#[test]
fn the_record_of_tune_is_read_and_reverted() {
    let root = tempfile::tempdir().unwrap();
    let host = Host::at(root.path());
    let write = |path: &str, text: &str| host.set(&Knob::File(path.to_owned()), Some(text)).unwrap();
    let kernel = "/proc/sys/net/core/rmem_max";
    let unit = "/etc/systemd/system/ordain@.service.d/50-tune.conf";
    write(record::PATH, include_str!("../../cases/tune-13f2b22.json"));
    write(kernel, "16777216");
    write(unit, "[Service]\nCPUAffinity=1\n");

    let mut record = Record::load(&host).unwrap().unwrap();
    assert_eq!((record.profile.as_str(), record.stages.len()), ("dedicated", 5));
    let is_of_device = |stage: &str| ["rings", "coalescing", "stamps"].contains(&stage);
    let restored = |_: &_, undone: &Undone| assert!(matches!(undone, Undone::Restored), "{undone:?}");
    record.revert(&host, |stage| !is_of_device(stage), restored).unwrap();
    assert_eq!((host.read(kernel).as_deref(), host.has(unit)), (Some("212992"), false));
    let left: Vec<_> = record.changes.iter().map(|change| (change.knob.clone(), change.before.as_deref())).collect();
    let device = || "eth0".to_owned();
    let knobs = [Knob::Rings(device()), Knob::Coalescing(device()), Knob::Stamps(device())];
    assert_eq!(left, knobs.into_iter().zip(["256 256", "50 50", "0 0"].map(Some)).collect::<Vec<_>>());
}
