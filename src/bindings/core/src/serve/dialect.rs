//! What differs between databases. The default methods are standard SQL, for a database that is not known.
use ordain::{Transaction, TrialStart};

use super::faults::Exception;
use super::host::{Host, Row, Sql, Statement};
use super::tables::{IdSearch, Layout};

pub(super) const SAVEPOINT: &str = "SAVEPOINT ordain_call";
pub(super) const RELEASE: &str = "RELEASE SAVEPOINT ordain_call";
pub(super) const ROLL_BACK: &str = "ROLLBACK TO SAVEPOINT ordain_call";

/// What remains to do for a call whose function has returned.
pub(super) enum Kept {
    /// Nothing. The next call could not tell this transaction from a new one.
    Shared,
    /// It may have left state, so it must be committed before the next call runs.
    Last,
    /// Only a commit can check its constraints. It can still be undone if that fails.
    IfItCommits,
}

/// What follows a run of the function.
#[derive(PartialEq, Eq)]
pub(super) enum Run {
    Counts,
    /// It may have depended on how long the connection has lived. It is undone, and the function runs again.
    Again,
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
    /// A return to a savepoint is not enough, so the whole transaction must be rolled back.
    NeedsRollback,
}

/// The steps of a transaction are `begin`, then for each call `savepoint` and `keep` or `undo`, then `commit`.
/// A trial has `begin_trial` after `begin`, and `keep_tentatively` in place of `keep`.
pub(super) trait Dialect {
    fn layout(&self) -> Layout {
        Layout { key_type: "BIGINT", insert: "INSERT", search: IdSearch::Index }
    }

    /// Prepares the first call, whatever has ended the last process. The caller commits.
    fn recover(&mut self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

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

    /// Whether a constraint or trigger can roll back a whole transaction.
    fn schema_rolls_back(&mut self, _host: &mut dyn Host) -> Sql<bool> {
        Ok(false)
    }

    fn savepoint(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.run(SAVEPOINT)
    }

    /// The last step before the function runs.
    fn before_run(&mut self, _host: &mut dyn Host, _call: &Transaction<'_>) -> Sql<()> {
        Ok(())
    }

    /// The first step after it.
    fn after_run(&mut self, _host: &mut dyn Host, _raised: Option<&Exception>) -> Sql<Run> {
        Ok(Run::Counts)
    }

    /// Fails if the call could not be committed. It can still be undone afterwards.
    fn check(&mut self, _host: &mut dyn Host) -> Sql<Checked> {
        Ok(Checked::MayHaveEnded)
    }

    /// Fails if a commit could fail after `check` has passed. Shards that commit together cannot risk that.
    fn require_exact_checks(&self) -> Sql<()> {
        Ok(())
    }

    /// If this fails, so does the call.
    fn keep(&mut self, host: &mut dyn Host) -> Sql<Kept> {
        host.run(RELEASE)?;
        Ok(Kept::Shared)
    }

    fn undo(&mut self, host: &mut dyn Host) -> Sql<Undo> {
        host.run(ROLL_BACK)?;
        host.run(RELEASE)?;
        Ok(Undo::Done)
    }

    /// Begins a trial in a transaction that has no calls yet.
    fn begin_trial(&mut self, _host: &mut dyn Host) -> Sql<TrialStart> {
        let reason = "speculation needs a rollback that undoes all effects, which the library can rely on only in \
            SQLite and in PostgreSQL 12 or later";
        Ok(TrialStart::Unsupported(reason.to_owned()))
    }

    /// Both `check` and `keep`.
    fn keep_tentatively(&mut self, host: &mut dyn Host) -> Sql<Kept> {
        self.check(host)?;
        self.keep(host)
    }

    /// Undoes all calls of a trial. After `Undo::Done`, the transaction is as `begin` has left it.
    fn undo_trial(&mut self, _host: &mut dyn Host) -> Sql<Undo> {
        Ok(Undo::NeedsRollback)
    }

    /// Rolls back a transaction that has only taken the lock.
    fn unlock(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.rollback()
    }

    /// Rolls back the whole transaction, which may have ended already.
    fn abandon(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.rollback()
    }

    /// The last step before the library writes its rows.
    fn end_calls(&mut self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

    /// Runs `writes`, and makes this and all earlier transactions durable.
    fn commit(&mut self, host: &mut dyn Host, writes: Vec<Statement>) -> Sql<()> {
        self.end_calls(host)?;
        for write in &writes {
            self.write(host, write)?;
        }
        host.commit()
    }

    /// Both steps amid a batch, where the commit need not be durable yet.
    fn commit_and_begin(&mut self, host: &mut dyn Host, writes: Vec<Statement>, lock: &Statement) -> Sql<()> {
        self.commit(host, writes)?;
        self.begin(host, lock)
    }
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

/// The warning for a part of the schema that uses `source`.
pub(super) fn not_deterministic(place: &str, source: &str) -> String {
    format!(
        "{place} uses {source}, which is not deterministic, so replicas may differ. Derive the value from the call \
         instead, for example from its timestamp or id"
    )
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
