//! A cluster of real server processes.
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use ordain_client::Cluster as Addresses;
use ordain_keys::{Identity, LOCAL};
use ordain_server::config::{Config, template};
use ordain_server::launch::{NotReady, Ports, Servers, serve};
use ordain_stats::read::Snapshot;
use ordain_types::Span;
use ordain_wire::auth::ClusterKey;
use tempfile::TempDir;

use crate::command::{self, Run, ordain, printed};
use crate::counted::assert_is_counter;
use crate::hosts::Host;
use crate::network_namespace::Links;
use crate::status::{fresh, is_safe, of, wait_archives, wait_status};
use crate::wait::{TIMEOUT, keep_checking, poll_until, wait_for, wait_stopped, wait_until};
use crate::wan::Wan;

/// A D so long that no stall of the host changes the configuration or costs the quorum.
pub const STEADY: &str = "insurance.fixed_d=2s";
/// For tests that wait for trusted clocks. The error of a clock grows with the delays of a busy host.
pub const TRUSTING: &str = "clock.trust_limit=100ms";
/// For tests of what happens where memory ends.
pub const NO_ARCHIVE: &str = "archive.size=0";
/// For tests that need all of their load ordered.
pub const UNLIMITED: &str = "flow.enabled=false";

/// How long servers may take to start or to stop. Seven of them first touch over 3 GiB, which is slow on a busy host.
pub const START_STOP_MAX: Span = Span::secs(TIMEOUT.as_secs());

/// A cluster of real processes; they end with it. They use the loopback, unless `ORDAIN_TEST_PATH` is `af_xdp`.
/// Any other value of that is their `engine.path`. With `ORDAIN_TEST_PAGE_CACHE` set, their disks refuse direct writes.
pub struct Cluster {
    /// It has the logs, and the folder `c` with the configuration, the keys and the servers' files.
    dir: TempDir,
    /// What [`Cluster::spawn`] and [`Cluster::command`] run.
    program: Box<dyn Fn() -> Command + Send + Sync>,
    ports: Ports,
    /// The address of a server, by its id.
    host: Box<dyn Fn(u8) -> Ipv4Addr + Send + Sync>,
    /// The servers' own hosts, if they have any.
    hosts: Vec<Host>,
    servers: Servers,
    /// Those on each server's command line.
    settings: Vec<String>,
    /// Those that [`Cluster::configure`] writes.
    file_settings: Vec<String>,
}

/// The first of `count` ports that no other test gets while this process runs.
pub fn free_ports(count: u16) -> u16 {
    assert!(count <= Ports::COUNT);
    Box::leak(Box::new(Ports::reserve().unwrap())).first()
}

/// The servers of a configuration, for a client of the principal `name`.
pub fn addresses_in(config: &Path, name: &str) -> Addresses {
    let config = Config::load(config, &[]).unwrap();
    let servers = config.servers().iter().map(|server| server.client_address().unwrap()).collect();
    let mut addresses = Addresses::new(servers, &Identity::derive(&config.cluster_key().unwrap(), name).unwrap());
    addresses.payload_max = config.settings().wire.payload;
    addresses
}

/// Writes a configuration with `n` servers on the loopback, and these settings. It has no journal unless they
/// include `journal.on=true`.
pub fn write_config(path: &Path, n: u8, first_port: u16, settings: &[impl AsRef<str>]) {
    let entries = template::entries(&vec![Ipv4Addr::LOCALHOST.to_string(); n.into()], first_port).unwrap();
    let settings = settings.iter().map(AsRef::as_ref).chain(["journal.on=false"]);
    let settings: Vec<_> = settings.map(|setting| setting.split_once('=').unwrap()).collect();
    fs::write(path, template::render(&entries, &settings)).unwrap();
}

impl Cluster {
    /// `n` servers, started and ready.
    pub fn start(n: u8) -> Self {
        Self::start_with(n, &[])
    }

