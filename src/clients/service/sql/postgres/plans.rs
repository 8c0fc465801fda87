//! Drops what a PostgreSQL connection has compiled for an earlier schema.
//!
//! A prepared statement keeps the types of its parameters, and a function in PL/pgSQL those of its `%TYPE` variables.
//! After a migration they would convert values to the old types, but only at replicas that have not restarted since.
//!
//! **How a migration shows.** Each batch compares a hash of the schema, since another connection may have changed it.
//! Within a batch that would be too slow, so the connection's count of changed catalog rows tells when to look. That
//! count also shows a migration that was undone.
use crate::sql::dialect::{RELEASE, ROLL_BACK, SAVEPOINT};
use crate::sql::faults::Exception;
use crate::sql::host::{Host, Sql};
use crate::sql::statements::Effects;

/// It leaves out what is temporary, and does not change when a function is compiled again.
pub(super) const SCHEMA_HASH: &str = "concat_ws(' ', \
       (SELECT sum(hashname(relname) # hashname(attname) # hashoid(relnamespace) \
           # hashint4(atttypid::int # atttypmod)) \
         FROM pg_class JOIN pg_attribute ON attrelid = pg_class.oid WHERE pg_class.oid >= 16384 AND attrelid >= 16384 \
           AND attnum > 0 AND relpersistence <> 't' AND relkind NOT IN ('i', 'I', 'S', 't')), \
       (SELECT sum(hashoid(oid) # hashname(proname) # hashtext(concat(proargdefaults, \
           CASE WHEN prosrc = '' THEN pg_get_functiondef(oid) ELSE prosrc END))) FROM pg_proc WHERE oid >= 16384), \
       (SELECT sum(hashtext(code.xmin::text) # hashoid(oid)) FROM (SELECT xmin, oid FROM pg_rewrite \
           UNION ALL SELECT xmin, oid FROM pg_policy UNION ALL SELECT xmin, oid FROM pg_trigger \
           UNION ALL SELECT xmin, oid FROM pg_constraint WHERE conbin::text LIKE '%FUNCEXPR%' \
             AND connamespace <> pg_my_temp_schema() \
           UNION ALL SELECT xmin, oid FROM pg_attrdef WHERE adbin::text LIKE '%FUNCEXPR%' \
             AND adrelid NOT IN (SELECT oid FROM pg_class WHERE relnamespace = pg_my_temp_schema()) \
         ) AS code WHERE oid >= 16384), \
       (SELECT sum(hashoid(oid) # hashname(typname) # hashtext(concat(typdefault))) \
         FROM pg_type WHERE oid >= 16384 AND typtype IN ('d', 'e', 'r')), \
       (SELECT sum(hashoid(objid) # hashoid(refobjid)::int8 << 1) FROM pg_depend \
         WHERE refclassid = 'pg_proc'::regclass AND refobjid >= 16384), \
       (SELECT sum(hashoid(inhrelid) # hashoid(inhparent)::int8 << 1) FROM pg_inherits), \
       (SELECT sum(hashoid(oid) # hashname(enumlabel)) FROM pg_enum), \
       (SELECT sum(hashoid(oid) # hashname(nspname)) FROM pg_namespace WHERE nspname NOT LIKE 'pg%temp%'))";
/// On a server that does not count, it differs each time.
pub(super) const CATALOG_CHANGES: &str = "(SELECT CASE WHEN current_setting('track_counts')::bool \
       THEN sum(pg_stat_get_xact_tuples_inserted(changed) + pg_stat_get_xact_tuples_updated(changed) \
         + pg_stat_get_xact_tuples_deleted(changed))::text \
       ELSE clock_timestamp()::text END \
     FROM unnest('{pg_attrdef,pg_attribute,pg_constraint,pg_depend,pg_enum,pg_inherits,pg_namespace,pg_policy,\
       pg_proc,pg_rewrite,pg_trigger,pg_type}'::regclass[]) AS changed)";
/// The functions that copy a column's type. A schema with an `ordain_progress` of its own belongs to another replica.
const USES_COLUMN_TYPE: &str = "pg_proc.oid >= 16384 AND prosrc ~* '%[[:space:]]*type' AND pronamespace NOT IN ( \
     SELECT relnamespace FROM pg_class WHERE relname = 'ordain_progress' AND oid <> 'ordain_progress'::regclass)";
const ANY_FUNCTION: &str = "SELECT 1 FROM pg_proc WHERE oid >= 16384 AND probin IS NULL LIMIT 1";
const IS_OWNER: &str = "pg_has_role(proowner, 'USAGE')";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Fresh,
    /// A call has changed the catalog, perhaps only by a temporary table.
    InDoubt,
    Stale,
}

