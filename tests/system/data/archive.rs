//! The archive: readers, retries and restores that reach beyond memory.
use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use ordain::{Ask, Bookmark, Client, Connector, NodeId, Place, SendError, Span, Subscription, Timestamp};

use super::backlog::expect;
use crate::support::data::{connect, data_of, registry_at, servers};
use crate::support::disk::with_disks;
use crate::support::outage::{JOURNAL, wait_all_durable};
use crate::support::status::{metric, wait_all_safe, wait_status};
use crate::support::{Cluster, NO_ARCHIVE, Run, STEADY, UNLIMITED, ordain, replace, tx_id, wait_until};

const TIMEOUT: Span = Span::secs(60);
const AWAY: NodeId = NodeId::new(7);
const LEN: usize = 256;
/// Memory retains 1,000 records, and fewer in a backlog.
const RETAINED: u64 = 1_000;
const SMALL: [&str; 5] =
    [STEADY, UNLIMITED, "ledger.retain_entries=1000", "ledger.retain_data=2MiB", "ledger.backlog=4MiB"];

fn dir(cluster: &Cluster, id: u8) -> PathBuf {
    cluster.file(format!("archive-{id}"))
}

/// Sends these transactions to the participant, 32 at a time, and returns their results by number.
fn try_send(client: &mut Client, numbers: RangeInclusive<u64>) -> Vec<Result<Place, SendError>> {
    try_send_sized(client, numbers, LEN)
}

fn try_send_sized(client: &mut Client, numbers: RangeInclusive<u64>, len: usize) -> Vec<Result<Place, SendError>> {
    let mut results = Vec::new();
    for some in numbers.collect::<Vec<_>>().chunks(32) {
        for number in some {
            let ask = Ask { tx: tx_id(*number), participants: &[AWAY], depth: 0, user: *number };
            while let Err(error) = client.try_send(&ask, &data_of(*number, len)) {
                assert!(matches!(error, SendError::Submit(_)), "{error}");
                client.poll(Span::millis(1)).unwrap();
            }
        }
        let mut sent = Vec::new();
        while sent.len() < some.len() {
            client.poll(Span::millis(100)).unwrap();
            sent.extend(std::iter::from_fn(|| client.next_sent()));
        }
        sent.sort_by_key(|it| it.user);
        results.extend(sent.into_iter().map(|it| it.result));
    }
    results
}

fn send(client: &mut Client, numbers: RangeInclusive<u64>) -> Vec<Place> {
    try_send(client, numbers).into_iter().map(Result::unwrap).collect()
}

/// Checks that a subscription brings exactly these transactions, each with its own data.
fn assert_brings(feed: &mut Subscription, places: &[Place]) {
    let mut places: Vec<_> = places.iter().collect();
    places.sort_by_key(|place| place.order);
    let mut rest = &places[..];
    while !rest.is_empty() {
        let batch = feed.next_batch(rest.len(), TIMEOUT).unwrap();
        assert!(!batch.is_empty(), "{} are missing", rest.len());
        for (tx, place) in batch.iter().zip(rest) {
            let number = u64::try_from(u128::from_le_bytes(tx.tx.bytes())).unwrap();
            assert_eq!((tx.order, tx.tx, tx.data), (place.order, place.tx, &data_of(number, LEN)[..]));
        }
        rest = &rest[batch.len()..];
    }
}

fn subscribe(cluster: &Cluster) -> Subscription {
    Connector::from(servers(cluster, "local")).subscribe(Some(AWAY), Bookmark::START).unwrap()
}

fn wait_archived(cluster: &Cluster, id: u8, last: u64) {
    wait_status(cluster, id, |it| {
        let it = &it["archive"];
        it["oldest"] == 1 && it["missing"] == 0 && it["synced"].as_u64() >= Some(last)
    });
}

/// Runs a command beside the configuration. Returns all that it has printed, which must contain `words`.
#[track_caller]
fn run(cluster: &Cluster, line: &str, status: i32, words: &str) -> String {
    Run::of(&mut cluster.command(line)).expect(status, words)
}

