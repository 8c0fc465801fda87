//! R-CONGESTION: loss detection, congestion control and pacing, for every bulk transfer.
//!
//! A [`Window`] belongs to the side that drives a transfer. That is the sender of an upload, and the receiver of a
//! [`Transfer`](super::transfer::Transfer), whose requests each bring one datagram. The caller says what each datagram
//! stands for, and which have arrived.
//!
//! - `round_trip` estimates the round trip and the timeout (RFC 6298).
//! - `controller` sizes the window. A subscription uses that alone, since its server numbers and pushes the pages.
//!
//! **Loss** (RFC 9002, section 6). A datagram is lost once a later one has arrived, and it has taken longer than the
//! round trips and their jitter explain. If nothing arrives at all, a timeout allows one probe, so a stalled peer is
//! not flooded.
//! **Pacing.** A window is spread over most of a round trip, since a short queue would drop most of one burst.
//! **Limits**: nothing is allocated while no more datagrams are unacknowledged than [`Window::new`] was told.
mod controller;
mod round_trip;
#[cfg(test)]
mod tests;

use alloc::collections::VecDeque;

use ordain_types::{LocalTime, Span};

pub use self::controller::Controller;
use self::controller::WINDOW_INITIAL;
use self::round_trip::JITTER;
pub use self::round_trip::RttEstimator;

/// Whether a datagram's content was sent before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transmission {
    /// No earlier copy can be acknowledged in its place.
    First,
    /// An acknowledgement may be for either copy, and so gives no round trip (Karn's rule).
    Repeated,
    /// It repeats a part of the newest datagram. Whichever copy is acknowledged, it has overtaken all earlier ones.
    Probe,
}

#[derive(Clone, Debug)]
struct Unacknowledged<T> {
    content: T,
    sent: LocalTime,
    transmission: Transmission,
}

/// The datagrams of one path that are not acknowledged yet, and when the next may be sent.
#[derive(Debug)]
pub struct Window<T> {
    /// Oldest first. A later datagram than the first `overtaken` has arrived, and the first `lost` of those are lost.
    unacknowledged: VecDeque<Unacknowledged<T>>,
    overtaken: usize,
    lost: usize,
    acknowledged_at: LocalTime,
    /// Timeouts since then.
    timeouts: u32,
    /// When the datagrams so far would all have left at an even pace.
    paced: LocalTime,
    controller: Controller,
    /// The most datagrams that may be in flight whatever the path carries, for the peer's sake.
    pub ceiling: u64,
    /// The round trip to the peer.
    pub round_trip: RttEstimator,
}

impl<T> Window<T> {
    /// The memory for each datagram.
    pub const DATAGRAM_BYTES: usize = size_of::<Unacknowledged<T>>();

    /// A window with memory for `capacity` datagrams. It goes below `usual` datagrams only for congestive loss.
    #[must_use]
    pub fn new(capacity: usize, usual: u64, round_trip: RttEstimator) -> Self {
        Self {
            unacknowledged: VecDeque::with_capacity(capacity),
            overtaken: 0,
            lost: 0,
            acknowledged_at: LocalTime::default(),
            timeouts: 0,
            paced: LocalTime::default(),
            controller: Controller::new(usual),
            ceiling: u64::MAX,
            round_trip,
        }
    }

    /// Forgets what the path carries, and begins with a small window again.
    pub fn slow_start(&mut self) {
        self.controller.restart();
    }

