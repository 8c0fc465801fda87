//! The sum of any number of histograms, in memory that follows what they hold.
//!
//! **Why.** A histogram with three digits takes 265 KB however few values it has, and a log may have any number of
//! tags. So a sum is a list of values until that list would take a good part of the histogram's size.

use std::borrow::Cow;

use hdrhistogram::Histogram;

/// The most values in a list.
const LISTED_MAX: usize = 4_096;

/// A sum of histograms.
#[derive(Clone, Debug, Default)]
pub struct Total {
    /// Values and their counts, as long as there is no histogram.
    listed: Vec<(u64, u64)>,
    histogram: Option<Box<Histogram<u64>>>,
    count: u64,
}

impl Total {
    /// Adds the values of a histogram.
    ///
    /// # Panics
    /// Never: the sum takes any value.
    pub fn add(&mut self, more: &Histogram<u64>) {
        if more.is_empty() {
            return;
        }
        self.count = self.count.saturating_add(more.len());
        if let Some(histogram) = &mut self.histogram {
            histogram.add(more).expect("a histogram that resizes takes any value");
            return;
        }
        self.listed.extend(more.iter_recorded().map(|step| (step.value_iterated_to(), step.count_at_value())));
        if self.listed.len() > LISTED_MAX {
            self.histogram = Some(Box::new(self.histogram().into_owned()));
            self.listed = Vec::new();
        }
    }

    /// The number of values.
    #[must_use]
    pub const fn len(&self) -> u64 {
        self.count
    }

    /// Whether there is no value.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The largest value.
    #[must_use]
    pub fn max(&self) -> u64 {
        self.histogram().max()
    }

    /// The sum as a histogram, which may be made for this call.
    ///
    /// # Panics
    /// Never: the sum takes any value.
    #[must_use]
    pub fn histogram(&self) -> Cow<'_, Histogram<u64>> {
        if let Some(histogram) = &self.histogram {
            return Cow::Borrowed(histogram);
        }
        // It grows only as far as the largest value, which makes it quicker to scan than `sum()`.
        let mut histogram = Histogram::new(3).expect("three digits are valid");
        for (value, count) in &self.listed {
            histogram.record_n(*value, *count).expect("a histogram that resizes takes any value");
        }
        Cow::Owned(histogram)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_and_a_histogram_hold_the_same() {
        let mut total = Total::default();
        let mut expected = crate::sum();
        for round in 1..=20 {
            let mut row = crate::histogram();
            for value in 0..300 {
                row.record_n(value * value * round * 1_000, round).unwrap();
            }
            total.add(&row);
            expected.add(&row).unwrap();
            assert_eq!((&*total.histogram(), total.len()), (&expected, expected.len()));
            assert_eq!(total.histogram.is_some(), round > 13, "{round}");
        }
    }
}
