//! A cluster of real server processes on the loopback, and what they counted when they ended.
//!
//! **Why fresh clusters.** Servers report their counters when they end, so one cluster per measurement gives counters
//! for that measurement alone. Starting one takes a few tenths of a second.
//! **Not here**: loading it (`load`).

use std::collections::BTreeMap;
use std::error::Error;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use ordain::client::cluster::Cluster as Addresses;
use ordain::keys::{self, Identity, LOCAL};
use ordain::server::config::{Config, template};
use ordain::stats::file_name;
use ordain::stats::read::Snapshot;
use ordain::types::Span;

use super::Failure;
use super::hosts::Host;
use super::metrics::count;
use super::process::{self, Process};
use super::wan::Wan;

/// How long servers may take to get ready, and to end.
pub(crate) const WAIT_MAX: Span = Span::secs(10);

/// Maximum number of attempts to start a cluster, since another process may take its ports first.
const STARTS: u32 = 3;

/// Finds `wanted` consecutive free ports on the loopback, and returns the first.
pub(crate) fn free_ports(wanted: u16) -> Result<u16, Failure> {
    let start = u16::try_from(std::process::id() % 600)? * 20;
    let bases = (0..500_u16).map(|at| 18_000 + (start + at * 24) % 12_000);
    let free = |base: &u16| (*base..*base + wanted).all(|port| UdpSocket::bind(("127.0.0.1", port)).is_ok());
    let mut bases = bases.filter(free);
    bases.next().ok_or_else(|| "no free UDP ports in a row on 127.0.0.1".into())
}

