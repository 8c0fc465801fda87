//! What a server has learnt about each of its peers from their headers.
use ordain_types::{Epoch, Incarnation, LocalTime, ServerSet, Span, Timestamp};
use ordain_wire::StateFlags;
use ordain_wire::header::Header;

/// What this server knows of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    /// When the last new header from the peer arrived, if any.
    pub(crate) heard: Option<LocalTime>,
    /// The incarnation and `sent` of the newest header that proved the peer alive. The value is not capped, so it may
    /// be far ahead.
    pub(crate) newest_header: (Incarnation, Timestamp),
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
    /// Smoothed one-way delay and its mean deviation (RFC 6298), for retransmission timeouts.
    pub(crate) delay: Option<(Span, Span)>,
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
    /// Smooths the one-way delay as in RFC 6298. Only timeouts depend on it. Clock offsets look like long delays, so the
    /// timeouts are clamped where they are used.
    #[inline]
    pub(crate) fn sample_delay(&mut self, sample: Span) {
        let sample = sample.min(Span::millis(100)).get();
        let (mean, deviation) = self.delay.map_or((sample, sample / 2), |(mean, deviation)| {
            ((mean.get() * 7 + sample) / 8, (deviation.get() * 3 + mean.get().abs_diff(sample)) / 4)
        });
        self.delay = Some((Span::new(mean), Span::new(deviation)));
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
            };
        }
    }

    /// Keeps the newest header of an epoch that this server has not installed yet.
    pub(crate) fn on_later_epoch(&mut self, now: LocalTime, header: &Header, is_vote: bool) {
        self.heard_in_future = header.flags.member.then_some(now);
        if self.future_header.is_none_or(|held| (held.epoch, held.sent) <= (header.epoch, header.sent)) {
            self.future_header =
                Some(Header { acks: if is_vote { header.acks } else { Default::default() }, ..*header });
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
    /// Its lag, as encoded by [`ordain_flow::Control::stated`].
    pub(crate) lag: u16,
}
