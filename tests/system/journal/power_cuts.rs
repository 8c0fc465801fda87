//! All servers crash at once under load, again and again. Nothing that was answered is lost.
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use ordain_disk::DirectFile;

use crate::support::disk::{Disk, Disks, Loss, with_disks};
use crate::support::network::run;
use crate::support::outage::{
    CUTS, Clients, journal_dir, journal_files, prepare_durable, seeded, start_durable, wait_all_durable,
};
use crate::support::status::wait_status;
use crate::support::{Cluster, ordain, printed, wait_until};

fn survives_crashes(n: u8) {
    let mut cluster = start_durable(n, &[]);
    let mut rng = seeded();
    let allocated = journal_files(&cluster, 1).last().unwrap().0;
    let mut clients = Clients::start(&cluster);
    for cut in 0..CUTS {
        if cut == CUTS / 2 {
            // A file is renamed once a checkpoint has released it. From here on, all files have old blocks in them.
            let is_reused = |id| journal_files(&cluster, id)[0].0 > allocated;
            wait_until("every file to be reused", || cluster.ids().all(is_reused));
        }
        clients.wait_ordered(rng.u64(..200));
        clients.survive(|| {
            cluster.kill_all();
            cluster.spawn_all();
            for id in cluster.ids() {
                cluster.wait_log(id, ": recovered instance");
            }
            // The power fails again while the servers agree on how to go on.
            if cut % 3 == 2 {
                cluster.kill_all();
                cluster.spawn_all();
            }
        });
    }
    wait_all_durable(&cluster);
    clients.assert_one_order();
}

#[test]
fn three_servers_are_killed_at_once_ten_times() {
    survives_crashes(3);
}

#[ignore = "long"]
#[test]
fn a_cluster_of_one_is_killed_ten_times() {
    survives_crashes(1);
}

#[ignore = "long"]
#[test]
fn a_bare_majority_waits_for_one_more_until_its_patience_ends() {
    let mut cluster = start_durable(3, &[]);
    let mut clients = Clients::start(&cluster);
    clients.survive(|| {
        cluster.kill_all();
        for id in 1..=2 {
            cluster.spawn(id, &["journal.patience=never"]);
        }
        for id in 1..=2 {
            cluster.wait_log(id, "waiting for server 3 as a precaution");
        }
        assert!((1..=2).all(|id| !cluster.log(id).contains("ready: instance")));
        for id in 1..=2 {
            cluster.kill(id);
        }
        for id in 1..=2 {
            cluster.spawn(id, &["journal.patience=200ms"]);
        }
    });
    let has_warned = |id| cluster.log(id).contains("ordering is resuming with a bare majority");
    wait_until("a warning", || (1..=2).any(has_warned));
    wait_status(&cluster, 1, |server| server["state"] == "member" && server["safe_to_stop"] == false);
    cluster.spawn(3, &[]);
    wait_all_durable(&cluster);
    clients.assert_one_order();
}

/// Cuts the power of three servers, and has `cut` do that to their disks.
/// `then` gets the clients if every journal was recovered, every retry got its first answer, and the load has missed
/// none of its own.
fn cut_power(
    disks: &Disks,
    mut cut: impl FnMut(&Disk),
    server: impl Fn() -> Command,
    then: impl FnOnce(Result<Clients, String>),
) {
    let mut cluster = prepare_durable(3, &[]);
    let disks = [1, 2, 3].map(|id| disks.mount_with_cache(&cluster.file(format!("state-{id}"))));
    let start = |cluster: &mut Cluster| cluster.ids().for_each(|id| cluster.spawn_by(server(), id, &[]));
    start(&mut cluster);
    wait_all_durable(&cluster);
    // Without this, servers that never sync would find no journal at all, and would at least refuse to order.
    disks.iter().for_each(Disk::write_back);
    let mut clients = Clients::start(&cluster);
    for _ in 0..CUTS {
        let (tx, before) = clients.order_new();
        cluster.kill_all();
        for disk in &disks {
            cut(disk);
        }
        start(&mut cluster);
        // A checkpoint that was not synced may have released the files before it. Then no retry would be answered.
        let is_empty = |id| cluster.log(id).contains("no saved state yet");
        let has_recovered = |id| cluster.log(id).contains(": recovered instance");
        wait_until("the journals to be read", || cluster.ids().all(|id| has_recovered(id) || is_empty(id)));
        if let Some(id) = cluster.ids().find(|id| is_empty(*id)) {
            return then(Err(format!("server {id} has lost its whole journal")));
        }
        let after = clients.retry(&tx);
        if before != after {
            return then(Err(format!("the first answer was {before}, and its retry got {after}")));
        }
        // Any flush of the disk may have saved that one answer. If later ones are lost, the load tells the servers.
        let is_rolled_back = || cluster.ids().any(|id| cluster.log(id).contains("the cluster was rolled back"));
        let wanted = clients.ordered() + 200;
        wait_until("the load to go on, or an alarm", || is_rolled_back() || clients.ordered() >= wanted);
        if is_rolled_back() {
            return then(Err("the load has an answer that the servers lack".to_owned()));
        }
    }
    then(Ok(clients));
}

