//! A release goes on from the journals that this build has continued. `stored/` has the way forward for all files.
use std::process::Command;

use ordain::{NodeId, ParticipantSeq};

use crate::support::data::{assert_holds, connect, registry_at, send};
use crate::support::outage::{JOURNAL, SMALL};
use crate::support::releases::{FOURTH, THIRD, each_since, only};
use crate::support::status::{is_safe, wait_archives, wait_status};
use crate::support::{Cluster, ordain, wait_until};

/// All servers end at once, and the other build goes on from their files: this one, and then the release again.
#[ignore = "long"]
#[test]
fn journals_and_saved_states_open_with_their_data_and_backlogs_in_both_directions_with_each_release() {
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
                cluster.wait_ready();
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
                    cluster.assert_all_end();
                }
            }
        };
        // Only the third release puts the larger offer in force alone.
        only(THIRD, |old| open_both_ways(old, 256 << 10));
        each_since(FOURTH, |old| open_both_ways(old, 64 << 10));
    }
}
