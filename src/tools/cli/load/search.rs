//! `--rate max`: chooses the steps of a search for the highest rate that meets the targets, within a given time.
//!
//! **Short steps estimate.** The rate grows fourfold until a step fails; then the gap between the highest rate that
//! passed and the lowest that failed is halved, geometrically. Anything else on the host can spoil a short step, so a
//! rate that failed is tried again once two steps below it have passed.
//! **Long steps decide.** A short step can also be lucky. So most of the time goes to steps eight times as long, which
//! begin just under the estimate, back off while they fail, and then close in from below.
//! **Invariants.** The result has passed a long step, and no long step has failed at or below it. No step exceeds the
//! ceiling. [`next`] depends on its arguments alone.
//! **Not here**: running a step ([`super::steps`]), judging it ([`super::targets`]).

use std::time::Duration;

use ordain_types::Span;
use ordain_workload::load::Phase;
use ordain_workload::load::report::{float, seconds};
use ordain_workload::load::workload::Workload;

use super::results::STEP_REQUESTS_MIN;

/// First rate tried.
const FIRST: f64 = 10_000.0;
/// The same for the user's service. It applies each call however late, so a step far above its capacity would leave a
/// backlog that spoils the next steps.
const FIRST_FOR_SERVICE: f64 = 100.0;
/// The factor between rates until one has passed and one has failed.
const STRIDE: f64 = 4.0;
/// Rates within this factor count as equal: for short steps, and for long ones.
const CLOSE_SHORT: f64 = 1.1;
const CLOSE_LONG: f64 = 1.03;
/// The lengths of a short and of a long step, and of all short steps together, as shares of the whole time.
const SHORT: f64 = 1.0 / 40.0;
const LONG: f64 = 1.0 / 5.0;
const ESTIMATE: f64 = 0.4;
/// The share of a short and of a long step that is not measured.
const WARMUP_SHORT: f64 = 0.2;
const WARMUP_LONG: f64 = 0.1;
/// The shortest step, in seconds.
const SHORT_MIN: f64 = 0.1;
/// A step has at least about this many requests, since fewer have no 99th percentile.
const REQUESTS_MIN: f64 = 125.0;
/// A step also waits for its last answers, so it may take this factor longer than planned.
const OVERRUN: f64 = 1.05;
/// The share of the time that is kept for a curve, and the rates of its steps as shares of the result.
const CURVE: f64 = 0.2;
const CURVE_RATES: [f64; 4] = [0.15, 0.35, 0.55, 0.75];

/// The rates that a search may try.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    first: f64,
    ceiling: f64,
}

impl Scope {
    pub(super) fn new(workload: Option<&Workload>, ceiling: Option<f64>) -> Self {
        let first = if matches!(workload, Some(Workload::Service(_))) { FIRST_FOR_SERVICE } else { FIRST };
        let ceiling = ceiling.unwrap_or(f64::INFINITY);
        Self { first: first.min(ceiling), ceiling }
    }

    /// The rate that is `factor` above one that has `passed`, up to the ceiling; `None` if that was the ceiling.
    fn above(self, passed: f64, factor: f64) -> Option<f64> {
        (passed < self.ceiling).then(|| (passed * factor).min(self.ceiling))
    }
}

/// A step that was run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tried {
    pub(super) rate: f64,
    /// It was a long step.
    pub(super) confirms: bool,
    pub(super) passed: bool,
    /// The requests a second that were ordered.
    pub(super) ordered: f64,
}

/// How much of the `whole` time goes to the search, if [`curve`] follows it.
pub(super) fn time_before_curve(whole: Span) -> Span {
    span(seconds(whole) * (1.0 - CURVE))
}

/// The steps that show the latency below the highest rate that has passed, since those of a search crowd around it.
/// They fit into what is `left` of the `whole` time.
pub(super) fn curve(tried: &[Tried], whole: Span, left: Span) -> Vec<Phase> {
    let Some(top) = confirmed(tried).or(Bounds::of_short_steps(tried).passed) else { return Vec::new() };
    let length = (seconds(left) / float(CURVE_RATES.len() as u64)).min(seconds(whole) * LONG);
    let rates = CURVE_RATES.into_iter().map(|share| (top * share).ceil());
    rates.filter(|rate| rate * length >= STEP_REQUESTS_MIN).map(|rate| phase(rate, length, WARMUP_SHORT)).collect()
}

