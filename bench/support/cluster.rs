//! A cluster of real server processes on the loopback.
//!
//! **Not here**: loading it (`load`).

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use ordain::client::cluster::Cluster as Addresses;
use ordain::types::Span;
use ordain_keys::{Identity, LOCAL};
use ordain_server::config::Config;
use ordain_server::launch::{Files, Servers, serve};
use ordain_stats::file_name;
use ordain_stats::read::Snapshot;

use super::Failure;
use super::hosts::Host;
use super::process;
use super::wan::Wan;

/// How long a benchmark waits for a condition, such as the end of its servers.
pub(crate) const WAIT_MAX: Span = Span::secs(10);
/// How long servers may take to get ready. Seven of them first touch over 3 GiB, which is slow on a busy host.
const START_MAX: Span = Span::secs(60);

/// Strips comments and empty sections from a configuration, because an older build knows fewer sections.
fn bare(text: &str) -> String {
    let mut out = String::new();
    let mut section = "";
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            section = line;
            continue;
        }
        for line in [std::mem::take(&mut section), line].into_iter().filter(|line| !line.is_empty()) {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

/// Running servers.
pub(crate) struct Cluster {
    servers: Servers,
    program: PathBuf,
    /// The files of the servers' network namespaces, if they have their own.
    namespaces: Vec<String>,
    peer_ports: Vec<u16>,
    files: Files,
    addresses: Addresses,
}

impl Cluster {
    /// Starts `n` servers with these non-default settings, and waits until they are ready.
    pub(crate) fn start(n: u8, settings: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::start_each(n, settings, &[])
    }

    /// Like `start`, but with a different `ordain` binary than the one built with this benchmark.
    pub(crate) fn start_program(program: &Path, n: u8, settings: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::launch(program, &vec![Ipv4Addr::LOCALHOST; n.into()], &[], settings, &[])
    }

    /// Like `start`, with extra settings for each server (`section.key=value`), by index.
    pub(crate) fn start_each(n: u8, settings: &[(&str, &str)], each: &[Vec<String>]) -> Result<Self, Failure> {
        Self::launch(super::ordain(), &vec![Ipv4Addr::LOCALHOST; n.into()], &[], settings, each)
    }

    /// Like `start_program`, on an emulated network, where each server is the host of its id.
    pub(crate) fn start_on(_: &Wan, program: &Path, n: u8, settings: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::launch(program, &(1..=n).map(Wan::address).collect::<Vec<_>>(), &[], settings, &[])
    }

    /// Like `start`, with a server on each of these hosts, which are numbered from 1.
    pub(crate) fn start_on_hosts(hosts: &[Host], settings: &[(&str, &str)]) -> Result<Self, Failure> {
        let addresses: Vec<_> = (1..).map(Host::address).take(hosts.len()).collect();
        Self::launch(super::ordain(), &addresses, hosts, settings, &[])
    }

    fn launch(
        program: &Path,
        hosts: &[Ipv4Addr],
        namespaces: &[Host],
        settings: &[(&str, &str)],
        each: &[Vec<String>],
    ) -> Result<Self, Failure> {
        if !program.exists() {
            return Err(format!("{} is not there: build it, or name another with --ordain", program.display()).into());
        }
        let n = u8::try_from(hosts.len())?;
        let files = Files::create("bench", hosts, None, settings)?;
        fs::write(files.config(), bare(&fs::read_to_string(files.config())?))?;
        let config = Config::load(&files.config(), &[])?;
        let identity = Identity::derive(&config.cluster_key()?, LOCAL)?;
        let servers: Result<Vec<_>, _> = config.servers().iter().map(|server| server.client_address()).collect();
        let addresses = Addresses {
            servers: servers?,
            name: identity.name().to_owned(),
            key: *identity.key(),
            payload_max: config.settings().wire.payload,
        };
        let peer_ports = config.servers().iter().map(|server| server.peer_port).collect();
        let program = program.to_owned();
        let namespaces = namespaces.iter().map(Host::path).collect();
        let mut cluster =
            Self { servers: Servers::new(n, files.dir()), program, namespaces, peer_ports, files, addresses };
        for id in 1..=n {
            let own = each.get(usize::from(id) - 1).map_or(&[][..], Vec::as_slice);
            cluster.spawn(id, own)?;
        }
        cluster.wait_ready()?;
        Ok(cluster)
    }

    fn spawn(&mut self, id: u8, own: &[String]) -> Result<(), Failure> {
        let mut command = process::command(&self.program);
        if let Some(namespace) = self.namespaces.get(usize::from(id) - 1) {
            command = process::command("nsenter");
            command.arg(format!("--net={namespace}")).arg(&self.program);
        }
        self.servers.spawn(id, &mut serve(command, &self.files.config(), id, own))?;
        Ok(())
    }

    /// Kills all servers at once, and waits until they have ended.
    pub(crate) fn kill_all(&mut self) {
        self.servers.kill_all();
    }

    /// Stops all servers gracefully, so that they save their state, and waits until they have ended.
    pub(crate) fn stop_all(&mut self) -> Result<(), Failure> {
        if self.servers.terminate_all(WAIT_MAX) {
            Ok(())
        } else {
            Err(format!("the servers did not stop; server 1 said: {}", self.said(1)).into())
        }
    }

    /// Starts a server again, with the settings that all share. Does not wait until it is ready. It has no state if it
    /// was killed with its journal off.
    pub(crate) fn restart(&mut self, id: u8) -> Result<(), Failure> {
        self.spawn(id, &[])
    }

    /// Configures a stopped cluster on the loopback for `n` servers.
    pub(crate) fn set_size(&mut self, n: u8) -> Result<(), Failure> {
        let old = fs::read_to_string(self.config())?;
        let first = self.peer_ports[0];
        let mut text = String::new();
        let mut is_server = false;
        for line in old.split_inclusive('\n') {
            is_server = if line.starts_with('[') { line.starts_with("[[server]]") } else { is_server };
            text.extend((!is_server).then_some(line));
        }
        self.peer_ports = (first..).step_by(2).take(n.into()).collect();
        self.addresses.servers = self.peer_ports.iter().map(|port| (Ipv4Addr::LOCALHOST, port + 1).into()).collect();
        text.extend((1..).zip(&self.peer_ports).map(|(id, port)| {
            format!("[[server]]\nid = {id}\nhost = \"127.0.0.1\"\npeer_port = {port}\nclient_port = {}\n", port + 1)
        }));
        self.servers = Servers::new(n, self.files.dir());
        Ok(fs::write(self.config(), text)?)
    }

    /// Its configuration.
    pub(crate) fn config(&self) -> PathBuf {
        self.files.config()
    }

    /// The log of a server, since its last start.
    pub(crate) fn said(&self, id: u8) -> String {
        self.servers.log(id)
    }

    /// Waits until every server is ready.
    pub(crate) fn wait_ready(&mut self) -> Result<(), Failure> {
        Ok(self.servers.wait_ready(START_MAX, || false)?)
    }

    /// The addresses for clients.
    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Its processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers.pids()
    }

    /// The path of a server's stats file.
    pub(crate) fn stats(&self, id: u8) -> PathBuf {
        self.files.dir().join(format!("state-{id}")).join(file_name(id))
    }

    /// A quantile of a histogram in a server's block `order`, since its start.
    pub(crate) fn quantile(&self, id: u8, name: &str, at: f64) -> Option<u64> {
        Snapshot::read(&self.stats(id)).ok()?.distribution("order", name)?.quantile(at)
    }

    /// Whether every server says that any one may be stopped.
    pub(crate) fn is_whole(&self) -> bool {
        let safe = |id| Snapshot::read(&self.stats(id)).ok()?.block("order")?.value("safe_to_stop");
        self.servers.ids().all(|id| safe(id) == Some(1))
    }

    /// Sends a server a signal: `-STOP`, `-CONT`, `-KILL`.
    pub(crate) fn signal(&self, id: u8, signal: &str) -> Result<(), Failure> {
        let pid = self.servers.pid(id).ok_or("the server is not running")?;
        let sent = Command::new("kill").arg(signal).arg(pid.to_string()).status()?;
        if sent.success() { Ok(()) } else { Err(format!("server {id} took no {signal}: {sent}").into()) }
    }

    /// The port a server hears its peers on.
    pub(crate) fn peer_port(&self, id: u8) -> u16 {
        self.peer_ports[usize::from(id) - 1]
    }

    /// The servers' engine and waiting mode, from the log.
    pub(crate) fn engine(&self) -> String {
        let said = self.said(1);
        let line = said.lines().find_map(|line| {
            Some(line[["af_xdp ", "plain sockets", "uring"].iter().find_map(|name| line.find(name))?..].to_owned())
        });
        line.unwrap_or_else(|| "unknown".to_owned())
    }
}
