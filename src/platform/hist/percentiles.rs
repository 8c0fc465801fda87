//! The two rules by which every command states a percentile.
//!
//! **A lost request is slower than any answer.** Otherwise a percentile would improve with each slow request that
//! times out or is refused. If 2 % are lost, p99 is [`Percentile::Lost`], and the median is that of all requests.
//! **A percentile needs a request beyond it.** p99 of fewer than 100 requests would only be the maximum under another
//! name, so it is [`Percentile::TooFew`].

use std::fmt;

use hdrhistogram::Histogram;
use ordain_types::duration::readable;
use serde::{Serialize, Serializer};

/// The names of [`Percentiles`] for people.
pub const NAMES: [&str; 6] = ["p50", "p90", "p99", "p99.9", "p99.99", "max"];
/// Their names in JSON.
const KEYS: [&str; 6] = ["p50", "p90", "p99", "p999", "p9999", "max"];
/// For each but the maximum: one request in so many is beyond it. That is also how many requests it needs.
const ONE_IN: [u64; 5] = [2, 10, 100, 1_000, 10_000];

/// One percentile of all requests, answered or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Percentile {
    /// So many nanoseconds.
    Took(u64),
    /// It falls among the lost requests.
    Lost,
    /// It is left out.
    #[default]
    TooFew,
}

impl Percentile {
    /// Its value, if it has one.
    #[must_use]
    pub const fn ns(self) -> Option<u64> {
        if let Self::Took(ns) = self { Some(ns) } else { None }
    }

    /// The latency that `share` of all requests did not exceed. The caller sees to it that there are enough.
    #[expect(clippy::cast_precision_loss, reason = "for a picture")]
    pub(super) fn at_share(answered: &Histogram<u64>, lost: u64, share: f64) -> Self {
        let rank = share * answered.len().saturating_add(lost) as f64;
        if answered.is_empty() || rank > answered.len() as f64 {
            return Self::Lost;
        }
        Self::Took(answered.value_at_quantile(rank / answered.len() as f64))
    }
}

/// A cell of a table, which [`notes`] explains.
impl fmt::Display for Percentile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Took(ns) => f.pad(&readable(*ns)),
            Self::Lost => f.pad("lost"),
            Self::TooFew => f.pad("-"),
        }
    }
}

/// Microseconds, or the reason why there are none. `jq` would take a null for less than any limit, but not a string.
impl Serialize for Percentile {
    #[expect(clippy::cast_precision_loss, reason = "53 bits of nanoseconds are a hundred days")]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Took(ns) => serializer.serialize_f64(*ns as f64 / 1_000.0),
            Self::Lost => serializer.serialize_str("lost"),
            Self::TooFew => serializer.serialize_str("too_few"),
        }
    }
}

/// The percentiles that [`NAMES`] lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Percentiles([Percentile; 6]);

impl Percentiles {
    /// Of the `answered` requests and so many `lost` ones.
    #[must_use]
    pub fn of(answered: &Histogram<u64>, lost: u64) -> Self {
        let count = answered.len().saturating_add(lost);
        let mut buckets = answered.iter_recorded();
        let mut seen = 0;
        let mut latency = 0;
        // The ranks rise, so one pass over the buckets finds them all.
        Self(std::array::from_fn(|index| {
            // The maximum has no entry in `ONE_IN`: it is the last rank, and needs one request.
            let (rank, needed) = ONE_IN.get(index).map_or((count, 1), |one_in| (count - count / one_in, *one_in));
            if rank > answered.len() {
                return Percentile::Lost;
            }
            if count < needed {
                return Percentile::TooFew;
            }
            while seen < rank {
                let Some(bucket) = buckets.next() else { break };
                seen += bucket.count_since_last_iteration();
                latency = bucket.value_iterated_to().min(answered.max());
            }
            Percentile::Took(latency)
        }))
    }

    /// All of them.
    #[must_use]
    pub const fn all(self) -> [Percentile; 6] {
        self.0
    }

    /// The median.
    #[must_use]
    pub const fn p50(self) -> Percentile {
        self.0[0]
    }

    /// The p99.
    #[must_use]
    pub const fn p99(self) -> Percentile {
        self.0[2]
    }

