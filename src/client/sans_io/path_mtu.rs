//! Chooses the datagram size to and from each server, and reduces it when large datagrams get lost.
//!
//! **Why by evidence, not by probes.** Requests and answers acknowledge each other, so a client sees what gets through
//! without extra messages. A retry uses a smaller datagram than the first attempt, and so may its answer. A request
//! lost for its datagram's size therefore gets through at the second try, also with servers of version 1.
//! **How.** Each direction of a path drops to the next smaller of [`STEPS`] when [`MISSES`] attempts went unanswered
//! and no datagram near the current size got through meanwhile. The largest size is tried again after some seconds, at
//! growing intervals, and dropped again after [`MISSES_AGAIN`] misses.
//! **A slow server is no evidence.** Smaller datagrams would slow it further. A server answers in order, so an attempt
//! counts as missed only if a later one was answered, or if no first attempt was answered for [`DOUBT`].
//! **What the kernel knows** of a path, from its device or from ICMP, is a ceiling for both directions.
//! **Not here**: how the server learns the size ([`crate::wire::path`]).
use super::Machine;
use super::server_health::Peer;
use crate::types::{LocalTime, ServerId, Span};
use crate::wire::PAYLOAD_MIN;

/// Sizes tried below the configured one: the size that every IPv6 path carries, and the size that every message fits.
const STEPS: [usize; 2] = [1_232, PAYLOAD_MIN];
/// Attempts without an answer after which the next smaller size is used.
const MISSES: u32 = 16;
/// The same when a smaller size had been used before.
const MISSES_AGAIN: u32 = 4;
/// A datagram within this many bytes of the current size shows that the size works.
const NEAR: usize = 64;
/// A server that answers no first attempt for this long is not merely slow.
const DOUBT: Span = Span::millis(250);
/// Initial and maximum time for which a smaller size is used.
const PAUSE: Span = Span::secs(4);
const PAUSE_MAX: Span = Span::secs(60);

/// One direction of a path: to a server, or from it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SizeLimit {
    /// Number of steps below the configured size.
    level: usize,
    misses: u32,
    /// When the largest size is tried again, and the length of that wait.
    again: LocalTime,
    pause: Span,
    /// The size that the kernel has reported, and when that expires.
    ceiling: Option<(usize, LocalTime)>,
}

impl SizeLimit {
    /// The current size limit, at most `full`; one step smaller for retries.
    pub(super) fn limit(&self, full: usize, is_again: bool) -> usize {
        self.below(full, is_again.into())
    }

    /// The size that is so many steps below the current limit.
    pub(super) fn below(&self, full: usize, steps: u8) -> usize {
        let full = self.ceiling.map_or(full, |(ceiling, _)| full.min(ceiling));
        let down = self.level + usize::from(steps);
        down.checked_sub(1).map_or(full, |at| full.min(STEPS[at.min(STEPS.len() - 1)]))
    }

    /// Records that a datagram of `bytes` got through; `full` is the configured size.
    pub(super) fn came(&mut self, bytes: usize, full: usize) {
        if bytes + NEAR > self.limit(full, false) {
            self.misses = 0;
            if self.level == 0 {
                self.pause = Span::default();
            }
        }
    }

    /// Records an unanswered attempt whose datagram may have been `bytes` long.
    pub(super) fn missed(&mut self, bytes: usize, now: LocalTime) {
        self.look(now);
        if STEPS.get(self.level).is_none_or(|next| bytes <= *next) {
            return;
        }
        self.misses += 1;
        let most = if self.pause == Span::default() { MISSES } else { MISSES_AGAIN };
        if self.misses < most {
            return;
        }
        (self.level, self.misses) = (self.level + 1, 0);
        if self.level == 1 {
            self.pause = Span::new(self.pause.get() * 2).clamp(PAUSE, PAUSE_MAX);
        }
        self.again = now.plus(self.pause);
    }

    /// Gives the largest size another chance when it is time.
    pub(super) fn look(&mut self, now: LocalTime) {
        self.ceiling.take_if(|(_, until)| now >= *until);
        if self.level > 0 && now >= self.again {
            (self.level, self.misses) = (0, 0);
        }
    }
}

/// Both directions of a path.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    pub(super) there: SizeLimit,
    pub(super) back: SizeLimit,
    /// When the first retry was due since the server last answered a first attempt.
    doubted: Option<LocalTime>,
}

impl Sizes {
    /// Whether an unanswered attempt that was sent to `peer` at `sent` is lost, rather than late.
    fn is_lost(&mut self, peer: &Peer, sent: LocalTime, now: LocalTime) -> bool {
        peer.has_answered_past(sent) || now.since(*self.doubted.get_or_insert(now)) >= DOUBT
    }
}

impl Machine {
    /// Records the longest datagram that the kernel sends to a server without fragments.
    pub(crate) fn path_carries(&mut self, server: ServerId, bytes: usize, now: LocalTime) {
        let ceiling = (bytes < self.config.payload_max).then(|| (bytes.max(PAYLOAD_MIN), now.plus(PAUSE_MAX)));
        let Sizes { there, back, .. } = &mut self.sizes[server.index()];
        (there.ceiling, back.ceiling) = (ceiling, ceiling);
    }

