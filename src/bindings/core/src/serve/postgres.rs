//! PostgreSQL. Much lasts until the commit there: `SET LOCAL`, temporary tables, cursors, deferred constraints, and the
//! ban on an enum's new value. But a commit for each call would halve the rate.
//!
//! So calls share a transaction only while their [statements](super::statements) and the schema can leave nothing but
//! rows. Otherwise each is committed before the next runs, and the batch's last commit syncs them all.
//! Round trips take most of the time, so a step sends its statements together.
use std::collections::BTreeSet;

use super::dialect::{Dialect, Kept, RELEASE, ROLL_BACK, SAVEPOINT, Undo, not_deterministic, require_lock};
use super::faults::Exception;
use super::host::{Host, Row, Sql, Statement};
use super::sequences::Sequences;
use super::statements::{Effects, READS_UNSET_SETTING, reads_unset_setting, stateful_pattern};
use super::tables::OPEN;

const CHECK_CONSTRAINTS: &str = "SET CONSTRAINTS ALL IMMEDIATE";
/// A cursor `WITH HOLD` would run its query at the commit, and outlast the call.
const CLOSE_CURSORS: &str = "CLOSE ALL";
const BOOKMARK: &str = "(SELECT bookmark FROM ordain_progress WHERE participant >= 0)";
const ANY_SEQUENCE: &str = "(SELECT 'sequences' FROM pg_sequence LIMIT 1)";
/// Forgets `currval`, `lastval` and cached numbers, which a restart would lose.
const FORGET_NUMBERS: &str = "DISCARD SEQUENCES";
/// Gives expressions that bring back the present settings. `RESET ALL` would lose those that the program has made.
const SETTINGS: &str = "SELECT format('set_config(%L, %L, false) AS %I', name, current_setting(name), name) \
     FROM unnest(ARRAY['role', 'search_path', 'statement_timeout', 'synchronous_commit', 'timezone']) AS name";
const CLOCKS_AND_DICE: &str = "(?i)[[:<:]](current_(?:timestamp|time|date)[[:>:]]|localtime(?:stamp)?[[:>:]]\
     |(?:now|(?:clock|statement|transaction)_timestamp|timeofday|random|gen_random_[a-z]+\
     |uuid_generate_v[14][a-z]*|uuidv[47]|txid_current|pg_current_xact_id)(?= *[(]))";
/// The schema's expressions and functions. Oids below 16384 are PostgreSQL's own.
const SCHEMA_CODE: &str = "( \
       SELECT format('the default of `%s.%I`', adrelid::regclass, attname), pg_get_expr(adbin, adrelid) \
         FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) \
       UNION ALL SELECT format('function `%I`', proname), prosrc FROM pg_proc WHERE oid >= 16384 \
       UNION ALL SELECT format('domain `%I`', typname), typdefault FROM pg_type WHERE oid >= 16384 \
       UNION ALL SELECT format('constraint `%I`', conname), pg_get_constraintdef(oid) FROM pg_constraint \
         WHERE oid >= 16384 AND contype = 'c' \
     ) AS parts (place, code)";
const NOT_UNDONE: &str = "SELECT format(warning, oid::regclass) FROM (SELECT oid, CASE \
       WHEN relkind = 'r' AND relpersistence = 'u' \
         THEN 'a crash empties the unlogged table `%s` at one replica only, so use ALTER TABLE ... SET LOGGED' \
       WHEN relkind = 'r' AND relnamespace = pg_my_temp_schema() \
         THEN 'a restart loses the temporary table `%s`, so keep nothing in it between calls' \
       WHEN relkind = 'f' THEN 'the foreign table `%s` is not part of this replica, so no call should use it' \
       WHEN relkind <> 'S' OR relpersistence = 't' THEN NULL \
       WHEN NOT (has_sequence_privilege(oid, 'SELECT') AND has_sequence_privilege(oid, 'UPDATE')) \
         THEN 'numbers from sequence `%s` cannot be undone, so grant this replica SELECT and UPDATE on it' \
     END AS warning FROM pg_class WHERE oid >= 16384) AS found WHERE warning IS NOT NULL";

/// Finds a row if a statement about rows could leave or meet other state: by a deferred constraint, a temporary table
/// that a commit empties, or a stored function such as a trigger.
fn stateful_schema_query() -> String {
    format!(
        "SELECT 1 FROM pg_constraint WHERE oid >= 16384 AND condeferred \
         UNION ALL SELECT 1 FROM pg_class WHERE pg_my_temp_schema() <> 0 AND relnamespace = pg_my_temp_schema() \
         UNION ALL SELECT 1 FROM pg_proc JOIN pg_language ON pg_language.oid = prolang \
           WHERE pg_proc.oid >= 16384 AND lanname NOT IN ('c', 'internal') AND (lanname NOT IN ('sql', 'plpgsql') \
             OR prosrc = '' OR 'refcursor'::regtype = ANY (proargtypes) OR prosrc ~* '{}') \
         LIMIT 1",
        stateful_pattern()
    )
}