/// Restarts a server, whatever that does to the archives.
fn restart_unchecked(cluster: &mut Cluster, id: u8, settings: &[&str]) {
    cluster.restart_by(ordain(), id, settings);
    wait_status(cluster, id, |it| it["state"] == "member" && it["metrics"]["order"]["all_caught_up"] == 1);
}

fn wait_check(cluster: &Cluster, status: i32, words: &str) {
    wait_until(words, || {
        let check = cluster.run("status --check");
        check.status == Some(status) && check.out.contains(words)
    });
}

#[test]
fn a_disk_that_others_fill_for_a_moment_leaves_no_hole() {
    with_disks(|disks| {
        let cluster = Cluster::prepare(1, &SMALL);
        let disk = disks.mount(&dir(&cluster, 1));
        let mut cluster = cluster.started();
        let mut client = connect(&cluster, "local");
        let mut places = send(&mut client, 1..=1);
        wait_archived(&cluster, 1, 1);
        disk.fill();
        for _ in 0..3 {
            let last = places.len() as u64 + RETAINED / 2;
            places.extend(send(&mut client, places.len() as u64 + 1..=last));
            wait_archived(&cluster, 1, last);
        }
        disk.make_room();
        assert_brings(&mut subscribe(&cluster), &places);

        assert!(cluster.terminate(1).success());
        for file in fs::read_dir(dir(&cluster, 1)).unwrap() {
            let found = file.unwrap().metadata().unwrap();
            assert!(found.blocks() * 512 < found.len() + (16 << 10), "a closed file keeps unused room: {found:?}");
        }
    });
}

#[test]
fn a_start_on_a_disk_that_is_full_for_a_moment_costs_neither_old_nor_new_transactions() {
    with_disks(|disks| {
        let cluster = Cluster::prepare(1, &SMALL);
        let disk = disks.mount(&dir(&cluster, 1));
        let mut cluster = cluster.started();
        let mut places = send(&mut connect(&cluster, "local"), 1..=RETAINED);
        assert!(cluster.terminate(1).success());
        disk.fill();
        cluster.spawn(1, &[]);
        cluster.wait_log(1, "ready: instance");
        // More would have to wait for the archive.
        let mut client = connect(&cluster, "local");
        places.extend(send(&mut client, RETAINED + 1..=RETAINED + RETAINED / 8));
        disk.make_room();
        wait_archived(&cluster, 1, places.len() as u64);
        places.extend(send(&mut client, places.len() as u64 + 1..=2 * RETAINED + 100));
        wait_archived(&cluster, 1, places.len() as u64);
        assert_brings(&mut subscribe(&cluster), &places);
    });
}

#[test]
fn senders_wait_for_an_archive_that_starts_slowly_and_leave_no_hole() {
    with_disks(|disks| {
        let mut cluster = Cluster::prepare(1, &SMALL);
        let mut disk = disks.mount(&dir(&cluster, 1));
        disk.freeze();
        // Its thread hangs as it creates this directory.
        cluster.spawn(1, &[&format!("archive.dir={}", dir(&cluster, 1).join("new").display())]);
        cluster.wait_log(1, "ready: instance");
        let mut client = connect(&cluster, "local");
        let mut places = Vec::new();
        // One at a time, so that none is refused.
        for number in 1..=RETAINED / 4 * 3 {
            places.extend(send(&mut client, number..=number));
        }
        wait_check(&cluster, 1, "no archive is keeping up, so senders get `overloaded`");
        cluster.wait_log(1, "no archive is keeping up");
        disk.thaw();
        places.extend(send(&mut client, places.len() as u64 + 1..=2 * RETAINED));
        wait_archived(&cluster, 1, 2 * RETAINED);
        assert_brings(&mut subscribe(&cluster), &places);
    });
}

