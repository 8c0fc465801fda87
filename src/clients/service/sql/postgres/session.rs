//! What a call can leave on a PostgreSQL connection, beyond its commit or rollback.
//!
//! **Invariant**: each call finds the connection as `serve` has found it, so a restart changes nothing.
//! **Why not `DISCARD ALL`.** It cannot run in a transaction, and would also drop what the program has set up.
use ordain_session::shared::batch::Transaction;

use super::clocks::{Piece, Usage};
use super::settings::Settings;
use crate::sql::host::{Host, Sql};
use crate::sql::statements::{preparation, uses_random};

/// For each advisory lock that the program holds, the end of a function's name and its arguments.
const LOCKS: &str = "SELECT concat(CASE WHEN mode = 'ShareLock' THEN '_shared' END, CASE objsubid \
         WHEN 1 THEN format('(%L::bigint)', classid::bigint << 32 | objid::bigint) \
         ELSE format('(%L::int, %L::int)', classid::int, objid::int) END) \
     FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
const UNLOCK: &str = "SELECT pg_advisory_unlock_all()";
const TEMPORARY: &str = "refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema()";
const EMPTY_TEMPORARY_TABLES: &str = "SELECT oid FROM pg_class \
     WHERE relnamespace = pg_my_temp_schema() AND relkind = 'r' AND pg_relation_size(oid) = 0";
/// Queries, each for a statement that brings one of the program's temporary sequences back to where it is now.
const TEMPORARY_SEQUENCES: &str = "SELECT format('SELECT format(%L, last_value, is_called) FROM %s', \
       format('SELECT setval(oid, %%s, %%L) FROM pg_class WHERE oid = %s', oid), oid::regclass) \
     FROM pg_class WHERE relnamespace = pg_my_temp_schema() AND relkind = 'S'";
const PREPARED: &str = "SELECT quote_literal(name), name, statement FROM pg_prepared_statements WHERE from_sql";

/// A statement that the program has made with `PREPARE`.
struct Prepared {
    name: String,
    command: String,
}

/// Whether calls get a seed for `random()`. Without one, its numbers would depend on earlier calls and on restarts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seeding {
    /// Nothing is known to draw a number, so the round trip is saved.
    Off,
    /// The last run has drawn one without a seed.
    Missed,
    On,
}

pub(super) struct Session {
    pub(super) settings: Settings,
    /// Statements that end what a call has left.
    pub(super) reset: String,
    /// A query for further such statements, which depend on what there is.
    pub(super) leftovers: String,
    prepared: Vec<Prepared>,
    seeding: Seeding,
}

impl Session {
    /// Notes what the program has set up, and builds the SQL that returns the connection to this state after a call.
    /// `reset` has fixed statements. `leftovers` is a query whose rows are further statements, which drop what the call
    /// has created. No transaction of the program may be open.
    pub(super) fn read(host: &mut dyn Host) -> Sql<Self> {
        let mut reset = vec!["UNLISTEN *".to_owned(), unlock_others(&host.query(LOCKS)?.concat())];
        let mut prepared = Vec::new();
        let mut quoted_names = Vec::new();
        for [quoted_name, name, source] in host.rows(PREPARED)? {
            quoted_names.push(quoted_name);
            prepared.extend(preparation(&source, &name).map(|command| Prepared { command: command.to_owned(), name }));
        }
        // A driver may drop all prepared statements before these run, as psycopg does after a rollback.
        let mut cleanup_queries = vec![format!(
            "SELECT format('DO %L', format('BEGIN DEALLOCATE %I; \
               EXCEPTION WHEN invalid_sql_statement_name THEN NULL; END', name)) \
             FROM pg_prepared_statements WHERE from_sql AND name <> ALL (ARRAY[{}]::text[])",
            quoted_names.join(", ")
        )];
        let temporary = host.query(&format!("SELECT objid FROM pg_depend WHERE {TEMPORARY}"))?.concat();
        // `DISCARD TEMP` would drop the program's own temporary objects too, so with any, the others go one by one.
        if temporary.is_empty() {
            reset.push("DISCARD TEMP".to_owned());
        } else {
            cleanup_queries.push(temporary_leftovers(&temporary, &host.query(EMPTY_TEMPORARY_TABLES)?.concat()));
        }
        // Each temporary sequence yields a query. That query returns a `setval` statement with the present position.
        for query in host.query(TEMPORARY_SEQUENCES)?.concat() {
            reset.extend(host.value(&query)?);
        }
        let mut session = Self {
            settings: Settings::read(host)?,
            reset: reset.join("; "),
            leftovers: cleanup_queries.join(" UNION ALL "),
            prepared: Vec::new(),
            seeding: Seeding::Off,
        };
        // Calls may execute these statements, so note which settings they change, and whether they use `random()`.
        for Prepared { command, .. } in &prepared {
            session.learn(command);
        }
        session.prepared = prepared;
        Ok(session)
    }

