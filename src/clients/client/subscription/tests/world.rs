//! A subscriber, a model of three servers, and a path with delay, loss, duplication and reordering, in simulated time.
use std::collections::BTreeMap;

use ordain_types::{
    Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Principal, Refusal, RequestNo, ServerId, ServerSet,
    SessionId, Timestamp, TxId, updated,
};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::client::{Refused, parse_to_client};
use ordain_wire::command::{BacklogState, Change, Declined};
use ordain_wire::data::backlog::{Action, BacklogsHead};
use ordain_wire::data::read::{Cursor, PAGE_CHARGE, Subscribe, TAIL_PROBES, Transactions};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::{self, TRANSACTION_MAX};
use ordain_wire::{BodyWriter, Full, OVERHEAD, PAYLOAD_DEFAULT, body_max};

use crate::subscription::machine::{Config, Machine};
use crate::subscription::outgoing::{Message, Outgoing};
use crate::subscription::{Position, SubscriptionError};

pub(super) const US: u64 = 1_000;
pub(super) const MS: u64 = 1_000 * US;
pub(super) const HERE: Instance = Instance::new(7);
pub(super) const BUFFER: usize = 1 << 20;
const ME: NodeId = NodeId::new(0);
const BEGIN: u64 = 1 << 40;

/// The participant's transaction with this number. Some are longer than any page.
fn encoded(number: u64) -> Vec<u8> {
    let (parts, len) = if number % 50 == 7 { (64, 1_024) } else { (1 + number % 3, number * 37 % 5 * 30) };
    let parts = (0..u32::try_from(parts).unwrap()).map(|id| (NodeId::new(id), ParticipantSeq::new(number)));
    let data: Vec<u8> = (0..len).map(|at| (at + number).to_le_bytes()[0]).collect();
    let head = (OrderNo::new(3 * number), Timestamp::new(number), TxId::default());
    transaction::write(&mut [0; TRANSACTION_MAX], head, parts, Principal::new(number), &data).to_vec()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Up,
    Dead,
    /// It delivers nothing from this number on, and does not know it.
    Lagging(u64),
    /// The same, and it says so.
    Stalled(u64),
    Draining,
    Refuses(Refusal, u8),
    /// It has no slot for another subscriber.
    Full,
    Of(Instance),
    RetainsFrom(u64),
    /// It lacks every transaction, and leaves them to the servers that have archives.
    WithoutArchive,
}

/// A subscription at a server.
#[derive(Clone, Copy)]
struct Slot {
    id: u32,
    next: Cursor,
    spent: u64,
    granted: u64,
    reply_max: usize,
    renewed: u64,
    /// When the last page left, and how many tail probes have followed the last with bytes.
    sent: u64,
    probes: usize,
}

#[derive(Clone)]
enum Datagram {
    ToServer(Outgoing),
    ToClient(ServerId, Instance, Vec<u8>),
}

pub(super) struct World {
    pub(super) machine: Machine,
    pub(super) random: fastrand::Rng,
    pub(super) now: u64,
    pub(super) round_trip: u64,
    /// In percent, of each datagram. As many are duplicated, and as many are delayed.
    pub(super) loss: u32,
    /// Longer datagrams are dropped.
    pub(super) path_max: usize,
    /// How many were dropped for that.
    pub(super) too_long: u64,
    pub(super) states: [State; 3],
    /// The number that the sequence gives next, and the interval at which it grows; 0 if it does not.
    pub(super) end: u64,
    pub(super) interval: u64,
    /// What is acknowledged, if the participant is registered.
    pub(super) acked: Option<u64>,
    /// The caller takes at most so many transactions at a time.
    pub(super) batch_max: usize,
    /// The last transaction that the caller has checked.
    pub(super) last: u64,
    /// Datagrams that the subscriber has sent, and bytes of transactions that the servers have sent.
    pub(super) sent: u64,
    pub(super) served: usize,
    slots: [Option<Slot>; 3],
    flying: BTreeMap<(u64, u64), Datagram>,
    count: u64,
    /// The subscriber's socket buffer.
    pub(super) inbox: Vec<(ServerId, Instance, Vec<u8>)>,
    grown: u64,
}

impl World {
    /// `count` transactions are ordered, and the subscriber is at `position`.
    pub(super) fn new(seed: u64, position: Position, count: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        Self {
            machine: Self::machine(random.u64(..), position, BEGIN),
            random,
            now: BEGIN,
            round_trip: 200 * US,
            loss: 0,
            path_max: PAYLOAD_DEFAULT,
            too_long: 0,
            states: Default::default(),
            end: count + 1,
            interval: 0,
            acked: None,
            batch_max: usize::MAX,
            last: position.seq.get(),
            sent: 0,
            served: 0,
            slots: [None; 3],
            flying: BTreeMap::new(),
            count: 0,
            inbox: Vec::new(),
            grown: BEGIN,
        }
    }

    fn machine(seed: u64, position: Position, now: u64) -> Machine {
        let servers = ServerSet::all(3);
        let payload_max = PAYLOAD_DEFAULT;
        let config =
            Config { participant: Some(ME), position, may_skip: false, servers, payload_max, buffer: BUFFER, seed };
        Machine::new(&config, LocalTime::new(now))
    }

