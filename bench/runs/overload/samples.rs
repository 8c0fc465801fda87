//! The results of every round, by measurement.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::support::metrics::Spread;

/// Metrics by name.
pub(super) type Named = BTreeMap<String, f64>;

/// One round of one measurement.
struct Sample {
    of: String,
    metrics: Named,
}

/// All samples, in the order in which they were measured.
#[derive(Default)]
pub(super) struct Samples {
    held: Vec<Sample>,
}

impl Samples {
    /// Adds a round of the measurement `of`.
    pub(super) fn add<N: Into<String>>(&mut self, of: impl Into<String>, metrics: impl IntoIterator<Item = (N, f64)>) {
        let metrics = metrics.into_iter().map(|(name, value)| (name.into(), value)).collect();
        self.held.push(Sample { of: of.into(), metrics });
    }

    /// The metrics of `of`, round by round.
    pub(super) fn rounds<'a>(&'a self, of: &'a str) -> impl Iterator<Item = &'a Named> {
        self.held.iter().filter(move |sample| sample.of == of).map(|sample| &sample.metrics)
    }

    /// One metric from every round; 0 for a round that lacks it.
    pub(super) fn each<'a>(&'a self, of: &'a str, name: &'a str) -> impl Iterator<Item = f64> + 'a {
        self.rounds(of).map(move |metrics| metrics.get(name).copied().unwrap_or(0.0))
    }

    /// The median and range of one metric.
    pub(super) fn spread(&self, of: &str, name: &str) -> Spread {
        Spread::of(self.each(of, name))
    }

    /// All metrics of `of`.
    pub(super) fn spreads(&self, of: &str) -> Value {
        let mut names: Vec<&String> = self.rounds(of).flat_map(BTreeMap::keys).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(|name| (name.clone(), json!(self.spread(of, name)))).collect::<Map<_, _>>().into()
    }
}
