//! What a server has learnt about each of its peers from their headers.
use crate::types::{Incarnation, LocalTime, Span, Timestamp};
use crate::wire::header::Header;

/// What this server knows of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    /// When the last new header from the peer arrived, if any.
    pub(crate) heard: Option<LocalTime>,
    /// The incarnation and `sent` of the newest header that proved the peer alive. The value is not capped, so it may
    /// be far ahead.
    pub(crate) heard_of: (Incarnation, Timestamp),
    /// When the peer was heard again after being suspected. Acknowledgements of earlier frames do not reflect its
    /// normal delay.
    pub(crate) back: LocalTime,
    /// The newest `sent` of this server that the peer has echoed, and when that value last rose. This detects a peer
    /// that can send but not receive.
    pub(crate) echoed: Timestamp,
    pub(crate) hears: Option<LocalTime>,
    /// The newest `sent` of its headers: news older than that is stale.
    pub(crate) newest: Timestamp,
    /// Smoothed one-way delay and its mean deviation (RFC 6298's way), for repair waits.
    pub(crate) delay: Option<(Span, Span)>,
    /// Its prefix hash differed from ours at the same number.
    pub(crate) hash_differs: bool,
    /// The status from its newest header in the current configuration.
    pub(crate) news: News,
    /// Its newest header of a later epoch, to be processed on entering that epoch.
    pub(crate) later: Option<Header>,
    /// When a member of a later epoch was last heard from that place.
    pub(crate) heard_later: Option<LocalTime>,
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
        if sent >= self.newest {
            self.newest = sent;
            self.news = News {
                suspects: header.suspects,
                want_open: header.flags.want_open,
                leaves: header.flags.draining,
                lag: header.load,
            };
        }
    }

    /// Keeps the newest header of an epoch that this server has not installed yet.
    pub(crate) fn on_later_epoch(&mut self, now: LocalTime, header: &Header) {
        self.heard_later = header.flags.member.then_some(now);
        if self.later.is_none_or(|held| (held.epoch, held.sent) <= (header.epoch, header.sent)) {
            self.later = Some(*header);
        }
    }
}

/// The latest status that a member reported in the current configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct News {
    /// Bit k: it suspects place k.
    pub(crate) suspects: u8,
    pub(crate) want_open: bool,
    /// It has finished its requests and wants its stream closed.
    pub(crate) leaves: bool,
    /// Its lag, as encoded by [`crate::flow::Control::stated`].
    pub(crate) lag: u16,
}
