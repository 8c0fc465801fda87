//! The [`Store`] on an SQL connection.
//!
//! **Invariants.** A batch is one database transaction, and only [`Store::commit`] commits it. A call shares it with
//! earlier ones only if the [`Dialect`] says that it cannot tell. A failure is judged only in a run that is alone in
//! its transaction, on a connection that was restored after the call's last failure.
use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{OrderNo, Timestamp};

use super::compare::{Comparer, Reader};
use super::dialect::{Checked, Dialect, Run, Undo, Unknown, misuse, rolled_back};
use super::faults::{Claim, Exception, OpenError};
use super::host::{Host, OnFailure, Sql, columns, parse};
use super::postgres::Postgres;
use super::sqlite::Sqlite;
use super::tables::{Expiry, OPEN, Tables};
use crate::call::Call;
use crate::record::Record;
use crate::slice::{Slice, TableRange};
use crate::store::{BatchLost, CallsLost, Commit, Failure, Kept, Store, StoreError, StoredId};

/// The state of the connection's transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Closed,
    /// A commit may have begun the next one, which holds neither a lock nor a snapshot.
    Empty,
    /// A query may have opened one.
    Reading,
    /// It has locked the bookmark for a batch that has no call, or no longer. The next call usually follows at once.
    Unused,
    /// It has locked the bookmark for a batch.
    Open,
}

/// A replica's store in the database of a [`Host`], whose function [`SqlStore::apply`] runs.
pub struct SqlStore<'h> {
    host: &'h mut dyn Host,
    dialect: Box<dyn Dialect>,
    tables: Tables,
    state: State,
    expiry: Expiry,
    comparer: Comparer,
    /// The call for which the function has run last.
    running: OrderNo,
    /// Whether the transaction may have changes that were neither kept nor undone.
    is_dirty: bool,
    /// Whether the function's last run has failed.
    has_failed: bool,
    /// The call after whose failure the connection was restored, until the next commit.
    retried: Option<OrderNo>,
    /// Whether a failure of the running call is worth a line in the log.
    on_failure: OnFailure,
    /// The calls that the open batch has kept.
    kept: Vec<OrderNo>,
    /// The call after this one has rolled back the transaction, so next time this one must be committed first.
    commit_after: Option<OrderNo>,
}

/// Asks the database what it is. Each refuses the other's question.
fn dialect_of(host: &mut dyn Host, participant: u32) -> Sql<Box<dyn Dialect>> {
    let version = ask(host, "SELECT version()")?.unwrap_or_default();
    let number = version.strip_prefix("PostgreSQL ").unwrap_or_default();
    let major: String = number.chars().take_while(char::is_ascii_digit).collect();
    // `COMMIT AND CHAIN` came with version 12.
    if major.parse().is_ok_and(|major: u32| major >= 12) {
        return Ok(Box::new(Postgres::open(host, participant)?));
    }
    if ask(host, "SELECT sqlite_version()")?.is_some() {
        return Ok(Box::new(Sqlite::default()));
    }
    Ok(Box::new(Unknown))
}

fn ask(host: &mut dyn Host, question: &str) -> Sql<Option<String>> {
    match host.value(question) {
        // The database does not know the question. Its error may have aborted the transaction.
        Err(refusal) if !refusal.is_local() => {
            host.rollback()?;
            Ok(None)
        }
        answer => answer,
    }
}

impl<'h> SqlStore<'h> {
    /// Creates the library's tables if they are missing, and recovers from a crash.
    pub fn open(host: &'h mut dyn Host, participant: u32) -> Result<Self, OpenError> {
        // The program may have made its tables without a commit. The query reports it if that has failed.
        host.query("SELECT 1")?;
        host.commit()?;
        let mut dialect = dialect_of(host, participant)?;
        let tables = Tables::open(host, participant, dialect.layout())?;
        dialect.recover(host)?;
        host.commit()?;
        Ok(Self {
            host,
            dialect,
            tables,
            state: State::Closed,
            expiry: Expiry::Done,
            comparer: Comparer::default(),
            running: OrderNo::default(),
            is_dirty: false,
            has_failed: false,
            retried: None,
            on_failure: OnFailure::Log,
            kept: Vec::new(),
            commit_after: None,
        })
    }

    /// Runs the user's function.
    pub fn apply(&mut self, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
        self.running = call.order;
        self.on_failure = if call.is_tentative { OnFailure::StayQuiet } else { OnFailure::Log };
        let applied = self.run_until_it_counts(call).map_err(Failure::Store)?;
        applied.map_err(|exception| self.failure_of(exception))
    }

