//! The data of a log that summaries and plots need: the sum of its histograms, and a few percentiles of each row.
//!
//! **Limits.** A row takes about 200 bytes, whatever its histogram holds, so a day of one-second rows takes 17 MB.
//! **Not here**: reading ([`super::read`]), drawing ([`super::plot`]).

use std::collections::HashMap;
use std::path::Path;

use hdrhistogram::Histogram;
use ordain_types::{Span, Timestamp};

use super::activity::{Activity, HOST_PAUSES, ORDER};
use super::losses::Losses;
use super::percentiles::Percentiles;
use super::read::{Item, ReadError, Reader};
use super::time::is_dated;
use super::total::Total;

/// A row without its histogram.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// Its beginning as the file has it.
    pub start: Span,
    /// Its beginning by the wall clock.
    pub at: Timestamp,
    /// How long it lasted.
    pub length: Span,
    /// Values recorded.
    pub count: u64,
    /// The percentiles 50, 90, 99, 99.9 and 99.99, and the maximum; zeros if there are no values.
    pub values: [u64; 6],
    /// The requests that ended without an answer.
    pub losses: Losses,
    /// Unlike `values`, these include the lost requests.
    pub percentiles: Percentiles,
}

impl Point {
    /// Its end by the wall clock.
    pub(super) const fn end(&self) -> Timestamp {
        Timestamp::new(self.at.get().saturating_add(self.length.get()))
    }

    /// The median.
    #[must_use]
    pub const fn p50(&self) -> u64 {
        self.values[0]
    }

    /// The p99.
    #[must_use]
    pub const fn p99(&self) -> u64 {
        self.values[2]
    }
}

/// [`Point::values`], from the percentiles of the answered requests.
fn values(of_answered: Percentiles) -> [u64; 6] {
    of_answered.or_max().all().map(|percentile| percentile.ns().unwrap_or(0))
}

/// All rows of one tag.
#[derive(Clone, Debug, Default)]
pub struct Series {
    /// The tag, in logs that hold several histograms for one time.
    pub tag: Option<String>,
    /// All rows together.
    pub total: Total,
    /// The rows.
    pub points: Vec<Point>,
}

/// A log, read once.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// One for each tag, in the order of their first rows.
    pub series: Vec<Series>,
    /// The events, with their wall clock times.
    pub events: Vec<(Timestamp, String)>,
    /// The last row was cut short, and is missing here.
    pub is_cut: bool,
    /// What servers have noted about their intervals.
    pub activities: Vec<Activity>,
}

/// The place of each tag among the series of a log that is being read.
pub(super) type Indices = HashMap<Option<String>, usize>;

impl Log {
    /// Reads a log to its end.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        Self::of(&mut Reader::open(path)?)
    }

    pub(super) fn of(reader: &mut Reader) -> Result<Self, ReadError> {
        let mut log = Self::default();
        let mut indices = Indices::new();
        while let Some(item) = reader.next_item()? {
            log.add_item(item, &mut indices);
        }
        log.is_cut = reader.is_cut();
        Ok(log)
    }

    /// The rows of all tags.
    pub(super) fn points(&self) -> impl Iterator<Item = &Point> {
        self.series.iter().flat_map(|series| &series.points)
    }

    /// The activities that have a time of day. Those of a file without a header do not.
    pub fn dated_activities(&self) -> impl Iterator<Item = &Activity> {
        self.activities.iter().filter(|activity| is_dated(activity.at))
    }

    pub(super) fn add_item(&mut self, item: Item, indices: &mut Indices) {
        let row = match item {
            Item::Row(row) => row,
            Item::Event(at, text) => return self.events.push((at, text)),
            Item::Activity(activity) => return self.activities.push(*activity),
        };
        let index = *indices.entry(row.tag.clone()).or_insert(self.series.len());
        if index == self.series.len() {
            // The usual first allocation has room for four rows, which adds up in a log of many tags.
            self.series.push(Series { tag: row.tag, total: Total::default(), points: Vec::with_capacity(1) });
        }
        self.series[index].add_with_losses(row.start, row.at, row.length, &row.histogram, row.losses);
    }

    /// The series of requests. The pauses of a host take their place only if nothing else was chosen.
    pub fn latencies(&self) -> impl Iterator<Item = &Series> {
        let is_alone = self.series.len() == 1;
        let is_of_pauses = |series: &Series| series.is_hiccups() || series.tag.as_deref() == Some(HOST_PAUSES);
        self.series.iter().filter(move |series| is_alone || !is_of_pauses(series))
    }

    /// The hiccups of a load's host, if the log has them beside its requests.
    #[must_use]
    pub fn hiccups(&self) -> Option<&Series> {
        self.series.iter().find(|series| series.is_hiccups() && self.series.len() > 1)
    }

    /// Whether a server has written it, or some of it. Logs of earlier releases have no activities.
    pub(super) fn is_of_server(&self) -> bool {
        !self.activities.is_empty() || self.series.iter().any(|series| series.tag.as_deref() == Some(ORDER))
    }

    /// Whether any request was answered or lost.
    #[must_use]
    pub fn has_requests(&self) -> bool {
        self.latencies().any(|series| series.requests() > 0)
    }

    /// What all tags lost together.
    #[must_use]
    pub fn losses(&self) -> Losses {
        self.series.iter().map(Series::losses).sum()
    }
}

