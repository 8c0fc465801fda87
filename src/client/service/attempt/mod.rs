//! Takes one call to its end: runs the function, doubts, votes, and follows the decision.
//!
//! Each [`Turn::step`] looks at the votes and at the replica's own [`LocalResult`], does the one thing that follows,
//! and never waits for a vote.
//! **Invariants**: effects are kept only after a yes, or at once for a call that nobody else has a say in (R-AT-ONCE). A
//! call fails only after a no, unless it can have no vote, or is declined by a service that commits it alone (R-DECLINE).
//! **Not here**: the wait for peers after a failure (`doubt`), and what other shards have to do with a call (`shards`).
//!
//! **Repeats beside 0.1.2** (R-ID-ONCE). A replica stores, for good, that it has seen no cursor without votes, or has
//! rejected a repeat. Afterwards it only warns if such a cursor moves. Before, it applies a repeat if a peer that does
//! not vote gives a result for it within 3 s, or if the service has run without votes and such a peer's cursor stays
//! behind.
mod doubt;
mod shards;

use std::panic::{AssertUnwindSafe, catch_unwind};

use ordain_os::clock;
use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, OrderNo, Span};
use ordain_wire::data::relay::OUTCOME_MAX;

use super::answers::{Answers, RESULT, VERDICT};
use super::audit::{Audit, Effect, digest};
use super::batch::{OpenBatch, id_of, with_verdict};
use super::call::{Call, Received, Verdicts, check_length};
use super::error::{Difference, ServeError};
use super::settings::Settings;
use super::store::{Failure, Record, Store, StoredId};
use super::tally::{Decision, Successes};
use super::together::Together;
use super::vote::{Body, CallNo, Digest, Rejection, shortened};
use super::voter::Voter;
use crate::outcomes::decline;
use crate::subscription::batch::Transaction;

/// How long a replica waits for a process that may be dead.
const PEER_TIMEOUT: Span = Span::secs(3);

/// The user's store and function.
pub(super) trait Program {
    fn store(&mut self) -> &mut dyn Store;
    fn run(&mut self, call: &mut Call<'_>) -> Result<Vec<u8>, Failure>;
}

/// What follows a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The next call.
    Finished,
    /// Another step.
    Again,
    /// A message of the vote sequence. That is usually quick, so the batch may stay open.
    AwaitVotes,
    /// A commit, and then something from outside.
    Pause,
    /// A commit, and then another step.
    Commit,
}

/// What this replica makes of a call.
#[derive(Clone, Debug)]
enum LocalResult {
    /// The function is to run.
    None,
    /// It needs the verdict of this participant, which commits separately.
    Lacks(NodeId),
    /// It needs the verdict in this shard's vote.
    LacksVote(NodeId),
    /// It has failed for this reason.
    Doubt(String),
    /// It has declined for this reason, and other shards have to hear of that.
    Declines(String),
    /// It has a result, and perhaps a verdict for the other shards.
    Yes(Digest, Option<Vec<u8>>),
    No(Rejection),
}

/// What becomes of a call with an earlier call's id.
enum Repeat {
    Rejected,
    /// A replica that does not vote applies it, so this one must too.
    Applied,
    /// It is too early to tell.
    Unknown,
}

/// Whether a peer that does not vote has given a result for a call, and so has applied it.
enum PeerResult {
    Given,
    NotGiven,
    /// It is too early to tell.
    Pending,
}

/// What a replica remembers of the call that it is working on.
#[derive(Debug)]
pub(super) struct Attempt {
    number: CallNo,
    id: StoredId,
    begun_at: LocalTime,
    local_result: LocalResult,
    /// The shards to which its vote goes.
    shards: Vec<NodeId>,
    /// The verdicts of participants that commit separately.
    received: Vec<Received>,
    /// The record that waits for a decision. Unless it is a decline, its effects are neither kept nor undone.
    held: Option<Record>,
    /// Since when its peers can know of its doubt.
    doubted_at: Option<LocalTime>,
    has_voted: bool,
    has_witnessed: bool,
}

