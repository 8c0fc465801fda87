//! The window: how many client requests a server may have in flight. A large one counts as several (`cost`).
//!
//! **How it moves.** Every [`INTERVAL`] the governing lag is compared with the target. Above the target, the window
//! shrinks in proportion to the excess. It then holds until newly admitted requests show in the lag, or it would shrink
//! several times for the same queue. Below the target, the window grows as long as it limits admissions, and faster the
//! lower the lag is.
//!
//! **Why the minimum of two intervals.** A stall of a few milliseconds delays a few entries, but is over in the next
//! interval and is not overload. A standing queue shows in both intervals.
//!
//! **Why bounds from the cost of an entry.** A server measures its processing time per entry. The maximum window is
//! what it can deliver within the target at that cost, so the start of an overload builds no long queue. The minimum is
//! a small fraction of that, so a noisy host does not starve its clients. Without overload the window is half the
//! maximum, because the other servers' clients share the same queue.
//!
//! **A silent server is not overload.** The others wait D for it, and new requests wait with them. So without overload
//! the window also covers the requests that arrive in twice that time, and entries delayed in this way are not
//! measured.
//!
//! **A long pipe is no queue.** Between distant servers an entry is in flight for a round trip even at light load. That
//! time, the *pipe*, is no lag. The window covers it on top of the target, and grows more slowly, since each step shows
//! only a pipe later.
//!
//! **Not here**: whose requests they are (`shares`).

use ordain_types::{LocalTime, Span};

use super::View;

/// How often the window is updated.
pub const INTERVAL: Span = Span::millis(4);
/// The unit of the lag in headers, in ns.
pub const UNIT: u64 = 16_000;
/// The minimum and maximum of a target that is derived from D.
const TARGET: (Span, Span) = (Span::micros(500), Span::millis(10));
/// The absolute minimum of the window.
const SIZE_MIN: u32 = 4;
/// The maximum window is at least this, because this many requests at once are a burst, not overload.
const BURST: u32 = 64;
/// The ratio of the maximum window to the minimum window.
const RANGE: u32 = 8;
/// The initial estimate of an entry's cost, in ns. It is high, so that a server is not flooded before it has measured.
const COST: u64 = 20_000;
/// The light-load baseline is the smallest interval mean within the last one to two periods of this length.
const BASELINE_PERIOD: Span = Span::secs(5);
/// For this long after the window has limited admissions, the round trip may still include a queue.
const DRAINED: Span = Span::secs(1);
/// The counts of admissions and refusals decay by 1 / `DECAY` at every update, so "recent" means about 60 ms.
const DECAY: u64 = 16;
/// The minimum and maximum retry delay.
const RETRY: (u64, u64) = (1_000_000, 1_000_000_000);

/// One request in fixed point, so that rates below one per interval can be represented.
const PART: u64 = 256;
/// A batch of at least this many entries gives a reliable cost sample.
const BATCH_MIN: u32 = 8;
/// A lag older than this many intervals is not used to estimate growth.
const RECENT_INTERVALS: u64 = 8;
/// The cap on an entry's age and cost, so that a long stall does not distort the measurements.
const AGE_MAX: u64 = 10_000_000_000;

/// Accumulates a mean.
#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    sum: u64,
    count: u32,
}