/// New tables in an earlier schema of the path would hide the bookmark, and every call would be applied again.
fn refuse_hidden_bookmark(host: &mut dyn Host, participant: u32) -> Sql<()> {
    let elsewhere = "SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE pg_class.oid = to_regclass('ordain_progress') AND nspname <> current_schema()";
    let Some(schema) = host.value(elsewhere)? else { return Ok(()) };
    if host.value(&format!("SELECT 1 FROM ordain_progress WHERE participant = {participant}"))?.is_none() {
        return Ok(());
    }
    Err(Exception::found(format_args!(
        "schema `{schema}` has this participant's bookmark, but is not first in the search_path; put it first, or take \
         it out if it is another replica's"
    )))
}

pub(super) struct Postgres {
    /// A query that takes back a call's changes to the settings on which the library's statements depend.
    restore_settings: String,
    /// As they were after the last call that was kept.
    sequences: Sequences,
    stored_sequences: String,
    /// What the schema's own code may leave. Each batch asks anew, since another connection may have changed it.
    schema: Effects,
    /// The query that gives `schema` and the bookmark, and says whether there are sequences.
    survey: String,
    hazards_of_calls: BTreeSet<&'static str>,
}

impl Postgres {
    pub(super) fn open(host: &mut dyn Host, participant: u32) -> Sql<Self> {
        refuse_hidden_bookmark(host, participant)?;
        let settings = host.query(SETTINGS)?.concat();
        let stateful = stateful_schema_query();
        Ok(Self {
            restore_settings: format!("SELECT {}", settings.join(", ")),
            sequences: Sequences::default(),
            stored_sequences: String::new(),
            schema: Effects::Any,
            hazards_of_calls: BTreeSet::new(),
            survey: format!("SELECT 'state' WHERE EXISTS ({stateful}) UNION ALL {ANY_SEQUENCE} UNION ALL {BOOKMARK}"),
        })
    }

    /// Notes the sequences' positions, given the result of a query that includes [`ANY_SEQUENCE`].
    fn read_sequences(&mut self, host: &mut dyn Host, found: &[String]) -> Sql<()> {
        let has_any = found.iter().any(|word| word == "sequences");
        self.sequences = if has_any { Sequences::read(host)? } else { Sequences::default() };
        Ok(())
    }

    /// The statement that stores the sequences' positions, with the bookmark for which they hold.
    fn store_sequences(&mut self) -> Option<String> {
        let text = self.sequences.text();
        if text.is_empty() && self.stored_sequences.is_empty() {
            return None;
        }
        self.stored_sequences = text;
        Some(format!("UPDATE ordain_state SET sequences = '{}', sequences_at = {BOOKMARK}", self.stored_sequences))
    }

    /// Runs `statements`, takes the lock, and sets the first call's savepoint.
    fn lock_after(&mut self, host: &mut dyn Host, mut statements: Vec<String>, lock: &Statement) -> Sql<()> {
        // Some drivers give only the last statement's result, so a query tells whether the lock has changed its row.
        statements.push(format!("{}; {SAVEPOINT}; SELECT {BOOKMARK}", lock.inlined()));
        let bookmark = host.value(&statements.join("; "))?;
        require_lock(bookmark.is_some_and(|bookmark| bookmark.starts_with(OPEN)))
    }

    fn keep_rows(&mut self, host: &mut dyn Host) -> Sql<()> {
        if self.sequences.is_empty() {
            return host.run(&format!("{RELEASE}; {SAVEPOINT}"));
        }
        let query = self.sequences.last_values_query();
        let last_values = host.value(&format!("{RELEASE}; {SAVEPOINT}; {FORGET_NUMBERS}; {query}"))?;
        self.sequences.advance(&last_values.unwrap_or_default())
    }

    fn keep_anything(&mut self, host: &mut dyn Host) -> Sql<()> {
        // Deferred triggers come first: they may need the call's settings, and may draw numbers.
        let steps = [
            CHECK_CONSTRAINTS,
            &self.restore_settings,
            CLOSE_CURSORS,
            RELEASE,
            SAVEPOINT,
            FORGET_NUMBERS,
            ANY_SEQUENCE,
        ];
        let found = host.query(&steps.join("; "))?.concat();
        // It may have been a migration.
        self.schema = Effects::Any;
        // The call can no longer be undone alone.
        self.read_sequences(host, &found).map_err(Exception::fatal)
    }
}

