//! Measures three members of etcd with their default settings, so each syncs its log: puts of 64 bytes over gRPC.
//!
//! **Why its own client.** Debian ships no load generator for etcd, and etcd's JSON gateway would slow it down. One
//! kind of request needs little of HTTP/2, and leaves the processors to etcd.
//! **In etcd's favour**: all requests go to the leader, and latency counts from the actual send.
//! **Limits**: no flow control. The requests in flight fit in the initial window, and the answers in ours.

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, ppoll};
use ordain::types::{LocalTime, Span};
use ordain_engine::clock;
use ordain_server::launch::Ports;

use super::SERVERS;
use crate::support::cluster::WAIT_MAX;
use crate::support::metrics::{Metrics, count, percentile_us};
use crate::support::process::{self, Meter, Process};
use crate::support::{Failure, output_of};

pub(super) const LOAD: &str = "gRPC puts of 64 bytes on 1,000 keys, to the leader; saturated: 6 connections with 256 in \
                               flight on each; light: Poisson arrivals, timed from the send";
const CONNECTIONS: usize = 6;
const IN_FLIGHT: usize = 256;

// HTTP/2 (RFC 9113): the length of a frame's header, the types of frames, and their flags.
const HEADER_LEN: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// A put's headers in HPACK (RFC 7541). They enter the dynamic table, to which later requests refer.
const FIRST_HEADERS: &[u8] = b"\x83\x86\x44\x14/etcdserverpb.KV/Put\x41\x04etcd\x5f\x10application/grpc";
const LATER_HEADERS: &[u8] = b"\x83\x86\xc0\xbf\xbe";

pub(crate) fn version() -> Result<String, Failure> {
    let said = output_of("etcd", &["--version"]);
    let version = said.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(version.ok_or("etcd is not installed: apt-get install etcd-server")?.to_owned())
}

/// The latency at `rate`, then the highest rate, of a fresh cluster with its data in `dir`.
pub(crate) fn measure(dir: &Path, rate: u32, duration: Span) -> Result<Metrics, Failure> {
    let (members, leader) = start(dir)?;
    let warmup = Span::new(duration.get() / 4);
    let mut connections = (0..CONNECTIONS).map(|_| Connection::open(leader)).collect::<io::Result<Vec<_>>>()?;
    open(&mut connections[..1], rate, warmup)?;
    let light = open(&mut connections[..1], rate, duration)?;
    closed(&mut connections, warmup)?;
    let meter = Meter::start(members.iter().map(Process::pid).collect());
    let since = clock::monotonic();
    let answered = closed(&mut connections, duration)?;
    let took = clock::monotonic().since(since);
    let (own_us, servers_us) = meter.used_us();
    Ok(Metrics::from([
        ("ordered_per_s", answered * 1e9 / count(took.get())),
        ("cpu_us", (own_us + servers_us) / answered),
        ("server_cpu_us", servers_us / answered),
        ("light_p50_us", percentile_us(&light, 50)),
        ("light_p99_us", percentile_us(&light, 99)),
    ]))
}

