//! The `ingress` role owns a client socket. It authenticates, parses and forwards requests, and packs the replies.
//!
//! - `authenticate` checks each datagram: its MAC, its address (`address_validation`; meanwhile it waits in
//!   `unvalidated`), and whether it is a copy (`connection`).
//! - `heavy_hitters`, `backlog` and `query_quota` share the rings to `order` fairly among principals.
//! - `runs` joins requests that follow each other.
//! - `long_data` passes on data that comes in pieces, and notes which readers take long data.
//! - `timing` times a sample of the requests, and `traffic` counts and probes each client.
//! - `reply_packer` packs and seals replies, within the size that `path_mtu` knows for the client.
//!
//! **Why.** Clients have their own socket, so a flood of requests cannot displace a peer's frames. Unauthenticated data
//! reaches no parser. Answers to one client share datagrams, since a datagram costs the same whatever its size.
//! **Invariants**: nothing unauthenticated is answered; every answer is sealed for the principal that sent the request,
//! and checked against the send limit of its address (`address_validation`). A request reaches `order` only from a
//! validated address, in a datagram that its connection has shown to be new (R-CONNECTION).
//! **Limits**: [`LOOKS_MAX`] status queries per turn. [`OPEN_MAX`] datagrams under construction; beyond that, the
//! oldest is sent early. A request that fits neither the ring to `order` nor the `backlog` is refused as `overloaded`.
//! The queue of refusals has a slot for every request that a worker can read between two turns.
//! **Not here**: processing and admitting requests (`order`).
//!
//! **Budget**: 260 instructions an entry to read its request and pack its answer (`bench/budget.rs`).
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;

use ordain_engine::backend::{Io, Received, SocketId};
use ordain_engine::link::Outlet;
use ordain_engine::ring::{Consumer, ring};
use ordain_engine::stop::Stop;
use ordain_engine::worker::{Now, Role, Turn};
use ordain_keys::LOCAL;
use ordain_keys::accepted::ClientKeys;
use ordain_keys::keyring::KeySlot;
use ordain_protocol::ledger::Seen;
use ordain_stats::cells::Run;
use ordain_stats::file::Owner;
use ordain_stats::metrics;
use ordain_types::{Instance, LocalTime, OrderNo, ParticipantSeq, Refusal, RequestNo, SessionId, Span, Timestamp};
use ordain_wire::address_validation::Challenge;
use ordain_wire::answer_run::AnswerRun;
use ordain_wire::auth::{is_monitor, principal_id};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::client::{Fault, REQUEST_HEAD_LEN, Refused, RequestView, ToServer, ToServerMessages, parse_to_server};
use ordain_wire::connection::{self as wire_connection, Connection};
use ordain_wire::data::echo::Echo;
use ordain_wire::data::send::SendView;
use ordain_wire::encryption::Encryption;
use ordain_wire::frame::RUN_MAX;
use ordain_wire::history::Landmark;
use ordain_wire::status::{Look, STATE_HEAD_LEN};
use ordain_wire::stop::StopWord;
use ordain_wire::timing::Timing;
use ordain_wire::{BodyWriter, ClientEnvelope, DropReason, Full, OVERHEAD, PAYLOAD_MAX, PAYLOAD_MIN, body_max};

use self::address_validation::{Addresses, Caller};
use self::backlog::Backlog;
use self::heavy_hitters::{HeavyHitters, RESERVE_ONE_IN};
use self::long_data::{to_reader, to_uploader};
use self::path_mtu::PathMtus;
use self::query_quota::QueryRing;
use self::reply_packer::{Packet, Packets};
pub use self::status::About;
use self::timing::{Recipient, Sampler};
use self::traffic::Traffic;
use self::unvalidated::Unvalidated;
use crate::description;
use crate::key_rotation::{NewKeys, usage};
use crate::messages::{
    Arrival, Done, Outgoing, PageSlot, QuerySlot, REPLY_MAX, Reading, Reply, RequestSlot, Trust, Want,
};
use crate::rights::denials::{Denials, Why};

mod address_validation;
mod authenticate;
mod backlog;
mod connection;
pub(crate) mod heavy_hitters;
mod long_data;
mod path_mtu;
mod query_quota;
mod reply_packer;
mod runs;
mod side_requests;
mod status;
mod timing;
mod traffic;
mod unvalidated;

