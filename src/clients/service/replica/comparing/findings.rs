//! What a replica does when a round shows that its data differs, and when it trusts its data again (R-COMPARE).
//!
//! **Invariant**: a store is marked before its replica stops or raises an alert, so that no restart makes it readable.
//! The mark goes only when a majority has confirmed every slice of one pass, or no other replica is registered.
use ordain_types::{LocalTime, Span, mutate};

use super::round::{Finding, Own};
use crate::position::DataState;
use crate::replica::ServiceReplica;
use crate::stop::{Difference, Stop};
use crate::store::{Store, StoreError};

/// How long two replicas that differ wait for the hashes of the others.
const DISPUTE_WAIT: Span = Span::secs(3);

impl ServiceReplica {
    /// Between two batches: judges the rounds that have news.
    pub(super) fn act_on_findings(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<(), Stop> {
        let voters = self.comparing.voters;
        if self.position.data != DataState::Sound && voters.count == 0 && voters.listed_at > self.comparing.heard_at {
            self.comparing.rounds.clear();
            self.trust_data("no other replica is registered any more", store)?;
        }
        if !self.comparing.must_judge {
            return Ok(());
        }
        let mut is_any_waiting = false;
        for index in 0..self.comparing.rounds.len() {
            let round = &self.comparing.rounds[index];
            let finding = round.judge(voters.count);
            let is_recent = matches!(round.own, Own::Hashed(_, at) if now.since(at) < DISPUTE_WAIT);
            if matches!(finding, Finding::Disputed { .. }) && is_recent && round.lacks_reports(voters.count) {
                is_any_waiting = true;
            } else if finding != round.finding {
                self.act_on(index, &finding, now, store)?;
                self.comparing.rounds[index].finding = finding;
            }
        }
        self.comparing.must_judge = is_any_waiting;
        Ok(())
    }

    fn act_on(&mut self, index: usize, finding: &Finding, now: LocalTime, store: &mut dyn Store) -> Result<(), Stop> {
        match finding {
            Finding::Open => Ok(()),
            Finding::Unopposed | Finding::Confirmed => {
                Ok(self.on_agreement(index, *finding == Finding::Confirmed, now, store)?)
            }
            Finding::Disputed { table, peer } => {
                self.comparing.next.clear();
                if self.position.data == DataState::Sound {
                    self.mark_data(DataState::Disputed, store)?;
                    self.warnings.push(dispute_text(table, peer));
                }
                Ok(())
            }
            Finding::Outvoted { table } => {
                self.mark_data(DataState::Outvoted, store)?;
                Err(Stop::Differs(self.bookmark.landmark.order, Difference::OtherData(table.clone())))
            }
        }
    }

    /// Goes on to the next slice.
    fn on_agreement(
        &mut self,
        index: usize,
        is_confirmed: bool,
        now: LocalTime,
        store: &mut dyn Store,
    ) -> Result<(), StoreError> {
        let round = &self.comparing.rounds[index];
        let position = round.position;
        let begins_pass = round.from.is_empty();
        let next = round.slice.next.clone();
        if self.position.data == DataState::Sound {
            // A late report on an old round must not set the pass back.
            let mut later_rounds = self.comparing.rounds.range(index + 1..);
            if round.finding != Finding::Open || later_rounds.any(|later| later.finding != Finding::Open) {
                return Ok(());
            }
        } else {
            let peers = self.comparing.voters.count;
            let is_disputed = |later: &super::Round| matches!(later.judge(peers), Finding::Disputed { .. });
            let is_outdated = self.comparing.rounds.range(index + 1..).any(is_disputed);
            if !is_confirmed || is_outdated || round.from != self.comparing.next {
                return Ok(());
            }
            if next.is_empty() {
                self.trust_data("all its data now equals that of a majority of the replicas", store)?;
            }
        }
        self.comparing.schedule.on_compared(position, begins_pass, next.is_empty(), now);
        self.comparing.next = next;
        Ok(())
    }

    fn trust_data(&mut self, reason: &str, store: &mut dyn Store) -> Result<(), StoreError> {
        self.mark_data(DataState::Sound, store)?;
        self.warnings.push(format!("fresh reads from this replica's database work again, because {reason}"));
        Ok(())
    }

    fn mark_data(&mut self, data: DataState, store: &mut dyn Store) -> Result<(), StoreError> {
        mutate!(MarkDifferingData => return Ok(()));
        self.commit_marks(data, self.position.attempts, store)
    }
}

fn dispute_text(table: &str, peer: &str) -> String {
    format!(
        "the rows of table `{}` differ between this replica and replica {}, and no majority says which is right. Both \
         go on applying calls, but refuse fresh reads. Stop the replica that is wrong, remove it with `ordain \
         participant remove ID --cursor NAME`, and start it again from a copy of the other's database. If another \
         program writes to that table, name it in `local_tables` instead",
        table.escape_debug(),
        peer.escape_debug()
    )
}
