//! One wait for a store. Its driver reads the store and sleeps, so it serves threads and event loops alike.
//!
//! **Invariant** (R-APPLIED): it ends only on a bookmark that the servers have confirmed, and that has reached an end
//! of the sequence for which they were asked after the wait began.
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;

use ordain_os::{clock, poll};
use ordain_service::{DataState, VotePosition};
use ordain_types::{Instance, LocalTime, NodeId, Span, mutate};
use ordain_wire::history::Ancestry;

use super::asker::{Answer, Asker, Question};
use super::error::{FreshError, Obstacle};
use super::pool::{Lease, Pool};
use crate::subscription::bookmark::{Bookmark, Position};
use crate::subscription::error::SubscriptionError;

/// The pause between two readings of the store is this fraction of the time waited, within these bounds.
const PAUSE_DIVISOR: u64 = 4;
const PAUSE_MIN: Span = Span::micros(100);
const PAUSE_MAX: Span = Span::millis(20);
/// How often the servers are asked while the store is behind. A restore may have lost the calls that it lacks.
const ASK_EVERY: Span = Span::millis(500);

/// What the driver of a [`FreshWait`] does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreshStep {
    /// It calls [`FreshWait::on_bookmark`] or [`FreshWait::on_never_served`].
    ReadBookmark,
    /// It calls [`FreshWait::on_votes`].
    ReadVotes,
    /// It waits until [`FreshWait::socket`] is readable, or until [`FreshWait::due`].
    Sleep,
    /// The store is fresh.
    Done,
}

#[derive(Debug)]
enum Phase {
    /// The bookmark is read at this time.
    Read(LocalTime),
    /// The servers are asked at this time, if the pool has an asker to lend.
    AskServers(LocalTime),
    AwaitAnswer(Lease, Question),
    /// The bookmark is from before a restore, which may have lost a vote on which the store rests.
    CheckVotes {
        running: Instance,
        ancestry: Box<Ancestry>,
    },
    /// The store has all calls, but its replica may have marked its data as different from a peer's (R-COMPARE).
    CheckData,
    Done,
}

/// See [`FreshReader::wait_applied`](crate::FreshReader::wait_applied), which drives one.
#[derive(Debug)]
pub struct FreshWait {
    pool: Arc<Pool>,
    service: NodeId,
    begun_at: LocalTime,
    deadline: LocalTime,
    phase: Phase,
    /// The store's, as it was read last.
    bookmark: Bookmark,
    /// How far the store must come.
    target: Option<Position>,
    ask_at: LocalTime,
    /// What the last reading or answer has shown to be missing.
    obstacle: Option<Obstacle>,
}

impl FreshWait {
    pub(super) fn new(pool: Arc<Pool>, service: NodeId, timeout: Span) -> Self {
        let now = clock::monotonic();
        Self {
            pool,
            service,
            begun_at: now,
            deadline: now.plus(timeout),
            phase: Phase::Read(now),
            bookmark: Bookmark::START,
            target: None,
            ask_at: now,
            obstacle: None,
        }
    }

    /// Continues an earlier wait, which had this [target](Self::target).
    #[must_use]
    pub fn with_target(self, target: Option<Position>) -> Self {
        Self { target, ..self }
    }

    /// How far the store must come, once the servers have said so.
    #[must_use]
    pub const fn target(&self) -> Option<Position> {
        self.target
    }

    /// Whether [`Self::on_votes`] could read this text.
    #[must_use]
    pub fn can_read_votes(text: &str) -> bool {
        VotePosition::basis_in(text).is_ok() && VotePosition::read(text).is_ok()
    }

    /// Goes as far as it can without the store, and without waiting.
    #[doc(hidden)]
    pub fn step(&mut self) -> Result<FreshStep, FreshError> {
        let now = clock::monotonic();
        if matches!(self.phase, Phase::AskServers(at) if at <= now) {
            self.borrow_asker(now)?;
        }
        if let Phase::AwaitAnswer(lease, question) = &mut self.phase {
            let answer = lease.asker().poll(question, now)?;
            if let Some(answer) = answer {
                self.on_answer(answer, now)?;
            }
        }
        match self.phase {
            Phase::Done => Ok(FreshStep::Done),
            Phase::CheckData => Ok(FreshStep::ReadVotes),
            _ if now >= self.deadline => Err(self.timed_out()),
            Phase::Read(at) if at <= now => Ok(FreshStep::ReadBookmark),
            Phase::CheckVotes { .. } => Ok(FreshStep::ReadVotes),
            Phase::Read(_) | Phase::AskServers(_) | Phase::AwaitAnswer(..) => Ok(FreshStep::Sleep),
        }
    }

    /// Takes the store's bookmark, and decides whether to read it again, or to ask the servers.
    #[doc(hidden)]
    pub fn on_bookmark(&mut self, bookmark: Bookmark) -> Result<(), FreshError> {
        let applied = crate::subscription::error::position_in(bookmark, Some(self.service))?.seq;
        let now = clock::monotonic();
        self.bookmark = bookmark;
        if let Some(target) = self.target.filter(|target| applied < target.seq) {
            self.obstacle = Some(Obstacle::Behind { applied, needed: target.seq });
            // Read the store again, but ask the servers now and then: a restore may have lost the calls that it lacks.
            self.phase = if now < self.ask_at { Phase::Read(self.after_pause(now)) } else { Phase::AskServers(now) };
            return Ok(());
        }
        // The store is no obstacle any more. Whether a replica has come, only the servers can tell.
        if !matches!(self.obstacle, Some(Obstacle::NoReplica)) {
            self.obstacle = None;
        }
        // Even a store that has caught up needs the servers to confirm its bookmark: its calls may be ones that a
        // restore has lost.
        self.phase = Phase::AskServers(now);
        Ok(())
    }

