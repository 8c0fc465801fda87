//! A replica has one path for all calls: it runs the waiting calls, votes, and commits what the ledger has decided.
//!
//! **Terms.** A *position* counts the service's calls. An *index* counts from the first call that is not committed.
//! **Invariants** (R-SERVE): only decided calls are committed. A call is answered only after its commit, and only once
//! the replica's checksum has equalled a decision's.
//!
//! | file | job |
//! |---|---|
//! | `mod` | the interface, and the steps of a batch |
//! | `calls`, `decisions` | what has arrived: the waiting calls, and what the ledger has said about them |
//! | `batch`, `pace` | the calls that have run without a commit; how many of them there should be |
//! | `running` | runs a call, and undoes those that rest on a wrong assumption |
//! | `commit` | compares the checksum, and commits |
//! | `seam` | finds the checksum of an upgraded store |
//! | `voting` | the messages that the replica sends and reads |
//! | `doubt` | waits for the peers before an exception fails a call |
//! | `attempts` | fails a call that keeps ending the process |
//! | `comparing` | compares the store's data with that of the peers |
//! | `shards` | what is known of the shards that are awaited, and why a call waits |
mod attempts;
mod batch;
mod calls;
mod commit;
mod comparing;
mod decisions;
mod doubt;
mod pace;
mod running;
mod seam;
mod shards;
mod voting;

use std::collections::VecDeque;

use ordain_session::shared::batch::Batch;
use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{LocalTime, NodeId, OrderNo, Span, Timestamp, mutate};

pub use self::attempts::ENDS_PROCESS;
use self::batch::OpenBatch;
use self::calls::Calls;
use self::comparing::Comparing;
pub use self::comparing::Voters;
use self::decisions::Decisions;
use self::doubt::Doubts;
pub use self::doubt::Peer;
use self::pace::Pace;
use self::seam::Seam;
pub use self::shards::Presence;
use self::shards::Shards;
use self::voting::Voting;
pub use self::voting::decision_in;
use crate::position::{DataState, VotePosition};
use crate::record::Record;
use crate::run::Program;
use crate::stop::Stop;
use crate::store::{BatchLost, CallsLost, Store, StoreError};

/// R-HOLD: the least that undecided calls may keep back decided ones, or a question that needs the store.
const HOLD_MIN: Span = Span::millis(50);
/// If they keep back nothing, they stay open this long, or for so many times as long as they have taken to run.
const IDLE_HOLD_MIN: Span = Span::secs(1);
const IDLE_HOLD_FACTOR: u64 = 10;

/// What a replica was told.
#[derive(Clone, Debug)]
pub struct Options {
    /// Its service.
    pub service: NodeId,
    /// Its name.
    pub name: String,
    /// How long results are stored.
    pub keep_results: Span,
    /// The only services with which it commits. If it is empty, any will do.
    pub together: Vec<NodeId>,
    /// The last call whose result is not compared.
    pub trust_through: OrderNo,
    /// Whether it goes on after an undecided call to several shards.
    pub speculate: bool,
    /// How long a shard may have no replica before the calls that name it fail.
    pub vote_timeout: Option<Span>,
}

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Something, and another step may do more.
    Worked,
    /// It has committed so many calls.
    Committed(usize),
    /// Nothing. It needs a call, a message, or more time.
    Waiting,
}

/// One replica of a service, from its start until it stops, or the cluster's history changes.
#[derive(Debug)]
pub struct ServiceReplica {
    options: Options,
    /// These two are what the store has committed.
    bookmark: Bookmark,
    stored_position: VotePosition,
    /// The same, but it also follows decisions that need no commit.
    position: VotePosition,
    calls: Calls,
    decisions: Decisions,
    /// Empty once the store has a checksum.
    seam: Seam,
    batch: OpenBatch,
    pace: Pace,
    voting: Voting,
    doubts: Doubts,
    shards: Shards,
    comparing: Comparing,
    /// The store counts the batch's call as an attempt.
    is_attempting: bool,
    /// Something has arrived that may contradict the batch.
    must_check: bool,
    /// The position at which undecided calls were rolled back. They run again only when the ledger moves on.
    parked_at: Option<u64>,
    /// Committed records that are yet to be given, oldest first.
    unanswered: VecDeque<Record>,
    expired_at: Timestamp,
    slow_call_logged_at: Option<LocalTime>,
    warnings: Vec<String>,
}