    /// Restarts the subscriber from its position. It has another socket and session.
    pub(super) fn restart(&mut self) {
        self.machine = Self::machine(self.random.u64(..), self.machine.position(), self.now);
        self.flying = Default::default();
        self.inbox = Default::default();
        self.slots = Default::default();
    }

    pub(super) fn server(&self) -> usize {
        self.machine.server().unwrap().index()
    }

    /// Runs until `is_done`, and returns how long that took.
    #[track_caller]
    pub(super) fn until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<u64, SubscriptionError> {
        let began = self.now;
        while !is_done(self) {
            assert!(self.now < began + 600_000 * MS, "stuck at {}: {:#?}", self.last, self.machine);
            self.call()?;
            if !is_done(self) && !self.machine.is_ready() {
                let due = self.machine.due().get();
                assert!(due > self.now, "it spins: {:#?}", self.machine);
                self.pass(due, true);
            }
        }
        Ok(self.now - began)
    }

    #[track_caller]
    pub(super) fn run(&mut self, long: u64) {
        let until = self.now + long;
        self.until(|world| world.now >= until).unwrap();
    }

    /// Runs until the caller has all that is ordered now.
    #[track_caller]
    pub(super) fn catch_up(&mut self) -> u64 {
        let last = self.end - 1;
        self.until(|world| world.last >= last).unwrap()
    }

    /// One call of `next_batch`. Checks that exactly the next transactions come.
    pub(super) fn call(&mut self) -> Result<(), SubscriptionError> {
        let now = LocalTime::new(self.now);
        self.machine.advance(now);
        for (server, instance, body) in std::mem::take(&mut self.inbox) {
            for (_, message) in parse_to_client(&body, SessionId::default()).unwrap() {
                self.machine.on_message(now, server, instance, &message);
            }
        }
        let batch = self.machine.take(self.batch_max);
        while let Some(outgoing) = self.machine.poll(now) {
            self.sent += 1;
            self.send(&Datagram::ToServer(outgoing));
        }
        let batch = batch?;
        for tx in batch.iter() {
            self.last += 1;
            let head = (tx.order, tx.ts, tx.tx);
            let sender = tx.sender.unwrap_or(Principal::new(0));
            assert_eq!(
                transaction::write(&mut [0; TRANSACTION_MAX], head, tx.parts(), sender, tx.data),
                encoded(self.last)
            );
            assert_eq!(tx.seq.get(), self.last);
        }
        assert_eq!(batch.position().seq.get(), self.last);
        Ok(())
    }

    /// Lets time pass without the subscriber. If `wakes`, a datagram for it ends that.
    pub(super) fn pass(&mut self, until: u64, wakes: bool) {
        while self.now < until && (!wakes || self.inbox.is_empty()) {
            let arrival = self.flying.first_key_value().map_or(u64::MAX, |(key, _)| key.0);
            self.now = until.min(arrival).min(self.now + MS);
            let grown = (self.now - self.grown).checked_div(self.interval);
            self.grown = grown.map_or(self.now, |count| self.grown + count * self.interval);
            self.end += grown.unwrap_or(0);
            while let Some(first) = self.flying.first_entry().filter(|first| first.key().0 <= self.now) {
                match first.remove() {
                    Datagram::ToServer(outgoing) => self.serve(&outgoing),
                    Datagram::ToClient(server, instance, body) => self.inbox.push((server, instance, body)),
                }
            }
            for at in 0..3 {
                self.push(at, false);
            }
        }
    }

    fn happens(&mut self) -> bool {
        self.random.u32(0..100) < self.loss
    }

    fn send(&mut self, datagram: &Datagram) {
        for _ in 0..=u8::from(self.happens()) {
            let late = if self.happens() { self.random.u64(0..self.round_trip) } else { 0 };
            self.count += 1;
            if !self.happens() {
                self.flying.insert((self.now + self.round_trip / 2 + late, self.count), datagram.clone());
            }
        }
    }

    fn reply(&mut self, at: usize, write: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>) {
        let mut bytes = [0; PAYLOAD_DEFAULT];
        let mut body = BodyWriter::new(&mut bytes);
        write(&mut body).unwrap();
        let instance = if let State::Of(other) = self.states[at] { other } else { HERE };
        if body.len() + OVERHEAD <= self.path_max {
            self.send(&Datagram::ToClient(ServerId::from_index(at).unwrap(), instance, body.bytes().to_vec()));
        } else {
            self.too_long += 1;
        }
    }

    fn refuse(&mut self, at: usize, reason: Refusal, detail: u8) {
        let refused = Refused { request: RequestNo::default(), retry_after_us: 0, reason, is_final: false, detail };
        self.reply(at, |body| refused.put(body));
    }

