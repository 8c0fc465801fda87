//! Snapshots and readers on a network with loss and delay. Time is not judged, except by the timeouts of the waits.
use ordain::Span;

use crate::support::load::Load;
use crate::support::network::on_wan;
use crate::support::status::{fresh, metric, wait_status};
use crate::support::{Cluster, STEADY, wait_until};
use crate::wan::{CLIENTS, Wan};

const RECORDS: u64 = 50_000;

/// Three servers with [`RECORDS`] records or more. A participant takes part in half of them.
fn filled(wan: &Wan) -> Cluster {
    let cluster = Cluster::start_on(wan, 3, &["ledger.profile=laptop", STEADY]);
    let flags = "--rate 25000 --duration 600s --warmup 0s --history 0 --participants 2..2 --participant-space 4 \
                 --set load.test_ids=false";
    let load = Load::start(&cluster, &flags.split(' ').collect::<Vec<_>>());
    wait_until("the records", || metric(&cluster, 1, "ordered") >= RECORDS);
    load.finish();
    cluster
}

#[ignore = "long"]
#[test]
fn a_server_rejoins_under_load_over_a_long_link_that_loses_a_tenth() {
    on_wan(|wan| {
        let mut cluster = filled(wan);
        cluster.kill(3);
        wan.set(&[3], &[1, 2], Span::millis(10), 0.1).unwrap();
        let load = Load::start(&cluster, &["--rate", "1000", "--duration", "600s", "--server", "1"]);
        cluster.spawn(3, &[]);
        let pid = cluster.pid(3);
        wait_status(&cluster, 3, |server| server["pid"] == pid && server["state"] == "member");
        assert!(metric(&cluster, 3, "snapshot_retransmits") > 0);
        load.finish();
        wait_until("the same order", || fresh(&cluster, 3)["n_ordered"] == fresh(&cluster, 1)["n_ordered"]);
        assert!(fresh(&cluster, 3)["n_ordered"].as_u64().unwrap() >= RECORDS);
    });
}

#[ignore = "long"]
#[test]
fn readers_get_the_same_records_over_a_long_link_that_loses_a_tenth() {
    on_wan(|wan| {
        let cluster = filled(wan);
        let read = |what: &str| cluster.run(&format!("query {what} --server 1")).printed();
        let ways = ["stream --limit 50000", "stream --follow --limit 50000", "participant 1 --limit 10000"];
        let expected = ways.map(read);
        assert_eq!(expected.each_ref().map(|text| text.lines().count()), [50_000, 50_000, 10_000]);
        wan.set(&[CLIENTS], &[1], Span::millis(10), 0.1).unwrap();
        for (what, expected) in ways.into_iter().zip(expected) {
            assert!(read(what) == expected, "{what}");
        }
    });
}
