//! The messages between a server's roles: the fixed-size slots of their rings.
//!
//! **Why.** A slot is filled and read in place. A request with two participants touches two cache lines, however large
//! the slot is. Answers cross the ring in wire format, so only one role encodes.
//! A slot holds a run of requests, or of answers. A run takes as much of its ring as its requests would one by one.
//! **Limits**: a request's participants and an answer's longest single part fit, by const assertion. Pages of records
//! have their own ring, with few and large slots, so that readers do not crowd out answers.
use std::net::SocketAddr;

use ordain_engine::backend::ShortSocketId;
use ordain_engine::sync::{Arc, AtomicU8, AtomicU64, Ordering};
use ordain_keys::keyring::KeySlot;
use ordain_protocol::ledger::Seen;
use ordain_protocol::requests::digests::{Digests, digest};
use ordain_types::{
    DATA_MAX, Instance, LocalTime, OrderNo, PARTICIPANTS_MAX, Participants, Principal, RequestNo, SessionId, TxId,
};
use ordain_wire::answer::{ANSWER_HEAD_LEN, PART_LEN_MAX};
use ordain_wire::answer_run::RUN_HEAD_LEN;
use ordain_wire::backup::Backup;
use ordain_wire::bulk::Extras;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::client::OpenedSession;
use ordain_wire::data::backlog::Backlog;
use ordain_wire::data::find::{Contents, Find};
use ordain_wire::data::read::{Read, Subscribe};
use ordain_wire::data::relay::Relay;
use ordain_wire::data::send::SendView;
use ordain_wire::frame::Tail;
use ordain_wire::history::{History, Landmark};
use ordain_wire::records::Query;
use ordain_wire::timing::Timed;
use ordain_wire::{PAYLOAD_MAX, body_max};

use crate::host::addresses::NOWHERE;

/// Bytes of one encoded message to a client.
pub(crate) const REPLY_MAX: usize = 448;
/// Bytes of the messages in one slot: one, or the answers to a run.
pub const MESSAGE_MAX: usize = 1_440;

const _: () = assert!(HEAD_LEN + ANSWER_HEAD_LEN + PART_LEN_MAX <= REPLY_MAX);
const _: () = assert!(RUN_HEAD_LEN < ANSWER_HEAD_LEN, "an answer is no longer as a run of one");
const _: () = assert!(2 * HEAD_LEN + History::LEN_MAX + OpenedSession::LEN <= REPLY_MAX);

/// How much may be sent to a client's address, from least to most ([`ordain_wire::address_validation`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trust {
    /// Limited in proportion to the traffic received from that address.
    Unproved,
    /// Like `Unproved`, plus the reserve that all unvalidated addresses share.
    Reserve,
    /// Unlimited: the address is validated.
    Proved,
}

/// Where an answer goes: one client's address, and for whom it is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The client's address, as its datagram showed it.
    pub address: SocketAddr,
    /// The principal whose key seals the answer.
    pub principal: Principal,
    /// The cluster key that the client's key derives from.
    pub key: KeySlot,
    /// How often the keys had been reloaded when `key` was found.
    pub generation: u8,
    /// The session.
    pub session: SessionId,
    /// The client's maximum datagram size, as stated or inferred; 0 means no limit.
    pub room: u16,
    /// How much may be sent there.
    pub trust: Trust,
    /// What the client can read, and whether the answer is encrypted.
    pub extras: Extras,
    /// The socket that received the request, and so the source address of the answer.
    pub socket: ShortSocketId,
}

const _: () = assert!(size_of::<Reply>() <= 64, "it is copied for every entry");

impl Default for Reply {
    fn default() -> Self {
        Self {
            address: NOWHERE,
            principal: Principal::default(),
            key: KeySlot::Current,
            generation: 0,
            session: SessionId::default(),
            room: 0,
            trust: Trust::Unproved,
            extras: Extras::default(),
            socket: ShortSocketId::default(),
        }
    }
}

/// The kind of a client's request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Want {
    /// A session; the nonce matches the answer to it. The payload is the principal's name.
    #[default]
    Open,
    /// Places for a run of transactions. The payload is the first one's participants.
    Place,
    /// The end of its session.
    End,
    /// That a question or an outcome be passed on. The payload is that of its RELAY.
    Relay,
    /// A place for one transaction, and a TIMING with it.
    TimedPlace,
    /// A place for a transaction whose data comes in pieces. The slot has one of them.
    Piece,
    /// The same, and a TIMING with it.
    TimedPiece,
    /// The place that a transaction has, if any. The payload is the digest of its contents.
    Find,
}

