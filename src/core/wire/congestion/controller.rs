//! Decides how many datagrams may be in flight.
//!
//! It follows RFC 9002, section 7: slow start, additive increase, and one multiplicative decrease for each round trip
//! with congestion. It differs in what counts as congestion. Random loss would hold NewReno to a few datagrams on any
//! link, and slow a state transfer until the order overtakes it. So, as in TCP Veno, a loss counts only if the round
//! trips show a queue too, or if the loss is heavy.
//!
//! **Rounds.** A round ends when a datagram is acknowledged that was sent after the round began. A queue delays every
//! datagram and jitter only some, so a round is judged by its shortest round trip (as in HyStart++, RFC 9406).
//! **Invariant**: the window lies between [`WINDOW_MIN`] and twice what the sender has used, or its initial size.
use ordain_types::{LocalTime, Span};

use super::round_trip::JITTER;

pub(super) const WINDOW_INITIAL: u64 = 10;
const WINDOW_MIN: u64 = 2;
/// A queue that exceeds the round trip itself by this much delays others for no gain, even if nothing is lost.
const LONG_QUEUE: Span = Span::millis(5);
/// A queue that stays for so long is taken for a longer route.
const BASE_TTL: Span = Span::secs(10);
/// The loss that a step causes shows only in the round after the next, so a window grows at most so often.
const ROUNDS_PER_STEP: u32 = 2;
/// The same on a path that seems full. There it grows only to keep its share beside other senders.
const ROUNDS_PER_CAUTIOUS_STEP: u32 = 6;

/// What has happened in one round.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    began: LocalTime,
    delivered: u64,
    lost: u64,
    most_in_flight: u64,
    shortest_trip: Option<Span>,
}

impl Round {
    /// Whether more than one in so many of its datagrams were lost.
    const fn loses_more_than_one_in(&self, count: u64) -> bool {
        self.lost * count > self.lost + self.delivered
    }
}

/// The queue that a round has met on the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Queue {
    Empty,
    Short,
    Long,
}

/// The congestion window of one path, in datagrams.
#[derive(Clone, Copy, Debug)]
pub struct Controller {
    window: u64,
    /// Delay alone and light loss alone leave at least this window.
    usual: u64,
    is_in_slow_start: bool,
    /// The loss of a datagram that was sent before this time belongs to congestion that was answered already.
    reduced_at: LocalTime,
    /// The round trip without a queue, and when a round last had none.
    base: Option<Span>,
    base_seen_at: LocalTime,
    /// What the latest round with a measured round trip has met.
    queue: Queue,
    /// The path has reordered datagrams, so its round trips vary for other reasons than a queue.
    has_reordered: bool,
    rounds_since_step: u32,
    round: Round,
    previous: Round,
}

impl Controller {
    /// Delay alone and light loss alone do not shrink the window below `usual`.
    #[must_use]
    pub fn new(usual: u64) -> Self {
        Self {
            window: WINDOW_INITIAL,
            usual,
            is_in_slow_start: true,
            reduced_at: LocalTime::default(),
            base: None,
            base_seen_at: LocalTime::default(),
            queue: Queue::Empty,
            has_reordered: false,
            rounds_since_step: 0,
            round: Round::default(),
            previous: Round::default(),
        }
    }

    /// Forgets what is known of the path.
    pub fn restart(&mut self) {
        *self = Self::new(self.usual);
    }

    /// How many datagrams may be in flight.
    #[must_use]
    pub const fn window(&self) -> u64 {
        self.window
    }

    /// Whether the window still doubles in each round trip.
    #[must_use]
    pub const fn is_in_slow_start(&self) -> bool {
        self.is_in_slow_start
    }

    /// The round trip without a queue; zero until one is measured.
    pub(super) fn base(&self) -> Span {
        self.base.unwrap_or_default()
    }

    /// Records a datagram, with which so many are in flight.
    pub fn on_sent(&mut self, in_flight: u64) {
        self.round.most_in_flight = self.round.most_in_flight.max(in_flight);
    }

    /// Records a measured round trip.
    pub fn on_round_trip(&mut self, now: LocalTime, took: Span) {
        if self.base.is_none() {
            self.base = Some(took);
            self.base_seen_at = now;
        }
        self.round.shortest_trip = Some(self.round.shortest_trip.map_or(took, |shortest| shortest.min(took)));
    }

    /// Records the arrival of a datagram that was sent at `sent`. `deviation` is that of the round trips.
    pub fn on_delivered(&mut self, now: LocalTime, sent: LocalTime, deviation: Span) {
        self.round.delivered += 1;
        if self.is_in_slow_start && self.is_window_used() {
            self.window += 1;
        }
        if sent >= self.round.began {
            self.end_round(now, deviation);
        }
    }

    pub(super) const fn on_reordered(&mut self) {
        self.has_reordered = true;
    }

    /// Records the loss of a datagram that was sent at this time.
    pub fn on_lost(&mut self, sent: LocalTime) {
        if sent < self.reduced_at {
            return;
        }
        self.round.lost += 1;
        if self.is_in_slow_start {
            // The round is judged only at its end. Until then, the window must not double into a full queue.
            self.window = (self.window - 1).max(WINDOW_MIN);
        }
    }