    /// Whether to send the next datagram to this server without coalescing. A path that loses long datagrams also loses
    /// coalesced ones.
    #[must_use]
    pub fn sends_alone(&self, server: ServerId) -> bool {
        let Sizes { there, back, .. } = &self.sizes[server.index()];
        let is_again = || self.out[server.index()].first().is_some_and(|slot| self.pool.get(slot).attempts > 0);
        there.level + back.level > 0 || is_again()
    }

    /// Records an answer. If the request was sent only once, datagrams of its length get through.
    #[inline]
    pub(super) fn got_through(&mut self, server: ServerId, slot: u32) {
        let flight = self.pool.get(slot);
        if flight.attempts == 1 && flight.asked == server {
            self.peers[server.index()].note_answer(flight.resent);
            let sizes = &mut self.sizes[server.index()];
            sizes.doubted = None;
            sizes.there.came(flight.reach.into(), self.config.payload_max);
        }
    }

    /// Records a retry because a live server did not answer: the datagram may have been too long in either direction.
    pub(super) fn may_be_too_long(&mut self, slot: u32, now: LocalTime) {
        let flight = self.pool.get(slot);
        let at = flight.asked.index();
        if !self.peers[at].avoid && self.sizes[at].is_lost(&self.peers[at], flight.resent, now) {
            self.sizes[at].there.missed(flight.reach.into(), now);
            self.sizes[at].back.missed(usize::MAX, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1_472;

    #[test]
    fn an_attempt_is_lost_only_if_it_was_overtaken_or_nothing_gets_through() {
        let (mut sizes, at) = (Sizes::default(), |ms| LocalTime::default().plus(Span::millis(ms)));
        let mut peer = Peer::default();
        for sent in 1..1_000 {
            assert!(!sizes.is_lost(&peer, at(sent), at(sent + 100)), "the server is slow, and answers in order");
            peer.note_answer(at(sent));
            sizes.doubted = None;
        }
        assert!(sizes.is_lost(&peer, at(998), at(1_100)));
        assert!(!sizes.is_lost(&peer, at(1_000), at(1_100)));
        assert!(sizes.is_lost(&peer, at(1_200), at(1_100).plus(DOUBT)));
    }

    #[test]
    fn copy_goes_smaller_at_once_and_all_do_once_nothing_large_gets_through() {
        let (mut way, now) = (SizeLimit::default(), LocalTime::new(9));
        assert_eq!((way.limit(FULL, false), way.limit(FULL, true)), (FULL, 1_232));
        for _ in 0..MISSES {
            way.came(1_372, FULL);
            way.missed(FULL, now);
        }
        assert_eq!((way.limit(FULL, false), way.limit(FULL, true)), (1_232, PAYLOAD_MIN));
        for _ in 0..9 * MISSES {
            way.came(1_200, FULL);
            way.missed(FULL, now);
        }
        assert_eq!(way.limit(FULL, false), 1_232, "it carries that");
        (0..MISSES_AGAIN).for_each(|_| way.missed(FULL, now));
        assert_eq!((way.limit(FULL, false), way.limit(FULL, true)), (PAYLOAD_MIN, PAYLOAD_MIN));
        (0..9 * MISSES).for_each(|_| way.missed(FULL, now));
        assert_eq!(
            (way.limit(FULL, false), way.limit(600, false), way.limit(590, false)),
            (PAYLOAD_MIN, PAYLOAD_MIN, 590)
        );
    }

    #[test]
    fn what_is_large_and_gets_through_speaks_for_the_size() {
        let (mut way, now) = (SizeLimit::default(), LocalTime::new(9));
        for _ in 0..10 * MISSES {
            way.missed(FULL, now);
            way.came(1_450, FULL);
        }
        assert_eq!(way.limit(FULL, false), FULL);
    }

    #[test]
    fn largest_size_gets_another_chance_later_each_time() {
        let (mut way, mut now) = (SizeLimit::default(), LocalTime::new(9));
        (0..MISSES - MISSES_AGAIN).for_each(|_| way.missed(FULL, now));
        for pause in [4, 8, 16, 32, 60, 60] {
            (0..MISSES_AGAIN).for_each(|_| way.missed(FULL, now));
            way.look(now.plus(Span::millis(pause * 1_000 - 1)));
            assert_eq!(way.limit(FULL, false), 1_232, "after {pause} s");
            now = now.plus(Span::secs(pause));
            way.look(now);
            assert_eq!(way.limit(FULL, false), FULL);
        }
        way.came(FULL, FULL);
        (0..MISSES).for_each(|_| way.missed(FULL, now));
        way.look(now.plus(Span::secs(4)));
        assert_eq!(way.limit(FULL, false), FULL, "it had carried that in between");
    }
}
