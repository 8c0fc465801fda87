//! Chooses and hashes slices of the user's tables, for the replicas to compare (R-COMPARE).
//!
//! A pass takes the tables by name, and their rows by primary key. While calls come, an eighth of each slice goes to the
//! tables that were written lately. A hash depends only on the values, and not on how or in which order they are
//! stored. A missing table counts as empty, and a missing column as `NULL`, so a replica may create them ahead of its
//! peers.
//!
//! A slice names only tables that its author has. So it ends with a range that stands for all other tables between its
//! first and last name. A replica that has rows in such a table gives no hash for that, and adds it to its own next slice.
//!
//! | file | job |
//! |---|---|
//! | `mod` | what goes into a slice |
//! | `notation` | how ranges of rows are written in messages |
//! | `reader` | the queries that both databases share |
//! | `sqlite`, `postgres` | their catalogs, keys and hashes |
mod notation;
mod postgres;
mod reader;
mod sqlite;

use std::collections::{BTreeMap, BTreeSet};

use ordain_wire::data::voting::{RANGES_BYTES_MAX, RANGES_MAX};

use self::notation::{Key, Rows, SliceEnd};
pub(super) use self::postgres::PostgresHashing;
use self::reader::{End, Table};
pub(super) use self::reader::{Hashing, Reader};
pub(super) use self::sqlite::SqliteHashing;
use super::faults::Exception;
use super::host::Sql;
use crate::slice::{Slice, TableRange};

/// About how many bytes of rows a slice has. With fewer, reading the catalog takes much of a round's time.
const SLICE_BYTES: u64 = 2 << 20;
/// A table without a primary key is hashed in one piece. If it is larger than this, that waits until no calls come.
const KEYLESS_BYTES_MAX: u64 = 16 << 20;
/// A table counts as recently written for so many slices.
const RECENT_FOR: u64 = 64;
/// The most warnings that are remembered, so that each is given once.
const WARNINGS_MAX: usize = 1_000;
/// The most bytes of a table's name.
const NAME_MAX: usize = 256;
/// In place of a table's name: the tables that a slice leaves out. Its rows are two names, separated by a NUL.
const OTHER_TABLES: &str = "";
/// Migration tools note in these when they ran, which differs between replicas.
const MIGRATION_LOGS: [&str; 9] = [
    "_prisma_migrations",
    "_sqlx_migrations",
    "alembic_version",
    "databasechangelog",
    "databasechangeloglock",
    "django_migrations",
    "flyway_schema_history",
    "goose_db_version",
    "schema_migrations",
];

/// What is known of the writes to a table.
#[derive(Default)]
struct Activity {
    /// The database's counter, and the number of the slice at which it last changed.
    writes: Option<u64>,
    written_at: u64,
    /// Visits take turns between its last rows and the rows after this key.
    after: Option<Key>,
    visits: u64,
}

/// A slice that is being filled.
struct Filling {
    ranges: Vec<TableRange>,
    bytes_left: u64,
}

impl Filling {
    fn has_room(&self, ranges_max: usize) -> bool {
        let size: usize = self.ranges.iter().map(|range| range.as_range().size()).sum();
        self.bytes_left > 0
            && self.ranges.len() < ranges_max
            && size + 4 * NAME_MAX + 2 * Rows::TEXT_MAX < RANGES_BYTES_MAX
    }
}

#[derive(Default)]
pub(super) struct Comparer {
    pub(super) local_tables: Vec<String>,
    /// How many slices this replica has chosen.
    slices: u64,
    activity: BTreeMap<String, Activity>,
    last_visited: String,
    /// A table with rows that a peer's slice has left out.
    left_out: Option<String>,
    warnings: BTreeSet<String>,
}

impl Comparer {
    fn warn(&mut self, reader: &mut Reader<'_>, table: &Table, text: &str) {
        let text = format!("table `{}` {text}", table.name.escape_debug());
        if self.warnings.len() < WARNINGS_MAX && self.warnings.insert(text.clone()) {
            reader.host.warn(&text);
        }
    }

