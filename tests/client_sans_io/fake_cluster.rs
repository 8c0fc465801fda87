//! A test rig: the sans-I/O client and a scripted cluster that speaks the wire protocol.

use std::collections::BTreeMap;

use ordain::{Instance, NodeId, OrderNo, ParticipantSeq, Principal, Refusal, ServerId, Span, Timestamp, TxId};
use ordain_client::sans_io::{Ask, Choice, Config, Counters, End, Event, Machine, Proof, SubmitError};
use ordain_types::{LocalTime, RequestNo, SessionId};
use ordain_wire::answer::{AnswerHead, AnswerKind, AnswerSource, PartHead, put_answer};
use ordain_wire::auth::{ClusterKey, KeyCache};
use ordain_wire::bulk::{Extras, Seal};
use ordain_wire::client::{OpenedSession, Refused, RequestView, ToServer, parse_to_server};
use ordain_wire::connection::Packet;
use ordain_wire::data::echo::Echo;
use ordain_wire::since::as_session;
use ordain_wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, Notice, Opened, open_client};

pub(crate) const PAYLOAD: usize = 1472;
pub(crate) const INSTANCE: Instance = Instance::new(0xabc);

pub(crate) fn server_id(id: usize) -> ServerId {
    ServerId::from_index(id - 1).unwrap()
}

pub(crate) fn tx(number: u64) -> TxId {
    TxId::new(u128::from(number).to_le_bytes())
}

/// A REQUEST or SEND as a server saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) server: ServerId,
    pub(crate) session: SessionId,
    pub(crate) request: RequestNo,
    pub(crate) tx: TxId,
    pub(crate) retry: bool,
    pub(crate) ids: Vec<NodeId>,
    pub(crate) depth: u8,
    /// The order number that it names.
    pub(crate) since: Option<u64>,
    pub(crate) piece: Option<Piece>,
}

/// The data in a SEND.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) total: usize,
    pub(crate) offset: usize,
    pub(crate) bytes: Vec<u8>,
}

/// What became of a request, by the caller's mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Ordered(u64, Vec<(u32, u64, usize)>),
    Unanswered,
    Refused(Refusal, Span),
    InstanceChanged(Instance),
}

pub(crate) struct Places {
    pub(crate) parts: Vec<PartHead>,
}

impl AnswerSource for Places {
    fn total(&self) -> u8 {
        u8::try_from(self.parts.len()).unwrap()
    }
    fn part(&self, index: u8) -> PartHead {
        self.parts[usize::from(index)]
    }
    fn step(&self, index: u8, back: u8) -> (OrderNo, TxId) {
        (OrderNo::new(100 - u64::from(back)), tx(u64::from(index)))
    }
}

pub(crate) struct Rig {
    pub(crate) machine: Machine,
    keys: KeyCache,
    key: ClusterKey,
    principal: Principal,
    pub(crate) instance: Instance,
    /// The notice that the servers send; by default it states no credit.
    pub(crate) notice: Notice,
    /// The last order number that the servers report.
    pub(crate) last: u64,
    pub(crate) now: LocalTime,
    /// Datagrams that the client sent and the test has not read yet.
    pub(crate) sent: Vec<(ServerId, Vec<u8>)>,
    /// Sessions for which the client sent END.
    pub(crate) over: Vec<(ServerId, SessionId)>,
    /// The servers that answer no OPEN.
    pub(crate) dead: Vec<ServerId>,
    /// The servers say that they answer probes. They always do.
    pub(crate) echoes: bool,
    /// The server of each OPEN that the client has sent.
    pub(crate) opens: Vec<ServerId>,
    /// The last datagram that a server has read.
    pub(crate) packet: Packet,
    pub(crate) notes: Notes,
    nonce: u64,
    pub(crate) next_user: u64,
}

impl Rig {
    pub(crate) fn new(change: impl FnOnce(&mut Config)) -> Self {
        Self::of(|config| Machine::new(config).unwrap(), change)
    }

    pub(crate) fn of(machine: fn(Config) -> Machine, change: impl FnOnce(&mut Config)) -> Self {
        let key = ClusterKey::from_bytes([7; 32]);
        let principal = ordain_types::principal::principal_id("local").unwrap();
        let mut config = Config::new(3, "local".to_owned(), key.principal(principal), 1);
        config.choice = Choice::Server(server_id(1));
        config.instance = INSTANCE;
        change(&mut config);
        Self {
            machine: machine(config),
            keys: KeyCache::new(&key),
            key,
            principal,
            instance: INSTANCE,
            notice: Notice::default(),
            last: 0,
            now: LocalTime::new(1_000_000),
            sent: Vec::new(),
            over: Vec::new(),
            dead: Vec::new(),
            echoes: false,
            opens: Vec::new(),
            packet: Packet::default(),
            notes: Notes::default(),
            nonce: 0,
            next_user: 0,
        }
    }

