//! A disk that is full, failed or frozen costs its server the vote, but costs neither the service nor the order.
use std::fs;
use std::io::Write as _;

use serde_json::json;

use crate::support::disk::{Disk, Disks, with_disks};
use crate::support::network::run;
use crate::support::outage::{
    CUTS, Clients, journal_dir, journal_files, prepare_durable, start_durable, wait_all_durable,
};
use crate::support::probes::{get, metrics_port, wait_check};
use crate::support::service_manager::Manager;
use crate::support::status::{metric, wait_status};
use crate::support::{Cluster, free_ports, wait_for};

/// Two servers do not wait long for a third whose disk does not work.
const IMPATIENT: &str = "journal.patience=100ms";

/// Runs a test under load, with the journal of server 3 on a disk of its own.
fn on_own_disk(disks: &Disks, test: impl FnOnce(&mut Cluster, &mut Disk, &mut Clients)) {
    let mut cluster = prepare_durable(3, &[IMPATIENT]);
    let mut disk = disks.mount(&journal_dir(&cluster, 3));
    cluster.spawn_all();
    wait_all_durable(&cluster);
    let mut clients = Clients::start(&cluster);
    test(&mut cluster, &mut disk, &mut clients);
    assert_third_votes(&mut cluster, &mut clients);
    clients.assert_one_order();
}

/// Checks that server 3 has no vote and all know it, that it still answers, and that it has logged `why` once.
#[track_caller]
fn assert_third_only_serves(cluster: &Cluster, clients: &mut Clients, state: &str, why: &str) {
    cluster.wait_log(3, why);
    wait_status(cluster, 3, |server| server["journal"]["state"] == state);
    for id in cluster.ids() {
        wait_status(cluster, id, |server| {
            server["journal"]["no_vote"] == json!([3]) && server["safe_to_stop"] == false
        });
    }
    clients.wait_ordered(500);
    clients.assert_answers(cluster, 3);
    assert_eq!(cluster.log(3).matches(why).count(), 1);
}

/// Lets the load go on until server 3 logs `text`, which it must do before it has written all files of its journal.
///
/// The time for that depends on the disk: slow syncs take more transactions each, and so pad fewer blocks.
#[track_caller]
fn order_until_third_logs(cluster: &Cluster, clients: &Clients, text: &str) {
    const ID_BYTES: u64 = 16;
    const STEP: u64 = 500;
    let files = journal_files(cluster, 3);
    // The server may have renamed a file meanwhile, to use it again.
    let longest = files.iter().filter_map(|(_, file)| file.metadata().ok()).map(|file| file.len()).max().unwrap();
    let journal_bytes = longest * files.len() as u64;
    let mut ordered = 0;
    while !cluster.log(3).contains(text) {
        assert!(ordered * ID_BYTES <= journal_bytes, "{ordered} transactions were ordered without `{text}`");
        clients.wait_ordered(STEP);
        ordered += STEP;
    }
}

/// Without server 1, nothing is ordered unless server 3 votes.
#[track_caller]
fn assert_third_votes(cluster: &mut Cluster, clients: &mut Clients) {
    wait_all_durable(cluster);
    cluster.kill(1);
    clients.assert_answers(cluster, 2);
}

fn crash_all(cluster: &mut Cluster, clients: &mut Clients) {
    clients.survive(|| {
        cluster.kill_all();
        cluster.spawn_all();
    });
}

/// The journal's space was allocated at the first start.
#[ignore = "long"]
#[test]
fn a_journal_goes_on_when_others_fill_its_disk() {
    with_disks(|disks| {
        on_own_disk(disks, |cluster, disk, clients| {
            disk.fill();
            for _ in 0..CUTS {
                crash_all(cluster, clients);
            }
        });
    });
}

/// A file system that copies on write, or a thin volume, can run out of space that it has promised.
#[ignore = "long"]
#[test]
fn a_server_that_cannot_write_to_a_full_disk_serves_without_a_vote() {
    with_disks(|disks| {
        on_own_disk(disks, |cluster, disk, clients| {
            clients.survive(|| {
                cluster.kill_all();
                // The last file is always spare.
                let spare = journal_files(cluster, 3).pop().unwrap().1;
                run("fallocate", &["--punch-hole", "-o", "4096", "-l", "16MiB", spare.to_str().unwrap()]).unwrap();
                disk.write_back();
                disk.fill();
                cluster.spawn_all();
            });
            let why = "No space left on device (os error 28); ";
            order_until_third_logs(cluster, clients, why);
            assert_third_only_serves(cluster, clients, "failed", why);
            assert!(cluster.log(3).contains("is not reserved, because its files are sparse"));
            assert!(cluster.log(3).contains("free some space"));
            for _ in 0..CUTS {
                crash_all(cluster, clients);
            }
            disk.make_room();
            cluster.kill(3);
            cluster.spawn(3, &[]);
        });
    });
}

#[ignore = "long"]
#[test]
fn a_server_whose_journal_is_removed_serves_without_a_vote_until_it_is_restarted() {
    let mut cluster = start_durable(3, &[]);
    let mut clients = Clients::start(&cluster);
    let gone = cluster.file("gone");
    fs::rename(journal_dir(&cluster, 3), &gone).unwrap();
    assert_third_only_serves(&cluster, &mut clients, "failed", "This server does not vote any more");
    assert!(cluster.terminate(3).success());
    cluster.spawn(3, &[]);
    assert_third_votes(&mut cluster, &mut clients);
    clients.assert_one_order();
}

