//! A replica's loop: receives, applies a batch, commits, answers, votes and acknowledges.
//!
//! **Invariants**: between two turns no batch is open. Calls, votes and answers are of one instance of the order
//! (R-LOST-CALL).
//! **Limits**: a batch has [`BATCH_MAX`] calls, and begins none after [`BATCH_TIME`].
//!
//! A replica applies nothing while no server is attached, and drops its calls once it hears of a restore. It stores
//! `trust_through`, but none beyond the calls that it has received, so that a mistyped number does not end the
//! comparison for good (R-TRUST).
mod pending_calls;
mod split_warnings;
mod trials;

use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_types::{Instance, LocalTime, OrderNo, ParticipantSeq, Span, mutate};

use self::pending_calls::PendingCalls;
use self::split_warnings::SplitWarnings;
use super::answers::{Answers, Through};
use super::attempt::run::Program;
use super::attempt::{Attempt, Next, Turn};
use super::audit::{Audit, UNSETTLED_MAX};
use super::batch::{OpenBatch, Originals};
use super::error::ServeError;
use super::peers::report_stop;
use super::settings::{Progress, Settings};
use super::speculation::Speculation;
use super::start::{REGISTRY_WAIT, Recheck, Start, Started};
use super::store::Store;
use super::vote::{CallNo, YES_MAX};
use super::voter::Voter;
use crate::query::registry::{Registry, RegistryError};
use crate::query::votes::{Joined, NoVotes};
use crate::subscription::batch::Transaction;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::{Bookmark, Position};
use crate::subscription::error::SubscriptionError;

const BATCH_MAX: usize = YES_MAX;
const BATCH_TIME: Span = Span::millis(100);
/// How long an open batch waits for the votes on one call.
const HOLD_MAX: Span = Span::millis(50);
/// A yes waits this long for more calls, unless it has so many, or the backlog is filling up.
const YES_AFTER: Span = Span::millis(50);
const YES_AFTER_CALLS: usize = 256;
/// The longest sleep while something is unfinished, and otherwise. The replica's own timers are no finer.
const BUSY_TICK: Span = Span::millis(20);
const IDLE_TICK: Span = Span::millis(250);
/// How often a replica without votes asks whether the servers have been upgraded.
const REJOIN_EVERY: Span = Span::secs(10);
/// The longest that a replica which ends waits for its last vote.
const CLOSE_WAIT: Span = Span::secs(2);

#[derive(Debug)]
pub(super) struct ServiceReplica {
    pub(super) settings: Settings,
    calls: Subscription,
    pub(super) answers: Answers,
    /// Until the replica has started. That sets the fields below.
    start: Option<Start>,
    instance: Instance,
    voter: Option<Box<Voter>>,
    audit: Audit,
    recheck: Recheck,
    batch: OpenBatch,
    pending: Option<PendingCalls>,
    attempt: Option<Attempt>,
    /// `None` unless it has started, and speculates.
    speculation: Option<Speculation>,
    split_warnings: SplitWarnings,
    /// The last call that was committed at the start.
    started_after: ParticipantSeq,
    /// Doubles with each batch after a start. If a call kills the process, a few restarts bring its cursor right before
    /// it.
    batch_max: usize,
    /// When the yes for the calls that were kept without one is due.
    yes_at: LocalTime,
    /// When to check again whether the servers support votes.
    rejoin_at: LocalTime,
    /// The next turn has work, whether or not anything arrives.
    has_work: bool,
    has_stopped: bool,
}

