//! NATS JetStream beside the case `sends`: a stream with three replicas in files, and a publisher that awaits each
//! message's acknowledgement.
//!
//! **What differs.** Messages have 256 bytes and an id against duplicates, as transactions do. But nothing is encrypted,
//! there are no participants' numbers, and JetStream acknowledges before it has synced.
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use ordain::types::Span;
use ordain_engine::clock;
use ordain_server::launch::Ports;
use tempfile::TempDir;

use super::client::DATA_BYTES;
use super::side::Turn;
use crate::runs::journal::scratch;
use crate::support::cluster::WAIT_MAX;
use crate::support::metrics::{Metrics, count};
use crate::support::process::{self, Meter, Process};
use crate::support::{Failure, output_of};

/// How many messages are in flight at most, and how many are written at once.
const WINDOW: u64 = 4_096;
const BURST: u64 = 256;

pub(super) struct JetStream {
    servers: Vec<Process>,
    connection: BufReader<TcpStream>,
    sent: u64,
    _dir: TempDir,
    _ports: Ports,
}

/// Its version, if it is installed.
pub(crate) fn version() -> Option<String> {
    Some(output_of("nats-server", &["--version"])).filter(|version| !version.is_empty())
}

/// The rate of a fresh cluster with its files under `dir`, after a warm-up.
pub(crate) fn sustained(dir: &Path, stretch: Span) -> Result<Metrics, Failure> {
    let mut cluster = JetStream::start(dir)?;
    let millis = stretch.get() / 1_000_000;
    cluster.turn(millis / 4)?;
    let turn = cluster.turn(millis)?;
    let cpu_us = (turn.servers + turn.clients) / turn.transactions / 1e3;
    Ok(Metrics::from([("per_s", turn.transactions * 1e9 / turn.took), ("cpu_us", cpu_us)]))
}

impl JetStream {
    pub(super) fn start(under: &Path) -> Result<Self, Failure> {
        let dir = scratch(under)?;
        let ports = Ports::reserve()?;
        let port = |at: u16| ports.first() + 2 * at;
        let route = |port: u16| format!("nats://127.0.0.1:{}", port + 1);
        let start = |at: u16| {
            let mut command = process::command("nats-server");
            let name = format!("s{at}");
            command.args(["--addr", "127.0.0.1", "--port", &port(at).to_string(), "--name", &name, "--jetstream"]);
            command.args(["--cluster_name", "bench", "--cluster", &route(port(at))]);
            command
                .args(["--routes", &[0, 1, 2].map(port).map(route).join(","), "--store_dir"])
                .arg(dir.path().join(&name));
            Process::start(&mut command, &dir.path().join(name + ".log"))
        };
        let servers = (0..3).map(start).collect::<Result<_, _>>()?;
        let mut connection = None;
        let stream = r#"{"name":"S","subjects":["s"],"num_replicas":3,"storage":"file","max_bytes":268435456}"#;
        process::wait_for(WAIT_MAX, || {
            let created = connect(port(0)).and_then(|mut first| {
                write!(first.get_ref(), "PUB $JS.API.STREAM.CREATE.S r {}\r\n{stream}\r\n", stream.len())?;
                let reply: serde_json::Value = serde_json::from_str(&next_reply(&mut first)?)?;
                // Through another server, each message would take one more hop.
                let leader = reply["cluster"]["leader"].as_str().and_then(|name| name.strip_prefix('s')?.parse().ok());
                connect(port(leader.ok_or("there is no leader yet")?))
            });
            connection = created.ok();
            connection.is_some()
        });
        let connection = connection.ok_or("nats-server has created no stream")?;
        connection.get_ref().set_read_timeout(Some(Duration::from_secs(30)))?;
        Ok(Self { servers, connection, sent: 0, _dir: dir, _ports: ports })
    }

    /// Publishes for so many milliseconds, and waits for all acknowledgements.
    pub(super) fn turn(&mut self, millis: u64) -> Result<Turn, Failure> {
        let meter = Meter::start(self.servers.iter().map(Process::pid).collect());
        let began = clock::monotonic();
        let before = self.sent;
        let mut acknowledged = self.sent;
        let mut burst = Vec::new();
        let goes_on = || clock::monotonic().since(began).get() < millis * 1_000_000;
        while acknowledged < self.sent || goes_on() {
            if self.sent - acknowledged + BURST <= WINDOW && goes_on() {
                for id in self.sent..self.sent + BURST {
                    let head = format!("NATS/1.0\r\nNats-Msg-Id: {id:016x}\r\n\r\n");
                    write!(burst, "HPUB s r {} {}\r\n{head}", head.len(), head.len() + DATA_BYTES)?;
                    burst.extend([b'Z'; DATA_BYTES].iter().chain(b"\r\n"));
                }
                self.connection.get_ref().write_all(&std::mem::take(&mut burst))?;
                self.sent += BURST;
            } else if acknowledged < self.sent {
                let reply = next_reply(&mut self.connection)?;
                if !reply.contains("\"seq\"") || reply.contains("\"error\"") {
                    return Err(format!("JetStream has refused a message: {reply}").into());
                }
                acknowledged += 1;
            }
        }
        let (clients, servers) = meter.used_us();
        let took = count(clock::monotonic().since(began).get());
        let transactions = count(self.sent - before);
        Ok(Turn { transactions, took, servers: servers * 1e3, clients: clients * 1e3, ..Turn::default() })
    }
}

/// A connection whose replies come under the subject `r`.
fn connect(port: u16) -> Result<BufReader<TcpStream>, Failure> {
    let mut connection = TcpStream::connect(("127.0.0.1", port))?;
    connection.set_nodelay(true)?;
    connection.set_read_timeout(Some(Duration::from_secs(1)))?;
    connection.write_all(b"CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB r 1\r\n")?;
    Ok(BufReader::with_capacity(1 << 16, connection))
}

/// JetStream's replies are one line of JSON.
fn next_reply(connection: &mut BufReader<TcpStream>) -> Result<String, Failure> {
    loop {
        let line = connection.lines().next().ok_or("nats-server has closed the connection")??;
        if line.starts_with('{') {
            return Ok(line);
        }
        if line == "PING" {
            connection.get_ref().write_all(b"PONG\r\n")?;
        }
    }
}
