//! A private network for one thread, in which links between servers can be cut in one direction.
//!
//! **How.** The thread moves to a new network namespace that has only a loopback, and its child processes inherit it.
//! nftables rules drop what one socket sends to another. All of it disappears with the thread and its processes.
//! **Limits**: needs root, iproute2 and nftables.
use std::cell::Cell;
use std::collections::HashMap;
use std::process::Command;
use std::{fs, thread};

use nix::sched::{CloneFlags, unshare};

/// Links between UDP ports in the network of this thread.
pub struct Links(());

/// Runs a command to completion. If it fails, returns its error output.
pub fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output().map_err(|cause| format!("{program}: {cause}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program} {}: {said}", arguments.join(" "))) }
}

/// Runs `work` in a new thread of the same name, so that the namespaces which it makes or enters end with it.
pub fn in_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let named = thread::Builder::new().name(thread::current().name().unwrap_or_default().to_owned());
    let ended = thread::scope(|scope| named.spawn_scoped(scope, work).unwrap().join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// All UDP ports of the process that owns `port` in this thread's network; empty if no process owns it.
fn ports_beside(port: u16) -> Vec<u16> {
    let table = fs::read_to_string("/proc/thread-self/net/udp").unwrap_or_default();
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let port = u16::from_str_radix(fields.get(1)?.rsplit_once(':')?.1, 16).ok()?;
        Some((format!("socket:[{}]", fields.get(9)?), port))
    };
    let ports: HashMap<String, u16> = table.lines().filter_map(socket).collect();
    let of_process = |process: fs::DirEntry| -> Vec<u16> {
        let held = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let held = held.filter_map(|held| fs::read_link(held.path()).ok());
        held.filter_map(|held| ports.get(held.to_str()?).copied()).collect()
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.map(of_process).find(|ports| ports.contains(&port)).unwrap_or_default()
}

impl Links {
    /// Moves this thread into a network of its own, unless it has done so before.
    pub fn make() -> Result<Self, String> {
        thread_local!(static IS_OWN: Cell<bool> = const { Cell::new(false) });
        if IS_OWN.get() {
            return Ok(Self(()));
        }
        unshare(CloneFlags::CLONE_NEWNET).map_err(|errno| format!("no network namespace: {errno}"))?;
        run("ip", &["link", "set", "lo", "up"])?;
        run("nft", &["add", "table", "ip", "cut"])?;
        run("nft", &["add chain ip cut in"])?;
        for hook in ["input", "forward"] {
            run("nft", &[&format!("add chain ip cut at_{hook} {{ type filter hook {hook} priority 0 ; jump in ; }}")])?;
        }
        IS_OWN.set(true);
        Ok(Self(()))
    }

    /// Drops what the process at port `from` sends to port `to`, from any of its sockets, since the clock has its own.
    pub fn cut(&self, from: u16, to: u16) -> Result<(), String> {
        let beside = ports_beside(from).into_iter().filter(|port| *port != from);
        for port in std::iter::once(from).chain(beside) {
            run("nft", &[&format!("add rule ip cut in udp sport {port} udp dport {to} drop")])?;
        }
        Ok(())
    }

    /// Restores all links.
    pub fn heal(&self) -> Result<(), String> {
        run("nft", &["flush", "chain", "ip", "cut", "in"])
    }
}
