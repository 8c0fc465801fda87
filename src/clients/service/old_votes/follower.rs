//! Brings a store to the end of what the old votes decide.
//!
//! It compares the store's last calls with the votes, since an old replica could commit a call before voting on it.
//! Then it applies the calls up to the first that stays open, and compares those too. All replicas of a service find
//! the same first open call.
//! **Invariant**: it applies nothing after that call, because the ledger may decide it differently for a peer. A later
//! call that the old votes have failed becomes an [`OldVeto`] instead.
//! **Limits**: it holds one batch of calls and one of messages, and reads a message only when a call needs it.
use std::collections::VecDeque;

use ordain_session::shared::batch::{Batch, Transaction};
use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Timestamp, mutate};

use super::audit::Audit;
use super::message::{CallNo, Checkpoint, Message, ends_old_votes};
use super::stored::{OldPosition, text_of};
use super::tally::{Decision, Successes, Tally};
use crate::call::Received;
use crate::ids::{REUSED, id_of};
use crate::position::VotePosition;
use crate::record::{Record, original_in};
use crate::run::{Program, Run, Setting, run};
use crate::stop::{Difference, Stop};
use crate::store::{BatchLost, Commit, Kept, Store, StoredId};

/// The most calls that an old replica had committed without comparing them with the votes.
const UNCOMPARED_MAX: u64 = 4_000;

/// A failure in the old votes that the ledger must repeat when the call's turn comes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldVeto {
    /// The call's position.
    pub call: u64,
    /// Its order number.
    pub order: OrderNo,
    /// Its participants.
    pub participants: Vec<NodeId>,
    /// What its caller is told.
    pub reason: String,
}

/// How a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Followed {
    /// It has committed so many calls, perhaps none. The next step may do more.
    Committed(usize),
    /// It needs further messages or calls.
    Waiting,
    /// The replica can go on from this position, once the vetoes are in the order.
    Ended(VotePosition),
}

/// Where a follower can begin after a restart.
#[derive(Clone, Copy, Debug)]
struct Resume {
    at: Checkpoint,
    /// It takes the place of `at` once the follower has passed the calls that were mentioned before it.
    next: Option<Checkpoint>,
}

/// What the next commit stores.
struct OpenBatch {
    bookmark: Bookmark,
    records: Vec<(Timestamp, Record)>,
    ids: Vec<StoredId>,
    resume: Resume,
    audit: Audit,
    /// The store may have begun a transaction.
    has_run: bool,
    kept: Kept,
    /// A digest differs, and any of the calls that it covers may be the cause.
    is_doubtful: bool,
}

impl OpenBatch {
    const fn after(bookmark: Bookmark, resume: Resume, audit: Audit) -> Self {
        Self {
            bookmark,
            records: Vec::new(),
            ids: Vec::new(),
            resume,
            audit,
            has_run: false,
            kept: Kept::Shared,
            is_doubtful: false,
        }
    }
}

/// A store's reader of the old votes.
#[derive(Debug)]
pub struct Follower {
    service: NodeId,
    trust_through: OrderNo,
    stored: OldPosition,
    /// The store had been compared with the votes up to this one before the follower began.
    compared: ParticipantSeq,
    resume: Resume,
    audit: Audit,
    tally: Tally,
    /// The messages that the tally has yet to read, and the last one that it has read.
    messages: VecDeque<(Bookmark, Option<Message>)>,
    last_read: Bookmark,
    /// The service's first hello, once that has come. The tally never reads it, so that a restart finds it again.
    end: Option<Bookmark>,
    /// The store's last calls, with their participants, as far as they have yet to be compared.
    recalled: VecDeque<(CallNo, Vec<NodeId>)>,
    /// The next calls, and the last one that is dealt with.
    calls: Option<Batch>,
    passed: CallNo,
    /// A call has stayed open.
    has_met_open_call: bool,
    /// The call at which the function has failed in the previous step.
    raised: Option<OrderNo>,
    vetoes: Vec<OldVeto>,
}

impl Follower {
    /// It is to be given the messages after `start`, and the calls after the store's bookmark.
    #[must_use]
    pub fn new(service: NodeId, stored: OldPosition, start: Checkpoint, trust_through: OrderNo) -> Self {
        Self {
            service,
            trust_through,
            stored,
            compared: stored.compared,
            resume: Resume { at: start, next: None },
            audit: Audit::default(),
            tally: Tally::new(service, start),
            messages: VecDeque::new(),
            last_read: Bookmark::START,
            end: None,
            recalled: VecDeque::new(),
            calls: None,
            passed: stored.bookmark.into(),
            has_met_open_call: false,
            raised: None,
            vetoes: Vec::new(),
        }
    }