/// A piece of a request's data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Piece<'a> {
    /// The length of the whole data.
    pub(crate) total: usize,
    /// Where `bytes` begin within the data.
    pub(crate) offset: usize,
    pub(crate) bytes: &'a [u8],
}

/// The datagram in which a request came, as far as `forbidden` depends on it (R-RIGHTS).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrival {
    /// The low half of its packet number.
    pub(crate) packet: u32,
    /// A later datagram of its client came first.
    pub(crate) is_overtaken: bool,
}

/// Bytes of participants, data and tail in a [`RequestSlot`]: what is left of its last cache line.
const SLOT_BYTES: usize = 1_384;

/// Where in those bytes a timed request has its TIMED and its arrival. It has no tail, and one digest at most.
const TIMED_AT: usize = SLOT_BYTES - 16;

/// Where a piece has its total and its offset. It has no tail and no digest.
const PIECE_AT: usize = TIMED_AT - 2 * size_of::<usize>();

const _: () = assert!(4 * PARTICIPANTS_MAX + DATA_MAX + size_of::<u64>() <= PIECE_AT);
const _: () = assert!(Relay::LEN_MAX <= SLOT_BYTES && HEAD_LEN + Relay::LEN_MAX <= REPLY_MAX);
const _: () = assert!(4 * PARTICIPANTS_MAX + DATA_MAX <= SLOT_BYTES && size_of::<RequestSlot>() <= 24 * 64);

/// A client's request with the tail of its run, passed from ingress to `order`.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub struct RequestSlot {
    /// Where the answer goes.
    pub reply: Reply,
    /// The nonce of an OPEN, or the number of a request.
    pub number: u64,
    /// The transaction.
    pub tx: TxId,
    /// The instance that the client expects.
    pub instance: Instance,
    /// When ingress received the request.
    pub at: LocalTime,
    /// The kind of request.
    pub want: Want,
    /// The requested history depth.
    pub depth: u8,
    /// The request may have been sent before.
    pub is_retry: bool,
    has_landmark: bool,
    /// Where in `bytes` the data ends, and the tail.
    data_end: u16,
    tail_end: u16,
    /// An order number from before the transaction's first attempt, if the client named one.
    pub(crate) since: Option<OrderNo>,
    len: u16,
    /// The requests of the run.
    count: u8,
    /// Its [`Arrival`], without the padding.
    is_overtaken: bool,
    packet: u32,
    /// The payload, then data, then the tail. If there is data, then as many digests as fit.
    bytes: [u8; SLOT_BYTES],
    /// Few requests have one, so it lies outside their cache lines.
    landmark: Landmark,
}

impl Default for RequestSlot {
    fn default() -> Self {
        Self {
            reply: Reply::default(),
            want: Want::default(),
            number: 0,
            tx: TxId::default(),
            depth: 0,
            instance: Instance::NONE,
            is_retry: false,
            has_landmark: false,
            landmark: Landmark::NONE,
            since: None,
            at: LocalTime::default(),
            len: 0,
            data_end: 0,
            tail_end: 0,
            count: 1,
            is_overtaken: false,
            packet: 0,
            bytes: [0; SLOT_BYTES],
        }
    }
}

impl RequestSlot {
    /// The request's number.
    #[must_use]
    pub fn request(&self) -> RequestNo {
        RequestNo::new(self.number)
    }

    #[inline(always)]
    pub(crate) fn landmark(&self) -> Option<&Landmark> {
        self.has_landmark.then_some(&self.landmark)
    }

    #[inline(always)]
    pub(crate) fn set_landmark(&mut self, landmark: Option<Landmark>) {
        self.has_landmark = landmark.is_some();
        if let Some(landmark) = landmark {
            self.landmark = landmark;
        }
    }

    pub(crate) const fn arrival(&self) -> Arrival {
        Arrival { packet: self.packet, is_overtaken: self.is_overtaken }
    }

    #[inline(always)]
    pub(crate) const fn set_arrival(&mut self, arrival: Arrival) {
        self.packet = arrival.packet;
        self.is_overtaken = arrival.is_overtaken;
    }

    /// Marks a request without a tail as timed. Its datagram has reached this host at `arrived`.
    pub(crate) fn set_timed(&mut self, timed: Timed, arrived: LocalTime) {
        debug_assert_eq!(self.count, 1, "a timed request is a run of its own");
        self.want = if self.want == Want::Piece { Want::TimedPiece } else { Want::TimedPlace };
        self.bytes[TIMED_AT..].copy_from_slice([timed.echo, arrived.get()].map(u64::to_ne_bytes).as_flattened());
    }