#[test]
fn a_hole_is_told_with_its_numbers_also_after_a_restart_until_its_files_are_back() {
    let mut cluster = Cluster::start_with(1, &[&SMALL[..], &["archive.size=2MiB"]].concat());
    send(&mut connect(&cluster, "local"), 1..=2 * RETAINED);
    wait_archived(&cluster, 1, 2 * RETAINED);
    let mut files: Vec<_> = fs::read_dir(dir(&cluster, 1)).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|it| it == "archive"));
    files.sort();
    let first_in = |file: &PathBuf| file.file_name().unwrap().to_str().unwrap()[..19].parse::<u64>().unwrap();
    let words =
        format!("all archives are missing order numbers {} to {}.", first_in(&files[1]), first_in(&files[2]) - 1);
    let moved = cluster.file("moved");
    fs::rename(&files[1], &moved).unwrap();
    wait_check(&cluster, 0, &words);
    cluster.wait_log(1, &words);

    assert!(cluster.terminate(1).success());
    cluster.spawn_all();
    wait_status(&cluster, 1, |it| it["archive"]["hole"]["first"] == first_in(&files[1]));
    cluster.wait_log(1, &words);
    fs::rename(&moved, &files[1]).unwrap();
    cluster.wait_log(1, "the archives no longer have a gap");
    wait_status(&cluster, 1, |it| it["archive"]["hole"].is_null());
}

#[test]
fn the_check_passes_only_while_a_majority_has_what_a_cursor_needs() {
    let mut cluster = Cluster::start_with(3, &SMALL);
    expect(&cluster, "add 7", 0, "in memory and in the archives");
    let mut client = connect(&cluster, "local");
    let token = client.retry_token().unwrap();
    let places = send(&mut client, 1..=5 * RETAINED);
    for id in cluster.ids() {
        wait_check(&cluster, 0, "any one server may be stopped");
        cluster.kill(id);
        fs::remove_dir_all(dir(&cluster, id)).unwrap();
        cluster.spawn(id, &[]);
    }
    wait_archived(&cluster, 3, 5 * RETAINED);

    restart_unchecked(&mut cluster, 1, &[NO_ARCHIVE]);
    wait_check(&cluster, 0, "any one server may be stopped");
    restart_unchecked(&mut cluster, 2, &[NO_ARCHIVE]);
    wait_check(
        &cluster,
        1,
        "only the archive of server 3 is known to have all the transactions that registered readers still need",
    );
    // Each new client picks a server, and those without an archive send it on.
    for (number, place) in (1..=8).zip(&places) {
        let retried = connect(&cluster, "local").send_with(token, tx_id(number), &[AWAY], &data_of(number, LEN));
        assert_eq!(retried.unwrap().order, place.order);
    }
    assert_brings(&mut subscribe(&cluster), &places);
    run(&cluster, "stop --all --config ordain.toml", 0, "keep archive.dir on server 3");
}

#[ignore = "long"]
#[test]
fn a_participant_is_away_for_100_times_memory_while_servers_are_killed_and_an_archive_is_wiped() {
    let mut cluster = Cluster::start_with(3, &SMALL);
    expect(&cluster, "add 7", 0, "in memory and in the archives");
    let mut client = connect(&cluster, "local");
    let mut places = Vec::new();
    for (round, id) in (0..5).zip([1, 2, 3, 1, 2]) {
        let first = 20 * RETAINED * round + 1;
        let half = 10 * RETAINED;
        cluster.kill(id);
        places.extend(send(&mut client, first..=first + half - 1));
        if round == 2 {
            fs::remove_dir_all(dir(&cluster, id)).unwrap();
        }
        cluster.spawn(id, &[]);
        places.extend(send(&mut client, first + half..=first + 2 * half - 1));
        wait_all_safe(&cluster);
        wait_archived(&cluster, id, first + 2 * half - 1);
    }
    assert_eq!(cluster.ids().map(|id| metric(&cluster, id, "backlogged")).sum::<u64>(), 0);
    // Only the archive that was wiped is left whole.
    cluster.kill(1);
    // A running server would create new files while they are deleted one by one.
    let wiped = dir(&cluster, 2).with_extension("wiped");
    fs::rename(dir(&cluster, 2), &wiped).unwrap();
    fs::remove_dir_all(wiped).unwrap();
    let mut feed = subscribe(&cluster);
    assert_brings(&mut feed, &places);
    feed.acknowledge(feed.bookmark()).unwrap();
    assert!(feed.wait_acked(TIMEOUT).unwrap() && feed.next_batch(1, Span::millis(100)).unwrap().is_empty());
    wait_status(&cluster, 3, |it| it["archive"]["needed_bytes"] == 0);
}