/// Memory for address validation, connections, path MTUs and the counts of each client.
pub const PROOF_BYTES: usize = Addresses::BYTES
    + PathMtus::BYTES
    + Traffic::BYTES
    + Unvalidated::BYTES
    + DATAGRAMS * (size_of::<(Reply, Challenge)>() + size_of::<(Reply, Connection)>());
/// Memory for datagrams that wait for space in the ring.
pub const BACKLOG_BYTES: usize = Backlog::BYTES;
/// Memory for the quotas of queries, for each slot of their ring.
pub(crate) const QUOTA_BYTES: usize = QueryRing::SLOT_BYTES;
/// How soon the role checks again for space in the ring, if no answer wakes it.
const BACKLOG_POLL: Span = Span::micros(200);
/// Maximum number of clients with a datagram under construction in one turn.
pub const OPEN_MAX: usize = 32;
/// Maximum datagram size for the reply to a retry that states no size limit. Every IPv6 path carries this size.
const SAFE_PAYLOAD: u16 = 1_232;
/// How long a client must claim a low path MTU before that is logged. A stall can look like one for some seconds.
const NARROW_FOR: Span = Span::secs(6);
/// How long a stop word (the token that stops this server) is valid.
const STOP_WORD_TTL: Span = Span::secs(10);
/// The stop word of a reply that confirms the stop.
const STOP_CONFIRMED: u64 = 0;
/// The grant of a reply that says nothing about its client's credit.
const NO_GRANT: u16 = 0;
/// The count and the bytes of the requests that follow a lone request in its slot.
const NO_TAIL: (usize, usize) = (0, 0);
/// Maximum number of status queries ([`ordain_wire::status`]) answered in one turn.
pub const LOOKS_MAX: usize = 8;
/// Maximum number of datagrams that a worker reads between two turns, including some that arrive coalesced.
const DATAGRAMS: usize = 256 + 64;
/// Maximum number of messages taken from the ring in one turn.
const TAKE_MAX: usize = 4_096;

/// Maximum number of refusals by ingress itself between two turns: one for each request that the datagrams can hold.
#[must_use]
pub const fn refusals_max(payload: usize) -> usize {
    DATAGRAMS * (requests_max(body_max(payload)) + 1)
}

/// The most requests that a body can hold. The shortest names one participant, in four bytes.
const fn requests_max(body_len: usize) -> usize {
    body_len / (HEAD_LEN + REQUEST_HEAD_LEN + 4)
}

/// Everything needed to create the role.
#[derive(Debug)]
pub struct IngressSetup {
    /// Its first client socket. Each answer leaves through the socket at which its request came in.
    pub socket: SocketId,
    /// The keys of principals.
    pub keys: ClientKeys,
    /// Longest datagram.
    pub payload_max: usize,
    /// Client requests, to `order`.
    pub asked: Outlet<RequestSlot>,
    /// Replies to clients, from `order`.
    pub told: Consumer<Outgoing>,
    /// Queries and subscriptions, to `order`.
    pub queries: Outlet<QuerySlot>,
    /// How many of them one principal may have waiting.
    pub queries_per_key: usize,
    /// Pages of records, from `order`.
    pub pages: Consumer<PageSlot>,
    /// The role's metrics.
    pub counts: Owner<metrics::Ingress>,
    /// The data for status queries.
    pub about: About,
    /// Whether `order` has ended.
    pub done: Done,
    /// The stop signal. The role then ends once `order` has ended and all replies are sent.
    pub stop: Stop,
}

/// What the requests of one datagram have in common.
#[derive(Clone, Copy)]
struct Source {
    instance: Instance,
    received_at: LocalTime,
    /// The size limit that the client states.
    limit: Option<u16>,
    /// Its principal may not use the last slots of the ring.
    is_heavy: bool,
    landmark: Option<Landmark>,
    arrival: Arrival,
}