impl Attempt {
    pub(super) fn new(call: &Transaction<'_>, together: &Together, now: LocalTime) -> Self {
        Self {
            number: call.bookmark().into(),
            id: id_of(call),
            begun_at: now,
            local_result: LocalResult::None,
            shards: together.shards_of(call),
            received: Vec::new(),
            held: None,
            doubted_at: None,
            has_voted: false,
            has_witnessed: false,
        }
    }

    pub(super) const fn lacks_verdict(&self) -> bool {
        matches!(self.local_result, LocalResult::Lacks(_))
    }

    /// Undoes the effects that wait for a decision. After a yes, the function runs again.
    pub(super) fn release(&mut self, store: &mut dyn Store) -> Result<(), ServeError> {
        if self.held.take().is_some_and(|record| !record.is_declined()) {
            store.undo()?;
        }
        Ok(())
    }
}

/// How one run of the function has ended.
enum Run {
    /// Its effects are neither kept nor undone.
    Succeeded(Record),
    /// They are undone, as in the next cases.
    Raised(String),
    Declined(String),
    Lacks {
        participant: NodeId,
        given: Option<Vec<u8>>,
    },
}

/// A call, and the parts of the replica that work on it.
pub(super) struct Turn<'a> {
    pub(super) call: Transaction<'a>,
    pub(super) attempt: &'a mut Attempt,
    pub(super) settings: &'a Settings,
    pub(super) program: &'a mut dyn Program,
    pub(super) batch: &'a mut OpenBatch,
    pub(super) audit: &'a mut Audit,
    pub(super) answers: &'a mut Answers,
    pub(super) voter: Option<&'a mut Voter>,
}