    /// Returns what the function has returned or raised. A dialect has only a few reasons for another run.
    fn run_until_it_counts(&mut self, call: &mut Call<'_>) -> Result<Sql<Vec<u8>>, StoreError> {
        loop {
            self.prepare_run(call)?;
            // The function gets a copy, so that a run that does not count leaves no verdict.
            let mut verdicts = call.verdicts_mut().clone();
            let applied = self.host.apply(call, &mut verdicts, self.on_failure);
            let run = match applied.as_ref().err() {
                Some(raised) if raised.is_fatal() => Run::Counts,
                raised => self.dialect.after_run(self.host, raised, self.kept.len())?,
            };
            let ended = match run {
                Run::Again => {
                    self.undo()?;
                    continue;
                }
                Run::Counts => applied,
                Run::Fails(exception) => Err(self.logged(exception)),
            };
            *call.verdicts_mut() = verdicts;
            return Ok(ended);
        }
    }

    /// Logs a failure that the function has not raised. The host logs those itself, with their tracebacks.
    fn logged(&mut self, exception: Exception) -> Exception {
        if self.on_failure == OnFailure::Log && self.is_retry() {
            self.host.warn(&format!("transaction {} failed: {exception}", self.running));
        }
        exception
    }

    fn is_retry(&self) -> bool {
        self.kept.is_empty() && self.retried == Some(self.running)
    }

    /// R-EVIDENCE: whose failure an exception is. The replica lets [`Failure::Call`] count only after a second run.
    fn failure_of(&mut self, exception: Exception) -> Failure {
        if exception.is_fatal() {
            return Failure::Store(exception.into());
        }
        // Also a function that turns every error of its database into a decline must not hide a full disk.
        let may_decline = match exception.claim() {
            None => true,
            Some(_) if !self.is_retry() => false,
            Some(claim) => match self.confirms(claim) {
                Ok(false) => true,
                Ok(true) => return Failure::Store(exception.into()),
                Err(error) => return Failure::Store(error),
            },
        };
        if let Some(text) = exception.decline().filter(|_| may_decline) {
            return Failure::Declined(text.to_owned());
        }
        self.has_failed = true;
        Failure::Call(exception.reason(self.running))
    }

    fn confirms(&mut self, claim: Claim) -> Result<bool, StoreError> {
        self.abandon()?;
        self.note_reading()?;
        let is_confirmed = self.dialect.confirms(self.host, claim)?;
        self.end_reading()?;
        Ok(is_confirmed)
    }

    /// The failure of a call whose function has returned.
    fn failure_of_check(&mut self, exception: Exception) -> Failure {
        self.dialect.note_failure(&exception);
        let exception = self.logged(exception);
        self.failure_of(exception)
    }

    /// The run before this one may have ended the transaction.
    fn prepare_run(&mut self, call: &Call<'_>) -> Sql<()> {
        self.is_dirty = true;
        self.begin()?;
        self.dialect.before_run(self.host, call, self.kept.len())
    }

    /// Says why a call cannot be undone. That stops the replica, so the transaction may end.
    fn explain(&mut self, symptom: Exception) -> Exception {
        if symptom.is_local() {
            return symptom;
        }
        // A connection that lives may refuse this too, if it has no transaction. Only the query tells.
        drop(self.host.rollback());
        if self.host.query("SELECT 1").is_ok() {
            return misuse(symptom);
        }
        Exception::found(format_args!(
            "the connection to the database is lost ({symptom}); start the replica again when the database is back"
        ))
    }

    /// Names the tables in which replicas may differ.
    pub fn set_local_tables(&mut self, names: Vec<String>) {
        self.dialect.set_local_tables(&names);
        self.comparer.local_tables = names;
    }

