//! What a call has to do with other shards: their votes and verdicts (R-TOGETHER, R-VERDICT), and wrong declarations.
//!
//! A *declaration* is a replica's `together`. A call is *split* if it takes effect at some of its shards only. A
//! *witness* records another shard's result in place of that shard's missing vote.
use ordain_os::clock;
use ordain_os::simulated::Fix;
use ordain_types::{NodeId, Span};

use super::{Attempt, LocalResult, Next, PEER_TIMEOUT, Turn};
use crate::outcomes::decline;
use crate::service::answers::RESULT;
use crate::service::batch::with_verdict;
use crate::service::call::Received;
use crate::service::error::ServeError;
use crate::service::tally::{Decision, Source, Tally, Vote};
use crate::service::together::{ADVICE, Together, listed, manner, mismatch};
use crate::service::vote::{Body, Rejection};

/// After this long without a shard's vote, the replica asks whether that shard has committed alone.
const ASK_SHARD_AFTER: Span = Span::secs(1);

impl Turn<'_> {
    /// The shards that commit the call together. One that is decided runs as it did then, whatever this replica declares.
    pub(super) fn shards_in_force(&self) -> &[NodeId] {
        let own_vote = self.voter.as_ref().and_then(|voter| voter.tally.own_vote(self.attempt.number));
        own_vote.map_or(&self.attempt.shards, |(_, vote)| &vote.shards)
    }

    fn other_votes(&self) -> &[Vote] {
        self.voter.as_ref().map_or(&[], |voter| voter.tally.other_votes(self.attempt.number))
    }

    fn has_shard_voted(&self, shard: NodeId) -> bool {
        self.other_votes().iter().any(|vote| vote.service == shard)
    }

    /// The verdicts of the shards that have voted so far. All replicas read the same, so the call's id need not show them.
    pub(super) fn verdicts_in_votes(&self) -> Vec<Received> {
        let missing = || "it gives no verdict for this call; let its function call `give_verdict`".to_owned();
        self.other_votes().iter().map(|vote| (vote.service, vote.verdict.clone().ok_or_else(missing))).collect()
    }

    /// Whether a shard has yet to vote whose verdict the function may read.
    pub(super) fn is_earlier_shard_silent(&self) -> bool {
        let named = self.call.parts().map(|(id, _)| id);
        let mut earlier = named.take_while(|id| *id != self.settings.service);
        earlier.any(|id| self.attempt.shards.contains(&id) && !self.has_shard_voted(id))
    }

    /// Waits for the vote of `shard`, which carries a verdict that the function needs. The wait also ends if any shard
    /// votes no (`no_of_shard`), or if `shard` turns out not to commit the call together with this one.
    pub(super) fn await_vote(&mut self, shard: NodeId) -> Result<Next, ServeError> {
        if !self.has_shard_voted(shard) && self.no_of_shard().is_none() && self.shards_in_force().contains(&shard) {
            return self.await_shard(shard);
        }
        if Fix::KeepVerdictsOutOfIds.is_undone() {
            self.attempt.id = with_verdict(self.attempt.id, shard, None);
        }
        // Clear the local result, so that the next step begins the call anew, and can run the function again.
        Ok(self.adopt(LocalResult::None))
    }

    /// R-DECLINE: warns if a peer has declined a call that has succeeded here. Nobody else can notice that mistake.
    pub(super) fn warn_of_decline_by_peer(&self) {
        // `own_vote` is the vote that counts for this service, whichever of its replicas has sent it.
        let Some((_, service_vote)) = self.voter.as_ref().and_then(|voter| voter.tally.own_vote(self.attempt.number))
        else {
            return;
        };
        let Err(Rejection::Failed { reason, .. }) = &service_vote.says else { return };
        // If another shard's vote says the same, the peer may only have passed that on.
        let is_passed_on = self.other_votes().iter().any(|vote| vote.says == service_vote.says);
        // A decline is a no-vote only among several shards. Otherwise it is a result, which the audit compares.
        let is_multi_shard = !service_vote.shards.is_empty();
        if let Some(text) = decline::text_of(reason)
            && is_multi_shard
            && !is_passed_on
        {
            self.settings.warn(format_args!(
                "transaction {} has succeeded here, but a peer has declined it first ({text}), so it has no effect. The \
                 two differ: compare their functions and databases, and rebuild the wrong one from the other",
                self.call.order
            ));
        }
    }

    /// R-TRUST: nothing can undo what the other participants have made of the vote, so the operator must know.
    pub(super) fn warn_of_repair(&self, what: &str) {
        let others: Vec<_> = self.call.parts().map(|(id, _)| id).filter(|id| *id != self.settings.service).collect();
        if !others.is_empty() {
            self.settings.warn(format_args!(
                "transaction {} {what}, unlike at the replica that voted first, and `trust_through` passes over that. The \
                 participants {} keep what they have committed, so correct it by another call",
                self.call.order,
                listed(&others)
            ));
        }
    }

    /// The no of a shard that commits this call together with this one. The function need not run then, and may be unable to.
    pub(super) fn no_of_shard(&self) -> Option<Rejection> {
        let votes = self.voter.as_ref()?.tally.other_votes(self.attempt.number);
        votes.iter().filter(|vote| self.attempt.shards.contains(&vote.service)).find_map(|vote| vote.says.clone().err())
    }

    /// Waits for a shard's vote. After `ASK_SHARD_AFTER`, asks whether the shard has finished the call without voting.
    /// If so, orders its result as a witness, which stands for its vote.
    pub(super) fn await_shard(&mut self, shard: NodeId) -> Result<Next, ServeError> {
        if clock::monotonic().since(self.attempt.begun_at) >= ASK_SHARD_AFTER
            && let Some(result) = self.answers.ask(&self.call, shard, RESULT)?
        {
            // If the shard has voted after all, that vote is before this message, and makes it void.
            let witness = Body::Witness { call: self.attempt.number, shard, result: result.map(drop) };
            self.voter().send(witness, &[])?;
            self.attempt.has_witnessed = true;
        }
        Ok(Next::AwaitVotes)
    }

    /// Returns a rejection if another participant's vote lists other shards for the call than this replica does. In
    /// that case it also warns, and adds those shards to the ones that get this replica's vote.
    pub(super) fn find_mismatch(&mut self) -> Option<Rejection> {
        let is_named = |shard: &NodeId| self.call.parts().any(|(id, _)| id == *shard);
        let shards = &mut self.attempt.shards;
        let mut votes = self.voter.as_ref()?.tally.other_votes(self.attempt.number).iter();
        // Only a replica's vote has a list of shards, and a valid list has only participants that the call names.
        let other = votes.find(|vote| {
            vote.source == Source::Replica && vote.shards != *shards && vote.shards.iter().all(is_named)
        })?;
        let reason = mismatch(self.settings.service, shards, other.service, &other.shards);
        self.settings.warn(format_args!("transaction {} fails: {reason}", self.call.order));
        // The shards of both lists wait for this replica's no-vote.
        shards.extend(&other.shards);
        shards.sort_unstable();
        shards.dedup();
        Some(Rejection::because(&reason))
    }

    /// Whether to wait for the vote of a process that wants to commit this call together, which this one would commit alone.
    pub(super) fn expects_mismatch(&mut self) -> bool {
        let Some(voter) = self.voter.as_deref_mut().filter(|_| self.attempt.shards.is_empty()) else { return false };
        let covers_call = |service: &NodeId, declared: &Together| declared.shards_of(&self.call).contains(service);
        if !voter.declarations.iter().any(|(service, declared)| covers_call(service, declared)) {
            return false;
        }
        if clock::monotonic().since(self.attempt.begun_at) < PEER_TIMEOUT {
            return true;
        }
        // That process may have been replaced by one without the declaration.
        voter.declarations.retain(|service, declared| !covers_call(service, declared));
        false
    }

    /// Fails if the votes show that replicas disagree on `together`, the list of shards that commit together, so that
    /// the call may have taken effect at only some shards.
    pub(super) fn check_declaration(&self, decision: &Decision) -> Result<(), ServeError> {
        let Some(voter) = &self.voter else { return Ok(()) };
        if *decision == Decision::Unvoted && !self.attempt.shards.is_empty() {
            return Err(self.may_be_split("another replica has applied it without a vote"));
        }
        self.check_no_shard_finished_alone(&voter.tally, decision)?;
        self.check_peer_voted_to_all_shards(&voter.tally)
    }

    /// Fails if another shard has finished the call without voting. The evidence is a witness: a message in which a
    /// replica of this service has recorded that shard's result, in place of the missing vote.
    #[inline(always)]
    fn check_no_shard_finished_alone(&self, tally: &Tally, decision: &Decision) -> Result<(), ServeError> {
        let Attempt { number, has_witnessed, .. } = &*self.attempt;
        // A call that is rejected here, but committed there, stops every replica until the operator excuses it.
        let has_committed_alone = |vote: &&Vote| vote.source == Source::Witness && vote.says.is_ok();
        if matches!(decision, Decision::No(_))
            && number.order > self.settings.trust_through
            && let Some(vote) = tally.other_votes(*number).iter().find(has_committed_alone)
        {
            return Err(ServeError::Together(format!(
                "transaction {0} has failed here, but participant {1} has committed it alone; {ADVICE}. Then start this \
                 replica with `trust_through` set to {0}, and undo the effects at participant {1} by a call",
                number.order, vote.service
            )));
        }
        // In any other case, only a process that has sent a witness stops, to alert the operator to the wrong setting.
        // After a restart it follows the votes.
        if *has_witnessed
            && let Some(vote) = tally.other_votes(*number).iter().find(|vote| vote.source == Source::Witness)
        {
            return Err(self.may_be_split(&format!("participant {} has finished it without this one", vote.service)));
        }
        Ok(())
    }

    /// Fails if a peer has voted before this replica, but has not sent its vote to all the shards that got this one's.
    /// A shard counts the first vote that it gets from a service, so the shards may then count different votes.
    #[inline(always)]
    fn check_peer_voted_to_all_shards(&self, tally: &Tally) -> Result<(), ServeError> {
        let Attempt { number, shards, has_voted, .. } = &*self.attempt;
        // `own_vote` is this service's first vote, whichever of its replicas has sent it.
        if *has_voted
            && let Some((_, first_vote)) = tally.own_vote(*number)
            && first_vote.source == Source::Replica
            && !shards.iter().all(|shard| first_vote.shards.contains(shard))
        {
            let evidence = format!("another replica of its service commits it {}", manner(&first_vote.shards));
            return Err(self.may_be_split(&evidence));
        }
        Ok(())
    }

    /// The error for a call that may have taken effect at only some shards.
    #[cold]
    fn may_be_split(&self, evidence: &str) -> ServeError {
        ServeError::Together(format!(
            "this replica commits transaction {} {}, but {evidence}, so it may have taken effect at only some shards; \
             check that, and {ADVICE}",
            self.attempt.number.order,
            manner(&self.attempt.shards)
        ))
    }
}