/// SIGKILL leaves the page cache intact, so only this test can notice a vote that was sent before its sync.
#[ignore = "long"]
#[test]
fn nothing_answered_is_lost_when_the_disks_lose_what_was_not_synced() {
    with_disks(|disks| {
        let mut rng = seeded();
        let cut = |disk: &Disk| disk.cut_power(if rng.bool() { Loss::All } else { Loss::Scattered(&mut rng) });
        cut_power(disks, cut, ordain, |clients| clients.unwrap().assert_one_order());
    });
}

/// The control for the test above: it fails if the sync of a journal's blocks does nothing.
#[ignore = "long"]
#[test]
fn without_the_sync_the_same_power_cut_loses_answers() {
    with_disks(|disks| {
        let dir = tempfile::tempdir().unwrap();
        let [source, library] = ["no_sync.c", "no_sync.so"].map(|name| dir.path().join(name));
        fs::write(&source, "int fdatasync(int file) { return 0; }\n").unwrap();
        run("cc", &["-shared", "-fPIC", "-o", library.to_str().unwrap(), source.to_str().unwrap()]).unwrap();
        let without_sync = || {
            let mut server = ordain();
            server.env("LD_PRELOAD", &library);
            server
        };
        let cut = |disk: &Disk| disk.cut_power(Loss::All);
        cut_power(disks, cut, without_sync, |clients| println!("{}", clients.err().expect("an answer is lost")));
    });
}

/// The control for the disks. Such a write changes no metadata, so only the disk's own cache can lose it.
#[ignore = "long"]
#[test]
fn a_direct_write_over_synced_bytes_is_lost_or_torn_unless_it_is_synced() {
    const LEN: usize = 256 << 10;
    with_disks(|disks| {
        let dir = tempfile::tempdir().unwrap();
        let disk = disks.mount_with_cache(dir.path());
        let path = dir.path().join("file");
        let write = |byte: u8| {
            let mut file = DirectFile::new(File::options().write(true).open(&path).unwrap());
            file.append(&vec![byte; LEN]).and_then(|()| file.flush()).unwrap();
            file
        };
        let count = |byte: u8| fs::read(&path).unwrap().into_iter().filter(|found| *found == byte).count();
        fs::write(&path, vec![1; LEN]).unwrap();
        disk.write_back();

        write(2).sync().unwrap();
        disk.cut_power(Loss::All);
        assert_eq!(count(2), LEN);
        drop(write(3));
        disk.cut_power(Loss::All);
        assert_eq!(count(2), LEN);
        drop(write(4));
        disk.cut_power(Loss::Scattered(&mut seeded()));
        assert!(count(2) > 0 && count(4) > 0 && count(2) + count(4) == LEN);
    });
}

#[ignore = "long"]
#[test]
fn files_that_were_copied_in_survive_a_power_cut_once_the_server_uses_them() {
    with_disks(|disks| {
        let mut cluster = start_durable(1, &["archive.size=2MiB", "archive.dir=state-1/archive"]);
        let clients = Clients::start(&cluster);
        let state_dir = journal_dir(&cluster, 1).parent().unwrap().to_owned();
        let closed_files = |state_dir: &Path| {
            let paths = fs::read_dir(state_dir.join("archive")).unwrap().map(|file| file.unwrap().path());
            Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|kind| kind == "archive")))
        };
        wait_until("the archive to close a file", || !closed_files(&state_dir).is_empty());
        clients.assert_one_order();
        cluster.kill_all();

        let original = state_dir.with_extension("original");
        fs::rename(&state_dir, &original).unwrap();
        let disk = disks.mount_with_cache(&state_dir);
        let [from, to] = [original.join("."), state_dir.clone()].map(|dir| dir.to_str().unwrap().to_owned());
        run("cp", &["-a", &from, &to]).unwrap();
        cluster.spawn_all();
        wait_all_durable(&cluster);
        wait_status(&cluster, 1, |server| server["archive"]["state"] == "working");
        cluster.kill_all();
        disk.cut_power(Loss::All);
        printed(ordain().args(["journal", "check"]).arg(state_dir.join("journal")));
        let kept = closed_files(&state_dir);
        assert!(!kept.is_empty());
        for file in kept {
            printed(ordain().args(["journal", "check"]).arg(file));
        }
    });
}
