//! PostgreSQL. Much lasts until the commit there: `SET LOCAL`, temporary tables, cursors, deferred constraints, and the
//! ban on an enum's new value. But a commit for each call would halve the rate.
//!
//! So calls share a transaction only while their [statements](super::statements), and the schema's code that those
//! [reach], can leave nothing but rows and [deferred checks](constraints). Any other call ends its batch.
//! Such a call is also followed by a reset of [the session](session), and uses no prepared statement: it may
//! have changed what a name means.
//!
//! Round trips take most of the time, so a step sends its statements together. During a [streak](super::streak), calls
//! about rows share the savepoint with which their batch begins, and the library sends nothing between them. In a
//! shorter streak, a few calls share each savepoint.
//!
//! **Invariant.** Between two calls, the innermost savepoint is the next call's. The [marks](super::marks) are the
//! savepoints of earlier calls, which were not released. All have the same name.
//!
//! | file | job |
//! |---|---|
//! | `bodies`, `reach` | what stored functions may do; which of the schema's code a statement can run |
//! | `clocks` | refusing what reads the clock or dice |
//! | `constraints` | checking deferred constraints after each call |
//! | `hazards` | what makes a database unsafe for a replica |
//! | `sequences` | undoing what calls have drawn |
//! | `session`, `settings` | what a call leaves on the connection |
//! | `plans` | what a migration outdates |

mod bodies;
mod clocks;
mod constraints;
mod hazards;
mod plans;
mod reach;
mod sequences;
mod session;
mod settings;

use ordain_session::shared::batch::Transaction;
use ordain_types::OrderNo;

use self::clocks::Clocks;
use self::constraints::{
    ANY_DEFERRED_TRIGGER, Deferred, INITIAL_MODES, TRIGGER_CHANGES, check_constraints, remember_modes,
};
use self::hazards::{NOT_UNDONE, refuse_hidden_bookmark};
use self::plans::{CATALOG_CHANGES, Plans, SCHEMA_HASH, Schema};
use self::reach::SchemaCode;
use self::sequences::{COUNT_UNLESS_CACHED, FORGET_NUMBERS, Sequences, Usage};
use self::session::Session;
use super::compare::{Hashing, PostgresHashing};
use super::dialect::{Checked, Dialect, RELEASE, ROLL_BACK, Run, SAVEPOINT, Undo, names_several, require_lock};
use super::faults::Exception;
use super::host::{Host, Row, Sql, Statement, columns};
use super::marks::{Mark, Marks};
use super::own_commits::{OwnCommits, Reason};
use super::rows::BYTES_MAX;
use super::statements::{Effects, Statements, reads_drawn_numbers};
use super::streak::Streak;
use super::tables::OPEN;
use crate::store::Kept;

/// It saves the round trip in which the driver would begin the next transaction.
const COMMIT: &str = "COMMIT AND CHAIN";
/// A commit runs the query of a cursor `WITH HOLD`, and this one fails. So no function can commit, by whatever driver.
/// Unlike a deferred constraint, it is not disturbed by `SET CONSTRAINTS`.
const GUARD: &str = "DECLARE ordain_guard NO SCROLL CURSOR WITH HOLD FOR \
     SELECT current_setting('the function of a service must not commit')";
/// It ends the guard, and any cursor `WITH HOLD` of a call, which would outlast the commit.
const CLOSE_CURSORS: &str = "CLOSE ALL";
const BOOKMARK: &str = "(SELECT bookmark FROM ordain_progress WHERE participant >= 0)";
const ANY_SEQUENCE: &str = "(SELECT 1 FROM pg_sequence LIMIT 1)";
/// PostgreSQL caches 64 subtransactions of a transaction. One more would slow every reader on that server. The
/// library's own rows take the rest.
const SAVEPOINTS_MAX: usize = 61;
/// A batch's first calls have a savepoint each, since a small batch stays far from that limit.
const UNGROUPED_CALLS: usize = 8;
/// SQLSTATEs.
const QUERY_CANCELED: &str = "57014";
const SEQUENCE_EXHAUSTED: &str = "2200H";
/// If a statement of the call has timed out, this shows whether it was only waiting for another connection.
const EXPOSE_LOCK_WAITS: &str = "SET LOCAL lock_timeout = '10ms'";
/// A commit may empty or drop what is temporary.
const ANY_TEMPORARY: &str =
    "(SELECT 1 FROM pg_class WHERE pg_my_temp_schema() <> 0 AND relnamespace = pg_my_temp_schema() LIMIT 1)";