impl ServiceReplica {
    /// Goes on from a store's last commit. `process` is a random number.
    #[must_use]
    pub fn new(options: Options, process: u64, bookmark: Bookmark, position: VotePosition) -> Self {
        Self {
            pace: Pace::new(options.speculate),
            options,
            bookmark,
            stored_position: position,
            position,
            calls: Calls::default(),
            decisions: Decisions::default(),
            seam: Seam::default(),
            batch: OpenBatch::default(),
            voting: Voting::new(process),
            doubts: Doubts::default(),
            shards: Shards::default(),
            comparing: Comparing::default(),
            is_attempting: false,
            must_check: false,
            parked_at: None,
            unanswered: VecDeque::new(),
            expired_at: Timestamp::default(),
            slow_call_logged_at: None,
            warnings: Vec::new(),
        }
    }

    /// The bookmark of the last commit.
    #[must_use]
    pub const fn bookmark(&self) -> Bookmark {
        self.bookmark
    }

    /// How far the committed calls have been compared, and which decisions a restart would need.
    #[must_use]
    pub const fn position(&self) -> VotePosition {
        self.position
    }

    /// The order number after which its store has the id of every call, since earlier releases deleted old ids. `None`
    /// until the ledger has taken over from them.
    #[must_use]
    pub fn knows_ids_after(&self) -> Option<OrderNo> {
        let standing = self.decisions.standing;
        (self.voting.has_joined && standing.decided >= self.committed()).then_some(standing.base)
    }

    const fn committed(&self) -> u64 {
        self.bookmark.position().seq.get()
    }

    fn decided(&self) -> u64 {
        self.decisions.standing.decided.max(self.committed())
    }

    /// How many calls are decided, but not committed. They need not have arrived.
    fn decided_count(&self) -> usize {
        self.count_through(self.decided())
    }

    /// The number of calls that are not committed, up to this position.
    fn count_through(&self, position: u64) -> usize {
        usize::try_from(position - self.committed()).unwrap_or(usize::MAX)
    }

    const fn position_of(&self, index: usize) -> u64 {
        self.committed() + 1 + index as u64
    }

    /// How many more calls it takes.
    #[must_use]
    pub fn room_for_calls(&self) -> usize {
        self.calls.room()
    }

    /// Takes the service's next calls.
    ///
    /// # Panics
    /// If they do not follow the last one.
    pub fn add_calls(&mut self, calls: Batch) {
        let first = calls.position().seq.get() + 1 - calls.len() as u64;
        assert_eq!(first, self.position_of(self.calls.len()), "calls come without a gap");
        self.calls.add(calls);
    }

    /// Tells it that no further call is waiting at the servers.
    pub fn on_caught_up(&mut self) {
        if self.calls.len() == 0 {
            self.pace.end_ramp();
        }
    }

    /// Whether its batches are still small after a start, in case one of the next calls has killed its predecessor.
    #[must_use]
    pub const fn is_ramping_up(&self) -> bool {
        self.pace.is_ramping_up()
    }