/// What [`Plans::refresh`] has found.
#[derive(PartialEq, Eq)]
pub(super) enum Schema {
    Same,
    New,
}

pub(super) struct Plans {
    state: State,
    /// The last values of [`SCHEMA_HASH`], for which the plans hold, and of [`CATALOG_CHANGES`].
    schema_hash: String,
    catalog_changes: String,
    /// Whether the program has made statements with `PREPARE`.
    has_prepared: bool,
    has_functions: bool,
    /// Whether some function copies a column's type.
    has_cached_column_types: bool,
    /// Whether the open batch has had such functions compiled again, which a rollback would undo.
    has_recompiled_in_batch: bool,
    /// Whether the last run was only about rows, and so has left its plans.
    has_last_run_left_plans: bool,
    /// Whether the running call has been undone for its stale plans. That is done once.
    are_renewed_for_call: bool,
    /// The columns whose types are copied by functions of other roles: name, type and function.
    types_cached_by_other_roles: Vec<[String; 3]>,
}

impl Plans {
    pub(super) const fn new(has_prepared: bool) -> Self {
        Self {
            state: State::Stale,
            schema_hash: String::new(),
            catalog_changes: String::new(),
            has_prepared,
            has_functions: false,
            has_cached_column_types: false,
            has_recompiled_in_batch: false,
            has_last_run_left_plans: false,
            are_renewed_for_call: false,
            types_cached_by_other_roles: Vec::new(),
        }
    }

    pub(super) fn on_begin(&mut self, schema_hash: &str, catalog_changes: String) {
        self.catalog_changes = catalog_changes;
        self.has_recompiled_in_batch = false;
        if schema_hash != self.schema_hash {
            self.state = State::Stale;
        }
    }

    pub(super) fn on_kept(&mut self, catalog_changes: String) {
        self.on_changes(catalog_changes, State::InDoubt);
    }

    /// The schema is as before, but the call may have compiled a function for another.
    pub(super) fn on_undone(&mut self, catalog_changes: String) {
        self.on_changes(catalog_changes, State::Stale);
    }

    fn on_changes(&mut self, catalog_changes: String, state: State) {
        if catalog_changes != self.catalog_changes {
            self.catalog_changes = catalog_changes;
            self.state = self.state.max(state);
        }
    }

    /// The rollback may have undone a migration or a [`Self::refresh`], and an earlier call runs next.
    pub(super) const fn on_lost_batch(&mut self) {
        self.state = State::Stale;
        self.are_renewed_for_call = false;
    }

    /// Calls that have only changed rows are rolled back, so their plans still hold.
    pub(super) const fn on_rows_rolled_back(&mut self) {
        self.are_renewed_for_call = false;
        if self.has_recompiled_in_batch {
            self.state = State::Stale;
        }
    }

    /// A plan keeps a constant such as a date as it was read under the settings of its first use. So a call that may
    /// change a setting neither uses earlier plans of stored functions and `PREPARE`, nor leaves any.
    pub(super) const fn keep_constants(&self) -> bool {
        self.has_functions || self.has_prepared
    }

    /// Whether the run that has just ended must be repeated. `is_repeated` says that it is for other reasons.
    pub(super) fn must_repeat(
        &mut self,
        host: &mut dyn Host,
        is_repeated: bool,
        effects: Effects,
        has_caught_error: bool,
    ) -> Sql<bool> {
        let has_inherited_plans = self.has_last_run_left_plans;
        // A run that only reads and writes rows leaves its plans for the next run.
        self.has_last_run_left_plans = effects == Effects::Rows;
        let were_renewed = std::mem::take(&mut self.are_renewed_for_call);

        // An inherited plan has its constants, such as dates, as they were read under the earlier settings.
        let may_have_changed_settings = effects == Effects::Any;
        // `keep_constants` only asks whether there are any stored functions or prepared statements with such plans.
        let may_have_misread = has_inherited_plans && may_have_changed_settings && self.keep_constants();
        if is_repeated || may_have_misread {
            // This return forgets `were_renewed`, but cannot recur for ever. The next run has what the caller found
            // lacking, and a run that may have changed settings leaves no plans to inherit.
            return Ok(true);
        }
        // Plans are not renewed twice in a row, or a migration, which outdates them in each run, would run for ever.
        if !were_renewed && self.were_stale(host, effects, has_caught_error)? {
            self.state = State::Stale;
            self.are_renewed_for_call = true;
            return Ok(true);
        }
        Ok(false)
    }

