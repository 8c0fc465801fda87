//! What differs between databases. The default methods are standard SQL, for a database that is not known.
use ordain_session::shared::batch::Transaction;

use super::compare::Hashing;
use super::faults::{Claim, Exception};
use super::host::{Host, Row, Sql, Statement};
use super::tables::{IdSearch, Layout};
use crate::store::Kept;

pub(super) const SAVEPOINT: &str = "SAVEPOINT ordain_call";
pub(super) const RELEASE: &str = "RELEASE SAVEPOINT ordain_call";
pub(super) const ROLL_BACK: &str = "ROLLBACK TO SAVEPOINT ordain_call";

/// What follows a run of the function.
pub(super) enum Run {
    Counts,
    /// It may have depended on how long the connection has lived. It is undone, and the function runs again.
    Again,
    /// It fails with this, whatever the function has returned or raised.
    Fails(Exception),
}

/// What a check knows of the call's transaction.
#[derive(PartialEq, Eq)]
pub(super) enum Checked {
    StillOpen,
    /// The function may have rolled it back.
    MayHaveEnded,
}

pub(super) enum Undo {
    Done,
    /// Earlier calls shared its savepoint, and only so many are left. With 0, all is as `begin` has left it.
    WithEarlierCalls(usize),
    /// A return to a savepoint is not enough, so the whole transaction must be rolled back.
    NeedsRollback,
}

/// The steps of a transaction are `begin`, the runs of its calls, and `commit`. Each run has `before_run`, `after_run`,
/// and `keep` or `undo`. `roll_back` may come between runs. `kept` is the number of calls that the batch has kept.
pub(super) trait Dialect {
    fn layout(&self) -> Layout {
        Layout { key_type: "BIGINT", insert: "INSERT", search: IdSearch::Index }
    }

    /// How the user's tables are hashed, if the library knows.
    fn hashing(&self) -> Option<&'static dyn Hashing> {
        None
    }

    /// Prepares the first call, whatever has ended the last process. The caller commits.
    fn recover(&mut self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

    /// Names the tables in which replicas may differ.
    fn set_local_tables(&mut self, _names: &[String]) {}

    /// Warnings about what cannot be deterministic, or cannot be undone.
    fn hazards(&mut self, host: &mut dyn Host) -> Sql<Vec<String>>;

    /// Returns the number of changed rows.
    fn write(&self, host: &mut dyn Host, statement: &Statement) -> Sql<i64> {
        host.execute(&statement.inlined())
    }

    /// Begins a transaction with `lock`, an `UPDATE` that must change one row.
    fn begin(&mut self, host: &mut dyn Host, lock: &Statement) -> Sql<()> {
        let changed = self.write(host, lock)?;
        require_lock(changed == 1)
    }

    /// Reads the library's tables by an index, between two transactions.
    fn look_up(&mut self, host: &mut dyn Host, query: &Statement) -> Sql<Vec<Row>> {
        host.query(&query.inlined())
    }

    /// Whether the database bears out an error that a call has met twice. No transaction is open.
    fn confirms(&mut self, _host: &mut dyn Host, claim: Claim) -> Sql<bool> {
        Ok(claim != Claim::Damaged)
    }

    /// Makes sure of a savepoint, as the last step before the function runs.
    fn before_run(&mut self, host: &mut dyn Host, _call: &Transaction<'_>, _kept: usize) -> Sql<()> {
        host.run(SAVEPOINT)
    }

    /// The first step after it.
    fn after_run(&mut self, _host: &mut dyn Host, _raised: Option<&Exception>, _kept: usize) -> Sql<Run> {
        Ok(Run::Counts)
    }

    /// Takes the error with which `check` or `keep` has failed.
    fn note_failure(&mut self, _error: &Exception) {}

    /// Fails if the call could not be committed. It can still be undone afterwards.
    fn check(&mut self, _host: &mut dyn Host) -> Sql<Checked> {
        Ok(Checked::MayHaveEnded)
    }

    /// Makes the same check, and adds the call to the batch. If this fails, so does the call. `may_lose_some`
    /// says whether the replica can take an [`Undo::WithEarlierCalls`] above 0.
    fn keep(&mut self, host: &mut dyn Host, _kept: usize, _may_lose_some: bool) -> Sql<Kept> {
        host.run(RELEASE)?;
        Ok(Kept::Shared)
    }

    fn undo(&mut self, host: &mut dyn Host, _kept: usize) -> Sql<Undo> {
        host.run(ROLL_BACK)?;
        host.run(RELEASE)?;
        Ok(Undo::Done)
    }

    /// Undoes the kept calls after the first `count` or fewer, and returns how many are left. With 0, the transaction
    /// is as `begin` has left it. With `None`, there is no such savepoint, and `abandon` follows.
    fn roll_back(&mut self, _host: &mut dyn Host, _count: usize) -> Sql<Option<usize>> {
        Ok(None)
    }

    /// See [`Store::why_no_rerun`](crate::Store::why_no_rerun). It holds for the latest batch.
    fn why_no_rerun(&self) -> Option<&str> {
        Some(
            "speculation needs a rollback that undoes all effects, which the library can rely on only in SQLite and \
             in PostgreSQL 12 or later",
        )
    }

    /// Rolls back a transaction that has only taken the lock.
    fn unlock(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.rollback()
    }

    /// Rolls back the whole transaction, which may have ended already, or be amid a run. The next run finds the
    /// connection as it would be after a restart.
    fn abandon(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.rollback()
    }

    /// The last step before the library writes its rows.
    fn end_calls(&mut self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

    /// Runs `writes`, and makes the transaction durable. It may begin the next one, which then holds nothing.
    fn commit(&mut self, host: &mut dyn Host, writes: &[Statement]) -> Sql<()> {
        self.end_calls(host)?;
        for write in writes {
            self.write(host, write)?;
        }
        host.commit()
    }
}

/// Whether another shard may fail this call after the batch has kept it.
pub(super) fn names_several(call: &Transaction<'_>) -> bool {
    call.parts().len() > 1
}

pub(super) fn require_lock(is_locked: bool) -> Sql<()> {
    if is_locked {
        return Ok(());
    }
    Err(Exception::found("another process has moved the bookmark in this database; give each replica its own database"))
}

pub(super) fn misuse(symptom: impl std::fmt::Display) -> Exception {
    Exception::found(format_args!("{symptom}; your function must not commit, roll back, or leave a query open"))
}

pub(super) fn rolled_back() -> Exception {
    Exception::found("the function kept running after its transaction was rolled back")
}

/// Neither SQLite nor PostgreSQL.
pub(super) struct Unknown;

impl Dialect for Unknown {
    fn hazards(&mut self, _host: &mut dyn Host) -> Sql<Vec<String>> {
        let text = "this database is neither SQLite nor PostgreSQL 12 or later, so the library cannot check that calls can \
             safely share a database transaction. Avoid SQL sequences, deferred constraints and transaction-scoped \
             settings";
        Ok(vec![text.into()])
    }
}
