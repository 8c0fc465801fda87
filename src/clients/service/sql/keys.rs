//! Finds a stored id by its key, in SQLite.
//!
//! Keys are random, so an index on `ordain_ids` would have each call write a page of its own. Instead the newest keys
//! wait in memory. They move to the sorted table `ordain_keys` one slice of the key space after the other, so that many
//! share a page. Nearly every id is new, and a slice's [`Filter`] says so without a query.
//!
//! **Invariant.** A row of `ordain_ids` has its key in `ordain_keys` if its order number is at most its slice's
//! `through` in `ordain_key_slices`. Otherwise the key waits, and a start reads it again. A filter has all keys
//! of its slice, whether they wait or not.
//! **Limits.** An eighth of all keys wait, within [`WAITING_MIN`] and [`WAITING_MAX`], and those of two more batches.
//! The filters take at most 32 MiB. With more than 12 million keys there are no new ones.
//! **Release 0.1.3** ignores both tables, and builds its index when it starts. They are filled anew if that is found.
//! If the index cannot be dropped then, it is used until the next start.
//! **Why not in PostgreSQL.** To write and delete a row of a second table costs more there than the index does.
use super::filter::{Filter, ROOM_MAX};
use super::host::{Host, Sql, Statement, Value, parse};
use super::rows::{ID_COLUMNS, ID_INDEX, KEYS_MAX, inserts, query_in};
use crate::store::StoredId;

const SLICES: usize = 1 << 10;
/// A key has 63 bits, of which the highest name its slice.
const SLICE_SHIFT: u32 = 53;
const WAITING_MIN: usize = 1 << 12;
/// They take about 8 MB. Keys share pages until the table has a hundred million.
const WAITING_MAX: usize = 1 << 18;
/// So many keys move at least, so that most small commits move none.
const MOVE_MIN: usize = 512;
/// For each key that is looked up, so many are read to build filters. That takes about as long as the look-up.
const READS_PER_LOOKUP: usize = 16;
/// What a query costs by itself, counted in keys that are read.
const READS_PER_QUERY: usize = 128;
const CREATE_SLICES: &str =
    "CREATE TABLE IF NOT EXISTS ordain_key_slices (slice INTEGER PRIMARY KEY, through INTEGER NOT NULL)";

/// A key, and the order number of its call.
type Entry = (i64, u64);

#[derive(Default)]
struct Slice {
    waiting: Vec<Entry>,
    /// `None` after a start, and once it was full.
    filter: Option<Filter>,
}

pub(super) struct Keys {
    slices: Vec<Slice>,
    /// The keys that wait in all slices.
    waiting: usize,
    /// An estimate of the rows of `ordain_ids`.
    count: usize,
    /// The order number of the newest of them.
    newest: u64,
    /// The slice that moves next.
    next_slice: usize,
    /// How many keys may be read now to build filters.
    read_credit: usize,
}

const fn slice_of(key: i64) -> usize {
    (key.cast_unsigned() >> SLICE_SHIFT) as usize % SLICES
}

/// What follows `FROM` in a query for the keys of a slice that have moved.
fn moved_rows(slice: usize) -> String {
    let first = (slice as u64) << SLICE_SHIFT;
    let last = first + ((1 << SLICE_SHIFT) - 1);
    format!("ordain_keys WHERE id_hash BETWEEN {first} AND {last}")
}