#[test]
fn all_hosts_are_lost_and_an_old_backup_with_a_copied_archive_restores_to_a_chosen_number() {
    let mut cluster = Cluster::start_with(3, &[&SMALL[..], &[JOURNAL, "archive.size=32MiB"]].concat());
    wait_all_durable(&cluster);
    expect(&cluster, "add 7", 0, "is registered");
    let mut client = connect(&cluster, "local");
    let token = client.retry_token().unwrap();
    let mut places = send(&mut client, 1..=100);
    run(&cluster, "backup old.backup --config ordain.toml --timeout 60s", 0, "");
    places.extend(send(&mut client, 101..=8_000));
    wait_archived(&cluster, 1, 8_000);
    let copy = cluster.file("copy");
    fs::create_dir(&copy).unwrap();
    let files = fs::read_dir(dir(&cluster, 1)).unwrap().map(|file| file.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|it| it == "archive")) {
        fs::copy(&file, copy.join(file.file_name().unwrap())).unwrap();
    }
    cluster.kill_all();
    for id in cluster.ids() {
        fs::remove_dir_all(dir(&cluster, id)).unwrap();
        fs::remove_dir_all(cluster.file(format!("state-{id}"))).unwrap();
    }

    run(&cluster, "journal check copy", 0, "result    intact");
    assert!(run(&cluster, "journal export copy --json", 0, "").lines().count() > 5_000);
    let restore = format!("restore old.backup copy --config ordain.toml --yes {}", places[0].instance);
    run(&cluster, &format!("{restore} --to 9000"), 1, "give a newer copy");
    run(&cluster, &format!("{restore} --to 99"), 1, "give an older backup");
    run(&cluster, &format!("{restore} --to 5000"), 0, "5000");
    cluster.spawn_all();
    places.retain(|place| place.order.get() <= 5_000);
    places.extend(send(&mut connect(&cluster, "local"), 9_001..=9_001));
    assert_eq!(places[5_000].order.get(), 5_001);
    assert_brings(&mut subscribe(&cluster), &places);

    // Memory has forgotten the ids that follow the parent's token, so only the archives know what has survived.
    let retry = |number| connect(&cluster, "local").send_with(token, tx_id(number), &[AWAY], &data_of(number, LEN));
    assert_eq!(retry(10).unwrap().order, places[9].order);
    let lost = retry(7_000);
    assert!(matches!(lost, Err(SendError::BeyondCut { .. })), "{lost:?}");
    send(&mut connect(&cluster, "local"), 6_000..=9_000);
    let sent_anew = retry(6_000);
    assert!(matches!(sent_anew, Err(SendError::Order(ordain::OrderError::WindowExceeded))), "{sent_anew:?}");
}