    /// Whether anything is unfinished, so that a step may be due although nothing has arrived.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.calls.len() > 0 || !self.voting.is_idle()
    }

    /// Whether the store is amid a batch, and so cannot be read.
    #[must_use]
    pub const fn is_batch_open(&self) -> bool {
        self.batch.is_store_open
    }

    /// Tells it that a question waits for the batch to end.
    pub const fn on_store_wanted(&mut self) {
        self.batch.is_store_wanted = true;
    }

    /// The next record that may be given to its caller.
    pub fn next_answer(&mut self) -> Option<Record> {
        let compared = self.position.compared;
        mutate!(AnswerAfterComparison => return self.unanswered.pop_front());
        self.unanswered.pop_front_if(|record| record.order() <= compared)
    }

    /// Takes the lines for the log.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Does one thing: runs a call, undoes some, or commits. It measures a call by the `now` of the next step.
    pub fn step(&mut self, now: LocalTime, program: &mut dyn Program) -> Result<Step, Stop> {
        self.charge_last_run(now);
        self.comparing.charge_last_work(now);
        if self.calls.len() > 0 || self.is_ramping_up() {
            self.comparing.last_call_at = now;
        }
        self.watch_shards(now);
        match self.work(now, program) {
            Err(Stop::Store(error)) if error.is::<BatchLost>() || error.is::<CallsLost>() => {
                self.batch.on_lost(error.downcast_ref::<CallsLost>().map_or(0, |lost| lost.left));
                self.voting.on_corrected();
                Ok(Step::Worked)
            }
            Err(Stop::Store(error)) => {
                self.withdraw_attempt(program.store());
                Err(Stop::Store(error))
            }
            stepped => stepped,
        }
    }

    fn work(&mut self, now: LocalTime, program: &mut dyn Program) -> Result<Step, Stop> {
        if std::mem::take(&mut self.must_check) {
            self.undo_wrong_calls(program.store())?;
        }
        self.end_batch_for_round(program.store())?;
        if self.batch.end == 0 {
            self.end_attempt(program.store())?;
            self.compare_committed(program.store())?;
            if self.compare_data(now, program.store())? {
                return Ok(Step::Worked);
            }
            // The first call gets a step of its own. Charged with the store's fixed cost, it would shrink the batches.
            return Ok(if self.begin_batch(now, program.store())? { Step::Worked } else { Step::Waiting });
        }
        self.extend_to_decision();
        if self.can_run_next() {
            self.run_next(now, program)?;
            return Ok(Step::Worked);
        }
        let is_decided = self.batch.tried.len() <= self.decided_count();
        mutate!(CommitOnlyDecided => let is_decided = self.batch.tried.len() == self.batch.end);
        if is_decided {
            return self.commit(now, program.store()).map(Step::Committed);
        }
        self.hold(now, program.store())
    }

    /// Chooses the calls of the next batch. Returns false if there is nothing to do now.
    fn begin_batch(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<bool, Stop> {
        if self.calls.len() == 0 || (self.decided_count() == 0 && !self.may_try_calls(now)) {
            return Ok(false);
        }
        self.calls.look_up_ids(store, self.options.keep_results)?;
        self.parked_at = None;
        if self.decided_count() == 0 && !self.begin_attempt(now, store)? {
            return Ok(true);
        }
        let end = if self.decided_count() > 0 { self.end_among_decided() } else { self.end_of_vote(store)? };
        let end = end.min(self.calls_before_round());
        assert!(!self.batch.is_store_open, "a batch ends with a commit or a rollback");
        self.batch = OpenBatch { end, ..OpenBatch::default() };
        store.prepare()?;
        Ok(true)
    }

    /// Whether calls may run that the ledger has yet to decide.
    fn may_try_calls(&mut self, now: LocalTime) -> bool {
        let standing = self.decisions.standing;
        // Before that, the replica might run a call that the operator has failed because it hangs.
        let knows_ledger = self.voting.has_joined && standing.decided >= self.committed();
        let is_parked = self.parked_at == Some(standing.decided) && standing.pending > 0;
        // A vote on damaged data could stop the healthy peers.
        let may_vote = self.position.data != DataState::Outvoted;
        knows_ledger && may_vote && !is_parked && !self.awaits_own_request(now) && !self.is_doubting(now)
    }

    /// R-HOLD: waits for the decision with the batch open, which saves a second run. In the end it undoes the undecided
    /// calls, so that the others can be committed, and a dead shard keeps no locks held.
    fn hold(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<Step, Stop> {
        let decided_count = self.decided_count();
        let cost = self.batch.cost_from(decided_count);
        let limit = if decided_count > 0 || self.batch.is_store_wanted {
            cost.max(HOLD_MIN)
        } else {
            Span::new(cost.get().saturating_mul(IDLE_HOLD_FACTOR)).max(IDLE_HOLD_MIN)
        };
        if now.since(*self.batch.waiting_since.get_or_insert(now)) < limit {
            return Ok(Step::Waiting);
        }
        self.batch.roll_back(decided_count, store)?;
        self.batch.cut_at(decided_count);
        self.parked_at = Some(self.decided());
        Ok(Step::Worked)
    }

    /// Rolls back all that is not committed. A later step runs those calls again.
    pub fn abort_batch(&mut self, store: &mut dyn Store) -> Result<(), StoreError> {
        self.batch.roll_back(0, store)?;
        self.batch = OpenBatch::default();
        self.voting.on_corrected();
        Ok(())
    }
}