    fn serve(&mut self, outgoing: &Outgoing) {
        let at = outgoing.server.index();
        match (self.states[at], outgoing.message) {
            (State::Dead, _) => {}
            (State::Refuses(reason, detail), _) => self.refuse(at, reason, detail),
            (State::Of(_), _) => self.refuse(at, Refusal::WrongInstance, 0),
            (State::Full, Message::Subscribe(_)) => self.refuse(at, Refusal::Overloaded, 0),
            (State::WithoutArchive, Message::Read(_)) => self.refuse(at, Refusal::NotMember, Refused::NO_ARCHIVE),
            (_, Message::Subscribe(subscribe)) => self.subscribe(at, &subscribe, outgoing.reply_max),
            (_, Message::Read(read)) => {
                let Lookup::Participant(ME, from) = read.query.lookup else { panic!("{read:?}") };
                let from = Cursor::new(from.get(), read.offset);
                let (page, bytes) = self.page(at, from, read.query.limit.into(), outgoing.reply_max);
                self.reply(at, |body| updated!(page, id = read.query.id, bytes = &bytes).put(body));
            }
            (_, Message::Question(question)) => panic!("no subscriber here stays behind a standby: {question:?}"),
            (_, Message::Ack(backlog)) => {
                let Action::Change(Change::Ack { seq }) = backlog.action else { panic!("{backlog:?}") };
                assert!(seq.get() <= self.last, "acknowledged before it was handed out");
                let head = updated!(
                    BacklogsHead::default(),
                    default_quota = 1 << 20,
                    declined = self.acked.is_none().then_some(Declined::NotRegistered)
                );
                let last = ParticipantSeq::new(self.end - 1);
                let oldest = None;
                let acked = self.acked.map(ParticipantSeq::new);
                let state = acked.map(|acked| BacklogState::from_parts(ME, acked, last, 0, 1 << 20, oldest));
                self.reply(at, |body| head.put(body, state));
                self.acked = self.acked.map(|acked| acked.max(seq.get()));
            }
        }
    }

    fn subscribe(&mut self, at: usize, subscribe: &Subscribe, reply_max: usize) {
        let &Subscribe { id, from, spent, credit, cancel, .. } = subscribe;
        if self.slots[at].is_some_and(|slot| id < slot.id) {
            return;
        }
        let new = Slot { id, next: from, spent, granted: 0, reply_max, renewed: 0, sent: 0, probes: TAIL_PROBES.len() };
        let slot = self.slots[at].filter(|slot| slot.id == id).unwrap_or(new);
        let granted = slot.granted.max(spent + u64::from(credit));
        self.slots[at] = (!cancel).then_some(Slot { granted, reply_max, renewed: self.now, ..slot });
        self.push(at, true);
    }

    fn push(&mut self, at: usize, mut must_reply: bool) {
        let is_gone = matches!(self.states[at], State::Dead | State::Refuses(..) | State::Of(_));
        self.slots[at].take_if(|slot| is_gone || self.now > slot.renewed + 5_000 * MS);
        while let Some(mut slot) = self.slots[at] {
            let limit = if slot.spent < slot.granted { u64::MAX } else { 0 };
            let (page, bytes) = self.page(at, slot.next, limit, slot.reply_max);
            let is_probe = TAIL_PROBES.get(slot.probes).is_some_and(|pause| self.now >= slot.sent + pause.get());
            if !std::mem::take(&mut must_reply) && bytes.is_empty() && !is_probe {
                return;
            }
            slot.probes = if bytes.is_empty() { slot.probes + usize::from(is_probe) } else { 0 };
            slot.spent += if bytes.is_empty() { 0 } else { bytes.len() as u64 + PAGE_CHARGE };
            self.slots[at] = Some(Slot { next: page.next, sent: self.now, ..slot });
            self.reply(at, |body| updated!(page, id = slot.id, spent = slot.spent, bytes = &bytes).put(body));
        }
    }

    fn page(&mut self, at: usize, asked: Cursor, limit: u64, reply_max: usize) -> (Transactions<'static>, Vec<u8>) {
        let state = self.states[at];
        let end = if let State::Lagging(end) | State::Stalled(end) = state { end } else { self.end };
        if state == State::WithoutArchive {
            return (updated!(Transactions::default(), stalled = true, from = asked, next = asked, end), Vec::new());
        }
        let from = asked.max(Cursor::new(if let State::RetainsFrom(oldest) = state { oldest } else { 1 }, 0));
        let room = body_max(reply_max) - HEAD_LEN - Transactions::HEAD_LEN;
        let mut bytes = Vec::new();
        let mut next = from;
        while next.number < end.min(from.number.saturating_add(limit)) && bytes.len() < room {
            let rest = &encoded(next.number)[next.offset.into()..];
            let len = rest.len().min(room - bytes.len());
            bytes.extend_from_slice(&rest[..len]);
            let within = Cursor::new(next.number, next.offset + u16::try_from(len).unwrap());
            next = if len == rest.len() { Cursor::new(next.number + 1, 0) } else { within };
        }
        self.served += bytes.len();
        let stalled = matches!(state, State::Stalled(_));
        let draining = state == State::Draining;
        let more = next.number < end;
        let gone_below = from > asked;
        (updated!(Transactions::default(), more, gone_below, stalled, draining, from, next, end), bytes)
    }
}