impl ServiceReplica {
    /// Subscribes to the calls after the store's bookmark. Nothing is applied until `start` has ended.
    pub(super) fn open(mut settings: Settings, mut progress: Progress) -> Result<Self, ServeError> {
        // A replica's store tells it of a second process, and the replica reopens its subscriptions as it goes.
        settings.connector.shares_cursors = true;
        let calls = settings.connector.subscribe_at(settings.cursor, progress.bookmark)?;
        let answers = Answers::new(settings.connector.outcomes(Some(settings.service))?);
        // From here on the bookmark says which instance is expected, and follows a restore.
        progress.bookmark = calls.bookmark();
        settings.connector.instance = Instance::NONE;
        // Votes need no sender's order, in which one failure would stop them all.
        settings.connector.is_in_order = false;
        Ok(Self {
            settings,
            calls,
            answers,
            start: Some(Start::new(progress.clone(), Recheck::SinceLastCommit)),
            instance: Instance::NONE,
            voter: None,
            audit: Audit::default(),
            recheck: Recheck::SinceLastCommit,
            batch: OpenBatch::after(progress),
            pending: None,
            attempt: None,
            speculation: None,
            split_warnings: SplitWarnings::default(),
            started_after: ParticipantSeq::default(),
            batch_max: 1,
            yes_at: LocalTime::NEVER,
            rejoin_at: LocalTime::NEVER,
            has_work: false,
            has_stopped: false,
        })
    }

    /// Does what can be done now, and returns the number of calls that it has committed.
    pub(super) fn turn(&mut self, program: &mut dyn Program) -> Result<usize, ServeError> {
        if self.has_stopped || self.batch.is_open {
            return Err(ServeError::Store(
                "an earlier error or interruption stopped the service; roll back any open transaction, and open the \
                 service again"
                    .into(),
            ));
        }
        self.has_work = false;
        match self.work(program) {
            Ok(count) => Ok(count),
            Err(error) => {
                self.recover_from(error, program)?;
                Ok(0)
            }
        }
    }

    /// Starts the replica again if that may get it past `error`. Otherwise it returns the error.
    ///
    /// A start must begin at a commit. While the batch is open, the store and `batch.progress` may be ahead of the last
    /// commit, so the replica cannot start from there.
    fn recover_from(&mut self, error: ServeError, program: &mut dyn Program) -> Result<(), ServeError> {
        if error.is_lost_batch() {
            // The store itself has rolled back to its last commit.
            self.start_again(Progress::read(program.store())?)?;
            return Ok(());
        }
        // A cursor that was added after the cut of a restore is lost with it. The start adds it again.
        let has_lost_cursor = error.is_missing_cursor() && self.has_other_history();
        mutate!(AddLostCursor => let has_lost_cursor = false);
        let has_history_changed = error.is_loss() || has_lost_cursor;
        if has_history_changed && self.start.is_none() && !self.batch.is_open {
            // The start finds out whether the store is affected, or only what the replica had read ahead.
            self.start_again(self.batch.progress.clone())?;
            return Ok(());
        }
        mutate!(StopBeyondCut if self.wrongly_resume_at_cut()? => return Ok(()));
        if error.is_gone() && self.recheck == Recheck::SinceLastCommit && !self.batch.is_open {
            // The servers have dropped old calls or votes, as they may before the cursor. So the next start rechecks
            // only from the cursor. If the replica needs what is gone, it fails again.
            self.recheck = Recheck::SinceCursor;
            self.start_again(self.batch.progress.clone())?;
            return Ok(());
        }
        if error.is_reported() {
            self.has_stopped = true;
            report_stop(&self.settings);
        }
        Err(error)
    }

    /// The mutation `StopBeyondCut`: goes on with a store that has lost calls. Returns whether it has.
    fn wrongly_resume_at_cut(&mut self) -> Result<bool, ServeError> {
        if self.batch.is_open {
            return Ok(false);
        }
        let Err(SubscriptionError::BeyondCut { position, running, .. }) = self.calls.keep_up() else {
            return Ok(false);
        };
        let bookmark = Position::new(running, position).into();
        self.start_again(Progress { bookmark, ..self.batch.progress.clone() })?;
        Ok(true)
    }