    /// How many datagrams may be in flight.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.controller.window().min(self.ceiling)
    }

    /// The round trip without a queue; zero until one is measured.
    #[must_use]
    pub fn base_round_trip(&self) -> Span {
        self.controller.base()
    }

    /// How many datagrams are neither acknowledged nor lost.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        (self.unacknowledged.len() - self.lost) as u64
    }

    /// What the datagrams in flight and the lost ones stand for, oldest first.
    pub fn contents(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.unacknowledged.iter().map(|datagram| &datagram.content)
    }

    /// Whether a datagram may be sent now, be it new or lost.
    #[must_use]
    pub fn is_open(&self, now: LocalTime) -> bool {
        self.in_flight() < self.size() && now.plus(self.burst()) >= self.paced
    }

    /// When to call again, if nothing arrives. `has_more` says whether the caller has new datagrams to send.
    #[must_use]
    pub fn due(&self, has_more: bool) -> LocalTime {
        let timer = self.loss_due().min(self.timeout_due());
        let awaits_pace = (has_more || self.has_lost()) && self.in_flight() < self.size();
        if !awaits_pace {
            return timer;
        }
        // Waiting until half a burst may leave saves a wake-up for each datagram.
        timer.min(LocalTime::new(self.paced.get().saturating_sub(self.burst().get() / 2)))
    }

    /// The time between two datagrams at an even pace.
    fn pace(&self) -> Span {
        // Slow start must be able to double the rate within a round trip (RFC 9002, 7.7).
        let quarters = if self.controller.is_in_slow_start() { 8 } else { 5 };
        Span::new(4 * self.controller.base().get() / (quarters * self.size()))
    }

    /// How far the sender may be ahead of that pace. No timer is finer than the scheduler.
    fn burst(&self) -> Span {
        Span::new((WINDOW_INITIAL - 1) * self.pace().get()).max(JITTER)
    }

    /// Records a datagram.
    pub fn on_sent(&mut self, now: LocalTime, content: T, transmission: Transmission) {
        self.unacknowledged.push_back(Unacknowledged { content, sent: now, transmission });
        self.paced = self.paced.max(now).plus(self.pace());
        self.controller.on_sent(self.in_flight());
    }

    /// Records the arrival of the datagram at this index of [`Self::contents`], and returns what it stood for.
    ///
    /// # Panics
    /// If there is no such datagram.
    pub fn acknowledge(&mut self, now: LocalTime, index: usize) -> T {
        let was_overtaken = index < self.overtaken;
        let Unacknowledged { content, sent, transmission } = self.remove(index);
        let took = now.since(sent);
        if transmission == Transmission::First {
            self.round_trip.sample(took);
            self.controller.on_round_trip(now, took);
            if was_overtaken {
                self.controller.on_reordered();
            }
        }
        // What comes sooner than any round trip acknowledges an earlier copy, and proves nothing (RFC 8985, 6.2).
        if transmission != Transmission::Repeated || took >= self.controller.base() {
            self.overtaken = self.overtaken.max(index);
        }
        self.acknowledged_at = now;
        self.timeouts = 0;
        self.controller.on_delivered(now, sent, self.round_trip.deviation());
        content
    }

    /// Forgets the datagrams that no longer matter. They count as neither lost nor delivered.
    pub fn forget(&mut self, is_obsolete: impl Fn(&T) -> bool) {
        for index in (0..self.unacknowledged.len()).rev() {
            if is_obsolete(&self.unacknowledged[index].content) {
                self.remove(index);
            }
        }
    }

    fn remove(&mut self, index: usize) -> Unacknowledged<T> {
        self.overtaken -= usize::from(index < self.overtaken);
        self.lost -= usize::from(index < self.lost);
        debug_assert!(self.lost <= self.overtaken, "only a datagram that was overtaken is lost");
        self.unacknowledged.remove(index).expect("the index is of a datagram")
    }

    fn loss_due(&self) -> LocalTime {
        if self.lost == self.overtaken {
            return LocalTime::NEVER;
        }
        self.unacknowledged[self.lost].sent.plus(self.round_trip.reordering_limit())
    }

    /// Finds the datagrams that are lost by now. They leave the window, and wait for [`Self::take_lost`].
    pub fn detect_losses(&mut self, now: LocalTime) {
        while self.loss_due() <= now {
            self.controller.on_lost(self.unacknowledged[self.lost].sent);
            self.lost += 1;
        }
    }

    /// Whether [`Self::take_lost`] has something.
    #[must_use]
    pub const fn has_lost(&self) -> bool {
        self.lost > 0
    }

    /// Removes the oldest lost datagram, for the caller to send again.
    pub fn take_lost(&mut self) -> Option<T> {
        self.has_lost().then(|| self.remove(0).content)
    }

    fn timeout_due(&self) -> LocalTime {
        // While a loss is about to be detected, its repair serves as the probe.
        let Some(newest) = self.unacknowledged.back().filter(|_| self.lost == self.overtaken && self.in_flight() > 0)
        else {
            return LocalTime::NEVER;
        };
        newest.sent.max(self.acknowledged_at).plus(self.round_trip.timeout(self.timeouts))
    }

    /// Whether nothing has arrived for so long that a probe is due. A probe may exceed the window.
    #[must_use]
    pub fn has_timed_out(&self, now: LocalTime) -> bool {
        self.timeout_due() <= now
    }

    /// Counts a timeout for which the caller sends a probe. Returns how many there have been in a row.
    pub const fn on_timeout(&mut self) -> u32 {
        self.timeouts += 1;
        self.timeouts
    }

    /// Removes the newest datagram, for the caller to send again as a probe.
    pub fn take_newest(&mut self) -> Option<T> {
        let index = self.unacknowledged.len().checked_sub(1)?;
        Some(self.remove(index).content)
    }

    /// Forgets all datagrams, but not what is known of the path.
    pub fn clear(&mut self) {
        self.unacknowledged.clear();
        self.overtaken = 0;
        self.lost = 0;
        self.timeouts = 0;
    }
}