    /// Before its first step, it must [recall](Self::recall) the store's calls after this one, as far as they are
    /// retained.
    #[must_use]
    pub fn recalls_after(&self) -> ParticipantSeq {
        self.resume.at.voted.max(ParticipantSeq::new(self.passed.seq.get().saturating_sub(UNCOMPARED_MAX)))
    }

    /// Takes some of those calls, and ignores any that the store does not have.
    pub fn recall(&mut self, calls: &Batch) {
        // Of the calls that were mentioned before the checkpoint, it may never see all votes.
        let is_comparable =
            |call: &Transaction<'_>| call.seq <= self.passed.seq && call.order > self.resume.at.mentioned;
        self.recalled.extend(calls.iter().filter(is_comparable).map(|call| name_of(&call)));
    }

    /// Whether it has room for [further messages](Self::add_messages).
    #[must_use]
    pub fn wants_messages(&self) -> bool {
        self.messages.is_empty() && self.end.is_none()
    }

    /// Takes the next transactions of the vote sequence.
    pub fn add_messages(&mut self, batch: &Batch) {
        for transaction in batch.iter() {
            if ends_old_votes(&transaction) {
                self.end = Some(transaction.bookmark());
                return;
            }
            self.messages.push_back((transaction.bookmark(), Message::of(&transaction)));
        }
    }

    /// Whether it has room for [further calls](Self::add_calls).
    #[must_use]
    pub fn wants_calls(&self) -> bool {
        self.calls.as_ref().is_none_or(|calls| calls.position().seq <= self.passed.seq)
    }

    /// Takes the next calls.
    pub fn add_calls(&mut self, batch: Batch) {
        self.calls = Some(batch);
    }

    /// A restart needs the calls and the messages after these.
    #[must_use]
    pub const fn needs_after(&self) -> (ParticipantSeq, ParticipantSeq) {
        (self.resume.at.voted, self.resume.at.read)
    }

    /// The vetoes that it has found since it was last asked.
    pub fn take_vetoes(&mut self) -> Vec<OldVeto> {
        std::mem::take(&mut self.vetoes)
    }

    /// Applies and commits one batch, which gets no further call once `has_time` is false.
    pub fn step(&mut self, program: &mut dyn Program, has_time: &dyn Fn() -> bool) -> Result<Followed, Stop> {
        let mut batch = OpenBatch::after(self.stored.bookmark, self.resume, self.audit);
        let calls = self.calls.take();
        let committed = self.fill(&mut batch, calls.as_ref(), program, has_time).and_then(|()| {
            self.commit(&batch, program.store())?;
            Ok(batch.records.len())
        });
        self.calls = calls;
        match committed {
            Ok(0) if self.raised.is_none() => Ok(self.read_on()),
            Ok(count) => Ok(Followed::Committed(count)),
            Err(Stop::Store(error)) if error.is::<BatchLost>() => Ok(Followed::Committed(0)),
            Err(Stop::Store(error)) => Err(Stop::Store(error)),
            Err(stop @ Stop::Differs(..)) if batch.is_doubtful => {
                program.store().roll_back(0)?;
                Err(stop)
            }
            Err(stop) => {
                // The calls before the one that stops the replica are sound.
                self.commit(&batch, program.store())?;
                Err(stop)
            }
        }
    }

    /// Goes through the calls as far as the messages so far allow.
    fn fill(
        &mut self,
        batch: &mut OpenBatch,
        calls: Option<&Batch>,
        program: &mut dyn Program,
        has_time: &dyn Fn() -> bool,
    ) -> Result<(), Stop> {
        while let Some((call, participants)) = self.recalled.front().cloned() {
            let Some(decision) = self.decide(call) else { return Ok(()) };
            self.compare(program.store(), call, &decision)?;
            self.recalled.pop_front();
            batch.audit = self.audit;
            if self.is_before_open_call(call, participants, &decision) {
                self.advance(&mut batch.resume, call);
            }
        }
        let passed = self.passed.seq;
        for transaction in calls.into_iter().flat_map(Batch::iter).filter(|call| call.seq > passed) {
            let (call, participants) = name_of(&transaction);
            let Some(decision) = self.decide(call) else { break };
            // A batch that is lost runs again, so it must not include the search for vetoes.
            if decision == Decision::Open && !batch.records.is_empty() {
                break;
            }
            if !self.is_before_open_call(call, participants, &decision) {
                self.passed = call;
                continue;
            }
            if !self.apply(batch, program, transaction, decision)? || !has_time() {
                break;
            }
        }
        Ok(())
    }