    /// The mutation `AnswerAfterCommit`: answers calls whose effects may still be lost.
    fn wrongly_answer_early(&mut self) -> Result<(), ServeError> {
        for (_, record) in self.batch.records() {
            self.answers.give(&self.settings, record)?;
        }
        self.answers.outcomes.flush();
        Ok(())
    }

    /// Drops all that it has read, and subscribes after `progress`.
    fn start_again(&mut self, progress: Progress) -> Result<(), ServeError> {
        self.batch = OpenBatch::after(progress.clone());
        self.start = Some(Start::new(progress, self.recheck));
        self.voter = None;
        self.attempt = None;
        self.speculation = None;
        self.answers.reset();
        let calls = self.settings.connector.subscribe_at(self.settings.cursor, self.batch.progress.bookmark)?;
        self.calls.abandon();
        self.calls = calls;
        self.pending = None;
        self.has_work = true;
        Ok(())
    }

    /// Ends the start, and goes on from `progress`, with or without votes.
    fn on_started(&mut self, progress: Progress, started: Started) {
        self.start = None;
        self.instance = self.calls.position().instance;
        self.answers.begin_in(self.instance);
        let applied = CallNo::from(progress.bookmark);
        self.settings.trust_through = self.settings.trust_through.max(progress.notes.trusted);
        self.batch = OpenBatch::after(Progress { bookmark: self.calls.bookmark(), ..progress });
        self.started_after = applied.seq;
        self.rejoin_at = LocalTime::NEVER;
        match started {
            Started::Voting(voter, audit) => {
                self.voter = Some(voter);
                self.audit = audit;
            }
            Started::WithoutVotes(why) => {
                self.settings.warn(format_args!(
                    "running without votes, because {why}. Replicas may now diverge unnoticed. Also, a late retry may \
                     be applied twice unless it carries its retry token"
                ));
                self.audit = Audit::after(applied);
                self.batch_max = BATCH_MAX;
                if why == NoVotes::OldServers {
                    self.rejoin_at = clock::monotonic().plus(REJOIN_EVERY);
                }
            }
        }
    }

    /// The steps of one turn, which wait until the start is complete. Returns the number of calls committed.
    fn work(&mut self, program: &mut dyn Program) -> Result<usize, ServeError> {
        if let Some(start) = &mut self.start {
            let Some(started) = start.poll(&self.settings, &mut self.calls, program.store())? else { return Ok(0) };
            let progress = start.progress.clone();
            self.on_started(progress, started);
            // A repaired store is copied next, perhaps before any call has come.
            self.note_trust(self.batch.progress.bookmark);
            self.commit(program.store())?;
            self.start_speculation(program.store())?;
        }
        self.receive()?;
        if self.has_other_history() || self.try_join_votes()? {
            self.start_again(self.batch.progress.clone())?;
            return Ok(0);
        }
        self.answer(program.store())?;
        self.acknowledge()?;
        self.fetch(program.store())?;
        let count = if self.may_apply()? { self.apply_batch(program)? } else { 0 };
        self.warn_of_excused();
        self.vote_on_finished()?;
        Ok(count)
    }

    /// R-TRUST: a digest does not tell which of its calls differ, so the operator gets them all.
    fn warn_of_excused(&mut self) {
        for calls in self.audit.excused.drain(..) {
            self.settings.warn(format_args!(
                "at least one transaction from {} to {} had a different result or verdict here than on the replica \
                 that voted first. This replica continues only because `trust_through` is set. The other participants \
                 in those transactions will not roll back what they committed",
                calls.start(),
                calls.end()
            ));
        }
    }

    /// R-TRUST: stores no number beyond a call that exists, or one that is far too large would end all comparison.
    fn note_trust(&mut self, last_call: Bookmark) {
        self.batch.note_trusted(self.settings.trust_through.min(last_call.landmark.order));
    }