/// The result so far.
pub(super) fn confirmed(tried: &[Tried]) -> Option<f64> {
    Bounds::of_long_steps(tried).passed
}

/// Whether the `whole` time suffices to confirm a rate, at least if every step passes.
pub(super) fn can_confirm(scope: Scope, whole: Span) -> bool {
    let mut tried = Vec::new();
    let mut left = seconds(whole);
    while let Some((Phase { rate, warmup, duration }, confirms)) = next(scope, &tried, whole, span(left)) {
        if confirms {
            return true;
        }
        tried.push(Tried { rate, confirms, passed: true, ordered: rate });
        left = (left - OVERRUN * (seconds(warmup) + seconds(duration))).max(0.0);
    }
    false
}

/// The step after those `tried`, and whether it is a long one; `None` if the search is over. It fits into what is
/// `left` of the `whole` time.
pub(super) fn next(scope: Scope, tried: &[Tried], whole: Span, left: Span) -> Option<(Phase, bool)> {
    let [whole, left] = [whole, left].map(seconds);
    let short = (whole * SHORT).max(SHORT_MIN);
    let long = (whole * LONG).max(2.0 * short);
    // Another short step must fit into the share of the time for the estimate, and none follows a long step.
    let has_time = left - short >= whole * (1.0 - ESTIMATE) && !tried.iter().any(|step| step.confirms);
    let passed = Bounds::of_short_steps(tried).passed;
    // Until a rate has passed, there is nothing to confirm, however late it is.
    if (has_time || passed.is_none())
        && let Some(rate) = estimate(scope, tried)
    {
        let length = short.max(REQUESTS_MIN / rate);
        return (length <= left).then(|| (phase(rate, length, WARMUP_SHORT), false));
    }
    let step = long_step(scope, tried, passed?, long, left)?;
    Some((step, true))
}

/// The next long step, if one is needed and fits. `passed` is the highest rate that has passed a short step.
/// `usual_length` and `left` are seconds.
fn long_step(scope: Scope, tried: &[Tried], passed: f64, usual_length: f64, left: f64) -> Option<Phase> {
    // A long step needs at least half of its usual length, so with less time than this no other can follow it.
    let is_last = left < 1.5 * usual_length;
    let rate = confirmation(scope, tried, passed, is_last)?;
    // The last step may be shorter than the others, if it still has enough requests.
    let time_for_requests = REQUESTS_MIN / rate;
    let length_min = (usual_length / 2.0).max(time_for_requests);
    let length = usual_length.max(time_for_requests).min(left);
    (length >= length_min).then(|| phase(rate, length, WARMUP_LONG))
}

/// A step of `length` seconds, of which the share `warmup` is not measured.
fn phase(rate: f64, length: f64, warmup: f64) -> Phase {
    Phase { rate, warmup: span(length * warmup), duration: span(length * (1.0 - warmup)) }
}

/// Whole milliseconds, since messages name them.
fn span(seconds: f64) -> Span {
    Span::millis(u64::try_from(Duration::from_secs_f64(seconds).as_millis()).unwrap_or(0))
}

/// What some steps show about the highest rate.
struct Bounds {
    /// The highest rate that passed.
    passed: Option<f64>,
    /// The lowest rate above it that failed.
    failed: Option<f64>,
}

impl Bounds {
    fn of_short_steps(tried: &[Tried]) -> Self {
        Self::of(tried.iter().filter(|step| !step.confirms))
    }

    fn of_long_steps(tried: &[Tried]) -> Self {
        Self::of(tried.iter().filter(|step| step.confirms))
    }

    fn of<'a>(steps: impl Iterator<Item = &'a Tried> + Clone) -> Self {
        let passed = steps.clone().filter(|step| step.passed).map(|step| step.rate).reduce(f64::max);
        let failed_above = steps.filter(|step| !step.passed && Some(step.rate) > passed);
        Self { passed, failed: failed_above.map(|step| step.rate).reduce(f64::min) }
    }
}