    /// `n` servers with settings overridden, started and ready. Their status shows that they are members.
    pub fn start_with(n: u8, settings: &[&str]) -> Self {
        Self::prepare(n, settings).started()
    }

    /// `n` servers of another build, which all say that any one may be stopped.
    pub fn start_by(program: &dyn Fn() -> Command, n: u8, settings: &[&str]) -> Self {
        let mut cluster = Self::prepare_by(program(), n, settings);
        cluster.spawn_all_by(|_| program());
        cluster.wait_ready();
        wait_until("all to be members", || is_safe(&cluster));
        cluster
    }

    /// Like [`Cluster::start_with`], on an emulated network, where each server is the host of its id.
    pub fn start_on(wan: &Wan, n: u8, settings: &[&str]) -> Self {
        Self::prepare(n, settings).moved_to(wan).started()
    }

    /// Gives each server of a prepared cluster its own host. It keeps its ports, by which links are cut.
    pub fn moved_to(self, _: &Wan) -> Self {
        self.at(Wan::address)
    }

    /// Gives each server of a prepared cluster a host with an Ethernet device. The calling thread's network becomes
    /// their router.
    pub fn on_hosts(mut self) -> Self {
        let links = Links::make().unwrap();
        self.hosts = self.ids().map(|id| Host::make(&links, id, 2).unwrap()).collect();
        self.at(Host::address)
    }

    /// The same, and the servers use AF_XDP there.
    pub fn on_af_xdp(mut self) -> Self {
        self.settings.push("engine.path=af_xdp".to_owned());
        self.on_hosts()
    }

    pub fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// The address that clients bind.
    pub fn client_host(&self) -> Ipv4Addr {
        if self.has_hosts() { Host::router(1) } else { Ipv4Addr::LOCALHOST }
    }

    /// Does `work` on a server's host.
    pub fn within<T: Send>(&self, id: u8, work: impl FnOnce() -> T + Send) -> T {
        match self.hosts.get(usize::from(id) - 1) {
            Some(host) => host.within(work),
            None => work(),
        }
    }

    pub fn at(mut self, address: impl Fn(u8) -> Ipv4Addr + Send + Sync + 'static) -> Self {
        self.name_hosts(|id| address(id).to_string());
        self.host = Box::new(address);
        self
    }

    /// Replaces the loopback in the configuration by each server's name or address.
    pub fn name_hosts(&self, host: impl Fn(u8) -> String) {
        let mut text = fs::read_to_string(self.config()).unwrap();
        for id in self.ids() {
            text = text.replacen("host = \"127.0.0.1\"", &format!("host = \"{}\"", host(id)), 1);
        }
        fs::write(self.config(), text).unwrap();
        crate::choices::make_open(&self.config());
    }

    /// Prepares the configuration for addresses that a test gives with `--set`.
    pub fn made_open(self) -> Self {
        crate::choices::make_open(&self.config());
        self
    }

    pub fn started(mut self) -> Self {
        self.spawn_all();
        self.try_ready(START_STOP_MAX).unwrap();
        let tolerates_faults = self.ids().len() > 1 && !self.settings.iter().any(|set| set == "insurance.mode=off");
        for id in self.ids() {
            wait_status(&self, id, |server| server["state"] == "member" && server["safe_to_stop"] == tolerates_faults);
        }
        wait_archives(&self);
        self
    }

    /// A configuration, and nothing started.
    pub fn prepare(n: u8, settings: &[&str]) -> Self {
        Self::prepare_by(ordain(), n, settings)
    }