    fn has_other_history(&self) -> bool {
        let of_votes = self.voter.as_ref().is_some_and(|voter| voter.has_other_history());
        mutate!(CheckHeldCalls if self.pending.is_some() => return false);
        of_votes || self.calls.position().instance != self.instance
    }

    /// If the servers were too old for votes, tries now and then to join the vote sequence. Returns whether it has
    /// joined.
    fn try_join_votes(&mut self) -> Result<bool, ServeError> {
        if self.rejoin_at == LocalTime::NEVER || clock::monotonic() < self.rejoin_at {
            return Ok(false);
        }
        self.rejoin_at = clock::monotonic().plus(REJOIN_EVERY);
        let reader = self.settings.connector.reader(REGISTRY_WAIT).map_err(RegistryError::Query);
        let joined = reader.and_then(|reader| Registry::from(reader).join_votes(self.settings.cursor));
        match joined.map_err(ServeError::of_registry) {
            // Only an error of the socket is passed on. After any other, it tries again at `rejoin_at`.
            Err(error @ ServeError::Io(_)) => Err(error),
            joined => Ok(matches!(joined, Ok(Joined::Yes(_)))),
        }
    }

    /// Handles what has arrived, and compares the finished calls with the votes.
    fn receive(&mut self) -> Result<(), ServeError> {
        let kept_up = self.calls.keep_up();
        mutate!(CheckHeldCalls if self.pending.is_some() => let kept_up = Ok(()));
        kept_up?;
        let settled = self.settled();
        if let Some(voter) = &mut self.voter {
            voter.receive(&self.settings, settled)?;
            self.audit.settle(&voter.tally, &self.settings.together, self.settings.trust_through)?;
        }
        if self.may_answer() {
            self.answers.outcomes.poll(Span::default())?;
        }
        Ok(())
    }

    /// The last call whose votes the replica will not need again. A round is settled only as a whole.
    fn settled(&self) -> CallNo {
        self.batch.progress.resume_point(self.audit.settled())
    }

    /// A replica that does not know the votes may hold results that they have overruled.
    fn may_answer(&self) -> bool {
        let finished = self.batch.progress.bookmark.position().seq;
        self.voter.as_ref().is_none_or(|voter| voter.is_served() && voter.has_read_for(finished))
    }

    fn owes_vote(&self) -> bool {
        self.voter.as_ref().is_some_and(|voter| self.audit.owes_vote(&voter.tally))
    }

    /// Gives the outcomes of committed calls: results to their callers, and verdicts to their other participants. It
    /// withholds those that still have to be compared with an existing vote.
    fn answer(&mut self, store: &mut dyn Store) -> Result<(), ServeError> {
        assert!(!self.batch.is_open, "only what is committed is answered");
        if !self.may_answer() {
            return Ok(());
        }
        let committed = CallNo::from(self.batch.progress.bookmark);
        let results_through = self.last_answerable(committed);
        let verdicts_through =
            if self.must_give_all_verdicts() { results_through.max(committed.order) } else { results_through };
        self.answers.note_settled(self.audit.settled().order);
        let expired = self.batch.expired_through(self.settings.keep_results);
        let through = Through { results: results_through, verdicts: verdicts_through, expired };
        self.answers.answer(&self.settings, store, through)
    }

    /// Whether the current call waits for another participant's verdict. That participant may in turn be waiting for a
    /// verdict of this replica, so withholding any could be a deadlock (R-FOLLOW).
    #[inline(always)]
    fn must_give_all_verdicts(&self) -> bool {
        self.attempt.as_ref().is_some_and(Attempt::lacks_verdict)
    }

