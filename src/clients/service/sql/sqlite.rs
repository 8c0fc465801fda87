//! SQLite. A commit costs many calls' time, and little lasts for a transaction, so calls share one.
//!
//! SQLite checks a deferred foreign key only at a commit, by a running count of violations. So that no commit can fail,
//! each call must leave that count at zero. Rows that were broken before are not in it.
use ordain_session::shared::batch::Transaction;

use super::compare::{Hashing, SqliteHashing};
use super::dialect::{
    Checked, Dialect, RELEASE, ROLL_BACK, SAVEPOINT, Undo, misuse, names_several, require_lock, rolled_back,
};
use super::faults::{Claim, Exception};
use super::host::{Host, Row, Sql, Statement};
use super::marks::{Mark, Marks};
use super::streak::Streak;
use super::tables::{IdSearch, Layout};
use crate::store::Kept;

/// All marks have one name, so that the driver need not compile a statement for each.
const MARK: &str = "SAVEPOINT ordain_mark";
const RELEASE_MARK: &str = "RELEASE ordain_mark";
const ROLL_BACK_TO_MARK: &str = "ROLLBACK TO ordain_mark";
/// Sets `last_insert_rowid()` to 0 and `changes()` to 1. They would otherwise tell of an undone call, a restart, or the
/// library's own rows. The row does not change, so no page is written.
/// Every call needs it, since a driver shows the first counter without a statement, as Python's `lastrowid` does.
/// It changes no row if the transaction was rolled back, since the bookmark is then not marked as open. Every bookmark
/// begins with `b`, so a comparison tells that, at less cost than a pattern.
const RESET_COUNTERS: &str = "REPLACE INTO ordain_counters SELECT 0 FROM ordain_progress WHERE bookmark > 'open'";
const DEFERRING_TABLES: &str = "SELECT name FROM sqlite_master WHERE sql LIKE '%INITIALLY%DEFERRED%'";
const ANY_BROKEN_KEY: &str = "SELECT 1 FROM sqlite_master, pragma_foreign_key_check(name) WHERE type = 'table' \
     AND (sql LIKE '%INITIALLY%DEFERRED%' OR (SELECT * FROM pragma_defer_foreign_keys)) LIMIT 1";
const KEY_FAILED: &str = "FOREIGN KEY constraint failed";
/// Dropping this table deletes its row first, unless SQLite counts no deferred violation. No statement shows that
/// count.
const CREATE_PROBE: &str =
    "CREATE TABLE ordain_probe (parent REFERENCES ordain_counters DEFERRABLE INITIALLY DEFERRED)";
/// A row for damage in any table but a virtual one, whose module may also object to what calls have told it. The pages
/// of such a table belong to ordinary ones.
const ANY_DAMAGE: &str = "SELECT 1 FROM sqlite_master, pragma_integrity_check(name) \
     WHERE type = 'table' AND rootpage > 0 AND integrity_check <> 'ok' LIMIT 1";
/// A larger database is not searched for damage, since any caller could ask for that. Its peers' votes tell instead.
const CHECKED_BYTES_MAX: u64 = 128 << 20;
/// A database that can grow by so many bytes is not full.
const ROOM_MIN: u64 = 64 << 20;

/// What is known of the schema.
#[derive(Clone, Default)]
struct Schema {
    /// `None` if it must be read again.
    version: Option<String>,
    has_deferred_key: bool,
}

#[derive(Default)]
pub(super) struct Sqlite {
    /// No call can change this, since the pragma does nothing within a transaction.
    enforces_keys: bool,
    /// As it was before the running call. It is only read if keys are enforced.
    schema: Schema,
    streak: Streak,
    /// Whether the batch's calls share one savepoint.
    is_sharing: bool,
    /// Whether that savepoint is set.
    has_shared_savepoint: bool,
    marks: Marks<Schema>,
    are_counters_reset: bool,
    /// Whether the journal is off, without which nothing can be rolled back. No call can change this either.
    lacks_journal: bool,
}

impl Sqlite {
    fn reset_counters(&mut self, host: &mut dyn Host) -> Sql<()> {
        let changed = host.execute(RESET_COUNTERS)?;
        self.are_counters_reset = changed == 1;
        if self.are_counters_reset { Ok(()) } else { Err(rolled_back()) }
    }

    fn read_schema(&self, host: &mut dyn Host) -> Sql<Schema> {
        let version = host.value("PRAGMA schema_version")?;
        if version == self.schema.version {
            return Ok(Schema { version, ..self.schema });
        }
        Ok(Schema { version, has_deferred_key: host.value(DEFERRING_TABLES)?.is_some() })
    }

