//! Connects a replica to the servers and the clock: receives, lets it step, sends, answers and acknowledges.
//!
//! **Invariant**: calls, decisions and answers are of one instance of the order (R-LOST-CALL). A replica applies
//! nothing while no server is attached, and drops all that it has read once it hears of a restore.
use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_service::{DataState, Program, ServiceReplica, Step, Store, VotePosition};
use ordain_types::{Instance, LocalTime, Span, mutate};

use super::answers::Answers;
use super::cursors::{Cursors, report_stop};
use super::error::ServeError;
use super::settings::Settings;
use super::start::{Membership, Start, Starting};
use super::voter::Voter;
use crate::random::seed;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::{Bookmark, Position};

/// How long a replica runs calls before it looks for hints and questions again.
const SLICE: Span = Span::millis(1);
/// The longest sleep while something is unfinished, and otherwise. The replica's own timers are no finer.
const BUSY_TICK: Span = Span::millis(10);
const IDLE_TICK: Span = Span::millis(250);
/// How long a batch stays open while no server is attached.
const UNSERVED_MAX: Span = Span::secs(1);
/// How long a replica that has just started waits for its acknowledgement before the next batch.
const ACK_WAIT: Span = Span::millis(50);

/// A replica that has started.
#[derive(Debug)]
struct Running {
    replica: ServiceReplica,
    instance: Instance,
    voter: Voter,
    cursors: Cursors,
    /// The store's bookmark at the start.
    started_at: Bookmark,
}

#[derive(Debug)]
enum State {
    Starting(Start),
    Running(Box<Running>),
    /// An error has left the store or the replica in a state from which only a new replica can go on.
    Stopped,
}

#[derive(Debug)]
pub(super) struct Driver {
    pub(super) settings: Settings,
    pub(super) answers: Answers,
    calls: Subscription,
    state: State,
}

impl Driver {
    /// Subscribes to the calls after the store's bookmark. Nothing is applied until the start has ended.
    pub(super) fn open(mut settings: Settings, bookmark: Bookmark) -> Result<Self, ServeError> {
        // A replica's store tells it of a second process, and the replica reopens its subscriptions as it goes.
        settings.connector.shares_cursors = true;
        mutate!(StopBeyondCut => let bookmark = Position::new(Instance::NONE, bookmark.position().seq).into());
        let calls = settings.connector.subscribe_at(settings.cursor, bookmark)?;
        let answers = Answers::new(settings.connector.outcomes(Some(settings.options.service))?);
        // From here on the bookmark says which instance is expected, and follows a restore.
        settings.connector.instance = Instance::NONE;
        // Votes need no sender's order, in which one failure would stop them all.
        settings.connector.is_in_order = false;
        let state = State::Starting(Start::new(&calls));
        Ok(Self { settings, answers, calls, state })
    }

    pub(super) fn is_batch_open(&self) -> bool {
        matches!(&self.state, State::Running(running) if running.replica.is_batch_open())
    }

    /// Rolls back the calls that are not committed.
    pub(super) fn abort_batch(&mut self, store: &mut dyn Store) -> Result<(), ServeError> {
        let State::Running(running) = &mut self.state else { return Ok(()) };
        if let Err(error) = running.replica.abort_batch(store) {
            self.state = State::Stopped;
            return Err(error.into());
        }
        running.replica.withdraw_attempt(store);
        Ok(())
    }

    /// Does what can be done within a short while.
    pub(super) fn turn(&mut self, program: &mut dyn Program) -> Result<Step, ServeError> {
        let worked = match &mut self.state {
            State::Starting(_) => self.go_on_starting(program),
            State::Running(running) => running.turn(&self.settings, &mut self.calls, &mut self.answers, program),
            State::Stopped => {
                let text =
                    "an earlier error stopped the service; roll back any open transaction, and open the service again";
                return Err(ServeError::Store(text.into()));
            }
        };
        if let State::Running(running) = &mut self.state {
            for warning in running.replica.take_warnings() {
                self.settings.warn(warning);
            }
        }
        match worked {
            Ok(step) if !self.is_outdated() => Ok(step),
            Ok(step) => {
                self.start_again(program.store())?;
                Ok(if step == Step::Waiting { Step::Worked } else { step })
            }
            Err(error) => self.recover_from(error, program.store()).map(|()| Step::Worked),
        }
    }

