//! A replica of a service: applies a participant's transactions with the user's function, and gives their results.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`Service`]: the loop around a subscription and a responder |
//! | `call` | what the function gets, and its verdicts |
//! | `store` | what is committed |
//!
//! **Invariants** (R-SERVE): each transaction takes effect once, in its order. A result is given, and a transaction
//! acknowledged, only after its commit.
//! **Limits**: [`BATCH_MAX`] transactions in a commit, and as many questions between two commits.

mod call;
mod store;

use std::error::Error;
use std::os::fd::AsFd as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{fmt, io};

use ordain_os::{clock, poll};
use ordain_types::{LocalTime, NodeId, OrderNo, Span, Timestamp};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::relay::OUTCOME_MAX;

pub use self::call::{Call, Failure};
use self::call::{Verdicts, check_length};
pub use self::store::{Commit, Record, Store, StoreError};
use crate::connector::Connector;
use crate::outcomes::blocking::Outcomes;
use crate::outcomes::error::OutcomeError;
use crate::outcomes::ticket::Ticket;
use crate::query::error::QueryError;
use crate::query::registry::{CursorOptions, Registry, RegistryError};
use crate::subscription::batch::{Batch, Transaction};
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Bookmark;
use crate::subscription::error::SubscriptionError;
use crate::warnings::Warnings;

const BATCH_MAX: usize = 1_000;
/// The numbers of the outcomes that a service gives.
const RESULT: u8 = 0;
const VERDICT: u8 = 1;
/// As long as the archive keeps a transaction's place by default.
const KEEP_RESULTS: Span = Span::secs(7 * 24 * 3_600);
/// The longest time between two deletions of expired results.
const EXPIRE_EVERY: Span = Span::secs(60);
/// How long one attempt to add the cursor takes, and how often a replica that waits for a verdict acknowledges.
const ADD_WAIT: Span = Span::secs(1);
const ACK_EVERY: Span = Span::millis(50);

/// Why a replica has stopped. Its store has the state of its last commit, once what is open has been rolled back.
#[non_exhaustive]
pub enum ServeError {
    /// The store has failed.
    Store(StoreError),
    /// The replica cannot go on from its bookmark. After a restore this is [`SubscriptionError::BeyondCut`], with the cut.
    Subscription(SubscriptionError),
    /// The cursor does not exist, and cannot be added.
    Cursor(RegistryError),
    /// Results cannot be given, or a verdict cannot come.
    Outcome(OutcomeError),
    /// A socket failed, or the wait was interrupted.
    Io(io::Error),
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => write!(f, "this replica stops for a fault of its own: {error}"),
            Self::Subscription(SubscriptionError::Gone { next, oldest }) => write!(
                f,
                "this replica needs transaction {next} of its sequence, but the servers' oldest is {oldest}; start it \
                 from a new copy of another replica's store"
            ),
            Self::Subscription(error) => write!(f, "{error}"),
            Self::Cursor(error @ RegistryError::MayNotAdminister(id)) => {
                write!(f, "{error}, or run `ordain participant add {id} --cursor NAME` with this replica's name")
            }
            Self::Cursor(error) => write!(f, "cannot add the replica's cursor: {error}"),
            Self::Outcome(OutcomeError::Changed) => f.write_str(
                "the function gave another verdict when it ran again for the same transaction; make it deterministic",
            ),
            Self::Outcome(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket: {error}"),
        }
    }
}

impl Error for ServeError {}

ordain_types::error_from!(
    ServeError: Store(StoreError), Subscription(SubscriptionError), Outcome(OutcomeError), Io(io::Error)
);

ordain_types::debug_as_text!(ServeError);

/// One replica of a service. It has no thread, and works only during its calls. `docs/develop/services.md` is the guide.
#[derive(Debug)]
pub struct Service<S> {
    store: S,
    cursor: CursorId,
    own: NodeId,
    feed: Subscription,
    outcomes: Outcomes,
    /// Until the cursor is known to exist, and since when the servers have not let it be added.
    registry: Option<(Registry, Option<LocalTime>)>,
    warnings: Warnings,
    committed: Bookmark,
    /// A batch whose rest waits for a verdict.
    paused: Option<Paused>,
    /// Those that have come for the next transaction.
    verdicts: Verdicts,
    keep_results: Span,
    expired_at: Timestamp,
    is_broken: bool,
}

#[derive(Debug)]
struct Paused {
    batch: Batch,
    /// Whose verdict, and the id of that question.
    awaited: (NodeId, u32),
    /// This participant's verdict, which is stored only with the result.
    given: Option<(Ticket, Vec<u8>)>,
}

