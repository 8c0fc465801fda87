//! A cluster of the latest release is upgraded to this build, and keeps its order.
use std::path::PathBuf;
use std::slice;

use ordain::{CursorId, CursorOptions, NodeId, Span};

use crate::support::data::{assert_holds, connect, registry_at, send};
use crate::support::load::{self, Load, replace_under};
use crate::support::outage::{JOURNAL, SMALL, wait_all_durable};
use crate::support::releases::{Program, with_latest};
use crate::support::status::{is_safe, metric, of, wait_archives};
use crate::support::{Cluster, NO_ARCHIVE, assert_verified, ordain, wait_for, wait_until};

/// Tells `verify` the retention of [`SMALL`]. On a slow host a load runs long enough for histories to end there.
const RETAINED: &str = "--retained=10000";
/// Journals, encryption, and the archives that `init` turns on. The data must not end retention before the entries do.
const PRODUCTION: [&str; 3] = [JOURNAL, "encryption=required", "ledger.retain_data=64MiB"];
/// With these settings and no data or cursors, the release turns none of the ledger's switches on.
const SWITCHES_OFF: [&str; 4] = [JOURNAL, NO_ARCHIVE, "wire.runs=off", "ledger.participants_share=100"];

fn start(release: Program<'_>, settings: &[&str]) -> Cluster {
    let cluster = Cluster::start_by(release, 3, &[&SMALL[..], settings].concat());
    wait_all_durable(&cluster);
    cluster
}

/// Starts an endless load of one build, and returns it with the path of its trace.
fn start_load(cluster: &Cluster, program: Program<'_>, name: &str, flags: &[&str]) -> (Load, PathBuf) {
    let trace = cluster.file(name);
    (Load::endless_by(load::command(program(), cluster, flags), 300, &trace), trace)
}

/// Replaces one server after another while the release's clients send, and then adds clients of this build.
fn upgrade_under_load(cluster: &mut Cluster, release: Program<'_>, load_flags: &[&str]) {
    let instance = of(cluster, 1)["instance"].clone();
    let (old_load, old_trace) = start_load(cluster, release, "old.trace", load_flags);
    old_load.assert_served();
    for id in cluster.ids() {
        replace_under(slice::from_ref(&old_load), cluster, id, ordain(), &[]);
        wait_all_durable(cluster);
        assert!(cluster.log(id).contains("recovered instance"), "{}", cluster.log(id));
    }
    // The clients of both builds send to the same participants, so their histories depend on each other.
    let new_flags = [load_flags, &["--set", "load.test_ids=false"]].concat();
    let (new_load, new_trace) = start_load(cluster, &ordain, "new.trace", &new_flags);
    new_load.assert_nothing_lost();
    old_load.assert_nothing_lost();

    // The journals have entries from before, during and after the upgrade.
    cluster.kill_all();
    cluster.spawn_all();
    wait_all_durable(cluster);
    assert_eq!(of(cluster, 1)["instance"], instance);
    let (last_load, last_trace) = start_load(cluster, release, "last.trace", load_flags);
    last_load.assert_nothing_lost();
    assert_verified(&[old_trace, new_trace, last_trace, RETAINED.into()]);
}

#[ignore = "long"]
#[test]
fn a_production_cluster_is_upgraded_one_server_at_a_time_under_load() {
    with_latest(|release| {
        let mut cluster = start(release, &PRODUCTION);
        wait_archives(&cluster);
        let cursor = CursorId::new(Some(NodeId::new(5_000)), "replica").unwrap();
        let mut registry = registry_at(&cluster, None);
        let added = wait_for("the cursor", || registry.add_cursor(cursor, CursorOptions::default()).ok());

        upgrade_under_load(&mut cluster, release, &["--data-bytes", "500"]);
        for id in cluster.ids() {
            // After a stall of the host, the server refuses until it is a member again.
            assert_eq!(wait_for("its cursors", || registry_at(&cluster, Some(id)).cursors().ok()), [added]);
            assert_eq!(metric(&cluster, id, "archive_damaged"), 0);
        }
    });
}

#[ignore = "long"]
#[test]
fn a_cluster_with_all_switches_off_is_upgraded_one_server_at_a_time_under_load() {
    with_latest(|release| {
        let mut cluster = start(release, &SWITCHES_OFF);
        upgrade_under_load(&mut cluster, release, &[]);
        // Data needs one of the switches.
        send(&mut connect(&cluster, "billing"), 1, 1, 500).unwrap();
    });
}

#[ignore = "long"]
#[test]
fn a_cluster_that_was_stopped_as_a_whole_restarts_on_this_build() {
    with_latest(|release| {
        for journal in [JOURNAL, "journal.on=false"] {
            let mut cluster = Cluster::start_by(release, 3, &[&SMALL[..], &[journal]].concat());
            let lens = [0, 1, 500, 1_024];
            let mut client = connect(&cluster, "billing");
            for (number, len) in (1..).zip(lens) {
                send(&mut client, number, 2, len).unwrap();
            }
            cluster.terminate_all(Span::secs(60)).unwrap();

            cluster.spawn_all();
            cluster.wait_ready();
            wait_until("all to be members", || is_safe(&cluster));
            for id in cluster.ids() {
                assert_holds(&cluster, id, &lens);
            }
            assert_eq!(send(&mut client, 5, 2, 0).unwrap().order.get(), 5);
        }
    });
}