#[ignore = "long"]
#[test]
fn status_metrics_log_and_systemd_agree_that_two_failed_journals_stop_the_order() {
    const FIX: &str = "keep all servers running, and fix the disk; only then restart. If most journals have failed, \
        run `ordain stop --all` and start all servers again. If fewer have failed, restart each affected server";
    let mut cluster = prepare_durable(3, &[]);
    let (mut manager, server) = Manager::new();
    cluster.spawn_by(server, 1, &[&format!("metrics.port={}", free_ports(1))]);
    for id in 2..=3 {
        cluster.spawn(id, &[]);
    }
    manager.wait("STATUS=ordering: member");
    wait_all_durable(&cluster);
    let port = metrics_port(&cluster, 1);
    // A server waits for a manager that does not read.
    let shows = |manager: &mut Manager, line: &str| {
        wait_for(line, || get(port, "/metrics").filter(|(_, page)| manager.hears("READY") && page.contains(line)));
    };
    shows(&mut manager, "ordain_orders{server=\"1\"} 1");
    for id in [2, 3] {
        fs::rename(journal_dir(&cluster, id), cluster.file(format!("gone-{id}"))).unwrap();
    }
    shows(&mut manager, "ordain_orders{server=\"1\"} 0");
    let verdict =
        format!("orders nothing: too few servers can vote, because of the disks of servers 2, 3. To recover, {FIX}");
    manager.wait(&format!("STATUS={verdict}"));
    for id in cluster.ids() {
        cluster.wait_log(id, &verdict);
    }
    for is_remote in [false, true] {
        wait_check(&cluster, is_remote, 69, &["does not order", FIX]);
    }
    assert_eq!(metric(&cluster, 1, "ordered"), 0, "the verdict takes no number");
}

/// Nothing is ordered meanwhile, but the order is still in the memory of all three.
#[ignore = "long"]
#[test]
fn servers_whose_journals_have_failed_save_their_state_at_a_clean_stop() {
    let mut cluster = start_durable(3, &[]);
    let mut clients = Clients::start(&cluster);
    clients.survive(|| {
        for id in [2, 3] {
            fs::rename(journal_dir(&cluster, id), cluster.file(format!("gone-{id}"))).unwrap();
            cluster.wait_log(id, "This server does not vote any more");
        }
        cluster.signal_together(&[1, 2, 3], "-TERM");
        for id in [1, 2, 3] {
            cluster.ended(id);
        }
        cluster.spawn_all();
    });
    wait_all_durable(&cluster);
    clients.assert_one_order();
}

#[ignore = "long"]
#[test]
fn a_server_on_a_frozen_disk_serves_without_a_vote_until_the_thaw() {
    with_disks(|disks| {
        on_own_disk(disks, |cluster, disk, clients| {
            disk.freeze();
            assert_third_only_serves(cluster, clients, "stalled", "takes more than a second to sync");
            disk.thaw();
            cluster.wait_log(3, "the journal is synced again");
        });
    });
}

#[ignore = "long"]
#[test]
fn all_servers_are_killed_while_one_disk_is_frozen() {
    with_disks(|disks| {
        on_own_disk(disks, |cluster, disk, clients| {
            for _ in 0..CUTS {
                wait_all_durable(cluster);
                disk.freeze();
                clients.survive(|| {
                    cluster.signal_together(&[1, 2, 3], "-KILL");
                    for id in 1..=2 {
                        cluster.ended(id);
                        cluster.spawn(id, &[]);
                    }
                });
                // Server 3 ends only when its write returns.
                disk.thaw();
                cluster.ended(3);
                cluster.spawn(3, &[]);
            }
        });
    });
}

/// btrfs does not free the rest of a preallocated file while its header is in use.
#[ignore = "long"]
#[test]
fn a_damaged_journal_on_btrfs_gives_its_space_to_the_next() {
    with_disks(|disks| {
        let mut cluster = prepare_durable(3, &["journal.size=128MiB"]);
        let dir = journal_dir(&cluster, 3);
        let _disk = disks.mount_btrfs(&dir);
        cluster.spawn_all();
        wait_all_durable(&cluster);
        assert!(cluster.terminate(3).success());

        // Others leave a quarter of the space that a journal needs.
        run("sync", &["--file-system", dir.to_str().unwrap()]).unwrap();
        let space = nix::sys::statvfs::statvfs(&dir).unwrap();
        let filler = (space.blocks_available() * space.fragment_size() - (32 << 20)).to_string();
        run("fallocate", &["--length", &filler, dir.join("filler").to_str().unwrap()]).unwrap();
        let (_, first) = &journal_files(&cluster, 3)[0];
        fs::File::options().write(true).open(first).unwrap().write_all(b"damage").unwrap();

        cluster.spawn(3, &[]);
        cluster.wait_log(3, "was moved to");
        wait_all_durable(&cluster);
    });
}

#[test]
fn too_little_room_is_refused_at_the_start() {
    with_disks(|disks| {
        let mut cluster = prepare_durable(1, &[]);
        let _disk = disks.mount(&journal_dir(&cluster, 1));
        cluster.spawn(1, &["journal.size=64MiB"]);
        assert_eq!(cluster.ended(1).code(), Some(69));
        let log = cluster.log(1);
        assert!(log.contains("more bytes") && log.contains("lower journal.size") && !log.contains("ready"), "{log}");
        assert!(!journal_dir(&cluster, 1).join("segments").exists());
        cluster.spawn_all();
        wait_all_durable(&cluster);
    });
}