/// The role.
pub struct Ingress {
    /// Bit k is set if socket k has received a datagram.
    sockets: u64,
    keys: ClientKeys,
    new_keys: NewKeys<Box<ClientKeys>>,
    denials: Denials,
    encryption: Encryption,
    /// The messages of a decrypted datagram.
    plain: Box<[u8]>,
    requests: Outlet<RequestSlot>,
    heavy_hitters: HeavyHitters,
    /// Whether clients are counted and probed, and requests are sampled.
    is_measuring: bool,
    traffic: Traffic,
    sampler: Sampler,
    /// The requests so far in the datagram that is being read.
    requests_read: u64,
    replies: Consumer<Outgoing>,
    queries: QueryRing,
    addresses: Addresses,
    path_mtus: PathMtus,
    unvalidated: Unvalidated,
    backlog: Backlog,
    challenges: Vec<(Reply, Challenge)>,
    echoes: Vec<(Reply, Echo)>,
    connections: Vec<(Reply, Connection)>,
    pages: Consumer<PageSlot>,
    metrics: Owner<metrics::Ingress>,
    done: Done,
    stop: Stop,
    /// When the worker received the datagrams that it is passing to this role.
    now: LocalTime,
    /// The kernel's timestamp of the last of them.
    stamp: Option<Timestamp>,
    /// A datagram has come since the last turn.
    has_received: bool,
    packets: Packets,
    refusals: Vec<(Reply, Refused)>,
    /// The sender of a STOP, which is due either a stop word or confirmation that the server is stopping.
    stop_sender: Option<Reply>,
    secret: u64,
    about: About,
    /// A client that reports that longer datagrams do not reach it, and when it first reported that.
    narrow_path_client: Option<(SocketAddr, LocalTime)>,
    /// The last client that has asked for the shortest replies in this turn. They may still be too long for its path.
    suspect: Option<Reply>,
    looks: Vec<(Reply, Look)>,
    /// Buffers for one status reply and for its metrics.
    status_reply: Box<[u8]>,
    status_metrics: Box<[u8]>,
}

impl Ingress {
    /// Creates the role and allocates all its memory.
    #[must_use]
    pub fn new(setup: IngressSetup) -> Self {
        let payload_max = setup.payload_max;
        Self {
            sockets: 0,
            keys: setup.keys,
            // A ring that nothing fills, until `reloading` replaces it.
            new_keys: ring(1).1,
            denials: Denials::default(),
            encryption: Encryption::Off,
            plain: vec![0; PAYLOAD_MAX].into(),
            requests: setup.asked,
            replies: setup.told,
            queries: QueryRing::new(setup.queries, setup.queries_per_key),
            addresses: Addresses::new(),
            path_mtus: PathMtus::new(),
            unvalidated: Unvalidated::new(),
            backlog: Backlog::new(body_max(payload_max)),
            challenges: Vec::with_capacity(DATAGRAMS),
            echoes: Vec::with_capacity(DATAGRAMS),
            connections: Vec::with_capacity(DATAGRAMS),
            pages: setup.pages,
            metrics: setup.counts,
            done: setup.done,
            stop: setup.stop,
            now: LocalTime::default(),
            stamp: None,
            has_received: false,
            packets: Packets::new(payload_max),
            refusals: Vec::with_capacity(refusals_max(payload_max)),
            stop_sender: None,
            heavy_hitters: HeavyHitters::new(),
            is_measuring: true,
            traffic: Traffic::new(),
            sampler: Sampler::new(setup.about.started_ns),
            requests_read: 0,
            secret: RandomState::new().hash_one(0),
            about: setup.about,
            narrow_path_client: None,
            suspect: None,
            looks: Vec::with_capacity(LOOKS_MAX),
            status_reply: vec![0; PAYLOAD_MAX].into(),
            status_metrics: vec![0; PAYLOAD_MAX].into(),
        }
    }

    /// Makes the role take reloaded keys from this ring, and tell the log whom it refuses.
    pub(super) fn reloading(self, new_keys: NewKeys<Box<ClientKeys>>, denials: Denials) -> Self {
        Self { new_keys, denials, ..self }
    }

    fn deny(&mut self, reply: Reply, rule: &'static str) {
        self.denials.note(self.now, reply.principal, reply.address, Why::Rule(rule));
    }

    fn refuse(&mut self, reply: Reply, request: RequestNo, reason: Refusal, detail: u8) {
        let overloaded = reason == Refusal::Overloaded;
        let retry_after_us = if overloaded { 5_000 } else { 0 };
        self.queue_refusal(reply, Refused { request, retry_after_us, reason, is_final: !overloaded, detail });
    }

