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
use crate::service::tally::{Decision, Source, Vote};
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

    /// Waits for the vote that has a shard's verdict, unless a no has made that needless.
    pub(super) fn await_vote(&mut self, shard: NodeId) -> Result<Next, ServeError> {
        if !self.has_shard_voted(shard) && self.no_of_shard().is_none() && self.shards_in_force().contains(&shard) {
            return self.await_shard(shard);
        }
        if Fix::KeepVerdictsOutOfIds.is_undone() {
            self.attempt.id = with_verdict(self.attempt.id, shard, None);
        }
        // There is nothing left to wait for. Without a local result, the function is to run again.
        Ok(self.adopt(LocalResult::None))
    }

    /// R-DECLINE: warns if a peer has declined a call that has succeeded here. Nobody else can notice that mistake.
    pub(super) fn warn_of_decline_by_peer(&self) {
        let Some((_, service_vote)) = self.voter.as_ref().and_then(|voter| voter.tally.own_vote(self.attempt.number))
        else {
            return;
        };
        let Err(Rejection::Failed { reason, .. }) = &service_vote.says else { return };
        // If another shard's vote says the same, the peer may only have passed that on.
        let is_passed_on = self.other_votes().iter().any(|vote| vote.says == service_vote.says);
        if let Some(text) = decline::text_of(reason).filter(|_| !service_vote.shards.is_empty() && !is_passed_on) {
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

    /// Fails the call if one of its participants has voted with other shards than this replica declares.
    pub(super) fn find_mismatch(&mut self) -> Option<Rejection> {
        let is_named = |shard: &NodeId| self.call.parts().any(|(id, _)| id == *shard);
        let shards = &mut self.attempt.shards;
        let mut votes = self.voter.as_ref()?.tally.other_votes(self.attempt.number).iter();
        let other = votes.find(|vote| {
            vote.source == Source::Replica && vote.shards != *shards && vote.shards.iter().all(is_named)
        })?;
        let reason = mismatch(self.settings.service, shards, other.service, &other.shards);
        self.settings.warn(format_args!("transaction {} fails: {reason}", self.call.order));
        // The no must reach all who wait for it.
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

    /// Stops if a wrong declaration may have split the call. Unless it has, the replica follows the votes after a restart.
    pub(super) fn check_declaration(&self, decision: &Decision) -> Result<(), ServeError> {
        let Some(voter) = &self.voter else { return Ok(()) };
        let Attempt { number, shards, has_voted, has_witnessed, .. } = &*self.attempt;
        if *decision == Decision::Unvoted && !shards.is_empty() {
            return Err(self.may_be_split("another replica has applied it without a vote"));
        }
        let has_committed_alone = |vote: &&Vote| vote.source == Source::Witness && vote.says.is_ok();
        if matches!(decision, Decision::No(_))
            && number.order > self.settings.trust_through
            && let Some(vote) = voter.tally.other_votes(*number).iter().find(has_committed_alone)
        {
            return Err(ServeError::Together(format!(
                "transaction {0} has failed here, but participant {1} has committed it alone; {ADVICE}. Then start this \
                 replica with `trust_through` set to {0}, and undo the effects at participant {1} by a call",
                number.order, vote.service
            )));
        }
        if *has_witnessed
            && let Some(vote) = voter.tally.other_votes(*number).iter().find(|vote| vote.source == Source::Witness)
        {
            return Err(self.may_be_split(&format!("participant {} has finished it without this one", vote.service)));
        }
        // Another replica's vote has made this replica's void, but did not go to all shards. Those that it has left out
        // still count the void vote.
        if *has_voted
            && let Some((_, vote)) = voter.tally.own_vote(*number)
            && vote.source == Source::Replica
            && !shards.iter().all(|shard| vote.shards.contains(shard))
        {
            let evidence = format!("another replica of its service commits it {}", manner(&vote.shards));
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