    /// The order number of the last call whose result may be given.
    ///
    /// A committed result is withheld only if a vote exists with which it has yet to be compared (R-FOLLOW). While the
    /// service still owes its vote, there is nothing that the result could contradict. It is then given at once, and
    /// this replica's vote for it follows (R-AT-ONCE).
    fn last_answerable(&self, committed: CallNo) -> OrderNo {
        if let Some(oldest_unsettled) = self.audit.oldest()
            && !self.owes_vote()
        {
            // The service has voted on the unsettled calls, and the comparison with those votes is not complete.
            return OrderNo::new(oldest_unsettled.order.get() - 1);
        }
        // A bookmark that was made from a bare position has no order number, and so sets no limit.
        let has_order_number = committed.order != OrderNo::default();
        if has_order_number { committed.order } else { OrderNo::new(u64::MAX) }
    }

    /// Moves the cursors of calls and of votes. The former keeps the unsettled calls, which a restart reads again.
    fn acknowledge(&mut self) -> Result<(), ServeError> {
        assert!(!self.batch.is_open, "only what is committed is acknowledged");
        mutate!(CheckHeldCalls if self.pending.is_some() => return Ok(()));
        let settled = self.settled();
        self.calls.acknowledge(Position::new(self.instance, settled.seq).into())?;
        let Some(voter) = self.voter.as_mut().filter(|voter| voter.is_served()) else { return Ok(()) };
        voter.acknowledge(settled, self.batch.progress.checkpoint_filter())?;
        self.review_cursors(settled)
    }

    /// Acts on the list of the service's cursors: warns of a peer that may be too old, and withdraws the report that
    /// this replica has stopped, once that is outdated. `settled` is the last call that is known to agree with the
    /// votes.
    #[inline(always)]
    fn review_cursors(&mut self, settled: CallNo) -> Result<(), ServeError> {
        let Some(voter) = &mut self.voter else { return Ok(()) };
        voter.peers.look_for_report(settled.seq)?;
        // Once this replica has concluded that all replicas store ids, it rejects repeated ids for good. An older
        // replica that appears after that would apply them, so the operator is warned if there is a sign of one.
        let rejects_repeats = self.batch.progress.notes.all_store_ids;
        if rejects_repeats {
            voter.peers.warn_of_older_replica(&self.settings);
        }
        if voter.peers.was_lately_overruled() {
            return voter.peers.report_overruled();
        }
        // A reported stop is over once the replica has settled a call since its start, or has none left to settle.
        let has_got_further = settled.seq > self.started_after || settled.seq >= voter.peers.last_call;
        if voter.peers.is_reported && has_got_further {
            voter.peers.withdraw_report()?;
        }
        Ok(())
    }

    /// Whether batches are still small after a start, in case one of the next calls has killed the previous process.
    #[inline(always)]
    const fn is_ramping_up(&self) -> bool {
        self.batch_max < BATCH_MAX
    }

    /// Sends the vote on the calls that this replica has finished before any vote on them (R-AT-ONCE).
    ///
    /// One vote covers many calls, so it is delayed until `YES_AFTER` has passed, or `YES_AFTER_CALLS` have gathered.
    /// It goes sooner if the backlog is filling up, or if the replica cannot go on without it.
    fn vote_on_finished(&mut self) -> Result<(), ServeError> {
        // A replica votes on its calls in order, so an unfinished call waits for this vote (R-FIRST-VOTE). And during
        // the ramp-up after a start, `may_apply` begins no batch before the last one has its vote.
        let blocks_progress = self.attempt.is_some() || self.is_ramping_up();
        let Some(voter) = self.voter.as_mut().filter(|voter| self.audit.owes_vote(&voter.tally)) else {
            self.yes_at = LocalTime::NEVER;
            return Ok(());
        };
        // After a start, the replica first reads the existing votes, which may cover these calls already.
        if !voter.can_send() || !voter.has_read_for(self.batch.progress.bookmark.position().seq) {
            return Ok(());
        }
        let now = clock::monotonic();
        self.yes_at = self.yes_at.min(now.plus(YES_AFTER));
        let is_due = now >= self.yes_at || self.audit.unsettled() >= YES_AFTER_CALLS || self.calls.is_backlog_filling();
        mutate!(VoteAfterCommit => let is_due = false);
        if (blocks_progress || is_due)
            && let Some(vote) = self.audit.next_vote(&voter.tally)
        {
            voter.send(vote, &[])?;
            self.yes_at = LocalTime::NEVER;
        }
        Ok(())
    }