    fn queue_refusal(&mut self, reply: Reply, refused: Refused) {
        self.metrics.turned_away[usize::from(refused.reason.code()) - 1].add(1);
        self.traffic.on_refused(Caller::of(&reply), self.now);
        if self.refusals.len() == self.refusals.capacity() {
            self.metrics.client_out_full.add(1);
            return;
        }
        self.refusals.push((reply, refused));
    }

    /// R-CONNECTION: refuses a request that has come outside a connection. Nothing could tell it from a copy of one
    /// that was refused, so it must never be ordered.
    #[cold]
    fn refuse_without_connection(&mut self, reply: Reply, request: RequestNo) {
        self.deny(reply, "it sends requests without address validation or packet numbers; upgrade the client");
        // The refusal is not final, because it says nothing about the request's other attempts.
        let refused =
            Refused { request, retry_after_us: 0, reason: Refusal::Version, is_final: false, detail: Refused::UPGRADE };
        self.queue_refusal(reply, refused);
    }

    /// Notes in a datagram's connection that its requests are passed on now. Returns its packet number, and whether
    /// those of a later datagram may have gone first. `None` if the datagram is of no connection.
    #[inline(always)]
    fn note_arrival(&mut self, session: SessionId, body: &[u8], from: &Reply) -> Option<Arrival> {
        if from.trust != Trust::Proved {
            return None;
        }
        let packet = wire_connection::Packet::of(session, body)?;
        let caller = Caller::of(from);
        let is_overtaken = match self.addresses.connection(caller, self.now) {
            Some(window) => window.pass_on(packet),
            // The connection is forgotten, so nothing rules out that the datagram was overtaken.
            None => true,
        };
        Some(Arrival { packet: packet.short_number(), is_overtaken })
    }

    /// Handles the messages of an authentic datagram.
    fn read_body(&mut self, envelope: &ClientEnvelope, body: &[u8], from: Reply, received_at: LocalTime) {
        if from.key == KeySlot::Old {
            usage::note_old(envelope.principal, self.now, &self.metrics);
        }
        let limit = Some(from.room).filter(|limit| *limit > 0);
        if usize::from(from.room) == PAYLOAD_MIN {
            self.suspect = Some(from);
        }
        let Ok(mut messages) = parse_to_server(body, envelope.session) else {
            self.metrics.client_dropped[DropReason::Malformed.index()].add(1);
            self.deny(from, "it sends messages that this server cannot read; use a client of the servers' release");
            self.refuse(from, RequestNo::default(), Refusal::Malformed, Fault::Unreadable.code());
            return;
        };
        if is_monitor(from.principal) {
            for (session, message) in messages {
                self.monitor(Reply { session, ..from }, &message);
            }
            return;
        }
        let is_heavy = self.heavy_hitters.note(from.principal, body.len());
        let arrival = self.note_arrival(envelope.session, body, &from);
        let is_connected = arrival.is_some();
        let arrival = arrival.unwrap_or_default();
        while let Some((session, message)) = messages.next() {
            let reply = Reply { session, ..from };
            let since = messages.since();
            let landmark = messages.landmark();
            let source = Source { instance: envelope.instance, received_at, limit, is_heavy, landmark, arrival };
            match message {
                ToServer::Open(open) => self.on_open(reply, open.nonce, open.name, Some(source)),
                ToServer::Request(request) if is_connected => {
                    self.on_request(reply, &request, &[], &mut messages, source)
                }
                ToServer::Send(send) if is_connected => self.on_send(reply, &send, body, &mut messages, source),
                ToServer::Request(request) | ToServer::Send(SendView { request, .. }) => {
                    self.refuse_without_connection(reply, request.request);
                }
                ToServer::Fault(fault) => {
                    if fault.fault == Fault::DataTooLong {
                        self.metrics.data_too_long.add(1);
                    }
                    self.refuse(reply, fault.request, Refusal::Malformed, fault.fault.code());
                }
                // Nothing to free: a session takes no memory until one of its requests is ordered.
                ToServer::Close => {}
                ToServer::Stop(stop) => self.on_stop(reply, stop.word),
                ToServer::Backup(backup) => self.on_query(reply, source, since, Reading::Backup(backup)),
                ToServer::Look(look) => self.on_look(reply, look),
                ToServer::Relay(relay) => self.on_relay(reply, relay, source),
                ToServer::Find(find) => self.on_find(reply, &find, source),
                ToServer::Echo(echo) => self.on_echo(reply, echo),
                ToServer::End => self.on_end(reply),
                ToServer::Query(query) => self.on_query(reply, source, since, Reading::Query(query)),
                ToServer::Backlog(backlog) => self.on_query(reply, source, since, Reading::Backlog(backlog)),
                ToServer::Read(read) => self.on_query(to_reader(reply, body), source, since, Reading::Read(read)),
                ToServer::Subscribe(start) => {
                    self.on_query(to_reader(reply, body), source, since, Reading::Subscribe(start));
                }
            }
        }
        self.count_datagram(from, body.len());
    }

