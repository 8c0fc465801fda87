//! Checks PostgreSQL's deferred constraints at the end of each call, although calls share a transaction.
//!
//! **Invariant**: each call finds every constraint in its initial mode, immediate or deferred.
//!
//! The check sets all constraints to immediate, and no command returns to the initial modes. So they are *imitated*:
//! all are deferred, and then the initially immediate ones are named. A constraint that a later call creates would be
//! deferred too, whatever it declares. Such a call therefore runs again, in a transaction of its own.
use crate::sql::host::{Host, Sql};

const CHECK_ALL: &str = "SET CONSTRAINTS ALL IMMEDIATE";
/// A commit runs deferred triggers while the deferred keys are still deferred, so a trigger may write a child before
/// its parent. The names are looked up each time, since the call itself may have dropped a trigger.
const CHECK_TRIGGERS_FIRST: &str = "DO $ordain$ DECLARE names text; BEGIN \
       SELECT string_agg(DISTINCT format('%s.%I', connamespace::regnamespace, conname), ', ') INTO names \
         FROM pg_constraint WHERE oid >= 16384 AND contype = 't' AND condeferred \
           AND has_schema_privilege(connamespace, 'USAGE') AND NOT pg_is_other_temp_schema(connamespace); \
       IF names IS NOT NULL THEN EXECUTE 'SET CONSTRAINTS ' || names || ' IMMEDIATE'; END IF; \
     END $ordain$; SET CONSTRAINTS ALL IMMEDIATE";
/// NULL unless a constraint trigger is initially deferred.
pub(super) const ANY_DEFERRED_TRIGGER: &str =
    "(SELECT 1 FROM pg_constraint WHERE oid >= 16384 AND contype = 't' AND condeferred LIMIT 1)";
/// Which initial modes the deferrable constraints have: `deferred`, `mixed`, or NULL if none is initially deferred.
pub(super) const INITIAL_MODES: &str = "(SELECT CASE WHEN bool_and(condeferred) THEN 'deferred' \
     WHEN bool_or(condeferred) THEN 'mixed' END FROM pg_constraint WHERE oid >= 16384 AND condeferrable)";
/// It grows when this connection creates or alters a deferrable constraint, which always has a trigger, even if that is
/// undone. On a server that does not count, it differs each time.
pub(super) const TRIGGER_CHANGES: &str = "(CASE WHEN current_setting('track_counts')::bool \
     THEN (pg_stat_get_xact_tuples_inserted('pg_trigger'::regclass) \
       + pg_stat_get_xact_tuples_updated('pg_trigger'::regclass))::text ELSE clock_timestamp()::text END)";
/// The initially immediate constraints, each with a mark if `SET CONSTRAINTS` cannot name it alone.
const IMMEDIATE: &str = "SELECT DISTINCT format('%s.%I', connamespace::regnamespace, conname) AS name, \
       CASE WHEN NOT has_schema_privilege(connamespace, 'USAGE') OR EXISTS (SELECT FROM pg_constraint AS other \
         WHERE (other.conname, other.connamespace) = (own.conname, own.connamespace) AND other.condeferred) \
       THEN 'unnameable' END AS mark \
     FROM pg_constraint AS own \
     WHERE oid >= 16384 AND condeferrable AND NOT condeferred AND NOT pg_is_other_temp_schema(connamespace)";
const OWN_KEY: &str = "SELECT format('%s.%I', connamespace::regnamespace, conname) FROM pg_constraint \
     WHERE conrelid = 'ordain_progress'::regclass AND contype = 'p'";

/// What must follow a call that has only changed rows.
#[derive(Default)]
pub(super) enum Deferred {
    /// Nothing, since no constraint is initially deferred.
    #[default]
    None,
    /// [`check_constraints`], and then these statements, which imitate the initial modes.
    Imitate(String),
    /// A commit, since the initial mode of the constraint with this name cannot be imitated.
    Inimitable(String),
}

impl Deferred {
    /// `initial_modes` is the value of [`INITIAL_MODES`].
    pub(super) fn read(host: &mut dyn Host, initial_modes: &str) -> Sql<Self> {
        if initial_modes.is_empty() {
            return Ok(Self::None);
        }
        let immediate = if initial_modes == "mixed" { host.rows(IMMEDIATE)? } else { Vec::new() };
        let mut names = Vec::new();
        for [name, mark] in immediate {
            if !mark.is_empty() {
                return Ok(Self::Inimitable(name));
            }
            names.push(name);
        }
        let mut statements = "SET CONSTRAINTS ALL DEFERRED".to_owned();
        if !names.is_empty() {
            statements.push_str(&format!("; SET CONSTRAINTS {} IMMEDIATE", names.join(", ")));
        }
        Ok(Self::Imitate(statements))
    }

    pub(super) const fn has_any(&self) -> bool {
        !matches!(self, Self::None)
    }
}

/// The statements that do what a commit would do about the deferred constraints.
pub(super) const fn check_constraints(has_deferred_triggers: bool) -> &'static str {
    if has_deferred_triggers { CHECK_TRIGGERS_FIRST } else { CHECK_ALL }
}

/// A statement that changes nothing, but makes the newest savepoint remember the modes.
///
/// PostgreSQL saves them only at the first `SET CONSTRAINTS` within a savepoint, and forgets them at its release. So a
/// return to the library's savepoint would not undo what a function has set within a savepoint of its own.
pub(super) fn remember_modes(host: &mut dyn Host) -> Sql<String> {
    let key = host.value(OWN_KEY)?;
    Ok(key.map(|key| format!("SET CONSTRAINTS {key} IMMEDIATE")).unwrap_or_default())
}