    /// Takes the next calls from the subscription, unless enough are still pending.
    fn fetch(&mut self, store: &mut dyn Store) -> Result<(), ServeError> {
        // Batches are small after a start, in case a call kills the process. Once the replica has caught up, no call is
        // left that can have killed an earlier process.
        if self.voter.as_ref().is_some_and(|voter| self.audit.settled().seq >= voter.peers.last_call) {
            self.batch_max = BATCH_MAX;
        }
        let pending_count = self.pending.as_ref().map_or(0, PendingCalls::len);
        if !self.has_room_for_more(pending_count) {
            // A replica that waits must still hear that its cursor or its order is gone.
            return Ok(self.calls.check()?);
        }
        // `batch_max` limits only how many calls are committed together. The rest stay pending for later batches.
        let calls = self.calls.take(BATCH_MAX - pending_count)?;
        if calls.is_empty() {
            return Ok(());
        }
        // Look up the earlier calls whose ids these repeat. The subscription does not return these calls again, so an
        // error that drops them stops the replica.
        let mut originals = Originals::find(store, &calls).inspect_err(|_| self.has_stopped = true)?;
        match &mut self.pending {
            Some(pending) => {
                originals.carry_over(&self.batch.originals, pending.iter());
                pending.extend(&calls);
            }
            None => self.pending = Some(PendingCalls::new(calls)),
        }
        self.batch.originals = originals;
        Ok(())
    }

    /// A replica that speculates adds to the pending calls. Its trials must not end where the subscription happened to
    /// cut the calls, since other shards have other cuts.
    const fn has_room_for_more(&self, pending_count: usize) -> bool {
        pending_count == 0 || (self.speculation.is_some() && pending_count < BATCH_MAX)
    }

    /// Whether fetched calls are waiting, and a batch of them may be applied now. It may first wait up to `HOLD_MAX`.
    fn may_apply(&mut self) -> Result<bool, ServeError> {
        if self.pending.is_none() || self.audit.unsettled() + BATCH_MAX > UNSETTLED_MAX {
            return Ok(false);
        }
        mutate!(CheckHeldCalls => return Ok(true));
        // After a start, the next call may be one that kills the process. So let the cursor pass all earlier calls
        // before a new one begins. A few restarts then leave the cursor right before that call, which shows it to the
        // operator.
        if self.is_ramping_up() && self.attempt.is_none() {
            if self.owes_vote() {
                // Waiting here would be in vain: the cursor passes only calls with a vote, which the caller sends next.
                return Ok(false);
            }
            self.calls.wait_acked(HOLD_MAX)?;
        }
        // While no server is attached, a restore may be losing the pending calls.
        Ok(self.calls.server().is_some())
    }

    /// Applies, commits and answers one batch of the pending calls. Returns the number of calls committed.
    fn apply_batch(&mut self, program: &mut dyn Program) -> Result<usize, ServeError> {
        let Some(mut pending) = self.pending.take() else { return Ok(0) };
        self.note_for_next_start(pending.bookmark());
        let begun_at = clock::monotonic();
        let ended = self.apply_calls(&mut pending, program, begun_at);
        self.pending = Some(pending).filter(|pending| pending.len() > 0);
        let next_or_deferred_error = match ended {
            Err(error) if !self.may_commit_despite(&error) => return Err(Self::explain_abandoned_batch(error)),
            // Any other error is returned after the commit.
            ended => ended,
        };
        if let Some(attempt) = &mut self.attempt {
            // This call is unfinished. Undo any effects that wait for a vote, so that the commit does not include them.
            attempt.release(program.store())?;
        }
        let count = self.commit(program.store())?;
        if count > 0 {
            self.batch_max = (2 * self.batch_max).min(BATCH_MAX);
            // The delay of the vote on these calls counts from the beginning of their batch.
            self.yes_at = self.yes_at.min(begun_at.plus(YES_AFTER));
        }
        let next = next_or_deferred_error?;
        self.answer(program.store())?;
        // In these cases the batch has not ended to wait for anything. Calls may be left, so the replica must not
        // sleep.
        self.has_work = matches!(next, Next::Finished | Next::Commit);
        self.acknowledge()?;
        Ok(count)
    }

