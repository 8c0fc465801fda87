//! Turns the work that a server has yet to do into backpressure, before the buffers that hold it overflow (R-KEEP-UP).
//!
//! **Why.** The order needs only a majority, so one server can fall behind while every entry is delivered on time
//! elsewhere. The windows then have room, and shrinking them slows nobody. If the server falls behind by a whole
//! buffer, it loses frames and needs a state transfer, or gets a gap in its journal or its archive. Each of those costs
//! it far more than keeping up would have.
//! **How.** A buffer that is a quarter full counts as a lag of the target, and one that is half full asks for the
//! brake.
//! **Why it gives up.** The brake all but stops new work. A buffer that needs it most of the time is behind something
//! that has stalled or is far too slow, and must not hold the other servers back. It is ignored until it has stayed
//! below a quarter for [`PROBATION`].

use ordain_types::{LocalTime, Span};

/// The percentages at which a buffer counts as a lag of the target, and at which it asks for the brake.
const AT_TARGET: u8 = 25;
const BRAKES: u8 = 50;
/// How long the brake may be on for one buffer, beyond the round trips that a repair takes.
const PATIENCE: Span = Span::millis(300);
/// Time without the brake makes up for this many times as much with it. So a server may slow the others to a quarter.
const FORGIVES: u64 = 3;
const PROBATION: Span = Span::secs(10);

/// Work that must be done for every entry, but that the order does not wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The slowest peer's delivery, before its socket overflows.
    Delivery,
    /// Getting this server's frames to the slowest peer, before its own ring wraps.
    Replication,
    /// Fetching missing frames, which their writers keep only until their rings wrap.
    Repair,
    /// Passing frames to the journal, before its own rings wrap.
    Journal,
    /// Passing transactions to the archive, before they leave the ledger.
    Archive,
}

/// The percentage for a backlog that is measured in time, and should not exceed `target`.
pub(super) fn percent_of_lag(lag: Span, target: Span) -> usize {
    usize::try_from(lag.get().saturating_mul(AT_TARGET.into()) / target.get().max(1)).unwrap_or(usize::MAX)
}

#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    percent: u8,
    /// For how many ns it has had the brake, less what is forgiven.
    braked_ns: u64,
    ignored_until: Option<LocalTime>,
}

impl Backlog {
    fn heeded_percent(&self) -> u8 {
        if self.ignored_until.is_some() { 0 } else { self.percent }
    }

    fn update(&mut self, now: LocalTime, elapsed_ns: u64, patience_ns: u64) {
        self.braked_ns = if self.heeded_percent() >= BRAKES {
            self.braked_ns + elapsed_ns
        } else {
            self.braked_ns.saturating_sub(FORGIVES * elapsed_ns)
        };
        let is_still_behind = self.ignored_until.is_some() && self.percent >= AT_TARGET;
        if self.braked_ns > patience_ns || is_still_behind {
            self.ignored_until = Some(now.plus(PROBATION));
        }
        self.ignored_until = self.ignored_until.filter(|until| now < *until);
    }
}

/// One backlog for each kind of [`Work`].
#[derive(Debug, Default)]
pub(super) struct Backlogs {
    all: [Backlog; 5],
    updated_at: LocalTime,
}

impl Backlogs {
    pub(super) fn set(&mut self, work: Work, percent: u64) {
        self.all[work as usize].percent = u8::try_from(percent.min(100)).unwrap_or(100);
    }

    /// `pipe` is the time that distance alone adds to an entry's age.
    pub(super) fn update(&mut self, now: LocalTime, pipe: Span) {
        // A pause of this process must not use up the patience.
        let elapsed_ns = now.since(self.updated_at).get().min(PATIENCE.get() / 10);
        self.updated_at = now;
        for backlog in &mut self.all {
            backlog.update(now, elapsed_ns, PATIENCE.get() + 4 * pipe.get());
        }
    }

    pub(super) fn is_braking(&self) -> bool {
        self.all.iter().any(|backlog| backlog.heeded_percent() >= BRAKES)
    }

    /// The lag that the fullest buffer counts as.
    pub(super) fn lag(&self, target: Span) -> Span {
        let percent = self.all.iter().map(Backlog::heeded_percent).max().unwrap_or(0);
        Span::new(target.get() * u64::from(percent) / u64::from(AT_TARGET))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays phases of a length in ms and a percentage. Returns, after each, the lag in targets and whether it brakes.
    fn play(phases: &[(u64, u64)]) -> Vec<(u64, bool)> {
        let mut backlogs = Backlogs::default();
        let mut now = LocalTime::default();
        let phase = |&(ms, percent): &(u64, u64)| {
            backlogs.set(Work::Journal, percent);
            for _ in 0..ms {
                now = now.plus(Span::millis(1));
                backlogs.update(now, Span::default());
            }
            (backlogs.lag(Span::new(1)).get(), backlogs.is_braking())
        };
        phases.iter().map(phase).collect()
    }

    #[test]
    fn a_buffer_is_a_lag_from_a_quarter_on_and_brakes_from_a_half() {
        assert_eq!(play(&[(4, 24), (4, 49), (4, 50), (4, 30)]), [(0, false), (1, false), (2, true), (1, false)]);
    }

    #[test]
    fn a_buffer_may_brake_three_quarters_of_the_time_but_no_more() {
        let ends_braking = |braked_ms| play(&[(10, 49), (braked_ms, 50)].repeat(100)).pop().unwrap().1;
        assert!(ends_braking(30) && !ends_braking(40));
    }

    #[test]
    fn a_buffer_that_does_not_drain_brakes_once_until_it_has_kept_up_for_long() {
        let seen = play(&[(300, 60), (4, 60), (5_000, 0), (4, 99), (9_000, 0), (1_100, 0), (4, 60)]);
        let brakes: Vec<_> = seen.iter().map(|(_, brakes)| *brakes).collect();
        assert_eq!(brakes, [true, false, false, false, false, false, true]);
        assert_eq!(seen[3].0, 0, "an ignored buffer is no lag");
    }
}