    /// The p99.9.
    #[must_use]
    pub const fn p999(self) -> Percentile {
        self.0[3]
    }

    /// The maximum.
    #[must_use]
    pub const fn max(self) -> Percentile {
        self.0[5]
    }

    /// With the maximum in place of each that is left out, for those who need an upper bound.
    #[must_use]
    pub fn or_max(self) -> Self {
        let [.., max] = self.0;
        Self(self.0.map(|percentile| if percentile == Percentile::TooFew { max } else { percentile }))
    }
}

impl Serialize for Percentiles {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(KEYS.into_iter().zip(self.0))
    }
}

/// How many requests the percentile with this one of the [`NAMES`] needs.
#[must_use]
pub fn requests_needed(name: &str) -> u64 {
    NAMES.into_iter().zip(ONE_IN).find(|(known, _)| *known == name).map_or(1, |(_, one_in)| one_in)
}

/// A number with thousands separators, such as `1,234,567` or `1,234.5`.
#[must_use]
pub fn grouped(number: impl fmt::Display) -> String {
    let mut text = format!("{number}");
    let mut digits = text.bytes().take_while(u8::is_ascii_digit).count();
    while digits > 3 {
        digits -= 3;
        text.insert(digits, ',');
    }
    text
}

/// Explains the cell of [`Percentile::Lost`].
pub const LOST_NOTE: &str =
    "`lost` means that the request at that percentile was refused or unanswered (such requests count as the slowest)";

/// The lines under a table with these `rows`, which explain the cells without a number.
pub fn notes(rows: impl IntoIterator<Item = Percentiles>) -> Vec<String> {
    let mut has_lost = false;
    let mut lowest_left_out = NAMES.len();
    for Percentiles(row) in rows {
        has_lost |= row.contains(&Percentile::Lost);
        let left_out = row.iter().position(|percentile| *percentile == Percentile::TooFew);
        lowest_left_out = lowest_left_out.min(left_out.unwrap_or(NAMES.len()));
    }
    let mut notes = Vec::new();
    if has_lost {
        notes.push(LOST_NOTE.to_owned());
    }
    let needs = NAMES.into_iter().zip(ONE_IN).skip(lowest_left_out);
    let needs: Vec<String> = needs.map(|(name, count)| format!("{name} needs {}", grouped(count))).collect();
    if !needs.is_empty() {
        notes.push(format!("a dash means too few samples for that percentile ({})", needs.join(", ")));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::Percentile::{Lost, TooFew, Took};
    use super::*;

    #[test]
    fn thousands_are_separated() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(grouped(1234.5), "1,234.5");
    }

    /// Of requests that took 1, 2, 3 .. `answered` nanoseconds.
    fn of(answered: u64, lost: u64) -> Percentiles {
        let mut histogram = crate::histogram();
        for ns in 1..=answered {
            histogram.record(ns).unwrap();
        }
        Percentiles::of(&histogram, lost)
    }

    #[test]
    fn lost_requests_are_the_slowest_and_a_percentile_needs_a_request_beyond_it() {
        for (answered, lost, want) in [
            (0, 0, [TooFew; 6]),
            (0, 1, [Lost; 6]),
            (1, 0, [TooFew, TooFew, TooFew, TooFew, TooFew, Took(1)]),
            (99, 0, [Took(50), Took(90), TooFew, TooFew, TooFew, Took(99)]),
            (100, 0, [Took(50), Took(90), Took(99), TooFew, TooFew, Took(100)]),
            (990, 10, [Took(500), Took(900), Took(990), Lost, Lost, Lost]),
            (989, 11, [Took(500), Took(900), Lost, Lost, Lost, Lost]),
            (5, u64::MAX, [Lost; 6]),
        ] {
            assert_eq!(of(answered, lost).all(), want, "{answered} answered, {lost} lost");
        }
        assert_eq!(of(99, 0).or_max().p99(), Took(99));
    }

    #[test]
    fn only_cells_that_occur_are_explained() {
        assert!(notes([of(10_000, 0)]).is_empty());
        assert_eq!(notes([of(10_000, 1)]), [LOST_NOTE]);
        assert_eq!(notes([of(1_000, 0)]), ["a dash means too few samples for that percentile (p99.99 needs 10,000)"]);
    }
}
