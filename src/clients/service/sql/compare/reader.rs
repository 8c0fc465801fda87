//! The queries that measure and hash a table's rows, as far as they are the same in both databases.
use siphasher::sip::SipHasher13;

use super::KEYLESS_BYTES_MAX;
use super::notation::{Key, Rows};
use crate::sql::dialect::Dialect;
use crate::sql::faults::Exception;
use crate::sql::host::{Host, Row, Sql, columns, parse};

/// How many rows are read to estimate the size of those that follow.
const SAMPLE_ROWS: u64 = 32;
/// A value costs as much time as so many further bytes.
const BYTES_PER_VALUE: u64 = 8;
/// Calls may add rows to a range before it is hashed, so its limit allows for this many more.
const ROWS_SPARE: u64 = 20_000;
/// These are no sums of rows' hashes, except by chance.
pub(super) const HASH_OF_NO_ROWS: u64 = 1;
pub(super) const HASH_OF_TOO_MANY_ROWS: u64 = 2;

/// A table in a database's catalog.
pub(in crate::sql) struct Table {
    /// How replicas call it, and how a statement does.
    pub(super) name: String,
    pub(super) in_sql: String,
    /// Its name without and with its schema, both unquoted.
    pub(super) bare_name: String,
    pub(super) qualified_name: String,
    /// False if it is the database's own, or another replica's.
    pub(super) is_users: bool,
    /// Whether the replica may read all its rows.
    pub(super) is_readable: bool,
    /// The database's count of written rows, if it has one.
    pub(super) writes: Option<u64>,
}

#[derive(Clone)]
pub(in crate::sql) struct Column {
    pub(super) name: String,
    pub(super) in_sql: String,
    /// Its place in the primary key, from 1; otherwise 0.
    pub(super) place_in_key: u32,
    /// Its type, if a key's value needs a cast.
    pub(super) kind: String,
}

/// What differs between databases.
pub(in crate::sql) trait Hashing {
    /// Prepares a transaction for the queries.
    fn begin(&self, _host: &mut dyn Host) -> Sql<()> {
        Ok(())
    }

    /// Whether a primary key may contain `NULL`.
    fn allows_null_keys(&self) -> bool;
    fn tables(&self, host: &mut dyn Host) -> Sql<Vec<Table>>;
    fn columns(&self, host: &mut dyn Host, table: &Table) -> Sql<Vec<Column>>;
    /// An expression for about how many bytes a column's value has.
    fn size_of(&self, column: &Column) -> String;
    /// The key of the one row that `SELECT … {rest}` finds, if there is one.
    fn read_key(&self, host: &mut dyn Host, key: &[Column], rest: &str) -> Sql<Option<Key>>;
    /// An expression for a value of a key, which a peer may have sent. `None` if it is invalid.
    fn key_value(&self, column: &Column, value: &[u8]) -> Option<String>;
    /// The number of the rows that satisfy `condition`, at most `limit`, and the sum of their hashes.
    fn hash(&self, host: &mut dyn Host, table: &Table, shape: &Shape, condition: &str, limit: u64) -> Sql<(u64, u64)>;
}

/// A table's columns.
pub(in crate::sql) struct Shape {
    /// By name, since a migration may have added them in another order.
    pub(super) columns: Vec<Column>,
    pub(super) key: Vec<Column>,
}

impl Shape {
    fn key_list(&self, direction: &str) -> String {
        self.key.iter().map(|column| format!("{}{direction}", column.in_sql)).collect::<Vec<_>>().join(", ")
    }

    fn key_id(&self) -> u64 {
        hash_of(self.key_list("").as_bytes())
    }
}