    /// Fails if a commit would fail for a foreign key. Returns the schema that the call has left.
    fn check_keys(&self, host: &mut dyn Host) -> Sql<Schema> {
        if !self.enforces_keys {
            return Ok(Schema::default());
        }
        let schema = self.read_schema(host)?;
        // A deferred key can fail the commit even if the call has since removed it.
        let is_migration = schema.version != self.schema.version;
        let defers_all = is_on(host, "PRAGMA defer_foreign_keys")?;
        if (is_migration || schema.has_deferred_key || defers_all) && counts_violations(host)? {
            // Dropping a parent table counts its children, and renaming a copy into its place does not undo that.
            let advice = ". To rebuild a table that a deferred foreign key refers to, recreate the table under its \
                original name, and then insert its rows";
            return Err(Exception::found(format_args!("{KEY_FAILED}{}", if is_migration { advice } else { "" })));
        }
        if defers_all {
            // The pragma would last until the transaction ends.
            host.run("PRAGMA defer_foreign_keys = OFF")?;
        }
        Ok(schema)
    }
}

/// Whether "full" is true. SQLite also says that if `AUTOINCREMENT` has reached the largest id, which a caller may have
/// chosen, even within the failed call. So with such a table, this tries to write [`ROOM_MIN`] bytes.
fn is_full(host: &mut dyn Host) -> Sql<bool> {
    if host.value("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'")?.is_none() {
        return Ok(true);
    }
    // With a small cache the pages go to the disk without a commit.
    let cache_size: i64 = host.number("PRAGMA cache_size")?;
    host.run("PRAGMA cache_size = 100")?;
    let written = host.run(&format!("INSERT INTO ordain_results VALUES (-1, 0, 0, zeroblob({ROOM_MIN}))"));
    roll_back_all(host)?;
    host.run(&format!("PRAGMA cache_size = {cache_size}"))?;
    match written {
        Err(error) if error.is_fatal() => Err(error),
        written => Ok(written.is_err_and(|error| error.is_local())),
    }
}

fn roll_back_all(host: &mut dyn Host) -> Sql<()> {
    // Some drivers fail unless there is a transaction to roll back. This begins one if there is none.
    host.run(SAVEPOINT)?;
    host.rollback()
}

/// Whether SQLite would refuse to commit for a deferred foreign key.
fn counts_violations(host: &mut dyn Host) -> Sql<bool> {
    host.run("SAVEPOINT ordain_probe")?;
    host.run(CREATE_PROBE)?;
    host.run("INSERT INTO ordain_probe VALUES (NULL)")?;
    let changes_before = host.value("SELECT total_changes()")?;
    let dropped = host.run("DROP TABLE ordain_probe");
    let changes_after = host.value("SELECT total_changes()")?;
    host.run("ROLLBACK TO ordain_probe")?;
    host.run("RELEASE ordain_probe")?;
    match dropped {
        Ok(()) => Ok(changes_after != changes_before),
        // SQLite drops nothing while the connection has an unfinished query. Then the tables must be searched.
        Err(refusal) if !refusal.is_local() => Ok(host.value(ANY_BROKEN_KEY)?.is_some()),
        Err(error) => Err(error),
    }
}

fn is_on(host: &mut dyn Host, pragma: &str) -> Sql<bool> {
    Ok(host.value(pragma)?.as_deref() == Some("1"))
}

fn is_damaged(host: &mut dyn Host) -> Sql<bool> {
    let bytes: u64 = host.number("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")?;
    Ok(bytes <= CHECKED_BYTES_MAX && host.value(ANY_DAMAGE)?.is_some())
}