    /// Reads messages until the call is decided, or the old votes end. `None` if it needs more of them.
    fn decide(&mut self, call: CallNo) -> Option<Decision> {
        while self.tally.decision(call) == Decision::Open && self.read_message() {}
        match self.tally.decision(call) {
            Decision::Open => {
                let hello = self.end?;
                let decision = self.tally.last_decision(call);
                // Such a failure rests on the absence of a vote, which only the hello makes certain. No other commit
                // does, so a restore that loses the hello need not void the store.
                if decision != Decision::Open && !self.has_met_open_call {
                    self.last_read = hello;
                }
                Some(decision)
            }
            decided => Some(decided),
        }
    }

    fn read_message(&mut self) -> bool {
        let Some((bookmark, message)) = self.messages.pop_front() else { return false };
        self.tally.add(bookmark.landmark, message);
        self.last_read = bookmark;
        true
    }

    /// Whether the old votes have the last word on a call. Otherwise the ledger has, and is told of a failure.
    fn is_before_open_call(&mut self, call: CallNo, participants: Vec<NodeId>, decision: &Decision) -> bool {
        self.has_met_open_call |= *decision == Decision::Open;
        if let (true, Decision::No(reason, _)) = (self.has_met_open_call, decision) {
            self.vetoes.push(OldVeto { call: call.seq.get(), order: call.order, participants, reason: reason.clone() });
            mutate!(VetoOldFailures => self.vetoes.clear());
        }
        !self.has_met_open_call
    }

    /// Fails if what the store has made of a call is not what the votes say.
    fn compare(&mut self, store: &mut dyn Store, call: CallNo, decision: &Decision) -> Result<(), Stop> {
        mutate!(CompareOldCalls => return Ok(()));
        // The old record of a repeat has its original's result.
        let has_failed = matches!(decision, Decision::No(reason, _) if original_in(reason).is_none());
        if has_failed
            && call.order > self.trust_through
            && store.find(call.order)?.is_some_and(|record| record.result().is_ok())
        {
            return Err(Stop::Differs(call.order, Difference::AppliedFailedCall));
        }
        // The operator may have excused a difference in the votes that were compared before.
        if let Some(voted) = self.successes_to_compare(call, decision).filter(|voted| voted.number > self.compared)
            && let Some(record) = store.find(call.order)?
        {
            self.audit.add(&voted, call, &record, None)?;
        }
        Ok(())
    }

    fn successes_to_compare(&self, call: CallNo, decision: &Decision) -> Option<Successes> {
        let must_agree = matches!(decision, Decision::Yes(_)) && call.order > self.trust_through;
        self.tally.successes_with(call).filter(|_| must_agree)
    }

    /// Moves the point at which a restart begins, now that the follower has passed `call`.
    fn advance(&self, resume: &mut Resume, call: CallNo) {
        resume.next = resume.next.or_else(|| self.tally.checkpoint());
        if !self.tally.continues_after(call)
            && let Some(next) = resume.next.take_if(|next| next.suffices_after(call))
        {
            resume.at = Checkpoint { mentioned: call.order, ..next };
        }
    }

    /// Adds a decided call to the batch, unless it must run again. Returns whether another call may follow.
    fn apply(
        &mut self,
        batch: &mut OpenBatch,
        program: &mut dyn Program,
        call: Transaction<'_>,
        decision: Decision,
    ) -> Result<bool, Stop> {
        let voted = self.successes_to_compare(call.bookmark().into(), &decision);
        let record = match decision {
            Decision::No(reason, by) => Some(Record::new(call.ticket(), Err(reason), by)),
            Decision::Yes(verdicts) => self.run(batch, program, call, &verdicts, call.order > self.trust_through)?,
            Decision::Unvoted | Decision::Open => self.run(batch, program, call, &[], false)?,
        };
        let Some(record) = record else { return Ok(false) };
        let id = id_of(&call);
        if let Some(voted) = voted {
            let compared = batch.audit.add(&voted, call.bookmark().into(), &record, Some(&id));
            batch.is_doubtful = compared.is_err();
            compared?;
        }
        // Only the first call with an id stores it, so that all repeats find that call.
        if record.original().is_none() && record.result() != Err(REUSED) {
            batch.ids.push(id);
        }
        batch.records.push((call.ts, record));
        batch.bookmark = call.bookmark();
        self.advance(&mut batch.resume, call.bookmark().into());
        Ok(batch.kept != Kept::Last)
    }

