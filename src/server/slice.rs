//! How long a server delivers in one go, and whether what it has to say to clients finds room.
//!
//! **Why.** Peers wait for this server's promises and acknowledgements, so it must read and speak every few hundred
//! microseconds, however much there is to deliver. And an answer that finds no room in the ring would be lost and asked for
//! again; so an entry waits until there is room for the longest answer there is.
//! **Limits**: so long a round as it is given, in a server [`SLICE`]. If the ring stays full for [`PATIENCE`], whoever reads it does not come back: entries are
//! delivered all the same, and answers without room are dropped and counted.
use crate::engine::clock;
use crate::types::{HISTORY_MAX, LocalTime, PARTICIPANTS_MAX, Span};
use crate::wire::answer::{ANSWER_HEAD_LEN, part_len};
use crate::wire::bytes::HEAD_LEN;

use super::slots::MESSAGE_MAX;

/// How long a round may deliver, in a server.
pub(super) const SLICE: Span = Span::micros(250);
/// Entries between two looks at the clock.
const LOOK: u32 = 8;
/// How long a full ring is waited for.
const PATIENCE: Span = Span::millis(100);
/// Slots that the longest answer takes.
pub(super) const LONGEST_ANSWER: usize = slots(PARTICIPANTS_MAX, HISTORY_MAX);

/// Most slots that an answer of so many parts, with histories so deep, is cut into.
#[must_use]
pub(super) const fn slots(parts: usize, depth: usize) -> usize {
    let room = MESSAGE_MAX - HEAD_LEN - ANSWER_HEAD_LEN;
    let each = room / part_len(depth);
    parts.div_ceil(if each == 0 { 1 } else { each })
}

/// The deliveries of one round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slice {
    /// How long a round may deliver.
    most: Span,
    /// Entries delivered in it.
    pub(super) delivered: u32,
    began: LocalTime,
    /// Since when the ring has been full.
    full_since: Option<LocalTime>,
}

impl Slice {
    pub(super) const fn new(most: Span) -> Self {
        Self { most, delivered: 0, began: LocalTime::new(0), full_since: None }
    }

    /// The first entry of a round may be delivered.
    pub(super) fn begin(&mut self, now: LocalTime) {
        (self.delivered, self.began) = (0, clock::monotonic());
        if self.full_since.is_some_and(|since| now < since) {
            self.full_since = None;
        }
    }

    /// Whether there is time for another entry after so many.
    #[inline]
    pub(super) fn has_time(&mut self, delivered: u32) -> bool {
        self.full_since = None;
        !delivered.is_multiple_of(LOOK) || delivered == 0 || clock::monotonic().since(self.began) < self.most
    }

    /// The ring has no room: whether it has had none for so long that nobody will make any.
    pub(super) fn is_stuck(&mut self, now: LocalTime) -> bool {
        now.since(*self.full_since.get_or_insert(now)) >= PATIENCE
    }

    /// The round is over: how long it delivered, and how many entries; `None` if there were none.
    pub(super) fn end(&mut self) -> Option<(Span, u32)> {
        let delivered = core::mem::take(&mut self.delivered);
        (delivered > 0).then(|| (clock::monotonic().since(self.began), delivered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_answer_fits_the_smallest_ring() {
        const { assert!(LONGEST_ANSWER <= 64) };
        assert_eq!((slots(1, 0), slots(2, 1)), (1, 1));
    }

    #[test]
    fn a_full_ring_is_waited_for_and_not_for_ever() {
        let (mut slice, at) = (Slice::new(SLICE), |ms| LocalTime::new(1).plus(Span::millis(ms)));
        slice.begin(at(0));
        assert!(!slice.is_stuck(at(0)) && !slice.is_stuck(at(99)) && slice.is_stuck(at(100)));
        assert!(slice.has_time(0));
        assert!(!slice.is_stuck(at(101)), "there was room in between");
    }
}