    /// Whether the replica cannot go on from what it has read, as after a restore.
    fn is_outdated(&self) -> bool {
        match &self.state {
            State::Starting(start) => start.is_outdated(&self.calls),
            State::Running(running) => running.has_other_history(&self.calls),
            State::Stopped => false,
        }
    }

    /// Whether a loss may concern only what the replica has read ahead, and not its store.
    fn may_outlive_loss(&self) -> bool {
        match &self.state {
            State::Starting(start) => {
                mutate!(RepeatStart => return false);
                !start.is_store_in_question
            }
            State::Running(_) => true,
            State::Stopped => false,
        }
    }

    /// Starts the replica again if that may get it past `error`. Otherwise it returns the error.
    pub(super) fn recover_from(&mut self, error: ServeError, store: &mut dyn Store) -> Result<(), ServeError> {
        // A cursor that was added after the cut of a restore is lost with it. The start adds it again.
        let has_lost_cursor = error.is_missing_cursor() && self.is_outdated();
        mutate!(AddLostCursor => let has_lost_cursor = false);
        if (error.is_loss() || has_lost_cursor) && self.may_outlive_loss() {
            // The start finds out whether the store is affected, or only what the replica had read ahead.
            return self.start_again(store);
        }
        if matches!(error, ServeError::Store(_)) {
            self.state = State::Stopped;
            return Err(error);
        }
        // If the rollback fails too, the first error is still the cause.
        drop(self.abort_batch(store));
        if error.is_reported() {
            self.state = State::Stopped;
            report_stop(&self.settings);
        }
        Err(error)
    }

    /// Drops all that it has read, and goes back to the last commit.
    fn start_again(&mut self, store: &mut dyn Store) -> Result<(), ServeError> {
        self.abort_batch(store)?;
        let bookmark = match &self.state {
            State::Running(running) => running.replica.bookmark(),
            _ => store.bookmark()?,
        };
        self.answers.reset();
        self.resubscribe(bookmark)?;
        self.state = State::Starting(Start::new(&self.calls));
        Ok(())
    }

    fn resubscribe(&mut self, bookmark: Bookmark) -> Result<(), ServeError> {
        let calls = self.settings.connector.subscribe_at(self.settings.cursor, bookmark)?;
        self.calls.abandon();
        self.calls = calls;
        Ok(())
    }

    fn go_on_starting(&mut self, program: &mut dyn Program) -> Result<Step, ServeError> {
        let State::Starting(start) = &mut self.state else { return Ok(Step::Worked) };
        match start.turn(&self.settings, &mut self.calls, program)? {
            Starting::Waiting => Ok(Step::Waiting),
            Starting::Worked => Ok(Step::Worked),
            Starting::Committed(count) => {
                self.resubscribe(program.store().bookmark()?)?;
                Ok(Step::Committed(count))
            }
            Starting::Done(membership, position) => self.begin_running(*membership, position),
        }
    }

    fn begin_running(&mut self, membership: Membership, position: VotePosition) -> Result<Step, ServeError> {
        let Membership { instance, cursors, votes } = membership;
        let voter = Voter::open(&self.settings, instance, &votes, position.read)?;
        let bookmark = self.calls.bookmark();
        let replica = ServiceReplica::new(self.settings.options.clone(), seed(), bookmark, position);
        self.answers.begin_in(instance);
        self.state = State::Running(Box::new(Running { replica, instance, voter, cursors, started_at: bookmark }));
        Ok(Step::Worked)
    }

    /// Waits until the next turn has something to do, or until `until`.
    pub(super) fn sleep(&self, until: LocalTime) -> Result<(), ServeError> {
        let Running { replica, voter, .. } = match &self.state {
            State::Starting(start) => return start.sleep(&self.calls, until),
            State::Running(running) => &**running,
            State::Stopped => return Ok(()),
        };
        let outcomes = &self.answers.outcomes;
        if (self.calls.is_ready() && replica.room_for_calls() > 0) || outcomes.has_question() {
            return Ok(());
        }
        let tick = clock::monotonic().plus(if replica.is_busy() { BUSY_TICK } else { IDLE_TICK });
        let until = until.min(tick).min(self.calls.due()).min(outcomes.due()).min(voter.due(replica));
        let [votes, sender] = voter.fds();
        poll::any_readable([self.calls.as_fd(), outcomes.as_fd(), votes, sender], until)?;
        Ok(())
    }
}