    /// How many requests may follow one more request into the ring to `order`; `None` if not even that one fits.
    ///
    /// A heavy sender must leave a reserve to the others. In a ring of 1,024, each of its requests needs 128 free
    /// slots: its own, and 127 that stay free. So with 130 free, the first request fits, and 2 may follow.
    #[inline(always)]
    fn room_for_tail(&mut self, is_heavy: bool) -> Option<usize> {
        let must_stay_free =
            if is_heavy { (self.requests.ring().capacity() / RESERVE_ONE_IN).saturating_sub(1) } else { 0 };
        // `room` counts free slots only up to its argument, and no run has more than `RUN_MAX` requests.
        let free = self.requests.room(must_stay_free + RUN_MAX);
        free.checked_sub(must_stay_free + 1)
    }

    /// Passes a request with all of its data to `order`, or refuses it if the ring is full. Similar requests that
    /// follow it in `next` go with it, as the tail of a run.
    #[inline(always)]
    fn on_request(
        &mut self,
        reply: Reply,
        request: &RequestView<'_>,
        data: &[u8],
        next: &mut ToServerMessages<'_>,
        source: Source,
    ) {
        let timed = self.sampler.choose(request.request, next.take_timed(), self.now);
        // For the metrics, note when a client begins or ceases to state that its path carries only short datagrams.
        if !request.retry && (source.limit.is_some() || self.narrow_path_client.is_some()) {
            self.note_size_limit(reply.address, source.limit);
        }
        let Some(tail_max) = self.room_for_tail(source.is_heavy) else {
            self.requests_read += 1;
            self.refuse(reply, request.request, Refusal::Overloaded, 0);
            return;
        };
        self.requests.push_weighted(
            #[inline(always)]
            |slot| {
                set_request(slot, reply, request, next.since(), source);
                slot.set_run(data, |space| {
                    // A request that asks for its timing goes alone: the slot keeps its times in the tail's space.
                    if next.is_at_request() && timed.is_none() {
                        // The call gets a copy, so that a lone request can stay in registers.
                        runs::take_tail(&{ *request }, data, next, tail_max, space)
                    } else {
                        NO_TAIL
                    }
                });
                if let Some(timed) = timed {
                    timing::mark(slot, timed, self.stamp);
                }
                self.requests_read += u64::from(slot.count());
                slot.count().into()
            },
        );
    }

    #[inline(never)]
    fn on_send(
        &mut self,
        reply: Reply,
        send: &SendView<'_>,
        body: &[u8],
        next: &mut ToServerMessages<'_>,
        source: Source,
    ) {
        if send.is_whole() {
            self.on_request(reply, &send.request, send.bytes, next, source);
        } else {
            self.on_piece(to_uploader(reply, body), send, next, source);
        }
    }

    /// A monitor may ask for the status, and for a session, which takes no memory and lets its requests be refused by
    /// name.
    #[cold]
    fn monitor(&mut self, reply: Reply, message: &ToServer<'_>) {
        let request = match message {
            ToServer::Look(look) => return self.on_look(reply, *look),
            ToServer::Open(open) => return self.on_open(reply, open.nonce, open.name, None),
            ToServer::Close | ToServer::End => return,
            ToServer::Request(request) | ToServer::Send(SendView { request, .. }) => request.request,
            _ => RequestNo::default(),
        };
        self.deny(reply, "a monitor's key can only read status");
        self.refuse(reply, request, Refusal::Malformed, Fault::Monitor.code());
    }