#[test]
fn a_restore_keeps_what_only_a_backlog_in_the_backup_has() {
    for has_file in [false, true] {
        let mut cluster = Cluster::start_with(1, &[&SMALL[..], &[JOURNAL, "archive.size=32MiB"]].concat());
        expect(&cluster, "add 7", 0, "is registered");
        let mut client = connect(&cluster, "local");
        let mut places = Vec::new();
        for first in [1, 101, 201] {
            places.extend(send(&mut client, first..=first + 49));
            client.send(tx_id(first + 50), &[NodeId::new(8)], b"").unwrap();
        }
        run(&cluster, "backup old.backup --config ordain.toml --timeout 60s", 0, "up to order number 153");
        // A stop closes the open file, so these files end where the backup does.
        assert!(cluster.terminate(1).success());
        let early: Vec<_> = fs::read_dir(dir(&cluster, 1)).unwrap().map(|file| file.unwrap().path()).collect();
        cluster.spawn_all();
        places.extend(send(&mut connect(&cluster, "local"), 1_001..=4_000));
        wait_archived(&cluster, 1, 3_153);
        assert!(cluster.terminate(1).success());
        for file in early {
            fs::remove_file(file).unwrap();
        }
        fs::rename(dir(&cluster, 1), cluster.file("copy")).unwrap();
        fs::remove_dir_all(cluster.file("state-1")).unwrap();
        run(&cluster, "journal check copy", 0, "numbers 154 to 3153");

        let out = if has_file { " --out successor" } else { "" };
        let restore = format!("restore old.backup copy --config ordain.toml --yes {}{out}", places[0].instance);
        let mut said = run(&cluster, &restore, 0, "after number 3153");
        if has_file {
            said += &run(&cluster, "install-successor successor --config ordain.toml --id 1", 0, "");
        }
        assert!(!said.contains("the available archives lack"), "{said}");
        cluster.spawn_all();
        assert_brings(&mut subscribe(&cluster), &places);
        wait_check(&cluster, 0, "");
    }
}

#[test]
fn a_late_retry_gets_its_place_or_a_new_one_and_a_reader_starts_at_a_time() {
    let cluster = Cluster::start_with(3, &SMALL);
    let mut client = connect(&cluster, "local");
    let token = client.retry_token().unwrap();
    let places = send(&mut client, 1..=5 * RETAINED);
    let retry =
        |number, len| connect(&cluster, "local").send_with(token, tx_id(number), &[AWAY], &data_of(number, len));
    assert_eq!(retry(10, LEN).unwrap().order, places[9].order);
    assert!(matches!(retry(10, 1), Err(SendError::Order(ordain::OrderError::TxDiffers))));
    assert_eq!([(); 2].map(|()| retry(9_999, LEN).unwrap().order.get()), [5 * RETAINED + 1; 2]);

    let connector = Connector::from(servers(&cluster, "local"));
    let before = |time| connector.reader(TIMEOUT).unwrap().bookmark_before(Some(AWAY), time).unwrap();
    assert_eq!([0, u64::MAX].map(|time| before(Timestamp::new(time)).position().seq.get()), [0, 5 * RETAINED + 1]);
    assert_brings(
        &mut connector.subscribe(Some(AWAY), before(places[63].ts.max(places[64].ts))).unwrap(),
        &places[64..65],
    );
}

#[test]
fn a_full_archive_warns_at_half_and_refuses_only_its_participant_until_that_catches_up() {
    let cluster = Cluster::start_with(1, &[&SMALL[..], &["archive.size=2MiB"]].concat());
    expect(&cluster, "add 7", 0, "is registered");
    let mut client = connect(&cluster, "local");
    let mut places = send(&mut client, 1..=4_000);
    wait_until("the warning", || cluster.log(1).contains("more than half full"));
    for first in (4_001..10_000).step_by(32) {
        let (placed, refused): (Vec<_>, Vec<_>) =
            try_send(&mut client, first..=first + 31).into_iter().partition(Result::is_ok);
        places.extend(placed.into_iter().flatten());
        assert!(refused.iter().all(|it| matches!(it, Err(SendError::Backlogged(AWAY)))), "{refused:?}");
        if !refused.is_empty() {
            break;
        }
    }
    let status = wait_status(&cluster, 1, |it| it["archive"]["state"] == "full");
    assert!(places.len() < 9_000 && status["archive"]["bytes"].as_u64() <= Some(2 << 20), "{status}");
    client.send(tx_id(20_000), &[NodeId::new(8)], b"").unwrap();
    let mut feed = subscribe(&cluster);
    assert_brings(&mut feed, &places);
    feed.acknowledge(feed.bookmark()).unwrap();
    assert!(feed.wait_acked(TIMEOUT).unwrap());
    wait_status(&cluster, 1, |it| it["archive"]["state"] == "working");
    send(&mut client, 30_001..=33_000);
}

