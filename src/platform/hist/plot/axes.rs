//! The axes of a plot: their ranges, and the places and texts of their labels.
//!
//! **Percentiles** get as much space from 99 % to 99.9 % as from 90 % to 99 %, since problems show in the tail.
//! **Latencies** are logarithmic. Lost requests have a band of their own above the slowest answer.

use std::ops::Range;

use ordain_types::Timestamp;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};

use crate::percentiles::Percentile;
use crate::time::readable;

/// The height of the band for lost requests, as a share of that of the latencies.
const BAND: f64 = 0.12;
const DAY_S: f64 = 86_400.0;

/// An axis with explicitly placed labels.
pub(super) struct Axis {
    range: Range<f64>,
    labels: Vec<f64>,
}

impl Axis {
    pub(super) const fn new(range: Range<f64>, labels: Vec<f64>) -> Self {
        Self { range, labels }
    }
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    #[expect(clippy::cast_possible_truncation, reason = "a pixel within the limits")]
    fn map(&self, value: &f64, (from, to): (i32, i32)) -> i32 {
        let share = (value - self.range.start) / (self.range.end - self.range.start);
        from + (share * f64::from(to - from)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, _: Hint) -> Vec<f64> {
        self.labels.clone()
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

/// The axis of percentiles, which counts nines: 2 stands for 99 %, and 3 for 99.9 %.
pub(super) fn nines_axis(end: f64) -> Axis {
    Axis { range: 0.0..end, labels: shares(end) }
}

/// The axis of time, in seconds since the curves' origin.
pub(super) struct TimeAxis {
    pub(super) range: Range<f64>,
    /// The origin by the wall clock, if all curves have the same. The labels are then times of day.
    pub(super) origin: Option<Timestamp>,
}

impl TimeAxis {
    /// The distance of two labels in seconds, which gives at most nine.
    fn step(&self) -> f64 {
        const MINUTES: [f64; 6] = [1.0, 2.0, 5.0, 10.0, 15.0, 30.0];
        let least = (self.range.end - self.range.start) / 8.0;
        let hours = [1.0, 2.0, 3.0, 6.0, 12.0].map(|hours| hours * 3_600.0);
        let mut steps = MINUTES.into_iter().chain(MINUTES.map(|minutes| minutes * 60.0)).chain(hours);
        steps.find(|step| *step >= least).unwrap_or((least / DAY_S).ceil() * DAY_S)
    }

    pub(super) fn axis(&self) -> Axis {
        let step = self.step();
        // Labels stand at round times of day.
        let phase = self.origin.map_or(0.0, |origin| float(origin.get()) / 1e9 % step);
        let first = ((self.range.start + phase) / step).ceil() * step - phase;
        let labels = (0..10).map(|index| first + f64::from(index) * step).filter(|at| *at <= self.range.end);
        Axis { range: self.range.clone(), labels: labels.collect() }
    }

    /// The date and time of a place on the axis, to the nearest second.
    fn moment(&self, at: f64) -> Option<String> {
        let offset = std::time::Duration::try_from_secs_f64(at + 0.5).unwrap_or_default();
        let offset = u64::try_from(offset.as_nanos()).unwrap_or(u64::MAX);
        Some(readable(Timestamp::new(self.origin?.get().saturating_add(offset))))
    }

    pub(super) fn label(&self, at: f64) -> String {
        let Some(moment) = self.moment(at) else { return format!("{at}") };
        // The moment has the form `2026-12-26 14:03:20`.
        let shown = match self.step() {
            ..60.0 => 11..19,
            ..10_000.0 => 11..16,
            _ => 5..16,
        };
        moment[shown].to_owned()
    }

    pub(super) fn title(&self) -> String {
        match self.moment(self.range.start).zip(self.moment(self.range.end)) {
            Some((start, end)) => format!("time of day (UTC), from {start} to {end}"),
            None => "time in seconds".to_owned(),
        }
    }
}

/// Gives percentiles their heights.
pub(super) struct Scale {
    answered: Range<f64>,
    has_lost: bool,
}

impl Scale {
    pub(super) fn of(shown: &[Percentile]) -> Self {
        let answered = latencies(shown.iter().filter_map(|percentile| percentile.ns()));
        Self { answered, has_lost: shown.contains(&Percentile::Lost) }
    }

    /// The heights of the band for lost requests, if there is one.
    pub(super) fn band(&self) -> Option<Range<f64>> {
        let Range { start, end } = self.answered;
        self.has_lost.then_some(end..end + BAND * (end - start))
    }

    /// `None` for a percentile that is left out.
    pub(super) fn height(&self, percentile: Percentile) -> Option<f64> {
        match percentile {
            Percentile::Took(ns) => Some(log(ns)),
            Percentile::Lost => self.band().map(|band| f64::midpoint(band.start, band.end)),
            Percentile::TooFew => None,
        }
    }

    pub(super) fn axis(&self) -> Axis {
        let top = self.band().map_or(self.answered.end, |band| band.end);
        let mut labels = steps(&self.answered);
        labels.extend(self.height(Percentile::Lost));
        Axis { range: self.answered.start..top, labels }
    }

    pub(super) fn label(&self, height: f64) -> String {
        if height > self.answered.end { Percentile::Lost.to_string() } else { latency(height) }
    }
}

/// The place of a time on the time axis.
pub(super) fn seconds(at: Timestamp, zero: Timestamp) -> f64 {
    // `since` stops at 0, so one of the terms is 0, and a time before `zero` is negative.
    (float(at.since(zero).get()) - float(zero.since(at).get())) / 1e9
}

/// The range of the latency axis, in decimal logarithms of nanoseconds: the data plus a small margin.
fn latencies(values: impl Iterator<Item = u64>) -> Range<f64> {
    let mut least = f64::MAX;
    let mut most = f64::MIN;
    for value in values.map(log) {
        least = least.min(value);
        most = most.max(value);
    }
    // Without values, the axis goes from 1 us to 1 ms. Otherwise it spans at least half a decade.
    if least > most { 3.0..6.0 } else { least - 0.1..most.max(least + 0.5) + 0.1 }
}

/// The decimal logarithm of a latency, which is raised to at least a microsecond.
fn log(value: u64) -> f64 {
    float(value.max(1_000)).log10()
}

#[expect(clippy::cast_precision_loss, reason = "for a picture")]
pub(crate) fn float(value: u64) -> f64 {
    value as f64
}

/// How many nines of percentile `count` values can resolve: 1,000 values resolve 99.9 %.
pub(super) fn digits(count: u64) -> f64 {
    float(count.max(1)).log10()
}

/// Labels of the latency axis: 1, 2 and 5 of each decade, or fewer where there are many.
pub(super) fn steps(range: &Range<f64>) -> Vec<f64> {
    let decades = range.end - range.start;
    let of_each: &[f64] = if decades > 5.0 {
        &[1.0]
    } else if decades > 3.0 {
        &[1.0, 3.0]
    } else {
        &[1.0, 2.0, 5.0]
    };
    let all = (0..=13).flat_map(|decade| of_each.iter().map(move |step| f64::from(decade) + step.log10()));
    all.filter(|step| range.contains(step)).collect()
}

/// Labels of the share axis: 0, 50, 90, 99, 99.9 % and so on.
fn shares(end: f64) -> Vec<f64> {
    let nines = (1..=7).map(f64::from);
    [0.0, 2_f64.log10()].into_iter().chain(nines).filter(|at| *at <= end).collect()
}

/// The label for `at` nines, such as `99.9 %` for 3. Each nine after the second takes a decimal.
pub(super) fn share(at: f64) -> String {
    let decimals = (2..=7).take_while(|nines| f64::from(*nines) < at.round()).count();
    format!("{:.decimals$} %", 100.0 - 100.0 * 10_f64.powf(-at))
}

/// The label for 10^`at` nanoseconds. Units change just below 1,000, since the power may be a little too low.
fn latency(at: f64) -> String {
    let ns = 10_f64.powf(at);
    let (value, unit) = match ns {
        ..999.0 => (ns, "ns"),
        ..999e3 => (ns / 1e3, "us"),
        ..999e6 => (ns / 1e6, "ms"),
        _ => (ns / 1e9, "s"),
    };
    format!("{} {unit}", (value * 10.0).round() / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_say_what_they_mean() {
        assert_eq!(
            [0.0, 2_f64.log10(), 1.0, 2.0, 3.0, 5.0].map(share),
            ["0 %", "50 %", "90 %", "99 %", "99.9 %", "99.999 %"]
        );
        assert_eq!([3.0, 5_f64.log10() + 5.0, 9.0].map(latency), ["1 us", "500 us", "1 s"]);
        assert_eq!(steps(&(3.0..4.1)).len(), 4);
    }
}
