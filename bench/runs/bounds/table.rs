//! The bounds of one case: what each round has measured, and whether the medians keep their limits.

use serde_json::{Value, json};

use crate::support::metrics::{Spread, round};

/// How a limit follows from the baseline.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    /// At least this multiple of the baseline.
    LeastTimes(f64),
    /// At most this multiple of the baseline.
    MostTimes(f64),
    /// At most so much more than the baseline.
    MostPlus(f64),
}

/// One bound.
#[derive(Debug)]
pub(super) struct Row {
    name: String,
    limit: Limit,
    baselines: Vec<f64>,
    measured: Vec<f64>,
}

impl Row {
    fn baseline(&self) -> Spread {
        Spread::of(self.baselines.iter().copied())
    }

    fn found(&self) -> Spread {
        Spread::of(self.measured.iter().copied())
    }

    fn limit(&self) -> f64 {
        match self.limit {
            Limit::LeastTimes(factor) | Limit::MostTimes(factor) => self.baseline().median * factor,
            Limit::MostPlus(more) => self.baseline().median + more,
        }
    }

    fn is_met(&self) -> bool {
        // A spread leaves out what is not a number, such as a share of nothing.
        let is_complete = self.baselines.iter().chain(&self.measured).all(|value| value.is_finite());
        let is_within = match self.limit {
            Limit::LeastTimes(_) => self.found().median >= self.limit(),
            Limit::MostTimes(_) | Limit::MostPlus(_) => self.found().median <= self.limit(),
        };
        is_complete && is_within
    }

    /// Its line under [`head`].
    pub(super) fn line(&self, case: &str) -> String {
        let sign = if matches!(self.limit, Limit::LeastTimes(_)) { ">=" } else { "<=" };
        let limit = format!("{sign} {}", round(self.limit()));
        let verdict = if self.is_met() { "met" } else { "MISSED" };
        format!(
            "{case:12}{:64}{:>10}{:>10}{limit:>12}  {verdict}",
            self.name,
            self.baseline().median,
            self.found().median
        )
    }
}

/// The names of the columns.
pub(super) fn head() -> String {
    format!("{:12}{:64}{:>10}{:>10}{:>12}", "case", "bound", "baseline", "measured", "limit")
}

/// The bounds of one case, in the order in which they were first measured.
#[derive(Debug, Default)]
pub(super) struct Table(Vec<Row>);

impl Table {
    /// Adds one round of a bound.
    pub(super) fn add(&mut self, name: &str, limit: Limit, baseline: f64, measured: f64) {
        if let Some(row) = self.0.iter_mut().find(|row| row.name == name) {
            row.baselines.push(baseline);
            row.measured.push(measured);
        } else {
            self.0.push(Row { name: name.to_owned(), limit, baselines: vec![baseline], measured: vec![measured] });
        }
    }

    pub(super) fn rows(&self) -> &[Row] {
        &self.0
    }

    /// Whether anything was measured, and all of it keeps its limit.
    pub(super) fn is_met(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(Row::is_met)
    }

    /// All rows, for the printed JSON object.
    pub(super) fn into_value(self) -> Value {
        let value = |row: &Row| json!({"bound": row.name, "baseline": row.baseline(), "measured": row.found(), "limit": round(row.limit())});
        self.0.iter().map(value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_judged_against_the_limit_that_the_baseline_gives() {
        let cases = [
            (Limit::LeastTimes(0.5), [0.0, 5.0, 5.0], true),
            (Limit::LeastTimes(0.5), [4.0, 4.9, 99.0], false),
            (Limit::MostTimes(2.0), [20.0, 20.0, 99.0], true),
            (Limit::MostTimes(2.0), [0.0, 21.0, 21.0], false),
            (Limit::MostPlus(1.0), [11.0, 11.0, 99.0], true),
            (Limit::MostPlus(1.0), [0.0, 12.0, 12.0], false),
            (Limit::MostPlus(1.0), [0.0, 0.0, f64::NAN], false),
        ];
        for (limit, rounds, is_met) in cases {
            let mut table = Table::default();
            for measured in rounds {
                table.add("a bound", limit, 10.0, measured);
            }
            assert_eq!(table.is_met(), is_met, "{table:?}");
        }
        assert!(!Table::default().is_met());
    }
}
