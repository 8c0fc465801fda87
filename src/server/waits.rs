//! What ordering an own request waits for: first for a majority that holds it, then for the promises of all servers.
//!
//! **Why from marks.** Both come in advances: one datagram of a peer brings many entries further. So a look once a turn notes how
//! far each has come and when, and an answer looks its own two moments up. No entry costs a reading of a clock.
//! **Invariants**: the two waits follow one another, so that they add up to at most what ordering took. What is left of that
//! is the server's own: entries that may be delivered wait for those before them.
//! **Limits**: [`MARKS`] advances while an own entry waits; beyond, what comes is dated as the last of them, so that a long
//! standstill is put down to what it waits for.
//! **Not here**: when an entry may be delivered (`protocol::merge`).
use crate::protocol::machine::Core;
use crate::stats::metrics::Order;
use crate::types::{Span, Timestamp};

/// Advances that are told apart.
const MARKS: usize = 256;

/// How far something had come by when.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    upto: Timestamp,
    at: Timestamp,
}

/// The advances that entries still to be answered have seen.
#[derive(Debug)]
struct Front {
    marks: Box<[Mark; MARKS]>,
    first: usize,
    len: usize,
}

impl Default for Front {
    fn default() -> Self {
        Self { marks: Box::new([Mark::default(); MARKS]), first: 0, len: 0 }
    }
}

impl Front {
    /// It has come to `upto`, by `now`. The oldest entry that waits is of `head`: no earlier advance matters any more.
    fn reach(&mut self, upto: Timestamp, now: Timestamp, head: Timestamp) {
        while self.len > 0 && self.marks[self.first].upto < head {
            self.first = (self.first + 1) % MARKS;
            self.len -= 1;
        }
        let last = (self.first + self.len + MARKS - 1) % MARKS;
        if upto < head || (self.len > 0 && upto <= self.marks[last].upto) {
            return;
        }
        if self.len == MARKS {
            self.marks[last].upto = upto;
            return;
        }
        self.marks[(self.first + self.len) % MARKS] = Mark { upto, at: now };
        self.len += 1;
    }

    /// When it came to `ts`, which rises from call to call; none: no look has seen that yet.
    fn passed(&mut self, ts: Timestamp) -> Option<Timestamp> {
        while self.len > 0 {
            let mark = self.marks[self.first];
            if mark.upto >= ts {
                return Some(mark.at);
            }
            self.first = (self.first + 1) % MARKS;
            self.len -= 1;
        }
        None
    }
}

/// How far majority and promises have come with this server's own entries.
#[derive(Debug, Default)]
pub(super) struct Waits {
    held: Front,
    promised: Front,
}

impl Waits {
    /// Looks at what peers have said, by cluster time `now`: once a turn, before it delivers.
    pub(super) fn look<W: Copy>(&mut self, now: Timestamp, core: &Core<W>) {
        let me = core.sender().server;
        let open = || core.streams().iter().enumerate().filter(|(_, stream)| stream.fin().is_none());
        let Some((row, own)) = open().find(|(_, stream)| stream.id.server == me) else { return };
        let (Some(head), Some(acks)) = (own.head(), core.acks()) else { return };
        if let Some(frame) = own.store.held(acks.decided(row)) {
            self.held.reach(frame.last_ts, now, head);
        }
        let others = open().filter(|(at, _)| *at != row).map(|(_, stream)| stream.promise());
        if let Some(promise) = others.min() {
            self.promised.reach(promise, now, head);
        }
    }

    /// The own entry of `ts` is answered at `now`: counts what it had waited for.
    #[inline]
    pub(super) fn answered(&mut self, ts: Timestamp, now: Timestamp, counts: &Order) {
        let (majority, promise) = self.of(ts, now);
        counts.majority_wait_ns.record(majority.get());
        counts.promise_wait_ns.record(promise.get());
    }

    /// For how long it waited for a majority, and then for promises. What no look has seen came in this very turn.
    fn of(&mut self, ts: Timestamp, now: Timestamp) -> (Span, Span) {
        let held = self.held.passed(ts).unwrap_or(now).max(ts);
        let promised = self.promised.passed(ts).unwrap_or(held);
        (held.since(ts), promised.since(held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(us: u64) -> Timestamp {
        Timestamp::new(us * 1_000)
    }

    const fn us(held: u64, promised: u64) -> (Span, Span) {
        (Span::micros(held), Span::micros(promised))
    }

    #[test]
    fn the_later_part_of_a_wait_is_for_promises_unless_they_were_there_before() {
        let mut waits = Waits::default();
        waits.held.reach(at(100), at(130), at(100));
        waits.promised.reach(at(105), at(170), at(100));
        assert_eq!(waits.of(at(100), at(180)), us(30, 40), "10 us more it waited for its turn");
        // The next one was promised past with the one before, and a majority held it later.
        waits.held.reach(at(104), at(190), at(104));
        assert_eq!(waits.of(at(104), at(190)), us(86, 0));
        // Held and promised past by what came in the turn that delivers it.
        assert_eq!(waits.of(at(300), at(300)), us(0, 0));
    }

    #[test]
    fn a_standstill_is_put_down_to_what_it_waits_for() {
        let mut waits = Waits::default();
        // A majority holds each entry 10 us after its stamp; one server promises nothing for a long time.
        let last = 4 * MARKS as u64;
        (1..=last).for_each(|n| waits.held.reach(at(20 * n), at(20 * n + 10), at(20)));
        let end = at(20 * last + 1_000);
        waits.promised.reach(at(20 * last), end, at(20));
        for n in 1..=last {
            let (held, promised) = waits.of(at(20 * n), end);
            assert!(held <= Span::micros(10), "{n}: {held:?}");
            assert_eq!(Span::new(held.get() + promised.get()), end.since(at(20 * n)), "{n}");
        }
        // And all is told apart again.
        waits.held.reach(at(30_000), at(30_005), at(30_000));
        waits.promised.reach(at(30_000), at(30_009), at(30_000));
        assert_eq!(waits.of(at(30_000), at(30_009)), us(5, 4));
    }
}