/// The rate of the next short step; `None` if the estimate is good enough.
fn estimate(scope: Scope, tried: &[Tried]) -> Option<f64> {
    let bounds = Bounds::of_short_steps(tried);
    match (bounds.passed, bounds.failed) {
        (None, None) => Some(scope.first),
        (None, Some(failed)) => Some(failed / STRIDE),
        (Some(passed), None) => scope.above(passed, STRIDE),
        (Some(passed), Some(failed)) => {
            let has_failed_rate = |step: &&Tried| step.rate.total_cmp(&failed).is_eq();
            let steps_since = tried.iter().rev().take_while(|step| !has_failed_rate(step)).count();
            let is_close = failed / passed < CLOSE_SHORT;
            // Something else on the host may have spoilt the step that failed. So its rate gets one more try, once two
            // steps have followed it, or before the estimate would end.
            if tried.iter().filter(has_failed_rate).count() == 1 && (steps_since >= 2 || is_close) {
                return Some(failed);
            }
            (!is_close).then(|| (passed * failed).sqrt())
        }
    }
}

/// The rate of the next long step; `None` if the result is exact enough. After the `last` there is no time for another.
fn confirmation(scope: Scope, tried: &[Tried], estimate: f64, last: bool) -> Option<f64> {
    let steps = tried.iter().filter(|step| step.confirms).count();
    let bounds = Bounds::of_long_steps(tried);
    match (bounds.passed, bounds.failed) {
        (None, None) if estimate >= scope.ceiling => Some(scope.ceiling),
        // Begin just under the estimate, or well under it if there is only this one try.
        (None, None) => Some(estimate * if last { 0.8 } else { 0.95 }),
        (None, Some(failed)) => {
            // A saturated cluster has shown what it carries. A stall can make that look like much less.
            let carried = tried.last().map_or(failed, |step| step.ordered.clamp(0.7 * failed, failed));
            // A cautious result is better than none.
            Some(carried * if last || steps > 2 { 0.7 } else { 0.85 })
        }
        // No long step has failed, so go up. If two have passed, the estimate was too low, so go up faster.
        (Some(passed), None) => scope.above(passed, if steps > 1 { 1.3 } else { 1.15 }),
        (Some(passed), Some(failed)) => (failed / passed >= CLOSE_LONG).then(|| (passed * failed).sqrt()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Scope = Scope { first: FIRST, ceiling: f64::INFINITY };

    /// Searches a cluster whose steps pass as `passes(rate, seconds)` says, and checks the invariants.
    fn search(whole: Span, passes: impl FnMut(f64, f64) -> bool) -> Option<f64> {
        search_within(OPEN, f64::MAX, whole, passes)
    }

    /// The same, for a cluster that orders at most `capacity` requests a second.
    fn search_within(
        scope: Scope,
        capacity: f64,
        whole: Span,
        mut passes: impl FnMut(f64, f64) -> bool,
    ) -> Option<f64> {
        let mut tried = Vec::new();
        let mut left = whole;
        while let Some((Phase { rate, warmup, duration }, confirms)) = next(scope, &tried, whole, left) {
            assert!(rate <= scope.ceiling, "{rate}");
            left = Span::new(left.get().checked_sub(warmup.get() + duration.get()).expect("the step fits"));
            assert!(!confirms || seconds(duration) >= 0.08 * seconds(whole), "{duration} of {whole}");
            assert!(rate * seconds(duration) >= 99.0, "{rate} for {duration}");
            tried.push(Tried { rate, confirms, passed: passes(rate, seconds(duration)), ordered: rate.min(capacity) });
        }
        let best = confirmed(&tried)?;
        assert!(tried.iter().all(|step| !step.confirms || step.passed == (step.rate <= best)), "{tried:?}");
        Some(best)
    }

    #[test]
    fn search_closes_in_on_the_limit_from_either_side() {
        for limit in [900.0, 9_000.0, 137_000.0, 1_500_000.0] {
            for whole in [10, 30] {
                let best = search(Span::secs(whole), |rate, _| rate <= limit).unwrap();
                assert!(best <= limit && best > limit / 1.1, "{best} of {limit}");
            }
        }
    }

    #[test]
    fn one_spoilt_step_decides_nothing_and_two_are_made_good() {
        // Which steps fail whatever their rate: one on the way up; two at the start.
        for spoilt in [&[1][..], &[2], &[0, 1], &[4]] {
            let mut numbers = 0..;
            let passes = |rate, _| !spoilt.contains(&numbers.next().unwrap()) && rate <= 137_000.0;
            let best = search(Span::secs(30), passes).unwrap();
            assert!(best <= 137_000.0 && best > 137_000.0 / 1.1, "{best} with {spoilt:?}");
        }
    }

    #[test]
    fn rate_that_holds_only_briefly_is_not_the_result() {
        let best = search(Span::secs(10), |rate, seconds| rate <= if seconds < 1.0 { 150_000.0 } else { 100_000.0 });
        assert!(best.is_some_and(|best| (70_000.0..=100_000.0).contains(&best)), "{best:?}");
        assert_eq!(search(Span::secs(10), |_, seconds| seconds < 1.0), None);
        assert_eq!(search(Span::secs(10), |_, _| false), None);
    }

    #[test]
    fn failed_long_step_backs_off_below_what_was_ordered() {
        // Queues absorb a short step at twice the capacity.
        let passes = |rate, seconds| rate <= if seconds < 1.0 { 200_000.0 } else { 100_000.0 };
        let best = search_within(OPEN, 100_000.0, Span::secs(10), passes);
        assert!(best.is_some_and(|best| best > 55_000.0), "{best:?}");
    }

    /// The capacity varies by up to 30 % every quarter of a second, and one such time in twenty has a stall. A step
    /// passes if its mean capacity suffices and at most a quarter of it has stalls.
    #[test]
    fn results_on_a_noisy_host_lie_close_together() {
        for limit in [20_000.0, 300_000.0, 1_500_000.0] {
            let run = |seed| {
                let mut random = fastrand::Rng::with_seed(seed);
                search(Span::secs(10), |rate, seconds| {
                    let quarters = (0..).take_while(|quarter| f64::from(*quarter) < seconds * 4.0);
                    let drawn =
                        quarters.map(|_| (limit * (0.7 + 0.6 * random.f64()), f64::from(random.u8(0..20) == 0)));
                    let (count, capacity, stalls) =
                        drawn.fold((0.0, 0.0, 0.0), |sum, one| (sum.0 + 1.0, sum.1 + one.0, sum.2 + one.1));
                    rate <= capacity / count && stalls <= count / 4.0
                })
            };
            let mut found: Vec<f64> = (0..1_000).map(|seed| run(seed).unwrap_or(0.0) / limit).collect();
            found.sort_by(f64::total_cmp);
            let [least, low, high, most] = [10, 50, 950, 999].map(|rank| found[rank]);
            assert!(least > 0.6 && high / low < 1.35 && most < 1.2, "{limit}: {least} {low} {high} {most}");
        }
    }

    #[test]
    fn no_step_is_begun_that_does_not_fit() {
        assert!(next(OPEN, &[], Span::secs(40), Span::millis(999)).is_none());
        assert!(next(OPEN, &[], Span::secs(40), Span::secs(1)).is_some());
    }

    #[test]
    fn a_search_ends_at_its_ceiling_or_at_a_limit_below_that() {
        for ceiling in [300.0, 10_000.0, 50_000.0, 140_000.0, 900_000.0] {
            let scope = Scope::new(None, Some(ceiling));
            let best = search_within(scope, f64::MAX, Span::secs(30), |rate, _| rate <= 137_000.0).unwrap();
            let expected = if ceiling < 137_000.0 { ceiling..=ceiling } else { 137_000.0 / 1.1..=137_000.0 };
            assert!(expected.contains(&best), "{best} under {ceiling}");
        }
    }

    #[test]
    fn the_steps_of_a_curve_lie_below_the_result_and_fit_the_time_that_is_left() {
        let tried = [Tried { rate: 1_000.0, confirms: true, passed: true, ordered: 1_000.0 }];
        let steps = curve(&tried, Span::secs(10), Span::secs(2));
        assert!(steps.len() == 4 && steps.iter().all(|step| step.rate < 1_000.0));
        assert!(steps.iter().map(|step| step.warmup.get() + step.duration.get()).sum::<u64>() <= Span::secs(2).get());
        assert!(curve(&[], Span::secs(10), Span::secs(2)).is_empty());
    }
}
