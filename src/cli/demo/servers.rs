//! The servers of `demo` and `dev`: processes on the loopback, which end with it.
//!
//! **Invariants**: a server ends with whoever owns it, also when this process is killed.
//! **Limits**: a server must be started by a thread that outlives it, because the kernel treats the exit of that thread
//! as the death of the parent. **Not here**: what is done with the servers ([`super`]).
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::net::UdpSocket;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ordain_keys as keys;
use ordain_os::clock;
use ordain_server::config::{Config, template};
use ordain_types::Span;

use super::START_STOP_TIMEOUT;
use crate::config::load;
use crate::load::Interrupt;
use crate::target::Target;
use crate::{Error, out};

/// Servers that stop together have ended by then.
const SECOND_SIGNAL_AFTER: Span = Span::secs(2);

/// A directory that is removed when dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    fn new(command: &str) -> Result<Self, Error> {
        let path = std::env::temp_dir().join(format!("ordain-{command}-{}", std::process::id()));
        fs::create_dir(&path).map_err(|cause| Error::io(path.display(), &cause))?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Server processes; killed when dropped.
pub(crate) struct Servers {
    children: Vec<Child>,
    pub(crate) dir: Scratch,
    /// Settings that differ from the configuration's.
    set: Vec<String>,
}

/// The first port of demonstrations, and the number of port ranges tried.
const BASE_PORT: u16 = 7_100;
const BASES: u16 = 200;

/// Finds `count` consecutive free ports. Concurrent demonstrations start searching at different ranges, because neither
/// can see ports that the other has chosen but not bound yet.
fn free_ports(count: u16) -> Result<u16, Error> {
    let first = u16::try_from(std::process::id() % u32::from(BASES)).unwrap_or(0);
    let bases = (0..BASES).map(|at| BASE_PORT + (first + at) % BASES * 24);
    let free = |base: &u16| (*base..*base + count).all(|port| UdpSocket::bind(("127.0.0.1", port)).is_ok());
    let mut bases = bases.filter(free);
    bases
        .next()
        .ok_or_else(|| Error::usage(format!("no {count} free UDP ports in a row on 127.0.0.1 from {BASE_PORT} on")))
}

/// Reads a number of servers.
pub(crate) fn count(text: &str) -> Result<u8, String> {
    text.parse().ok().filter(|n| matches!(n, 1 | 3 | 5 | 7)).ok_or_else(|| "allowed: 1, 3, 5 or 7".to_owned())
}

impl Servers {
    /// Starts `n` servers for a command, on free ports unless the first is given, and waits until they are ready.
    pub(crate) fn start(
        command: &str,
        n: u8,
        base_port: Option<u16>,
        set: &[String],
        stop: &Interrupt,
    ) -> Result<Self, Error> {
        let dir = Scratch::new(command)?;
        let hosts = vec!["127.0.0.1".to_owned(); usize::from(n)];
        let base_port = base_port.map_or_else(|| free_ports(template::PORTS * u16::from(n)), Ok)?;
        let entries = template::entries(&hosts, base_port);
        let entries = entries.ok_or_else(|| Error::usage("the ports from the base port on do not suffice"))?;
        let mut servers = Self { children: Vec::new(), dir, set: set.to_vec() };
        let text = template::render(&entries, &[("ledger.profile", "laptop")]);
        fs::write(servers.config(), text).map_err(|cause| Error::io(servers.config().display(), &cause))?;
        keys::create_cluster(&servers.dir.0.join("cluster.key"), &keys::generate()?)?;
        // Report an invalid setting here, rather than through a server that fails to start.
        servers.settings()?;
        for id in 1..=n {
            let child = servers.spawn(id)?;
            servers.children.push(child);
        }
        servers.wait_ready(stop)?;
        Ok(servers)
    }

    /// The file of their configuration.
    pub(crate) fn config(&self) -> PathBuf {
        self.dir.0.join("ordain.toml")
    }

    /// Their configuration, as it is in force.
    pub(super) fn settings(&self) -> Result<Config, Error> {
        load(&self.config(), &self.set)
    }

