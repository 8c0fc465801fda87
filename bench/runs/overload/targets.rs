//! Compares results with their targets.

use serde_json::{Map, Value, json};

use crate::support::figures::{Spread, judged};

/// A lower or upper limit for a result.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Least(f64),
    Most(f64),
}

/// All results that have a target, by name.
#[derive(Debug, Default)]
pub(super) struct Targets(Map<String, Value>);

impl Targets {
    /// Judges the median; what was not measured is left out.
    pub(super) fn judge(&mut self, name: impl Into<String>, found: Spread, target: Target) {
        if found.runs == 0 {
            return;
        }
        let value = match target {
            Target::Least(least) => {
                json!({"found": found, "target_min": least, "reached": judged(found, found.median >= least)})
            }
            Target::Most(most) => {
                json!({"found": found, "target_max": most, "reached": judged(found, found.median <= most)})
            }
        };
        self.0.insert(name.into(), value);
    }

    /// Adds a result that is not judged by its median.
    pub(super) fn put(&mut self, name: impl Into<String>, value: Value) {
        self.0.insert(name.into(), value);
    }

    /// The names of the missed targets.
    pub(super) fn missed(&self) -> Vec<&str> {
        self.0.iter().filter(|(_, value)| value["reached"] == json!(false)).map(|(name, _)| name.as_str()).collect()
    }

    /// All results, for the printed JSON object.
    pub(super) fn into_value(self) -> Value {
        Value::Object(self.0)
    }
}
