//! `ordain config check` on a server's host finds what would keep it from starting, also while it runs.
use std::fs;
use std::net::UdpSocket;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::support::disk::with_disks;
use crate::support::network::run;
use crate::support::outage::{SMALL, journal_dir, prepare_durable, start_durable, wait_all_durable};
use crate::support::status::text;
use crate::support::{Cluster, ordain};

/// Checks with more settings, separated by spaces, and returns what is on stderr.
#[track_caller]
fn expect(cluster: &Cluster, setting: &str, code: i32, words: &str) -> String {
    let settings =
        SMALL.into_iter().chain(["journal.on=true"]).chain(setting.split(' ')).flat_map(|setting| ["--set", setting]);
    let output = ordain().args(["config", "check"]).arg(cluster.config()).args(settings).output().unwrap();
    let said = text(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(words), "{setting}: {}: {said}", output.status);
    said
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
        expect(&cluster, &format!("server.1.peer_port={}", address.port()), 0, &address.to_string());
        assert!(cluster.terminate(1).success());
    });
}

#[test]
fn too_little_memory_is_found() {
    let cluster = Cluster::prepare(1, &[]);
    let script = r#"ulimit -v 2000000; exec "$0" config check "$1" --set ledger.retain_parts=1073741824"#;
    let output =
        Command::new("sh").args(["-c", script]).arg(ordain().get_program()).arg(cluster.config()).output().unwrap();
    let said = text(&output.stderr);
    assert!(output.status.code() == Some(2) && said.contains("ledger.retain_parts alone asks for"), "{said}");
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
    expect(&cluster, SAME, 2, "instance: of server 2, and this is server 1");
}

#[test]
fn root_checks_the_permissions_of_the_servers_user() {
    with_disks(|disks| {
        let mut cluster = prepare_durable(1, &[]);
        let home = cluster.config().with_file_name("");
        let new = cluster.config().with_file_name("new");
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
        expect(&cluster, "archive.size=1MiB archive.dir=new", 77, "the archive of server 1 would fail");
        run("chown", &["65534", new.to_str().unwrap()]).unwrap();
        expect(&cluster, "journal.dir=new", 0, "");
        assert_eq!(expect(&cluster, "archive.size=1MiB archive.dir=new", 0, ""), "");
        expect(&cluster, "archive.size=1TiB archive.dir=new", 0, "lower archive.size");
        expect(&cluster, "archive.size=1MiB archive.dir=new journal.dir=new", 2, "a directory of its own");
    });
}
