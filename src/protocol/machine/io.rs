//! The inputs of a core (time, senders, requests) and the outbox that takes its outputs.
use super::{Answer, Event};
use crate::protocol::{inflight::RequestKey, ledger::Ledger};
use crate::types::{
    Incarnation, Instance, LocalTime, OrderNo, Participants, Principal, Refusal, RequestNo, ServerId, SessionId, Span,
    StreamId, Timestamp, TxId,
};
use crate::wire::Speaks;

/// The two clocks, read once per round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Cluster time.
    pub clock: Timestamp,
    /// This host's monotonic clock.
    pub local: LocalTime,
    /// By the same clock: all that had come in by then was handed over. Who is silent is judged by that.
    pub heard: LocalTime,
}

/// Who a datagram is from: what the envelope says of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The place.
    pub server: ServerId,
    /// The life.
    pub incarnation: Incarnation,
    /// The instance it belongs to; none before genesis.
    pub instance: Instance,
    /// What it speaks beyond wire version 1.
    pub speaks: Speaks,
}

/// Who a datagram goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// Every other place.
    Others,
    /// One place.
    One(ServerId),
}

impl To {
    /// The one place, unless it goes to all.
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
    /// The instance the client believes in; none if it does not know yet.
    pub instance: Instance,
    /// It may have been sent before.
    pub is_retry: bool,
}

/// A refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Which request.
    pub key: RequestKey,
    /// Why.
    pub why: Refusal,
    /// Asking again, here or elsewhere, cannot end otherwise.
    pub is_final: bool,
    /// When to ask again, if it is not.
    pub retry_after: Span,
    /// How many requests the client may have under way here; 0: that is not said.
    pub grant: u16,
}

/// Where a core's output goes.
pub trait Outbox<W> {
    /// A datagram to peers: an envelope that says `sender`, and this body.
    fn datagram(&mut self, to: To, sender: Sender, body: &[u8]);
    /// The answer for who waits.
    fn answer(&mut self, waiter: W, answer: &Answer<'_>);
    /// For who waits: the provisional answer was right.
    fn confirm(&mut self, waiter: W, key: &RequestKey);
    /// A refusal for who waits.
    fn refuse(&mut self, waiter: W, refused: &Refused);
    /// Something for the log.
    fn event(&mut self, event: Event);
    /// Whether this process can have so many more bytes of memory.
    fn has_memory(&mut self, _bytes: usize) -> bool {
        true
    }
    /// How many more datagrams to `to` would leave in this round; what is beyond would be lost.
    fn room(&self, _to: To) -> usize {
        usize::MAX
    }
    /// Whether the next entry may be delivered in this round, after so many: there is time for it, and room for its answer.
    fn goes_on(&mut self, _delivered: u32) -> bool {
        true
    }
    /// An entry got its number here: every server tells this, in the total order.
    fn delivered(&mut self, _order: OrderNo, _ledger: &Ledger) {}
    /// An entry was delivered here, numbered or not: the next of the total order.
    fn merged(&mut self, _stream: StreamId, _ts: Timestamp) {}
}
