//! Released servers, readers and tools do not know long data. None of them may lose any silently.
use std::process::{Command, Stdio};

use ordain::{Client, Options, SendError, Span};
use ordain_types::{DATA_MAX, Instance, LONG_DATA_MAX};
use serde_json::Value;

use super::{SMALL, Sent, data_in, push_out_of_memory, run, wait_archived};
use crate::support::data::{connect, send, servers};
use crate::support::load::{self, Load, replace_under};
use crate::support::outage::{JOURNAL, wait_all_durable};
use crate::support::releases::{FIFTH, FIRST, THIRD, each_since};
use crate::support::{Cluster, Run, Running, ordain, wait_for, wait_until};

const RAISED: [&str; 1] = ["write.data_max=64000"];

/// Runs a command of a release beside the configuration.
fn output_of(mut release: Command, cluster: &Cluster, line: &str) -> Run {
    release.current_dir(cluster.dir()).args(line.split(' ')).stdin(Stdio::null());
    Run::of(&mut release)
}

/// The order numbers of the transactions that a command has printed as JSON.
fn orders_in(printed: &str) -> Vec<u64> {
    printed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()?["order"].as_u64()).collect()
}

/// Checks that long data gets no place. Released servers refuse it in different ways, or leave it undecided.
#[track_caller]
fn assert_not_ordered(cluster: &Cluster) {
    let options = Options { timeout: Span::secs(2), ..Options::default() };
    let mut client = wait_for("a session", || Client::connect(servers(cluster, "local"), options).ok());
    let outcome = send(&mut client, 1, 1, LONG_DATA_MAX);
    assert!(outcome.is_err(), "{outcome:?}");
}

#[ignore = "long"]
#[test]
fn a_cluster_is_upgraded_under_load_and_takes_long_data_once_the_setting_is_raised_with_each_release() {
    each_since(FIRST, |old| {
        let mut cluster = Cluster::start_by(old, 3, &[]);
        let trace = cluster.file("old.trace");
        let load = [Load::endless_by(load::command(old(), &cluster, &[]), 300, &trace)];
        assert_not_ordered(&cluster);

        // An operator who raises the setting too early must not shut the older servers out.
        replace_under(&load, &mut cluster, 1, ordain(), &RAISED);
        replace_under(&load, &mut cluster, 2, ordain(), &RAISED);
        assert_not_ordered(&cluster);
        for id in cluster.ids() {
            replace_under(&load, &mut cluster, id, ordain(), &[]);
        }
        let mut client = connect(&cluster, "local");
        let refused = send(&mut client, 2, 1, DATA_MAX + 1).map_err(SendError::into_latest).unwrap_err();
        assert!(refused.to_string().contains("raise write.data_max"), "{refused}");

        for id in cluster.ids() {
            replace_under(&load, &mut cluster, id, ordain(), &RAISED);
        }
        let sent = Sent::new(&mut client, 3, 1, LONG_DATA_MAX);
        let [load] = load;
        load.assert_nothing_lost();
        let shown = run(&cluster, &format!("query tx {} --config ordain.toml --json", sent.place.tx));
        assert_eq!(data_in(&serde_json::from_str(&shown).unwrap()), sent.data());

        assert!(cluster.terminate(3).success());
        cluster.spawn_by(old(), 3, &[]);
        // It either cannot read the state that its successor has saved, or its peers keep it out.
        wait_until("the older server to be kept out", || {
            cluster.has_ended(3) || (1..=2).any(|id| cluster.log(id).contains("3 is not allowed to join"))
        });
        assert!(!cluster.log(3).contains("ready: instance"), "{}", cluster.log(3));
        Sent::new(&mut client, 4, 1, LONG_DATA_MAX);
    });
}