    /// Runs the function. `together` has the shards that commit the call together, with their verdicts. Returns `None`
    /// if the call must run again.
    fn run(
        &mut self,
        batch: &mut OpenBatch,
        program: &mut dyn Program,
        call: Transaction<'_>,
        together: &[(NodeId, Option<Vec<u8>>)],
        must_succeed: bool,
    ) -> Result<Option<Record>, Stop> {
        let verdict_of = |participant| match together.iter().find(|(shard, _)| *shard == participant) {
            Some((_, Some(verdict))) => Received::Given(verdict.clone()),
            // The verdicts of separate commits were never in the order.
            None if together.is_empty() => Received::Unknown,
            _ => Received::Absent,
        };
        let others = call.parts().map(|(id, _)| id).filter(|id| *id != self.service);
        let received = others.map(|id| (id, verdict_of(id))).collect();
        let setting = Setting { service: self.service, received, is_tentative: false, keeps_effects: true };
        let has_raised_before = self.raised.take() == Some(call.order) && batch.records.is_empty();
        let differs = |reason| Stop::Differs(call.order, Difference::Raised(reason));
        batch.has_run = true;
        let mut given = None;
        let result = match run(program, call, setting)?.0 {
            Run::Succeeded { result, verdict, kept } => {
                given = verdict;
                batch.kept = kept.unwrap_or(Kept::Shared);
                Ok(result)
            }
            Run::Lacks(participant) => return Err(Stop::VerdictGone(call.order, participant)),
            Run::Declined(reason) if together.is_empty() || !must_succeed => Err(reason),
            Run::Declined(reason) => return Err(differs(reason)),
            Run::Raised(reason) if must_succeed && has_raised_before => return Err(differs(reason)),
            // No vote confirms this failure. It counts on a second run, first in its batch, in a store that can write.
            Run::Raised(reason) if has_raised_before => {
                program.store().test_write()?;
                program.store().roll_back(0)?;
                Err(reason)
            }
            Run::Raised(_) => {
                self.raised = Some(call.order);
                return Ok(None);
            }
        };
        let mut record = Record::new(call.ticket(), result, self.service);
        record.old_verdict = given.map(Vec::into_boxed_slice);
        Ok(Some(record))
    }

    fn commit(&mut self, batch: &OpenBatch, store: &mut dyn Store) -> Result<(), Stop> {
        let OpenBatch { bookmark, resume, .. } = *batch;
        if batch.records.is_empty() && batch.has_run {
            store.roll_back(0)?;
        }
        if !batch.records.is_empty() || resume.at != self.resume.at {
            let basis = std::cmp::max_by_key(self.stored.basis, self.last_read, |vote| vote.position().seq);
            let votes = &text_of(resume.at, basis);
            store.commit(&Commit { bookmark, records: &batch.records, expire_before: None, ids: &batch.ids, votes })?;
            self.stored = OldPosition::read(store)?;
        }
        self.resume = resume;
        self.audit = batch.audit;
        if !batch.records.is_empty() {
            self.passed = bookmark.into();
            self.tally.forget_through(self.passed);
        }
        Ok(())
    }

    /// After a step that has applied nothing: reads on until a further call has a vote, or the old votes end.
    fn read_on(&mut self) -> Followed {
        if !self.recalled.is_empty() {
            return Followed::Waiting;
        }
        while !self.tally.has_votes_after(self.passed) {
            if !self.read_message() {
                let Some(end) = self.end else { break };
                return Followed::Ended(self.stored.upgraded(ParticipantSeq::new(end.position().seq.get() - 1)));
            }
        }
        Followed::Waiting
    }
}

fn name_of(call: &Transaction<'_>) -> (CallNo, Vec<NodeId>) {
    (call.bookmark().into(), call.parts().map(|(id, _)| id).collect())
}
