//! PostgreSQL. Much lasts until the commit there: `SET LOCAL`, temporary tables, cursors, deferred constraints, and the
//! ban on an enum's new value. But a commit for each call would halve the rate.
//!
//! So calls share a transaction only while their [statements](super::statements) and the schema can leave nothing but
//! rows. Otherwise each is committed before the next runs, and the batch's last commit syncs them all.
//! Such a call is also followed by a reset of [the session](super::session), and uses no prepared statement: it may
//! have changed what a name means.
//!
//! Round trips take most of the time, so a step sends its statements together. During a [streak](super::streak), calls
//! about rows share the savepoint with which their batch begins, and the library sends nothing between them.
use std::collections::BTreeSet;

use ordain::Transaction;

use super::dialect::{Dialect, Kept, RELEASE, ROLL_BACK, Run, SAVEPOINT, Undo, not_deterministic, require_lock};
use super::faults::Exception;
use super::host::{Host, Row, Sql, Statement, columns};
use super::plans::{CATALOG_CHANGES, Plans, SCHEMA_HASH, Schema};
use super::sequences::{COUNT_UNLESS_CACHED, FORGET_NUMBERS, Sequences};
use super::session::Session;
use super::statements::{Effects, SET_COMMAND, Statements, hazards_of, reads_drawn_numbers, stateful_pattern};
use super::streak::Streak;
use super::tables::OPEN;

const CHECK_CONSTRAINTS: &str = "SET CONSTRAINTS ALL IMMEDIATE";
/// A cursor `WITH HOLD` would run its query at the commit, and outlast the call.
const CLOSE_CURSORS: &str = "CLOSE ALL";
const BOOKMARK: &str = "(SELECT bookmark FROM ordain_progress WHERE participant >= 0)";
const ANY_SEQUENCE: &str = "(SELECT 1 FROM pg_sequence LIMIT 1)";
const CLOCKS_AND_DICE: &str = "(?i)[[:<:]](current_(?:timestamp|time|date)[[:>:]]|localtime(?:stamp)?[[:>:]]\
     |(?:now|(?:clock|statement|transaction)_timestamp|timeofday|random|gen_random_[a-z]+\
     |uuid_generate_v[14][a-z]*|uuidv[47]|txid_current|pg_current_xact_id)(?= *[(]))";
/// The schema's expressions and functions. Oids below 16384 are PostgreSQL's own.
const SCHEMA_CODE: &str = "( \
       SELECT format('the default of `%s.%I`', adrelid::regclass, attname), pg_get_expr(adbin, adrelid) \
         FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) \
       UNION ALL SELECT format('function `%I`', proname), concat_ws(' ', pg_get_expr(proargdefaults, 0), \
           CASE WHEN prosrc = '' THEN pg_get_functiondef(oid) ELSE prosrc END) \
         FROM pg_proc WHERE oid >= 16384 AND probin IS NULL \
       UNION ALL SELECT format('the view or a rule of `%s`', ev_class::regclass), pg_get_ruledef(oid) FROM pg_rewrite \
         WHERE oid >= 16384 \
       UNION ALL SELECT format('policy `%I`', polname), \
           concat_ws(' ', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy \
       UNION ALL SELECT format('trigger `%I`', tgname), pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal \
       UNION ALL SELECT format('domain `%I`', typname), typdefault FROM pg_type WHERE oid >= 16384 \
       UNION ALL SELECT format('constraint `%I`', conname), pg_get_constraintdef(oid) FROM pg_constraint \
         WHERE oid >= 16384 AND contype = 'c' \
     ) AS parts (place, code)";
const NOT_UNDONE: &str = "SELECT format(warning, oid::regclass) FROM (SELECT oid, CASE \
       WHEN relkind = 'r' AND relpersistence = 'u' \
         THEN 'a crash empties the unlogged table `%s` at one replica only, so use ALTER TABLE ... SET LOGGED' \
       WHEN relkind = 'r' AND relnamespace = pg_my_temp_schema() AND pg_relation_size(oid) > 0 \
         THEN 'a restart loses what calls write to the temporary table `%s`, so only read it, or begin with it empty' \
       WHEN relkind = 'f' THEN 'the foreign table `%s` is not part of this replica, so no call should use it' \
       WHEN relkind <> 'S' OR relpersistence = 't' THEN NULL \
       WHEN NOT (has_sequence_privilege(oid, 'SELECT') AND has_sequence_privilege(oid, 'UPDATE')) \
         THEN 'numbers from sequence `%s` cannot be undone, so grant this replica SELECT and UPDATE on it' \
     END AS warning FROM pg_class WHERE oid >= 16384) AS found WHERE warning IS NOT NULL";