    /// A query's error must not stop the replica, since a peer chooses the keys, and other programs may hold locks.
    fn skip_table(&mut self, reader: &mut Reader<'_>, table: &Table, error: Exception) -> Sql<()> {
        let text = format!("could not be compared with the other replicas this time: {error}");
        reader.recover_from(error)?;
        self.warn(reader, table, &text);
        Ok(())
    }

    fn is_compared(&mut self, reader: &mut Reader<'_>, table: &Table) -> bool {
        let should_be_equal = self.should_be_equal(table);
        if should_be_equal && !table.is_readable {
            let text = "cannot be compared with the other replicas, because this replica may not read all its rows. Grant \
                it SELECT and let it bypass row-level security, or name the table in `local_tables`";
            self.warn(reader, table, text);
        }
        should_be_equal && table.is_readable
    }

    fn should_be_equal(&self, table: &Table) -> bool {
        let bare_name = table.bare_name.to_ascii_lowercase();
        let is_named = |name: &String| {
            let name = name.replace('"', "");
            name.eq_ignore_ascii_case(&bare_name) || name.eq_ignore_ascii_case(&table.qualified_name)
        };
        let is_bookkeeping = bare_name.starts_with("ordain_") || MIGRATION_LOGS.contains(&bare_name.as_str());
        table.is_users && table.name.len() <= NAME_MAX && !is_bookkeeping && !self.local_tables.iter().any(is_named)
    }

    /// See [`Store::next_slice`](crate::Store::next_slice).
    pub(super) fn next_slice(&mut self, reader: &mut Reader<'_>, from: &str, is_quiet: bool) -> Sql<Slice> {
        let mut tables = reader.tables()?;
        tables.retain(|table| self.is_compared(reader, table));
        tables.sort_by(|one, other| one.name.cmp(&other.name));
        self.note_writes(&tables);

        let SliceEnd { table: first, mut after } =
            SliceEnd::parse(from).filter(|end| end.table.len() <= NAME_MAX).unwrap_or_default();
        let recent_bytes = if is_quiet { 0 } else { SLICE_BYTES / 8 };
        let mut slice = Filling { ranges: Vec::new(), bytes_left: SLICE_BYTES - recent_bytes };
        let mut next = None;
        for table in tables.iter().filter(|table| table.name >= first) {
            let after = after.take().filter(|_| table.name == first);
            if !slice.has_room(RANGES_MAX / 2) {
                next = Some(SliceEnd { table: table.name.clone(), after });
                break;
            }
            if let Some(through) = self.add_range(reader, &mut slice, table, End::Front(after), is_quiet)? {
                next = Some(SliceEnd { table: table.name.clone(), after: Some(through) });
                break;
            }
        }
        if !from.is_empty() || next.is_some() {
            slice.bytes_left = recent_bytes;
            self.add_recent_tables(reader, &mut slice, &tables)?;
        }
        let left_out = self.left_out.take().filter(|name| slice.ranges.iter().all(|range| range.table != *name));
        if let Some(table) = tables.iter().find(|table| Some(&table.name) == left_out.as_ref()) {
            slice.bytes_left = SLICE_BYTES / 8;
            self.add_range(reader, &mut slice, table, End::Front(None), false)?;
        }
        let last = next.as_ref().map_or("", |end| &end.table);
        slice.ranges.push(TableRange::new(OTHER_TABLES, format!("{first}\0{last}")));
        Ok(Slice::new(slice.ranges, next.map(|end| end.to_string()).unwrap_or_default()))
    }

    fn note_writes(&mut self, tables: &[Table]) {
        self.slices += 1;
        let mut earlier = std::mem::take(&mut self.activity);
        for table in tables {
            let mut activity = earlier.remove(&table.name).unwrap_or_default();
            // Without a counter, any table may have been written.
            if table.writes.is_none() || table.writes != activity.writes.or(Some(0)) {
                activity.written_at = self.slices;
            }
            activity.writes = table.writes;
            self.activity.insert(table.name.clone(), activity);
        }
    }