    /// Lets the next commit store what the replica must still know after a restart. `last_call` is the last one
    /// fetched.
    #[inline(always)]
    fn note_for_next_start(&mut self, last_call: Bookmark) {
        if let Some(voter) = &self.voter {
            // A start goes on comparing the store with the votes from this position.
            self.batch.note_compared(voter.compared);
            // Every release that votes also stores the ids of calls, so no such peer would apply a repeated id.
            if voter.peers.iter().all(|peer| peer.votes) {
                self.batch.note_all_store_ids();
            }
        }
        // The calls that the operator has excused by `trust_through` stay excused once that setting is removed.
        self.note_trust(last_call);
    }

    /// Whether the calls that were applied before `error` are still sound.
    fn may_commit_despite(&self, error: &ServeError) -> bool {
        let has_lost_only_later_calls = error.is_loss() && self.batch.survives(error);
        let is_interrupted_wait = matches!(error, ServeError::Io(_));
        has_lost_only_later_calls || is_interrupted_wait
    }

    /// What the program is told of an error that keeps the batch from being committed.
    fn explain_abandoned_batch(error: ServeError) -> ServeError {
        if !matches!(error, ServeError::Subscription(SubscriptionError::RolledBack { .. })) {
            return error;
        }
        // A rollback does not say which calls are lost. The next start judges the store by its last commit.
        let advice = "the cluster was rolled back during a batch of calls. Abort any open transaction in the replica's \
             database, and restart the replica";
        ServeError::Store(advice.into())
    }

    fn commit(&mut self, store: &mut dyn Store) -> Result<usize, ServeError> {
        mutate!(AnswerAfterCommit => self.wrongly_answer_early()?);
        let records = self.batch.commit(store, self.settings.keep_results)?;
        let count = records.len();
        for (_, record) in records {
            self.split_warnings.on_committed(&self.settings, &record);
            self.answers.committed.push_back(record);
        }
        if count > 0 && !self.batch.progress.keeps_votes {
            self.give_up_speculation("its store does not implement `Store::votes`");
        }
        Ok(count)
    }

    /// Returns what has ended the batch.
    /// That is also `Next::Finished` if the batch is full, or its time is up, while `pending` has calls left.
    fn apply_calls(
        &mut self,
        pending: &mut PendingCalls,
        program: &mut dyn Program,
        begun_at: LocalTime,
    ) -> Result<Next, ServeError> {
        while let Some((call, after)) = pending.peek() {
            let now = clock::monotonic();
            if self.batch.records().len() >= self.batch_max || now.since(begun_at) >= BATCH_TIME {
                break;
            }
            let mut next = self.apply_call(call, program, now)?;
            if next == Next::Speculate {
                next = self.speculate(pending, program)?;
            }
            match next {
                Next::Finished => {
                    self.end_call();
                    pending.advance_to(after);
                }
                Next::Again => {}
                _ => return Ok(next),
            }
        }
        Ok(Next::Finished)
    }

    fn end_call(&mut self) {
        self.attempt = None;
        self.answers.end_call();
    }

