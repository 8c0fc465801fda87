//! Path MTU: chooses the datagram size to and from each server, and reduces it when the path is a black hole for large
//! ones.
//!
//! **Why by evidence, not by probes.** Requests and answers acknowledge each other, so a client sees what gets through
//! without extra messages. A retry uses a smaller datagram than the first attempt, and so may its answer. A request
//! lost for its datagram's size therefore gets through at the second try, also with servers of version 1.
//! **How.** Each direction of a path drops to the next smaller of `STEPS` when `MISSES` attempts went unanswered
//! and no datagram near the current size got through meanwhile. The largest size is tried again after some seconds, at
//! growing intervals, and dropped again after `MISSES_AGAIN` misses.
//! **A slow server is no evidence.** Smaller datagrams would slow it further. A server answers in order, so an attempt
//! counts as missed only if a later one was answered, or if no first attempt was answered for `LOSS_TIMEOUT`.
//! **Data** can make a single request too long, and its loss looks like a silent server. So its second retry has the
//! size that every path carries. If `ROUNDS` such requests, one after the other, got through only as retries in pieces,
//! the size on the paths that they took drops to that of their last attempt. A large answer is lost in the same way, so
//! the second retry asks for it in the smallest datagrams. Small ones can be too long together, so the third retry of
//! any does the same, as does one that may be the last before the deadline, or that the others wait for.
//! **Long data** needs none of this, since its pieces are acknowledged and probed (`uploader`).
//! **A path in doubt** has had a round, or has dropped by one step. Most data fits the first step, so its first retry
//! would be lost like the first attempt. On such a path it is urgent, and has the smallest size.
//! **A sender that keeps its order** retries only its oldest request, alone, and all that it sends behind a loss is
//! wasted. So both sizes drop to the smallest as soon as a follower is lost a second time.
//! **What the kernel knows** of a path, from its device or from ICMP, is a ceiling for both directions.
//! **Not here**: how the server learns the size ([`ordain_wire::path`]).
use ordain_types::{LocalTime, Span};
use ordain_wire::PAYLOAD_MIN;

use super::in_flight::InFlight;
use super::server_health::ServerHealth;

/// Sizes tried below the configured one: the size that every IPv6 path carries, and the size that every message fits.
const STEPS: [usize; 2] = [1_232, PAYLOAD_MIN];
/// More steps down than there are.
pub const TO_SMALLEST: u32 = u32::MAX;
/// Attempts without an answer after which the next smaller size is used.
const MISSES: u32 = 16;
/// The same when a smaller size had been used before.
const MISSES_AGAIN: u32 = 4;
/// Requests with data that must need a retry, each sent after the answer to the one before. A stall counts as one.
const ROUNDS: u8 = 3;
/// A datagram within this many bytes of the current size shows that the size works.
const NEAR: usize = 64;
/// A server that answers no first attempt for this long is not merely slow.
const LOSS_TIMEOUT: Span = Span::millis(250);
/// Initial and maximum time for which a smaller size is used.
const BACKOFF_MIN: Span = Span::secs(4);
pub(super) const BACKOFF_MAX: Span = Span::secs(60);

/// One direction of a path: to a server, or from it.
#[derive(Clone, Copy, Debug, Default)]
pub struct SizeLimit {
    /// Number of steps below the configured size.
    pub(super) level: usize,
    misses: u32,
    /// When the largest size is tried again, and the length of that wait.
    probe_at: LocalTime,
    backoff: Span,
    /// The size that the kernel has reported, and when that expires.
    pub(super) ceiling: Option<(usize, LocalTime)>,
}

impl SizeLimit {
    /// The current size limit, at most `full`; one step smaller for retries.
    pub(super) fn limit(&self, full: usize, is_retry: bool) -> usize {
        self.below(full, is_retry.into())
    }

    /// The size that is so many steps below the current limit.
    #[must_use]
    pub fn below(&self, full: usize, steps: u8) -> usize {
        let full = self.ceiling.map_or(full, |(ceiling, _)| full.min(ceiling));
        let down = self.level + usize::from(steps);
        if down == 0 {
            return full;
        }
        full.min(STEPS[down.min(STEPS.len()) - 1])
    }