    /// Lets the recently written tables take turns.
    fn add_recent_tables(&mut self, reader: &mut Reader<'_>, slice: &mut Filling, tables: &[Table]) -> Sql<()> {
        let (visited, waiting) = tables.split_at(tables.partition_point(|table| table.name <= self.last_visited));
        for table in waiting.iter().chain(visited) {
            let Some(activity) = self.activity.get_mut(&table.name) else { continue };
            if activity.written_at == 0 || self.slices - activity.written_at >= RECENT_FOR {
                continue;
            }
            if !slice.has_room(RANGES_MAX * 5 / 8) {
                break;
            }
            activity.visits += 1;
            self.last_visited.clone_from(&table.name);
            // New rows tend to have the highest keys, but updates are anywhere.
            if activity.visits % 2 == 1 {
                self.add_range(reader, slice, table, End::Back, false)?;
            } else {
                let start = End::Front(activity.after.take());
                let through = self.add_range(reader, slice, table, start, false)?;
                self.activity.entry(table.name.clone()).or_default().after = through;
            }
        }
        Ok(())
    }

    /// Adds as many of a table's rows as fit. Returns the key of the last one, if further rows follow.
    fn add_range(
        &mut self,
        reader: &mut Reader<'_>,
        slice: &mut Filling,
        table: &Table,
        start: End,
        is_quiet: bool,
    ) -> Sql<Option<Key>> {
        let (rows, bytes) = match reader.choose_rows(table, start, slice.bytes_left) {
            Ok(Some(chosen)) => chosen,
            Ok(None) => {
                let text = "is large, and has no primary key that the library can use, so it is compared with the other \
                    replicas only while no calls come. Calls that arrive meanwhile must wait. Give it a short primary \
                    key, or name it in `local_tables`";
                self.warn(reader, table, text);
                if !is_quiet {
                    return Ok(None);
                }
                (Rows::ALL, slice.bytes_left)
            }
            Err(error) => return self.skip_table(reader, table, error).map(|()| None),
        };
        slice.ranges.push(TableRange::new(&table.name, rows.to_string()));
        slice.bytes_left = slice.bytes_left.saturating_sub(bytes);
        Ok(rows.through)
    }

    /// See [`Store::hash`](crate::Store::hash).
    pub(super) fn hash(&mut self, reader: &mut Reader<'_>, ranges: &[TableRange]) -> Sql<Vec<Option<u64>>> {
        let tables = reader.tables()?;
        let mut hashes = Vec::new();
        for range in ranges {
            if range.table == OTHER_TABLES {
                let is_complete = self.has_no_other_table(reader, &tables, ranges, &range.rows)?;
                hashes.push(is_complete.then_some(reader::HASH_OF_NO_ROWS));
                continue;
            }
            let table = tables.iter().find(|table| table.name == range.table);
            hashes.push(match (table, Rows::parse(&range.rows)) {
                (None, _) => Some(reader::HASH_OF_NO_ROWS),
                (Some(table), Some(rows)) if self.is_compared(reader, table) => match reader.hash(table, &rows) {
                    Ok(Some(reader::HASH_OF_TOO_MANY_ROWS)) => {
                        self.warn(reader, table, "has far more rows than expected, and was only counted this time");
                        Some(reader::HASH_OF_TOO_MANY_ROWS)
                    }
                    Ok(hash) => hash,
                    Err(error) => self.skip_table(reader, table, error).map(|()| None)?,
                },
                (Some(_), _) => None,
            });
        }
        Ok(hashes)
    }

    /// Whether the tables between two names that `ranges` leave out are empty.
    fn has_no_other_table(
        &mut self,
        reader: &mut Reader<'_>,
        tables: &[Table],
        ranges: &[TableRange],
        names: &str,
    ) -> Sql<bool> {
        let (first, end) = names.split_once('\0').unwrap_or_default();
        for table in tables {
            let is_between = table.name.as_str() >= first && (end.is_empty() || table.name.as_str() < end);
            if !is_between || ranges.iter().any(|range| range.table == table.name) || !self.is_compared(reader, table) {
                continue;
            }
            match reader.has_rows(table) {
                Ok(false) => continue,
                Ok(true) => self.left_out = Some(table.name.clone()),
                Err(error) => self.skip_table(reader, table, error)?,
            }
            return Ok(false);
        }
        Ok(true)
    }
}