/// The members, and the leader's client port.
pub(crate) fn start(dir: &Path) -> Result<(Vec<Process>, u16), Failure> {
    let n = u16::from(SERVERS);
    let ports = Ports::reserve()?;
    let base = ports.first();
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let all: Vec<String> = (0..n).map(|at| format!("m{at}={}", url(base + n + at))).collect();
    let mut members = Vec::new();
    for at in 0..n {
        let client = url(base + at);
        let peer = url(base + n + at);
        let mut command = process::command("etcd");
        command.args(["--name", &format!("m{at}"), "--initial-cluster", &all.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.arg("--data-dir").arg(dir.join(format!("m{at}")));
        members.push(Process::start(&mut command, &dir.join(format!("log-{at}")))?);
    }
    let mut leader = None;
    process::wait_for(WAIT_MAX, || {
        let pages: io::Result<Vec<String>> = (base..base + n).map(metrics_page).collect();
        let at = pages.ok().and_then(|pages| pages.iter().position(|page| page.contains("\netcd_server_is_leader 1")));
        leader = at.and_then(|at| (base..).nth(at));
        leader.is_some()
    });
    let said = || std::fs::read_to_string(dir.join("log-0")).unwrap_or_default();
    Ok((members, leader.ok_or_else(|| format!("etcd elected no leader; it said: {}", said()))?))
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    let timeout = Some(Duration::from_nanos(WAIT_MAX.get()));
    stream.set_read_timeout(timeout)?;
    stream.set_write_timeout(timeout)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn metrics_page(port: u16) -> io::Result<String> {
    let mut stream = connect(port)?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    io::read_to_string(stream)
}

/// Sends `rate` puts a second. Returns their latencies, sorted.
fn open(connections: &mut [Connection], rate: u32, duration: Span) -> Result<Vec<Span>, Failure> {
    let mut due = clock::monotonic();
    let mut took = Vec::new();
    let until = due.plus(duration);
    let mut rng = fastrand::Rng::with_seed(due.get());
    while due < until {
        if clock::monotonic() >= due && connections[0].waiting.len() < IN_FLIGHT {
            connections[0].put();
            let gap = Duration::from_secs_f64(-(1.0 - rng.f64()).ln() / f64::from(rate));
            due = due.plus(Span::new(u64::try_from(gap.as_nanos())?));
        }
        exchange(connections, due, &mut took)?;
        if clock::monotonic() > until.plus(WAIT_MAX) {
            return Err("etcd does not keep up with the light load".into());
        }
    }
    drain(connections, &mut took)?;
    took.sort_unstable();
    Ok(took)
}

/// Keeps every connection's window full, and then waits for the rest. Returns the number of answers.
fn closed(connections: &mut [Connection], duration: Span) -> Result<f64, Failure> {
    let until = clock::monotonic().plus(duration);
    let mut took = Vec::new();
    while clock::monotonic() < until {
        for connection in &mut *connections {
            for _ in connection.waiting.len()..IN_FLIGHT {
                connection.put();
            }
        }
        exchange(connections, until, &mut took)?;
    }
    drain(connections, &mut took)?;
    Ok(count(took.len() as u64))
}

fn drain(connections: &mut [Connection], took: &mut Vec<Span>) -> Result<(), Failure> {
    let until = clock::monotonic().plus(WAIT_MAX);
    while connections.iter().any(|connection| !connection.waiting.is_empty()) {
        if clock::monotonic() >= until {
            return Err("etcd left puts unanswered".into());
        }
        exchange(connections, until, took)?;
    }
    Ok(())
}

/// Sends what is queued, waits for input until `until`, and adds the latencies of the answers in it.
fn exchange(connections: &mut [Connection], until: LocalTime, took: &mut Vec<Span>) -> Result<(), Failure> {
    for connection in &mut *connections {
        connection.stream.write_all(connection.output.drain(..).as_slice())?;
    }
    let mut polled: Vec<_> =
        connections.iter().map(|each| PollFd::new(each.stream.as_fd(), PollFlags::POLLIN)).collect();
    let wait = Duration::from_nanos(until.get().saturating_sub(clock::monotonic().get()));
    ppoll(&mut polled, Some(wait.into()), None)?;
    let readable: Vec<bool> = polled.iter().map(|each| each.any() == Some(true)).collect();
    let mut readable = connections.iter_mut().zip(readable).filter(|(_, is_readable)| *is_readable);
    readable.try_for_each(|(connection, _)| connection.receive(took))
}

struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
    puts: u32,
    /// When each unanswered put was sent, by stream.
    waiting: HashMap<u32, LocalTime>,
}

impl Connection {
    fn open(port: u16) -> io::Result<Self> {
        let output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut connection =
            Self { stream: connect(port)?, input: Vec::new(), output, puts: 0, waiting: HashMap::new() };
        connection.queue(SETTINGS, 0, 0, &[]);
        connection.queue(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
        Ok(connection)
    }

    fn queue(&mut self, kind: u8, flags: u8, stream: u32, body: &[u8]) {
        self.output.extend_from_slice(&(body.len() as u64).to_be_bytes()[5..]);
        self.output.extend_from_slice(&[kind, flags]);
        self.output.extend_from_slice(&stream.to_be_bytes());
        self.output.extend_from_slice(body);
    }

    fn put(&mut self) {
        let stream = 2 * self.puts + 1;
        self.queue(HEADERS, END_HEADERS, stream, if self.puts == 0 { FIRST_HEADERS } else { LATER_HEADERS });
        // gRPC's prefix for 71 bytes, then a PutRequest: field 1 is a key of 3 bytes, field 2 a value of 64.
        let message = format!("\0\0\0\0\x47\x0a\x03{:03}\x12\x40{stream:064}", self.puts % 1_000);
        self.queue(DATA, END_STREAM, stream, message.as_bytes());
        self.waiting.insert(stream, clock::monotonic());
        self.puts += 1;
    }

    fn receive(&mut self, took: &mut Vec<Span>) -> Result<(), Failure> {
        let mut input = std::mem::take(&mut self.input);
        let mut buffer = [0; 16_384];
        match self.stream.read(&mut buffer)? {
            0 => return Err("etcd closed a connection".into()),
            len => input.extend_from_slice(&buffer[..len]),
        }
        let now = clock::monotonic();
        let mut rest = &input[..];
        while let Some((&[l0, l1, l2, kind, flags, stream @ ..], after)) = rest.split_first_chunk::<HEADER_LEN>()
            && let Some((body, after)) = after.split_at_checked(usize::try_from(u32::from_be_bytes([0, l0, l1, l2]))?)
        {
            let stream = u32::from_be_bytes(stream);
            // A call that fails ends without a message.
            let has_ended = kind == RST_STREAM || (kind == HEADERS && flags & END_STREAM != 0);
            if kind == GOAWAY || (has_ended && self.waiting.contains_key(&stream)) {
                return Err(format!("etcd refused a put: {}", body.escape_ascii()).into());
            }
            match kind {
                DATA => took.extend(self.waiting.remove(&stream).map(|sent| now.since(sent))),
                SETTINGS if flags & ACK == 0 => self.queue(SETTINGS, ACK, 0, &[]),
                PING if flags & ACK == 0 => self.queue(PING, ACK, 0, body),
                _ => {}
            }
            rest = after;
        }
        self.input = rest.to_vec();
        Ok(())
    }
}