/// The end of a table at which a range is to begin.
pub(super) enum End {
    /// After this key, if there is one.
    Front(Option<Key>),
    Back,
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn hash_of(bytes: &[u8]) -> u64 {
    SipHasher13::new().hash(bytes)
}

pub(super) fn from_hex(text: &str) -> Sql<Vec<u8>> {
    base16ct::mixed::decode_vec(text)
        .map_err(|_| Exception::found("the database driver has changed a hexadecimal text"))
}

/// The only row of a query.
pub(super) fn one_row<const N: usize>(host: &mut dyn Host, query: &str) -> Sql<[String; N]> {
    columns(host.query_once(query)?.into_iter().next().unwrap_or_else(Row::new))
}

/// A connection between two batches.
pub(in crate::sql) struct Reader<'a> {
    pub(super) host: &'a mut dyn Host,
    dialect: &'a mut dyn Dialect,
    hashing: &'static dyn Hashing,
}

impl<'a> Reader<'a> {
    pub(in crate::sql) fn begin(
        host: &'a mut dyn Host,
        dialect: &'a mut dyn Dialect,
        hashing: &'static dyn Hashing,
    ) -> Sql<Self> {
        hashing.begin(host)?;
        Ok(Self { host, dialect, hashing })
    }

    /// Begins anew, since an error may have aborted the transaction.
    pub(super) fn recover_from(&mut self, error: Exception) -> Sql<()> {
        if error.is_fatal() || self.dialect.unlock(self.host).is_err() {
            return Err(error);
        }
        self.hashing.begin(self.host)
    }

    pub(super) fn tables(&mut self) -> Sql<Vec<Table>> {
        self.hashing.tables(self.host)
    }

    fn shape(&mut self, table: &Table) -> Sql<Shape> {
        let mut columns = self.hashing.columns(self.host, table)?;
        columns.sort_by(|one, other| one.name.cmp(&other.name));
        let mut key: Vec<_> = columns.iter().filter(|column| column.place_in_key > 0).cloned().collect();
        key.sort_by_key(|column| column.place_in_key);
        Ok(Shape { columns, key })
    }

    /// Compares the table's key with a bound. `None` if the bound does not fit that key.
    fn condition(&self, shape: &Shape, operator: &str, bound: Option<&Key>) -> Option<String> {
        let Some(Key(values)) = bound else { return Some("1 = 1".to_owned()) };
        if values.len() != shape.key.len() {
            return None;
        }
        let pairs = shape.key.iter().zip(values);
        let values: Option<Vec<_>> = pairs.map(|(column, value)| self.hashing.key_value(column, value)).collect();
        Some(format!("({}) {operator} ({})", shape.key_list(""), values?.join(", ")))
    }

    fn count(&mut self, source: &str, limit: u64) -> Sql<u64> {
        let [count] =
            one_row(self.host, &format!("SELECT count(*) FROM (SELECT 1 {source} LIMIT {limit}) AS counted"))?;
        parse(&count)
    }

    fn row_size(&self, columns: &[Column]) -> String {
        let mut size = "0".to_owned();
        // SQLite limits the depth of an expression.
        for group in columns.chunks(100) {
            let sizes: Vec<_> =
                group.iter().map(|column| format!("coalesce({}, 0)", self.hashing.size_of(column))).collect();
            size += &format!(" + ({})", sizes.join(" + "));
        }
        size
    }

    pub(super) fn has_rows(&mut self, table: &Table) -> Sql<bool> {
        Ok(self.count(&format!("FROM {}", table.in_sql), 1)? > 0)
    }

    /// Conditions for the rows that a `NULL` in their key keeps on neither side of a range's upper bound.
    fn null_key_conditions(&self, shape: &Shape, rows: &Rows) -> Vec<String> {
        let Some(Key(bound)) = rows.through.as_ref().filter(|_| self.hashing.allows_null_keys()) else {
            return Vec::new();
        };
        let mut conditions = Vec::new();
        let mut prefix = String::new();
        for (column, value) in shape.key.iter().zip(bound) {
            // Those with `NULL` in the first column belong to the table's first range.
            if !prefix.is_empty() || rows.after.is_none() {
                conditions.push(format!("{prefix}{} IS NULL", column.in_sql));
            }
            let value = self.hashing.key_value(column, value).expect("the bound has been checked");
            prefix += &format!("{} = {value} AND ", column.in_sql);
        }
        conditions
    }

