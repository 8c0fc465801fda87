//! The window: how many requests of its own clients a server has under way.
//!
//! **How it moves.** Every [`INTERVAL`] the governing lag is compared with the target. Above it, the window shrinks in
//! proportion to the excess, and then rests until requests admitted since can be seen in the lag: otherwise one queue
//! would be paid for several times. Below it, the window grows while it is the limit, the faster the more room there is.
//!
//! **Why the least of two intervals.** A processor that was taken away for some milliseconds makes a few entries old. That
//! is no overload: in the next interval it is over. A queue that stands is seen in both.
//!
//! **Why bounds from the cost of an entry.** A server knows how long an entry keeps it busy. What it can deliver within the
//! target by that alone is the most that the window may be, so that the first moment of an overload brings no long queue;
//! a small part of it is the least, so that a noisy host does not starve its clients. At rest the window is half the most:
//! other servers have clients too, and their queue is the same one.
//!
//! **A server that falls silent is no overload.** The others wait for it for D, and what comes meanwhile has to wait with them.
//! So at rest the window has room for what comes in twice that time, and entries that were held up so are no measure.
//!
//! **Not here**: whose requests they are (`shares`).

use super::View;
use crate::types::{LocalTime, Span};

/// How often the window is looked at.
pub const INTERVAL: Span = Span::millis(4);
/// What a header counts a lag in, ns.
pub const UNIT: u64 = 16_000;
/// The least and the most that the target follows D.
const TARGET: (Span, Span) = (Span::micros(500), Span::millis(10));
/// A window is never smaller.
const LEAST: u32 = 4;
/// What a window may be in any case: so many requests at once are a burst and no overload.
const BURST: u32 = 64;
/// The least window is this part of the most.
const RANGE: u32 = 8;
/// What an entry costs while nothing is known, ns: much, so that a server is not flooded before it knows better.
const COST: u64 = 20_000;
/// The lag at light load is the least mean of an interval in so long, or in twice as long.
const CALM: Span = Span::secs(5);
/// Of what was admitted and refused, so small a part is forgotten with every look: late is some 60 ms.
const FORGET: u64 = 16;
/// How long a client is asked to wait at least and at most.
const RETRY: (u64, u64) = (1_000_000, 1_000_000_000);

/// A request, where less than one an interval counts.
const PART: u64 = 256;
/// So many entries in a row show well what one costs.
const TELLING: u32 = 8;
/// A lag seen so many intervals ago can be compared with that of now.
const RECENT_INTERVALS: u64 = 8;
/// No entry counts as older, and none as taking longer: a server that was away for long is no measure.
const AGE_MAX: u64 = 10_000_000_000;

/// A mean under construction.
#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    sum: u64,
    count: u32,
}

impl Mean {
    #[inline]
    fn add(&mut self, span: Span) {
        // Fits: a count of 32 bits, each below 2^34.
        if self.count < u32::MAX {
            self.sum += span.get().min(AGE_MAX);
            self.count += 1;
        }
    }

    fn take(&mut self) -> Option<u64> {
        let Self { sum, count } = core::mem::take(self);
        (count > 0).then(|| sum / u64::from(count))
    }
}

/// The window of one server.
#[derive(Debug)]
pub struct Window {
    me: u8,
    /// As configured, and in force.
    fixed: Option<Span>,
    target: Span,
    size: u32,
    limit: u32,
    looked: LocalTime,
    rests_until: LocalTime,
    ages: Mean,
    waits: Mean,
    /// The most that was under way, the admitted and the refused, since the last look.
    used: u32,
    admitted: u32,
    refused: u32,
    /// The mean of the interval before.
    before: Option<u64>,
    /// The least means of this span of [`CALM`] and of the one before.
    calm: [u64; 2],
    calm_since: LocalTime,
    lag: Span,
    governing: (u8, Span),
    /// How long an entry keeps this server busy, ns.
    cost: u64,
    /// Requests admitted in an interval while there was room for all, in parts of [`PART`].
    rate: u64,
    /// What came before then was held up by a change of configuration.
    excused: LocalTime,
    /// D.
    bound: Span,
    retry: Span,
    /// What was admitted and refused of late: each look forgets a part of it ([`FORGET`]).
    late: (u64, u64),
}

