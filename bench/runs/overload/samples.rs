//! The results of every round, by measurement. They can be kept in a file, to be extended later.
//!
//! **Why a file.** All rounds together take many minutes, and a machine may be free for one at a time.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::support::Failure;
use crate::support::metrics::Spread;

/// Metrics by name.
pub(super) type Named = BTreeMap<String, f64>;

/// One round of one measurement.
#[derive(Debug, Deserialize, Serialize)]
struct Sample {
    of: String,
    #[serde(rename = "figures")]
    metrics: Named,
}

/// All samples, in the order in which they were measured.
pub(super) struct Samples {
    held: Vec<Sample>,
    file: Option<PathBuf>,
}

impl Samples {
    /// Loads the samples from the file, if there is one.
    pub(super) fn open(file: Option<PathBuf>) -> Result<Self, Failure> {
        let text = match &file {
            Some(path) if path.exists() => fs::read_to_string(path)?,
            _ => String::new(),
        };
        let held: Result<Vec<Sample>, _> = text.lines().map(serde_json::from_str).collect();
        Ok(Self { held: held?, file })
    }

    /// Adds a round of the measurement `of`.
    pub(super) fn add<N: Into<String>>(
        &mut self,
        of: impl Into<String>,
        metrics: impl IntoIterator<Item = (N, f64)>,
    ) -> Result<(), Failure> {
        let metrics = metrics.into_iter().map(|(name, value)| (name.into(), value)).collect();
        let sample = Sample { of: of.into(), metrics };
        if let Some(path) = &self.file {
            let mut file = OpenOptions::new().create(true).append(true).open(path)?;
            writeln!(file, "{}", serde_json::to_string(&sample)?)?;
        }
        self.held.push(sample);
        Ok(())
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