impl Turn<'_> {
    /// Does the one thing that follows from the votes and from this replica's own result. The arms' order matters.
    pub(super) fn step(&mut self) -> Result<Next, ServeError> {
        let decision = match &self.voter {
            Some(voter) if !voter.has_read_for(self.call.seq) => return Ok(Next::Pause),
            Some(voter) => voter.tally.decision(self.attempt.number),
            None => Decision::Unvoted,
        };
        self.check_declaration(&decision)?;
        match (decision, self.attempt.local_result.clone()) {
            // The call is rejected.
            (Decision::No(rejection), LocalResult::Yes(..)) => {
                self.warn_of_decline_by_peer();
                self.reject(rejection)
            }
            (Decision::No(rejection), _) | (Decision::Unvoted, LocalResult::No(rejection)) => self.reject(rejection),
            // Another participant's vote or verdict is missing.
            (Decision::Awaits(shard), _) => self.await_shard(shard),
            (_, LocalResult::Lacks(participant)) => self.await_verdict(participant),
            (_, LocalResult::LacksVote(shard)) => self.await_vote(shard),
            // The votes have accepted the call.
            (Decision::Yes(_), LocalResult::Doubt(reason) | LocalResult::Declines(reason)) => {
                self.raised_despite_yes(reason)
            }
            (Decision::Yes(successes), _) => self.follow_yes(successes),
            // No vote has decided, so this replica's own result counts.
            (_, LocalResult::Doubt(reason)) => self.doubt(reason),
            (Decision::Unvoted, _) => self.apply_unvoted(),
            (Decision::Open, LocalResult::None) => self.find_local_result(),
            (Decision::Open, LocalResult::Yes(digest, verdict)) => {
                let call = self.attempt.number;
                self.vote(Body::Yes { first: call.seq, last: call, digest, verdict })
            }
            (Decision::Open, LocalResult::Declines(reason)) => self.vote_no(&Rejection::because(&reason)),
            (Decision::Open, LocalResult::No(rejection)) => self.vote_no(&rejection),
        }
    }

    fn voter(&mut self) -> &mut Voter {
        self.voter.as_mut().expect("without a vote sequence, every call is unvoted")
    }

    fn adopt(&mut self, local_result: LocalResult) -> Next {
        self.attempt.local_result = local_result;
        Next::Again
    }

    /// Runs the service's function after a new savepoint. Its effects stay in the open batch for `Run::Succeeded`, and
    /// are undone for any other `Run`. A panic counts as a failure of the function.
    fn run_function(&mut self) -> Result<Run, ServeError> {
        assert!(self.attempt.held.is_none(), "a store has one savepoint");
        self.batch.is_open = true;
        self.program.store().savepoint()?;
        let ticket = self.call.ticket();
        let together = self.shards_in_force().to_vec();
        let received = if together.is_empty() { self.attempt.received.clone() } else { self.verdicts_in_votes() };
        let verdicts = Verdicts {
            own: self.settings.service,
            participants: ticket.participants.to_vec(),
            together,
            received: received.clone(),
            given: None,
            missing: None,
        };
        let mut call = Call { transaction: self.call, received: &received, verdicts };
        let returned = catch_unwind(AssertUnwindSafe(|| self.program.run(&mut call))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
            Err(format!("the function panicked: {}", text.unwrap_or("without a message")).into())
        });
        let Verdicts { given, missing, .. } = call.verdicts;
        match (returned, missing) {
            (Err(Failure::Store(error)), _) => Err(error.into()),
            // The function has asked for a verdict that has yet to come, so what it returned does not count.
            (_, Some(participant)) => {
                self.program.store().undo()?;
                Ok(Run::Lacks { participant, given })
            }
            (Err(failure), None) if Fix::DeclineAtOnce.is_undone() => self.undo(failure).map(Run::Raised),
            (Err(failure @ Failure::Declined(_)), None) => self.undo(failure).map(Run::Declined),
            (Err(failure), None) => self.undo(failure).map(Run::Raised),
            (Ok(result), None) => match check_length("result", &result, OUTCOME_MAX) {
                Ok(()) => Ok(Run::Succeeded(Record { ticket, result: Ok(result), verdict: given })),
                Err(reason) => self.undo(reason.into()).map(Run::Raised),
            },
        }
    }

    /// Undoes a run that has failed, and returns the reason.
    fn undo(&mut self, failure: Failure) -> Result<String, ServeError> {
        let reason = match failure {
            Failure::Store(error) => return Err(error.into()),
            Failure::Call(reason) => shortened(&decline::escaped(reason), OUTCOME_MAX).to_owned(),
            Failure::Declined(text) => decline::reason_of(&text),
        };
        self.program.store().undo()?;
        Ok(reason)
    }

    /// Runs the function, unless its record is held, and returns what a yes would cover. `None` if another step must
    /// follow first.
    fn produce_record(&mut self) -> Result<Option<Record>, ServeError> {
        if let Some(record) = self.attempt.held.take() {
            return Ok(Some(record));
        }
        let is_alone = self.shards_in_force().is_empty();
        match self.run_function()? {
            Run::Succeeded(record) => return Ok(Some(record)),
            Run::Declined(reason) if is_alone => {
                let verdict = self.answers.sent_verdict().cloned();
                return Ok(Some(Record { ticket: self.call.ticket(), result: Err(reason), verdict }));
            }
            Run::Declined(reason) => self.attempt.local_result = LocalResult::Declines(reason),
            Run::Raised(reason) => self.begin_doubt(reason)?,
            Run::Lacks { participant, given } if is_alone => {
                if let Some(verdict) = given {
                    self.answers.send_verdict(self.call.ticket(), verdict)?;
                }
                self.attempt.local_result = LocalResult::Lacks(participant);
            }
            Run::Lacks { participant, .. } => self.attempt.local_result = LocalResult::LacksVote(participant),
        }
        Ok(None)
    }

    fn await_verdict(&mut self, participant: NodeId) -> Result<Next, ServeError> {
        let Some(verdict) = self.answers.ask(&self.call, participant, VERDICT)? else { return Ok(Next::Pause) };
        self.attempt.id = with_verdict(self.attempt.id, participant, verdict.as_deref().ok());
        self.attempt.received.push((participant, verdict));
        Ok(self.adopt(LocalResult::None))
    }

    fn apply_unvoted(&mut self) -> Result<Next, ServeError> {
        let Some(record) = self.produce_record()? else { return Ok(Next::Again) };
        self.keep_at_once(record)
    }

    /// Finds this replica's own result for a call that no vote has decided: a no, or else what the function gives. A
    /// success is kept at once if R-AT-ONCE allows it, and is otherwise held until the vote.
    fn find_local_result(&mut self) -> Result<Next, ServeError> {
        if let Some(rejection) = self.find_mismatch() {
            return Ok(self.adopt(LocalResult::No(rejection)));
        }
        if self.expects_mismatch() {
            return Ok(Next::AwaitVotes);
        }
        let original = self.original();
        if let Some(original) = original {
            match self.judge_repeat(original)? {
                Repeat::Rejected => return Ok(self.adopt(LocalResult::No(self.rejection_of_repeat(original)))),
                Repeat::Unknown => return Ok(Next::Pause),
                Repeat::Applied => {}
            }
        }
        if let Some(rejection) = self.no_of_shard() {
            return Ok(self.adopt(LocalResult::No(rejection)));
        }
        let Some(record) = self.produce_record()? else { return Ok(Next::Again) };
        if self.may_keep_at_once(original) {
            return self.keep_at_once(record);
        }
        if !record.is_declined()
            && let Err(failure) = self.program.store().check()
        {
            return self.on_refusal(failure);
        }
        let verdict = record.verdict.clone().filter(|_| !self.attempt.shards.is_empty());
        let local_result = LocalResult::Yes(self.digest_of(&record), verdict);
        self.attempt.held = Some(record);
        Ok(self.adopt(local_result))
    }

    /// R-AT-ONCE: the yes may follow the commit if no other shard has a say, and no peer is likely to vote no.
    #[inline(always)]
    fn may_keep_at_once(&mut self, original: Option<StoredId>) -> bool {
        let number = self.attempt.number;
        let voter = self.voter();
        let mut may_be_doubted = voter.tally.doubters(number).next().is_some() || !voter.is_in_touch();
        if Fix::HeedDoubt.is_undone() {
            may_be_doubted = false;
        }
        let may_pass_for_repeat = original.is_some() || self.batch.originals.is_shared(self.attempt.id.key);
        self.attempt.shards.is_empty() && !may_pass_for_repeat && !may_be_doubted
    }

    fn digest_of(&self, record: &Record) -> Digest {
        digest(record, Some(&self.attempt.id))
    }

    fn effect_of(&self, record: &Record) -> Effect {
        let digest = self.digest_of(record);
        if record.is_declined() { Effect::Declined(digest) } else { Effect::Applied(digest) }
    }

    /// Adds the call to the batch, unless the store refuses its effects.
    fn keep(&mut self, record: Record) -> Result<(), Failure> {
        if record.is_declined() {
            self.batch.add_rejected(&self.call, record, Some(self.attempt.id));
            return Ok(());
        }
        self.batch.keep(self.program.store(), &self.call, record, self.attempt.id)
    }

    /// Keeps a call's effects without waiting for a vote. The audit compares them with the votes afterwards.
    fn keep_at_once(&mut self, record: Record) -> Result<Next, ServeError> {
        let effect = self.effect_of(&record);
        if let Err(failure) = self.keep(record) {
            return self.on_refusal(failure);
        }
        self.submit_to_audit(effect)?;
        Ok(Next::Finished)
    }

    /// Compares what became of the call with the votes so far, and notes its partners and deciding vote for the commit.
    fn submit_to_audit(&mut self, effect: Effect) -> Result<(), ServeError> {
        let number = self.attempt.number;
        let Some(voter) = &self.voter else {
            *self.audit = Audit::after(number);
            return Ok(());
        };
        let Settings { together, trust_through, .. } = self.settings;
        self.audit.push(number, effect);
        self.audit.settle(&voter.tally, together, *trust_through)?;

        let partners = voter.tally.partners(number);
        let together_at = (!partners.is_empty()).then_some(self.call.ts);
        together.check_continues(together_at.unwrap_or_default()).map_err(ServeError::Together)?;
        self.batch.note_partners(partners);
        if let Some(vote) = voter.tally.basis(number) {
            self.batch.rest_on(vote, together_at);
        }
        Ok(())
    }

    fn follow_yes(&mut self, successes: Successes) -> Result<Next, ServeError> {
        let Some(record) = self.produce_record()? else { return Ok(Next::Again) };
        // The comparison comes first, since a store may commit what it keeps.
        self.submit_to_audit(self.effect_of(&record))?;
        // Only a yes for this call alone shows that this call differs. The audit reports those for several calls.
        let is_whole_yes = successes.first == successes.last;
        if self.is_trusted() && is_whole_yes && self.digest_of(&record).outputs != successes.digest.outputs {
            self.warn_of_repair("has another result or verdict here");
        }
        if let Err(failure) = self.keep(record) {
            let reason = self.undo(failure)?;
            return Err(self.differs(Difference::Raised(reason)));
        }
        Ok(Next::Finished)
    }

    /// R-TRUST: whether the operator has excused this call from the comparison.
    fn is_trusted(&self) -> bool {
        if Fix::TrustAcrossShards.is_undone() && !self.attempt.shards.is_empty() {
            return false;
        }
        self.call.order <= self.settings.trust_through
    }

    const fn differs(&self, how: Difference) -> ServeError {
        ServeError::Differs { order: self.call.order, how }
    }

    /// Handles a call that has failed here although the vote on it is yes. This replica then differs, and stops. If the
    /// operator has excused the call (R-TRUST), it is finished without effects instead.
    fn raised_despite_yes(&mut self, reason: String) -> Result<Next, ServeError> {
        let mut is_excused = self.is_trusted();
        if Fix::StopDespiteYes.is_undone() {
            is_excused = true;
        }
        if !is_excused {
            return Err(self.differs(Difference::Raised(reason)));
        }
        self.warn_of_repair(&format!("has no effect here ({reason})"));
        self.reject(Rejection::Failed { reason, verdict: self.answers.sent_verdict().cloned() })
    }

    /// Finishes the call without effects.
    fn reject(&mut self, rejection: Rejection) -> Result<Next, ServeError> {
        self.attempt.release(self.program.store())?;
        let ticket = self.call.ticket();
        let record = match rejection.clone() {
            Rejection::Failed { reason, verdict } => Record { ticket, result: Err(reason), verdict },
            // A store finds only what is committed.
            Rejection::Repeats(_) if self.batch.is_open => return Ok(Next::Commit),
            Rejection::Repeats(original) => Record { ticket, result: self.result_of(original)?, verdict: None },
        };
        // Other participants may have acted on the verdict that has left, so the record must have the same.
        if self.answers.sent_verdict().is_some_and(|sent| record.verdict.as_ref() != Some(sent)) {
            return Err(self.differs(Difference::OtherResults));
        }
        // The id goes on naming its first call.
        let is_first = self.original().is_none() && !matches!(rejection, Rejection::Repeats(_));
        self.submit_to_audit(Effect::Rejected(rejection))?;
        self.batch.add_rejected(&self.call, record, is_first.then_some(self.attempt.id));
        Ok(Next::Finished)
    }

    fn result_of(&mut self, original: OrderNo) -> Result<Result<Vec<u8>, String>, ServeError> {
        Ok(match self.program.store().find(original)? {
            Some(record) => record.result,
            None => Err(format!("this repeats transaction {original}, whose result is no longer stored")),
        })
    }

    /// R-ID-ONCE: the earlier call with this id, if every replica that votes knows it.
    fn original(&self) -> Option<StoredId> {
        if Fix::ApplyIdOnce.is_undone() {
            return None;
        }
        let original = self.batch.originals.get(self.call.tx)?;
        let is_known_to_all = original.order > self.voter.as_ref()?.ids_after();
        let has_expired = self.call.ts.since(original.ts) > self.settings.keep_results;
        // A participant that commits separately might apply the repeat, and then only half of it would take effect.
        let is_decided_as_one = self.call.parts().len() == self.attempt.shards.len().max(1);
        (is_known_to_all && !has_expired && is_decided_as_one).then_some(original)
    }

    /// R-ID-ONCE: decides whether a call that repeats an id is rejected. A replica of 0.1.2 does not vote, and would
    /// apply the repeat. While the service may have one, this replica applies it too, so that they stay alike.
    fn judge_repeat(&mut self, original: StoredId) -> Result<Repeat, ServeError> {
        if self.batch.progress.notes.all_store_ids {
            return Ok(Repeat::Rejected);
        }
        let seq = self.call.seq;
        let older = match self.ask_peers_without_votes()? {
            PeerResult::Pending => return Ok(Repeat::Unknown),
            PeerResult::Given => self.voter().peers.without_votes().next(),
            PeerResult::NotGiven => {
                // A silent cursor can be an older replica's only if it lags, and the service has run without votes.
                let voter = self.voter();
                let was_upgraded = voter.ids_after() > OrderNo::default();
                voter.peers.without_votes().find(|peer| was_upgraded && peer.acked < seq)
            }
        };
        let Some(cursor) = older.map(|peer| peer.cursor) else {
            self.batch.note_all_store_ids();
            return Ok(Repeat::Rejected);
        };
        self.settings.warn(format_args!(
            "transaction {} repeats the id of {}, and is applied again, because {cursor} does not vote and would apply \
             it too; upgrade or remove that replica, or retry with tokens",
            self.call.order, original.order
        ));
        Ok(Repeat::Applied)
    }

    /// Asks the peers that do not vote for their result of this call, and gives up on them after `PEER_TIMEOUT`.
    fn ask_peers_without_votes(&mut self) -> Result<PeerResult, ServeError> {
        let Some(peers) = self.voter().peers.refresh()? else { return Ok(PeerResult::Pending) };
        let peer_may_answer = peers.without_votes().any(|peer| !peers.is_late(peer));
        if !peer_may_answer {
            return Ok(PeerResult::NotGiven);
        }
        let has_result = self.answers.ask(&self.call, self.settings.service, RESULT)?.is_some();
        if has_result {
            return Ok(PeerResult::Given);
        }
        if clock::monotonic().since(self.attempt.begun_at) < PEER_TIMEOUT {
            return Ok(PeerResult::Pending);
        }
        // Such a cursor may also be a plain subscriber's, or wait for its replica's first start. Those give no result.
        self.give_up_on_peers_without_votes();
        Ok(PeerResult::NotGiven)
    }

    /// Notes a timeout at this call, from which the awaited peers that vote are exempt.
    fn give_up_on_peers_without_votes(&mut self) {
        let seq = self.call.seq;
        let peers = &mut self.voter().peers;
        let voters = peers.awaited().filter(|peer| peer.votes).map(|peer| peer.cursor.name().to_owned()).collect();
        peers.note_timeout(seq, voters);
    }

    fn rejection_of_repeat(&self, original: StoredId) -> Rejection {
        if original.request == self.attempt.id.request {
            return Rejection::Repeats(original.order);
        }
        Rejection::because(
            "an earlier call has this id, but other data, other participants or another sender; give each call an id of \
             its own, and repeat it unchanged",
        )
    }

    /// R-FIRST-VOTE: a replica votes on a call only when the earlier ones are settled.
    fn is_in_turn(&self) -> bool {
        if Fix::VoteInTurn.is_undone() {
            return true;
        }
        self.audit.unsettled() == 0
    }

    fn vote_no(&mut self, rejection: &Rejection) -> Result<Next, ServeError> {
        let call = self.attempt.number;
        let body = self.voter().tally.next_for_no(call, rejection);
        self.vote(body)
    }

    fn vote(&mut self, body: Body) -> Result<Next, ServeError> {
        if self.is_in_turn() && self.voter().can_send() {
            let shards = self.attempt.shards.clone();
            self.voter().send(body, &shards)?;
            self.attempt.has_voted = true;
        }
        Ok(Next::AwaitVotes)
    }
}