    /// The store has no bookmark, not even the first. Its replica may be about to start.
    pub fn on_never_served(&mut self) {
        self.obstacle = Some(Obstacle::NeverServed);
        self.phase = Phase::Read(self.after_pause(clock::monotonic()));
    }

    /// Takes the store's position among the votes, and fails if that marks its data as different.
    ///
    /// After a restore, it also fails if `basis` is lost, the last vote on which the store's commits depend. Otherwise
    /// the servers are asked again, with the bookmark moved to the running instance.
    #[doc(hidden)]
    pub fn on_votes(&mut self, text: &str) -> Result<(), FreshError> {
        if VotePosition::read(text)?.is_some_and(|position| position.data != DataState::Sound) {
            return Err(FreshError::Differs);
        }
        if matches!(self.phase, Phase::CheckData) {
            self.phase = Phase::Done;
        }
        let Phase::CheckVotes { running, ref ancestry } = self.phase else { return Ok(()) };
        let position = self.bookmark.position().seq;
        let basis = VotePosition::basis_in(text)?;
        mutate!(ConfirmVotes => let basis = Bookmark::START);
        if let Some(cut) = ancestry.cut_of(basis.position().instance)
            && basis.landmark.order > cut.order
        {
            // The call is decided anew, perhaps otherwise than this store has it (R-KEEP-VOTES).
            return Err(SubscriptionError::BeyondCut { position, cut, running }.into());
        }
        let continued = Bookmark::new(Some(self.service), Position::new(running, position));
        // The new bookmark keeps the landmark, by which the servers check that they have the store's last call.
        self.bookmark = continued.knowing(self.bookmark.landmark);
        self.phase = Phase::AskServers(clock::monotonic());
        Ok(())
    }

    /// The socket on which an answer is awaited. After the next step it may be another wait's.
    pub fn socket(&mut self) -> Option<BorrowedFd<'_>> {
        let Phase::AwaitAnswer(lease, _) = &mut self.phase else { return None };
        Some(Asker::as_fd(lease.asker()))
    }

    /// When the next step is due.
    #[must_use]
    pub fn due(&self) -> LocalTime {
        let due = match &self.phase {
            Phase::Read(at) | Phase::AskServers(at) => *at,
            Phase::AwaitAnswer(_, question) => question.send_at,
            // A time in the past means at once.
            Phase::CheckVotes { .. } | Phase::CheckData | Phase::Done => self.begun_at,
        };
        due.min(self.deadline)
    }

    /// Blocks until the next step has something to do, or until `until`.
    #[doc(hidden)]
    pub fn sleep(&mut self, until: LocalTime) -> Result<(), FreshError> {
        let until = until.min(self.due());
        match self.socket() {
            Some(socket) => poll::readable(socket, until)?,
            None => poll::any_readable([], until)?,
        };
        Ok(())
    }

    fn after_pause(&self, now: LocalTime) -> LocalTime {
        let pause = Span::new(now.since(self.begun_at).get() / PAUSE_DIVISOR);
        now.plus(pause.clamp(PAUSE_MIN, PAUSE_MAX))
    }

    fn borrow_asker(&mut self, now: LocalTime) -> Result<(), FreshError> {
        let Some(mut lease) = self.pool.lend()? else {
            self.phase = Phase::AskServers(self.after_pause(now));
            return Ok(());
        };
        let question = lease.asker().begin(self.service, self.bookmark, now);
        self.phase = Phase::AwaitAnswer(lease, question);
        Ok(())
    }

    fn on_answer(&mut self, answer: Answer, now: LocalTime) -> Result<(), FreshError> {
        match answer {
            Answer::End(end) => self.on_end(end, now)?,
            Answer::Restored { running, ancestry } => self.phase = Phase::CheckVotes { running, ancestry },
            Answer::NoReplica => {
                self.obstacle = Some(Obstacle::NoReplica);
                self.phase = Phase::Read(now.plus(PAUSE_MAX));
            }
        }
        Ok(())
    }

    fn on_end(&mut self, end: Position, now: LocalTime) -> Result<(), SubscriptionError> {
        let applied = self.bookmark.position().seq;
        // The bookmark was read before the question, so this is no lag of the server.
        if applied > end.seq {
            return Err(SubscriptionError::PastTheEnd { position: applied, last: end.seq });
        }
        // The first end stays the target, or the wait for a busy service would never end.
        let target = self.target.filter(|first| first.instance == end.instance && first.seq <= end.seq).unwrap_or(end);
        if applied >= target.seq {
            self.phase = Phase::CheckData;
            return Ok(());
        }
        self.target = Some(target);
        self.ask_at = now.plus(ASK_EVERY);
        self.obstacle = Some(Obstacle::Behind { applied, needed: target.seq });
        self.phase = Phase::Read(now);
        Ok(())
    }

    /// The error for a wait that is given up now.
    #[must_use]
    pub fn timed_out(&self) -> FreshError {
        let of_phase = match &self.phase {
            Phase::AwaitAnswer(_, question) => question.obstacle,
            Phase::AskServers(_) => Obstacle::NoSocket,
            _ => Obstacle::Silence,
        };
        let obstacle = self.obstacle.unwrap_or(of_phase);
        FreshError::Timeout(format!(
            "timed out waiting for this database of participant {} to catch up: {obstacle}",
            self.service
        ))
    }
}