impl Connector {
    /// Opens a replica of the participant that `cursor` names, from the bookmark in `store`. It does not wait for a
    /// server. The cursor is added if it does not exist; give each replica its own.
    ///
    /// # Errors
    /// If the cursor has no participant or no name, the store fails, or no socket can be created.
    pub fn service<S: Store>(&self, cursor: CursorId, mut store: S) -> Result<Service<S>, ServeError> {
        let own =
            cursor.participant().filter(|_| cursor.is_named()).ok_or(ServeError::Cursor(RegistryError::Unnamed))?;
        let committed = store.bookmark()?;
        let reader = self.reader(ADD_WAIT).map_err(|error| ServeError::Cursor(RegistryError::Query(error)))?;
        Ok(Service {
            store,
            cursor,
            own,
            feed: self.subscribe_at(cursor, committed)?,
            outcomes: self.outcomes(Some(own))?,
            registry: Some((reader.into(), None)),
            warnings: self.warnings.clone(),
            committed,
            paused: None,
            verdicts: Vec::new(),
            keep_results: KEEP_RESULTS,
            expired_at: Timestamp::default(),
            is_broken: false,
        })
    }
}

impl<S: Store> Service<S> {
    /// Sets how long a result is stored, by the timestamps of later transactions. Default: seven days.
    #[must_use]
    pub fn keep_results(self, span: Span) -> Self {
        Self { keep_results: span, ..self }
    }

    /// The store. Between two calls it has the state of the last commit.
    pub const fn store(&mut self) -> &mut S {
        &mut self.store
    }

    /// Applies transactions until something stops the replica. `function` must depend on nothing but the store and the
    /// call, so that all replicas agree. If it fails or panics, and does so again, its effects are undone and its
    /// caller gets an error.
    ///
    /// # Errors
    /// Why the replica has stopped. An [`Interrupter`](ordain_os::poll::Interrupter) stops it from outside.
    pub fn serve(
        &mut self,
        mut function: impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
    ) -> Result<std::convert::Infallible, ServeError> {
        loop {
            self.poll(Span::secs(3_600), &mut function)?;
        }
    }

    /// Like [`Service::serve`], but returns after one commit, or after `wait`, with the number of transactions applied.
    ///
    /// # Errors
    /// Why the replica has stopped. After a failure of the store, only a new one can go on.
    pub fn poll(
        &mut self,
        wait: Span,
        mut function: impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
    ) -> Result<usize, ServeError> {
        if self.is_broken {
            return Err(ServeError::Store(
                "it has stopped amid a batch; roll it back, and open the service again".into(),
            ));
        }
        let until = clock::monotonic().plus(wait);
        loop {
            self.answer()?;
            let batch = self.next_batch()?;
            let applied = batch.map_or(Ok(0), |batch| self.apply(batch, &mut function))?;
            let now = clock::monotonic();
            if applied > 0 || now >= until {
                return Ok(applied);
            }
            let due = if self.outcomes.has_question() { now } else { self.outcomes.due().min(until) };
            if self.paused.is_some() {
                poll::readable(self.outcomes.as_fd(), due.min(now.plus(ACK_EVERY)))?;
            } else {
                let sleep = Span::new(u64::try_from(self.feed.sleep_max().as_nanos()).unwrap_or(u64::MAX));
                poll::any_readable([self.feed.as_fd(), self.outcomes.as_fd()], due.min(now.plus(sleep)))?;
            }
        }
    }

