//! A cluster of real server processes.
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use ordain::types::Span;
use ordain::wire::auth::ClusterKey;
use ordain_server::launch::{Ports, Servers, serve};

use super::status::{fresh, is_safe, of, wait_archives, wait_status};
use super::wait::wait_stopped;
use super::{TIMEOUT, keep_checking, ordain, poll_until, wait_for, wait_until};
use crate::counted::assert_is_counter;
use crate::hosts::Host;
use crate::network_namespace::Links;
use crate::wan::Wan;

/// A D so long that no stall of the host changes the configuration or costs the quorum.
pub(crate) const STEADY: &str = "insurance.fixed_d=2s";
/// For tests that wait for trusted clocks. The error of a clock grows with the delays of a busy host.
pub(crate) const TRUSTING: &str = "clock.trust_limit=100ms";
/// For tests of what happens where memory ends.
pub(crate) const NO_ARCHIVE: &str = "archive.size=0";
/// For tests that need all of their load ordered.
pub(crate) const UNLIMITED: &str = "flow.enabled=false";

/// A cluster of real processes; they end with it. They use the loopback, unless `ORDAIN_TEST_PATH` is `af_xdp`.
/// Any other value of that is their `engine.path`. With `ORDAIN_TEST_PAGE_CACHE` set, their disks refuse direct writes.
pub(crate) struct Cluster {
    dir: tempfile::TempDir,
    ports: Ports,
    /// The address of a server, by its id.
    host: fn(u8) -> Ipv4Addr,
    /// The servers' own hosts, if they have any.
    hosts: Vec<Host>,
    servers: Servers,
    settings: Vec<String>,
}

/// The first of `count` ports that no other test gets while this process runs.
pub(crate) fn free_ports(count: u16) -> u16 {
    assert!(count <= Ports::COUNT);
    Box::leak(Box::new(Ports::reserve().unwrap())).first()
}

impl Cluster {
    /// `n` servers, started and ready.
    pub(crate) fn start(n: u8) -> Self {
        Self::start_with(n, &[])
    }

    /// `n` servers with settings overridden, started and ready. Their status shows that they are members.
    pub(crate) fn start_with(n: u8, settings: &[&str]) -> Self {
        Self::prepare(n, settings).started()
    }

    /// The same on an emulated network, where each server is the host of its id.
    pub(crate) fn start_on(wan: &Wan, n: u8, settings: &[&str]) -> Self {
        Self::prepare(n, settings).moved_to(wan).started()
    }

    /// Gives each server of a prepared cluster its own host. It keeps its ports, by which links are cut.
    pub(crate) fn moved_to(self, _: &Wan) -> Self {
        self.at(Wan::address)
    }

    /// Gives each server of a prepared cluster a host with an Ethernet device. The calling thread's network becomes their
    /// router.
    pub(crate) fn on_hosts(mut self) -> Self {
        let links = Links::make().unwrap();
        self.hosts = self.ids().map(|id| Host::make(&links, id, 2).unwrap()).collect();
        self.at(Host::address)
    }

    /// The same, and the servers use AF_XDP there.
    pub(crate) fn on_af_xdp(mut self) -> Self {
        self.settings.push("engine.path=af_xdp".to_owned());
        self.on_hosts()
    }

    pub(crate) fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// The address that clients bind.
    pub(crate) fn client_host(&self) -> Ipv4Addr {
        if self.has_hosts() { Host::router(1) } else { Ipv4Addr::LOCALHOST }
    }

    /// Does `work` on a server's host.
    pub(crate) fn within<T: Send>(&self, id: u8, work: impl FnOnce() -> T + Send) -> T {
        match self.hosts.get(usize::from(id) - 1) {
            Some(host) => host.within(work),
            None => work(),
        }
    }

    pub(crate) fn at(mut self, address: fn(u8) -> Ipv4Addr) -> Self {
        let line = |host: Ipv4Addr| format!("host = \"{host}\"");
        let mut text = fs::read_to_string(self.config()).unwrap();
        for id in self.ids() {
            text = text.replacen(&line(Ipv4Addr::LOCALHOST), &line(address(id)), 1);
        }
        fs::write(self.config(), text).unwrap();
        self.host = address;
        self
    }