    /// The parts that work on the next call. Its attempt begins `now`, unless it has begun before.
    fn turn_on<'a>(&'a mut self, call: Transaction<'a>, program: &'a mut dyn Program, now: LocalTime) -> Turn<'a> {
        Turn {
            call,
            is_ramping_up: self.is_ramping_up(),
            attempt: self.attempt.get_or_insert_with(|| Attempt::new(&call, &self.settings.together, now)),
            settings: &self.settings,
            program,
            batch: &mut self.batch,
            audit: &mut self.audit,
            answers: &mut self.answers,
            voter: self.voter.as_deref_mut(),
            speculation: self.speculation.as_mut(),
        }
    }

    /// Takes one call as far as it can go. While the batch is open, it waits up to [`HOLD_MAX`] for votes.
    fn apply_call(
        &mut self,
        call: Transaction<'_>,
        program: &mut dyn Program,
        now: LocalTime,
    ) -> Result<Next, ServeError> {
        let mut hold_until = LocalTime::NEVER;
        loop {
            // After a restore nothing is applied, until the start has checked the store against the new history.
            if self.has_other_history() {
                return Ok(Next::Pause);
            }
            match self.turn_on(call, program, now).step()? {
                Next::Again => continue,
                // Waiting with the batch open saves a sync, and a second run of the service's function.
                Next::AwaitVotes if self.batch.is_open => {}
                next => return Ok(next),
            }
            let now = clock::monotonic();
            hold_until = hold_until.min(now.plus(HOLD_MAX));
            if now >= hold_until {
                return Ok(Next::AwaitVotes);
            }
            self.vote_on_finished()?;
            self.await_datagram(hold_until)?;
            self.receive()?;
        }
    }

    /// Waits until the next turn has something to do, or until `until`.
    pub(super) fn sleep(&self, until: LocalTime) -> Result<(), ServeError> {
        if let Some(start) = &self.start {
            return start.sleep(&self.calls, until);
        }
        let has_calls = self.pending.is_none() && self.calls.is_ready();
        let has_questions = self.may_answer() && self.answers.outcomes.has_question();
        if self.has_work || has_calls || has_questions {
            return Ok(());
        }
        let tick = if self.pending.is_some() || self.audit.unsettled() > 0 { BUSY_TICK } else { IDLE_TICK };
        self.await_datagram(until.min(clock::monotonic().plus(tick)))
    }

    fn await_datagram(&self, until: LocalTime) -> Result<(), ServeError> {
        // A socket that `receive` does not read must not end the wait, so the first stands in for it.
        let mut fds = [self.calls.as_fd(); 4];
        let mut until = until.min(self.calls.due());
        if self.may_answer() {
            fds[1] = self.answers.outcomes.as_fd();
            until = until.min(self.answers.outcomes.due());
        }
        if let Some(voter) = &self.voter {
            fds[2..].copy_from_slice(&voter.fds());
            until = until.min(voter.due(self.settled()));
        }
        poll::any_readable(fds, until)?;
        Ok(())
    }

    /// Sends the last yes, so that a later replica finds it, and the cursor shows all that is committed.
    fn close(&mut self) -> Result<(), ServeError> {
        let until = clock::monotonic().plus(CLOSE_WAIT);
        while self.owes_vote() && !self.has_other_history() && clock::monotonic() < until {
            // This makes the vote due at once.
            self.yes_at = LocalTime::default();
            self.vote_on_finished()?;
            self.await_datagram(until.min(clock::monotonic().plus(BUSY_TICK)))?;
            self.receive()?;
        }
        Ok(self.calls.acknowledge(Position::new(self.instance, self.settled().seq).into())?)
    }
}

impl Drop for ServiceReplica {
    fn drop(&mut self) {
        // Only a replica that runs, and has committed all that it has applied, sends a last vote.
        if self.start.is_some() || self.has_stopped || self.batch.is_open {
            return;
        }
        // An error that is not reported to the servers is ignored, since the next start makes up for the vote.
        if let Err(error) = self.close()
            && error.is_reported()
        {
            self.settings.warn(error);
            report_stop(&self.settings);
        }
    }
}