    /// Whether the run that has just ended may have used what was compiled for another schema.
    fn were_stale(&self, host: &mut dyn Host, effects: Effects, has_caught_error: bool) -> Sql<bool> {
        let keeps_types = self.has_cached_column_types || self.has_prepared;
        // Plans are refreshed before each run, so only this run's own migration can have outdated them. A run that has
        // only changed rows is no migration.
        if effects == Effects::Rows || !(keeps_types || has_caught_error) {
            return Ok(false);
        }
        match self.is_outdated(host) {
            // An error has aborted the transaction. If the function has raised it, the connection is restored anyway.
            Err(error) if !error.is_local() => Ok(has_caught_error),
            is_outdated => is_outdated,
        }
    }

    /// Whether the call that has just run is a migration.
    fn is_outdated(&self, host: &mut dyn Host) -> Sql<bool> {
        if read(host, CATALOG_CHANGES)? == self.catalog_changes {
            return Ok(false);
        }
        Ok(read(host, SCHEMA_HASH)? != self.schema_hash)
    }

    /// Drops the plans unless they are fresh. Also has the functions that use `column%TYPE` compiled again, since they
    /// cache the column's type. No call has run since the savepoint, which `remember_modes` must follow.
    pub(super) fn refresh(&mut self, host: &mut dyn Host, remember_modes: &str) -> Sql<Schema> {
        let state = std::mem::replace(&mut self.state, State::Fresh);
        if state == State::Fresh {
            return Ok(Schema::Same);
        }
        let schema_hash = read(host, SCHEMA_HASH)?;
        let schema = if schema_hash == self.schema_hash { Schema::Same } else { Schema::New };
        // The catalog has changed only in what the hash leaves out, such as a temporary table.
        if state == State::InDoubt && schema == Schema::Same {
            return Ok(schema);
        }
        self.schema_hash = schema_hash;
        self.has_functions = host.value(ANY_FUNCTION)?.is_some();
        self.check_functions_of_other_roles(host)?;
        // Only a new version of its row makes the server compile a function again. This command changes nothing else.
        let mut steps = host
            .query(&format!(
                "SELECT format('ALTER ROUTINE %s SECURITY %s', oid::regprocedure, \
                   CASE WHEN prosecdef THEN 'DEFINER' ELSE 'INVOKER' END) \
                 FROM pg_proc WHERE {USES_COLUMN_TYPE} AND {IS_OWNER}"
            ))?
            .concat();
        self.has_cached_column_types = !steps.is_empty();
        self.has_recompiled_in_batch |= self.has_cached_column_types;
        // The rollback undoes nothing. It makes any psycopg forget its statements, as the last step does for JDBC.
        steps.extend(
            ["DISCARD PLANS", RELEASE, SAVEPOINT, ROLL_BACK, remember_modes, "DEALLOCATE ALL"].map(String::from),
        );
        host.run(&steps.join("; "))?;
        host.forget_schema()?;
        self.catalog_changes = read(host, CATALOG_CHANGES)?;
        Ok(schema)
    }

    /// Finds each `table.column%TYPE` in the functions that other roles own, and stops the replica if such a column's
    /// type has changed since the last check. The compiled function has cached the old type, and only its owner can
    /// have it compiled again. So only a new connection helps.
    fn check_functions_of_other_roles(&mut self, host: &mut dyn Host) -> Sql<()> {
        let copies = host.rows(&format!(
            "SELECT relnamespace::regnamespace || '.' || relname || '.' || attname AS copied, \
               format_type(atttypid, atttypmod), pg_proc.oid::regprocedure::text \
             FROM pg_proc, \
               regexp_matches(prosrc, '([[:alnum:]_]+)\"?[.]\"?([[:alnum:]_]+)\"?[[:space:]]*%', 'g') AS names, \
               pg_class JOIN pg_attribute ON attrelid = pg_class.oid \
             WHERE {USES_COLUMN_TYPE} AND NOT {IS_OWNER} \
               AND relname IN (names[1], lower(names[1])) AND attname IN (names[2], lower(names[2]))"
        ))?;
        for [column, new_type, function] in &copies {
            let has_changed = |[earlier, old_type, _]: &[String; 3]| earlier == column && old_type != new_type;
            if self.types_cached_by_other_roles.iter().any(has_changed) {
                return Err(Exception::found(format_args!(
                    "a column's type has changed, but function `{function}` keeps the old type of `{column}` in a \
                     cache. Restart the replica to clear that cache. To avoid such restarts, make the replica's role \
                     the owner of the function"
                )));
            }
        }
        self.types_cached_by_other_roles = copies;
        Ok(())
    }
}

fn read(host: &mut dyn Host, expression: &str) -> Sql<String> {
    Ok(host.value(&format!("SELECT {expression}"))?.unwrap_or_default())
}
