//! Asks servers for their status over the network ([`ordain_wire::status`]).
//!
//! **Why a thread and a socket for each.** All are asked at once, and the kernel tells a connected socket that nobody
//! listens at the other end, so a server that is down is known at once and not after [`TIMEOUT`].
//! **Sizes.** An answer is no longer than its request, so the request is as long as the path is known to carry. If it
//! gets no answer, shorter ones follow. If metrics may have been cut off, one of full length follows, in fragments.
//! **Limits**: [`TIMEOUT`] in all. **Not here**: what the answers mean ([`super::report`]).
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use ordain_client::channel::Channel;
use ordain_client::cluster::Cluster;
use ordain_os::net::refusal::RefusedSend;
use ordain_os::{clock, route};
use ordain_server::description::{self, Description};
use ordain_stats::digest::unpack;
use ordain_stats::read::Snapshot;
use ordain_types::{Instance, SessionId, Span};
use ordain_wire::auth::principal_id;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::client::{ToClient, parse_to_client};
use ordain_wire::encryption::ClientHead;
use ordain_wire::status::{Look, StateView};
use ordain_wire::{
    BodyWriter, ClientEnvelope, ENVELOPE_LEN, Opened, PAYLOAD_DEFAULT, PAYLOAD_MAX, PAYLOAD_MIN, body_max,
};
use serde_json::{Map, json};

use super::report::Report;
use super::report::parts::Moment;

/// How long an answer is waited for.
pub(super) const TIMEOUT: Span = Span::millis(1_000);
/// Interval between retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Limits on the size of the request, attempt by attempt. Every IPv6 path carries 1232 bytes.
const SIZES: [usize; 5] = [PAYLOAD_DEFAULT, 1_232, PAYLOAD_DEFAULT, 1_232, PAYLOAD_MIN];
/// An answer that leaves fewer bytes unused than this may lack rows.
const ROW_MAX: usize = 128;

/// The status of each of these servers; `indexes` count from 0.
pub(super) fn all(cluster: &Cluster, indexes: &[usize]) -> Vec<Report> {
    std::thread::scope(|scope| {
        let asked: Vec<_> = indexes.iter().map(|index| scope.spawn(|| ask_one(cluster, *index))).collect();
        let replies = asked.into_iter().map(|asked| asked.join()).zip(indexes);
        replies.map(|(reply, index)| reply.unwrap_or_else(|_| unavailable(cluster, *index, "no_answer"))).collect()
    })
}

/// The hardware and settings of each server; `None` for one that is silent, or too old to tell.
pub(crate) fn descriptions(cluster: &Cluster) -> Vec<Option<Description>> {
    let question = &Question { nonce: description::NONCE, read: |state| Description::parse(state.figures) };
    std::thread::scope(|scope| {
        let ask = |server| scope.spawn(move || exchange(cluster, server, question, &mut None).ok().flatten());
        let asked: Vec<_> = cluster.servers.iter().copied().map(ask).collect();
        asked.into_iter().map(|asked| asked.join().ok().flatten()).collect()
    })
}

/// What is asked for, and how the reply is read.
struct Question<T> {
    nonce: u32,
    read: fn(&StateView<'_>) -> T,
}

fn unavailable(cluster: &Cluster, index: usize, why: &'static str) -> Report {
    Report::unavailable(u8::try_from(index + 1).unwrap_or(0), cluster.servers.len(), why)
}

fn ask_one(cluster: &Cluster, index: usize) -> Report {
    let Some(address) = cluster.servers.get(index) else { return unavailable(cluster, index, "no_answer") };
    let mut refused_here = None;
    // An odd nonce is never the one that asks for the description.
    let nonce = u32::try_from(clock::monotonic().get() & u64::from(u32::MAX)).unwrap_or(0) | 1;
    match exchange(cluster, *address, &Question { nonce, read: report }, &mut refused_here) {
        Ok(report) => report,
        Err(why) => Report { refused_here, ..unavailable(cluster, index, why) },
    }
}

/// Asks until the server replies, or returns why it did not. `refused` gets a send that this host has refused.
fn exchange<T>(
    cluster: &Cluster,
    server: SocketAddr,
    question: &Question<T>,
    refused: &mut Option<RefusedSend>,
) -> Result<T, &'static str> {
    let silent = |_| "no_answer";
    let socket = UdpSocket::bind(Cluster::local_for(server)).map_err(silent)?;
    if let Err(error) = socket.connect(server) {
        *refused = RefusedSend::of(&error, server);
        return Err("no_answer");
    }
    let full = cluster.payload_max.min(PAYLOAD_DEFAULT);
    let until = clock::monotonic().plus(TIMEOUT);
    let mut ask = |size: usize| {
        let left = Duration::from_nanos(until.since(clock::monotonic()).get());
        attempt(cluster, &socket, question, size, RETRY_INTERVAL.min(left), refused)
    };
    for most in SIZES {
        let size = route::path_payload_max(server).unwrap_or(full).clamp(PAYLOAD_MIN, full).min(most);
        let Some((report, len)) = ask(size)? else { continue };
        // An answer is no longer than its request. If it nearly fills a short one, rows may be missing.
        let may_be_cut_off = size < full && len + ROW_MAX > size;
        if !may_be_cut_off {
            return Ok(report);
        }
        // The path may drop fragments, and the short answer is then all that there is.
        return match ask(full) {
            Ok(Some((whole, _))) => Ok(whole),
            Ok(None) | Err(_) => Ok(report),
        };
    }
    Err("no_answer")
}

