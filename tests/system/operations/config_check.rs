//! `ordain config check` on a server's host finds what would keep it from starting, also while it runs.
use std::fs;
use std::net::UdpSocket;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::support::disk::with_disks;
use crate::support::network::{in_own_network, run};
use crate::support::outage::{SMALL, journal_dir, prepare_durable, start_durable, wait_all_durable};
use crate::support::status::metric;
use crate::support::{Cluster, Run, ordain, wait_until, write_config};

/// Checks with more settings, separated by spaces, and returns what is on stderr.
#[track_caller]
fn expect(cluster: &Cluster, setting: &str, code: i32, words: &str) -> String {
    let settings =
        SMALL.into_iter().chain(["journal.on=true"]).chain(setting.split(' ')).flat_map(|setting| ["--set", setting]);
    Run::of(ordain().args(["config", "check"]).arg(cluster.config()).args(settings)).expect_err(code, words)
}

const SAME: &str = "journal.on=true";

#[test]
fn what_a_running_server_holds_counts_as_free_and_the_rest_is_checked() {
    with_disks(|disks| {
        let mut cluster = prepare_durable(1, &[]);
        let disk = disks.mount(&journal_dir(&cluster, 1));
        assert_eq!(expect(&cluster, SAME, 0, ""), "");
        assert!(!journal_dir(&cluster, 1).with_file_name("lock").exists(), "a check creates nothing");
        cluster.spawn_all();
        wait_all_durable(&cluster);
        disk.fill();
        assert_eq!(expect(&cluster, SAME, 0, ""), "");
        expect(&cluster, "journal.size=2GiB", 69, "lower journal.size");
        expect(&cluster, "engine.send_buffers=32768", 2, "engine.send_buffers = 32768");
        expect(&cluster, "engine.path=af_xdp", 2, "loopback");
        let busy = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = busy.local_addr().unwrap();
        let busy_port = format!("server.1.peer_port={}", address.port());
        expect(&cluster, &busy_port, 69, &address.to_string());
        assert!(cluster.terminate(1).success());
        expect(&cluster, &busy_port, 69, &address.to_string());
    });
}

#[test]
fn too_little_memory_is_found() {
    let cluster = Cluster::prepare(1, &[]);
    let script = r#"ulimit -v 2000000; exec "$0" config check "$1" --set ledger.retain_parts=1073741824"#;
    let check = Run::of(Command::new("sh").args(["-c", script]).arg(ordain().get_program()).arg(cluster.config()));
    check.expect_err(2, "ledger.retain_parts alone needs");
}

#[test]
fn the_files_of_another_server_are_found() {
    let mut cluster = start_durable(3, &[]);
    cluster.kill_all();
    let [first, second] = [1, 2].map(|id| journal_dir(&cluster, id));
    fs::remove_dir_all(&first).unwrap();
    fs::rename(&second, &first).unwrap();
    expect(&cluster, SAME, 2, "belongs to server 2");
    fs::copy(second.with_file_name("instance"), first.with_file_name("instance")).unwrap();
    expect(&cluster, SAME, 2, "instance: the file belongs to server 2, but this is server 1");
}

#[test]
fn root_checks_the_permissions_of_the_servers_user() {
    with_disks(|disks| {
        let mut cluster = prepare_durable(1, &[]);
        let home = cluster.dir();
        let new = cluster.file("new");
        // The build's directory may be closed to other users.
        // Another process copies, because a file cannot be executed while a fork of this one has it open for writing.
        run("cp", &[env!("CARGO_BIN_EXE_ordain"), home.join("ordain").to_str().unwrap()]).unwrap();
        let top = home.ancestors().find(|dir| dir.parent() == Some(&std::env::temp_dir())).unwrap();
        run("chown", &["-R", "65534:65534", top.to_str().unwrap()]).unwrap();
        let _disk = disks.mount(&new);
        let mut server = Command::new(home.join("ordain"));
        server.uid(65_534).gid(65_534);
        cluster.spawn_by(server, 1, &[]);
        wait_all_durable(&cluster);
        expect(&cluster, "journal.dir=new", 77, "/new");
        expect(&cluster, "archive.size=1MiB archive.dir=new", 77, "server 1 would not be able to use its");
        run("chown", &["65534", new.to_str().unwrap()]).unwrap();
        expect(&cluster, "journal.dir=new", 0, "");
        assert_eq!(expect(&cluster, "archive.size=1MiB archive.dir=new", 0, ""), "");
        expect(&cluster, "archive.size=1TiB archive.dir=new", 0, "lower archive.size");
        expect(&cluster, "archive.size=1MiB archive.dir=new journal.dir=new", 2, "its own directory");
    });
}