/// Finds a row if a statement about rows could leave or meet other state: by a deferred constraint, a temporary table
/// that a commit empties, or a stored function such as a trigger.
///
/// `concat` hides the column from the planner, which would try the pattern on each value in its statistics. That takes
/// over a millisecond, and each batch that follows a `DISCARD PLANS` plans this query anew.
fn stateful_schema_query() -> String {
    // Objects that users create have oids from 16384 on.
    format!(
        "SELECT 1 FROM pg_constraint WHERE oid >= 16384 AND condeferred \
         UNION ALL SELECT 1 FROM pg_class WHERE pg_my_temp_schema() <> 0 AND relnamespace = pg_my_temp_schema() \
         UNION ALL SELECT 1 FROM pg_proc JOIN pg_language ON pg_language.oid = prolang \
           WHERE pg_proc.oid >= 16384 AND lanname NOT IN ('c', 'internal') AND (lanname NOT IN ('sql', 'plpgsql') \
             OR prosrc = '' OR 'refcursor'::regtype = ANY (proargtypes) \
             OR regexp_replace(prosrc, '--.*', '', 'gn') ~* '{SET_COMMAND}' OR concat(prosrc) ~* '{}') \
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

/// What a return to the savepoint would undo, besides the running call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Savepoint {
    /// Nothing. Each call that is kept sets a new one.
    OfCall,
    /// Nothing yet, but calls may share it. Only a batch's first transaction begins so: a replica that loses its batch
    /// takes all earlier commits for durable.
    Shareable,
    /// All calls of the batch.
    Shared,
}

pub(super) struct Postgres {
    streak: Streak,
    savepoint: Savepoint,
    session: Session,
    plans: Plans,
    /// As they were at the savepoint.
    sequences: Sequences,
    stored_sequences: String,
    /// The sequences that number another program's rows.
    shared_sequences: BTreeSet<String>,
    /// What the schema's own code may leave. Each batch asks anew, since another connection may have changed it.
    schema_effects: Effects,
    /// Whether that code uses `currval` or `lastval`.
    schema_reads_currval: bool,
    /// What the function's last run may have left, with the schema's code.
    effects: Effects,
    /// The query with which a batch begins.
    survey_query: String,
    hazards_of_calls: BTreeSet<&'static str>,
}

/// The state of the database at the beginning of a batch.
struct Survey {
    /// Whether the locking `UPDATE` has found its row.
    has_lock: bool,
    /// What triggers and other parts of the schema may leave after a statement that itself changes only rows.
    schema_effects: Effects,
    /// The values of `COUNT_UNLESS_CACHED`, `SCHEMA_HASH` and `CATALOG_CHANGES`.
    sequence_count: String,
    schema_hash: String,
    catalog_changes: String,
}

/// What a reset of the session has found.
struct Found {
    has_sequences: bool,
    catalog_changes: String,
}

impl Postgres {
    pub(super) fn open(host: &mut dyn Host, participant: u32) -> Sql<Self> {
        refuse_hidden_bookmark(host, participant)?;
        let session = Session::read(host)?;
        Ok(Self {
            streak: Streak::default(),
            savepoint: Savepoint::OfCall,
            plans: Plans::new(session.has_prepared()),
            session,
            sequences: Sequences::default(),
            stored_sequences: String::new(),
            shared_sequences: BTreeSet::new(),
            schema_effects: Effects::Any,
            schema_reads_currval: false,
            effects: Effects::Any,
            survey_query: format!(
                "SELECT {BOOKMARK} AS bookmark, ({}) AS stateful, {COUNT_UNLESS_CACHED} AS sequences, \
                 {SCHEMA_HASH} AS hash, {CATALOG_CHANGES} AS changes",
                stateful_schema_query()
            ),
            hazards_of_calls: BTreeSet::new(),
        })
    }

    /// Reads, in one round trip, what a batch must know before its first call.
    fn survey(&self, host: &mut dyn Host) -> Sql<Survey> {
        let [bookmark, stateful, sequence_count, schema_hash, catalog_changes] = one_row(host, &self.survey_query)?;
        Ok(Survey {
            // The locking `UPDATE` puts this prefix before the stored bookmark.
            has_lock: bookmark.starts_with(OPEN),
            // The column is empty unless something in the schema, such as a trigger, may change more than rows.
            schema_effects: if stateful.is_empty() { Effects::Rows } else { Effects::Any },
            sequence_count,
            schema_hash,
            catalog_changes,
        })
    }

    /// The statement that stores the sequences' positions, with the bookmark for which they hold.
    fn store_sequences(&mut self) -> Option<String> {
        let text = self.sequences.text();
        if text.is_empty() && self.stored_sequences.is_empty() {
            return None;
        }
        self.stored_sequences = text;
        // The savepoint gives this row a later transaction id than the calls' rows have, which `Sequences` relies on.
        Some(format!(
            "SAVEPOINT ordain_sequences; UPDATE ordain_state SET sequences = '{}', sequences_at = {BOOKMARK}",
            self.stored_sequences
        ))
    }

    /// Commits the sequences' positions before a batch's first call, and takes the lock again.
    fn commit_sequences(&mut self, host: &mut dyn Host, lock: &Statement) -> Sql<()> {
        let Some(update) = self.store_sequences() else { return Ok(()) };
        // The lock has marked the bookmark as open, which no commit may store. So the lock is rolled back first. A
        // rollback moves no sequence.
        let statements = vec!["ROLLBACK AND CHAIN".into(), update, "COMMIT AND CHAIN".into()];
        self.lock_after(host, statements, lock)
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
            return host.run_savepoint_command(&format!("{RELEASE}; {SAVEPOINT}"));
        }
        let query = self.sequences.last_values_query();
        let last_values = host.value(&format!("{RELEASE}; {SAVEPOINT}; {FORGET_NUMBERS}; {query}"))?;
        self.sequences.advance(&last_values.unwrap_or_default())
    }

    /// Keeps a call that may have changed more than rows. Checks its deferred constraints, releases its savepoint, and
    /// resets the session: settings, cursors, and the values that it remembers of SQL sequences (`FORGET_NUMBERS`).
    fn keep_with_unknown_effects(&mut self, host: &mut dyn Host) -> Sql<()> {
        // Deferred triggers come first: they may need the call's settings, and may call `nextval`.
        let steps = [CHECK_CONSTRAINTS, &self.session.settings.restore(), CLOSE_CURSORS, RELEASE, FORGET_NUMBERS];
        let found = self.reset_session_after(host, &steps.join("; "))?;
        self.plans.on_kept(found.catalog_changes);
        // The call may have been a migration, so the schema's own code may now do anything.
        self.schema_effects = Effects::Any;
        // Its savepoint is released, so the call can no longer be undone alone, and an error here is fatal.
        self.sequences = Sequences::read_if(host, found.has_sequences).map_err(Exception::fatal)?;
        Ok(())
    }

    /// Runs `statements`, and then ends what the call has left on the connection.
    fn reset_session_after(&self, host: &mut dyn Host, statements: &str) -> Sql<Found> {
        let Session { reset, leftovers, .. } = &self.session;
        let discard = if self.plans.keep_constants() { "DISCARD PLANS; " } else { "" };
        let [any_sequence, catalog_changes, drops] = one_row(
            host,
            &format!(
                "{statements}; {reset}; {discard}SELECT {ANY_SEQUENCE} AS sequences, {CATALOG_CHANGES} AS changes, \
                 (SELECT string_agg(command, '; ') FROM ({leftovers}) AS leftovers (command)) AS drops"
            ),
        )?;
        if !drops.is_empty() {
            host.run(&drops).map_err(Exception::fatal)?;
        }
        Ok(Found { has_sequences: !any_sequence.is_empty(), catalog_changes })
    }

    /// Notes what the schema's own code needs of the session.
    fn learn_schema(&mut self, host: &mut dyn Host) -> Sql<()> {
        let schema_code = host.query(&format!("SELECT code FROM {SCHEMA_CODE} WHERE code IS NOT NULL"))?.concat();
        self.session.settings.read_extensions(host, &schema_code)?;
        self.schema_reads_currval = schema_code.iter().any(|code| reads_drawn_numbers(code));
        for code in &schema_code {
            self.session.learn(code);
        }
        Ok(())
    }

    /// Notes what the statements of a run may have changed, what they need of the session, and their hazards.
    #[inline(always)]
    fn note_statements(&mut self, host: &mut dyn Host, statements: &Statements) -> Sql<()> {
        let calls_extension = self.session.settings.may_call_extension(&statements.texts);
        // The statements' text does not show what a trigger or an extension's function does besides changing rows.
        let text_shows_all = self.schema_effects == Effects::Rows && !calls_extension;
        self.effects = if text_shows_all { statements.effects() } else { Effects::Any };
        if calls_extension {
            self.session.settings.learn_loaded(host)?;
        }
        for text in &statements.texts {
            self.session.learn(text);
            self.hazards_of_calls.extend(hazards_of(text));
        }
        Ok(())
    }

    /// Whether the run that has just ended could tell if earlier calls have drawn numbers since [`FORGET_NUMBERS`].
    fn may_have_read_currval(&self, statements: &[String]) -> bool {
        if self.sequences.is_empty() {
            return false;
        }
        self.effects == Effects::Any
            || self.schema_reads_currval
            || statements.iter().any(|text| reads_drawn_numbers(text))
    }
}