    pub(crate) fn started(mut self) -> Self {
        self.spawn_all();
        self.servers.wait_ready(Span::secs(TIMEOUT.as_secs()), || false).unwrap();
        let tolerates_faults = self.ids().len() > 1 && !self.settings.iter().any(|set| set == "insurance.mode=off");
        for id in self.ids() {
            wait_status(&self, id, |server| server["state"] == "member" && server["safe_to_stop"] == tolerates_faults);
        }
        wait_archives(&self);
        self
    }

    /// A configuration, and nothing started.
    pub(crate) fn prepare(n: u8, settings: &[&str]) -> Self {
        Self::prepare_by(ordain(), n, settings)
    }

    /// The same, written by another build.
    pub(crate) fn prepare_by(mut program: Command, n: u8, settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports = Ports::reserve().unwrap();
        program.arg("init").arg(dir.path().join("c"));
        program.args(["--servers", &n.to_string(), "--base-port", &ports.first().to_string()]);
        assert!(program.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success());
        let settings = settings.iter().map(|text| (*text).to_owned()).collect();
        let servers = Servers::new(n, dir.path());
        let mut cluster = Self { dir, ports, host: |_| Ipv4Addr::LOCALHOST, hosts: Vec::new(), servers, settings };
        match std::env::var("ORDAIN_TEST_PATH").as_deref() {
            Ok("af_xdp") => return cluster.on_af_xdp(),
            Ok(path) => cluster.settings.push(format!("engine.path={path}")),
            Err(_) => {}
        }
        cluster
    }

    /// Starts one server; its log is a new file of its own.
    pub(crate) fn spawn(&mut self, id: u8, more: &[&str]) {
        self.spawn_by(ordain(), id, more);
    }

    pub(crate) fn spawn_all(&mut self) {
        for id in self.ids() {
            self.spawn(id, &[]);
        }
    }

    /// As [`Cluster::spawn`], by a command that ends in the program's name.
    pub(crate) fn spawn_by(&mut self, command: Command, id: u8, more: &[&str]) {
        let settings: Vec<&str> = self.settings.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let mut command = serve(command, &self.config(), id, &settings);
        if std::env::var_os("ORDAIN_TEST_PAGE_CACHE").is_some() {
            super::seccomp::refuse_direct_writes(&mut command);
        }
        let mut spawn = || self.servers.spawn(id, &mut command).unwrap();
        match self.hosts.get(usize::from(id) - 1) {
            Some(host) => host.within(spawn),
            None => spawn(),
        };
    }

    /// The ids of all servers, running or not.
    pub(crate) fn ids(&self) -> std::ops::RangeInclusive<u8> {
        self.servers.ids()
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.dir.path().join("c/ordain.toml")
    }