    /// Records the size limit that a client states in a first attempt. In a retry, the limit may be only a precaution.
    /// One client is watched at a time, and its limit is published once it has stated one for `NARROW_FOR`.
    fn note_size_limit(&mut self, address: SocketAddr, limit: Option<u16>) {
        match (limit, self.narrow_path_client) {
            (Some(limit), Some((client, since))) if client == address && self.now.since(since) >= NARROW_FOR => {
                self.metrics.narrow_client_bytes.set(limit.into());
            }
            (Some(_), None) => self.narrow_path_client = Some((address, self.now)),
            (None, Some((client, _))) if client == address => self.narrow_path_client = None,
            _ => {}
        }
    }

    /// LOOK: only a holder of the cluster key or a monitor may query the server's state. Anybody gets its description.
    fn on_look(&mut self, reply: Reply, look: Look) {
        let is_operator = principal_id(LOCAL) == Ok(reply.principal) || is_monitor(reply.principal);
        if !is_operator && look.nonce != description::NONCE {
            self.deny(reply, "reading status requires a monitor's key or the cluster key");
            self.metrics.client_dropped[DropReason::Principal.index()].add(1);
        } else if self.looks.len() == LOOKS_MAX || look.room < STATE_HEAD_LEN + reply.extras.nonce_len() {
            self.refuse(reply, RequestNo::default(), Refusal::Overloaded, 0);
        } else {
            // The reply, with its nonce, must be no longer than the query, and fit this server's datagrams.
            let room = look.room.min(self.packets.body_max - HEAD_LEN) - reply.extras.nonce_len();
            self.looks.push((reply, Look { room, ..look }));
        }
    }

    /// OPEN: the digest of the name must equal the envelope's principal.
    fn on_open(&mut self, reply: Reply, nonce: u64, name: &str, source: Option<Source>) {
        if principal_id(name) != Ok(reply.principal) {
            self.metrics.client_dropped[DropReason::Principal.index()].add(1);
            return;
        }
        self.denials.learn_name(self.now, reply.principal, reply.address, name);
        let pushed = self.requests.push_with(|slot| {
            slot.reply = reply;
            slot.want = Want::Open;
            slot.number = nonce;
            slot.instance = source.map_or(Instance::NONE, |source| source.instance);
            slot.set_landmark(source.and_then(|source| source.landmark));
            slot.at = self.now;
            slot.set_payload(name.as_bytes());
        });
        if pushed.is_err() {
            self.refuse(reply, RequestNo::default(), Refusal::Overloaded, 0);
        }
    }

    /// STOP: needs the cluster key and a stop word that this process issued recently. One is answered per turn.
    fn on_stop(&mut self, reply: Reply, word: u64) {
        if principal_id(LOCAL) != Ok(reply.principal) {
            self.deny(reply, "stopping a server needs the cluster key");
            self.metrics.client_dropped[DropReason::Principal.index()].add(1);
            return;
        }
        // A recorded STOP must not work later, so its word holds the time at which it was issued.
        if word != 0 && self.stop_word().wrapping_sub(word) < STOP_WORD_TTL.get() {
            self.stop.request_with_all();
        }
        // The reply confirms the stop, or else brings a fresh word. So a STOP with the word 0 only asks for one.
        self.stop_sender = Some(reply);
    }

    /// The current stop word: the time plus a secret of this process.
    const fn stop_word(&self) -> u64 {
        self.now.get().wrapping_add(self.secret)
    }

    /// END: best effort. If the ring is full, the session expires by itself.
    fn on_end(&mut self, reply: Reply) {
        let pushed = self.requests.push_with(|slot| {
            slot.reply = reply;
            slot.want = Want::End;
            slot.at = self.now;
            slot.set_payload(&[]);
        });
        if pushed.is_err() {
            self.metrics.client_out_full.add(1);
        }
    }

    fn on_query(&mut self, reply: Reply, source: Source, since: Option<OrderNo>, reading: Reading) {
        let seen =
            source.landmark.zip(since).map(|(landmark, seq)| Seen { seq: ParticipantSeq::new(seq.get()), landmark });
        let pushed = self.queries.push(QuerySlot { reply, instance: source.instance, reading: Some(reading), seen });
        if pushed.is_err() {
            self.refuse(reply, RequestNo::default(), Refusal::Overloaded, 0);
        }
    }