    /// With all its sessions open.
    pub(crate) fn open(change: impl FnOnce(&mut Config)) -> Self {
        Self::open_with(Notice::default(), change)
    }

    /// With all its sessions open, at servers that send this notice.
    pub(crate) fn open_with(notice: Notice, change: impl FnOnce(&mut Config)) -> Self {
        let mut rig = Self::new(change);
        rig.notice = notice;
        rig.flush();
        rig.serve_opens();
        assert_eq!(rig.machine.sessions_open(), rig.machine.sessions());
        rig
    }

    /// With all its sessions open, at servers that answer probes.
    pub(crate) fn open_with_echoes(change: impl FnOnce(&mut Config)) -> Self {
        let mut rig = Self::new(change);
        rig.echoes = true;
        rig.seen();
        rig
    }

    pub(crate) fn flush(&mut self) {
        while let Some(server) = self.machine.output() {
            let mut buf = vec![0; PAYLOAD];
            let len = self.machine.fill(self.now, server, &mut buf);
            assert!(len > 0);
            buf.truncate(len);
            self.sent.push((server, buf));
        }
    }

    /// The client ends.
    pub(crate) fn end(&mut self) {
        while let Some(server) = self.machine.ends_at() {
            let mut buf = vec![0; PAYLOAD];
            let len = self.machine.fill_ends(&mut buf);
            buf.truncate(len);
            self.sent.push((server, buf));
        }
        assert!(self.serve_opens().is_empty());
    }

    pub(crate) fn pass(&mut self, span: Span) {
        self.now = self.now.plus(span);
        let machine = &mut self.machine;
        let notes = &mut self.notes;
        machine.tick(self.now, &mut |event| notes.take(&event));
        self.flush();
    }

    pub(crate) fn submit_with(&mut self, ids: &[u32], depth: u8) -> Result<u64, SubmitError> {
        let ids: Vec<NodeId> = ids.iter().copied().map(NodeId::new).collect();
        let user = self.next_user;
        self.machine.submit(self.now, &Ask { tx: tx(user), participants: &ids, depth, user })?;
        self.next_user += 1;
        Ok(user)
    }

    pub(crate) fn submit(&mut self) -> u64 {
        self.submit_with(&[1, 2], 0).unwrap()
    }

    /// Submits a request that its first server does not answer; returns both attempts.
    pub(crate) fn submit_unanswered(&mut self) -> (u64, Seen, Seen) {
        let user = self.submit();
        let first = self.seen().remove(0);
        self.pass(Span::millis(50));
        (user, first, self.seen().remove(0))
    }

