//! Percentiles of the last second, from histograms that only grow.
//!
//! **Why.** A histogram since the start hides what is slow now. A one-time or remote reader has no earlier sample to
//! compare with, so the server keeps one.
//! **Limits**: the resolution is 1/32 ([`super::cells::bucket`]). **Not here**: when a second is over
//! (`server::reporting::stats_file`).
use super::cells::{Gauge, Histogram, bucket_end, bucket_of_rank};
use super::metrics::QUANTILES;

/// Which share of all values each of [`QUANTILES`] covers, in thousandths.
const SHARES: [u64; QUANTILES.len()] = [500, 990, 999, 1_000];

/// One or more histograms, as they were a second ago.
#[derive(Debug, Default)]
pub struct Recent {
    /// The count of each bucket at the last call.
    totals: Vec<u64>,
    /// By how much each had grown then.
    increases: Vec<u64>,
    /// The sum of all values at the last call, and of those that were new then.
    total_sum: u64,
    new_sum: u64,
}

impl Recent {
    /// The [`QUANTILES`] of the values recorded in all these histograms since the last call; 0 if there are none.
    pub fn look<'h>(&mut self, histograms: impl Iterator<Item = &'h Histogram>) -> [u64; QUANTILES.len()] {
        self.count_increases(histograms);
        let all = self.count();
        SHARES.map(|share| {
            let rank = (all * share).div_ceil(1_000).max(1);
            bucket_of_rank(&self.increases, rank).map_or(0, bucket_end)
        })
    }

    /// The values that were new at the last [`Self::look`], each as the end of its bucket and its count.
    pub fn values(&self) -> impl Iterator<Item = (u64, u64)> {
        let buckets = self.increases.iter().enumerate().filter(|(_, count)| **count > 0);
        buckets.map(|(bucket, count)| (bucket_end(bucket), *count))
    }

    /// How many they are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.increases.iter().sum()
    }

    /// Their exact sum.
    #[must_use]
    pub const fn sum(&self) -> u64 {
        self.new_sum
    }

    /// Works out by how much each bucket has grown since the last call, in all these histograms together.
    fn count_increases<'h>(&mut self, histograms: impl Iterator<Item = &'h Histogram>) {
        // The new totals are summed up in `increases`, which saves a third vector.
        self.increases.fill(0);
        let sum_before = std::mem::take(&mut self.total_sum);
        for histogram in histograms {
            self.total_sum = self.total_sum.wrapping_add(histogram.sum());
            let counts = histogram.counts();
            self.increases.resize(self.increases.len().max(counts.len()), 0);
            for (sum, count) in self.increases.iter_mut().zip(counts) {
                *sum = sum.saturating_add(count);
            }
        }
        self.new_sum = self.total_sum.wrapping_sub(sum_before);
        self.totals.resize(self.increases.len(), 0);
        for (increase, total) in self.increases.iter_mut().zip(&mut self.totals) {
            let new_total = *increase;
            *increase = new_total.saturating_sub(*total);
            *total = new_total;
        }
    }
}

/// Publishes `values` in the gauges `to`.
pub fn put(values: &[u64], to: &[Gauge]) {
    for (to, value) in to.iter().zip(values) {
        to.set(*value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::Owner;
    use crate::metrics::Order;

    #[test]
    fn only_what_came_since_the_last_call_counts() {
        let order = Owner::<Order>::in_memory();
        let mut recent = Recent::default();
        let mut look = || recent.look([&order.order_ns].into_iter());
        assert_eq!(look(), [0; 4]);
        for _ in 0..1_000 {
            order.order_ns.record(1_000_000);
        }
        assert!(look()[0] >= 1_000_000);
        for value in 1..=100 {
            order.order_ns.record(value * 100);
        }
        let [p50, p99, p999, max] = look();
        assert!((5_000..5_200).contains(&p50) && (9_900..10_300).contains(&p99), "{p50} {p99}");
        assert!(p999 == max && (10_000..10_400).contains(&max), "{p999} {max}");
        assert_eq!(look(), [0; 4], "nothing came since");
    }
}