impl Series {
    fn is_hiccups(&self) -> bool {
        self.tag.as_deref() == Some(super::HICCUPS)
    }

    /// The rows, without a last one that is too short and has too few values to compare with the one before it.
    /// A last row that has losses always stays, so that they are shown.
    pub(super) fn without_stub(&self) -> &[Point] {
        match self.points.as_slice() {
            all @ [.., last] if last.losses.total() > 0 => all,
            [.., before, last] if last.length.get() < before.length.get() / 10 && last.count < before.count / 10 => {
                &self.points[..self.points.len() - 1]
            }
            all => all,
        }
    }

    /// Adds a row.
    pub fn add(&mut self, start: Span, at: Timestamp, length: Span, recorded: &Histogram<u64>) {
        self.add_with_losses(start, at, length, recorded, Losses::UNKNOWN);
    }

    /// Adds a row whose losses were counted.
    pub fn add_with_losses(
        &mut self,
        start: Span,
        at: Timestamp,
        length: Span,
        recorded: &Histogram<u64>,
        losses: Losses,
    ) {
        let percentiles = Percentiles::of(recorded, losses.total());
        let of_answered = if losses.total() == 0 { percentiles } else { Percentiles::of(recorded, 0) };
        self.points.push(Point {
            start,
            at,
            length,
            count: recorded.len(),
            values: values(of_answered),
            losses,
            percentiles,
        });
        self.total.add(recorded);
    }

    /// What all rows lost together.
    #[must_use]
    pub fn losses(&self) -> Losses {
        self.points.iter().map(|point| point.losses).fold(Losses::NONE, Losses::then).at_end()
    }

    /// Answered and lost requests together.
    pub(super) fn requests(&self) -> u64 {
        self.total.len().saturating_add(self.losses().total())
    }

    /// The percentiles of all requests.
    #[must_use]
    pub fn percentiles(&self) -> Percentiles {
        Percentiles::of(&self.total.histogram(), self.losses().total())
    }

    /// How much time the rows cover. Where they overlap, as after a merge of long and short rows, it counts once.
    #[must_use]
    pub fn length(&self) -> Span {
        let mut rows: Vec<_> = self.points.iter().map(|point| (point.at, point.end())).collect();
        rows.sort_unstable();
        let mut covered = 0;
        let mut covered_until = Timestamp::default();
        for (start, end) in rows {
            covered += end.since(start.max(covered_until)).get();
            covered_until = covered_until.max(end);
        }
        Span::new(covered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_of_a_row_are_those_of_its_histogram() {
        let mut random = fastrand::Rng::with_seed(3);
        for count in [0, 1, 2, 99, 100, 101, 12_345, 200_000] {
            let mut recorded = crate::histogram();
            for _ in 0..count {
                recorded.record(random.u64(1_000..50_000_000)).unwrap();
            }
            let mut want = [0.5, 0.9, 0.99, 0.999, 0.9999, 1.0].map(|share| recorded.value_at_quantile(share));
            want[5] = recorded.max();
            let found = values(Percentiles::of(&recorded, 0));
            for (found, want) in found.into_iter().zip(want) {
                assert!(found.abs_diff(want) <= want / 500, "{count} values: {found} is not {want}");
            }
        }
    }
}