    /// What [`RequestSlot::set_timed`] was given.
    pub(crate) fn timed(&self) -> (Timed, LocalTime) {
        let (words, _) = self.bytes[TIMED_AT..].as_chunks();
        (Timed { echo: u64::from_ne_bytes(words[0]) }, LocalTime::new(u64::from_ne_bytes(words[1])))
    }

    /// What the request carries, by its [kind](Want), in wire format.
    #[inline(always)]
    pub(crate) fn payload(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Copies the payload into the slot. That of a validated request always fits.
    pub(crate) fn set_payload(&mut self, bytes: &[u8]) {
        let len = bytes.len().min(SLOT_BYTES);
        self.bytes[..len].copy_from_slice(&bytes[..len]);
        self.len = u16::try_from(len).unwrap_or(0);
        self.count = 1;
        self.data_end = self.len;
        self.tail_end = self.len;
    }

    /// Copies the first request's data behind its participants. `tail` writes the run's other requests into the space
    /// that is left, and returns their count and their length in bytes.
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "both fit a slot")]
    pub(crate) fn set_run(&mut self, data: &[u8], tail: impl FnOnce(&mut [u8]) -> (usize, usize)) {
        let (own, rest) = self.bytes[usize::from(self.len)..].split_at_mut(data.len());
        if !data.is_empty() {
            own.copy_from_slice(data);
        }
        let data_end = SLOT_BYTES - rest.len();
        let (tail_count, tail_len) = tail(rest);
        self.count = 1 + tail_count as u8;
        self.data_end = data_end as u16;
        self.tail_end = (data_end + tail_len) as u16;
        if !data.is_empty() {
            self.add_digests(data);
        }
    }

    /// Copies a piece of data behind the participants.
    pub(crate) fn set_piece(&mut self, send: &SendView<'_>) {
        let end = usize::from(self.len) + send.bytes.len();
        self.bytes[self.len.into()..end].copy_from_slice(send.bytes);
        self.bytes[PIECE_AT..TIMED_AT]
            .copy_from_slice([send.total, send.offset].map(usize::to_ne_bytes).as_flattened());
        self.want = Want::Piece;
        self.data_end = u16::try_from(end).expect("it fits a slot");
        self.tail_end = self.data_end;
    }

    /// What [`RequestSlot::set_piece`] was given.
    pub(crate) fn piece(&self) -> Piece<'_> {
        debug_assert!(self.is_piece());
        let (words, _) = self.bytes[PIECE_AT..].as_chunks();
        let bytes = &self.bytes[self.len.into()..self.data_end.into()];
        Piece { total: usize::from_ne_bytes(words[0]), offset: usize::from_ne_bytes(words[1]), bytes }
    }

    pub(crate) fn set_find(&mut self, find: &Find) {
        self.want = Want::Find;
        self.number = find.request.get();
        self.tx = find.tx;
        self.depth = find.depth.min(u8::try_from(ordain_types::HISTORY_MAX).unwrap_or(u8::MAX));
        self.since = Some(find.after);
        self.set_landmark(Some(find.landmark));
        self.set_payload(&find.contents.0);
    }

    /// What [`RequestSlot::set_find`] was given.
    pub(crate) fn find(&self) -> Find {
        let contents = Contents(self.payload().try_into().expect("the slot has a FIND"));
        let after = self.since.unwrap_or_default();
        Find { request: self.request(), tx: self.tx, contents, after, landmark: self.landmark, depth: self.depth }
    }

    pub(crate) const fn is_piece(&self) -> bool {
        matches!(self.want, Want::Piece | Want::TimedPiece)
    }

    /// Writes the digest of each request behind the tail, as far as they fit. `data` is that of the first request.
    #[inline(never)]
    fn add_digests(&mut self, data: &[u8]) {
        let (run, free) = self.bytes.split_at_mut(self.tail_end.into());
        let Some((head, others)) = free.as_chunks_mut().0.split_first_mut() else { return };
        *head = digest(Participants::new(&run[..self.len.into()]), data).to_ne_bytes();
        for (space, entry) in others.iter_mut().zip(Tail::new(&run[self.data_end.into()..], usize::MAX)) {
            *space = digest(entry.participants, entry.data).to_ne_bytes();
        }
    }

    /// The first request's data, the other requests, and the digests of all.
    #[inline(always)]
    pub(crate) fn run(&self) -> (&[u8], Tail<'_>, Digests<'_>) {
        let (run, rest) = self.bytes.split_at(self.tail_end.into());
        let (head, tail) = run.split_at(self.data_end.into());
        let data = &head[self.len.into()..];
        (data, Tail::new(tail, usize::from(self.count) - 1), Digests::new(if data.is_empty() { &[] } else { rest }))
    }

    /// How many requests it holds.
    #[inline(always)]
    pub(crate) fn count(&self) -> u8 {
        if self.want == Want::Place { self.count } else { 1 }
    }
}

