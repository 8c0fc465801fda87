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
//! **Why saturation lowers the bounds.** That cost covers only the processor's time for delivery. A disk, a network or
//! a shared core may allow a small fraction of the rate that it suggests, and then even the minimum is a long queue,
//! which overflows the peers' sockets. So once a full window has caused a lag above the target, the bounds follow the
//! rate that is really being admitted, until the window has had room for a second. A stall that leaves room in the
//! window changes nothing.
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
const TARGET_MIN: Span = Span::micros(500);
const TARGET_MAX: Span = Span::millis(10);
/// The absolute minimum of the window.
const SIZE_MIN: u32 = 4;
/// The maximum window is at least this, because this many requests at once are a burst, not overload.
const BURST: u32 = 64;
/// The ratio of the maximum window to the minimum window.
const RANGE: u32 = 8;
/// In saturation, the maximum window is a queue of this many targets, but no less than [`SATURATED_MAX_MIN`].
const SATURATED_TARGETS: u64 = 3;
/// A lag that has another cause than the load would otherwise shrink the window and the rate to nothing.
const SATURATED_MAX_MIN: u32 = 2_048;
/// The initial estimate of an entry's cost, in ns. It is high, so that a server is not flooded before it has measured.
const INITIAL_COST: u64 = 20_000;
/// The light-load baseline is the smallest interval mean within the last one to two periods of this length.
const BASELINE_PERIOD: Span = Span::secs(5);
/// For this long after the window has limited admissions, the round trip may still include a queue.
const DRAINED: Span = Span::secs(1);
/// The counts of admissions and refusals decay by 1 / `DECAY` at every update, so "recent" means about 60 ms.
const DECAY: u64 = 16;
/// The minimum and maximum retry delay.
const RETRY_MIN: Span = Span::millis(1);
const RETRY_MAX: Span = Span::secs(1);
/// In the retry delay, a peer's lag counts as at most this many targets.
const RETRY_TARGETS_MAX: u64 = 2;

/// One request in fixed point, so that rates below one per interval can be represented.
const FIXED_POINT_ONE: u64 = 256;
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

/// The lag of the server with this index.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ServerLag {
    pub(super) server: u8,
    pub(super) lag: Span,
}

/// How the server has fared since the last update.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// The governing lag is above the target.
    Overloaded,
    /// The lag is within the target, but the window has refused requests or was nearly full.
    Limited,
    /// The lag is within the target, and the window had room.
    Light,
}

/// The window of one server.
#[derive(Debug)]
pub struct Window {
    me: u8,
    /// The configured target, and the target in force.
    fixed_target: Option<Span>,
    target: Span,
    size: u32,
    limit: u32,
    updated_at: LocalTime,
    /// The window has shrunk, and does not shrink again before this time.
    holds_until: LocalTime,
    ages: Mean,
    waits: Mean,
    /// The peak number in flight since `peak_since`, which is at least a pipe ago.
    peak_in_flight: u32,
    peak_since: LocalTime,
    /// Since the last update: the number admitted, and the number refused.
    admitted: u32,
    refused: u32,
    /// The mean of the interval before.
    previous_mean: Option<u64>,
    /// The smallest means of the current and the previous [`BASELINE_PERIOD`] period.
    baseline: u64,
    baseline_before: u64,
    baseline_since: LocalTime,
    lag: Span,
    /// The largest lag of any live server.
    governing: ServerLag,
    /// How long an entry keeps this server busy, ns.
    cost: u64,
    /// Admissions per interval while the window was not limiting. Each counts as [`FIXED_POINT_ONE`].
    rate: u64,
    /// The same, whether or not it was limiting.
    served_rate: u64,
    /// While the cluster is saturated: when the window last limited admissions.
    saturated_at: Option<LocalTime>,
    /// Entries from before this time were delayed by an epoch change.
    excused_until: LocalTime,
    /// D.
    bound: Span,
    /// The age that distance alone can give an entry, in ns.
    pipe_ns: u64,
    /// When the window last limited admissions, although it could still shrink.
    limited_at: Option<LocalTime>,
    retry_after: Span,
    /// Recent admissions and refusals. They decay at every update ([`DECAY`]).
    recently_admitted: u64,
    recently_refused: u64,
}

