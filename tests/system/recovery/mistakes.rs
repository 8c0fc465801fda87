//! What an operator or a client may get wrong. Nothing is lost or disclosed by it.
use std::fs;

use ordain::{QueryError, Reader};
use ordain_client::query::backup::{Incomplete, Pace};

use super::site::{Site, TIMEOUT};
use crate::support::outage::JOURNAL;

#[test]
fn a_backup_needs_the_cluster_key_and_replaces_no_file() {
    let site = Site::start(1, &[]);
    site.send(1..=50);
    let reader = Reader::open_with(&site.connector(), None, TIMEOUT).unwrap().with_instance(site.client().instance());
    let refused = reader.backup(Pace::Gentle, |_| panic!("a client got rows"));
    assert!(matches!(refused, Err(Incomplete::Query(QueryError::Refused(..)))), "{refused:?}");

    site.expect("ordain backup file --timeout 60s && stat -c %a file", 0, "with 50 transactions, from server 1\n600");
    site.expect("ordain backup file", 2, "exists");
    site.expect("ordain backup missing/file --timeout 60s", 2, "no such file or directory");
    let exported = site.expect("ordain journal export file --json 2> /dev/null", 0, "\"participant\":1,");
    assert!(exported.starts_with(&site.expect("ordain query stream --json --timeout 60s", 0, "\"order\":50,")));
    site.expect("head -c 3000 file > short && ordain restore short --yes $ID", 1, "damaged or incomplete");
    site.expect("ordain restore ordain.toml --yes $ID", 2, "not a backup");
}

#[ignore = "long"]
#[test]
fn a_restore_refuses_what_could_give_a_number_twice() {
    let mut site = Site::start(3, &[JOURNAL]);
    let parent = site.instance.clone();
    site.send(1..=5);
    site.expect("ordain backup early --timeout 60s", 0, "");
    site.expect("ordain restore early --yes $ID --out next", 1, "a server is still running");
    site.cluster.configure("moved.toml", 1);
    site.expect(
        "ordain restore early --yes $ID --out next --config moved.toml --set server.1.host=127.0.0.2",
        1,
        "a server is still running",
    );
    site.send(6..=10);
    site.expect("ordain stop --all", 0, "");
    site.expect("ordain restore early state-1 state-1 --lossless --yes $ID", 1, "up-to-date journals from 2");
    site.expect("ordain restore state-1 --yes $ID --id 1", 2, "the same restored state");
    site.expect("ordain restore state-2 early --yes 00000000000000aa", 2, "the newest source is state-2");
    site.expect(
        "ordain restore state-* --lossless --yes $ID --out next && ordain restore next",
        0,
        "server 3 is ready",
    );
    site.start_all();
    site.repeat("ordain status --check");
    assert_eq!(site.send(11..=11), [11]);
    site.expect(
        &format!("ordain participant ack 1 1 --instance {parent}"),
        1,
        "The restore kept the transactions up to order number 10",
    );

    site.lose(&[3]);
    site.expect("ordain restore next --id 3", 0, "will fetch its state from the other servers");
    site.cluster.spawn(3, &[]);
    site.repeat("ordain status --check");
    site.expect("ordain stop --all", 0, "");
    site.expect("ordain restore next --id 1", 0, "left as it is");
    site.expect("ordain restore early state-1 --yes $ID", 1, "omit early");
    site.expect(&format!("ordain restore state-1 --yes {parent}"), 2, "that restore is done");
    site.expect(&format!("ordain restore early --yes {parent}"), 2, &format!("add --yes {}", site.instance));
    site.expect("cp moved.toml ordain.toml && ordain restore next", 2, "is for a cluster of 3 servers");
    site.expect("ordain restore state-* --lossless --yes $ID", 0, "server 3 is retired");
    site.expect("ordain journal export state-2 state-3", 1, "nothing to read");
    site.expect("test \"$(grep ^instance state-1/instance)\" = \"$(grep ^instance state-3/instance)\"", 0, "");
    site.start_all();
    assert_eq!(site.send(12..=12), [12]);
}

#[test]
fn a_lossless_successor_is_refused_once_the_parent_has_gone_on() {
    let mut site = Site::start(1, &[JOURNAL]);
    site.expect("ordain backup early --timeout 60s", 0, "");
    site.stop_all();
    site.expect(
        "cp -a state-1 copy && ordain restore state-1 --lossless --yes $ID --out next",
        0,
        "is lost\nnext, copy the output file to each server's host. Within an hour",
    );
    site.start_all();
    site.send(1..=1);
    site.cluster.kill_all();
    site.expect("ordain restore next --id 1", 1, "The original cluster has run since");
    site.start_all();
    assert_eq!(site.send(2..=2), [2]);
    site.stop_all();
    site.expect("ordain restore copy --lossless --yes $ID", 1, "an old copy");
    site.expect("rm state-1/lineage && ordain restore copy --lossless --yes $ID", 1, "original cluster has run since");
    site.expect("ordain restore early", 2, "state-1/journal continues past the restore point");
    site.expect("ordain restore early --yes 00000000000000aa", 2, "--yes names 00000000000000aa, but");
    site.expect("ordain restore early --yes 00000000000000aa", 2, &format!("add --yes {}", site.instance));
}

#[test]
fn a_damaged_journal_is_exported_up_to_the_damage() {
    let mut site = Site::start(1, &[JOURNAL]);
    site.send(1..=20);
    site.stop_all();
    let data = crate::support::data::data_of(15, super::site::DATA_LEN);
    let file = site.path("state-1/journal/segments/000000000001.journal");
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.windows(data.len()).position(|window| window == data).unwrap();
    bytes[at] ^= 1;
    for damaged in [&bytes[..], &bytes[..at]] {
        fs::write(&file, damaged).unwrap();
        let said = site.expect("ordain journal export state-1 --json", 1, "the rest of the journal cannot be read");
        assert_eq!(said.matches("\"order\":").count(), 14, "{said}");
        site.expect("ordain restore state-1 --lossless --yes $ID", 1, "--lossless needs");
    }
    site.expect("ordain restore state-1 --yes $ID", 0, "after number 14");
}