#[ignore = "long"]
#[test]
fn a_released_reader_gets_every_earlier_transaction_and_then_an_error_with_each_release() {
    const SHORT: u64 = 50;
    each_since(THIRD, |old| {
        let cluster = Cluster::start_with(3, &SMALL);
        // A release may not know all settings in today's configuration.
        let target = format!("--servers {} --key {}", cluster.server_list(), cluster.key_file("reader").display());
        let mut client = connect(&cluster, "local");
        let mut sent: Vec<_> = (1..=SHORT).map(|number| Sent::new(&mut client, number, 1, DATA_MAX)).collect();
        let assert_stops = |what: &str, has_succeeded: bool, printed: &str| {
            assert!(orders_in(printed).into_iter().eq(1..=SHORT), "{what}: {:?}", orders_in(printed));
            let last_words = printed.lines().rfind(|line| !line.starts_with('{')).unwrap_or_default();
            assert!(!has_succeeded && last_words.contains("version 2"), "{what}: {last_words}");
        };

        // This subscriber has caught up when the long transaction comes.
        let log = cluster.file("follower.log");
        let line = format!("query participant 1 --from 1 --follow --json {target}");
        let mut follower = Running::start(old().args(line.split(' ')), &log).unwrap();
        let printed = || std::fs::read_to_string(&log).unwrap();
        wait_until("the follower to catch up", || orders_in(&printed()).len() as u64 == SHORT);
        for len in [DATA_MAX + 1, 10] {
            sent.push(Sent::new(&mut client, sent.len() as u64 + 1, 1, len));
        }
        let status = wait_for("the follower to end", || follower.ended());
        assert_stops(&line, status.success(), &printed());

        // These read from memory, and then from the archive.
        for _ in 0..2 {
            for query in ["participant 1 --from 1", "stream --from 1", "stream --from 1 --follow"] {
                let output = output_of(old(), &cluster, &format!("query {query} --json {target}"));
                assert_stops(query, output.is_success(), &output.said());
            }
            push_out_of_memory(&mut client, &mut sent);
        }
    });
}

/// Leaves the files of a server that has ended, and two backups: `short.backup` has only the first transaction.
/// The last transaction is long, so it could pass for a write that a crash has torn.
fn files_with_long_data(is_closed: bool) -> (Cluster, Instance) {
    let mut cluster = Cluster::start_with(1, &[&SMALL[..], &[JOURNAL]].concat());
    wait_all_durable(&cluster);
    let mut client = connect(&cluster, "local");
    let mut sent = vec![Sent::new(&mut client, 1, 1, 10)];
    run(&cluster, "backup short.backup --config ordain.toml --timeout 60s");
    for len in [DATA_MAX, DATA_MAX + 1, 10, LONG_DATA_MAX] {
        sent.push(Sent::new(&mut client, sent.len() as u64 + 1, 1, len));
    }
    run(&cluster, "backup long.backup --config ordain.toml --timeout 60s");
    wait_archived(&cluster, 1, &sent);
    if is_closed {
        assert!(cluster.terminate(1).success());
    }
    cluster.kill_all();
    (cluster, sent[0].place.instance)
}

/// Runs a command of a release that must fail.
#[track_caller]
fn failure_of(release: Command, cluster: &Cluster, line: &str) -> Run {
    let output = output_of(release, cluster, line);
    println!("{line}: {}", output.err);
    assert!(!output.is_success(), "{line} succeeds: {}", output.out);
    output
}

#[ignore = "long"]
#[test]
fn released_tools_omit_no_long_data_silently_with_each_release() {
    each_since(FIFTH, |old| {
        for is_closed in [false, true] {
            let (cluster, instance) = files_with_long_data(is_closed);
            for source in ["long.backup", "state-1"] {
                failure_of(old(), &cluster, &format!("journal export {source} --json"));
            }
            failure_of(old(), &cluster, "journal check archive-1");

            // The release must have a configuration that it can read, and shows with it that it can restore.
            output_of(old(), &cluster, "init other --servers 1").printed();
            std::fs::copy(cluster.file("cluster.key"), cluster.file("other/cluster.key")).unwrap();
            let restore =
                format!("restore short.backup archive-1 --config other/ordain.toml --out successor --yes {instance}");
            assert!(failure_of(old(), &cluster, &restore).err.contains("the archive lacks numbers 3 to"));
            output_of(old(), &cluster, &format!("{restore} --to 2")).printed();
        }
    });
}

#[ignore = "long"]
#[test]
fn a_released_export_of_an_archive_fails_before_long_data_with_each_release() {
    each_since(FIFTH, |old| {
        for is_closed in [false, true] {
            let (cluster, _) = files_with_long_data(is_closed);
            let export = failure_of(old(), &cluster, "journal export archive-1 --json");
            assert_eq!(orders_in(&export.out), [1, 2]);
        }
    });
}
