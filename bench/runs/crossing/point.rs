//! Finds the crossing point: the number of nodes from which Ordain's rate stays at or above the baseline's.

use serde::Serialize;

use crate::support::metrics::{Spread, round};

/// Numbers of nodes, rising, each with Ordain's rate as a multiple of the baseline's.
type Curve = [(f64, f64)];

#[derive(Debug, Serialize)]
pub(super) struct Crossing {
    /// From the medians of all rounds.
    pub(super) nodes: Option<f64>,
    pub(super) reason: String,
    /// The crossings of single rounds, among those that have one.
    pub(super) of_rounds: Option<Spread>,
    pub(super) rounds_without: usize,
}

impl Crossing {
    pub(super) fn of(medians: &Curve, rounds: &[Vec<(f64, f64)>]) -> Self {
        let of_rounds = Spread::of(rounds.iter().filter_map(|curve| crossing(curve)));
        let nodes = crossing(medians).map(round);
        let (least, first) = medians[0];
        let (most, last) = medians[medians.len() - 1];
        let verdict = match (nodes, medians.iter().filter(|(_, ratio)| *ratio >= 1.0).count()) {
            (None, 0) => "Ordain is behind at every size",
            (None, _) => "Ordain is ahead at some sizes, but not at the largest",
            (Some(_), ahead) if ahead == medians.len() => "Ordain is ahead at every size",
            (Some(_), _) => "Ordain is ahead from there on",
        };
        Self {
            nodes,
            reason: format!("{verdict}: {first:.2} x the baseline's rate at {least} nodes, {last:.2} x at {most}"),
            of_rounds: (of_rounds.runs > 0).then_some(of_rounds),
            rounds_without: rounds.len() - of_rounds.runs,
        }
    }
}

/// Interpolates behind the last size at which Ordain loses.
fn crossing(curve: &Curve) -> Option<f64> {
    let Some(at) = curve.iter().rposition(|(_, ratio)| *ratio < 1.0) else { return Some(curve.first()?.0) };
    let (from, below) = curve[at];
    let (to, above) = *curve.get(at + 1)?;
    Some(from + (to - from) * (1.0 - below) / (above - below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crossing_is_where_ordain_stays_ahead() {
        assert_eq!(crossing(&[(2.0, 0.5), (3.0, 0.75), (4.0, 1.75)]), Some(3.25));
        assert_eq!(crossing(&[(2.0, 1.5), (3.0, 0.5), (4.0, 1.5)]), Some(3.5), "an early lead does not count");
        assert_eq!(crossing(&[(2.0, 1.5), (3.0, 2.0)]), Some(2.0));
        assert_eq!(crossing(&[(2.0, 1.5), (3.0, 0.9)]), None);
    }

    #[test]
    fn no_crossing_comes_with_its_reason_and_the_rounds_that_had_one() {
        let behind = vec![(2.0, 0.5), (10.0, 0.9)];
        let ahead = vec![(2.0, 0.5), (10.0, 1.5)];
        let found = Crossing::of(&behind, &[behind.clone(), ahead, behind.clone()]);
        assert_eq!((found.nodes, found.rounds_without), (None, 2));
        assert_eq!(found.of_rounds, Some(Spread::of([6.0])));
        assert!(found.reason.starts_with("Ordain is behind at every size: 0.50 x"), "{}", found.reason);
    }
}
