//! Transactions that a cursor still needs, and that only the archives have. A backup has them, or it fails.
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use ordain::{Bookmark, NodeId, SubscriptionError};

use super::site::{DATA_LEN, SHARD, Site, TIMEOUT};
use crate::support::data::{data_of, send};
use crate::support::outage::JOURNAL;
use crate::support::status::wait_status;
use crate::support::tx_id;

/// Memory retains 1,000 records, and fewer in a backlog.
const SMALL_MEMORY: [&str; 3] = [JOURNAL, "ledger.retain_entries=1000", "archive.size=8MiB"];
/// Every release must restore it. Never record it again: add another beside it.
/// Participant 7 has acknowledged none of its 200 transactions, whose payloads are their numbers in 100 digits.
/// 1,000 transactions of another participant follow, so the ledger retains none of the 200.
const RECORDED: &[u8] = include_bytes!("../../cases/backup-v3");

/// A site whose participant has no quota, so that its backlog moves to the archives.
fn start(servers: u8, settings: &[&str]) -> Site {
    let site = Site::start(servers, &[settings, &SMALL_MEMORY].concat());
    site.repeat("ordain participant remove 1");
    site.repeat("ordain participant add 1");
    site
}

/// Checks that a sequence begins with exactly these transactions. `None` is the whole order.
#[track_caller]
fn assert_reads(site: &Site, sequence: Option<NodeId>, transactions: impl IntoIterator<Item = u64>, len: usize) {
    let expected: Vec<u64> = transactions.into_iter().collect();
    let mut feed = site.connector().subscribe(sequence, Bookmark::START).unwrap();
    let mut rest = &expected[..];
    while !rest.is_empty() {
        let batch = feed.next_batch(rest.len(), TIMEOUT).unwrap();
        assert!(!batch.is_empty(), "{} transactions are missing", rest.len());
        for (found, number) in batch.iter().zip(rest) {
            assert_eq!((found.tx, found.data), (tx_id(*number), &data_of(*number, len)[..]), "{number}");
        }
        rest = &rest[batch.len()..];
    }
}

/// Sends these transactions, and stops the only server, which closes its archive file. Returns the new files.
fn send_into_own_files(site: &mut Site, participant: NodeId, transactions: RangeInclusive<u64>) -> Vec<PathBuf> {
    let first = *transactions.start();
    let last = *transactions.end();
    let mut client = site.client();
    for number in transactions {
        client.send(tx_id(number), &[participant], &data_of(number, DATA_LEN)).unwrap();
    }
    drop(client);
    wait_status(&site.cluster, 1, |status| status["archive"]["synced"].as_u64() >= Some(last));
    site.stop_all();
    let mut files = Vec::new();
    for entry in fs::read_dir(site.path("state-1/archive")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_str().unwrap()[..19].parse::<u64>().unwrap() >= first {
            files.push(entry.path());
        }
    }
    assert!(!files.is_empty());
    files
}

#[test]
fn a_backup_alone_brings_every_cursor_its_unread_transactions_also_through_pipes() {
    const LEN: usize = 20_000;
    let mut site = start(3, &["write.data_max=64000", "ledger.backlog=12MiB", "archive.size=64MiB"]);
    site.repeat("ordain participant add 2 --cursor replica");
    site.repeat("ordain participant add all --cursor audit");
    let mut client = site.client();
    for number in 1..=300 {
        send(&mut client, number, 2, LEN).unwrap();
    }
    drop(client);
    // The server whose snapshot is taken has no archive from now on, so the transactions must come from its peers.
    assert!(site.cluster.terminate(1).success());
    site.cluster.spawn(1, &["archive.size=0"]);
    wait_status(&site.cluster, 1, |status| status["state"] == "member");
    site.expect("ordain backup - --server 1 --timeout 60s > all.backup", 0, "of them from the archive");
    site.expect("ordain journal check all.backup", 0, "intact");
    site.expect("cat all.backup | ordain journal check -", 0, "intact");
    site.expect("cat all.backup | TMPDIR=nowhere ordain journal check -", 2, "Set TMPDIR");
    site.expect("head -c -16 all.backup | ordain journal check -", 1, "damaged or incomplete");
    let exported = "ordain journal export all.backup --json | grep -o '^{\"order\":[0-9]*' | cut -d: -f2 > exported";
    site.expect(&format!("{exported}; seq 300 | cmp - exported"), 0, "");

    site.lose(&[1, 2, 3]);
    site.expect("cat all.backup | ordain restore - --yes $ID --out - > successor", 0, "after number 300");
    site.expect("for n in 1 2 3; do cat successor | ordain install-successor - --id $n || exit; done", 0, "ready");
    site.start_all();
    for sequence in [Some(SHARD), Some(NodeId::new(2)), None] {
        assert_reads(&site, sequence, 1..=300, LEN);
    }
    site.repeat("ordain status --check");
    site.expect("ordain backup next.backup --timeout 60s && ordain journal check next.backup", 0, "intact");
}

