//! The inputs of a replica (time, senders, requests) and the outbox that takes its outputs.
use alloc::boxed::Box;

use ordain_types::{
    Incarnation, Instance, LocalTime, OrderNo, Participants, Principal, Refusal, RequestNo, ServerId, SessionId, Span,
    StreamId, Timestamp, TxId,
};
use ordain_wire::{Features, StateFlags};

use super::events::Event;
use super::ledger_plan::LedgerPlan;
use crate::ledger::{Ledger, Why};
use crate::requests::answer::Answer;
use crate::requests::in_flight::RequestKey;

/// The two clocks, read once per turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Cluster time.
    pub clock: Timestamp,
    /// This host's monotonic clock.
    pub local: LocalTime,
    /// The local time up to which all received datagrams have been passed in. A peer's silence is measured against it.
    pub heard: LocalTime,
}

/// The sender of a datagram, as its envelope states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The server.
    pub server: ServerId,
    /// The incarnation.
    pub incarnation: Incarnation,
    /// The instance it belongs to; none before bootstrap.
    pub instance: Instance,
    /// Its [features](Self::features) and [flags](Self::flags), in one word as on the wire.
    pub speaks: Features,
}

impl Sender {
    /// What it supports.
    #[inline]
    #[must_use]
    pub const fn features(&self) -> Features {
        self.speaks.without_state()
    }

    /// The state that it is in.
    #[inline]
    #[must_use]
    pub const fn flags(&self) -> StateFlags {
        StateFlags::of(self.speaks)
    }
}

/// Who a datagram goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// All peers.
    Others,
    /// One peer.
    One(ServerId),
}

impl To {
    /// The one peer, unless the datagram goes to all.
    #[must_use]
    pub const fn one(self) -> Option<ServerId> {
        match self {
            Self::Others => None,
            Self::One(server) => Some(server),
        }
    }
}

/// A request, as a client sent it. Its content has been validated on parsing.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Whose it is.
    pub principal: Principal,
    /// Its session.
    pub session: SessionId,
    /// Its number in the session.
    pub request: RequestNo,
    /// The transaction.
    pub tx: TxId,
    /// Its participants.
    pub participants: Participants<'a>,
    /// How deep a history the answer shall have.
    pub depth: u8,
    /// The instance that the client expects; none if it does not know yet.
    pub instance: Instance,
    /// It may have been sent before.
    pub is_retry: bool,
}

impl Request<'_> {
    #[inline(always)]
    pub(crate) fn key(&self) -> RequestKey {
        RequestKey { principal: self.principal, session: self.session, request: self.request }
    }
}

/// A refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Which request.
    pub key: RequestKey,
    /// Why.
    pub why: Refusal,
    /// With `why`, the [precise reason](ordain_types::Cause::of); 0 if there is none.
    pub detail: u8,
    /// A retry would get the same result at any server.
    pub is_final: bool,
    /// When to retry, if the refusal is not final.
    pub retry_after: Span,
    /// R-LATE: the order number that the detail of a `window_exceeded` speaks of.
    pub order: Option<OrderNo>,
    /// How many requests the client may have in flight here; 0 if unspecified.
    pub grant: u16,
}

impl Refused {
    /// Without `retry_after`, the refusal is final.
    pub(crate) fn new(key: RequestKey, why: Why, retry_after: Option<Span>, grant: u16) -> Self {
        let is_final = retry_after.is_none();
        let retry_after = retry_after.unwrap_or_default();
        Self { key, why: why.refusal(), detail: why.detail(), is_final, retry_after, order: None, grant }
    }
}

/// Where a replica's output goes.
pub trait Outbox<W> {
    /// Sends `body` to peers, in an envelope that names `sender`.
    fn datagram(&mut self, to: To, sender: Sender, body: &[u8]);
    /// The next datagram's body of up to `len` bytes, to be written in place; `None` if it must go by `datagram`.
    fn body_space(&mut self, _len: usize) -> Option<&mut [u8]> {
        None
    }
    /// Like `datagram`, for the first `len` bytes of the space that was just given.
    fn datagram_in_place(&mut self, _to: To, _sender: Sender, _len: usize) {
        unreachable!("this outbox gives no space");
    }
    /// Sends an answer to a waiting client.
    fn answer(&mut self, waiter: W, answer: &Answer<'_>);
    /// Sends the answers to a run of `count` requests, whose numbers count up from those of `first`.
    fn answer_run(&mut self, waiter: W, first: &Answer<'_>, count: u32)
    where
        W: Copy,
    {
        for steps in 0..count {
            self.answer(waiter, &first.later(steps));
        }
    }
    /// Tells a waiting client that its provisional answer was right.
    fn confirm(&mut self, waiter: W, key: &RequestKey);
    /// Sends a refusal to a waiting client.
    fn refuse(&mut self, waiter: W, refused: &Refused);
    /// Whether a principal may read a participant's transactions.
    fn may_read(&self, _principal: Principal, _participant: ordain_types::NodeId) -> bool {
        false
    }
    /// Reports an event for the log.
    fn event(&mut self, event: Event);
    /// Whether this process may allocate the given number of additional bytes.
    fn has_memory(&mut self, _bytes: usize) -> bool {
        true
    }
    /// Builds an empty ledger. If that takes time, returns `None`, and is called again until it returns the ledger.
    fn build_ledger(&mut self, plan: &LedgerPlan) -> Option<Box<Ledger>> {
        Some(Box::new(plan.build()))
    }
    /// Frees a ledger.
    fn free_ledger(&mut self, ledger: Box<Ledger>) {
        drop(ledger);
    }
    /// How many more datagrams can be sent to `to` in this turn. Further ones would be lost.
    fn room(&self, _to: To) -> usize {
        usize::MAX
    }
    /// Whether this turn has time to deliver another entry, and room for its answer, given the number delivered so
    /// far.
    fn goes_on(&mut self, _delivered: u32) -> bool {
        true
    }
    /// How many entries of its run may go with the one that `goes_on` has just allowed.
    fn tail_max(&mut self, _delivered: u32) -> usize {
        usize::MAX
    }
    /// How many more bytes of records the journal takes now.
    fn journal_room(&self) -> usize {
        0
    }
    /// Appends one record, for which there is room, to the journal.
    fn journal_append(&mut self, _head: &[u8], _body: &[u8]) {}
    /// Called at every server, in the total order, when an entry gets its number.
    fn delivered(&mut self, _order: OrderNo, _ledger: &Ledger) {}
    /// Called after each run of entries, while its records are in the processor's cache.
    fn delivered_run(&mut self, _ledger: &Ledger) {}

    /// Called before this server's own entries are answered, if their timestamps were ahead of cluster time by `lead`
    /// when they were stamped, and so do not show their age. It holds until the next call, or the end of the turn.
    fn stamped_ahead(&mut self, _lead: Span) {}

    /// Called for every delivered entry, numbered or not, in the total order.
    fn merged(&mut self, _stream: StreamId, _ts: Timestamp) {}
    /// The same for the `count` entries that were delivered with the one at `head`.
    fn merged_tail(&mut self, stream: StreamId, head: Timestamp, count: u32) {
        for steps in 0..u64::from(count) {
            self.merged(stream, head.plus(Span::new(steps + 1)));
        }
    }
}

/// The timestamps of a datagram, in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamps {
    /// When it was sent, by its sender's clock.
    pub sent: Timestamp,
    /// When it reached this host, by this server's clock; or when it was read, if nothing better is known.
    pub received: Timestamp,
}
