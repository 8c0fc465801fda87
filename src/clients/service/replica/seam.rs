//! R-SEAM: finds the checksum of an upgraded store that ends amid a decision.
//!
//! Such a store was ahead of the peer that has voted. It has no checksum yet, and no decision states one at its
//! position. If it adopted the next decision's, the new calls in that decision would never be compared. So it takes the
//! checksum from the vote that has led to that decision.
//!
//! **Limits**: the latest [`VOTES_MAX`] votes that reach across the store's end.
use std::collections::{BTreeSet, VecDeque};

use ordain_wire::data::voting::{Answer, Decision, VOTE_CALLS_MAX, Vote};

use super::decisions::{Decisions, Milestone};

const VOTES_MAX: usize = 256;

/// What a vote says of the checksum.
#[derive(Debug, PartialEq, Eq)]
struct Voted {
    after: u64,
    checksum: u64,
    /// One for each call. A shared entry has its whole sum at its last call.
    digests: Vec<u64>,
}

/// The votes and decisions around the last call of a store. The methods get that call's position as `end`.
#[derive(Debug, Default)]
pub(super) struct Seam {
    votes: VecDeque<Voted>,
    /// The calls within a vote's reach that have failed or were skipped. [`Decisions`] forgets those up to `end`.
    uncounted: BTreeSet<u64>,
}

impl Seam {
    pub(super) fn on_vote(&mut self, vote: &Vote<'_>, end: u64) {
        let Some(calls_in_store) = end.checked_sub(vote.after) else { return };
        let mut digests = Vec::new();
        let mut has_entry_at_end = calls_in_store == 0;
        for entry in vote.entries {
            let calls = digests.len() + usize::from(entry.calls);
            if calls > VOTE_CALLS_MAX {
                return;
            }
            digests.resize(calls - 1, 0);
            digests.push(if let Answer::Yes { digest, .. } = entry.answer { digest } else { 0 });
            has_entry_at_end |= calls as u64 == calls_in_store;
        }
        let voted = Voted { after: vote.after, checksum: vote.checksum, digests };
        if has_entry_at_end && !self.votes.contains(&voted) {
            if self.votes.len() == VOTES_MAX {
                self.votes.pop_front();
            }
            self.votes.push_back(voted);
        }
    }

    /// `decisions` has just taken this decision.
    pub(super) fn on_decision(&mut self, decision: &Decision<'_>, decisions: &Decisions, end: u64) {
        let reach = VOTE_CALLS_MAX as u64;
        let after = decision.after.max(end.saturating_sub(reach));
        let through = decision.standing.decided.min(end + reach);
        self.uncounted.extend((after + 1..=through).filter(|position| !decisions.counts(*position)));
    }

    /// The checksum at `end`, from a vote that adds up to the next milestone's. Any other vote was void or replaced.
    pub(super) fn checksum_at(&self, end: u64, next: &Milestone) -> Option<u64> {
        let sum_through = |vote: &Voted, last: u64| {
            let calls = (vote.after + 1..=last).zip(&vote.digests);
            let counted = calls.filter(|(position, _)| !self.uncounted.contains(position));
            counted.fold(vote.checksum, |sum, (_, digest)| sum.wrapping_add(*digest))
        };
        let vote = self.votes.iter().find(|vote| sum_through(vote, next.position) == next.checksum)?;
        Some(sum_through(vote, end))
    }
}
