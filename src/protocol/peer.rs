//! What a server has learnt about each of its peers from their headers.
use super::{Incarnation, LocalTime, Span, Timestamp};
use crate::wire::{Speaks, header::Header};

/// What this server knows of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    /// When anything new was last heard of it, if ever.
    pub(super) heard: Option<LocalTime>,
    /// The newest `sent` of a header that showed it alive, and of which process that was. As that process said it: its
    /// clock may be far ahead.
    pub(super) heard_of: (Incarnation, Timestamp),
    /// When it was heard again after it had been suspected: what it owed before says nothing of how long it takes.
    pub(super) back: LocalTime,
    /// The newest `sent` of this server that its headers show it to have heard, and when one showed a newer one than before:
    /// so who is heard, and does not hear, is known.
    pub(super) echoed: Timestamp,
    pub(super) hears: Option<LocalTime>,
    /// The newest `sent` of its headers: news older than that is stale.
    pub(super) newest: Timestamp,
    /// Smoothed one-way delay and its mean deviation (RFC 6298's way), for repair waits.
    pub(super) delay: Option<(Span, Span)>,
    /// Its prefix hash differed from ours at the same number.
    pub(super) hash_differs: bool,
    /// Of its newest header in the configuration entered.
    pub(super) news: News,
    /// Its newest header of a later epoch: taken on entering that.
    pub(super) later: Option<Header>,
    /// What the process in that incarnation speaks beyond wire version 1.
    pub(super) speaks: (Incarnation, Speaks),
    /// When a process that speaks less than this one was last heard from that place.
    pub(super) spoke_less: Option<LocalTime>,
}

/// What a member said last of itself and of others, in the configuration entered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct News {
    /// Bit k: it suspects place k.
    pub(super) suspects: u8,
    pub(super) want_open: bool,
    /// It has finished what it held, and wants its stream closed.
    pub(super) leaves: bool,
    /// Its lag, as [`flow::Control::stated`] tells it.
    pub(super) lag: u16,
}