impl Window {
    /// Creates a window of the resting size, capped at `limit` requests.
    pub(super) fn new(fixed_target: Option<Span>, limit: u32, me: u8) -> Self {
        let target = fixed_target.unwrap_or(TARGET_MAX);
        let mut window = Self {
            me,
            fixed_target,
            target,
            size: 0,
            limit,
            updated_at: LocalTime::default(),
            holds_until: LocalTime::default(),
            ages: Mean::default(),
            waits: Mean::default(),
            peak_in_flight: 0,
            peak_since: LocalTime::default(),
            admitted: 0,
            refused: 0,
            previous_mean: None,
            baseline: u64::MAX,
            baseline_before: u64::MAX,
            baseline_since: LocalTime::default(),
            lag: Span::default(),
            governing: ServerLag { server: me, lag: Span::default() },
            cost: INITIAL_COST,
            rate: 0,
            served_rate: 0,
            saturated_at: None,
            excused_until: LocalTime::default(),
            bound: Span::default(),
            pipe_ns: 0,
            limited_at: None,
            retry_after: RETRY_MIN,
            recently_admitted: 0,
            recently_refused: 0,
        };
        window.size = window.resting_size();
        window
    }

    /// Requests that may be in flight.
    #[inline]
    pub(super) const fn size(&self) -> u32 {
        self.size
    }

    /// This server's index.
    pub(super) const fn me(&self) -> u8 {
        self.me
    }

    /// This server's own lag.
    pub(super) const fn lag(&self) -> Span {
        self.lag
    }

    /// The age that distance alone can give an entry.
    pub(super) const fn pipe(&self) -> Span {
        Span::new(self.pipe_ns)
    }

    /// How long it takes until all servers have heard of a brake, and have ordered what they had in flight.
    pub(super) const fn drain_time(&self) -> Span {
        Span::new(2 * (INTERVAL.get() + self.pipe_ns + self.target.get()))
    }

    /// Derives the *pipe* from the round trip of ordering. The pipe is the allowance for network delay: so much of an
    /// entry's time in flight does not count as queueing.
    pub(super) fn set_round_trip(&mut self, now: LocalTime, round_trip: Span) {
        // A round trip within an interval needs no allowance. An entry that a third server acknowledges may take one
        // and a half.
        let pipe = if round_trip > INTERVAL { round_trip.get().min(AGE_MAX) * 3 / 2 } else { 0 };
        // The pipe does not grow during an overload or soon after, or the queue would pass for distance.
        if pipe < self.pipe_ns || self.limited_at.is_none_or(|at| now.since(at) >= DRAINED) {
            self.pipe_ns = pipe;
            // A window that has not limited admissions yet may cover a longer pipe at once.
            if self.limited_at.is_none() {
                self.size = self.size.max(self.resting_size());
            }
        }
    }

    /// What this server can deliver within the pipe and the target if it does nothing else, or less in saturation.
    fn size_max(&self) -> u32 {
        let size_max = u32::try_from((self.target.get() + self.pipe_ns) / self.cost.max(1)).unwrap_or(u32::MAX);
        size_max.max(BURST).min(self.limit).min(self.saturated_max().unwrap_or(u32::MAX))
    }

    fn saturated_max(&self) -> Option<u32> {
        self.saturated_at?;
        let longest = 2 * self.delay_without_queue().min(AGE_MAX) + SATURATED_TARGETS * self.target.get();
        let size = self.served_rate.saturating_mul(longest) / INTERVAL.get() / FIXED_POINT_ONE;
        Some(u32::try_from(size).unwrap_or(u32::MAX).max(SATURATED_MAX_MIN))
    }

    /// The least delay of two periods, but no less than distance explains.
    fn delay_without_queue(&self) -> u64 {
        self.baseline.min(self.baseline_before).max(self.pipe_ns)
    }

    /// The resting size: the window when there is no overload.
    fn resting_size(&self) -> u32 {
        // Covering the part of D that is distance would let a surge queue up for many round trips.
        let silence = self.bound.get().min(AGE_MAX).saturating_sub(2 * self.pipe_ns);
        // So many requests arrive at the usual rate in twice the wait for a silent server.
        let held_up = self.rate.saturating_mul(2 * silence / INTERVAL.get()) / FIXED_POINT_ONE;
        let held_up = u32::try_from(held_up).unwrap_or(u32::MAX).min(self.saturated_max().unwrap_or(u32::MAX));
        held_up.max(self.size_max() / 2).clamp(1, self.limit)
    }

    fn size_min(&self) -> u32 {
        (self.size_max() / RANGE).max(SIZE_MIN).min(self.limit)
    }

    #[inline]
    pub(super) fn note_used(&mut self, in_flight: u32, cost: u32) {
        self.peak_in_flight = self.peak_in_flight.max(in_flight);
        self.admitted += cost;
    }

    pub(super) fn shrink_to(&mut self, size: u32) {
        self.size = self.size.min(size.max(SIZE_MIN));
    }

    /// Counts a refusal, and returns the retry delay.
    pub(super) fn on_refused(&mut self, cost: u32) -> Span {
        self.refused += cost;
        self.retry_after
    }

    /// Records the age of `count` delivered entries, unless they date from before the last `ignore_earlier_lag`.
    #[inline]
    pub(super) fn on_delivered(&mut self, now: LocalTime, age: Span, count: u32) {
        if now.since(self.excused_until) > age {
            self.ages.add(age, count);
        }
    }