    /// Records that a datagram of `bytes` got through; `full` is the configured size.
    pub fn on_delivered(&mut self, bytes: usize, full: usize) {
        // Only a datagram near the limit for first attempts shows that this size works.
        if bytes + NEAR > self.limit(full, false) {
            self.misses = 0;
            if self.level == 0 {
                // The largest size works, so the next drop begins with the shortest backoff.
                self.backoff = Span::default();
            }
        }
    }

    /// Records an unanswered attempt whose datagram may have been `bytes` long.
    pub fn missed(&mut self, bytes: usize, now: LocalTime) {
        self.expire(now);
        if STEPS.get(self.level).is_none_or(|next| bytes <= *next) {
            // The next step down would not have made this datagram shorter.
            return;
        }
        self.misses += 1;
        let misses_max = if self.backoff == Span::default() { MISSES } else { MISSES_AGAIN };
        if self.misses < misses_max {
            return;
        }
        self.step_down(1, now);
    }

    /// Lowers the size by `steps` until the backoff is over. Each drop from the largest size doubles the backoff.
    pub fn step_down(&mut self, steps: u32, now: LocalTime) {
        if self.level == 0 {
            self.backoff = Span::new(self.backoff.get() * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
        self.level = self.level.saturating_add(steps as usize).min(STEPS.len());
        self.misses = 0;
        self.probe_at = now.plus(self.backoff);
    }

    /// Gives the largest size another chance when it is time.
    pub fn expire(&mut self, now: LocalTime) {
        if self.ceiling.is_some_and(|(_, until)| now >= until) {
            self.ceiling = None;
        }
        if self.level > 0 && now >= self.probe_at {
            self.level = 0;
            self.misses = 0;
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PathMtu {
    pub(super) outbound: SizeLimit,
    pub(super) inbound: SizeLimit,
    /// When the first retry became due after the server last answered a first attempt.
    pub(super) unanswered_since: Option<LocalTime>,
    /// Requests with data that needed a retry, in a row: how many, when the last was answered, and its data's length.
    rounds: u8,
    round_ended: LocalTime,
    round_len: u16,
}

impl PathMtu {
    /// Records the reply, from any server, to a request with short data that took this path.
    pub(super) fn on_data_arrived(&mut self, flight: &InFlight, now: LocalTime) {
        if flight.attempts <= 1 {
            // Data of this length gets through, so the earlier losses had another cause.
            if flight.data_len >= self.round_len {
                self.rounds = 0;
            }
            return;
        }
        if flight.was_cut {
            // The request got through only as a retry in pieces, so the size of its last attempt works. An urgent retry
            // had the smallest size, whatever its number.
            let steps = if flight.is_urgent { TO_SMALLEST } else { flight.attempts - 1 };
            self.count_round(flight, steps, now);
        }
    }

    /// Whether this path is in doubt, and only the smallest size would shorten the datagrams of an unanswered request.
    pub(super) fn calls_for_smallest(&self, flight: &InFlight) -> bool {
        let is_in_doubt = self.rounds > 0 || self.outbound.level == 1;
        let is_between_steps = (PAYLOAD_MIN + 1..=STEPS[0]).contains(&usize::from(flight.datagram_len));
        is_in_doubt && flight.data_len > 0 && is_between_steps
    }

    /// Counts a round of loss, if the request shows a new one. After [`ROUNDS`] in a row, the size drops by `steps`.
    fn count_round(&mut self, flight: &InFlight, steps: u32, now: LocalTime) {
        if !self.is_new_round(flight) {
            return;
        }
        self.rounds += 1;
        self.round_ended = now;
        self.round_len = flight.data_len;
        if self.rounds == ROUNDS {
            self.rounds = 0;
            self.outbound.step_down(steps, now);
        }
    }

    /// Whether a retried request shows a new round of loss. A round ends with the answer to the request that was
    /// counted for it. One stall delays all requests in flight, through any number of attempts, and must count only
    /// once.
    #[inline(always)]
    fn is_new_round(&self, flight: &InFlight) -> bool {
        let first_sent_at = flight.sent;
        let last_sent_at = flight.resent;
        if last_sent_at < self.round_ended {
            return false;
        }
        let began_after_last_round = first_sent_at >= self.round_ended;
        // A held request is the exception, since it starts afresh when it is let go. That counts as its second attempt,
        // so a third shows a loss of its own.
        let was_lost_again = flight.was_held && flight.attempts > 2;
        began_after_last_round || was_lost_again
    }

    /// Whether an unanswered attempt that was sent at `sent` is lost, rather than late. Starts [`LOSS_TIMEOUT`] in
    /// doubt.
    pub(super) fn is_lost(&mut self, health: &ServerHealth, sent: LocalTime, now: LocalTime) -> bool {
        if health.has_answered_past(sent) {
            return true;
        }
        let since = *self.unanswered_since.get_or_insert(now);
        now.since(since) >= LOSS_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1_472;

    #[test]
    fn an_attempt_is_lost_only_if_it_was_overtaken_or_nothing_gets_through() {
        let mut mtu = PathMtu::default();
        let at = |ms| LocalTime::default().plus(Span::millis(ms));
        let mut health = ServerHealth::default();
        for sent in 1..1_000 {
            assert!(!mtu.is_lost(&health, at(sent), at(sent + 100)), "the server is slow, and answers in order");
            health.note_answer(at(sent));
            mtu.unanswered_since = None;
        }
        assert!(mtu.is_lost(&health, at(998), at(1_100)));
        assert!(!mtu.is_lost(&health, at(1_000), at(1_100)));
        assert!(mtu.is_lost(&health, at(1_200), at(1_100).plus(LOSS_TIMEOUT)));
    }

    #[test]
    fn retry_is_smaller_at_once_and_all_datagrams_are_after_repeated_misses() {
        let mut limit = SizeLimit::default();
        let now = LocalTime::new(9);
        assert_eq!((limit.limit(FULL, false), limit.limit(FULL, true)), (FULL, 1_232));
        for _ in 0..MISSES {
            limit.on_delivered(1_372, FULL);
            limit.missed(FULL, now);
        }
        assert_eq!((limit.limit(FULL, false), limit.limit(FULL, true)), (1_232, PAYLOAD_MIN));
        for _ in 0..9 * MISSES {
            limit.on_delivered(1_200, FULL);
            limit.missed(FULL, now);
        }
        assert_eq!(limit.limit(FULL, false), 1_232, "it carries that");
        for _ in 0..MISSES_AGAIN {
            limit.missed(FULL, now);
        }
        assert_eq!((limit.limit(FULL, false), limit.limit(FULL, true)), (PAYLOAD_MIN, PAYLOAD_MIN));
        for _ in 0..9 * MISSES {
            limit.missed(FULL, now);
        }
        assert_eq!(
            (limit.limit(FULL, false), limit.limit(600, false), limit.limit(590, false)),
            (PAYLOAD_MIN, PAYLOAD_MIN, 590)
        );
    }

    #[test]
    fn large_datagram_that_arrives_confirms_the_size() {
        let mut limit = SizeLimit::default();
        let now = LocalTime::new(9);
        for _ in 0..10 * MISSES {
            limit.missed(FULL, now);
            limit.on_delivered(1_450, FULL);
        }
        assert_eq!(limit.limit(FULL, false), FULL);
    }

    #[test]
    fn largest_size_is_retried_with_exponential_backoff() {
        let mut limit = SizeLimit::default();
        let mut now = LocalTime::new(9);
        for _ in 0..MISSES - MISSES_AGAIN {
            limit.missed(FULL, now);
        }
        for backoff in [4, 8, 16, 32, 60, 60] {
            for _ in 0..MISSES_AGAIN {
                limit.missed(FULL, now);
            }
            limit.expire(now.plus(Span::millis(backoff * 1_000 - 1)));
            assert_eq!(limit.limit(FULL, false), 1_232, "after {backoff} s");
            now = now.plus(Span::secs(backoff));
            limit.expire(now);
            assert_eq!(limit.limit(FULL, false), FULL);
        }
        limit.on_delivered(FULL, FULL);
        for _ in 0..MISSES {
            limit.missed(FULL, now);
        }
        limit.expire(now.plus(Span::secs(4)));
        assert_eq!(limit.limit(FULL, false), FULL, "it had carried that in between");
    }
}