impl Mean {
    #[inline]
    fn add(&mut self, span: Span, times: u32) {
        // Fits: fewer than 2^30 spans, each below 2^34.
        if self.count.saturating_add(times) < 1 << 30 {
            self.sum += span.get().min(AGE_MAX) * u64::from(times);
            self.count += times;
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
    /// The configured target, and the target in force.
    fixed: Option<Span>,
    target: Span,
    size: u32,
    limit: u32,
    updated: LocalTime,
    rests_until: LocalTime,
    ages: Mean,
    waits: Mean,
    /// The peak number in flight since `used_since`, which is at least a pipe ago.
    used: u32,
    used_since: LocalTime,
    /// Since the last update: the number admitted, and the number refused.
    admitted: u32,
    refused: u32,
    /// The mean of the interval before.
    before: Option<u64>,
    /// The smallest means of the current and the previous [`BASELINE_PERIOD`] period.
    baseline: [u64; 2],
    baseline_since: LocalTime,
    lag: Span,
    governing: (u8, Span),
    /// How long an entry keeps this server busy, ns.
    cost: u64,
    /// Admissions per interval while the window was not limiting. Each counts as [`PART`].
    rate: u64,
    /// Entries from before this time were delayed by an epoch change.
    excused: LocalTime,
    /// D.
    bound: Span,
    /// The age that distance alone can give an entry, in ns.
    pipe: u64,
    /// When the window last limited admissions, although it could still shrink.
    pressed: Option<LocalTime>,
    retry: Span,
    /// Recent admissions and refusals. They decay at every update ([`DECAY`]).
    recent: (u64, u64),
}

impl Window {
    /// Creates a window of the resting size, capped at `limit` requests.
    pub(super) fn new(fixed: Option<Span>, limit: u32, me: u8) -> Self {
        let target = fixed.unwrap_or(TARGET.1);
        let mut window = Self {
            me,
            fixed,
            target,
            size: 0,
            limit,
            updated: LocalTime::default(),
            rests_until: LocalTime::default(),
            ages: Mean::default(),
            waits: Mean::default(),
            used: 0,
            used_since: LocalTime::default(),
            admitted: 0,
            refused: 0,
            before: None,
            baseline: [u64::MAX; 2],
            baseline_since: LocalTime::default(),
            lag: Span::default(),
            governing: (me, Span::default()),
            cost: COST,
            rate: 0,
            excused: LocalTime::default(),
            bound: Span::default(),
            pipe: 0,
            pressed: None,
            retry: Span::new(RETRY.0),
            recent: (0, 0),
        };
        window.size = window.rest();
        window
    }

    /// Requests that may be in flight.
    #[inline]
    pub(super) const fn size(&self) -> u32 {
        self.size
    }

    /// This server's own lag.
    pub(super) const fn lag(&self) -> Span {
        self.lag
    }

    /// A round trip within an interval needs no allowance. An entry that a third server acknowledges may take one and a
    /// half. Under overload the pipe does not grow, or the queue would pass for distance.
    pub(super) fn set_round_trip(&mut self, now: LocalTime, round_trip: Span) {
        let pipe = if round_trip > INTERVAL { round_trip.get().min(AGE_MAX) * 3 / 2 } else { 0 };
        if pipe < self.pipe || self.pressed.is_none_or(|at| now.since(at) >= DRAINED) {
            self.pipe = pipe;
            self.size = if self.pressed.is_none() { self.size.max(self.rest()) } else { self.size };
        }
    }

    /// What this server can deliver within the pipe and the target if it does nothing else.
    fn most(&self) -> u32 {
        let most = u32::try_from((self.target.get() + self.pipe) / self.cost.max(1)).unwrap_or(u32::MAX);
        most.max(BURST).min(self.limit)
    }

    /// The resting size: the window when there is no overload.
    fn rest(&self) -> u32 {
        // Covering the part of D that is distance would let a surge queue up for many round trips.
        let silence = self.bound.get().min(AGE_MAX).saturating_sub(2 * self.pipe);
        let held_up = self.rate.saturating_mul(2 * silence / INTERVAL.get()) / PART;
        u32::try_from(held_up).unwrap_or(u32::MAX).max(self.most() / 2).clamp(1, self.limit)
    }

    fn least(&self) -> u32 {
        (self.most() / RANGE).max(SIZE_MIN).min(self.limit)
    }

    #[inline]
    pub(super) fn note_used(&mut self, in_flight: u32, cost: u32) {
        self.used = self.used.max(in_flight);
        self.admitted += cost;
    }

    pub(super) fn shrink_to(&mut self, size: u32) {
        self.size = self.size.min(size.max(SIZE_MIN));
    }

    /// Counts a refusal, and returns the retry delay.
    pub(super) fn refused(&mut self, cost: u32) -> Span {
        self.refused += cost;
        self.retry
    }

    #[inline]
    pub(super) fn delivered(&mut self, now: LocalTime, age: Span, count: u32) {
        if now.since(self.excused) > age {
            self.ages.add(age, count);
        }
    }

    /// Excludes earlier entries from the lag, because they waited for an epoch change.
    pub(super) const fn excuse(&mut self, now: LocalTime) {
        self.excused = now;
    }

    #[inline]
    pub(super) fn waited(&mut self, wait: Span, count: u32) {
        self.waits.add(wait, count);
    }

    pub(super) fn took(&mut self, busy: Span, count: u32) {
        let each = (busy.get() / u64::from(count.max(1))).min(AGE_MAX);
        // Cap the sample, since it may include a stall, and give larger batches more weight.
        let (old, new) = if count < BATCH_MIN { (7, 1) } else { (1, 1) };
        self.cost = ((self.cost * old + each.min(self.cost * 8) * new) / (old + new)).max(1);
    }

    #[inline]
    pub(super) fn is_due(&self, now: LocalTime) -> bool {
        now.since(self.updated) >= INTERVAL
    }

    /// Adjusts the window from the measurements since the last update.
    pub(super) fn update(&mut self, now: LocalTime, bound: Option<Span>, lags: impl Iterator<Item = (u8, Span)>) {
        let passed = now.since(self.updated).get() / INTERVAL.get();
        self.updated = now;
        let was_limit = self.refused > 0 || self.used >= self.size - self.size / 8;
        self.set_target(bound);
        self.bound = bound.unwrap_or_default();
        self.measure(now, was_limit);
        let earlier = self.governing.1;
        let others = lags.filter(|(index, _)| *index != self.me);
        self.governing = others.fold((self.me, self.lag), |most, other| if other.1 > most.1 { other } else { most });
        self.set_retry();
        let (target, lag) = (self.target.get(), self.governing.1.get());
        let rest = self.rest();
        let (least, most) = (self.least(), self.most().max(rest));
        if was_limit && self.size > least {
            self.pressed = Some(now);
        }
        if lag <= target && !was_limit {
            let admitted = u64::from(self.admitted) * PART / passed.max(1);
            self.rate = (self.rate * 31 + admitted) / 32;
        }
        // After an overload, the resting size would only fill the queue again.
        let returns = self.size < rest && now.since(self.rests_until).get() >= 4 * self.pipe;
        if lag > target {
            if now >= self.rests_until {
                // Predict the lag of the requests in flight, and scale their number down to meet the target.
                let ahead = growing(earlier, self.governing.1, passed);
                let fits = u64::from(self.size.min(self.used.max(least))) * (target + self.pipe) / (ahead + self.pipe);
                self.size = u32::try_from(fits).unwrap_or(u32::MAX).max(self.size / 8);
                // Hold until the existing queue is delivered, plus the two intervals by which the lag trails.
                self.rests_until = now.plus(Span::new(self.pipe + ahead + 2 * INTERVAL.get()));
            }
        } else if was_limit {
            // Grow by at most an eighth, plus a step that is the same for every server, so that their windows converge.
            let step = u64::from(self.size / 8 + most / 32 + 1) * (target - lag) / target;
            let shows_after = INTERVAL.get() + if returns { 0 } else { self.pipe };
            self.size += u32::try_from(step * INTERVAL.get() / shows_after).unwrap_or(0).max(1);
        } else if returns {
            let idle = u32::try_from(passed).unwrap_or(u32::MAX).min(64);
            self.size = self.size.saturating_add((rest / 32).max(1).saturating_mul(idle)).min(rest);
        }
        self.size = self.size.clamp(least, most);
        (self.admitted, self.refused) = (0, 0);
        if now.since(self.used_since).get() >= self.pipe {
            (self.used, self.used_since) = (0, now);
        }
    }

    fn set_target(&mut self, bound: Option<Span>) {
        let follows = bound.map_or(TARGET.1, |bound| Span::new(bound.get() / 2).clamp(TARGET.0, TARGET.1));
        self.target = self.fixed.unwrap_or(follows);
    }

    fn measure(&mut self, now: LocalTime, was_limit: bool) {
        let age = self.ages.take();
        let wait = self.waits.take().unwrap_or(0);
        let mean = age.map(|age| age + wait);
        if now.since(self.baseline_since) >= BASELINE_PERIOD && !was_limit {
            self.baseline = [u64::MAX, self.baseline[0]];
            self.baseline_since = now;
        }
        if let Some(mean) = mean {
            self.baseline[0] = self.baseline[0].min(mean);
        }
        let baseline = self.baseline[0].min(self.baseline[1]).max(self.pipe);
        let stands = mean.zip(self.before).map_or(0, |(one, other)| one.min(other));
        self.lag = Span::new(stands.saturating_sub(baseline));
        self.before = mean;
    }

    /// Sets the retry delay to about the time needed to order the refused requests. Averages over several intervals: in
    /// a stall every request is refused, and one interval alone would lock clients out long after it.
    fn set_retry(&mut self) {
        let recent = |sum: u64, new: u32| sum - sum / DECAY + u64::from(new) * DECAY;
        self.recent = (recent(self.recent.0, self.admitted), recent(self.recent.1, self.refused));
        let share = self.recent.1 / self.recent.0.max(1) + 1;
        let wait = self.target.get().max(self.governing.1.get()).saturating_mul(share);
        self.retry = Span::new(wait.clamp(RETRY.0, RETRY.1));
    }

    pub(super) fn view(&self) -> View {
        let (slowest, governing) = self.governing;
        View { window: self.size, target: self.target, lag: self.lag, governing, slowest, principals: 0 }
    }
}

/// Predicts the lag of a request admitted now, given that the lag went from `earlier` to `now` in `intervals`
/// intervals. Entries delivered now were admitted one lag ago, and the queue has kept growing since.
fn growing(earlier: Span, now: Span, intervals: u64) -> u64 {
    // An old sample says nothing about the current growth.
    if intervals > RECENT_INTERVALS {
        return now.get();
    }
    let passed = INTERVAL.get() * intervals.max(1);
    // Cap growth at half the elapsed time: during a stall the lag grows as fast as time, but then disappears.
    let grown = now.get().saturating_sub(earlier.get()).min(passed / 2);
    now.get() * passed / (passed - grown)
}
