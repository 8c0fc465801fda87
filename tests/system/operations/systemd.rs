#![expect(unsafe_code, reason = "system calls that halt one thread of another process")]
//! A server under a service manager: its notifications, its watchdog, and stopping it while it starts.
use std::fs;

use crate::support::service_manager::Manager;
use crate::support::{Cluster, ordain, wait_until};

/// Halts one thread of a process, and lets the others run.
fn halt(pid: u32, name: &str) -> i32 {
    let is_it =
        |task: &fs::DirEntry| fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == name);
    let task = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten().find(is_it).expect("the thread");
    let thread: i32 = task.file_name().to_string_lossy().parse().unwrap();
    // SAFETY: takes numbers only; the thread belongs to a child of this process.
    let status = unsafe { libc::ptrace(libc::PTRACE_ATTACH, thread, 0, 0) };
    assert_eq!(status, 0, "{}", std::io::Error::last_os_error());
    let mut stopped = 0;
    // SAFETY: `stopped` is a place for the answer.
    assert_eq!(unsafe { libc::waitpid(thread, &raw mut stopped, libc::__WALL) }, thread);
    thread
}

fn go_on(thread: i32) {
    // SAFETY: takes numbers only; the thread was halted by this one.
    let status = unsafe { libc::ptrace(libc::PTRACE_DETACH, thread, 0, 0) };
    assert_eq!(status, 0, "{}", std::io::Error::last_os_error());
}

#[ignore = "long"]
#[test]
fn service_manager_is_told_the_truth_and_the_watchdog_is_fed_by_turns_alone() {
    let mut cluster = Cluster::prepare(3, &[]);
    let (mut manager, server) = Manager::new();
    cluster.spawn_by(server, 1, &[]);
    // Without a majority it asks for more time, and stays alive.
    manager.wait("EXTEND_TIMEOUT_USEC=");
    manager.wait("STATUS=waiting for");
    manager.wait_more("WATCHDOG=1", 4);
    assert!(!manager.told.iter().any(|line| line == "READY=1"), "{:?}", manager.told);
    for id in 2..=3 {
        cluster.spawn(id, &[]);
    }
    manager.wait("READY=1");
    manager.wait("STATUS=ordering: member");
    manager.wait_more("WATCHDOG=1", 4);
    // The ordering loop hangs, and every other thread is well.
    let thread = halt(cluster.pid(1), "order-1");
    manager.count("WATCHDOG=1");
    let fed = manager.count("WATCHDOG=1");
    manager.told.clear();
    go_on(thread);
    assert_eq!(fed, 0, "fed without a turn");
    manager.wait("WATCHDOG=1");
    cluster.signal(1, "-TERM");
    manager.wait("STOPPING=1");
    assert!(cluster.ended(1).success());
}

/// The main thread writes all files, so a frozen disk halts it as this test does.
#[ignore = "long"]
#[test]
fn order_and_watchdog_go_on_while_removed_files_cannot_be_written() {
    let mut cluster = Cluster::prepare(1, &[]);
    let (mut manager, server) = Manager::new();
    cluster.spawn_by(server, 1, &[]);
    manager.wait("READY=1");
    let thread = halt(cluster.pid(1), "ordain");
    let dir = cluster.file("state-1");
    fs::remove_dir_all(&dir).unwrap();
    manager.wait_more("WATCHDOG=1", 4);
    let order = ordain().args(["order", "--participants", "1", "--config"]).arg(cluster.config()).output().unwrap();
    go_on(thread);
    assert!(order.status.success(), "{order:?}");
    wait_until("the instance file", || dir.join("instance").exists());
}

#[test]
fn server_that_waits_for_a_port_ends_when_asked_to() {
    let mut cluster = Cluster::prepare(1, &[]);
    let _taken = std::net::UdpSocket::bind(cluster.client_address(1)).unwrap();
    cluster.spawn(1, &[]);
    cluster.wait_log(1, "is in use");
    // If it waited to the end of its timeout instead, it would fail.
    assert!(cluster.terminate(1).success(), "{}", cluster.log(1));
    assert!(cluster.log(1).contains("before startup was complete"), "{}", cluster.log(1));
}
