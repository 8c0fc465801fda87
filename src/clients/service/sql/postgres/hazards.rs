//! Finds what makes a PostgreSQL database unsafe for a replica.
use crate::sql::faults::Exception;
use crate::sql::host::{Host, Sql};

/// A warning for each table or sequence that a rollback or a crash would leave different at this replica.
pub(super) const NOT_UNDONE: &str = "SELECT format(warning, oid::regclass) FROM (SELECT oid, CASE \
       WHEN relkind = 'r' AND relpersistence = 'u' \
         THEN 'a crash empties the unlogged table `%s`, so replicas may differ; use ALTER TABLE ... SET LOGGED' \
       WHEN relkind = 'r' AND relnamespace = pg_my_temp_schema() AND pg_relation_size(oid) > 0 \
         THEN 'the temporary table `%s` already has rows, and a restart would lose any changes that calls make to \
             them. Either never write to the table in a call, or start the replica with the table empty' \
       WHEN relkind = 'f' THEN 'the foreign table `%s` keeps its data outside this database, so replicas may differ if \
           a call uses it. Do not use it in calls' \
       WHEN relkind <> 'S' OR relpersistence = 't' THEN NULL \
       WHEN NOT (has_sequence_privilege(oid, 'SELECT') AND has_sequence_privilege(oid, 'UPDATE')) \
         THEN 'this replica lacks the privileges to reset sequence `%s` after a rollback, so replicas may differ. \
             Grant the replica SELECT and UPDATE on the sequence' \
     END AS warning FROM pg_class WHERE oid >= 16384) AS found WHERE warning IS NOT NULL";

/// New tables in an earlier schema of the path would hide the bookmark, and every call would be applied again.
pub(super) fn refuse_hidden_bookmark(host: &mut dyn Host, participant: u32) -> Sql<()> {
    let elsewhere = "SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE pg_class.oid = to_regclass('ordain_progress') AND nspname <> current_schema()";
    let Some(schema) = host.value(elsewhere)? else { return Ok(()) };
    if host.value(&format!("SELECT 1 FROM ordain_progress WHERE participant = {participant}"))?.is_none() {
        return Ok(());
    }
    Err(Exception::found(format_args!(
        "schema `{schema}` has this participant's bookmark, but is not first in the search_path. The replica would \
         create a new bookmark in the first schema, and apply every call again. If `{schema}` belongs to this replica, \
         put it first in the search_path. If it belongs to another replica, remove it from the search_path"
    )))
}
