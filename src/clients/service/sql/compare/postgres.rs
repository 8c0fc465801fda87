//! PostgreSQL hashes the text of each value by itself, so only a sum leaves the server.
//!
//! Names and keys travel in hexadecimal UTF-8, whatever the connection's encoding is.
use super::notation::Key;
use super::reader::{Column, Hashing, Shape, Table, from_hex, hash_of, one_row, quoted};
use crate::sql::host::{Host, Sql, columns, parse};

/// The first seven decide how names and values are written as text. The others keep a query short, and on the replica's own core.
const SETTINGS: &str = "SET LOCAL TimeZone = 'UTC'; SET LOCAL DateStyle = 'ISO'; SET LOCAL IntervalStyle = 'postgres'; \
    SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = 'hex'; SET LOCAL lc_monetary = 'C'; \
    SET LOCAL quote_all_identifiers = off; \
    SET LOCAL lock_timeout = '100ms'; SET LOCAL statement_timeout = 0; SET LOCAL jit = off; \
    SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL enable_seqscan = off";
/// A partition counts with its parent. If another replica has a schema in this database, nothing says whose the other
/// schemas are.
const IS_USERS: &str = "has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT, INSERT, UPDATE, DELETE') \
    AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid) \
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') \
    AND (nspname = current_schema() OR (SELECT count(*) FROM pg_class WHERE relname = 'ordain_progress') = 1)";
const IS_READABLE: &str = "has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid)";
/// A session adds its counts to the shared ones only now and then. A partitioned table has none.
const WRITES: &str = "CASE WHEN relkind = 'r' THEN pg_stat_get_tuples_inserted(c.oid) \
    + pg_stat_get_tuples_updated(c.oid) + pg_stat_get_tuples_deleted(c.oid) + pg_stat_get_xact_tuples_inserted(c.oid) \
    + pg_stat_get_xact_tuples_updated(c.oid) + pg_stat_get_xact_tuples_deleted(c.oid) END";

pub(in crate::sql) struct PostgresHashing;

fn to_hex(expression: &str) -> String {
    format!("encode(convert_to({expression}::text, 'UTF8'), 'hex')")
}

fn literal(text: &[u8]) -> String {
    format!("convert_from(decode('{}', 'hex'), 'UTF8')", base16ct::lower::encode_string(text))
}

/// A name in ASCII, since the connection's encoding may lack its letters.
fn identifier(name: &str) -> String {
    if name.is_ascii() {
        return quoted(name);
    }
    let escapes: Vec<_> = name.chars().map(|letter| format!("\\+{:06x}", u32::from(letter))).collect();
    format!("U&\"{}\"", escapes.concat())
}

fn text_of(hex: &str) -> Sql<String> {
    Ok(String::from_utf8_lossy(&from_hex(hex)?).into_owned())
}

/// An expression for a row's hash. Hash partitioning relies on these functions, so they are the same in all versions.
fn row_hash(columns: &[Column]) -> String {
    let mut combined = "0".to_owned();
    for Column { name, in_sql, .. } in columns {
        let seed = hash_of(name.as_bytes()) >> 1;
        combined += &format!(" # coalesce(hashtextextended({in_sql}::text COLLATE \"C\", {seed}), 0)");
    }
    // Without this second hash, two rows could swap a value unnoticed. Only its seed is used with all 64 bits.
    format!("hashint4extended(0, {combined})")
}

impl Hashing for PostgresHashing {
    fn begin(&self, host: &mut dyn Host) -> Sql<()> {
        host.run_command(SETTINGS)
    }

    fn allows_null_keys(&self) -> bool {
        false
    }

    fn tables(&self, host: &mut dyn Host) -> Sql<Vec<Table>> {
        let names = ["c.oid::regclass", "relname", "nspname"].map(to_hex).join(", ");
        let query = format!(
            "SELECT {names}, ({IS_USERS})::int, ({IS_READABLE})::int, {WRITES} FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace \
             WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't'"
        );
        let mut tables = Vec::new();
        for row in host.query_once(&query)? {
            let [name, bare_name, schema, is_users, is_readable, writes] = columns(row)?;
            // The name has a schema only if the search path lacks that, so replicas may have one schema each.
            let name = text_of(&name)?;
            let bare_name = text_of(&bare_name)?;
            let schema = text_of(&schema)?;
            tables.push(Table {
                in_sql: format!("{}.{}", identifier(&schema), identifier(&bare_name)),
                name,
                qualified_name: format!("{schema}.{bare_name}"),
                bare_name,
                is_users: is_users == "1",
                is_readable: is_readable == "1",
                writes: writes.parse().ok(),
            });
        }
        Ok(tables)
    }

    fn columns(&self, host: &mut dyn Host, table: &Table) -> Sql<Vec<Column>> {
        let query = format!(
            "SELECT {}, coalesce((SELECT array_position(conkey, attnum) FROM pg_constraint \
             WHERE conrelid = attrelid AND contype = 'p'), 0), {} \
             FROM pg_attribute WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped",
            to_hex("attname"),
            to_hex("format_type(atttypid, atttypmod)"),
            literal(table.name.as_bytes())
        );
        let mut found = Vec::new();
        for row in host.query_once(&query)? {
            let [name, place_in_key, kind] = columns(row)?;
            let name = text_of(&name)?;
            found.push(Column {
                in_sql: identifier(&name),
                name,
                place_in_key: parse(&place_in_key)?,
                kind: text_of(&kind)?,
            });
        }
        Ok(found)
    }

    fn size_of(&self, column: &Column) -> String {
        format!("octet_length({}::text)", column.in_sql)
    }

    fn read_key(&self, host: &mut dyn Host, key: &[Column], rest: &str) -> Sql<Option<Key>> {
        let names: Vec<_> = key.iter().map(|column| column.in_sql.as_str()).collect();
        let values: Vec<_> = names.iter().map(|name| to_hex(name)).collect();
        let query = format!("SELECT {} FROM (SELECT {} {rest}) AS bound", values.join(", "), names.join(", "));
        let Some(row) = host.query_once(&query)?.pop() else { return Ok(None) };
        Ok(Some(Key(row.iter().map(|hex| from_hex(hex)).collect::<Sql<_>>()?)))
    }

    fn key_value(&self, column: &Column, value: &[u8]) -> Option<String> {
        // `convert_from` gives the collation "C". After the detour, the column's own applies, and so does its index.
        Some(format!("textin(textout({}))::{}", literal(value), column.kind))
    }

    fn hash(&self, host: &mut dyn Host, table: &Table, shape: &Shape, condition: &str, limit: u64) -> Sql<(u64, u64)> {
        let rows = format!(
            "SELECT {} AS hash FROM {} WHERE {condition} LIMIT {limit}",
            row_hash(&shape.columns),
            table.in_sql
        );
        let sum = "mod(abs(coalesce(sum(hash), 0)), 18446744073709551616)::text";
        let [count, sum] = one_row(host, &format!("SELECT count(*), {sum} FROM ({rows}) AS hashed"))?;
        Ok((parse(&count)?, parse(&sum)?))
    }
}