impl Dialect for Postgres {
    fn recover(&mut self, host: &mut dyn Host) -> Sql<()> {
        // Release 0.1.2 moves the bookmark without them. After a return from it, the stored positions are too old.
        let stored = format!("SELECT sequences FROM ordain_state WHERE sequences_at = {BOOKMARK}");
        self.stored_sequences = host.value(&stored)?.unwrap_or_default();
        self.sequences = Sequences::read(host)?;
        self.sequences.restore(host, &self.stored_sequences)?;
        if let Some(update) = self.store_sequences() {
            host.run(&update)?;
        }
        host.run(FORGET_NUMBERS)
    }

    fn hazards(&mut self, host: &mut dyn Host) -> Sql<Vec<String>> {
        let mut hazards = host.query(NOT_UNDONE)?.concat();
        let sources = format!("SELECT place, substring(code FROM '{CLOCKS_AND_DICE}') AS source FROM {SCHEMA_CODE}");
        for [place, source] in host.rows(&format!("SELECT * FROM ({sources}) AS found WHERE source IS NOT NULL"))? {
            hazards.push(not_deterministic(&place, &source));
        }
        for [place, code] in host.rows(&format!("SELECT * FROM {SCHEMA_CODE} WHERE code ~* 'current_setting'"))? {
            if reads_unset_setting(&code) {
                hazards.push(format!("in {place}, {READS_UNSET_SETTING}"));
            }
        }
        if let Some(zone) = host.value("SHOW timezone")?.filter(|zone| !zone.ends_with("UTC") && zone != "GMT") {
            hazards.push(format!("this connection's time zone is {zone}; give all replicas the same one, best UTC"));
        }
        hazards.extend(self.hazards_of_calls.iter().map(|warning| warning.to_string()));
        Ok(hazards)
    }

    fn begin(&mut self, host: &mut dyn Host, lock: &Statement) -> Sql<()> {
        host.run(&format!("{}; {SAVEPOINT}", lock.inlined()))?;
        let found = host.query(&self.survey)?.concat();
        require_lock(found.iter().any(|bookmark| bookmark.starts_with(OPEN)))?;
        self.schema = if found.iter().any(|word| word == "state") { Effects::Any } else { Effects::Rows };
        self.read_sequences(host, &found)?;
        if self.sequences.text() == self.stored_sequences {
            return Ok(());
        }
        let update = self.store_sequences();
        if let Some(update) = update {
            // Another connection has made or moved a sequence. A crash amid the next call must come back to here.
            let statements = vec!["ROLLBACK AND CHAIN".into(), update, "COMMIT AND CHAIN".into()];
            self.lock_after(host, statements, lock)?;
        }
        Ok(())
    }

    fn look_up(&mut self, host: &mut dyn Host, query: &Statement) -> Sql<Vec<Row>> {
        if query.values.len() == 1 {
            // The next call goes on in this transaction, which saves it two round trips.
            return host.query(&query.inlined());
        }
        // For many ids the planner would read the whole table. The commit ends the setting.
        let rows = host.query(&format!("SET LOCAL enable_seqscan = off; {}", query.inlined()))?;
        host.run("COMMIT AND CHAIN")?;
        Ok(rows)
    }

    /// Every other step leaves a savepoint for the next call.
    fn savepoint(&mut self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

    fn check(&mut self, host: &mut dyn Host) -> Sql<()> {
        // The library reads its bookmark next, whatever role or path the call has set.
        host.query(&format!("{CHECK_CONSTRAINTS}; {}", self.restore_settings))?;
        Ok(())
    }

    fn keep(&mut self, host: &mut dyn Host, effects: Effects) -> Sql<Kept> {
        if effects == Effects::Rows && self.schema == Effects::Rows {
            self.keep_rows(host)?;
            return Ok(Kept::Shared);
        }
        if let Effects::Session(warning) = effects {
            self.hazards_of_calls.insert(warning);
        }
        self.keep_anything(host)?;
        Ok(Kept::Last)
    }

    fn undo(&mut self, host: &mut dyn Host) -> Sql<Undo> {
        host.run(ROLL_BACK)?;
        if !self.sequences.is_empty() {
            self.sequences.rewind(host).map_err(Exception::fatal)?;
            host.run(FORGET_NUMBERS)?;
        }
        Ok(Undo::Done)
    }

    fn commit(&mut self, host: &mut dyn Host, writes: Vec<Statement>) -> Sql<()> {
        let mut writes: Vec<_> = writes.iter().map(Statement::inlined).collect();
        writes.extend(self.store_sequences());
        host.run(&writes.join("; "))?;
        host.commit()
    }

    fn commit_and_begin(&mut self, host: &mut dyn Host, writes: Vec<Statement>, lock: &Statement) -> Sql<()> {
        let mut writes: Vec<_> = writes.iter().map(Statement::inlined).collect();
        writes.extend(self.store_sequences());
        writes.push("SET LOCAL synchronous_commit = off; COMMIT AND CHAIN".into());
        self.lock_after(host, writes, lock)
    }
}