fn one_row<const N: usize>(host: &mut dyn Host, query: &str) -> Sql<[String; N]> {
    columns(host.query(query)?.concat())
}

impl Dialect for Postgres {
    fn recover(&mut self, host: &mut dyn Host) -> Sql<()> {
        // The sequences' stored positions count only for the bookmark with which they were stored. Release 0.1.2 moves
        // the bookmark without them, so they are too old after that release has run.
        let stored = format!("SELECT sequences FROM ordain_state WHERE sequences_at = {BOOKMARK}");
        self.stored_sequences = host.value(&stored)?.unwrap_or_default();
        self.sequences = Sequences::read(host)?;
        self.sequences.restore(host, &self.stored_sequences, &mut self.shared_sequences)?;
        if let Some(update) = self.store_sequences() {
            host.run(&update)?;
        }
        host.run(&format!("{FORGET_NUMBERS}; {CLOSE_CURSORS}"))
    }

    fn hazards(&mut self, host: &mut dyn Host) -> Sql<Vec<String>> {
        let mut hazards = host.query(NOT_UNDONE)?.concat();
        let sources = format!("SELECT place, substring(code FROM '{CLOCKS_AND_DICE}') AS source FROM {SCHEMA_CODE}");
        for [place, source] in host.rows(&format!("SELECT * FROM ({sources}) AS found WHERE source IS NOT NULL"))? {
            hazards.push(not_deterministic(&place, &source));
        }
        let about_settings = format!("SELECT * FROM {SCHEMA_CODE} WHERE code ~* 'current_setting|set_config'");
        for [place, code] in host.rows(&about_settings)? {
            hazards.extend(hazards_of(&code).map(|hazard| format!("in {place}, {hazard}")));
        }
        hazards.extend(self.session.settings.hazard());
        if let Some(zone) = host.value("SHOW timezone")?.filter(|zone| !zone.ends_with("UTC") && zone != "GMT") {
            hazards.push(format!("this connection's time zone is {zone}; give all replicas the same one, best UTC"));
        }
        hazards.extend(self.hazards_of_calls.iter().map(|warning| warning.to_string()));
        Ok(hazards)
    }