    pub(crate) fn key(&self) -> ClusterKey {
        let text = fs::read_to_string(self.dir.path().join("c/cluster.key")).unwrap();
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text.trim()[2 * at..2 * at + 2], 16).unwrap();
        }
        ClusterKey::from_bytes(bytes)
    }

    /// The key file of the principal `name`, which is made if it is not there.
    pub(crate) fn key_file(&self, name: &str) -> PathBuf {
        let file = self.config().with_file_name(format!("{name}.key"));
        if !file.exists() {
            let made = ordain().args(["keygen", "--client", name, "--config"]).arg(self.config()).arg(&file).output();
            assert!(made.unwrap().status.success());
        }
        file
    }

    pub(crate) fn peer_address(&self, id: u8) -> SocketAddr {
        SocketAddr::from(((self.host)(id), self.ports.first() + 2 * (u16::from(id) - 1)))
    }

    pub(crate) fn client_address(&self, id: u8) -> SocketAddr {
        SocketAddr::from(((self.host)(id), self.ports.first() + 2 * (u16::from(id) - 1) + 1))
    }

    pub(crate) fn log(&self, id: u8) -> String {
        self.servers.log(id)
    }

    #[track_caller]
    pub(crate) fn wait_log(&self, id: u8, text: &str) {
        let found = poll_until(|| self.log(id).find(text));
        assert!(found.is_some(), "waited {TIMEOUT:?} for `{text}` in the log of server {id}:\n{}", self.log(id));
    }

    /// One counter of the `counted:` line a server writes when it ends.
    #[track_caller]
    pub(crate) fn counted(&self, id: u8, name: &str) -> u64 {
        assert_is_counter(name);
        let log = self.log(id);
        let line = log.lines().rfind(|line| line.contains("counted:"));
        let line = line.unwrap_or_else(|| panic!("server {id} has not said what it counted:\n{log}"));
        let mut fields = line.split_whitespace().filter_map(|word| word.strip_prefix(&format!("{name}=")));
        let value = fields.next().map_or(0, |value| value.parse().unwrap());
        assert_eq!(fields.next(), None, "two counters are named {name}: {line}");
        value
    }

    pub(crate) fn pid(&self, id: u8) -> u32 {
        self.servers.pid(id).unwrap()
    }

    pub(crate) fn signal(&self, id: u8, signal: &str) {
        self.signal_together(&[id], signal);
    }

    /// Signals these servers with one command.
    pub(crate) fn signal_together(&self, ids: &[u8], signal: &str) {
        let pids = ids.iter().map(|id| self.pid(*id).to_string());
        assert!(Command::new("kill").arg(signal).args(pids).status().unwrap().success());
    }

    /// Sends SIGSTOP and waits until every thread has stopped, which takes the kernel a moment.
    pub(crate) fn stop(&self, id: u8) {
        self.signal(id, "-STOP");
        wait_stopped(self.pid(id));
    }

    /// Like [`Cluster::stop`], and waits until a new entry would need that server. Its last promise lies ahead of a clock
    /// that is behind its own, and entries below a promise are rightly delivered without it.
    pub(crate) fn stop_past_its_promise(&self, id: u8) {
        let error_of = |id| wait_for("a trusted clock", || of(self, id)["clock"]["error_ns"].as_u64());
        let apart = Span::new(self.ids().map(error_of).sum());
        self.stop(id);
        keep_checking(apart, || ());
        for other in self.ids().filter(|other| *other != id) {
            fresh(self, other);
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn kill(&mut self, id: u8) {
        self.servers.kill(id);
    }

    /// Sends SIGKILL to all servers at once, and waits for their exits.
    pub(crate) fn kill_all(&mut self) {
        self.servers.kill_all();
    }

    /// Stops a server gracefully, and starts it with another program or other settings.
    pub(crate) fn restart_by(&mut self, by: Command, id: u8, settings: &[&str]) {
        assert!(self.terminate(id).success(), "server {id} did not stop gracefully:\n{}", self.log(id));
        self.spawn_by(by, id, settings);
    }

    /// Sends SIGTERM and returns the exit status.
    pub(crate) fn terminate(&mut self, id: u8) -> ExitStatus {
        self.signal(id, "-TERM");
        self.ended(id)
    }

    /// Whether it has ended by now.
    pub(crate) fn has_ended(&mut self, id: u8) -> bool {
        !self.servers.running().contains(&id)
    }

    /// The exit status, once it has ended.
    pub(crate) fn ended(&mut self, id: u8) -> ExitStatus {
        let status = wait_for(&format!("server {id} to end"), || self.servers.ended(id));
        // Forgets its pid, which may become that of another process.
        self.kill(id);
        status
    }

    /// Resident memory, in KiB.
    pub(crate) fn resident_kib(&self, id: u8) -> u64 {
        self.status_kib(id, "VmRSS:")
    }

    /// Memory of a server's own: without pages of files, such as the program, which all servers of a host share.
    pub(crate) fn own_kib(&self, id: u8) -> u64 {
        self.status_kib(id, "RssAnon:") + self.status_kib(id, "RssShmem:")
    }

    fn status_kib(&self, id: u8, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(id))).unwrap();
        let line = status.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

/// Also prints the end of the servers' logs when a test fails.
impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            for id in self.ids() {
                let log = self.log(id);
                let lines: Vec<&str> = log.lines().rev().take(30).collect();
                println!("server {id}, latest first:\n{}\n", lines.join("\n"));
            }
        }
    }
}

/// Restarts a server with another program or other settings, and waits until it has rejoined.
pub(crate) fn replace(cluster: &mut Cluster, id: u8, by: Command, settings: &[&str]) {
    cluster.restart_by(by, id, settings);
    wait_until("all to be members again", || is_safe(cluster));
}
