//! The timeouts of loss recovery.
//!
//! | what happens | after |
//! |---|---|
//! | a frame's author retransmits it | [`eta`], the retransmission timeout |
//! | another server relays it | eta and a [`relay_delay`] |
//! | a receiver sends PULL for a gap | omega, the reordering window; again after a [`PullTimeout`] |
//! | a receiver sends ASK for a blocked entry | eta + omega; again after an [`ask_backoff`] |
use ordain_types::{ServerId, Span};

use crate::interface::settings::Settings;
use crate::peer::{Peer, SmoothedDelay};

pub(crate) const ETA_MIN: Span = Span::micros(100);
/// The minimum timeout of a PULL or an ASK.
const RETRY_MIN: Span = Span::micros(200);
/// The longest pause between a peer's datagrams while a server works through a queue of them.
pub(crate) const QUEUE_PAUSE_MAX: Span = Span::millis(1);
const PULL_TIMEOUT_MAX: Span = Span::secs(1);

/// The measured retransmission timeout for one peer: the p99 of its recent acknowledgements plus `ack_delay`. With too
/// few samples, the smoothed delay stands in for the p99. It is at least [`ETA_MIN`] and a little more than the round
/// trip, and at most a heartbeat interval and two round trips.
#[inline]
pub(crate) fn eta(settings: &Settings, peer: Option<&Peer>, ack_p99: Option<Span>, round_trip: Span) -> Span {
    let delay = peer.and_then(|peer| peer.delay);
    let smoothed = delay.map_or(0, |one_way| 2 * one_way.upper_bound().get());
    let usual = ack_p99.map_or(smoothed, Span::get);
    let trip = round_trip.get();
    let eta = usual.saturating_add(settings.ack_delay.get()).min(settings.beat.get() + 2 * trip);
    Span::new(eta.max(trip + trip / 8)).max(ETA_MIN)
}

/// How long after eta this server relays a frame of `writer`: omega, and a slot for each server between the two.
pub(super) fn relay_delay(settings: &Settings, writer: ServerId, jitter: Span) -> Span {
    let rank = (settings.me.index() + settings.servers - writer.index()) % settings.servers - 1;
    Span::new(settings.delays.omega.get() + settings.delays.slot.get() * rank as u64 + jitter.get())
}

/// The wait before an ASK is repeated: it doubles from eta up to a heartbeat interval.
pub(super) fn ask_backoff(settings: &Settings, eta: Span, tries: u32) -> Span {
    let first = eta.max(RETRY_MIN);
    Span::new(first.get() << tries.min(6)).min(settings.beat.max(first))
}

/// The longest wait before a PULL is repeated. One slow reply, for example across a pause of this process, must not
/// delay the next repair by more than the failure timeout.
pub(crate) fn pull_backoff_max(settings: &Settings, failure_timeout: Span, round_trip: Span) -> Span {
    failure_timeout.max(settings.beat).max(Span::new(2 * round_trip.get()))
}

/// The timeout of a PULL, from the times that earlier ones took to bring their first frame (RFC 6298).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PullTimeout {
    estimate: Option<SmoothedDelay>,
}

impl PullTimeout {
    pub(super) fn sample(&mut self, took: Span) {
        self.estimate = Some(SmoothedDelay::updated(self.estimate, took));
    }

    /// The timeout after `tries` unanswered PULLs. Before the first sample it starts at twice `guess`.
    pub(super) fn get(&self, guess: Span, tries: u32) -> Span {
        let usual = self.estimate.map_or(guess.get() * 2, |estimate| estimate.upper_bound().get());
        let timeout = usual.clamp(RETRY_MIN.get(), PULL_TIMEOUT_MAX.get()) << tries.min(10);
        Span::new(timeout).min(PULL_TIMEOUT_MAX)
    }
}