/// Strips comments and empty sections from a configuration, because an older build knows fewer sections.
fn bare(text: &str) -> String {
    let (mut out, mut section) = (String::new(), "");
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

/// A server runs, but was not ready in time.
#[derive(Debug)]
pub(crate) struct NotReady(String);

impl fmt::Display for NotReady {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl Error for NotReady {}

/// Running servers.
pub(crate) struct Cluster {
    servers: Vec<Process>,
    program: PathBuf,
    /// The files of the servers' network namespaces, if they have their own.
    namespaces: Vec<String>,
    peer_ports: Vec<u16>,
    dir: tempfile::TempDir,
    addresses: Addresses,
}

/// What the servers counted from start to end, all together, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    by_name: BTreeMap<String, u64>,
    /// Servers that ended with something unfinished.
    pub(crate) cut: u64,
}

impl Counts {
    /// One count; 0 if nothing of it happened.
    pub(crate) fn of(&self, name: &str) -> f64 {
        super::counted::assert_is_counter(name);
        count(self.by_name.get(name).copied().unwrap_or(0))
    }

    fn add(&mut self, log: &str) {
        let counted = log.lines().filter_map(|line| line.split_once("counted: "));
        for pair in counted.flat_map(|(_, rest)| rest.split_ascii_whitespace()) {
            if let Some((name, value)) = pair.split_once('=')
                && let Ok(value) = value.parse::<u64>()
            {
                // Gauges are among them, such as the instance, whose sum means nothing.
                let sum = self.by_name.entry(name.to_owned()).or_insert(0);
                *sum = sum.saturating_add(value);
            }
        }
    }
}

impl Cluster {
    /// Starts `n` servers with these non-default settings, and waits until they are ready.
    pub(crate) fn start(n: u8, settings: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::start_each(n, settings, &[])
    }

    /// Like `start`, but with a different `ordain` binary than the one built with this benchmark.
    pub(crate) fn start_program(program: &Path, n: u8, settings: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::start_anew(program, n, settings, &[])
    }

    /// Like `start`, with extra settings for each server (`section.key=value`), by index. If another process takes the
    /// chosen ports first, it retries with others.
    pub(crate) fn start_each(n: u8, settings: &[(&str, &str)], each: &[Vec<String>]) -> Result<Self, Failure> {
        Self::start_anew(super::ordain(), n, settings, each)
    }

    /// Like `start_program`, on an emulated network, where each server is the host of its id.
    pub(crate) fn start_on(_: &Wan, program: &Path, n: u8, settings: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::try_start(program, (&(1..=n).map(Wan::address).collect::<Vec<_>>(), &[]), settings, &[])
    }

    /// Like `start`, with a server on each of these hosts, which are numbered from 1.
    pub(crate) fn start_on_hosts(hosts: &[Host], settings: &[(&str, &str)]) -> Result<Self, Failure> {
        let addresses: Vec<_> = (1..).map(Host::address).take(hosts.len()).collect();
        Self::try_start(super::ordain(), (&addresses, hosts), settings, &[])
    }

    fn start_anew(program: &Path, n: u8, settings: &[(&str, &str)], each: &[Vec<String>]) -> Result<Self, Failure> {
        let hosts = vec![Ipv4Addr::LOCALHOST; usize::from(n)];
        for _ in 0..STARTS - 1 {
            match Self::try_start(program, (&hosts, &[]), settings, each) {
                Err(failure) if failure.to_string().contains("port is in use") => {}
                done => return done,
            }
        }
        Self::try_start(program, (&hosts, &[]), settings, each)
    }

    fn try_start(
        program: &Path,
        (hosts, namespaces): (&[Ipv4Addr], &[Host]),
        settings: &[(&str, &str)],
        each: &[Vec<String>],
    ) -> Result<Self, Failure> {
        let dir = tempfile::tempdir()?;
        let n = u8::try_from(hosts.len())?;
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let base = free_ports(template::PORTS * u16::from(n))?;
        let entries = template::entries(&hosts, base).ok_or("no ports")?;
        let path = dir.path().join("ordain.toml");
        fs::write(&path, bare(&template::render(&entries, settings)))?;
        keys::create_cluster(&dir.path().join("cluster.key"), &keys::generate()?)?;
        let config = Config::load(&path, &[])?;
        let identity = Identity::derive(&config.cluster_key()?, LOCAL)?;
        let servers: Result<Vec<_>, _> = config.servers().iter().map(|server| server.client_address()).collect();
        let addresses = Addresses {
            servers: servers?,
            name: identity.name().to_owned(),
            key: *identity.key(),
            payload_max: config.settings().wire.payload,
        };
        let peer_ports = entries.iter().map(|entry| entry.peer_port).collect();
        let (program, namespaces) = (program.to_owned(), namespaces.iter().map(Host::path).collect());
        let mut cluster = Self { servers: Vec::new(), program, namespaces, peer_ports, dir, addresses };
        for id in 1..=n {
            let own = each.get(usize::from(id) - 1).map_or(&[][..], Vec::as_slice);
            cluster.servers.push(cluster.spawn(id, own)?);
        }
        cluster.wait_ready()?;
        Ok(cluster)
    }

    fn spawn(&self, id: u8, own: &[String]) -> Result<Process, Failure> {
        let mut command = process::command(&self.program);
        if let Some(namespace) = self.namespaces.get(usize::from(id) - 1) {
            command = process::command("nsenter");
            command.arg(format!("--net={namespace}")).arg(&self.program);
        }
        command.args(["serve", "--config"]).arg(self.config()).args(["--id", &id.to_string()]);
        for setting in own {
            command.args(["--set", setting]);
        }
        Ok(Process::start(&mut command, &self.log(usize::from(id)))?)
    }

    /// Kills all servers at once, and waits until they have ended.
    pub(crate) fn kill_all(&mut self) {
        self.servers.iter_mut().for_each(Process::kill);
        self.servers.iter_mut().for_each(Process::reap);
    }

    /// Stops all servers gracefully, so that they save their state, and waits until they have ended.
    pub(crate) fn stop_all(&mut self) -> Result<(), Failure> {
        self.servers.iter().for_each(Process::ask);
        let has_ended = process::wait_for(WAIT_MAX, || self.servers.iter_mut().all(|server| server.ended().is_some()));
        if has_ended {
            Ok(())
        } else {
            Err(format!("the servers did not stop; server 1 said: {}", self.said(1)).into())
        }
    }

    /// Starts a server again, with the settings that all share. Does not wait until it is ready. It has no state if it
    /// was killed with its journal off.
    pub(crate) fn restart(&mut self, id: u8) -> Result<(), Failure> {
        let at = usize::from(id) - 1;
        // The old process holds the ports until it has ended.
        drop(self.servers.remove(at));
        self.servers.insert(at, self.spawn(id, &[])?);
        Ok(())
    }

    /// Its configuration.
    pub(crate) fn config(&self) -> PathBuf {
        self.dir.path().join("ordain.toml")
    }

    fn log(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("log-{id}"))
    }

    /// The log of a server, since its last start.
    pub(crate) fn said(&self, id: usize) -> String {
        fs::read_to_string(self.log(id)).unwrap_or_default()
    }

    /// Waits until every server is ready.
    pub(crate) fn wait_ready(&mut self) -> Result<(), Failure> {
        let logs: Vec<PathBuf> = (1..=self.servers.len()).map(|id| self.log(id)).collect();
        let is_ready = |log: &PathBuf| fs::read_to_string(log).is_ok_and(|text| text.contains("ready: instance"));
        let mut ended = None;
        process::wait_for(WAIT_MAX, || {
            // A server that ended keeps the others waiting, and its log has the reason.
            ended = self.servers.iter_mut().position(|server| server.ended().is_some());
            ended.is_some() || logs.iter().all(is_ready)
        });
        let told = |at: usize| format!("server {} did not get ready; it said: {}", at + 1, self.said(at + 1));
        let late = logs.iter().position(|log| !is_ready(log)).map(|at| NotReady(told(at)).into());
        ended.map(|at| told(at).into()).or(late).map_or(Ok(()), Err)
    }

    /// The addresses for clients.
    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// Its processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Process::pid).collect()
    }

    /// The path of a server's stats file.
    pub(crate) fn stats(&self, id: u8) -> PathBuf {
        self.dir.path().join(format!("state-{id}")).join(file_name(id))
    }

    /// A quantile of a histogram in a server's block `order`, since its start.
    pub(crate) fn quantile(&self, id: u8, name: &str, at: f64) -> Option<u64> {
        Snapshot::read(&self.stats(id)).ok()?.distribution("order", name)?.quantile(at)
    }

    /// Whether every server says that any one may be stopped.
    pub(crate) fn is_whole(&self) -> bool {
        let safe = |id| Snapshot::read(&self.stats(id)).ok()?.block("order")?.value("safe_to_stop");
        (1..).zip(&self.servers).all(|(id, _)| safe(id) == Some(1))
    }

    /// Sends a server a signal: `-STOP`, `-CONT`, `-KILL`.
    pub(crate) fn signal(&self, id: u8, signal: &str) -> Result<(), Failure> {
        let server = &self.servers[usize::from(id) - 1];
        let sent = Command::new("kill").arg(signal).arg(server.pid().to_string()).status()?;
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
            Some(line[line.find("af_xdp ").filter(|_| line.contains("beside")).or(line.find("uring"))?..].to_owned())
        });
        line.unwrap_or_else(|| "unknown".to_owned())
    }

    /// Asks all servers to end, and returns what they counted, even if some could not finish what they held.
    pub(crate) fn end(mut self) -> Result<Counts, Failure> {
        let servers = std::mem::take(&mut self.servers);
        servers.iter().for_each(Process::ask);
        let mut counts = Counts::default();
        for (id, server) in (1..).zip(servers) {
            let status = server.wait(WAIT_MAX);
            let said = self.said(id);
            if !said.contains("counted: ") {
                return Err(format!("server {id} ended with {status:?}; it said: {said}").into());
            }
            counts.cut += u64::from(!status.is_some_and(|status| status.success()));
            counts.add(&said);
        }
        Ok(counts)
    }
}
