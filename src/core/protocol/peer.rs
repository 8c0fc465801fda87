//! What a server has learnt about each of its peers from their headers.
use core::ops::Deref;

use ordain_types::{Epoch, Incarnation, LocalTime, OrderNo, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp};
use ordain_wire::StateFlags;
use ordain_wire::header::Header;

use crate::configuration::Configuration;
use crate::interface::events::Event;

/// What the lengths in a header mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderKind {
    /// HELD: the frames are in the sender's memory, but not synced yet. That steers repair, and decides nothing.
    Held,
    /// HDR: they are acknowledgements.
    Vote,
}

/// A smoothed delay and its mean deviation, in nanoseconds (RFC 6298).
#[derive(Clone, Copy, Debug)]
pub(crate) struct SmoothedDelay {
    mean: u64,
    deviation: u64,
}

impl SmoothedDelay {
    /// The estimate after one more sample.
    #[inline]
    pub(crate) fn updated(before: Option<Self>, sample: Span) -> Self {
        let sample = sample.get();
        let Some(Self { mean, deviation }) = before else { return Self { mean: sample, deviation: sample / 2 } };
        Self { mean: (mean * 7 + sample) / 8, deviation: (deviation * 3 + mean.abs_diff(sample)) / 4 }
    }

    /// A delay that few samples exceed.
    #[inline]
    pub(crate) fn upper_bound(self) -> Span {
        Span::new(self.mean + 4 * self.deviation)
    }
}

/// What this server knows of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    /// When the last new header from the peer arrived, if any.
    pub(crate) heard: Option<LocalTime>,
    /// The incarnation and `sent` of the newest header that proved the peer alive. The value is not capped, so it may
    /// be far ahead.
    pub(crate) newest_incarnation: Incarnation,
    pub(crate) newest_sent: Timestamp,
    /// The flags in that header's envelope.
    pub(crate) flags: StateFlags,
    /// The epoch of that header, if the peer was a member of it.
    pub(crate) member_of: Option<Epoch>,
    /// When the peer was heard again after being suspected. Acknowledgements of earlier frames do not reflect its
    /// normal delay.
    pub(crate) returned_at: LocalTime,
    /// The newest `sent` of this server that the peer has echoed, and when that value last rose. This detects a peer
    /// that can send but not receive.
    pub(crate) echoed: Timestamp,
    pub(crate) echoed_at: Option<LocalTime>,
    /// The `sent` of the header that `status` came with.
    pub(crate) status_sent: Timestamp,
    /// The one-way delay, for retransmission timeouts.
    pub(crate) delay: Option<SmoothedDelay>,
    /// Its prefix hash differed from ours at the same number.
    pub(crate) hash_differs: bool,
    /// The status from its newest header in the current configuration.
    pub(crate) status: Status,
    /// Its newest header of a later epoch, to be applied once that epoch is installed.
    pub(crate) future_header: Option<Header>,
    /// When a member of a later epoch was last heard from this peer.
    pub(crate) heard_in_future: Option<LocalTime>,
}

impl Peer {
    /// Smooths the one-way delay as in RFC 6298. Only timeouts depend on it. Clock offsets look like long delays, so
    /// the timeouts are clamped where they are used.
    #[inline]
    pub(crate) fn sample_delay(&mut self, sample: Span) {
        self.delay = Some(SmoothedDelay::updated(self.delay, sample.min(Span::millis(100))));
    }

    /// Stores the status in `header`, unless a newer header has come.
    #[inline]
    pub(crate) fn update_status(&mut self, clock: Timestamp, header: &Header) {
        // A send time far in the future would make all later headers look stale.
        let sent = header.sent.min(clock.plus(Span::secs(1)));
        if sent >= self.status_sent {
            self.status_sent = sent;
            self.status = Status {
                suspects: ServerSet::from_bits(header.suspects),
                wants_open: header.flags.want_open,
                leaves: header.flags.draining,
                lag: header.load,
                ordered: header.ordered,
            };
        }
    }

    /// Keeps the newest header of an epoch that this server has not installed yet.
    pub(crate) fn on_later_epoch(&mut self, now: LocalTime, header: &Header, kind: HeaderKind) {
        self.heard_in_future = header.flags.member.then_some(now);
        if self.future_header.is_none_or(|held| (held.epoch, held.sent) <= (header.epoch, header.sent)) {
            // The header will be applied as a vote, so lengths that are merely held are left out.
            let acks = match kind {
                HeaderKind::Vote => header.acks,
                HeaderKind::Held => Default::default(),
            };
            self.future_header = Some(Header { acks, ..*header });
        }
    }
}

/// The latest status that a member reported in the current configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Status {
    pub(crate) suspects: ServerSet,
    pub(crate) wants_open: bool,
    /// It has finished its requests and wants its stream closed.
    pub(crate) leaves: bool,
    /// Its lag, as encoded by [`ordain_flow::Control::advertised_lag`].
    pub(crate) lag: u16,
    /// The last order number that it has delivered.
    pub(crate) ordered: OrderNo,
}

/// What this server knows of all its peers. As a slice, it has one [`Peer`] for each server's index.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    pub(crate) by_server: [Peer; SERVERS_MAX],
    /// The servers that have stopped gracefully: nobody waits for them, and a successor may be promoted.
    pub(crate) left: ServerSet,
    /// The peers that say that their disks keep them from voting.
    pub(crate) no_vote: ServerSet,
}

impl Peers {
    /// Those of `among` that have finished their requests, and want their streams closed.
    #[inline]
    pub(crate) fn leaving(&self, among: ServerSet) -> ServerSet {
        among.filter(|server| self.by_server[server.index()].status.leaves)
    }

    /// Handles a peer's word that it leaves. Returns `Event::Left`, once, if its stream is closed already: the change
    /// that closed it has then overtaken the word.
    #[cold]
    pub(crate) fn on_leaving(&mut self, server: ServerId, installed: &Configuration) -> Option<Event> {
        let is_listed = installed.rows().iter().any(|row| row.stream.server == server);
        if !is_listed || (installed.writers() | self.left).contains(server) {
            return None;
        }
        self.left.insert(server);
        Some(Event::Left { server, epoch: installed.epoch })
    }

    /// Suspicions and wishes hold for one epoch. Stale ones would begin the next change at once.
    pub(crate) fn forget_statuses(&mut self) {
        for peer in &mut self.by_server {
            peer.status = Status::default();
        }
    }

    /// Takes a peer's header that came before `epoch` was installed. One of an epoch that a snapshot has skipped is
    /// only dropped.
    pub(crate) fn take_early_header(&mut self, server: ServerId, epoch: Epoch) -> Option<Header> {
        let header = self.by_server[server.index()].future_header.take_if(|header| header.epoch <= epoch)?;
        (header.epoch == epoch).then_some(header)
    }
}

impl Deref for Peers {
    type Target = [Peer];

    #[inline(always)]
    fn deref(&self) -> &[Peer] {
        &self.by_server
    }
}