/// What is known of the function's last run.
struct LastRun {
    /// Why it may have left more than rows, by itself or through the schema's code.
    reason_for_commit: Option<Reason>,
    /// Whether its statements have named code of the schema that may do so.
    has_named_stateful_code: bool,
    /// Whether calls that were kept have run since its savepoint.
    shares_savepoint: bool,
    /// Whether the transaction is surely open, and no error has aborted it.
    is_transaction_sound: bool,
    /// Whether it is neither kept nor undone.
    is_open: bool,
    order: OrderNo,
}

impl LastRun {
    const fn effects(&self) -> Effects {
        if self.reason_for_commit.is_some() { Effects::Any } else { Effects::Rows }
    }
}

/// What holds for the open batch.
#[derive(Default)]
struct Batch {
    /// Why none of its further calls can share a commit.
    reason_for_commits: Option<Reason>,
    deferred: Deferred,
    /// Whether the schema has a deferred constraint trigger.
    has_deferred_triggers: bool,
    /// Whether a kept call has left the constraints in an imitation of their initial modes.
    are_modes_imitated: bool,
    /// Whether a savepoint in the open transaction was set without [`remember_modes`].
    has_forgetful_savepoint: bool,
    /// The value of `TRIGGER_CHANGES` at its beginning.
    trigger_changes: String,
    /// Whether all sequences can be set back, and none has a cache. Only then may its calls share a savepoint.
    has_plain_sequences: bool,
    /// The sequences at its beginning.
    first_sequences: Sequences,
    /// Whether its calls may go on sharing the savepoint with which it has begun.
    may_share: bool,
    /// For each savepoint but the first, released or not, how many calls were kept before it.
    savepoints: Vec<usize>,
    /// Whether calls that were kept may have drawn from sequences since the innermost savepoint.
    has_unread_draws: bool,
    /// How many calls were kept before the innermost savepoint. A return to that undoes any others.
    kept_before_savepoint: usize,
    /// Whether that savepoint is worth keeping as a mark, as it is before a call to several shards.
    is_savepoint_wanted: bool,
    marks: Marks<Sequences>,
    /// Whether its last call may have done more than change rows. No savepoint follows that call.
    has_ended: bool,
}

pub(super) struct Postgres {
    streak: Streak,
    /// The statement that follows each new savepoint, and each return to one. See [`remember_modes`].
    remember_modes: String,
    /// Whether a call has ever been undone that could have changed the modes. Until then, the savepoints between calls
    /// about rows go without that statement, which would cost them a third more.
    has_needed_modes: bool,
    session: Session,
    plans: Plans,
    code: SchemaCode,
    has_read_code: bool,
    clocks: Clocks,
    /// As they were at the savepoint.
    sequences: Sequences,
    stored_sequences: String,
    usage: Usage,
    /// Why calls that are rolled back would draw other values from a sequence when they run again.
    why_no_rerun: Option<String>,
    /// Whether a look-up may have left a setting of the planner in the open transaction.
    has_planner_setting: bool,
    /// Each batch asks anew, since another connection may have changed the schema.
    batch: Batch,
    last_run: LastRun,
    /// The query with which a batch begins.
    survey_query: String,
    /// The last call of which a statement has timed out.
    timed_out: Option<OrderNo>,
    own_commits: OwnCommits,
}