    /// The same, written by another build.
    pub fn prepare_by(mut program: Command, n: u8, settings: &[&str]) -> Self {
        let mut cluster = Self::empty(tempfile::tempdir().unwrap(), n, settings);
        // A test that wants the journal turns it on. Most do not depend on it, and run faster without.
        program.args(["init", "--no-journal"]).arg(cluster.dir());
        printed(program.args(["--servers", &n.to_string(), "--base-port", &cluster.first_port().to_string()]));
        match std::env::var("ORDAIN_TEST_PATH").as_deref() {
            Ok("af_xdp") => return cluster.on_af_xdp(),
            Ok(path) => cluster.settings.push(format!("engine.path={path}")),
            Err(_) => {}
        }
        cluster
    }

    /// Ports for `n` servers, and neither a configuration nor a key yet.
    pub fn empty(dir: TempDir, n: u8, settings: &[&str]) -> Self {
        Self {
            servers: Servers::new(n, dir.path()),
            dir,
            program: Box::new(ordain),
            ports: Ports::reserve().unwrap(),
            host: Box::new(|_| Ipv4Addr::LOCALHOST),
            hosts: Vec::new(),
            settings: settings.iter().map(ToString::to_string).collect(),
            file_settings: Vec::new(),
        }
    }

    /// A key, and a configuration that has only these settings, without those that `ordain init` adds.
    pub fn generate(n: u8, settings: &[impl ToString]) -> Self {
        let mut cluster = Self::empty(tempfile::tempdir().unwrap(), n, &[]);
        cluster.file_settings = settings.iter().map(ToString::to_string).collect();
        fs::create_dir(cluster.dir()).unwrap();
        cluster.configure("ordain.toml", n);
        ordain_keys::create_cluster(&cluster.file("cluster.key"), &ordain_keys::generate().unwrap()).unwrap();
        cluster
    }

    /// Writes the configuration of a generated cluster into the file `name`, for `n` servers.
    pub fn configure(&self, name: &str, n: u8) {
        write_config(&self.file(name), n, self.first_port(), &self.file_settings);
    }

    /// Kills all servers, and starts as many as the configuration has now.
    pub fn restart_as_configured(&mut self) -> Result<(), NotReady> {
        self.servers = Servers::new(self.addresses().servers.len().try_into().unwrap(), self.dir.path());
        self.spawn_all();
        self.try_ready(START_STOP_MAX)
    }

    /// From now on, servers and commands are of this program.
    pub fn with_program(mut self, program: impl Fn() -> Command + Send + Sync + 'static) -> Self {
        self.program = Box::new(program);
        self
    }

    /// A command in the cluster's directory.
    pub fn command(&self, words: &str) -> Command {
        let mut command = (self.program)();
        command.current_dir(self.dir()).args(words.split_whitespace()).stdin(Stdio::null());
        command
    }

    /// Runs a command with `--config`, from another directory.
    pub fn run(&self, words: &str) -> Run {
        Run::of((self.program)().args(words.split_whitespace()).arg("--config").arg(self.config()))
    }

    /// Starts one server; its log is a new file of its own.
    pub fn spawn(&mut self, id: u8, more: &[&str]) {
        self.spawn_by((self.program)(), id, more);
    }

    pub fn spawn_all(&mut self) {
        for id in self.ids() {
            self.spawn(id, &[]);
        }
    }

    /// Starts each server by the command for its id.
    pub fn spawn_all_by(&mut self, program: impl Fn(u8) -> Command) {
        for id in self.ids() {
            self.spawn_by(program(id), id, &[]);
        }
    }

    /// As [`Cluster::spawn`], by a command that ends in the program's name.
    pub fn spawn_by(&mut self, command: Command, id: u8, more: &[&str]) {
        let settings: Vec<&str> = self.settings.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let mut command = serve(command, &self.config(), id, &settings);
        if std::env::var_os("ORDAIN_TEST_PAGE_CACHE").is_some() {
            crate::seccomp::refuse_direct_writes(&mut command);
        }
        let mut spawn = || self.servers.spawn(id, &mut command).unwrap();
        match self.hosts.get(usize::from(id) - 1) {
            Some(host) => host.within(spawn),
            None => spawn(),
        };
    }

