//! `ordain backup --follow`: a standby's process, its mistakes and faults, and the restore of its directory.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ordain::{Bookmark, CursorId};
use ordain_keys::keyring::Keyring;
use ordain_server::launch::Process;
use ordain_types::LONG_DATA_MAX;
use ordain_wire::command::BacklogState;

use super::site::{DATA_LEN, Site, TIMEOUT};
use crate::support::data::{data_of, registry_at, send};
use crate::support::disk::{Loss, with_disks};
use crate::support::outage::{JOURNAL, seeded};
use crate::support::service_manager::Manager;
use crate::support::{Cluster, NO_ARCHIVE, ordain, signal, wait_for, wait_until};

/// Space for the standby's backlog beside the participant's.
const BACKLOG: &str = "ledger.backlog=8MiB";
const FOLLOW: &str = "ordain backup standby --follow site-b --timeout 60s";

pub(super) struct Follower {
    process: Process,
    log: PathBuf,
}

impl Follower {
    /// Follows into the directory `standby`.
    fn start(cluster: &Cluster, flags: &str) -> Self {
        Self::start_by(ordain(), cluster, &format!("standby {flags}"))
    }

    fn start_by(mut program: Command, cluster: &Cluster, words: &str) -> Self {
        let log = cluster.file("follower.log");
        program.args(["backup", "--follow", "site-b", "--config", "ordain.toml"]).args(words.split_whitespace());
        Self { process: Process::start(program.current_dir(cluster.dir()), &log).unwrap(), log }
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    fn wait_log(&mut self, words: &str) {
        wait_until(words, || {
            let ended = self.process.ended();
            let said = self.said();
            assert!(ended.is_none() || said.contains(words), "the follower has ended: {said}");
            said.contains(words)
        });
    }

    #[track_caller]
    pub(super) fn wait_acked(&mut self, cluster: &Cluster, number: u64) {
        wait_until("the standby to catch up", || {
            assert!(self.process.ended().is_none(), "the follower has ended: {}", self.said());
            cursor(cluster).is_some_and(|cursor| cursor.acked.get() >= number)
        });
    }

    #[track_caller]
    fn expect_exit(mut self, code: i32, words: &str) {
        let status = wait_for("the follower to end", || self.process.ended());
        let said = self.said();
        assert!(status.code() == Some(code) && said.contains(words), "{status}: {said}");
    }

    #[track_caller]
    pub(super) fn stop(self) {
        signal("-TERM", [self.process.pid()]);
        self.expect_exit(0, "");
    }
}

fn cursor(cluster: &Cluster) -> Option<BacklogState> {
    let own = CursorId::new(None, "site-b").unwrap();
    registry_at(cluster, None).cursors().unwrap().into_iter().find(|state| state.cursor == own)
}

pub(super) fn ready(cluster: &Cluster, flags: &str) -> Follower {
    let mut follower = Follower::start(cluster, &format!("--timeout 60s {flags}"));
    follower.wait_log("the standby is ready");
    follower
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Restores a directory as a drill, under another key. Returns the cut.
#[track_caller]
fn drill(site: &Site, dir: &str) -> u64 {
    site.expect("rm -rf drill; test -e drill.key || ordain keygen drill.key", 0, "");
    let restore =
        format!("ordain restore {dir} --drill --yes $ID --out drill --set key=drill.key --set state_dir=drill-{{id}}");
    let said = site.expect(&restore, 0, "this is a drill");
    let (_, cut) = said.split_once("cut      number ").unwrap();
    cut.split(',').next().unwrap().parse().unwrap()
}

#[test]
fn a_failover_keeps_what_was_acknowledged_and_a_returning_first_site_is_reported_and_retired() {
    let mut site = Site::start(3, &[JOURNAL, BACKLOG, "write.data_max=64000", "ledger.retain_data=2MiB"]);
    site.send(1..=5);
    let mut follower = ready(&site.cluster, "--quota 1MiB");
    site.send(6..=30);
    send(&mut site.client(), 31, 1, LONG_DATA_MAX).unwrap();
    site.send(32..=33);
    follower.wait_acked(&site.cluster, 33);
    assert_eq!(cursor(&site.cluster).map(|cursor| (cursor.quota, cursor.drop_after)), Some((1 << 20, None)));

    site.cluster.kill_all();
    site.expect("for n in 1 2 3; do mv state-$n old-$n; done", 0, "");
    let restore = "ordain restore standby --yes $ID --out successor";
    site.expect(restore, 1, "in use by `ordain backup --follow");
    // Its process is killed.
    drop(follower);
    let said = site.expect(restore, 0, "standby is marked as ended");
    assert!(said.contains("after number 33"), "{said}");
    site.expect("ordain install-successor successor", 0, "server 3 is ready");
    site.start_all();
    let mut watcher = Follower::start(&site.cluster, "--quota 1MiB");
    watcher.wait_log("only watches");

    assert_eq!(site.send(34..=34), [34]);
    assert_eq!(cursor(&site.cluster), None);
    let mut feed = site.connector().subscribe(None, Bookmark::START).unwrap();
    while feed.position().seq.get() < 34 {
        for tx in feed.next_batch(100, TIMEOUT).unwrap().iter() {
            let len = if tx.order.get() == 31 { LONG_DATA_MAX } else { DATA_LEN };
            assert_eq!(tx.data, data_of(tx.order.get(), len));
        }
    }
    site.expect("ordain backup later --timeout 60s && rm successor", 0, "");
    site.stop_all();
    assert!(watcher.process.ended().is_none(), "the successor is no cause for alarm: {}", watcher.said());

    // One server of the first site is enough, though it has no majority.
    site.expect("rm -r state-*; for n in 1 2 3; do mv old-$n state-$n; done", 0, "");
    site.cluster.spawn(2, &[]);
    watcher.expect_exit(1, "TWO CLUSTERS");
    site.cluster.kill(2);
    let said = site.expect("ordain install-successor - --retire < later", 0, "");
    assert_eq!(said.matches("is retired").count(), 3, "{said}");
    site.expect("! timeout 60 ordain serve --id 2", 0, "this server was retired");
}

#[test]
fn a_failover_under_a_new_key_ends_the_following_and_names_the_cursors_that_may_stop_the_successor() {
    let mut site = Site::start(1, &[JOURNAL, BACKLOG]);
    site.expect("ordain participant add 1 --quota 16KiB", 0, "");
    site.expect("ordain participant add all --cursor site-c --quota 1MiB", 0, "");
    let mut follower = ready(&site.cluster, "");
    let mut client = site.client();
    for tx in 1..=13 {
        send(&mut client, tx, 1, 1_000).unwrap();
    }
    site.expect("ordain participant ack 1 13", 0, "");
    follower.wait_acked(&site.cluster, 13);
    follower.stop();

    let elsewhere = "--set key=new.key --set state_dir=new-{id}";
    site.expect("ordain keygen new.key", 0, "");
    let said = site.expect(&format!("ordain restore standby --yes $ID --out first {elsewhere}"), 0, "marked as ended");
    assert!(said.contains("`ordain participant remove all --cursor site-c`"), "{said}");
    assert!(said.contains("participant 1 already uses") && said.contains("`ordain participant remove 1`"), "{said}");

    site.expect(&format!("{FOLLOW} --set key=new.key"), 2, "cannot see the first site");
    let old = Keyring::read(&site.path("cluster.key")).unwrap();
    let switched = old.add_key(ordain_keys::generate().unwrap()).unwrap().switch().unwrap();
    fs::write(site.path("new.key"), switched.expose()).unwrap();
    Follower::start(&site.cluster, "--set key=new.key").expect_exit(1, "TWO CLUSTERS");

    // The old host returns only after a second restore.
    site.stop_all();
    let (before, _) = said.split_once(&format!(" continues {}", site.instance)).unwrap();
    let first = before.rsplit(' ').next().unwrap();
    site.expect(&format!("ordain restore first --yes {first} --out second {elsewhere}"), 0, "");
    site.expect("ordain install-successor second --retire", 0, "is retired");
}

#[test]
fn a_restart_lifts_the_quota_and_replaces_damaged_files() {
    let site = Site::start(1, &[JOURNAL, BACKLOG, "archive.size=16MiB"]);
    let mut follower = ready(&site.cluster, "--quota 1MiB");
    site.send(1..=20);
    follower.wait_acked(&site.cluster, 20);
    follower.stop();
    assert!(!cursor(&site.cluster).unwrap().is_archived);
    let is_archive = |path: &Path| path.extension().is_some_and(|extension| extension == "archive");
    let (path, mut bytes) = contents(&site.path("standby")).into_iter().find(|(path, _)| is_archive(path)).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();

    let mut follower = ready(&site.cluster, "");
    let said = follower.said();
    let (before_ready, _) = said.split_once("the standby is ready").unwrap();
    assert!(before_ready.contains("DAMAGE") && before_ready.contains("wrote a backup"), "{said}");
    assert!(cursor(&site.cluster).unwrap().is_archived);
    site.send(21..=21);
    follower.wait_acked(&site.cluster, 21);
    follower.stop();
    assert!(!path.exists());
    assert_eq!(drill(&site, "standby"), 21);
}

#[test]
fn mistakes_get_an_error_and_change_nothing() {
    let mut site = Site::start(1, &[JOURNAL, BACKLOG]);
    let (mut manager, program) = Manager::new();
    let mut follower = Follower::start_by(program, &site.cluster, "standby --timeout 60s");
    for state in ["READY=1", "WATCHDOG=1", "STATUS=the standby is ready"] {
        manager.wait(state);
    }
    site.send(1..=5);
    follower.wait_acked(&site.cluster, 5);
    assert!(cursor(&site.cluster).unwrap().drop_after.is_some());
    site.expect(FOLLOW, 69, "in use by another follower");
    site.expect("ordain backup second --follow site-b --timeout 60s", 1, "did not add");
    assert!(contents(&site.path("second")).is_empty());
    follower.stop();
    manager.wait("STOPPING=1");

    let before = contents(&site.path("standby"));
    assert_eq!(drill(&site, "standby"), 5);
    site.expect("ordain restore standby --drill --yes $ID", 2, "--drill needs a different cluster key");
    site.expect(&format!("{FOLLOW} --quota 64KiB"), 2, "136 KiB or more");
    site.expect("ordain backup standby --follow site-c", 2, "use --follow site-b");
    site.expect(&format!("{FOLLOW} --size 100KiB"), 2, "1 MiB or more");
    let wrong_key = "--follow site-b --timeout 200ms --set key=drill.key";
    site.expect(&format!("ordain backup standby {wrong_key}"), 69, "written with a different cluster key");
    site.expect(&format!("ordain backup second {wrong_key}"), 69, "the key does not match");
    site.expect("ordain backup second --follow site-c --timeout 60s --quota 1GiB", 2, "ledger.backlog");
    site.expect("mkdir plain && ordain backup plain --timeout 60s", 0, "");
    site.expect("ordain backup plain --follow site-d", 2, "a directory of its own");
    site.expect("ordain restore plain --drill", 2, "none of the sources is a standby's directory");

    site.lose(&[1]);
    site.start_all();
    site.expect(FOLLOW, 1, "another cluster's directory");
    assert!(contents(&site.path("standby")) == before);
}

#[test]
fn a_follower_stays_within_its_size_or_says_that_it_is_too_small() {
    let site = Site::start(1, &["ledger.retain_entries=1000"]);
    site.expect("ordain participant remove 1", 0, "");
    let mut follower = ready(&site.cluster, "--size 4MiB");
    let mut client = site.client();
    for tx in 1..=4_000 {
        send(&mut client, tx, 1, 1_000).unwrap();
    }
    follower.wait_acked(&site.cluster, 4_000);
    follower.wait_log("have grown large");
    follower.stop();
    let bytes: usize = contents(&site.path("standby")).values().map(Vec::len).sum();
    assert!(bytes <= 4 << 20, "{bytes} bytes");
    assert_eq!(drill(&site, "standby"), 4_000);

    site.expect("ordain backup small --follow site-c --size 1MiB --timeout 60s", 69, "--size 1 MiB is too small");
    assert_eq!(contents(&site.path("small")).len(), 1, "only the marker is left");
}

#[test]
fn a_dead_follower_is_dropped_and_comes_back_with_a_new_backup() {
    let site = Site::start(1, &[NO_ARCHIVE, "ledger.backlog=2MiB", "ledger.retain_entries=1000"]);
    site.expect("ordain participant remove 1", 0, "");
    ready(&site.cluster, "--quota 256KiB").stop();
    let follower = ready(&site.cluster, "");
    assert!(follower.said().contains("an earlier --quota still limits"), "{}", follower.said());
    follower.stop();
    let mut client = site.client();
    for tx in 1..=1_200 {
        send(&mut client, tx, 1, 1_000).unwrap();
    }
    assert_eq!(cursor(&site.cluster), None);
    let check = || site.cluster.run("status --check");
    wait_for("the check to fail", || Some(check()).filter(|check| check.out.contains("site-b fell so far behind")))
        .expect(1, "its cursor was dropped");
    let mut follower = ready(&site.cluster, "");
    follower.wait_log("had a gap after the last backup");
    follower.wait_acked(&site.cluster, 1_200);
    wait_until("the check to pass", || check().is_success());
    follower.stop();
    assert_eq!(drill(&site, "standby"), 1_200);
}

#[test]
fn a_directory_is_restored_after_a_power_cut_and_with_a_full_disk() {
    with_disks(|disks| {
        let site = Site::start(1, &[BACKLOG]);
        let disk = disks.mount_with_cache(&site.path("disk"));
        let start = || Follower::start_by(ordain(), &site.cluster, "disk/standby --timeout 60s");
        let mut follower = start();
        follower.wait_log("the standby is ready");
        site.send(1..=50);
        follower.wait_acked(&site.cluster, 25);
        drop(follower);
        disk.cut_power(Loss::Scattered(&mut seeded()));
        let acked = cursor(&site.cluster).unwrap().acked.get();
        assert!(drill(&site, "disk/standby") >= acked);

        let mut follower = start();
        follower.wait_acked(&site.cluster, 50);
        disk.fill();
        site.send(51..=51);
        follower.expect_exit(69, "the disk is full");
        assert_eq!(drill(&site, "disk/standby"), 50);
        let before = contents(&site.path("disk/standby"));
        start().expect_exit(69, "the disk is full");
        assert!(contents(&site.path("disk/standby")) == before);
        disk.fill();
        let restore = "ordain restore disk/standby --yes $ID --out successor --set key=drill.key --set state_dir=new";
        site.expect(restore, 0, "is marked as ended");
        disk.make_room();
        site.expect("grep ended disk/standby/standby && sed -i /ended/d disk/standby/standby", 0, "");
        start().wait_acked(&site.cluster, 51);
    });
}

#[test]
fn a_planned_move_needs_a_running_follower_and_loses_nothing() {
    const MOVE: &str = "ordain stop --all --config ordain.toml --standby standby";
    let mut site = Site::start(3, &[JOURNAL, BACKLOG]);
    site.send(1..=5);
    let mut follower = ready(&site.cluster, "--quota 1MiB");
    follower.wait_acked(&site.cluster, 5);
    follower.stop();
    site.expect(MOVE, 69, "follower is not running");
    site.send(6..=10);

    let mut follower = Follower::start(&site.cluster, "--quota 1MiB --timeout 60s");
    follower.wait_acked(&site.cluster, 10);
    site.expect(MOVE, 0, "the standby has everything, up to order number 10");
    drop(follower);
    site.cluster.kill_all();
    site.expect("for n in 1 2 3; do test -e state-$n/moved && mv state-$n old-$n || exit 1; done", 0, "");
    site.expect("ordain restore standby --lossless --yes $ID --out successor", 0, "after number 10; nothing is lost");
}