    /// Answers every OPEN sent so far; returns the requests.
    pub(crate) fn serve_opens(&mut self) -> Vec<Seen> {
        let mut requests = Vec::new();
        for (server, datagram) in std::mem::take(&mut self.sent) {
            let Ok(Opened::Body(envelope, body)) = open_client(&datagram, &mut self.keys) else { panic!("no client") };
            self.packet = Packet::of(envelope.session, body).unwrap_or_default();
            if let Some(echo) = Echo::of(body) {
                self.say(server, envelope.session, |body| echo.put(body).unwrap());
                continue;
            }
            let mut opened = Vec::new();
            let mut messages = parse_to_server(body, envelope.session).unwrap();
            while let Some((session, message)) = messages.next() {
                let seen = |view: RequestView<'_>, piece| Seen {
                    server,
                    session,
                    request: view.request,
                    tx: view.tx,
                    retry: view.retry,
                    ids: view.participants.iter().collect(),
                    depth: view.depth,
                    since: messages.since().map(OrderNo::get),
                    piece,
                };
                match message {
                    ToServer::Open(open) => opened.push(open.nonce),
                    ToServer::Request(view) => requests.push(seen(view, None)),
                    ToServer::Send(send) => {
                        let total = send.total;
                        let offset = send.offset;
                        let bytes = send.bytes.to_vec();
                        let piece = Piece { total, offset, bytes };
                        requests.push(seen(send.request, Some(piece)));
                    }
                    ToServer::End => self.over.push((server, session)),
                    other => panic!("{other:?}"),
                }
            }
            for nonce in opened {
                self.opens.push(server);
                if self.dead.contains(&server) {
                    continue;
                }
                self.nonce += 1;
                let session = SessionId { created: Timestamp::new(5), nonce: self.nonce };
                let id = server.id();
                let payload_max = 1472;
                let opened =
                    OpenedSession { nonce, session, window: 64, payload_max, credit: 64, server: id, servers: 3 };
                let session = as_session(OrderNo::new(self.last));
                self.say(server, session, |body| opened.put(body).unwrap());
            }
        }
        requests
    }

    /// Everything sent since the last call.
    pub(crate) fn seen(&mut self) -> Vec<Seen> {
        self.flush();
        self.serve_opens()
    }

    /// The same after a silence, when requests wait for the reply to a probe.
    pub(crate) fn seen_after_probe(&mut self) -> Vec<Seen> {
        assert!(self.seen().is_empty(), "no request passes the probe");
        self.seen()
    }

    pub(crate) fn say(&mut self, server: ServerId, session: SessionId, put: impl FnOnce(&mut BodyWriter<'_>)) {
        let datagram = self.sealed(session, put);
        self.hear(server, &datagram);
    }

    pub(crate) fn sealed(&self, session: SessionId, put: impl FnOnce(&mut BodyWriter<'_>)) -> Vec<u8> {
        let mut buf = vec![0; PAYLOAD];
        let mut body = BodyWriter::new(&mut buf[ENVELOPE_LEN..PAYLOAD - 16]);
        put(&mut body);
        let len = body.len();
        let envelope = ClientEnvelope { instance: self.instance, principal: self.principal, session };
        let offer = Extras::offer(false).with_aegis();
        let offer = if self.echoes { offer.with_upload_acks() } else { offer };
        let seal = Seal { key: &self.key.principal(self.principal), aes: None, offer };
        let len = seal.for_client(&mut buf, &envelope, self.notice, len);
        buf.truncate(len);
        buf
    }

    pub(crate) fn hear(&mut self, server: ServerId, datagram: &[u8]) {
        let machine = &mut self.machine;
        let notes = &mut self.notes;
        machine.receive(self.now, server, datagram, &mut |event| notes.take(&event));
    }

    pub(crate) fn head(&self, seen: &Seen, order: u64) -> AnswerHead {
        let ts = Timestamp::new(order);
        let order = OrderNo::new(order);
        AnswerHead { request: seen.request, order, ts, instance: self.instance, provisional: false }
    }

    pub(crate) fn places(seen: &Seen) -> Places {
        let part = |id: &NodeId| PartHead { id: *id, seq: ParticipantSeq::new(9), depth: seen.depth };
        Places { parts: seen.ids.iter().map(part).collect() }
    }

    pub(crate) fn answer(&mut self, from: ServerId, seen: &Seen, order: u64) {
        self.last = self.last.max(order);
        let head = self.head(seen, order);
        let places = Self::places(seen);
        self.say(from, seen.session, |body| {
            assert_eq!(put_answer(body, AnswerKind::Answer, &head, &places, 0).unwrap(), places.total());
        });
    }

    pub(crate) fn refuse(&mut self, seen: &Seen, reason: Refusal, is_final: bool, retry_after_us: u32) {
        let refused = Refused { request: seen.request, retry_after_us, reason, is_final, detail: 0 };
        self.say(seen.server, seen.session, |body| refused.put(body).unwrap());
    }

    pub(crate) fn counters(&self) -> Counters {
        self.machine.counters()
    }
}

/// The reported results of requests, by the caller's mark.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    pub(crate) ended: BTreeMap<u64, Ended>,
    /// Provisional order numbers.
    pub(crate) told: BTreeMap<u64, u64>,
    /// Whether each provisional answer was confirmed.
    pub(crate) proofs: BTreeMap<u64, Proof>,
    pub(crate) instances: Vec<(Instance, Instance)>,
}

impl Notes {
    fn take(&mut self, event: &Event<'_>) {
        match event {
            Event::Done(done) => {
                let end = match done.end {
                    End::Ordered(view) => {
                        assert!(view.is_whole() && !view.head().provisional);
                        let parts = view.parts().map(|part| (part.id.get(), part.seq.get(), part.history.len()));
                        Ended::Ordered(view.head().order.get(), parts.collect())
                    }
                    End::Unanswered => Ended::Unanswered,
                    End::Refused(verdict) => Ended::Refused(verdict.refusal, verdict.retry_after),
                    End::InstanceChanged(to) => Ended::InstanceChanged(to),
                };
                assert!(self.ended.insert(done.user, end).is_none(), "request {} ended twice", done.user);
                assert_eq!(done.early.is_some(), self.told.contains_key(&done.user));
                self.proofs.extend(done.early.map(|early| (done.user, early.proof)));
            }
            Event::Provisional(done) => {
                let End::Ordered(view) = done.end else { panic!("{:?}", done.end) };
                assert!(view.is_whole() && done.early.is_some_and(|early| early.proof == Proof::Open));
                assert!(!self.ended.contains_key(&done.user), "request {} told after its end", done.user);
                let told = self.told.insert(done.user, view.head().order.get());
                assert!(told.is_none(), "request {} told early twice", done.user);
            }
            Event::InstanceChanged { from, to } => self.instances.push((*from, *to)),
            Event::OtherVersion(..) => panic!("{event:?}"),
        }
    }
}