    /// The target with which a client reaches these servers.
    pub(crate) fn target(&self) -> Target {
        Target::of_config(&self.config(), &self.set)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// The ids of those that have not ended.
    pub(crate) fn running(&mut self) -> Vec<usize> {
        (1..).zip(&mut self.children).filter_map(|(id, child)| runs(child).then_some(id)).collect()
    }

    pub(crate) fn log(&self, id: usize) -> PathBuf {
        self.dir.0.join(format!("log-{id}"))
    }

    fn spawn(&self, id: u8) -> Result<Child, Error> {
        let program = std::env::current_exe().map_err(|cause| Error::io("this program", &cause))?;
        let log = self.log(usize::from(id));
        let file = OpenOptions::new().create(true).append(true).open(&log);
        let file = file.map_err(|cause| Error::io(log.display(), &cause))?;
        let mut server = Command::new(&program);
        server
            .args([OsStr::new("serve"), OsStr::new("--config"), self.config().as_os_str()])
            .args(["--id", &id.to_string()])
            .args(["--end-with", &std::process::id().to_string()])
            .args(self.set.iter().flat_map(|setting| ["--set", setting]))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(file)
            // Use a separate process group, so that Ctrl-C reaches only the demonstration, which stops them cleanly.
            .process_group(0);
        server.spawn().map_err(|cause| Error::io(program.display(), &cause))
    }

    /// Kills a server with SIGKILL, so that it loses its memory.
    pub(super) fn kill(&mut self, id: u8) -> Result<(), Error> {
        let child = &mut self.children[usize::from(id) - 1];
        let killed = child.kill().and_then(|()| child.wait());
        killed.map(drop).map_err(|cause| Error::io(format_args!("server {id}"), &cause))
    }

    /// Restarts a killed server and returns its pid.
    pub(super) fn restart(&mut self, id: u8) -> Result<u32, Error> {
        let child = self.spawn(id)?;
        let pid = child.id();
        self.children[usize::from(id) - 1] = child;
        Ok(pid)
    }

    fn wait_ready(&mut self, stop: &Interrupt) -> Result<(), Error> {
        let until = clock::monotonic().plus(START_STOP_TIMEOUT);
        for at in 0..self.children.len() {
            let log = self.log(at + 1);
            while !fs::read_to_string(&log).is_ok_and(|text| text.contains("ready: instance")) {
                let ended = self.children[at].try_wait().is_ok_and(|status| status.is_some());
                if ended || stop.is_set() || clock::monotonic() >= until {
                    let said = fs::read_to_string(&log).unwrap_or_default();
                    let said = said.lines().last().unwrap_or("nothing").to_owned();
                    return Err(Error::unreachable(format!("server {} did not get ready; it said: {said}", at + 1)));
                }
                std::thread::park_timeout(Duration::from_millis(5));
            }
        }
        Ok(())
    }

    fn terminate_all(&mut self) {
        for child in &mut self.children {
            if runs(child) {
                terminate(i32::try_from(child.id()).unwrap_or(0));
            }
        }
    }

    /// Sends SIGTERM to all servers and waits for them. If one does not exit cleanly, prints the end of its log and
    /// returns false.
    pub(super) fn end(&mut self) -> Result<bool, Error> {
        self.terminate_all();
        // If one is down, the others keep running to preserve the order, until they get a second signal.
        let again_at = clock::monotonic().plus(SECOND_SIGNAL_AFTER);
        while clock::monotonic() < again_at && self.children.iter_mut().any(runs) {
            std::thread::park_timeout(Duration::from_millis(5));
        }
        self.terminate_all();
        let until = clock::monotonic().plus(START_STOP_TIMEOUT);
        let mut clean = true;
        for (at, child) in self.children.iter_mut().enumerate() {
            let status = loop {
                match child.try_wait() {
                    Ok(Some(status)) => break status,
                    Ok(None) if clock::monotonic() < until => std::thread::park_timeout(Duration::from_millis(5)),
                    Ok(None) => return Err(Error::no(format!("server {} did not end when asked to", at + 1))),
                    Err(cause) => return Err(Error::io(format_args!("server {}", at + 1), &cause)),
                }
            };
            if !status.success() {
                clean = false;
                out::note(format_args!("ordain: server {} ended with {status}; its log ends:", at + 1));
                let log = fs::read_to_string(self.dir.0.join(format!("log-{}", at + 1))).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                lines[lines.len().saturating_sub(10)..].iter().for_each(out::note);
            }
        }
        Ok(clean)
    }
}

fn runs(child: &mut Child) -> bool {
    matches!(child.try_wait(), Ok(None))
}

/// Sends SIGTERM to a child that has not been waited for, so that `pid` names no other process.
fn terminate(pid: i32) {
    let sent = kill(Pid::from_raw(pid), Signal::SIGTERM);
    debug_assert!(sent.is_ok(), "an own child can be signalled");
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Normally the child has exited already.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