    /// Begins a batch's transaction. Runs `lock`, which locks out other replicas on this database, and sets the first
    /// savepoint. Then catches up with what other connections have done to the schema and the SQL sequences.
    fn begin(&mut self, host: &mut dyn Host, lock: &Statement) -> Sql<()> {
        host.run(&format!("{}; {SAVEPOINT}", lock.inlined()))?;
        let Survey { has_lock, schema_effects, sequence_count, schema_hash, catalog_changes } = self.survey(host)?;
        require_lock(has_lock)?;
        self.schema_effects = schema_effects;
        self.plans.on_begin(&schema_hash, catalog_changes);

        // SQL sequences must give the same values at all replicas, so set back what other connections have drawn.
        let before = std::mem::replace(&mut self.sequences, Sequences::read_if(host, sequence_count != "0")?);
        self.sequences.undo_others(host, &before, &mut self.shared_sequences)?;

        // If calls share one savepoint, a failure undoes them all, and they must draw the same values when they run
        // again. So each call needs its own savepoint if a sequence cannot be set back, or another program uses one.
        let can_run_again = self.sequences.can_rewind_all(&sequence_count) && self.shared_sequences.is_empty();
        self.savepoint = if can_run_again { Savepoint::Shareable } else { Savepoint::OfCall };
        if self.sequences.text() != self.stored_sequences {
            // Another connection has made or moved a sequence. Recovery from a crash restores the stored positions, so
            // the new ones are committed before any call runs. The transaction then begins again, with the lock.
            self.commit_sequences(host, lock)?;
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

    /// The steps that come before this one leave a savepoint.
    fn savepoint(&mut self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

    fn before_run(&mut self, host: &mut dyn Host, call: &Transaction<'_>) -> Sql<()> {
        if self.plans.refresh(host)? == Schema::New {
            self.learn_schema(host)?;
        }
        self.session.before_run(host, call)?;
        host.allow_prepared(self.schema_effects == Effects::Rows)
    }

    /// Decides whether the run of the user's function counts. It is undone and repeated if its result may depend on
    /// this connection's past, which differs between replicas:
    ///
    /// - It is the first to use `random()` or some custom setting (`has_learned`). Only the next run has a seed, or the
    ///   setting's initial value on record.
    /// - It may have read, by `currval` or `lastval`, a sequence value that an earlier call has drawn.
    /// - It may have used outdated query plans.
    fn after_run(&mut self, host: &mut dyn Host, raised: Option<&Exception>) -> Sql<Run> {
        let statements = host.statements()?;
        self.note_statements(host, &statements)?;
        let may_have_read_currval = self.may_have_read_currval(&statements.texts);
        // The streak counts the calls in a row that needed no savepoint of their own. These cases may need one. For
        // example, if the function has caught an error of the database, the release of its savepoint fails the call.
        if self.effects == Effects::Any || may_have_read_currval || !statements.is_transaction_sound {
            self.streak.end();
        }
        // `currval` is not cleared between calls that share a savepoint.
        let may_have_read_others = may_have_read_currval && self.savepoint == Savepoint::Shared;
        let so_far = if self.session.has_learned() || may_have_read_others { Run::Again } else { Run::Counts };
        self.plans.after_run(host, so_far, self.effects, raised)
    }

    fn check(&mut self, host: &mut dyn Host) -> Sql<()> {
        self.streak.end();
        // The library reads its bookmark next, whatever role or path the call has set.
        host.query(&format!("{CHECK_CONSTRAINTS}; {}", self.session.settings.restore()))?;
        Ok(())
    }

    /// Accepts the changes of a call that has succeeded. The result is about the transaction, not the savepoint: with
    /// `Kept::Shared` the next call may run in the same transaction, and with `Kept::Last` a commit must come first.
    fn keep(&mut self, host: &mut dyn Host) -> Sql<Kept> {
        if self.effects == Effects::Any {
            // The call may have left state that only a commit ends, such as a `SET LOCAL`.
            self.keep_with_unknown_effects(host)?;
            self.savepoint = Savepoint::OfCall;
            return Ok(Kept::Last);
        }
        // A new savepoint after each call costs a round trip. After a long streak of successful calls it is skipped, at
        // the risk that a failure undoes the whole batch. A batch that has a savepoint for each call stays that way.
        let skips_savepoint = self.streak.is_long() && self.savepoint != Savepoint::OfCall;
        if skips_savepoint {
            self.savepoint = Savepoint::Shared;
        } else {
            // This releases the savepoint, and sets a new one for the next call.
            self.keep_rows(host)?;
            self.savepoint = Savepoint::OfCall;
        }
        self.streak.extend();
        Ok(Kept::Shared)
    }

    fn undo(&mut self, host: &mut dyn Host) -> Sql<Undo> {
        self.streak.end();
        if self.effects == Effects::Rows {
            host.run_savepoint_command(ROLL_BACK)?;
        } else {
            // A rollback ends no advisory lock, and drops no prepared statement.
            let found = self.reset_session_after(host, ROLL_BACK)?;
            self.plans.on_undone(found.catalog_changes);
        }
        if !self.sequences.is_empty() {
            self.sequences.rewind(host).map_err(Exception::fatal)?;
            host.run(FORGET_NUMBERS)?;
        }
        if self.savepoint == Savepoint::Shared {
            // The return to the savepoint has undone the batch's earlier calls too, so they must run again.
            self.streak.note_lost_batch();
            self.plans.on_lost_batch();
            return Ok(Undo::NeedsRollback);
        }
        Ok(Undo::Done)
    }

    fn end_calls(&mut self, host: &mut dyn Host) -> Sql<()> {
        if self.savepoint == Savepoint::Shared && !self.sequences.is_empty() {
            // This reads where the calls have left the sequences.
            self.keep_rows(host)?;
        }
        self.savepoint = Savepoint::OfCall;
        Ok(())
    }

    fn commit(&mut self, host: &mut dyn Host, writes: Vec<Statement>) -> Sql<()> {
        self.end_calls(host)?;
        let mut writes: Vec<_> = writes.iter().map(Statement::inlined).collect();
        writes.extend(self.store_sequences());
        host.run(&writes.join("; "))?;
        host.commit()
    }

    fn commit_and_begin(&mut self, host: &mut dyn Host, writes: Vec<Statement>, lock: &Statement) -> Sql<()> {
        self.end_calls(host)?;
        let mut writes: Vec<_> = writes.iter().map(Statement::inlined).collect();
        writes.extend(self.store_sequences());
        // This commit need not wait for the disk: the batch's last one syncs it too.
        writes.push("SET LOCAL synchronous_commit = off; COMMIT AND CHAIN".into());
        self.lock_after(host, writes, lock)
    }
}