/// One encoded message for a client, or the answers to a run, passed from `order` to ingress.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub struct Outgoing {
    /// Whom it is for.
    pub reply: Reply,
    /// The instance to name in the envelope.
    pub instance: Instance,
    /// The client's credit: how many requests it may have in flight at this server; 0 means not stated.
    pub grant: u16,
    /// How many messages it holds, or answers in one message.
    pub count: u16,
    /// When `order` queued the message: the time of the turn that delivered the entry.
    pub at: LocalTime,
    /// How many of `bytes` are in use.
    pub len: usize,
    /// The message, with its head.
    pub bytes: [u8; MESSAGE_MAX],
}

impl Default for Outgoing {
    fn default() -> Self {
        let instance = Instance::NONE;
        let at = LocalTime::default();
        Self { reply: Reply::default(), instance, grant: 0, count: 1, at, len: 0, bytes: [0; MESSAGE_MAX] }
    }
}

impl Outgoing {
    /// The message.
    #[must_use]
    pub fn message(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// A query or a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Records, once.
    Query(Query),
    /// A participant's registration, to show or to change.
    Backlog(Backlog),
    /// Whole transactions, once.
    Read(Read),
    /// A subscription: whole transactions of a participant, or of the order.
    Subscribe(Subscribe),
    /// Rows of a backup.
    Backup(Backup),
}

/// A request to read the order, passed from ingress to `order`.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuerySlot {
    /// Where the answer goes.
    pub reply: Reply,
    /// The instance that the reader expects.
    pub instance: Instance,
    /// The request; `None` in a slot that was never filled.
    pub reading: Option<Reading>,
    /// What the reader has seen, if it says so.
    pub seen: Option<Seen>,
}

/// Bytes of one page of records, with its head, for the longest datagram.
pub const PAGE_MAX: usize = body_max(PAYLOAD_MAX);

/// One page of records, or a refusal, passed from `order` to ingress for a reader.
#[derive(Clone, Debug)]
pub struct PageSlot {
    /// Whom it is for.
    pub reply: Reply,
    /// The instance to name in the envelope.
    pub instance: Instance,
    /// How many of `bytes` are in use.
    pub len: usize,
    /// The message, with its head.
    pub bytes: [u8; PAGE_MAX],
}

impl Default for PageSlot {
    fn default() -> Self {
        Self { reply: Reply::default(), instance: Instance::NONE, len: 0, bytes: [0; PAGE_MAX] }
    }
}

impl PageSlot {
    /// The message.
    #[must_use]
    pub fn message(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The instance saved in the state directory. No request is admitted until this is the current instance.
#[derive(Clone, Debug)]
pub struct SavedInstance(Arc<AtomicU64>);

impl SavedInstance {
    /// Starts with the instance that was on disk at start.
    #[must_use]
    pub fn of(instance: Instance) -> Self {
        Self(Arc::new(AtomicU64::new(instance.get())))
    }

    /// Records that `instance` is now on disk.
    pub fn set(&self, instance: Instance) {
        // Relaxed: the number guards no other data; its partner is the load in `get`.
        self.0.store(instance.get(), Ordering::Relaxed);
    }

    /// The instance that is on disk.
    #[must_use]
    pub fn get(&self) -> Instance {
        // Relaxed: the number guards no other data; its partner is the store in `set`.
        Instance::new(self.0.load(Ordering::Relaxed))
    }
}

/// A flag that says that `order` has ended and will queue no more replies.
#[derive(Clone, Debug, Default)]
pub struct Done(Arc<AtomicU8>);

impl Done {
    /// Marks `order` as ended. All its replies are already in the rings.
    pub fn set(&self) {
        // Release: pairs with the Acquire load in `is_set`, so a thread that sees the flag sees all earlier replies.
        self.0.store(1, Ordering::Release);
    }

    /// Whether `order` has ended.
    #[must_use]
    pub fn is_set(&self) -> bool {
        // Acquire: pairs with the Release store in `set`.
        self.0.load(Ordering::Acquire) == 1
    }
}