    /// Sends each CHALLENGE, CONNECTION and ECHO in its own datagram. The send limit does not apply: a CHALLENGE is
    /// hardly longer than the shortest datagram, an ECHO no longer than its probe, and a CONNECTION goes to a validated
    /// address.
    fn send_challenges(&mut self, io: &mut dyn Io) -> usize {
        let Self { packets, challenges, connections, echoes, keys, metrics, .. } = self;
        let mut send = |packet: &mut Packet| packet.send(io, keys, metrics);
        let count = challenges.len() + connections.len() + echoes.len();
        let mut send_alone = |reply: Reply, put: &dyn Fn(&mut BodyWriter<'_>) -> Result<(), Full>| {
            let mut bytes = [0; PAYLOAD_MAX];
            let mut body = BodyWriter::new(&mut bytes);
            let fits = put(&mut body);
            debug_assert!(fits.is_ok(), "the memory is of the size of a datagram");
            packets.add(&reply, Instance::NONE, NO_GRANT, body.bytes(), &mut send);
            packets.send_all(&mut send);
        };
        for (reply, challenge) in challenges.drain(..) {
            send_alone(reply, &|body| challenge.put(body));
        }
        for (reply, connection) in connections.drain(..) {
            send_alone(reply, &|body| connection.put(body));
        }
        for (reply, echo) in echoes.drain(..) {
            send_alone(reply, &|body| echo.put(body));
        }
        count
    }

    /// Sends this role's own replies, and then the answers and pages of `order`. Returns their number.
    fn send_replies(&mut self, io: &mut dyn Io) -> usize {
        let stop_reply = self.stop_sender.take().map(|reply| {
            // Until a STOP is accepted, the reply is a challenge: a nonzero word that the next STOP must repeat.
            let is_cluster_stopping = self.stop.is_with_all();
            let word = if is_cluster_stopping { STOP_CONFIRMED } else { self.stop_word().max(1) };
            (reply, StopWord { word })
        });
        let Self { packets, replies, pages, refusals, keys, metrics, now, about, looks, addresses, .. } = self;
        metrics.addresses_evicted.set(addresses.evicted());
        // `packets` calls this for each datagram that it closes. The datagram is emptied even if the anti-amplification
        // limit of its address keeps it from being sent.
        let mut send = |packet: &mut Packet| {
            if packet.len == 0 {
                return;
            }
            let caller = Caller { address: packet.address, principal: packet.envelope.principal };
            let len = OVERHEAD + packet.extras.nonce_len() + packet.len;
            if addresses.may_send(caller, packet.trust, len, *now) {
                packet.send(io, keys, metrics);
            } else {
                metrics.unproved_withheld.add(1);
                packet.len = 0;
            }
        };
        // A "look" is a status query.
        let mut reply_count = looks.len() + usize::from(stop_reply.is_some()) + refusals.len();
        for (reply, look) in looks.drain(..) {
            let status = about.answer(&look, *now, &mut self.status_reply, &mut self.status_metrics);
            packets.add(&reply, Instance::NONE, NO_GRANT, status, &mut send);
        }
        if let Some((reply, word)) = stop_reply {
            pack_own_reply(packets, &reply, |body| word.put(body), &mut send);
        }
        for (reply, refused) in refusals.drain(..) {
            pack_own_reply(packets, &reply, |body| refused.put(body), &mut send);
        }
        reply_count += pack_answers(packets, replies, &mut self.sampler, &mut self.traffic, metrics, *now, &mut send);
        reply_count += pages.pop_batch(TAKE_MAX, |slot| {
            packets.add(&slot.reply, slot.instance, NO_GRANT, slot.message(), &mut send);
        });
        metrics.told.add(reply_count as u64);
        packets.send_all(&mut send);
        reply_count
    }
}

/// Writes a request into a slot, without its data.
#[inline(always)]
fn set_request(
    slot: &mut RequestSlot,
    reply: Reply,
    request: &RequestView<'_>,
    since: Option<OrderNo>,
    source: Source,
) {
    slot.reply = reply;
    if request.retry && source.limit.is_none_or(|limit| limit > SAFE_PAYLOAD) {
        // The first answer may have been lost because its datagram was too long.
        slot.reply.room = SAFE_PAYLOAD;
    }
    slot.want = Want::Place;
    slot.number = request.request.get();
    slot.at = source.received_at;
    slot.tx = request.tx;
    slot.depth = request.depth;
    slot.is_retry = request.retry;
    slot.since = since;
    slot.set_landmark(source.landmark);
    slot.set_arrival(source.arrival);
    slot.instance = source.instance;
    slot.set_payload(request.participants.bytes());
}