    /// Chooses about `bytes` of a table's rows, and also returns their size. `None` if the table cannot be cut, and is
    /// too large to take whole.
    pub(super) fn choose_rows(&mut self, table: &Table, start: End, bytes: u64) -> Sql<Option<(Rows, u64)>> {
        let shape = self.shape(table)?;
        let is_back = matches!(start, End::Back);
        // A bound that does not fit is from before a migration, so the table begins again.
        let after = if let End::Front(after) = start { after } else { None };
        let after = after.filter(|after| self.condition(&shape, ">", Some(after)).is_some());
        let condition = self.condition(&shape, ">", after.as_ref()).unwrap_or_default();
        let source = format!("FROM {} WHERE {condition}", table.in_sql);
        let order = shape.key_list(if is_back { " DESC" } else { "" });
        let sorted = if shape.key.is_empty() { source.clone() } else { format!("{source} ORDER BY {order}") };

        let size = self.row_size(&shape.columns);
        let sample = format!("SELECT {size} AS size {sorted} LIMIT {SAMPLE_ROWS}");
        let [count, size] =
            one_row(self.host, &format!("SELECT count(*), coalesce(sum(size), 0) FROM ({sample}) AS sample"))?;
        let mut count: u64 = parse(&count)?;
        let row_bytes = parse::<u64>(&size)? / count.max(1) + BYTES_PER_VALUE * (1 + shape.columns.len() as u64);
        let fitting = (bytes / row_bytes).max(1);

        let mut rows = Rows { limit: fitting + ROWS_SPARE, key_id: shape.key_id(), after, through: None };
        let may_have_more = count == SAMPLE_ROWS || count > fitting;
        if may_have_more && !shape.key.is_empty() {
            let bound = self.hashing.read_key(self.host, &shape.key, &format!("{sorted} LIMIT 1 OFFSET {fitting}"))?;
            // A bound that is no step forward has not survived its conversion to text.
            if let Some(bound) = bound.filter(|bound| bound.is_short() && Some(bound) != rows.after.as_ref()) {
                *(if is_back { &mut rows.after } else { &mut rows.through }) = Some(bound);
                return Ok(Some((rows, bytes)));
            }
        }
        if may_have_more {
            let most = (KEYLESS_BYTES_MAX / row_bytes).max(SAMPLE_ROWS);
            count = self.count(&source, most)?;
            if count == most {
                return Ok(None);
            }
        }
        rows.limit = count + ROWS_SPARE;
        Ok(Some((rows, count * row_bytes)))
    }

    /// `None` if the range's bounds do not fit the table's key.
    pub(super) fn hash(&mut self, table: &Table, rows: &Rows) -> Sql<Option<u64>> {
        let shape = self.shape(table)?;
        let is_bounded = rows.after.is_some() || rows.through.is_some();
        let lower = self.condition(&shape, ">", rows.after.as_ref());
        let upper = self.condition(&shape, "<=", rows.through.as_ref());
        let (Some(lower), Some(upper)) = (lower, upper) else { return Ok(None) };
        if is_bounded && rows.key_id != shape.key_id() {
            return Ok(None);
        }
        let mut conditions = self.null_key_conditions(&shape, rows);
        conditions.push(format!("{lower} AND {upper}"));
        let mut hash = HASH_OF_NO_ROWS;
        for condition in conditions {
            let (count, sum) = self.hashing.hash(self.host, table, &shape, &condition, rows.limit)?;
            // Which rows a limit leaves out depends on how they are stored.
            if count >= rows.limit {
                return Ok(Some(HASH_OF_TOO_MANY_ROWS));
            }
            hash = hash.wrapping_add(sum);
        }
        Ok(Some(hash))
    }
}