impl Running {
    fn has_other_history(&self, calls: &Subscription) -> bool {
        self.voter.has_other_history() || calls.position().instance != self.instance
    }

    fn turn(
        &mut self,
        settings: &Settings,
        calls: &mut Subscription,
        answers: &mut Answers,
        program: &mut dyn Program,
    ) -> Result<Step, ServeError> {
        let now = clock::monotonic();
        calls.keep_up()?;
        self.voter.receive(settings, &mut self.replica, now)?;
        // After a restore nothing is applied, until the start has checked the store against the new history.
        let has_other_history = self.has_other_history(calls);
        mutate!(CheckHeldCalls => let has_other_history = false);
        if has_other_history {
            return Ok(Step::Worked);
        }
        self.fetch(calls)?;
        answers.outcomes.poll(Span::default())?;
        answers.probe(&mut self.replica, now)?;

        // While no server is attached, a restore may be losing the waiting calls.
        let is_served = calls.server().is_some();
        mutate!(CheckHeldCalls => let is_served = true);
        let step = if is_served { self.work(settings, program)? } else { Step::Waiting };
        if !is_served && calls.unserved() >= UNSERVED_MAX {
            self.replica.abort_batch(program.store())?;
        }
        let now = clock::monotonic();
        answers.answer(&mut self.replica, program.store(), now)?;
        self.acknowledge(calls, step, now)?;
        Ok(step)
    }

    fn fetch(&mut self, calls: &mut Subscription) -> Result<(), ServeError> {
        let room = self.replica.room_for_calls();
        if room == 0 {
            // A replica that waits must still hear that its cursor or its order is gone.
            return Ok(calls.check()?);
        }
        let batch = calls.take(room)?;
        if !batch.is_empty() {
            self.replica.add_calls(batch);
        } else if calls.is_at_end() {
            self.replica.on_caught_up();
        }
        Ok(())
    }

    /// Lets the replica step until it commits or has to wait, or for a [`SLICE`].
    fn work(&mut self, settings: &Settings, program: &mut dyn Program) -> Result<Step, ServeError> {
        if self.replica.wants_peers() && self.cursors.refresh()? {
            self.replica.on_peers(self.cursors.peers.clone(), clock::monotonic());
        }
        self.replica.on_voters(self.cursors.voters);
        let mut now = clock::monotonic();
        let until = now.plus(SLICE);
        loop {
            let step = self.replica.step(now, program).map_err(|stop| ServeError::of_stop(stop, settings))?;
            now = clock::monotonic();
            self.voter.send(settings, &mut self.replica, now)?;
            if self.replica.wants_peers() {
                return Ok(Step::Worked);
            }
            if step != Step::Worked || now >= until {
                return Ok(step);
            }
        }
    }

    /// Moves both cursors, and keeps the report of a stop up to date.
    fn acknowledge(&mut self, calls: &mut Subscription, step: Step, now: LocalTime) -> Result<(), ServeError> {
        let bookmark = self.replica.bookmark();
        calls.acknowledge(Position::new(self.instance, bookmark.position().seq).into())?;
        if self.replica.is_ramping_up() && matches!(step, Step::Committed(_)) {
            // The next call may be one that kills the process. A few restarts then leave the cursor right before it,
            // which shows it to the operator.
            calls.wait_acked(ACK_WAIT)?;
        }
        if self.replica.take_overruled() {
            self.cursors.note_overruled(now);
        }
        if self.replica.lacks_room_for_votes() && calls.server().is_some() {
            self.cursors.raise_quota_of_votes(now)?;
        }
        // A listing takes a trip through the order, for which no other shard should have to wait.
        if !self.replica.is_batch_open() && calls.server().is_some() {
            let VotePosition { read, compared, data, .. } = self.replica.position();
            let differs = data != DataState::Sound;
            self.cursors.refresh_if_due(read.get(), differs, now)?;
            // A reported stop is over once the replica has compared a further call, or has none left.
            let is_done = !self.replica.is_busy() && calls.is_at_end() && compared == bookmark.landmark.order;
            self.cursors.update_report(differs, compared > self.started_at.landmark.order || is_done, now)?;
        }
        self.voter.acknowledge(&self.replica, &self.cursors)
    }
}