#[ignore = "long"]
#[test]
fn archives_that_come_later_take_what_only_a_backlog_has_and_are_missed_when_they_are_turned_off() {
    let mut cluster = Cluster::start_with(3, &[&SMALL[..], &[NO_ARCHIVE]].concat());
    expect(&cluster, "add 7 --quota none", 1, "set archive.size");
    expect(&cluster, "add 7", 0, "are in use");
    let mut client = connect(&cluster, "local");
    let mut places = Vec::new();
    for number in 1..=2 * RETAINED {
        match number % 5 {
            0 => places.extend(send(&mut client, number..=number)),
            _ => {
                client.send(tx_id(number), &[NodeId::new(8)], b"").unwrap();
            }
        }
    }
    for id in cluster.ids() {
        replace(&mut cluster, id, ordain(), &["archive.size=64MiB"]);
    }
    wait_status(&cluster, 1, |it| it["archive"]["in_force"] == true);
    // Each of its transactions becomes a file, which can take longer than a full backlog lets senders wait.
    let mut registry = registry_at(&cluster, None);
    wait_until("the archives to take the backlog", || {
        registry.list().unwrap().iter().all(|backlog| backlog.bytes < backlog.quota / 8 * 3)
    });
    places.extend(send(&mut client, 2 * RETAINED + 1..=6 * RETAINED));

    replace(&mut cluster, 1, ordain(), &[]);
    restart_unchecked(&mut cluster, 2, &[]);
    restart_unchecked(&mut cluster, 3, &[]);
    wait_status(&cluster, 1, |it| it["archive"]["lacks_needed"] == true);
    let mut feed = subscribe(&cluster);
    assert!(feed.next_batch(1, Span::secs(2)).unwrap().is_empty());
    restart_unchecked(&mut cluster, 2, &["archive.size=64MiB"]);
    assert_brings(&mut feed, &places);
}

#[test]
fn a_new_archive_gets_what_was_retained_before_a_lower_limit_drops_it() {
    let mut cluster = Cluster::start_with(1, &[STEADY, UNLIMITED, NO_ARCHIVE]);
    let places = send(&mut connect(&cluster, "local"), 1..=10_000);
    assert!(cluster.terminate(1).success());
    cluster.spawn(1, &["archive.size=64MiB", "ledger.retain_data=2MiB"]);
    cluster.wait_log(1, "ready: instance");
    wait_status(&cluster, 1, |server| server["data"]["limit_bytes"] == 2 << 20);
    assert_brings(&mut subscribe(&cluster), &places);
}

