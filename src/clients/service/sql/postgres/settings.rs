//! Takes back what a call has done to the settings of a PostgreSQL connection.
//!
//! **Why not `RESET ALL`.** It would lose what the program has set before `serve`. The server lists no settings that an
//! application has invented, so those could not be set again. Their names are learned from the code that sets them.
use std::collections::BTreeSet;

use crate::sql::host::{Host, Sql};
use crate::sql::statements::{invented_settings, unqualified_words};

const INVENTED_MAX: usize = 256;

/// A time zone counts as the program's choice only if it has set it on this connection. Any other comes from the host
/// of the server, of the client or of the JVM.
const FOREIGN_ZONE: &str = "SELECT setting FROM pg_settings WHERE name = 'TimeZone' AND source <> 'session'";
const UTC_NAMES: [&str; 4] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT"];
/// The servers drop a call once it is committed, so a crash of the database must not lose that commit.
const SYNC_COMMITS: &str = "SELECT set_config('synchronous_commit', 'on', false) \
     WHERE current_setting('synchronous_commit') = 'off'";
/// The library's own statements depend on these, so they are set even if a `SET LOCAL` hides a change. The first
/// resets the second.
const VITAL: &str = "SELECT format('set_config(%L, %L, false) AS %I', name, current_setting(name), name) \
     FROM unnest(ARRAY['session_authorization', 'role', 'search_path', 'statement_timeout', 'synchronous_commit', \
       'timezone']) AS name";
/// The names of all that a call can set, their values, and whether the program has set them. The server ends those of
/// the transaction by itself, and refuses to change `temp_buffers` once they are in use.
const BUILT_IN: &str = "SELECT format('%L::text[], %L::text[], %L::bool[]', \
       array_agg(name), array_agg(current_setting(name)), array_agg(source = 'session')) \
     FROM pg_settings WHERE (context = 'user' OR name = 'session_replication_role') \
       AND name NOT IN ('temp_buffers', 'transaction_deferrable', 'transaction_isolation', 'transaction_read_only')";

/// The settings of extensions. The server lists them only once a call has loaded their library.
const LOADED: &str = "SELECT name FROM pg_settings WHERE context = 'user' AND strpos(name, '.') > 0";
/// The functions of extensions that may have side effects. Those for monitoring begin with `pg_`.
const EXTENSIONS: &str = "SELECT lower(proname) FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL \
     AND provolatile = 'v' AND prorettype <> 'internal'::regtype AND left(proname, 3) <> 'pg_'";

pub(super) struct Settings {
    /// SQL expressions, each of which sets one setting back to its initial value.
    reset_expressions: Vec<String>,
    /// A query that sets back the server's own.
    restore_built_in: String,
    /// The names of [`EXTENSIONS`].
    extensions: BTreeSet<String>,
    /// Whether the schema's own code names one of them.
    schema_calls_extension: bool,
    invented: BTreeSet<String>,
    /// Those among them whose first value is yet to be read.
    unread: Vec<String>,
}

impl Settings {
    /// Sets what all replicas need, and notes the settings that each call is to find. The caller commits.
    pub(super) fn read(host: &mut dyn Host) -> Sql<Self> {
        if let Some(zone) = host.value(FOREIGN_ZONE)? {
            host.run("SET TIME ZONE 'UTC'")?;
            if !UTC_NAMES.contains(&zone.as_str()) {
                host.warn(&format!(
                    "calls run in UTC instead of {zone}, so that all replicas have the same time zone. To choose \
                     another, run SET TIME ZONE on the connection of every replica before `serve`"
                ));
            }
        }
        host.query(SYNC_COMMITS)?;
        let built_in = host.value(BUILT_IN)?.unwrap_or_default();
        // NULL resets a setting, so that it goes on following the server's configuration.
        let restore_built_in = format!(
            "SELECT count(set_config(name, CASE WHEN is_programs THEN value END, false)) \
             FROM unnest({built_in}) AS first (name, value, is_programs) WHERE current_setting(name) <> value"
        );
        Ok(Self {
            reset_expressions: host.query(VITAL)?.concat(),
            restore_built_in,
            extensions: BTreeSet::new(),
            schema_calls_extension: false,
            invented: BTreeSet::new(),
            unread: Vec::new(),
        })
    }

    /// Returns the names of the extensions' functions that may have side effects.
    pub(super) fn read_extensions(&mut self, host: &mut dyn Host) -> Sql<&BTreeSet<String>> {
        self.extensions = host.query(EXTENSIONS)?.concat().into_iter().collect();
        Ok(&self.extensions)
    }

    /// Notes what the schema's own code may set, by itself or through an extension.
    pub(super) fn learn_schema(&mut self, schema_code: &[String]) {
        self.schema_calls_extension = schema_code.iter().any(|code| self.names_extension(code));
        for code in schema_code {
            self.learn(code);
        }
    }

    /// Whether these statements may call an extension's function that changes a setting, also through the schema.
    pub(super) fn may_call_extension(&self, statements: &[String]) -> bool {
        self.schema_calls_extension || statements.iter().any(|text| self.names_extension(text))
    }

    fn names_extension(&self, code: &str) -> bool {
        !self.extensions.is_empty()
            && unqualified_words(code).any(|word| self.extensions.contains(&word.to_lowercase()))
    }

    /// Notes the names that this code may set.
    pub(super) fn learn(&mut self, code: &str) {
        self.note(invented_settings(code));
    }

    /// Notes the names that the run of a call may have set through an extension.
    pub(super) fn learn_loaded(&mut self, host: &mut dyn Host) -> Sql<()> {
        match host.query(LOADED) {
            Ok(names) => self.note(names.concat()),
            Err(error) if error.is_local() => return Err(error),
            // The call has failed in the database, so its settings are undone with it.
            Err(_) => {}
        }
        Ok(())
    }

    fn note(&mut self, names: Vec<String>) {
        for name in names {
            if self.invented.len() < INVENTED_MAX && !self.invented.contains(&name) {
                self.unread.push(name.clone());
                self.invented.insert(name);
            }
        }
    }

    /// If so, the call that has named them must be undone, so that their first values show.
    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Captures the initial value of each custom setting, such as `app.user`, whose name has newly been found in SQL
    /// code. `unread` has those names. This runs before a call, when no call's change to them is in force.
    ///
    /// For each setting it adds an expression that sets the value back. `restore` has them run after a call.
    pub(super) fn read_unread(&mut self, host: &mut dyn Host) -> Sql<()> {
        for name in std::mem::take(&mut self.unread) {
            let initial_value = host.value(&format!("SELECT quote_nullable(current_setting('{name}', true))"))?;
            // A setting that does not exist must not be made: it would change from NULL to ''.
            self.reset_expressions.push(format!(
                "CASE WHEN current_setting('{name}', true) IS NOT NULL THEN set_config('{name}', {}, false) END",
                initial_value.unwrap_or_default()
            ));
        }
        Ok(())
    }

    /// Queries that bring back the settings with which `serve` has begun.
    pub(super) fn restore(&self) -> String {
        format!("SELECT {}; {}", self.reset_expressions.join(", "), self.restore_built_in)
    }

    pub(super) fn hazard(&self) -> Option<String> {
        (self.invented.len() == INVENTED_MAX).then(|| {
            format!(
                "your calls have used {INVENTED_MAX} custom settings, which is the most that the library can reset \
                 after a call. Any further setting may leak into later calls. To prevent that, set custom settings \
                 with SET LOCAL"
            )
        })
    }
}