/// Packs the message that `put` writes. This role's own replies name no instance and grant no credit.
#[inline(always)]
fn pack_own_reply(
    packets: &mut Packets,
    reply: &Reply,
    put: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    send: &mut impl FnMut(&mut Packet),
) {
    let mut bytes = [0; REPLY_MAX];
    let mut body = BodyWriter::new(&mut bytes);
    let fits = put(&mut body);
    debug_assert!(fits.is_ok(), "a STOP_WORD or a REFUSED fits every slot");
    packets.add(reply, Instance::NONE, NO_GRANT, body.bytes(), send);
}

/// Packs the answers that `order` has queued, and records how long they have waited. Returns their number.
#[inline(always)]
fn pack_answers(
    packets: &mut Packets,
    replies: &mut Consumer<Outgoing>,
    sampler: &mut Sampler,
    traffic: &mut Traffic,
    metrics: &metrics::Ingress,
    now: LocalTime,
    send: &mut impl FnMut(&mut Packet),
) -> usize {
    let ring_depth = replies.len() as u64;
    metrics.told_depth.set(ring_depth);
    metrics.told_high.raise(ring_depth);
    // Answers that were queued at the same time share one record in the histogram.
    let mut ring_waits = Run::default();
    let record_wait = |at, count: u32| metrics.answer_wait_ns.record_n(now.since(at).get(), count.into());
    let mut answer_count = 0;
    replies.pop_batch(TAKE_MAX, |slot| {
        if slot.bytes[0] == Timing::KIND {
            let recipient = sampler.finish(slot, metrics);
            if recipient == Recipient::Nobody {
                return;
            }
        } else if slot.bytes[0] == Refused::KIND {
            traffic.on_refused(Caller::of(&slot.reply), now);
        }
        answer_count += usize::from(slot.count);
        ring_waits.add_n(slot.at, slot.count.into(), record_wait);
        match AnswerRun::of_message(slot.message()) {
            Some(run) => packets.add_run(&slot.reply, slot.instance, slot.grant, run, send),
            None => packets.add(&slot.reply, slot.instance, slot.grant, slot.message(), send),
        }
    });
    ring_waits.end(record_wait);
    answer_count
}

impl Role for Ingress {
    fn name(&self) -> &'static str {
        "ingress"
    }

    fn datagram(&mut self, now: Now, got: Received<'_>) {
        self.now = now.local;
        self.stamp = got.stamp;
        self.has_received = true;
        self.sockets |= 1_u64.wrapping_shl(got.socket.get().into());
        self.receive(got.data, got.from, got.socket);
    }

    fn may_have_work(&self) -> bool {
        !(self.replies.is_empty() && self.pages.is_empty() && self.backlog.is_empty() && self.new_keys.is_empty())
            || self.stop.is_requested()
    }

    fn turn(&mut self, now: Now, _: bool, io: &mut dyn Io) -> Turn {
        // Most turns of a worker that also runs `order` are for a peer's datagram.
        let has_received = std::mem::take(&mut self.has_received);
        if !has_received && !self.may_have_work() {
            self.metrics.told_depth.set(0);
            return Turn::IDLE;
        }
        self.now = now.local;
        self.new_keys.pop_batch(1, |new| self.keys.replace(new));
        while let Some((client, bytes)) = io.narrow_path(self.sockets) {
            self.path_mtus.note(client.ip(), bytes, now.local);
        }
        let read = self.read_backlog();
        if let Some(client) = self.suspect.take() {
            io.suspect_path(client.socket.into(), client.address);
        }
        self.requests.flush();
        self.queries.flush();
        let mut sent = self.send_challenges(io);
        sent += self.send_replies(io);
        // `done` is read before the rings, so that they cannot get a last reply after they were found empty.
        if self.stop.is_requested() && self.done.is_set() && self.replies.is_empty() && self.pages.is_empty() {
            return Turn::FINISHED;
        }
        Turn::new(sent + read, if self.backlog.is_empty() { LocalTime::NEVER } else { now.local.plus(BACKLOG_POLL) })
    }
}
