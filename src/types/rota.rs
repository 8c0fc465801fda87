//! Gives each periodic duty of each server its own slot in cluster time.
//!
//! **Why.** Servers form a cluster in the same moment, so plain timers would fire together for good. A request that
//! meets this burst waits for every server's duties, and for their datagrams.
//! **Invariants**: a duty is never later than with a plain timer.

use super::{ServerId, Span, Timestamp};

/// Periodic work that sends datagrams to all peers.
#[derive(Clone, Copy, Debug)]
pub enum Duty {
    /// Asking for the peers' clocks.
    Clock,
    /// Computing and publishing the delays of the links.
    Sketches,
}

const DUTIES: u64 = 2;
/// A slot that is less than this part of a period away counts as served, because a timer may fire a little early.
const EARLY_PART: u64 = 8;

/// One of the equal parts of a period.
#[derive(Clone, Copy, Debug)]
pub struct Slot {
    number: u64,
    of: u64,
}

impl Slot {
    /// The slot for this duty of a server, in a cluster of `servers`.
    #[must_use]
    pub const fn of(duty: Duty, server: ServerId, servers: usize) -> Self {
        Self { number: server.place() as u64 * DUTIES + duty as u64, of: servers as u64 * DUTIES }
    }

    /// How long to wait after doing the duty at `now`, if it is done once in a `period`.
    #[must_use]
    pub fn wait(self, now: Timestamp, period: Span) -> Span {
        let period = period.get().max(1);
        let begins = period / self.of.max(1) * self.number;
        let wait = (begins + period - now.get() % period) % period;
        Span::new(if wait <= period / EARLY_PART { period } else { wait })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Span = Span::millis(120);

    fn slot(duty: Duty, place: usize) -> Slot {
        Slot::of(duty, ServerId::from_place(place).unwrap(), 3)
    }

    #[test]
    fn duties_that_begin_together_spread_evenly_and_stay_there_however_late_their_timers_are() {
        let last = |slot: Slot| {
            let next = |at: Timestamp, _| at.plus(slot.wait(at, PERIOD)).plus(Span::millis(1));
            (0..50).fold(Timestamp::new(PERIOD.get() * 7 + 31_000_000), next).get() % PERIOD.get() / 1_000_000
        };
        let phases = [0, 1, 2].map(|place| [Duty::Clock, Duty::Sketches].map(|duty| last(slot(duty, place))));
        assert_eq!(phases, [[1, 21], [41, 61], [81, 101]]);
    }

    #[test]
    fn a_wait_is_never_longer_than_the_period_and_an_early_timer_does_not_repeat_the_duty() {
        let wait = |us: u64| slot(Duty::Sketches, 1).wait(Timestamp::new(us * 1_000), PERIOD);
        assert_eq!([60_000, 59_950].map(wait), [PERIOD; 2]);
        assert!((0..240_000).step_by(7).map(wait).all(|wait| wait <= PERIOD && wait > Span::millis(15)));
    }
}