impl Keys {
    /// Loads the state of the search for ids by their keys (hashes). The caller has locked the bookmark, and commits.
    ///
    /// The table `ordain_keys` replaces an index on `ordain_ids`, and is filled lazily. New keys *wait* in memory, and
    /// are *moved* to the table one *slice*, a range of hashes, at a time. For each slice, `ordain_key_slices` has the
    /// order number `through` which its keys have moved.
    ///
    /// Returns `None` if an older release's index exists and cannot be dropped now. The caller then uses that index.
    pub(super) fn open(host: &mut dyn Host) -> Sql<Option<Self>> {
        let has_index = host.value(&format!("SELECT 1 FROM sqlite_master WHERE name = '{ID_INDEX}'"))?.is_some();
        if has_index && !can_drop(host)? {
            return Ok(None);
        }
        host.run(
            "CREATE TABLE IF NOT EXISTS ordain_keys (id_hash INTEGER, order_no INTEGER, \
             PRIMARY KEY (id_hash, order_no)) WITHOUT ROWID",
        )?;
        host.run(CREATE_SLICES)?;
        let newest = host.number("SELECT coalesce(max(order_no), 0) FROM ordain_ids")?;
        // An index shows that an older release has run, which does not keep the two tables up to date.
        if has_index || !are_slices_sound(host, newest)? {
            refill_tables_and_drop_index(host, newest)?;
        }
        // The keys that had not moved yet were only in the last process's memory, so they are read again.
        let waiting = read_entries(
            host,
            &format!(
                "ordain_ids CROSS JOIN ordain_key_slices ON slice = id_hash >> {SLICE_SHIFT} \
                 WHERE order_no > (SELECT min(through) FROM ordain_key_slices) AND order_no > through"
            ),
        )?;
        // Keys are spread evenly, so one slice is enough to estimate how many have moved.
        let moved_in_slice: usize = host.number(&format!("SELECT count(*) FROM {}", moved_rows(0)))?;
        // Slices move in turn, so the next is the one that moved longest ago.
        let next_slice: usize = host.number("SELECT slice FROM ordain_key_slices ORDER BY through, slice LIMIT 1")?;
        let mut keys = Self {
            slices: std::iter::repeat_with(Slice::default).take(SLICES).collect(),
            waiting: 0,
            count: moved_in_slice * SLICES,
            newest,
            next_slice: next_slice % SLICES,
            read_credit: 0,
        };
        for entry in waiting {
            keys.add_entry(entry);
        }
        Ok(Some(keys))
    }

    /// Notes a row that is written to `ordain_ids`.
    pub(super) fn add(&mut self, id: &StoredId) {
        self.newest = id.order.get();
        self.add_entry((id.key, self.newest));
    }

    fn add_entry(&mut self, (key, order): Entry) {
        let slice = &mut self.slices[slice_of(key)];
        slice.waiting.push((key, order));
        if let Some(filter) = &mut slice.filter {
            filter.add(key);
            if filter.is_full() {
                // Lookups in this slice query the table until `build_filters` makes a new filter.
                slice.filter = None;
            }
        }
        self.waiting += 1;
        self.count += 1;
    }

    /// The statements that move the next slices, if too many keys wait. The replica must commit them, or stop.
    pub(super) fn move_slices(&mut self) -> Vec<Statement> {
        let limit = (self.count / 8).clamp(WAITING_MIN, WAITING_MAX);
        if self.waiting <= limit {
            return Vec::new();
        }
        let first_slice = self.next_slice;
        let mut moving = Vec::new();
        // Going `MOVE_MIN` below the limit spares the next commits a move. A move ends at the last slice, so that its
        // slices are one range for the `UPDATE` below.
        while self.waiting - moving.len() > limit - MOVE_MIN && self.next_slice < SLICES {
            moving.extend(std::mem::take(&mut self.slices[self.next_slice].waiting));
            self.next_slice += 1;
        }
        self.waiting -= moving.len();
        moving.sort_unstable();
        let values = moving.into_iter().flat_map(|(key, order)| [key.cast_unsigned(), order]).map(Value::Number);
        // With `OR IGNORE` a statement cannot fail halfway, so SQLite keeps no copy of the pages that it changes.
        let mut statements = inserts("INSERT OR IGNORE INTO ordain_keys", 2, values.collect());
        statements.push(Statement {
            text: "UPDATE ordain_key_slices SET through = ? WHERE slice >= ? AND slice < ?".into(),
            values: [self.newest, first_slice as u64, self.next_slice as u64].map(Value::Number).into(),
        });
        self.next_slice %= SLICES;
        statements
    }

    /// Builds some of the missing filters, in proportion to `lookups`. So neither a start nor a call waits for all.
    pub(super) fn build_filters(&mut self, host: &mut dyn Host, lookups: usize) -> Sql<()> {
        let keys_in_slice = self.count / SLICES;
        // A filter that is soon full again would not repay its reads.
        if keys_in_slice > ROOM_MAX / 4 * 3 {
            return Ok(());
        }
        let cost = keys_in_slice + READS_PER_QUERY;
        // Unused credit carries over for one filter at most, so that no call pays for a long quiet time.
        self.read_credit = self.read_credit.min(cost) + lookups * READS_PER_LOOKUP;
        for (index, slice) in self.slices.iter_mut().enumerate().filter(|(_, slice)| slice.filter.is_none()) {
            if self.read_credit < cost {
                break;
            }
            self.read_credit -= cost;
            let moved = read_entries(host, &moved_rows(index))?;
            let keys: Vec<i64> = moved.iter().chain(&slice.waiting).map(|(key, _)| *key).collect();
            slice.filter = Some(Filter::of(&keys));
        }
        Ok(())
    }