    /// Excludes earlier entries from the lag, because they waited for an epoch change.
    pub(super) const fn ignore_earlier_lag(&mut self, now: LocalTime) {
        self.excused_until = now;
    }

    #[inline]
    pub(super) fn record_wait(&mut self, wait: Span, count: u32) {
        self.waits.add(wait, count);
    }

    /// Updates the moving average of an entry's cost: `count` entries have kept this server busy for `busy`.
    pub(super) fn record_cost(&mut self, busy: Span, count: u32) {
        let each = (busy.get() / u64::from(count.max(1))).min(AGE_MAX);
        // Cap the sample, since it may include a stall, and give larger batches more weight.
        let sample = each.min(self.cost * 8);
        let old_weight = if count < BATCH_MIN { 7 } else { 1 };
        self.cost = ((self.cost * old_weight + sample) / (old_weight + 1)).max(1);
    }

    #[inline]
    pub(super) fn is_due(&self, now: LocalTime) -> bool {
        now.since(self.updated_at) >= INTERVAL
    }

    /// Adjusts the window from the measurements since the last update.
    /// `bound` is the failure timeout D. The *resting size* is the window's size without overload, and the *pipe* is
    /// the allowance for network delay. This server's own lag counts as at least `least_lag`.
    pub(super) fn update(&mut self, now: LocalTime, bound: Option<Span>, least_lag: Span, slowest_peer: ServerLag) {
        let intervals = now.since(self.updated_at).get() / INTERVAL.get();
        self.updated_at = now;
        let was_nearly_full = self.peak_in_flight >= self.size - self.size / 8;
        let was_limiting = self.refused > 0 || was_nearly_full;
        self.set_target(bound);
        self.bound = bound.unwrap_or_default();
        self.measure(now, was_limiting);
        self.lag = self.lag.max(least_lag);
        let earlier_lag = self.governing.lag;
        self.governing =
            if slowest_peer.lag > self.lag { slowest_peer } else { ServerLag { server: self.me, lag: self.lag } };
        self.set_retry();

        let load = if self.governing.lag > self.target {
            Load::Overloaded
        } else if was_limiting {
            Load::Limited
        } else {
            Load::Light
        };
        // The rates are moving averages of the admissions in an interval.
        let admitted = u64::from(self.admitted) * FIXED_POINT_ONE / intervals.max(1);
        // A full window admits in waves that are a pipe apart, so this one covers several pipes.
        let weight = 32 + 4 * self.pipe_ns / INTERVAL.get();
        self.served_rate = (self.served_rate * (weight - 1) + admitted) / weight;
        self.saturated_at = self.saturated_at.filter(|at| now.since(*at) < DRAINED);
        if was_limiting && (load == Load::Overloaded || self.saturated_at.is_some()) {
            self.saturated_at = Some(now);
        }
        let resting_size = self.resting_size();
        let size_min = self.size_min();
        let size_max = self.size_max().max(resting_size);
        // `limited_at` keeps the pipe from growing, since a longer round trip may be due to a queue. A delay that
        // persists at the smallest window is taken for distance, so then the pipe must be able to grow.
        if was_limiting && self.size > size_min {
            self.limited_at = Some(now);
        }
        if load == Load::Light {
            // Only then do the admissions show what clients ask for.
            self.rate = (self.rate * 31 + admitted) / 32;
        }
        // Soon after an overload, the resting size would only fill the queue again.
        let returns_to_rest = self.size < resting_size && self.is_long_after_overload(now);
        match load {
            // The last shrinking has yet to show in the lag.
            Load::Overloaded if now < self.holds_until => {}
            Load::Overloaded => self.shrink(now, predict_lag(earlier_lag, self.governing.lag, intervals)),
            // On the way back to the resting size, a step does not wait for its effect to come through the pipe.
            Load::Limited if returns_to_rest => self.grow(size_max, INTERVAL.get()),
            Load::Limited => self.grow(size_max, INTERVAL.get() + self.pipe_ns),
            Load::Light if returns_to_rest => self.grow_towards_rest(resting_size, intervals),
            Load::Light => {}
        }
        self.size = self.size.clamp(size_min, size_max);
        self.begin_interval(now);
    }

    fn is_long_after_overload(&self, now: LocalTime) -> bool {
        now.since(self.holds_until).get() >= 4 * self.pipe_ns
    }