    /// A window that the sender leaves empty says nothing about the path, and so must not grow.
    fn is_window_used(&self) -> bool {
        self.window < 2 * self.round.most_in_flight.max(self.previous.most_in_flight)
    }

    fn end_round(&mut self, now: LocalTime, deviation: Span) {
        let round = self.round;
        let window_before = self.window;
        // A loss is detected a round after the queue that has caused it.
        let was_queued = self.queue != Queue::Empty;
        if let Some(shortest) = round.shortest_trip {
            self.queue = self.judge_queue(now, shortest, deviation);
        }
        let is_queued = was_queued || self.queue != Queue::Empty;
        // One round may be unlucky, since a lost datagram can hold many requests.
        let is_loss_lasting = self.previous.loses_more_than_one_in(3) || self.window < WINDOW_INITIAL;
        let is_loss_heavy = round.loses_more_than_one_in(3) && is_loss_lasting;
        // A queue may be too short to show in the round trips. But a full path delivers no more for a larger window.
        let has_stopped_growing = round.delivered <= self.previous.delivered + self.previous.delivered / 8;
        let has_filled_path = self.is_in_slow_start
            && self.window > self.usual
            && has_stopped_growing
            && round.loses_more_than_one_in(16);

        if round.lost > 0 && (is_queued || is_loss_heavy || has_filled_path) {
            // Slow start has overshot by up to twice. Later, the factor is that of CUBIC (RFC 9438).
            let window = if self.is_in_slow_start { self.window / 2 } else { self.window * 7 / 10 };
            self.window = window.max(WINDOW_MIN);
            self.is_in_slow_start = false;
            self.reduced_at = now;
        } else if self.queue == Queue::Long && self.window > self.usual {
            self.window = (self.window - self.window / 8).max(self.usual);
            self.is_in_slow_start = false;
        } else if !self.is_in_slow_start {
            self.avoid_congestion();
        }
        self.rounds_since_step =
            if self.window == window_before { self.rounds_since_step.saturating_add(1) } else { 1 };
        self.previous = round;
        self.round = Round { began: now, ..Round::default() };
    }

    /// Moves the window after a round without congestion.
    fn avoid_congestion(&mut self) {
        let is_loss_light = !self.round.loses_more_than_one_in(16);
        if !is_loss_light && self.window >= self.usual {
            // Either the path loses that much anyway, or a very short queue overflows. A small step serves both.
            self.window = (self.window - self.round.lost.div_ceil(2).min(self.window / 8)).max(self.usual);
            return;
        }
        if !self.is_window_used() {
            return;
        }
        // On a path that loses much by chance, nothing else would bring the usual window back. But a sender with a
        // tiny window may have come late to a full queue, which it takes for distance.
        let may_ignore_loss = (WINDOW_INITIAL / 2 + 1..self.usual).contains(&self.window);
        let has_room = self.queue == Queue::Empty && (is_loss_light || may_ignore_loss);
        // Few round trips cannot tell jitter from a short queue. Cautious steps would then not make up for random loss.
        let may_be_jitter = self.queue == Queue::Short && (2 * WINDOW_MIN..self.usual).contains(&self.window);
        let rounds_per_datagram = if may_be_jitter { ROUNDS_PER_STEP } else { ROUNDS_PER_CAUTIOUS_STEP };
        if has_room && self.rounds_since_step >= ROUNDS_PER_STEP {
            // One datagram at a time would take minutes to fill a long and fast path.
            self.window += self.window.div_ceil(8);
        } else if self.rounds_since_step >= rounds_per_datagram {
            self.window += 1;
        }
    }

    fn judge_queue(&mut self, now: LocalTime, shortest: Span, deviation: Span) -> Queue {
        if now.since(self.base_seen_at) >= BASE_TTL {
            // A much longer route holds much more, which a window that has shrunk for a queue would take long to fill.
            self.is_in_slow_start |= shortest.get() > 4 * self.base().get() + LONG_QUEUE.get();
            self.base = Some(shortest);
        }
        // A process that is paused between reading its clock and its socket measures too little. If one such round set
        // the base, the path would seem to have a long queue until the base expires.
        let confirmed = shortest.max(self.previous.shortest_trip.unwrap_or(self.base()));
        self.base = Some(self.base().min(confirmed));
        let base = self.base().get();
        let delay = shortest.get().saturating_sub(base);
        // The shortest of many round trips has little jitter left. Without reordering, most of the deviation comes from
        // the queue itself.
        let factor = if self.has_reordered { 8 } else { 2 };
        let jitter = factor * deviation.get() / self.round.delivered.isqrt().max(2);
        if delay <= (base / 8).max(jitter).max(JITTER.get()) {
            self.base_seen_at = now;
            return Queue::Empty;
        }
        if delay > base + LONG_QUEUE.get() { Queue::Long } else { Queue::Short }
    }
}