impl Window {
    /// As it is at rest, for at most `limit` requests.
    pub(super) fn new(fixed: Option<Span>, limit: u32, me: u8) -> Self {
        let target = fixed.unwrap_or(TARGET.1);
        let mut window = Self {
            me,
            fixed,
            target,
            size: 0,
            limit,
            looked: LocalTime::default(),
            rests_until: LocalTime::default(),
            ages: Mean::default(),
            waits: Mean::default(),
            used: 0,
            admitted: 0,
            refused: 0,
            before: None,
            calm: [u64::MAX; 2],
            calm_since: LocalTime::default(),
            lag: Span::default(),
            governing: (me, Span::default()),
            cost: COST,
            rate: 0,
            excused: LocalTime::default(),
            bound: Span::default(),
            retry: Span::new(RETRY.0),
            late: (0, 0),
        };
        window.size = window.rest();
        window
    }

    /// Requests that may be under way.
    #[inline]
    pub(super) const fn size(&self) -> u32 {
        self.size
    }

    /// This server's own lag.
    pub(super) const fn lag(&self) -> Span {
        self.lag
    }

    /// What this server can deliver within the target if it does nothing else.
    fn most(&self) -> u32 {
        let most = u32::try_from(self.target.get() / self.cost.max(1)).unwrap_or(u32::MAX);
        most.max(BURST).min(self.limit)
    }

    /// The window while there is room for all.
    fn rest(&self) -> u32 {
        let held_up = self.rate.saturating_mul(2 * self.bound.get().min(AGE_MAX) / INTERVAL.get()) / PART;
        u32::try_from(held_up).unwrap_or(u32::MAX).max(self.most() / 2).clamp(1, self.limit)
    }

    fn least(&self) -> u32 {
        (self.most() / RANGE).max(LEAST).min(self.limit)
    }

    #[inline]
    pub(super) fn note_used(&mut self, under_way: u32) {
        self.used = self.used.max(under_way);
        self.admitted += 1;
    }

    /// A request is refused: when to ask again.
    pub(super) fn refused(&mut self) -> Span {
        self.refused += 1;
        self.retry
    }

    #[inline]
    pub(super) fn delivered(&mut self, now: LocalTime, age: Span) {
        if now.since(self.excused) > age {
            self.ages.add(age);
        }
    }

    /// A change of configuration is over: what came before it had to wait for it.
    pub(super) const fn excuse(&mut self, now: LocalTime) {
        self.excused = now;
    }

    #[inline]
    pub(super) fn waited(&mut self, wait: Span) {
        self.waits.add(wait);
    }

    pub(super) fn took(&mut self, busy: Span, count: u32) {
        let each = (busy.get() / u64::from(count.max(1))).min(AGE_MAX);
        // An entry that met a stall says little about the next, and many tell more than one.
        let (old, new) = if count < TELLING { (7, 1) } else { (1, 1) };
        self.cost = ((self.cost * old + each.min(self.cost * 8) * new) / (old + new)).max(1);
    }

    #[inline]
    pub(super) fn is_due(&self, now: LocalTime) -> bool {
        now.since(self.looked) >= INTERVAL
    }

