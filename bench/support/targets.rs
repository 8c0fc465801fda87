//! Compares results with their targets.

use std::fmt;

use serde_json::{Map, Value, json};

use super::metrics::Spread;

/// A lower or upper limit for a result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Least(f64),
    Most(f64),
    /// A count that is zero in every run.
    Never,
}

impl Target {
    /// The result with its limit; not reached unless it `is_complete`.
    fn judged(self, found: Spread, is_complete: bool) -> Value {
        let (key, limit, is_reached) = match self {
            Self::Least(least) => ("target_min", least, found.median >= least),
            Self::Most(most) => ("target_max", most, found.median <= most),
            Self::Never => ("target_max", 0.0, found.max <= 0.0),
        };
        json!({"found": found, key: limit, "reached": is_reached && is_complete})
    }
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Least(least) => write!(out, "at least {least}"),
            Self::Most(most) => write!(out, "at most {most}"),
            Self::Never => write!(out, "0 in every round"),
        }
    }
}

/// All results that have a target, by name.
#[derive(Debug, Default)]
pub(crate) struct Targets(Map<String, Value>);

impl Targets {
    /// Judges the median; what was not measured is left out.
    pub(crate) fn judge(&mut self, name: impl Into<String>, found: Spread, target: Target) {
        if found.runs > 0 {
            self.put(name, target.judged(found, true));
        }
    }

    /// Judges a result that each of `rounds` must have given. A round that did not end misses the target.
    pub(crate) fn judge_all(&mut self, name: &str, found: Spread, rounds: usize, target: Target) {
        let mut value = target.judged(found, found.runs == rounds);
        value["did_not_end"] = json!(rounds - found.runs);
        self.put(name, value);
    }

    /// Adds a result that is not judged by its median.
    pub(crate) fn put(&mut self, name: impl Into<String>, value: Value) {
        self.0.insert(name.into(), value);
    }

    /// The names of the missed targets.
    pub(crate) fn missed(&self) -> Vec<&str> {
        self.0.iter().filter(|(_, value)| value["reached"] == json!(false)).map(|(name, _)| name.as_str()).collect()
    }

    /// The printed object: a benchmark's own `results`, the targets, and the names of those that were missed.
    pub(crate) fn beside<const N: usize>(self, results: [(&str, Value); N]) -> Map<String, Value> {
        let judged = [("missed", json!(self.missed())), ("targets", Value::Object(self.0))];
        results.into_iter().chain(judged).map(|(name, value)| (name.to_owned(), value)).collect()
    }
}