    /// Notes what this statement needs.
    pub(super) fn learn(&mut self, code: &str) {
        self.settings.learn(code);
        if self.is_unseeded() && uses_random(code) {
            self.note_random();
        }
    }

    pub(super) fn is_unseeded(&self) -> bool {
        self.seeding == Seeding::Off
    }

    /// Notes that a run without a seed may have drawn from `random()`.
    pub(super) fn note_random(&mut self) {
        self.seeding = Seeding::Missed;
    }

    /// Whether the last run has lacked something that [`Self::before_run`] now provides.
    pub(super) fn has_learned(&self) -> bool {
        self.settings.has_unread() || self.seeding == Seeding::Missed
    }

    pub(super) fn has_prepared(&self) -> bool {
        !self.prepared.is_empty()
    }

    /// The program's prepared statements, as code that a call can run.
    pub(super) fn pieces(&self) -> impl Iterator<Item = Piece> {
        self.prepared.iter().map(|Prepared { name, command }| Piece {
            place: format!("prepared statement `{name}`"),
            usage: Usage::Command("execute"),
            owner: name.clone(),
            schema: String::new(),
            is_hidden: false,
            code: command.clone(),
        })
    }

    pub(super) fn before_run(&mut self, host: &mut dyn Host, call: &Transaction<'_>) -> Sql<()> {
        self.settings.read_unread(host)?;
        if self.has_prepared() {
            self.prepare_missing(host)?;
        }
        if self.seeding != Seeding::Off {
            self.seeding = Seeding::On;
            // Older servers use the seed as it is, so calls that are close in time need very different ones.
            let seed = call.ts.get().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
            // The seed has 48 bits, and `setseed` takes no number above 1.
            host.query(&format!("SELECT setseed({seed}::float8 / {})", 1_u64 << 48))?;
        }
        Ok(())
    }

    /// They are dropped after a migration, and by some drivers after a rollback.
    fn prepare_missing(&self, host: &mut dyn Host) -> Sql<()> {
        // Each call must find the statements that the program had prepared, so dropped ones are prepared again.
        let present = host.query("SELECT name FROM pg_prepared_statements")?.concat();
        for Prepared { command, .. } in self.prepared.iter().filter(|prepared| !present.contains(&prepared.name)) {
            // The migration may have dropped its table. Then only the calls that execute it are to fail.
            host.run(&format!(
                "DO $ordain$BEGIN EXECUTE $command${command}$command$; \
                 EXCEPTION WHEN syntax_error_or_access_rule_violation THEN NULL; END$ordain$"
            ))?;
        }
        Ok(())
    }
}

/// Queries that release all advisory locks but these. The transaction holds them meanwhile, so nobody else gets them.
fn unlock_others(locks: &[String]) -> String {
    let mut queries: Vec<_> = locks.iter().map(|lock| format!("SELECT pg_advisory_xact_lock{lock}")).collect();
    queries.push(UNLOCK.to_owned());
    queries.extend(locks.iter().map(|lock| format!("SELECT pg_advisory_lock{lock}")));
    queries.join("; ")
}

/// A query for statements that drop all temporary objects but the program's, and empty its tables that were empty.
fn temporary_leftovers(programs: &[String], empty_tables: &[String]) -> String {
    // Tables go first, since an identity column's sequence cannot be dropped alone.
    format!(
        "SELECT string_agg(format('DROP %s IF EXISTS %s CASCADE', replace(type, 'composite ', ''), identity), '; ' \
           ORDER BY type <> 'table') \
         FROM pg_depend, pg_identify_object(classid, objid, 0) WHERE {TEMPORARY} AND objid <> ALL ('{{{}}}') \
         UNION ALL SELECT 'TRUNCATE ' || string_agg(oid::regclass::text, ', ') || ' RESTART IDENTITY' \
         FROM pg_class WHERE oid = ANY ('{{{}}}')",
        programs.join(","),
        empty_tables.join(",")
    )
}