    /// The ids of all servers, running or not.
    pub fn ids(&self) -> std::ops::RangeInclusive<u8> {
        self.servers.ids()
    }

    /// The directory of the configuration.
    pub fn dir(&self) -> PathBuf {
        self.dir.path().join("c")
    }

    /// A path in that directory.
    pub fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir().join(name)
    }

    pub fn config(&self) -> PathBuf {
        self.file("ordain.toml")
    }

    /// The path of a server's stats file.
    pub fn stats(&self, id: u8) -> PathBuf {
        self.file(format!("state-{id}")).join(ordain_stats::file_name(id))
    }

    /// A value in the block `order` of that file. Unlike `ordain status`, this costs next to no processor time.
    pub fn gauge(&self, id: u8, name: &str) -> Option<u64> {
        Snapshot::read(&self.stats(id)).ok()?.block("order")?.value(name)
    }

    /// Whether every server's stats file says that any one may be stopped.
    pub fn is_whole(&self) -> bool {
        self.ids().all(|id| self.gauge(id, "safe_to_stop") == Some(1))
    }

    /// The servers' engine and waiting mode, from the log.
    pub fn engine(&self) -> String {
        let log = self.log(1);
        let start = |line: &str| ["af_xdp ", "plain sockets", "uring"].iter().find_map(|name| line.find(name));
        log.lines().find_map(|line| Some(&line[start(line)?..])).unwrap_or("unknown").to_owned()
    }

    pub fn key(&self) -> ClusterKey {
        let text = fs::read_to_string(self.file("cluster.key")).unwrap();
        ClusterKey::from_bytes(ordain_types::hex::array(text.lines().next().unwrap()).unwrap())
    }

    /// The key file of the principal `name`, which is made if it is not there.
    pub fn key_file(&self, name: &str) -> PathBuf {
        let file = self.file(format!("{name}.key"));
        if !file.exists() {
            printed(ordain().args(["keygen", "--client", name, "--config"]).arg(self.config()).arg(&file));
        }
        file
    }

    pub fn first_port(&self) -> u16 {
        self.ports.first()
    }

    /// The servers as the configuration has them now, for the operator.
    pub fn addresses(&self) -> Addresses {
        addresses_in(&self.config(), LOCAL)
    }

    /// The value of `--servers`.
    pub fn server_list(&self) -> String {
        self.ids().map(|id| self.client_address(id).to_string()).collect::<Vec<_>>().join(",")
    }

    pub fn peer_address(&self, id: u8) -> SocketAddr {
        SocketAddr::from(((self.host)(id), self.ports.first() + 2 * (u16::from(id) - 1)))
    }

    pub fn client_address(&self, id: u8) -> SocketAddr {
        SocketAddr::from(((self.host)(id), self.ports.first() + 2 * (u16::from(id) - 1) + 1))
    }

    pub fn log(&self, id: u8) -> String {
        self.servers.log(id)
    }

    #[track_caller]
    pub fn wait_log(&self, id: u8, text: &str) {
        let found = poll_until(|| self.log(id).find(text));
        assert!(found.is_some(), "waited {TIMEOUT:?} for `{text}` in the log of server {id}:\n{}", self.log(id));
    }

    /// Waits until every server has logged that it is ready.
    #[track_caller]
    pub fn wait_ready(&self) {
        for id in self.ids() {
            self.wait_log(id, "ready: instance");
        }
    }

    /// The same with a time limit of its own, and an error as soon as a server has ended.
    pub fn try_ready(&mut self, limit: Span) -> Result<(), NotReady> {
        self.servers.wait_ready(limit, || false)
    }

    /// One counter of the `counted:` line a server writes when it ends.
    #[track_caller]
    pub fn counted(&self, id: u8, name: &str) -> u64 {
        assert_is_counter(name);
        let log = self.log(id);
        let line = log.lines().rfind(|line| line.contains("counted:"));
        let line = line.unwrap_or_else(|| panic!("server {id} has not said what it counted:\n{log}"));
        let mut fields = line.split_whitespace().filter_map(|word| word.strip_prefix(&format!("{name}=")));
        let value = fields.next().map_or(0, |value| value.parse().unwrap());
        assert_eq!(fields.next(), None, "two counters are named {name}: {line}");
        value
    }

    pub fn pid(&self, id: u8) -> u32 {
        self.servers.pid(id).unwrap()
    }

    /// Those of all servers that were started and not killed.
    pub fn pids(&self) -> Vec<u32> {
        self.servers.pids()
    }

    pub fn signal(&self, id: u8, signal: &str) {
        self.signal_together(&[id], signal);
    }

    /// Signals these servers with one command.
    pub fn signal_together(&self, ids: &[u8], signal: &str) {
        command::signal(signal, ids.iter().map(|id| self.pid(*id)));
    }

    /// Sends SIGSTOP and waits until every thread has stopped, which takes the kernel a moment.
    pub fn stop(&self, id: u8) {
        self.signal(id, "-STOP");
        wait_stopped(self.pid(id));
    }

    /// Like [`Cluster::stop`], and waits until a new entry would need that server. Its last promise lies ahead of a
    /// clock that is behind its own, and entries below a promise are rightly delivered without it.
    pub fn stop_past_its_promise(&self, id: u8) {
        let error_of = |id| wait_for("a trusted clock", || of(self, id)["clock"]["error_ns"].as_u64());
        let apart = Span::new(self.ids().map(error_of).sum());
        self.stop(id);
        keep_checking(apart, || ());
        for other in self.ids().filter(|other| *other != id) {
            fresh(self, other);
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self, id: u8) {
        self.servers.kill(id);
    }

    /// Sends SIGKILL to all servers at once, and waits for their exits.
    pub fn kill_all(&mut self) {
        self.servers.kill_all();
    }

    /// Stops a server gracefully, and starts it with another program or other settings.
    pub fn restart_by(&mut self, by: Command, id: u8, settings: &[&str]) {
        assert!(self.terminate(id).success(), "server {id} did not stop gracefully:\n{}", self.log(id));
        self.spawn_by(by, id, settings);
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn terminate(&mut self, id: u8) -> ExitStatus {
        self.signal(id, "-TERM");
        self.ended(id)
    }

    /// Sends SIGTERM to all servers that run, and waits until they have ended.
    pub fn terminate_all(&mut self, limit: Span) -> Result<(), String> {
        if self.servers.terminate_all(limit) {
            return Ok(());
        }
        Err(format!("the servers did not stop; server 1 said: {}", self.log(1)))
    }

    /// Waits until all servers have ended, and checks that none has failed.
    #[track_caller]
    pub fn assert_all_end(&mut self) {
        for id in self.ids() {
            assert!(self.ended(id).success(), "server {id} has failed:\n{}", self.log(id));
        }
    }

    /// Whether it has ended by now.
    pub fn has_ended(&mut self, id: u8) -> bool {
        !self.servers.running().contains(&id)
    }

    /// The exit status, once it has ended.
    pub fn ended(&mut self, id: u8) -> ExitStatus {
        let status = wait_for(&format!("server {id} to end"), || self.servers.ended(id));
        // Forgets its pid, which may become that of another process.
        self.kill(id);
        status
    }

    /// Resident memory, in KiB.
    pub fn resident_kib(&self, id: u8) -> u64 {
        self.status_kib(id, "VmRSS:")
    }

    /// Memory of a server's own: without pages of files, such as the program, which all servers of a host share.
    pub fn own_kib(&self, id: u8) -> u64 {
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
pub fn replace(cluster: &mut Cluster, id: u8, by: Command, settings: &[&str]) {
    cluster.restart_by(by, id, settings);
    wait_until("all to be members again", || is_safe(cluster));
}