#[test]
fn a_directory_keeps_the_last_backups_and_archive_files_and_restores_from_the_right_ones() {
    let mut cluster = Cluster::start_with(1, &[&SMALL[..], &[JOURNAL, "archive.size=32MiB"]].concat());
    let mut client = connect(&cluster, "local");
    let copies = cluster.file("copies");
    let named = |end: &str| {
        let all = fs::read_dir(&copies).unwrap().map(|it| it.unwrap().path());
        all.filter(|it| it.extension().is_some_and(|it| it == end)).collect::<Vec<_>>()
    };
    let backup = "backup copies --keep 2 --config ordain.toml --timeout 60s";
    run(&cluster, backup, 2, "is not a directory");
    fs::create_dir(&copies).unwrap();
    fs::write(copies.join("ordain-2001-01-01T000000Z.backup"), "").unwrap();
    fs::write(copies.join("mine.backup"), "").unwrap();
    let mut places = send(&mut client, 1..=100);
    run(&cluster, "backup copies/ordain-2002-01-01T000000Z.backup --config ordain.toml --timeout 60s", 0, "");
    places.extend(send(&mut client, 101..=3_000));
    run(&cluster, backup, 0, "ordain-2001-01-01T000000Z.backup: deleted");
    assert_eq!(named("backup").len(), 3, "two, and one of another name");
    for last in [3_000, 8_000] {
        places.extend(send(&mut client, places.len() as u64 + 1..=last));
        wait_archived(&cluster, 1, last);
        run(&cluster, "journal copy archive-1 copies", 0, "0 deleted");
        assert!(named("open").len() <= 1, "{:?}", named("open"));
    }
    let newest = named("archive").into_iter().max().unwrap();
    fs::File::options().write(true).open(newest).unwrap().set_len(100).unwrap();
    run(&cluster, "restore copies --config ordain.toml", 1, "or they are damaged");
    run(&cluster, "journal copy archive-1 copies", 0, "0 deleted");
    run(&cluster, "journal check copies", 0, "numbers 1 to 8000");
    for _ in 0..2 {
        run(&cluster, "journal copy copies newest --size 2MiB", 0, "0 deleted");
    }
    assert!(!run(&cluster, "journal check newest", 0, " to 8000").contains("numbers 1 to"));
    run(&cluster, "journal copy archive-1 copies/short --size 1MiB", 0, "the copy is missing order numbers 3001 to");
    let short = copies.join("short");
    let oldest = named("archive").into_iter().min().unwrap();
    let name = oldest.file_name().unwrap().to_str().unwrap();
    fs::write(short.join(format!("{name}.gz")), "").unwrap();
    run(&cluster, "journal check copies/short", 0, ".gz); decompress");
    std::os::unix::fs::symlink("nowhere", short.join(name)).unwrap();
    run(&cluster, "journal check copies/short", 2, &format!("{name}: No such file"));
    fs::remove_dir_all(short).unwrap();
    run(&cluster, "journal copy copies copies --size 2MiB", 2, "this is the source");
    run(&cluster, "journal copy state-1 saved", 1, "");
    cluster.kill_all();
    run(&cluster, "journal copy state-1 saved", 0, "copied the state");
    run(&cluster, "journal copy state-1 saved", 2, "exists");
    run(&cluster, "restore saved --lossless --config ordain.toml", 2, "8000");

    fs::remove_dir_all(dir(&cluster, 1)).unwrap();
    fs::remove_dir_all(cluster.file("state-1")).unwrap();
    run(&cluster, "restore copies --config ordain.toml", 2, "8000");
    let nested = copies.with_file_name("nested");
    let old = "ordain-2002-01-01T000000Z.backup";
    fs::create_dir(&nested).unwrap();
    fs::copy(copies.join(old), nested.join(old)).unwrap();
    run(&cluster, "journal copy copies nested/archive", 0, "0 deleted");
    run(&cluster, "restore nested --config ordain.toml", 2, "8000");
    let restore = format!("restore copies --config ordain.toml --yes {}", places[0].instance);
    run(&cluster, &format!("{restore} --to 1000 --out early"), 0, "after number 1000");
    run(&cluster, &format!("{restore} --to 1000 --out early"), 2, "nothing left to write");
    run(&cluster, &format!("{restore} --out early"), 2, "OUT OF DATE");
    run(&cluster, "restore copies early --config ordain.toml", 2, "as a backup, add --yes");
    run(&cluster, &format!("{restore} --to 2000"), 0, "after number 2000");
    cluster.spawn_all();
    places.retain(|place| place.order.get() <= 2_000);
    assert_brings(&mut subscribe(&cluster), &places);
}

