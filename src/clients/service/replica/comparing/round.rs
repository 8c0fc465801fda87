//! One comparison of a slice, and what follows from its hashes.
//!
//! **Invariant**: the order in which hashes arrive decides nothing. Only a majority of all replicas outvotes one.
use std::collections::BTreeMap;

use ordain_types::{LocalTime, Span, mutate};

use crate::slice::Slice;

/// The most peers whose hashes are kept.
const REPORTS_MAX: usize = 256;

/// One hash for each range. A replica gives none for a table that it does not compare.
pub(super) type RangeHashes = Vec<Option<u64>>;

/// A replica's own part in a round.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Own {
    /// It has yet to reach the round's position.
    Due,
    Hashed(RangeHashes, LocalTime),
    /// It was too far beyond that position.
    Skipped,
}

/// What a round says of this replica's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Finding {
    /// No peer has taken part so far, or a difference waits for further hashes.
    #[default]
    Open,
    /// No peer has outvoted or disputed it, but some range lacks the hashes of a majority.
    Unopposed,
    /// In every range, a majority has this replica's hash.
    Confirmed,
    /// A peer has other rows in this table, and neither has a majority.
    Disputed { table: String, peer: String },
    /// A majority has other rows in this table.
    Outvoted { table: String },
}

#[derive(Debug)]
pub(super) struct Round {
    /// The number of its request in the vote sequence.
    pub(super) request: u64,
    /// The data is compared after so many calls.
    pub(super) position: u64,
    pub(super) from: String,
    /// Whether this replica has chosen the slice.
    pub(super) is_own_choice: bool,
    pub(super) slice: Slice,
    pub(super) own: Own,
    /// The time that this replica has spent on it.
    pub(super) cost: Span,
    pub(super) is_reported: bool,
    /// By peer. One that has skipped the round has no hashes.
    pub(super) reports: BTreeMap<String, Option<RangeHashes>>,
    /// The finding on which the replica has acted.
    pub(super) finding: Finding,
}

impl Round {
    pub(super) fn new(request: u64, position: u64, from: String, slice: Slice) -> Self {
        Self {
            request,
            position,
            from,
            is_own_choice: false,
            slice,
            own: Own::Due,
            cost: Span::default(),
            is_reported: false,
            reports: BTreeMap::new(),
            finding: Finding::Open,
        }
    }

    pub(super) fn add_report(&mut self, peer: &str, hashes: Option<RangeHashes>) {
        if self.reports.len() < REPORTS_MAX {
            self.reports.insert(peer.to_owned(), hashes.filter(|hashes| hashes.len() == self.slice.ranges.len()));
        }
    }

    /// Whether a peer may still report.
    pub(super) fn lacks_reports(&self, peers: usize) -> bool {
        self.reports.len() < peers
    }

    /// Judges this replica's hashes. `peers` counts all other replicas, whether they are running or not.
    pub(super) fn judge(&self, peers: usize) -> Finding {
        let Own::Hashed(own, _) = &self.own else { return Finding::Open };
        let replicas = 1 + peers.max(self.reports.len());
        mutate!(RequireMajority => let replicas = 1);
        let is_majority = |count: usize| 2 * count > replicas;
        if self.reports.values().all(Option::is_none) {
            return Finding::Open;
        }
        let mut is_confirmed = own.iter().all(Option::is_some);
        let mut dispute = None;
        for (index, range) in self.slice.ranges.iter().enumerate() {
            let Some(own) = own[index] else { continue };
            let mut holders = BTreeMap::<u64, Vec<&String>>::new();
            for (peer, hashes) in &self.reports {
                if let Some(hash) = hashes.as_ref().and_then(|hashes| hashes[index]) {
                    holders.entry(hash).or_default().push(peer);
                }
            }
            let agreeing = 1 + holders.remove(&own).map_or(0, |peers| peers.len());
            is_confirmed &= is_majority(agreeing);
            let Some(opponents) = holders.values().max_by_key(|peers| peers.len()) else { continue };
            if is_majority(opponents.len()) {
                return Finding::Outvoted { table: range.table.clone() };
            }
            if !is_majority(agreeing) {
                dispute.get_or_insert_with(|| Finding::Disputed {
                    table: range.table.clone(),
                    peer: opponents[0].clone(),
                });
            }
        }
        dispute.unwrap_or(if is_confirmed { Finding::Confirmed } else { Finding::Unopposed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slice::TableRange;

    /// This replica has the hash 1. The first peers have reported these, where 0 stands for none.
    fn judge(peers: usize, reported: &[u64]) -> Finding {
        let mut round = Round::new(1, 0, String::new(), Slice::new(vec![TableRange::new("t", "")], ""));
        round.own = Own::Hashed(vec![Some(1)], LocalTime::default());
        for (peer, hash) in ["b", "c", "d", "e"].iter().zip(reported) {
            round.add_report(peer, Some(vec![Some(*hash).filter(|hash| *hash != 0)]));
        }
        round.judge(peers)
    }

    #[test]
    fn only_a_majority_of_all_replicas_settles_a_difference() {
        let disputed = || Finding::Disputed { table: "t".to_owned(), peer: "b".to_owned() };
        let outvoted = || Finding::Outvoted { table: "t".to_owned() };
        let cases: [(usize, &[u64], Finding); 11] = [
            (1, &[], Finding::Open),
            (1, &[1], Finding::Confirmed),
            (1, &[0], Finding::Unopposed),
            (1, &[2], disputed()),
            (2, &[2], disputed()),
            (2, &[2, 1], Finding::Confirmed),
            (2, &[2, 2], outvoted()),
            (2, &[3, 2], disputed()),
            (3, &[1], Finding::Unopposed),
            (3, &[2, 2, 1], disputed()),
            (0, &[2], disputed()),
        ];
        for (peers, reported, finding) in cases {
            assert_eq!(judge(peers, reported), finding, "{peers} peers with {reported:?}");
        }
    }
}
