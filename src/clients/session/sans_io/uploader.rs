//! The long data that is on its way to one server: which bytes go next, and which that server has (R-UPLOAD).
//!
//! **Order.** Uploads go one after the other, and lost pieces go first, so few are unfinished at the server.
//! **Probes.** When no MISSING comes, one byte is sent again. That gets through any path, and its MISSING says what was
//! lost.
//! **Not here**: the window ([`ordain_wire::congestion`]); attempts, and writing the pieces (`machine::data`).
use std::collections::VecDeque;
use std::ops::Range;

use ordain_types::{DATA_MAX, LocalTime, Span};
use ordain_wire::congestion::{RttEstimator, Transmission, Window};
use ordain_wire::data::missing::Missing;

/// The window that delay alone does not take away. A sender that competes with a deep queue keeps this much.
const USUAL_WINDOW: u64 = 16;
/// The most pieces in flight: 4 MB.
const WINDOW_MAX: u64 = 4_096;
/// A server has stalled if it acknowledges nothing for so many timeouts, and for at least [`STALL_MIN`].
const STALL_TIMEOUTS: u64 = 8;
/// A queue that other senders fill can hold everything up for this long, and a failover sends all the data again.
const STALL_MIN: Span = Span::millis(200);
/// The bounds of the timeout until a round trip is measured.
const GUESS_MIN: Span = Span::millis(10);
const GUESS_MAX: Span = Span::millis(250);
/// After this long without an upload, the path may carry much less.
const IDLE_TIMEOUT: Span = Span::secs(10);

/// Why bytes are to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// Their attempt has yet to send them.
    Unsent,
    /// The server has said that it lacks them, although it may have been sent them.
    Lacked,
    /// They are lost, or go as a probe. An earlier copy may still arrive.
    Repeated,
}

/// Bytes of the data of the request in `slot`.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    pub(super) slot: u32,
    pub(super) bytes: Range<usize>,
    pub(super) reason: Reason,
}

#[derive(Debug)]
pub(super) struct Uploader {
    /// Each is cut into pieces as it is sent.
    unsent: VecDeque<Piece>,
    window: Window<Piece>,
    /// The latest time that it was told.
    now: LocalTime,
    /// When a piece was last acknowledged, or was sent while none was in flight.
    progressed_at: LocalTime,
    /// The timeout while no round trip is measured.
    guess: Span,
    has_stalled: bool,
}

impl Uploader {
    pub(super) fn new() -> Self {
        let mut window = Window::new(0, USUAL_WINDOW, RttEstimator::new(GUESS_MIN));
        window.ceiling = WINDOW_MAX;
        Self {
            unsent: VecDeque::new(),
            window,
            now: LocalTime::default(),
            progressed_at: LocalTime::default(),
            guess: GUESS_MIN,
            has_stalled: false,
        }
    }

    /// The bytes that the path holds.
    pub(super) fn window_bytes(&self) -> usize {
        usize::try_from(self.window.size()).unwrap_or(0) * DATA_MAX
    }

    /// Takes the time of another exchange with the server as a hint at the round trip.
    pub(super) fn expect_round_trip(&mut self, took: Span) {
        self.raise_guess(Span::new(2 * took.get()));
    }

    fn raise_guess(&mut self, guess: Span) {
        if !self.window.round_trip.is_measured() {
            self.guess = self.guess.max(guess).min(GUESS_MAX);
            self.window.round_trip = RttEstimator::new(self.guess);
        }
    }

    /// Queues bytes behind all others.
    pub(super) fn push(&mut self, piece: Piece) {
        debug_assert!(!piece.bytes.is_empty());
        self.unsent.push_back(piece);
    }

    /// Queues bytes of an upload that has begun, before all others.
    pub(super) fn push_first(&mut self, piece: Piece) {
        self.unsent.push_front(piece);
    }