impl Dialect for Sqlite {
    fn hashing(&self) -> Option<&'static dyn Hashing> {
        Some(&SqliteHashing)
    }

    fn layout(&self) -> Layout {
        // With `OR FAIL`, SQLite keeps no copy of the changed pages to undo a single statement.
        Layout { key_type: "INTEGER", insert: "INSERT OR FAIL", search: IdSearch::Keys }
    }

    fn recover(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.run("CREATE TABLE IF NOT EXISTS ordain_counters (zero INTEGER PRIMARY KEY)")?;
        self.enforces_keys = is_on(host, "PRAGMA foreign_keys")?;
        self.lacks_journal = host.value("PRAGMA journal_mode")?.as_deref() == Some("off");
        Ok(())
    }

    fn hazards(&mut self, host: &mut dyn Host) -> Sql<Vec<String>> {
        let mut hazards = Vec::new();
        for [name] in host.rows("SELECT name FROM sqlite_temp_master WHERE type = 'table'")? {
            hazards.push(format!("a restart loses the temporary table `{name}`; keep no data there between calls"));
        }
        for [name] in host.rows("SELECT name FROM pragma_database_list WHERE name NOT IN ('main', 'temp')")? {
            hazards.push(format!(
                "a crash may leave changes committed in the attached database `{name}` but not in the main database; \
                 use the attached database only for reading"
            ));
        }
        if self.lacks_journal {
            hazards.push("with journal_mode = OFF a failed call cannot be undone; use journal_mode = WAL".into());
        }
        Ok(hazards)
    }

    fn write(&self, host: &mut dyn Host, statement: &Statement) -> Sql<i64> {
        host.execute_bound(statement)
    }

    fn begin(&mut self, host: &mut dyn Host, lock: &Statement) -> Sql<()> {
        self.are_counters_reset = false;
        self.is_sharing = self.streak.is_long();
        self.has_shared_savepoint = false;
        self.marks = Marks::default();
        let changed = host.execute_bound(lock)?;
        require_lock(changed == 1)?;
        if self.enforces_keys {
            self.schema = self.read_schema(host)?;
        }
        Ok(())
    }

    fn look_up(&mut self, host: &mut dyn Host, query: &Statement) -> Sql<Vec<Row>> {
        let rows = host.query_bound(query)?;
        // SQLite does not wait for its write lock in a transaction that has read.
        host.commit()?;
        Ok(rows)
    }

    fn confirms(&mut self, host: &mut dyn Host, claim: Claim) -> Sql<bool> {
        match claim {
            Claim::Damaged => is_damaged(host),
            Claim::Full => is_full(host),
            Claim::Proven => Ok(true),
        }
    }

    fn before_run(&mut self, host: &mut dyn Host, call: &Transaction<'_>, kept: usize) -> Sql<()> {
        // Each call must find the same `last_insert_rowid()` and `changes()`. `keep` may have reset these counters
        // already. The call that runs next changes them again.
        if !self.are_counters_reset {
            self.reset_counters(host)?;
        }
        self.are_counters_reset = false;
        if self.is_sharing {
            let is_set = std::mem::replace(&mut self.has_shared_savepoint, true);
            return if is_set { Ok(()) } else { host.run(SAVEPOINT) };
        }
        // The batch's first call needs no mark, since a rollback of the whole transaction costs no more.
        if kept > 0 && names_several(call) && self.marks.has_room_at(kept) {
            host.run(MARK)?;
            self.marks.push(Mark { kept, state: self.schema.clone() });
        }
        host.run(SAVEPOINT)
    }

    fn check(&mut self, host: &mut dyn Host) -> Sql<Checked> {
        // This fails if the function has left a statement running, as a commit would.
        host.run("SAVEPOINT ordain_check")?;
        self.check_keys(host)?;
        Ok(Checked::MayHaveEnded)
    }

    fn keep(&mut self, host: &mut dyn Host, _kept: usize, _may_lose_some: bool) -> Sql<Kept> {
        let schema = self.check_keys(host)?;
        if self.is_sharing {
            // The function may have caught an error that has rolled back the transaction. The reset, which the next
            // call needs anyway, fails in that case, as a release would.
            self.reset_counters(host)?;
        } else {
            // This fails if the transaction was rolled back, or if a statement is still running, as a commit would.
            host.run(RELEASE)?;
        }
        self.schema = schema;
        self.streak.extend();
        Ok(Kept::Shared)
    }

    fn undo(&mut self, host: &mut dyn Host, kept: usize) -> Sql<Undo> {
        self.streak.end();
        host.run(ROLL_BACK)?;
        host.run(RELEASE)?;
        self.has_shared_savepoint = false;
        // The pragma lasts until the transaction ends, so a return to the savepoint leaves it on for the next call.
        if self.enforces_keys && is_on(host, "PRAGMA defer_foreign_keys")? {
            host.run("PRAGMA defer_foreign_keys = OFF")?;
        }
        let was_sharing = std::mem::take(&mut self.is_sharing);
        if !was_sharing || kept == 0 {
            return Ok(Undo::Done);
        }
        self.streak.note_lost_batch();
        if self.enforces_keys {
            self.schema = self.read_schema(host)?;
        }
        Ok(Undo::WithEarlierCalls(0))
    }

    fn roll_back(&mut self, host: &mut dyn Host, count: usize) -> Sql<Option<usize>> {
        self.streak.end();
        if self.is_sharing && count > 0 {
            self.streak.note_lost_batch();
        }
        let Some((mark, later)) = self.marks.take_back_to(count) else { return Ok(None) };
        for _ in 0..later {
            host.run(RELEASE_MARK)?;
        }
        host.run(ROLL_BACK_TO_MARK)?;
        host.run(RELEASE_MARK)?;
        self.schema = mark.state;
        Ok(Some(mark.kept))
    }

    fn why_no_rerun(&self) -> Option<&str> {
        self.lacks_journal.then_some("with journal_mode = OFF, SQLite cannot roll back; use journal_mode = WAL")
    }

    fn unlock(&mut self, host: &mut dyn Host) -> Sql<()> {
        roll_back_all(host)
    }

    fn abandon(&mut self, host: &mut dyn Host) -> Sql<()> {
        // Another migration may get the version of one that was undone.
        self.schema.version = None;
        self.streak.end();
        self.unlock(host)
    }

    fn end_calls(&mut self, host: &mut dyn Host) -> Sql<()> {
        if self.has_shared_savepoint {
            // This fails if the user's function has committed.
            host.run(RELEASE).map_err(|error| misuse(error).fatal())?;
        }
        Ok(())
    }
}