/// Sends one request of `size` bytes. Returns the report and the length of its datagram, if it comes within `wait`.
fn attempt<T>(
    cluster: &Cluster,
    socket: &UdpSocket,
    question: &Question<T>,
    size: usize,
    wait: Duration,
    refused: &mut Option<RefusedSend>,
) -> Result<Option<(T, usize)>, &'static str> {
    let request = request(cluster, question.nonce, size).ok_or("no_answer")?;
    let begun = clock::monotonic();
    match socket.send(&request) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Err("port_closed"),
        // A connected socket also fails with what ICMP has said of an earlier datagram, but never with this error.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
            *refused = socket.peer_addr().ok().and_then(|server| RefusedSend::of(&error, server));
        }
        _ => {}
    }
    let mut buffer = [0; PAYLOAD_MAX];
    loop {
        let left = wait.saturating_sub(Duration::from_nanos(clock::monotonic().since(begun).get()));
        if left.is_zero() || socket.set_read_timeout(Some(left)).is_err() {
            return Ok(None);
        }
        match socket.recv(&mut buffer) {
            Ok(len) => {
                if let Some(report) = answer(cluster, question, &buffer[..len]) {
                    return Ok(Some((report, len)));
                }
            }
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Err("port_closed"),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // The time is up, or ICMP says that the request was too long.
            Err(_) => return Ok(None),
        }
    }
}

fn request(cluster: &Cluster, nonce: u32, size: usize) -> Option<Vec<u8>> {
    let mut datagram = vec![0; size];
    let body_max = body_max(datagram.len());
    let mut body = BodyWriter::new(&mut datagram[ENVELOPE_LEN..ENVELOPE_LEN + body_max]);
    Look { nonce, room: body_max - HEAD_LEN }.put(&mut body).ok()?;
    let len = body.len();
    let principal = principal_id(&cluster.name).ok()?;
    let envelope = ClientEnvelope { instance: Instance::NONE, principal, session: SessionId::default() };
    let len = ClientHead::default().seal_in_clear(&mut datagram, &envelope, len, &cluster.key);
    datagram.truncate(len);
    Some(datagram)
}

/// Parses a reply; none if the datagram does not answer this request.
fn answer<T>(cluster: &Cluster, question: &Question<T>, datagram: &[u8]) -> Option<T> {
    let channel = Channel::new(principal_id(&cluster.name).ok()?, cluster.key);
    let mut plain = vec![0; datagram.len()];
    let Opened::Body(envelope, body) = channel.open(datagram, &mut plain).ok()? else { return None };
    parse_to_client(body, envelope.session).ok()?.find_map(|(_, message)| match message {
        ToClient::State(state) if state.nonce == question.nonce => Some((question.read)(&state)),
        _ => None,
    })
}

fn report(state: &StateView<'_>) -> Report {
    let [major, minor, patch] = state.version;
    let labels = [
        ("id", json!(state.server)),
        ("servers", json!(state.servers)),
        ("version", json!(format!("{major}.{minor}.{patch}"))),
    ];
    let labels: Map<_, _> = labels.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let read = Snapshot { labels, started_ns: state.started_ns, blocks: unpack(state.figures), ..Snapshot::default() };
    // By the server's own clocks: its wall clock need not agree with this host's.
    let supervisor = |name: &str| read.block("house").and_then(|block| block.value(name)).unwrap_or(0);
    let since = state.now_ns.saturating_sub(supervisor("written_local_ns"));
    let now = Moment { wall_ns: supervisor("written_ns").saturating_add(since), local_ns: state.now_ns };
    Report::asked(&read, now)
}