    /// Scales the number of requests in flight down, so that their predicted lag in ns would meet the target.
    fn shrink(&mut self, now: LocalTime, predicted_lag: u64) {
        let in_flight = self.size.min(self.peak_in_flight.max(self.size_min()));
        // At a given throughput, the number in flight is proportional to their delay: the lag plus the distance.
        let fits = u64::from(in_flight) * (self.target.get() + self.pipe_ns) / (predicted_lag + self.pipe_ns);
        // One step leaves at least an eighth of the window, however large the lag is.
        self.size = u32::try_from(fits).unwrap_or(u32::MAX).max(self.size / 8);
        // Hold until the existing queue is delivered, plus the two intervals by which the lag trails.
        self.holds_until = now.plus(Span::new(self.pipe_ns + predicted_lag + 2 * INTERVAL.get()));
    }

    /// Takes this interval's part of one step up. The step is spread over the ns after which it shows in the lag.
    fn grow(&mut self, size_max: u32, feedback_ns: u64) {
        let target = self.target.get();
        let headroom = target - self.governing.lag.get();
        // Grow by at most an eighth, plus a step that is the same for every server, so that their windows converge.
        let step = u64::from(self.size / 8 + size_max / 32 + 1) * headroom / target;
        self.size += u32::try_from(step * INTERVAL.get() / feedback_ns).unwrap_or(0).max(1);
    }

    /// Grows by a thirty-second of the resting size for each interval that has passed.
    fn grow_towards_rest(&mut self, resting_size: u32, intervals: u64) {
        let steps = u32::try_from(intervals).unwrap_or(u32::MAX).min(64);
        let step = (resting_size / 32).max(1);
        self.size = self.size.saturating_add(step.saturating_mul(steps)).min(resting_size);
    }

    fn begin_interval(&mut self, now: LocalTime) {
        self.admitted = 0;
        self.refused = 0;
        if now.since(self.peak_since).get() >= self.pipe_ns {
            self.peak_in_flight = 0;
            self.peak_since = now;
        }
    }

    fn set_target(&mut self, bound: Option<Span>) {
        let derived = bound.map_or(TARGET_MAX, |bound| Span::new(bound.get() / 2).clamp(TARGET_MIN, TARGET_MAX));
        self.target = self.fixed_target.unwrap_or(derived);
    }

    /// Computes this server's own lag from the interval that has ended.
    fn measure(&mut self, now: LocalTime, was_limiting: bool) {
        let age = self.ages.take();
        let wait = self.waits.take().unwrap_or(0);
        let mean = age.map(|age| age + wait);
        // Under load the baseline does not age, or a standing queue would become the baseline.
        if now.since(self.baseline_since) >= BASELINE_PERIOD && !was_limiting {
            self.baseline_before = self.baseline;
            self.baseline = u64::MAX;
            self.baseline_since = now;
        }
        if let Some(mean) = mean {
            self.baseline = self.baseline.min(mean);
        }
        // Only a delay that shows in two intervals is a standing queue.
        let standing = mean.zip(self.previous_mean).map_or(0, |(mean, before)| mean.min(before));
        self.lag = Span::new(standing.saturating_sub(self.delay_without_queue()));
        self.previous_mean = mean;
    }

    /// Sets the retry delay to about the time needed to order the refused requests. Averages over several intervals: in
    /// a stall every request is refused, and one interval alone would lock clients out long after it.
    fn set_retry(&mut self) {
        // Only the ratio of the two sums matters. Both are scaled by `DECAY`, so that small counts decay too.
        let recent = |sum: u64, new: u32| sum - sum / DECAY + u64::from(new) * DECAY;
        self.recently_admitted = recent(self.recently_admitted, self.admitted);
        self.recently_refused = recent(self.recently_refused, self.refused);
        let rounds = self.recently_refused / self.recently_admitted.max(1) + 1;
        // A peer that is far behind does not make this server's requests wait that long.
        let peer_lag = self.governing.lag.min(Span::new(RETRY_TARGETS_MAX * self.target.get()));
        let wait = self.target.max(self.lag).max(peer_lag).get().saturating_mul(rounds);
        self.retry_after = Span::new(wait).clamp(RETRY_MIN, RETRY_MAX);
    }

    pub(super) fn view(&self) -> View {
        let ServerLag { server: slowest, lag: governing } = self.governing;
        View { window: self.size, target: self.target, lag: self.lag, governing, slowest, principals: 0 }
    }
}

/// Predicts the lag of a request admitted now, given that the lag went from `earlier` to `now` in `intervals`
/// intervals. Entries delivered now were admitted one lag ago, and the queue has kept growing since.
fn predict_lag(earlier: Span, now: Span, intervals: u64) -> u64 {
    // An old sample says nothing about the current growth.
    if intervals > RECENT_INTERVALS {
        return now.get();
    }
    let passed = INTERVAL.get() * intervals.max(1);
    // Cap growth at half the elapsed time: during a stall the lag grows as fast as time, but then disappears.
    let grown = now.get().saturating_sub(earlier.get()).min(passed / 2);
    // The lag keeps growing while the request waits, so this solves `lag = now + lag * grown / passed`.
    now.get() * passed / (passed - grown)
}