    /// Reads the user's tables in a transaction of its own. `None` if the library cannot hash them in this database.
    fn read_tables<T>(&mut self, read: impl FnOnce(&mut Comparer, &mut Reader<'_>) -> Sql<T>) -> Sql<Option<T>> {
        let Some(hashing) = self.dialect.hashing() else { return Ok(None) };
        self.note_reading()?;
        let found = read(&mut self.comparer, &mut Reader::begin(self.host, &mut *self.dialect, hashing)?)?;
        self.end_reading()?;
        Ok(Some(found))
    }

    /// Whether the host wants the replica to go on.
    pub fn goes_on(&mut self) -> Sql<bool> {
        self.host.goes_on()
    }

    /// Warnings about what cannot be deterministic, or cannot be undone.
    pub fn hazards(&mut self) -> Sql<Vec<String>> {
        self.note_reading()?;
        self.dialect.hazards(self.host)
    }

    fn note_reading(&mut self) -> Sql<()> {
        self.unlock_if_unused()?;
        assert!(self.state != State::Open, "the store is read only between batches");
        self.state = State::Reading;
        Ok(())
    }

    /// The lock has marked the bookmark as open, which no commit may store.
    fn unlock_if_unused(&mut self) -> Sql<()> {
        if self.state == State::Unused {
            self.dialect.unlock(self.host)?;
            self.state = State::Reading;
        }
        Ok(())
    }

    /// Ends a transaction without calls that may hold locks or a snapshot, so that it holds up no maintenance.
    pub fn end_reading(&mut self) -> Sql<()> {
        self.unlock_if_unused()?;
        if self.state == State::Reading {
            // A rollback would make psycopg forget its prepared statements.
            self.host.commit()?;
            self.state = State::Closed;
        }
        Ok(())
    }

    /// Also ends an empty transaction, for which a server may have a timeout. That costs the next call a round trip.
    pub fn rest(&mut self) -> Sql<()> {
        if self.state == State::Empty {
            self.state = State::Reading;
        }
        self.end_reading()
    }

    /// Makes sure of the batch's transaction.
    fn begin(&mut self) -> Sql<()> {
        match std::mem::replace(&mut self.state, State::Open) {
            State::Open | State::Unused => Ok(()),
            State::Closed | State::Empty | State::Reading => {
                self.dialect.begin(self.host, &self.tables.lock()).inspect_err(|_| self.is_dirty = true)
            }
        }
    }

    /// Whether a commit must protect this call, because last time a later one has rolled back their transaction.
    ///
    /// A batch may keep other calls when it runs again, so any call from `commit_after` on counts. Until a commit
    /// passes that number, each further loss therefore lowers it, and losses cannot repeat for ever.
    fn must_commit_after(&self, order: OrderNo) -> bool {
        self.commit_after.is_some_and(|last_kept| order >= last_kept)
    }

    /// Fails the call if its transaction was rolled back under it.
    fn require_open(&mut self) -> Sql<()> {
        if self.tables.read_bookmark(self.host)?.is_some_and(|bookmark| bookmark.starts_with(OPEN)) {
            return Ok(());
        }
        Err(rolled_back())
    }

    /// Undoes the running call by rolling back its whole transaction.
    ///
    /// If earlier calls are undone with it, this returns `BatchLost`, which makes the replica replay them. The replay
    /// commits after the last of them (`commit_after`), so that the failing call cannot undo them again.
    fn roll_back_for_replay(&mut self) -> Result<(), StoreError> {
        let last_kept = self.kept.last().copied();
        self.abandon()?;
        // A batch that has kept no call has lost nothing, so it goes on in a new transaction.
        if last_kept.is_none() {
            return Ok(());
        }
        self.commit_after = last_kept;
        Err(BatchLost.into())
    }

    /// Rolls back the whole transaction.
    fn abandon(&mut self) -> Result<(), StoreError> {
        self.kept.clear();
        self.is_dirty = false;
        self.dialect.abandon(self.host).map_err(|error| self.explain(error))?;
        self.state = State::Reading;
        // The rollback restores the bookmark that was last written, unless the function has committed.
        if self.tables.read_bookmark(self.host)?.as_ref() != Some(&self.tables.bookmark) {
            return Err(misuse("a call cannot be undone").into());
        }
        Ok(self.end_reading()?)
    }
}

impl Store for SqlStore<'_> {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        Ok(self.tables.bookmark.parse()?)
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        Ok(self.tables.votes.clone())
    }

    fn prepare(&mut self) -> Result<(), StoreError> {
        self.begin()?;
        self.state = State::Unused;
        Ok(())
    }

    /// The savepoint itself is set in [`SqlStore::apply`], which knows the call.
    fn savepoint(&mut self) -> Result<(), StoreError> {
        self.is_dirty = true;
        Ok(self.begin()?)
    }

    fn check(&mut self) -> Result<(), Failure> {
        let checked = match self.dialect.check(self.host) {
            Ok(Checked::MayHaveEnded) => self.require_open(),
            other => other.map(drop),
        };
        checked.map_err(|exception| self.failure_of_check(exception))
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        // The follower of old votes, whose runs are never tentative, can only begin a batch anew.
        let kept = self.dialect.keep(self.host, self.kept.len(), self.on_failure == OnFailure::StayQuiet);
        let kept = kept.map_err(|exception| self.failure_of_check(exception))?;
        self.is_dirty = false;
        self.kept.push(self.running);
        Ok(if self.must_commit_after(self.running) { Kept::Last } else { kept })
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        // A failure after other calls is only undone, since the replica commits those, and runs this call again.
        if std::mem::take(&mut self.has_failed) && self.kept.is_empty() {
            self.retried = Some(self.running);
            return self.abandon();
        }
        if !self.is_dirty {
            return Ok(());
        }
        match self.dialect.undo(self.host, self.kept.len()) {
            Ok(Undo::Done) => {
                self.is_dirty = false;
                Ok(())
            }
            // The calls get a savepoint each when they run again, so this loss does not repeat.
            Ok(Undo::WithEarlierCalls(left @ 1..)) => {
                self.kept.truncate(left);
                self.is_dirty = false;
                Err(CallsLost { left }.into())
            }
            Ok(Undo::WithEarlierCalls(0)) => {
                self.kept.clear();
                self.is_dirty = false;
                self.state = State::Unused;
                Err(BatchLost.into())
            }
            Err(error) if error.is_fatal() => Err(error.into()),
            // After an error the savepoint is gone, as when SQLite has met `ON CONFLICT ROLLBACK`.
            Ok(Undo::NeedsRollback) | Err(_) => self.roll_back_for_replay(),
        }
    }

    fn roll_back(&mut self, count: usize) -> Result<usize, StoreError> {
        if self.is_dirty {
            self.abandon()?;
        } else if count < self.kept.len() {
            match self.dialect.roll_back(self.host, count) {
                Ok(Some(left)) => self.kept.truncate(left),
                Err(error) if error.is_fatal() => return Err(error.into()),
                Ok(None) | Err(_) => self.abandon()?,
            }
        }
        if self.kept.is_empty() && self.state == State::Open {
            self.state = State::Unused;
        }
        Ok(self.kept.len())
    }

    fn why_no_rerun(&mut self) -> Result<Option<String>, StoreError> {
        Ok(self.dialect.why_no_rerun().map(String::from))
    }

    fn next_slice(&mut self, from: &str, is_quiet: bool) -> Result<Option<Slice>, StoreError> {
        Ok(self.read_tables(|comparer, reader| comparer.next_slice(reader, from, is_quiet))?)
    }

    fn hash(&mut self, ranges: &[TableRange]) -> Result<Vec<Option<u64>>, StoreError> {
        let hashes = self.read_tables(|comparer, reader| comparer.hash(reader, ranges))?;
        Ok(hashes.unwrap_or_else(|| vec![None; ranges.len()]))
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        self.is_dirty = true;
        self.begin()?;
        Ok(self.tables.test_write(self.host)?)
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        self.begin()?;
        self.is_dirty = true;
        if let Some(time) = commit.expire_before {
            self.expiry = Expiry::Before(time);
        }
        // One commit deletes only so many results, so this may continue what an earlier one has begun.
        if let Expiry::Before(time) = self.expiry {
            self.expiry = self.tables.expire(self.host, time)?;
        }
        let mut writes = self.tables.move_keys();
        writes.extend(self.tables.writes(commit));
        self.dialect.commit(self.host, &writes)?;
        self.tables.note_written(commit);
        if commit.records.last().is_some_and(|(_, record)| self.must_commit_after(record.order())) {
            self.commit_after = None;
        }
        self.kept.clear();
        self.is_dirty = false;
        self.retried = None;
        self.state = State::Empty;
        Ok(())
    }

    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError> {
        self.note_reading()?;
        let rows = self.dialect.look_up(self.host, &self.tables.record_query(order.get()))?;
        rows.concat().first().map(|text| text.parse()).transpose()
    }

    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        self.note_reading()?;
        let mut found = Vec::new();
        for query in self.tables.id_queries(self.host, keys)? {
            for row in self.dialect.look_up(self.host, &query)? {
                let [key, request, order, ts] = columns(row)?;
                let order = OrderNo::new(parse(&order)?);
                found.push(StoredId::new(parse(&key)?, parse(&request)?, order, Timestamp::new(parse(&ts)?)));
            }
        }
        // The queries may also return other ids, which another process has added.
        found.retain(|id| keys.contains(&id.key));
        Ok(found)
    }
}