/// The state of the database at the beginning of a batch.
struct Survey {
    /// Whether the locking `UPDATE` has found its row.
    has_lock: bool,
    has_temporary: bool,
    has_deferred_triggers: bool,
    /// The values of `INITIAL_MODES`, `TRIGGER_CHANGES`, `COUNT_UNLESS_CACHED`, `SCHEMA_HASH` and `CATALOG_CHANGES`.
    initial_modes: String,
    trigger_changes: String,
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
            remember_modes: String::new(),
            has_needed_modes: false,
            plans: Plans::new(session.has_prepared()),
            session,
            code: SchemaCode::default(),
            has_read_code: false,
            clocks: Clocks::default(),
            sequences: Sequences::default(),
            stored_sequences: String::new(),
            usage: Usage::default(),
            why_no_rerun: None,
            has_planner_setting: false,
            batch: Batch::default(),
            last_run: LastRun {
                reason_for_commit: Some(Reason::Unseen),
                has_named_stateful_code: false,
                shares_savepoint: false,
                is_transaction_sound: false,
                is_open: false,
                order: OrderNo::default(),
            },
            survey_query: format!(
                "SELECT {BOOKMARK} AS bookmark, {ANY_TEMPORARY} AS temporary, {INITIAL_MODES} AS modes, \
                 {TRIGGER_CHANGES} AS triggers, {COUNT_UNLESS_CACHED} AS sequences, {SCHEMA_HASH} AS hash, \
                 {CATALOG_CHANGES} AS changes, {ANY_DEFERRED_TRIGGER} AS deferring"
            ),
            timed_out: None,
            own_commits: OwnCommits::default(),
        })
    }

    /// Reads, in one round trip, what a batch must know before its first call.
    fn survey(&self, host: &mut dyn Host) -> Sql<Survey> {
        let [
            bookmark,
            temporary,
            initial_modes,
            trigger_changes,
            sequence_count,
            schema_hash,
            catalog_changes,
            deferring,
        ] = one_row(host, &self.survey_query)?;
        Ok(Survey {
            // The locking `UPDATE` puts this prefix before the stored bookmark.
            has_lock: bookmark.starts_with(OPEN),
            has_temporary: !temporary.is_empty(),
            has_deferred_triggers: !deferring.is_empty(),
            initial_modes,
            trigger_changes,
            sequence_count,
            schema_hash,
            catalog_changes,
        })
    }

    /// The statements that set the next call's savepoint.
    fn new_savepoint(&self) -> String {
        format!("{SAVEPOINT}; {}", self.remember_modes)
    }

    /// If calls share one savepoint, a failure undoes them all, and they must draw the same values when they run again.
    /// Deferred constraints need a round trip after each call anyway.
    const fn can_share_savepoints(&self) -> bool {
        self.batch.has_plain_sequences && !self.batch.deferred.has_any()
    }

    /// Whether the innermost savepoint is shared by calls that were kept.
    const fn is_shared(&self, kept: usize) -> bool {
        self.batch.kept_before_savepoint < kept
    }

    /// The value for [`Self::why_no_rerun`].
    fn find_why_no_rerun(&self, host: &mut dyn Host) -> Sql<Option<String>> {
        if let Some(name) = self.usage.shared.first() {
            return Ok(Some(format!(
                "sequence `{name}` cannot be reset: it was used for rows inserted outside your function. Insert rows \
                 only through calls"
            )));
        }
        if self.batch.has_plain_sequences {
            return Ok(None);
        }
        let unsettable = self.sequences.find_unsettable(host)?;
        Ok(unsettable.map(|name| {
            format!(
                "sequence `{name}` cannot be reset. Grant this replica SELECT and UPDATE on it, and USAGE on its schema"
            )
        }))
    }

    /// Why the schema's deferred constraints need a commit after each call.
    fn reason_in_constraints(&self) -> Option<Reason> {
        match &self.batch.deferred {
            Deferred::None => None,
            Deferred::Inimitable(name) => Some(Reason::Constraint(name.clone())),
            // A migration that meets the imitated modes makes the earlier calls run again.
            Deferred::Imitate(_) => self.why_no_rerun.clone().map(Reason::NoRerun),
        }
    }

    /// Whether the last run may have made a constraint, which the imitated modes would have deferred by mistake.
    fn has_met_imitated_modes(&self, host: &mut dyn Host) -> Sql<bool> {
        if !self.batch.are_modes_imitated || self.last_run.effects() == Effects::Rows {
            return Ok(false);
        }
        let [trigger_changes] = one_row(host, &format!("SELECT {TRIGGER_CHANGES}"))?;
        Ok(trigger_changes != self.batch.trigger_changes)
    }

    /// Reads where the calls that share a savepoint have left the sequences.
    fn catch_up_with_sequences(&mut self, host: &mut dyn Host) -> Sql<()> {
        if !std::mem::take(&mut self.batch.has_unread_draws) || self.batch.has_ended || self.sequences.is_empty() {
            return Ok(());
        }
        self.read_sequences_after(host, "")
    }

    /// Runs `statements`, which end with a semicolon, and notes the numbers that calls about rows have drawn.
    fn read_sequences_after(&mut self, host: &mut dyn Host, statements: &str) -> Sql<()> {
        let query = self.sequences.last_values_query();
        let last_values = host.value(&format!("{statements} {FORGET_NUMBERS}; {query}"))?;
        self.sequences.advance(&last_values.unwrap_or_default())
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
        let (lock, savepoint) = (lock.inlined(), self.new_savepoint());
        // Some drivers give only the last statement's result, so a query tells whether the lock has changed its row.
        let bookmark = host.value(&format!(
            "ROLLBACK AND CHAIN; {update}; {COMMIT}; {lock}; {GUARD}; {savepoint}; SELECT {BOOKMARK}"
        ))?;
        require_lock(bookmark.is_some_and(|bookmark| bookmark.starts_with(OPEN)))
    }

    /// Keeps a call that has only changed rows. Checks its deferred constraints, and sets the next call's savepoint.
    fn keep_rows(&mut self, host: &mut dyn Host, kept: usize) -> Sql<()> {
        // If the next call needs the modes after all, the batch must be able to run again.
        let may_forget_modes = !self.has_needed_modes && self.batch.has_plain_sequences;
        self.batch.has_forgetful_savepoint |= may_forget_modes;
        let savepoint = if may_forget_modes { SAVEPOINT.to_owned() } else { self.new_savepoint() };
        let Batch { kept_before_savepoint, is_savepoint_wanted, .. } = self.batch;
        let mark = (is_savepoint_wanted && self.batch.marks.has_room_at(kept_before_savepoint))
            .then(|| Mark { kept: kept_before_savepoint, state: self.sequences.clone() });
        let release = if mark.is_some() { String::new() } else { format!("{RELEASE}; ") };
        let check = check_constraints(self.batch.has_deferred_triggers);
        let statements = match &self.batch.deferred {
            // A failed check comes before the release, so the call can still be undone.
            Deferred::Imitate(modes) => format!("{check}; {release}{modes}; {savepoint};"),
            Deferred::None | Deferred::Inimitable(_) => format!("{release}{savepoint};"),
        };
        if self.sequences.is_empty() {
            host.run_command(&statements)?;
        } else {
            self.read_sequences_after(host, &statements)?;
        }
        if let Some(mark) = mark {
            self.batch.marks.push(mark);
        }
        self.batch.may_share = false;
        self.batch.kept_before_savepoint = kept + 1;
        self.batch.savepoints.push(kept + 1);
        self.batch.has_unread_draws = false;
        self.batch.is_savepoint_wanted = false;
        self.batch.are_modes_imitated = self.batch.deferred.has_any();
        Ok(())
    }

    /// Keeps a call that may have changed more than rows. Checks its deferred constraints, releases its savepoint, and
    /// resets the session: its settings, and the values that it remembers of SQL sequences (`FORGET_NUMBERS`).
    fn keep_with_unknown_effects(&mut self, host: &mut dyn Host) -> Sql<()> {
        // Deferred triggers come first: they may need the call's settings, and may call `nextval`.
        let check = check_constraints(self.batch.has_deferred_triggers);
        let steps = [check, &self.session.settings.restore(), RELEASE, FORGET_NUMBERS];
        let found = self.reset_session_after(host, &steps.join("; "))?;
        self.plans.on_kept(found.catalog_changes);
        self.batch.has_ended = true;
        // Its savepoint is released, so the call can no longer be undone alone, and an error here is fatal.
        self.sequences.read_again(host, found.has_sequences).map_err(Exception::fatal)?;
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
        let extensions = self.session.settings.read_extensions(host)?;
        self.code = SchemaCode::read(host, extensions)?;
        self.has_read_code = true;
        self.session.settings.learn_schema(&self.code.sources);
        let mut pieces = std::mem::take(&mut self.code.pieces);
        pieces.extend(self.session.pieces());
        self.clocks.learn(pieces);
        Ok(())
    }

    /// Whether the driver may use prepared statements in the next run. It stops by itself at a statement that is not
    /// about rows, but cannot know what the schema's code does.
    const fn may_prepare(&self) -> bool {
        self.batch.reason_for_commits.is_none() && !self.last_run.has_named_stateful_code
    }

    /// Notes what the statements of a run may have changed, what they need of the session, and their hazards.
    #[inline(always)]
    fn note_statements(&mut self, host: &mut dyn Host, statements: &Statements) -> Sql<()> {
        let texts = &statements.texts;
        let stateful_code = self.code.stateful.place_reached_by(texts);
        let reason_for_commit = statements
            .reason_for_commit()
            .or_else(|| stateful_code.map(|place| Reason::Code(place.to_owned())))
            .or_else(|| self.batch.reason_for_commits.clone());
        self.last_run = LastRun {
            reason_for_commit,
            has_named_stateful_code: stateful_code.is_some(),
            is_transaction_sound: statements.is_transaction_sound,
            ..self.last_run
        };
        if self.last_run.effects() == Effects::Any && self.session.settings.may_call_extension(texts) {
            self.session.settings.learn_loaded(host)?;
        }
        if self.session.is_unseeded() && self.may_schema_have_drawn(texts) {
            self.session.note_random();
        }
        for text in texts {
            self.session.learn(text);
        }
        Ok(())
    }

    /// Why a run must not count, even if the function has returned.
    fn find_failure(&mut self, statements: Statements, must_run_alone: bool) -> Option<Exception> {
        if let Some(refusal) = statements.texts.iter().find_map(|text| self.clocks.refusal(text)) {
            return Some(Exception::found(refusal));
        }
        // The function may have caught an error that only this replica meets, or that only a shared commit causes.
        let mut errors = statements.errors.into_iter();
        errors.find(Exception::is_local).or_else(|| must_run_alone.then(|| Exception::found("the call must run alone")))
    }

    /// Whether the schema's code may have used `random()` in the run that has just ended.
    fn may_schema_have_drawn(&self, statements: &[String]) -> bool {
        match self.last_run.effects() {
            Effects::Rows => self.code.random.place_reached_by(statements).is_some(),
            Effects::Any => self.code.mentions_random,
        }
    }

    /// Whether the run that has just ended could tell if earlier calls have drawn numbers since [`FORGET_NUMBERS`].
    fn may_have_read_currval(&self, statements: &[String]) -> bool {
        if self.sequences.is_empty() {
            return false;
        }
        self.last_run.effects() == Effects::Any
            || self.code.drawn_numbers.place_reached_by(statements).is_some()
            || statements.iter().any(|text| reads_drawn_numbers(text))
    }
}