#[test]
fn neither_a_backup_nor_a_restore_leaves_a_gap_unless_it_is_told_to() {
    let mut site = start(1, &[]);
    let oldest = send_into_own_files(&mut site, SHARD, 1..=100);
    site.start_all();
    send_into_own_files(&mut site, SHARD, 101..=2_000);
    site.expect("cp -r state-1/archive copy; cp -r state-1/journal journal-alone", 0, "");
    for file in oldest {
        fs::remove_file(file).unwrap();
    }
    site.start_all();
    site.expect("ordain backup gap.backup --timeout 60s", 1, "numbers 1 to 100 of participant 1");
    assert!(!site.path("gap.backup").exists());
    site.expect("ordain backup - --timeout 60s > cut.backup", 1, "do not use it");
    site.expect("ordain journal check cut.backup", 1, "damaged or incomplete");
    site.expect("ordain backup gap.backup --timeout 60s --allow-gaps", 0, "warning: the backup is missing");
    site.expect("ordain journal check gap.backup", 1, "INCOMPLETE");
    site.expect("ordain journal check gap.backup --json", 1, "\"whole\":false");

    site.lose(&[1]);
    for source in ["gap.backup", "journal-alone"] {
        site.expect(&format!("ordain restore {source} --yes $ID"), 1, "add --allow-gaps");
        assert!(!site.path("state-1").exists());
    }
    let parent = site.instance.clone();
    site.expect("ordain restore gap.backup --yes $ID --allow-gaps", 0, "numbers 1 to 100 of participant 1");
    site.start_all();
    let read = site.connector().subscribe(Some(SHARD), Bookmark::START).unwrap().next_batch(1, TIMEOUT);
    assert!(matches!(read, Err(SubscriptionError::Gone { .. })), "{read:?}");

    site.lose(&[1]);
    site.expect(&format!("ordain restore gap.backup copy --yes {parent}"), 0, "after number 2000");
    site.start_all();
    assert_reads(&site, Some(SHARD), 1..=2_000, DATA_LEN);
}

#[test]
fn a_gap_that_no_cursor_needs_does_not_stop_a_backup() {
    let mut site = start(1, &[]);
    send_into_own_files(&mut site, SHARD, 1..=100);
    site.start_all();
    let of_another = send_into_own_files(&mut site, NodeId::new(2), 101..=200);
    site.start_all();
    send_into_own_files(&mut site, SHARD, 201..=2_000);
    for file in of_another {
        fs::remove_file(file).unwrap();
    }
    site.start_all();
    site.expect("mkdir copies; ordain backup copies --keep 1 --timeout 60s", 0, "of them from the archive");
    site.lose(&[1]);
    site.expect("ordain restore copies --yes $ID", 0, "after number 2000");
    site.start_all();
    assert_reads(&site, Some(SHARD), (1..=100).chain(201..=2_000), DATA_LEN);
}

#[test]
fn the_recorded_backup_of_version_3_is_restored_with_its_archive_files() {
    let mut site = start(1, &[]);
    site.lose(&[1]);
    fs::write(site.path("recorded"), RECORDED).unwrap();
    let (header, state) = ordain_recovery::backup::file::read(&site.path("recorded")).unwrap();
    assert!(state.ledger().retained_from().get() > 1 && state.ledger().sequences_in_archives().count() == 1);
    site.expect("ordain journal check recorded", 0, "intact");
    site.expect(&format!("ordain restore recorded --yes {}", header.instance), 0, "after number 1200");
    site.start_all();
    let mut feed = site.connector().subscribe(Some(NodeId::new(7)), Bookmark::START).unwrap();
    for number in 1..=200 {
        let batch = feed.next_batch(1, TIMEOUT).unwrap();
        assert_eq!(batch.iter().next().unwrap().data, format!("{number:0100}").as_bytes());
    }
}