    /// Forgets an upload, whose attempt has ended.
    pub(super) fn remove(&mut self, slot: u32) {
        self.unsent.retain(|piece| piece.slot != slot);
        self.window.forget(|piece| piece.slot == slot);
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether any bytes of an upload are unsent or unacknowledged.
    pub(super) fn is_sending(&self, slot: u32) -> bool {
        self.window.contents().chain(&self.unsent).any(|piece| piece.slot == slot)
    }

    pub(super) fn advance(&mut self, now: LocalTime) {
        self.now = now;
        self.window.detect_losses(now);
    }

    /// Whether [`Self::next`] has something.
    pub(super) fn is_ready(&self) -> bool {
        let has_more = self.has_unsent() || self.window.has_lost();
        (has_more && self.window.is_open(self.now)) || self.window.has_timed_out(self.now)
    }

    /// Whether [`Self::next`] is a probe.
    pub(super) fn has_timed_out(&self) -> bool {
        self.window.has_timed_out(self.now)
    }

    /// When it may be ready, if nothing arrives.
    pub(super) fn due(&self) -> LocalTime {
        self.window.due(self.has_unsent())
    }

    /// The bytes to send now, as many of them as fit. They stay the next until [`Self::on_sent`] is called.
    pub(super) fn next(&mut self) -> Option<Piece> {
        if self.window.has_timed_out(self.now) {
            let newest = self.window.contents().next_back()?;
            return Some(Piece { bytes: newest.bytes.end - 1..newest.bytes.end, reason: Reason::Repeated, ..*newest });
        }
        if !self.window.is_open(self.now) {
            return None;
        }
        let is_repair_next = self.unsent.front().is_some_and(|piece| piece.reason == Reason::Repeated);
        if !is_repair_next && let Some(lost) = self.window.take_lost() {
            self.unsent.push_front(Piece { reason: Reason::Repeated, ..lost });
        }
        self.unsent.front().cloned()
    }

    /// Records that the beginning of [`Self::next`] was sent. `is_repeat` says that any attempt may have sent it before.
    pub(super) fn on_sent(&mut self, piece: Piece, is_repeat: bool) {
        let transmission = if self.window.has_timed_out(self.now) {
            self.window.on_timeout();
            Transmission::Probe
        } else {
            self.pass_over(&piece);
            // The MISSING for an earlier attempt would give too short a round trip. That is only better than none.
            let is_ambiguous = piece.reason == Reason::Repeated || (is_repeat && self.window.round_trip.is_measured());
            if is_ambiguous { Transmission::Repeated } else { Transmission::First }
        };
        if self.window.in_flight() == 0 {
            if self.now.since(self.progressed_at) >= IDLE_TIMEOUT {
                self.window.slow_start();
            }
            self.progressed_at = self.now;
        }
        self.window.on_sent(self.now, piece, transmission);
    }

    /// Like [`Self::on_sent`], if the server will not acknowledge the piece.
    pub(super) fn pass_over(&mut self, piece: &Piece) {
        let Some(first) = self.unsent.front_mut().filter(|first| first.slot == piece.slot) else { return };
        first.bytes.start = first.bytes.start.max(piece.bytes.end);
        if first.bytes.is_empty() {
            self.unsent.pop_front();
        }
    }

    /// Records that a MISSING has come, be it for an attempt that has ended.
    pub(super) fn on_heard(&mut self) {
        // The server was only slower than the guess. Without a longer one, no round trip might ever be measured.
        if std::mem::take(&mut self.has_stalled) {
            self.raise_guess(Span::new(2 * self.guess.get()));
        }
    }

    /// Takes the pieces of an upload out of the window that the server has. Returns whether there were any.
    pub(super) fn acknowledge(&mut self, slot: u32, missing: &Missing<'_>) -> bool {
        let has_arrived = |piece: &Piece| piece.slot == slot && !missing.has_any_of(&piece.bytes);
        let mut is_progress = false;
        let mut index = 0;
        loop {
            let Some(passed) = self.window.contents().skip(index).position(has_arrived) else { break };
            index += passed;
            self.window.acknowledge(self.now, index);
            self.progressed_at = self.now;
            is_progress = true;
        }
        is_progress
    }

    /// Since when the server has acknowledged nothing.
    pub(super) const fn progressed_at(&self) -> LocalTime {
        self.progressed_at
    }

    /// When the server counts as stalled, unless it acknowledges a piece. It has at least `least`.
    pub(super) fn stalls_at(&self, least: Span) -> LocalTime {
        if self.window.in_flight() == 0 {
            return LocalTime::NEVER;
        }
        let for_probes = Span::new(STALL_TIMEOUTS * self.window.round_trip.timeout(0).get());
        self.progressed_at.plus(for_probes.max(least).max(STALL_MIN))
    }

    /// Forgets what is known of the path, which may have changed.
    pub(super) fn on_stall(&mut self) {
        if self.window.round_trip.is_measured() {
            self.guess = self.window.round_trip.timeout(0).clamp(GUESS_MIN, GUESS_MAX);
            self.window.round_trip = RttEstimator::new(self.guess);
        }
        self.window.clear();
        self.window.slow_start();
        self.has_stalled = true;
    }
}