#[test]
fn a_late_retry_gets_its_place_also_if_another_transaction_used_its_id_before() {
    let cluster = Cluster::start_with(3, &SMALL);
    let mut client = connect(&cluster, "local");
    let token = client.retry_token().unwrap();
    send(&mut client, 1..=5 * RETAINED);
    let second_use = connect(&cluster, "local").send(tx_id(10), &[AWAY], &data_of(10, 1)).unwrap();
    send(&mut client, 5 * RETAINED + 2..=10 * RETAINED);
    let retry = |len| connect(&cluster, "local").send_with(token, tx_id(10), &[AWAY], &data_of(10, len));
    assert_eq!(retry(1).unwrap().order, second_use.order);
    assert!(matches!(retry(2), Err(SendError::Order(ordain::OrderError::TxDiffers))));
}

#[test]
fn a_repeat_without_a_token_gets_its_place_while_memory_has_only_its_id() {
    // The data of 10,000 transactions does not fit, but their ids do.
    let cluster =
        Cluster::start_with(3, &[STEADY, UNLIMITED, "ledger.retain_entries=20000", "ledger.retain_data=2MiB"]);
    let places = send(&mut connect(&cluster, "local"), 1..=10_000);
    let orders = |places: &[Place]| places.iter().map(|place| place.order).collect::<Vec<_>>();

    let repeated = send(&mut connect(&cluster, "local"), 1..=40);
    assert_eq!(orders(&repeated), orders(&places[..40]));
    let other_data = connect(&cluster, "local").send(tx_id(10), &[AWAY], &data_of(10, 1));
    assert!(matches!(other_data, Err(SendError::Order(ordain::OrderError::TxDiffers))), "{other_data:?}");
    let next = send(&mut connect(&cluster, "local"), 10_001..=10_001);
    assert_eq!(next[0].order.get(), 10_001);
}

/// A reader asks for many pages at once. If each of them began a read of its own, those reads would overlap.
#[test]
fn a_query_over_the_archive_makes_the_server_read_it_once() {
    for (count, len) in [(40_000, LEN), (10_000, 1_000), (5_000, 2_000), (300, 64_000)] {
        let settings = ["archive.size=64MiB", "ledger.profile=laptop", "write.data_max=64000"];
        let cluster = Cluster::start_with(1, &[&SMALL[..], &settings].concat());
        assert!(try_send_sized(&mut connect(&cluster, "local"), 1..=count, len).iter().all(Result::is_ok));
        wait_archived(&cluster, 1, count);
        let bytes_read = || -> u64 {
            let counters = fs::read_to_string(format!("/proc/{}/io", cluster.pid(1))).unwrap();
            counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
        };
        let before = bytes_read();
        let printed = run(&cluster, "query stream --from 1 --config ordain.toml --timeout 60s", 0, "");
        assert_eq!(printed.lines().count() as u64, count);
        let read = bytes_read() - before;
        let stored = count * (len as u64 + 100);
        assert!((stored / 2..2 * stored).contains(&read), "{read} bytes were read for about {stored}");
    }
}

#[test]
fn a_query_without_a_first_number_begins_in_the_longest_archive() {
    let mut cluster = Cluster::start_with(3, &[&SMALL[..], &["archive.size=1MiB"]].concat());
    restart_unchecked(&mut cluster, 3, &[&SMALL[..], &["archive.size=2MiB"]].concat());
    send(&mut connect(&cluster, "local"), 1..=15_000);
    for id in 1..=3 {
        wait_status(&cluster, id, |it| it["archive"]["oldest"].as_u64() > Some(1) && it["archive"]["synced"] == 15_000);
    }
    for query in ["stream", "participant 7"] {
        let line = format!("query {query} --limit 1 --json --config ordain.toml --timeout 60s");
        let printed = run(&cluster, &line, 0, "are past retention");
        let record = printed.lines().find(|line| line.starts_with('{')).unwrap();
        let first = serde_json::from_str::<serde_json::Value>(record).unwrap()["order"].as_u64();
        wait_status(&cluster, 1, |it| it["archive"]["oldest"].as_u64() > first);
    }
}
