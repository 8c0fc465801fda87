#![expect(unsafe_code, reason = "system calls that take another process's socket and change it")]
//! Sockets that the kernel restricts: small buffers, no receive timestamps.
use std::fs;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::process::Command;

use nix::sys::socket::{TimestampingFlag, setsockopt, sockopt};

use crate::support::{Cluster, RawClient, Reply};

/// A duplicate of another process's descriptor.
fn steal(pid: u32, descriptor: i32) -> Option<OwnedFd> {
    let pid = i32::try_from(pid).unwrap();
    // SAFETY: takes no pointers.
    let process = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let process = i32::try_from(process).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: a descriptor just made, owned by nobody else.
    let process = unsafe { OwnedFd::from_raw_fd(process) };
    // SAFETY: takes no pointers.
    let stolen = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), descriptor, 0) };
    let stolen = i32::try_from(stolen).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: a descriptor just made, owned by nobody else.
    Some(unsafe { OwnedFd::from_raw_fd(stolen) })
}

/// Makes the kernel stop stamping what a process's sockets receive; returns how many it did so for.
fn unstamp(pid: u32) -> usize {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let sockets = descriptors
        .filter(|entry| fs::read_link(entry.path()).is_ok_and(|to| to.to_string_lossy().starts_with("socket:")));
    sockets
        .filter(|entry| {
            let number = entry.file_name().to_string_lossy().parse().unwrap();
            let Some(socket) = steal(pid, number) else { return false };
            setsockopt(&socket, sockopt::Timestamping, &TimestampingFlag::empty()).is_ok()
        })
        .count()
}

/// Without receive timestamps, datagrams are stamped when they are read. One log line says so, and ordering continues.
#[test]
fn without_rx_timestamps_order_goes_on_and_one_line_says_so() {
    const LINE: &str = "without the kernel's receive timestamps";
    let cluster = Cluster::start_with(3, &["ledger.profile=laptop"]);
    assert!(!cluster.log(1).contains(LINE), "{}", cluster.log(1));
    assert!(unstamp(cluster.pid(1)) >= 2, "the sockets of server 1");
    let to = cluster.client_address(1);
    let mut client = RawClient::connect(&cluster, "local", to);
    for number in 1..=20 {
        let said = client.order(to, number, number, &[7], 0);
        assert!(matches!(&said, Reply::Ordered { order, .. } if order.get() == number), "{said:?}");
    }
    cluster.wait_log(1, LINE);
    assert_eq!(cluster.log(1).matches(LINE).count(), 1, "{}", cluster.log(1));
}

/// If the kernel caps socket buffers, one warning names the requested size, the granted size and the sysctl.
#[test]
fn small_socket_buffers_are_warned_about_once() {
    let limit: u64 = fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap().trim().parse().unwrap();
    let wanted = 4 * limit;
    let mut cluster = Cluster::prepare(1, &[]);
    // The capability that forces larger buffers is taken away, as an ordinary user would lack it.
    let mut server = Command::new("setpriv");
    server.args(["--bounding-set=-net_admin", "--inh-caps=-net_admin", env!("CARGO_BIN_EXE_ordain")]);
    cluster.spawn_by(server, 1, &["ledger.profile=laptop", &format!("engine.socket_buffer={wanted}")]);
    cluster.wait_log(1, "ready: instance");
    let log = cluster.log(1);
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("WARN") && line.contains("buffer")).collect();
    assert_eq!(warnings.len(), 1, "{log}");
    let words =
        [format!("requested {wanted} bytes"), format!("got {limit} for receiving"), "net.core.rmem_max".to_owned()];
    assert!(words.iter().all(|word| warnings[0].contains(word)), "{log}");
}