fn one_row<const N: usize>(host: &mut dyn Host, query: &str) -> Sql<[String; N]> {
    columns(host.query(query)?.concat())
}

impl Dialect for Postgres {
    fn hashing(&self) -> Option<&'static dyn Hashing> {
        Some(&PostgresHashing)
    }

    fn recover(&mut self, host: &mut dyn Host) -> Sql<()> {
        self.remember_modes = remember_modes(host)?;
        // The sequences' stored positions count only for the bookmark with which they were stored. Release 0.1.2 moves
        // the bookmark without them, so they are too old after that release has run.
        let stored = format!("SELECT sequences FROM ordain_state WHERE sequences_at = {BOOKMARK}");
        self.stored_sequences = host.value(&stored)?.unwrap_or_default();
        self.sequences = Sequences::read(host)?;
        self.sequences.restore(host, &self.stored_sequences, &mut self.usage)?;
        if let Some(update) = self.store_sequences() {
            host.run(&update)?;
        }
        self.batch.first_sequences = self.sequences.clone();
        self.why_no_rerun = self.find_why_no_rerun(host)?;
        host.run(&format!("{FORGET_NUMBERS}; {CLOSE_CURSORS}"))
    }

    fn set_local_tables(&mut self, names: &[String]) {
        self.clocks.local_tables = names.to_vec();
    }

    fn hazards(&mut self, host: &mut dyn Host) -> Sql<Vec<String>> {
        if !self.has_read_code {
            self.learn_schema(host)?;
        }
        let mut hazards = host.query(NOT_UNDONE)?.concat();
        hazards.extend(self.clocks.warnings());
        hazards.extend(self.session.settings.hazard());
        Ok(hazards)
    }

    /// Begins a batch's transaction. Runs `lock`, which locks out other replicas on this database, and sets the first
    /// savepoint. Then catches up with what other connections have done to the schema and the SQL sequences.
    fn begin(&mut self, host: &mut dyn Host, lock: &Statement) -> Sql<()> {
        let end_look_up = if std::mem::take(&mut self.has_planner_setting) { "COMMIT AND CHAIN; " } else { "" };
        host.run_command(&format!("{end_look_up}{}; {GUARD}; {}", lock.inlined(), self.new_savepoint()))?;
        let survey = self.survey(host)?;
        require_lock(survey.has_lock)?;
        self.plans.on_begin(&survey.schema_hash, survey.catalog_changes);

        // SQL sequences must give the same values at all replicas, so set back what other connections have drawn.
        let before = std::mem::replace(&mut self.sequences, Sequences::read_if(host, survey.sequence_count != "0")?);
        self.sequences.undo_others(host, &before, &mut self.usage)?;

        if self.sequences.text() != self.stored_sequences {
            // Another connection has made or moved a sequence. Recovery from a crash restores the stored positions, so
            // the new ones are committed before any call runs. The transaction then begins again, with the lock.
            self.commit_sequences(host, lock)?;
        }

        self.batch = Batch {
            deferred: Deferred::read(host, &survey.initial_modes)?,
            has_deferred_triggers: survey.has_deferred_triggers,
            trigger_changes: survey.trigger_changes,
            has_plain_sequences: self.sequences.can_rewind_all(&survey.sequence_count) && self.usage.shared.is_empty(),
            first_sequences: self.sequences.clone(),
            // The first one always stays, since a rollback of the whole transaction costs much more.
            is_savepoint_wanted: true,
            ..Batch::default()
        };
        self.why_no_rerun = self.find_why_no_rerun(host)?;
        self.batch.reason_for_commits =
            if survey.has_temporary { Some(Reason::TemporaryTable) } else { self.reason_in_constraints() };
        self.batch.may_share = self.streak.is_long() && self.can_share_savepoints();
        Ok(())
    }

    /// The next batch goes on in this transaction, which saves it two round trips.
    fn look_up(&mut self, host: &mut dyn Host, query: &Statement) -> Sql<Vec<Row>> {
        if query.values.len() == 1 {
            return host.query_once(&query.inlined());
        }
        // For many ids the planner would read the whole table.
        self.has_planner_setting = true;
        host.query_once(&format!("SET LOCAL enable_seqscan = off; {}", query.inlined()))
    }

    /// The steps that come before this one leave a savepoint.
    fn before_run(&mut self, host: &mut dyn Host, call: &Transaction<'_>, kept: usize) -> Sql<()> {
        assert!(!self.batch.has_ended, "no call follows the last one of a batch");
        self.batch.is_savepoint_wanted |= names_several(call);
        self.last_run.shares_savepoint = self.is_shared(kept);
        if self.plans.refresh(host, &self.remember_modes)? == Schema::New {
            self.learn_schema(host)?;
        }
        self.session.before_run(host, call)?;
        if self.timed_out == Some(call.order) {
            host.run(EXPOSE_LOCK_WAITS)?;
        }
        self.last_run.is_open = true;
        self.last_run.order = call.order;
        host.allow_prepared(self.may_prepare())
    }

    /// Decides whether the run of the user's function counts. It is undone and repeated if its result may depend on
    /// this connection's past, which differs between replicas:
    ///
    /// - It is the first to use `random()` or some custom setting (`has_learned`). Only the next run has a seed, or the
    ///   setting's initial value on record.
    /// - It may have read, by `currval` or `lastval`, a sequence value that an earlier call has drawn.
    /// - It may have used outdated query plans, or prepared statements after a stored function has changed the schema.
    /// - It has made a constraint while the modes were imitated.
    /// - It has used a sequence that has yet to be set back.
    fn after_run(&mut self, host: &mut dyn Host, raised: Option<&Exception>, kept: usize) -> Sql<Run> {
        let could_prepare = self.may_prepare();
        let statements = host.statements()?;
        self.note_statements(host, &statements)?;
        let may_have_read_currval = self.may_have_read_currval(&statements.texts);
        // The streak counts the calls in a row that needed no savepoint of their own. These cases may need one. For
        // example, if the function has caught an error of the database, the release of its savepoint fails the call.
        if self.last_run.effects() == Effects::Any || may_have_read_currval || !statements.is_transaction_sound {
            self.streak.end();
        }
        // `currval` is not cleared between calls that share a savepoint.
        let may_have_read_others = may_have_read_currval && self.last_run.shares_savepoint;
        let has_prepared_wrongly = could_prepare && self.last_run.has_named_stateful_code;
        let has_wrong_modes = match self.has_met_imitated_modes(host) {
            // An error of the call has aborted the transaction. `undo` follows, and asks again.
            Err(error) if !error.is_local() => false,
            answer => answer?,
        };
        let has_met = |state| statements.errors.iter().chain(raised).any(|error| error.has_state(state));
        let has_run_out = has_met(SEQUENCE_EXHAUSTED);
        let has_used_stray = self.sequences.find_used_strays(host, &statements.texts, has_run_out, &mut self.usage)?;
        let is_repeated = self.session.has_learned()
            || may_have_read_others
            || has_prepared_wrongly
            || has_wrong_modes
            || has_used_stray;
        let has_failed = raised.is_some_and(|raised| raised.decline().is_none());
        let has_caught_error = !statements.errors.is_empty() && !has_failed;
        if self.plans.must_repeat(host, is_repeated, self.last_run.effects(), has_caught_error)? {
            return Ok(Run::Again);
        }
        let order = self.last_run.order;
        // A run that has raised the timeout is repeated anyway.
        if has_met(QUERY_CANCELED) && self.timed_out.replace(order) != Some(order) && has_caught_error {
            return Ok(Run::Again);
        }
        Ok(self.find_failure(statements, has_caught_error && kept > 0).map_or(Run::Counts, Run::Fails))
    }

    fn note_failure(&mut self, error: &Exception) {
        if error.has_state(QUERY_CANCELED) {
            self.timed_out = Some(self.last_run.order);
        }
    }

    /// What this does to the constraints' modes ends in `undo`.
    fn check(&mut self, host: &mut dyn Host) -> Sql<Checked> {
        let check = check_constraints(self.batch.has_deferred_triggers);
        if self.last_run.effects() == Effects::Any || !self.last_run.is_transaction_sound {
            // The library reads its bookmark next, whatever role or path the call has set.
            host.query(&format!("{check}; {}", self.session.settings.restore()))?;
            return Ok(Checked::MayHaveEnded);
        }
        if self.batch.deferred.has_any() {
            host.run_command(check)?;
        }
        Ok(Checked::StillOpen)
    }

    fn keep(&mut self, host: &mut dyn Host, kept: usize, may_lose_some: bool) -> Sql<Kept> {
        if let Some(reason) = self.last_run.reason_for_commit.clone() {
            // The call may have left state that only a commit ends, such as a `SET LOCAL`.
            self.keep_with_unknown_effects(host)?;
            self.last_run.is_open = false;
            self.own_commits.note(host, &reason);
            return Ok(Kept::Last);
        }
        // The steps below may send nothing that would notice it.
        if !self.last_run.is_transaction_sound {
            return Err(Exception::found("the function kept running after an error had aborted its transaction"));
        }
        // A new savepoint after each call costs a round trip. After a long streak of successful calls it is skipped, at
        // the risk that a failure undoes the whole batch.
        let may_group = may_lose_some && kept >= UNGROUPED_CALLS && self.can_share_savepoints();
        let joins_group = may_group && self.streak.may_join(kept + 1 - self.batch.kept_before_savepoint);
        if joins_group || (self.batch.may_share && self.streak.is_long()) {
            self.batch.has_unread_draws = true;
        } else {
            self.keep_rows(host, kept)?;
        }
        self.last_run.is_open = false;
        self.streak.extend();
        let is_full = self.batch.savepoints.len() >= SAVEPOINTS_MAX;
        let has_lock_timeout = self.timed_out == Some(self.last_run.order);
        Ok(if is_full || has_lock_timeout { Kept::Last } else { Kept::Shared })
    }

    fn undo(&mut self, host: &mut dyn Host, kept: usize) -> Sql<Undo> {
        self.streak.end();
        self.batch.may_share = false;
        let roll_back = format!("{ROLL_BACK}; {}", self.remember_modes);
        if self.last_run.effects() == Effects::Rows {
            host.run_command(&roll_back)?;
        } else {
            // A rollback ends no advisory lock, and drops no prepared statement.
            let found = self.reset_session_after(host, &roll_back)?;
            self.plans.on_undone(found.catalog_changes);
            self.has_needed_modes = true;
        }
        self.last_run.is_open = false;
        self.sequences.rewind(host, &mut self.usage).map_err(Exception::fatal)?;
        self.batch.has_unread_draws = false;
        let may_have_left_modes = self.last_run.effects() == Effects::Any && self.batch.has_forgetful_savepoint;
        if may_have_left_modes || self.has_met_imitated_modes(host)? {
            // Only a new transaction has the true modes.
            return Ok(Undo::NeedsRollback);
        }
        if !self.is_shared(kept) {
            return Ok(Undo::Done);
        }
        if self.batch.kept_before_savepoint == 0 {
            self.streak.note_lost_batch();
            self.plans.on_rows_rolled_back();
        }
        Ok(Undo::WithEarlierCalls(self.batch.kept_before_savepoint))
    }

    fn roll_back(&mut self, host: &mut dyn Host, count: usize) -> Sql<Option<usize>> {
        self.streak.end();
        if self.batch.has_ended {
            // The last call may have been a migration, so the driver must forget its statements.
            return Ok(None);
        }
        if std::mem::take(&mut self.batch.may_share) && count > 0 {
            self.streak.note_lost_batch();
        }
        let innermost = Mark { kept: self.batch.kept_before_savepoint, state: self.sequences.clone() };
        self.catch_up_with_sequences(host)?;
        let (mark, levels) = if innermost.kept <= count {
            (innermost, 0)
        } else {
            let Some((mark, later)) = self.batch.marks.take_back_to(count) else { return Ok(None) };
            (mark, later + 1)
        };
        // Each savepoint is undone before its release, since a release would forget the modes that it has saved.
        let inner = format!("{ROLL_BACK}; {RELEASE}; ").repeat(levels);
        host.run_command(&format!("{inner}{ROLL_BACK}; {}", self.remember_modes))?;
        self.sequences.rewind_to(host, &mark.state, &mut self.usage)?;
        self.plans.on_rows_rolled_back();
        self.batch.kept_before_savepoint = mark.kept;
        self.batch.savepoints.retain(|kept| *kept <= mark.kept);
        self.batch.is_savepoint_wanted = true;
        self.batch.are_modes_imitated &= mark.kept > 0;
        self.batch.has_forgetful_savepoint &= mark.kept > 0;
        self.batch.has_plain_sequences &= self.usage.shared.is_empty();
        Ok(Some(mark.kept))
    }

    fn why_no_rerun(&self) -> Option<&str> {
        self.why_no_rerun.as_deref()
    }

    fn unlock(&mut self, host: &mut dyn Host) -> Sql<()> {
        self.plans.on_rows_rolled_back();
        // An ordinary rollback would make psycopg forget its prepared statements.
        host.run_command("ROLLBACK AND CHAIN")
    }

    fn abandon(&mut self, host: &mut dyn Host) -> Sql<()> {
        host.rollback()?;
        self.streak.end();
        self.plans.on_lost_batch();
        if std::mem::take(&mut self.last_run.is_open) {
            // A rollback ends no advisory lock, drops no prepared statement, and moves no sequence.
            self.reset_session_after(host, CLOSE_CURSORS)?;
            self.sequences.rewind(host, &mut self.usage)?;
        }
        self.sequences.rewind_to(host, &self.batch.first_sequences, &mut self.usage)
    }

    fn commit(&mut self, host: &mut dyn Host, writes: &[Statement]) -> Sql<()> {
        self.catch_up_with_sequences(host)?;
        // A rollback that comes before the next batch has begun must not go behind this commit.
        self.batch.first_sequences = self.sequences.clone();
        let mut text = String::new();
        for write in writes.iter().map(Statement::inlined).chain(self.store_sequences()) {
            if text.len() > BYTES_MAX {
                host.run_command(&std::mem::take(&mut text))?;
            }
            text.extend([&write, "; "]);
        }
        host.run_command(&format!("{text}{CLOSE_CURSORS}; {COMMIT}"))
    }
}