    /// The transactions that can be applied now. The first few may be committed already.
    fn next_batch(&mut self) -> Result<Option<Batch>, ServeError> {
        if let Some(Paused { awaited: (participant, id), .. }) = self.paused {
            self.feed.wait_acked(Span::default())?;
            let verdict = match self.outcomes.take(id) {
                None => return Ok(None),
                Some(Err(OutcomeError::Failed(reason))) => Err(reason),
                Some(verdict) => Ok(verdict.inspect_err(|_| self.is_broken = true)?),
            };
            self.verdicts.push((participant, verdict));
            return Ok(self.paused.take().map(|paused| paused.batch));
        }
        if !self.has_cursor()? {
            return Ok(None);
        }
        let batch = self.feed.next_batch(BATCH_MAX, Span::default())?;
        if batch.is_empty() && self.feed.is_ack_due() {
            self.feed.acknowledge(batch.bookmark())?;
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// Adds the cursor, but only once a server has accepted the bookmark: one from beyond a cut would start it too late.
    fn has_cursor(&mut self) -> Result<bool, ServeError> {
        let Some((registry, since)) = &mut self.registry else { return Ok(true) };
        if !self.feed.is_accepted()? {
            return Ok(false);
        }
        let now = clock::monotonic();
        match registry.add_cursor(self.cursor, CursorOptions::default().with_after(self.committed.position().seq)) {
            Ok(_) => self.registry = None,
            Err(RegistryError::Query(QueryError::Io(error))) => return Err(error.into()),
            Err(
                error @ (RegistryError::Undecided
                | RegistryError::Query(
                    QueryError::Unreachable | QueryError::NotMember(_) | QueryError::Overloaded(_),
                )),
            ) => {
                if self.warnings.is_due(now.since(*since.get_or_insert(now))) {
                    self.warnings.say(format_args!("the replica waits until {} is added: {error}", self.cursor));
                }
                poll::pause(ACK_EVERY)?;
            }
            Err(error) => return Err(ServeError::Cursor(error)),
        }
        Ok(self.registry.is_none())
    }

    /// Applies and commits a batch, as far as the verdicts allow.
    fn apply(
        &mut self,
        batch: Batch,
        function: &mut impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
    ) -> Result<usize, ServeError> {
        let (mut records, mut bookmark, mut stop) = (Vec::with_capacity(batch.len()), self.committed, None);
        self.is_broken = true;
        let committed = self.committed.position().seq;
        for transaction in batch.iter().skip_while(|transaction| transaction.seq <= committed) {
            let (record, missing) = self.run(transaction, function)?;
            // A failure by chance, such as a signal's, would be this replica's alone.
            if let (Err(reason), None) = (record.result(), missing)
                && !matches!(self.run(transaction, function)?, (Record { result: Err(_), .. }, None))
            {
                let text = format!("the function failed once, but not when it ran again: {reason}");
                return Err(ServeError::Store(text.into()));
            }
            if let Some(participant) = missing {
                stop = Some((participant, record));
                break;
            }
            self.verdicts.clear();
            records.push((transaction.ts, record));
            bookmark = transaction.bookmark();
        }
        let expire_before = records.last().and_then(|(ts, _)| self.expiry(*ts));
        self.store.commit(&Commit { bookmark, records: &records, expire_before })?;
        self.committed = bookmark;
        for (_, record) in &records {
            self.outcomes.queue(&record.ticket, RESULT, record.result())?;
            if record.ticket.participants.len() > 1 {
                self.outcomes.queue(&record.ticket, VERDICT, record.verdict())?;
            }
        }
        if let Some((participant, Record { ticket, verdict, .. })) = stop {
            let awaited = (participant, self.outcomes.ask(&ticket, participant, VERDICT, Span::new(u64::MAX))?);
            verdict.iter().try_for_each(|verdict| self.outcomes.queue(&ticket, VERDICT, Ok(verdict)))?;
            self.paused = Some(Paused { batch, awaited, given: verdict.map(|verdict| (ticket, verdict)) });
        }
        self.is_broken = false;
        self.outcomes.flush();
        if !records.is_empty() {
            self.feed.acknowledge(bookmark)?;
        }
        Ok(records.len())
    }

    /// Runs the function once. Returns what it has given, and whose verdict it lacks.
    fn run(
        &mut self,
        transaction: Transaction<'_>,
        function: &mut impl FnMut(&mut S, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
    ) -> Result<(Record, Option<NodeId>), StoreError> {
        self.store.savepoint()?;
        let mut call = Call { transaction, own: self.own, verdicts: &self.verdicts, verdict: None, missing: None };
        let returned =
            catch_unwind(AssertUnwindSafe(|| function(&mut self.store, &mut call))).unwrap_or_else(|panic| {
                let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
                Err(format!("the function panicked: {}", text.unwrap_or("without a message")).into())
            });
        let result = match returned.and_then(|result| check_length("result", &result).map(|()| result)) {
            Ok(result) => Ok(result),
            Err(Failure::Call(reason)) => Err(reason[..reason.floor_char_boundary(OUTCOME_MAX)].to_owned()),
            Err(Failure::Store(error)) => return Err(error),
        };
        if result.is_ok() && call.missing.is_none() { self.store.keep() } else { self.store.undo() }?;
        Ok((Record { ticket: transaction.ticket(), result, verdict: call.verdict }, call.missing))
    }

    /// The time before which results have expired, if it is time to delete them.
    fn expiry(&mut self, newest: Timestamp) -> Option<Timestamp> {
        let is_due = newest.get().saturating_sub(self.expired_at.get()) >= EXPIRE_EVERY.min(self.keep_results).get();
        is_due.then(|| {
            self.expired_at = newest;
            Timestamp::new(newest.get().saturating_sub(self.keep_results.get()))
        })
    }

    /// Answers the questions that the responder's memory cannot.
    fn answer(&mut self) -> Result<(), ServeError> {
        self.outcomes.poll(Span::default())?;
        // A bookmark that was made from a bare position has no order number.
        let last = Some(self.committed.landmark.order).filter(|order| *order != OrderNo::default());
        for _ in 0..BATCH_MAX {
            let Some(question) = self.outcomes.next_question()? else { break };
            let given = self.paused.as_ref().and_then(|paused| paused.given.as_ref());
            if let Some((ticket, verdict)) = given.filter(|(ticket, _)| ticket.order() == question.order) {
                self.outcomes.queue(ticket, VERDICT, Ok(verdict))?;
            } else if question.number <= VERDICT
                && last.is_none_or(|last| question.order <= last)
                && let Some(record) = self.store.find(question.order)?
            {
                let outcome = if question.number == RESULT { record.result() } else { record.verdict() };
                self.outcomes.queue(&record.ticket, question.number, outcome)?;
            }
        }
        self.outcomes.flush();
        Ok(())
    }
}