    /// Looks at what was measured since the last look, and moves the window.
    pub(super) fn look(&mut self, now: LocalTime, bound: Option<Span>, lags: impl Iterator<Item = (u8, Span)>) {
        let passed = now.since(self.looked).get() / INTERVAL.get();
        self.looked = now;
        let was_limit = self.refused > 0 || self.used >= self.size - self.size / 8;
        self.set_target(bound);
        self.bound = bound.unwrap_or_default();
        self.measure(now, was_limit);
        let earlier = self.governing.1;
        let others = lags.filter(|(place, _)| *place != self.me);
        self.governing = others.fold((self.me, self.lag), |most, other| if other.1 > most.1 { other } else { most });
        self.set_retry();
        let (target, lag) = (self.target.get(), self.governing.1.get());
        let rest = self.rest();
        let (least, most) = (self.least(), self.most().max(rest));
        if lag <= target && !was_limit {
            let admitted = u64::from(self.admitted) * PART / passed.max(1);
            self.rate = (self.rate * 31 + admitted) / 32;
        }
        if lag > target {
            if now >= self.rests_until {
                // What is under way will have this lag; so much less of it has the target.
                let ahead = growing(earlier, self.governing.1, passed);
                let fits = u64::from(self.size.min(self.used.max(least))) * target / ahead;
                self.size = u32::try_from(fits).unwrap_or(u32::MAX).max(self.size / 8);
                // The queue that was there is delivered first, and the lag is told two intervals late.
                self.rests_until = now.plus(Span::new(ahead + 2 * INTERVAL.get()));
            }
        } else if was_limit {
            // An eighth more each time at most, and a step that is the same for every server: so their windows become alike.
            let step = u64::from(self.size / 8 + most / 32 + 1) * (target - lag) / target;
            self.size += u32::try_from(step).unwrap_or(0).max(1);
        } else if self.size < rest {
            let idle = u32::try_from(passed).unwrap_or(u32::MAX).min(64);
            self.size = self.size.saturating_add((rest / 32).max(1).saturating_mul(idle)).min(rest);
        }
        self.size = self.size.clamp(least, most);
        (self.used, self.admitted, self.refused) = (0, 0, 0);
    }

    fn set_target(&mut self, bound: Option<Span>) {
        let follows = bound.map_or(TARGET.1, |bound| Span::new(bound.get() / 2).clamp(TARGET.0, TARGET.1));
        self.target = self.fixed.unwrap_or(follows);
    }

    fn measure(&mut self, now: LocalTime, was_limit: bool) {
        let age = self.ages.take();
        let wait = self.waits.take().unwrap_or(0);
        let mean = age.map(|age| age + wait);
        if now.since(self.calm_since) >= CALM && !was_limit {
            self.calm = [u64::MAX, self.calm[0]];
            self.calm_since = now;
        }
        if let Some(mean) = mean {
            self.calm[0] = self.calm[0].min(mean);
        }
        let calm = self.calm[0].min(self.calm[1]);
        let stands = mean.zip(self.before).map_or(0, |(one, other)| one.min(other));
        self.lag = Span::new(stands.saturating_sub(calm));
        self.before = mean;
    }

    /// Who is refused comes back when about as much as was refused can have been ordered. Of one interval alone that says
    /// little: in a stall everybody is refused, and would be shut out for long after it.
    fn set_retry(&mut self) {
        let late = |sum: u64, new: u32| sum - sum / FORGET + u64::from(new) * FORGET;
        self.late = (late(self.late.0, self.admitted), late(self.late.1, self.refused));
        let share = self.late.1 / self.late.0.max(1) + 1;
        let wait = self.target.get().max(self.governing.1.get()).saturating_mul(share);
        self.retry = Span::new(wait.clamp(RETRY.0, RETRY.1));
    }

    pub(super) fn view(&self) -> View {
        let (slowest, governing) = self.governing;
        View { window: self.size, target: self.target, lag: self.lag, governing, slowest, principals: 0 }
    }
}

/// The lag that a request admitted now will have, if the lag went from `earlier` to `now` within so many intervals. What is
/// delivered was admitted a lag ago; since then the queue has grown on.
fn growing(earlier: Span, now: Span, intervals: u64) -> u64 {
    // What was seen long ago tells nothing of how it grows.
    if intervals > RECENT_INTERVALS {
        return now.get();
    }
    let passed = INTERVAL.get() * intervals.max(1);
    // By half of the time that passes at most: a host that stalls makes a lag that grows as quickly as time, and then is gone.
    let grown = now.get().saturating_sub(earlier.get()).min(passed / 2);
    now.get() * passed / (passed - grown)
}