    /// Queries for the ids with these keys, and for the first ids that another process has added.
    ///
    /// Keys are indexed lazily: a key either has moved to the table `ordain_keys`, or still waits in memory with its
    /// order number. So both places are searched.
    pub(super) fn queries(&self, keys: &[i64]) -> Vec<Statement> {
        let mut may_have_moved = Vec::new();
        let mut waiting_orders = Vec::new();
        for &key in keys {
            let slice = &self.slices[slice_of(key)];
            if slice.filter.as_ref().is_some_and(|filter| !filter.may_have(key)) {
                continue;
            }
            may_have_moved.push(key);
            let waiting = slice.waiting.iter().filter(|(other, _)| *other == key);
            waiting_orders.extend(waiting.map(|(_, order)| order.cast_signed()));
        }
        let by_order = format!("SELECT {ID_COLUMNS} FROM ordain_ids WHERE order_no");
        let by_key = format!(
            "SELECT {ID_COLUMNS} FROM ordain_keys CROSS JOIN ordain_ids USING (id_hash, order_no) WHERE id_hash"
        );
        let mut queries: Vec<_> = may_have_moved.chunks(KEYS_MAX).map(|keys| query_in(&by_key, keys)).collect();
        queries.extend(waiting_orders.chunks(KEYS_MAX).map(|orders| query_in(&by_order, orders)));
        // If another process has written to this store, its keys are in no filter here, so the queries above may miss
        // them. `Ids::look_up` must see such a row, to stop this replica before it votes on a call as a repeat of
        // itself. That process may have added days of rows. But it has begun with the same calls that are looked up
        // here, so one row for each key is enough.
        queries.push(Statement {
            text: format!("{by_order} > ? ORDER BY order_no LIMIT ?"),
            values: [self.newest, keys.len() as u64].map(Value::Number).into(),
        });
        queries
    }
}

/// SQLite drops nothing while the program has an unfinished query on the connection. This tries it with the slices,
/// which are outdated beside an index.
fn can_drop(host: &mut dyn Host) -> Sql<bool> {
    host.run(CREATE_SLICES)?;
    match host.run("DROP TABLE ordain_key_slices") {
        Ok(()) => Ok(true),
        Err(refusal) if !refusal.is_local() => Ok(false),
        Err(error) => Err(error),
    }
}

/// They are not if they are new, or if `ordain_ids` was emptied.
fn are_slices_sound(host: &mut dyn Host, newest: u64) -> Sql<bool> {
    let sound_slices: usize =
        host.number(&format!("SELECT count(*) FROM ordain_key_slices WHERE through <= {newest}"))?;
    Ok(sound_slices == SLICES)
}

/// Copies all keys of `ordain_ids` to `ordain_keys`, which makes an older release's index on them needless. Records
/// that each slice, a range of keys, is complete through `newest`, the order number of the newest id.
fn refill_tables_and_drop_index(host: &mut dyn Host, newest: u64) -> Sql<()> {
    host.run("DELETE FROM ordain_keys")?;
    host.run("INSERT INTO ordain_keys SELECT id_hash, order_no FROM ordain_ids ORDER BY id_hash, order_no")?;
    host.run(&format!("DROP INDEX IF EXISTS {ID_INDEX}"))?;
    let slices = (0..SLICES as u64).flat_map(|slice| [slice, newest]).map(Value::Number);
    for statement in inserts("REPLACE INTO ordain_key_slices", 2, slices.collect()) {
        host.execute_bound(&statement)?;
    }
    Ok(())
}

/// `rows` is what follows `FROM`. One text is many times cheaper than rows that pass through the language.
fn read_entries(host: &mut dyn Host, rows: &str) -> Sql<Vec<Entry>> {
    let text = host.value(&format!("SELECT group_concat(id_hash || ':' || order_no) FROM {rows}"))?.unwrap_or_default();
    let pairs = text.split(',').filter_map(|pair| pair.split_once(':'));
    pairs.map(|(key, order)| Ok((parse(key)?, parse(order)?))).collect()
}