/// Checks the cluster's file as it is.
#[track_caller]
fn expect_of_file(cluster: &Cluster, more: &[&str], code: i32, words: &str) {
    Run::of(ordain().args(["config", "check"]).arg(cluster.config()).args(more)).expect_err(code, words);
}

/// Rewrites the file with so many servers, at the cluster's ports and those that follow.
fn list_servers(cluster: &Cluster, count: u8, settings: &[&str]) {
    write_config(&cluster.config(), count, cluster.first_port(), settings);
}

#[test]
fn another_number_of_servers_is_found_whether_the_server_runs_or_not() {
    for journal in ["journal.on=true", "journal.on=false"] {
        let settings = [&SMALL[..], &[journal]].concat();
        let mut cluster = Cluster::start_with(3, &settings);
        wait_until("server 1 to show that it is a member", || metric(&cluster, 1, "member") == 1);
        let assert_only_three_pass = |cluster: &Cluster| {
            for count in [1, 5] {
                list_servers(cluster, count, &settings);
                expect_of_file(cluster, &["--id", "1"], 2, &format!("of 3 servers, but {count} are configured"));
                expect_of_file(cluster, &[], 2, "resize the cluster");
            }
            list_servers(cluster, 3, &settings);
            expect_of_file(cluster, &[], 0, "");
        };
        assert_only_three_pass(&cluster);
        list_servers(&cluster, 1, &settings);
        expect_of_file(&cluster, &[], 2, "server 2 runs on this host, but is not listed");
        list_servers(&cluster, 3, &settings);
        cluster.kill_all();
        assert_only_three_pass(&cluster);
    }
}

#[test]
fn a_start_with_another_number_of_servers_misleads_no_later_check() {
    for journal in ["journal.on=true", "journal.on=false"] {
        let settings = [&SMALL[..], &[journal]].concat();
        let mut cluster = Cluster::start_with(1, &settings);
        assert!(cluster.terminate(1).success());
        list_servers(&cluster, 3, &settings);
        cluster.spawn(1, &[]);
        cluster.wait_log(1, "of 1 servers, but 3 are configured");
        cluster.kill(1);
        // Only the saved state knows the number now.
        expect_of_file(&cluster, &["--id", "1"], 2, "of 1 servers, but 3 are configured");
        list_servers(&cluster, 1, &settings);
        expect_of_file(&cluster, &[], 0, "");
    }
}

#[test]
fn an_address_that_the_servers_host_does_not_have_is_found() {
    in_own_network(|_| {
        let mut cluster = Cluster::prepare(1, &SMALL).made_open();
        let public = ["--set", "server.1.host=198.51.100.1"];
        let fix = "`listen = \"all\"`";
        // Nothing shows yet that this host is meant to run a server.
        expect_of_file(&cluster, &public, 0, "no server can start here");
        expect_of_file(&cluster, &[&public[..], &["--id", "1"]].concat(), 2, fix);
        expect_of_file(
            &cluster,
            &[&public[..], &["--set", "listen=all"]].concat(),
            0,
            "checking this host as server 1",
        );
        cluster.spawn(1, &[]);
        cluster.wait_log(1, "ready: instance");
        expect_of_file(&cluster, &public, 2, fix);
        assert!(cluster.terminate(1).success());
        expect_of_file(&cluster, &public, 2, fix);
        expect_of_file(&cluster, &[&public[..], &["--set", "listen=all"]].concat(), 0, "");
    });
}

#[test]
fn servers_of_one_host_may_share_a_port_only_at_different_addresses() {
    in_own_network(|_| {
        let cluster = Cluster::prepare(3, &SMALL).made_open();
        let shared = format!("server.2.peer_port={}", cluster.peer_address(1).port());
        let check = |more: &str, code, words| {
            let flags = format!("--set server.1.host=127.0.0.1 --set {shared} {more}");
            expect_of_file(&cluster, &flags.split(' ').collect::<Vec<_>>(), code, words);
        };
        check("--set server.2.host=127.0.0.2", 0, "");
        check("--set server.2.host=127.0.0.2 --set listen=all", 69, "alongside server 2");
        check("--set server.2.host=127.0.0.2 --set listen=all --id 2", 69, "alongside server 1");
        check("--set server.2.host=localhost", 69, "both would listen on 127.0.0.1");
    });
}
