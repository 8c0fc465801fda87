//! The library's tables in the user's database, and the statements that write them.
//!
//! | table | rows |
//! |---|---|
//! | `ordain_progress` | the participant's bookmark |
//! | `ordain_results` | a [record](crate::Record) for each call, until it expires |
//! | `ordain_ids` | the hashes by which a repeated id is known, for good |
//! | `ordain_state` | one: the position among the decisions, and the positions of PostgreSQL's sequences |
//! | `ordain_keys`, `ordain_key_slices` | in SQLite: [what stands for an index](super::keys) of `ordain_ids` |
//!
//! Release 0.1.2 has made only the first two. Some have also made `ordain_notes` and the index
//! `ordain_results_by_age`, which nothing reads any more.
use ordain_session::shared::bookmark::Bookmark;
use ordain_types::Timestamp;

use super::faults::{Exception, OpenError};
use super::host::{Host, Sql, Statement, Value};
use super::keys::Keys;
use super::rows::{ID_COLUMNS, ID_INDEX, KEYS_MAX, inserts, query_in};
use crate::store::Commit;

/// Stands before the bookmark while a transaction is open, so that it is stored only if the function commits.
pub const OPEN: &str = "open ";
/// How many results one commit deletes. It is more than a batch adds, so expiry catches up.
const EXPIRE_MAX: i64 = 2_000;

/// How the ids with a given key are found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IdSearch {
    /// By [`ID_INDEX`].
    Index,
    /// By [`Keys`], once an older release's index is dropped.
    Keys,
}

/// What differs between databases.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    /// The column type of a 64-bit primary key.
    pub(super) key_type: &'static str,
    /// The verb that adds results and ids. If it fails, the whole transaction is rolled back.
    pub(super) insert: &'static str,
    pub(super) search: IdSearch,
}

/// The tables of one participant.
pub(super) struct Tables {
    participant: u32,
    /// See [`Layout::insert`].
    insert: &'static str,
    /// The bookmark that was last written.
    pub(super) bookmark: String,
    /// The position among the decisions that was last written.
    pub(super) votes: String,
    /// `None` if the ids have an index.
    keys: Option<Keys>,
}

impl Tables {
    /// Creates what is missing, and leaves a transaction open that has locked the bookmark.
    pub(super) fn open(host: &mut dyn Host, participant: u32, layout: Layout) -> Result<Self, OpenError> {
        create(host, layout)?;
        refuse_other_participant(host, participant)?;
        refuse_autocommit(host, participant)?;
        let mut tables =
            Self { participant, insert: layout.insert, bookmark: String::new(), votes: String::new(), keys: None };
        // This waits for the last transaction of a killed process. Its commit also syncs what that process has not.
        let lock = format!("UPDATE ordain_progress SET bookmark = bookmark WHERE participant = {participant}");
        host.run(&lock)?;
        if let Some(bookmark) = tables.read_bookmark(host)? {
            tables.bookmark = bookmark;
        } else {
            // Without a bookmark the replica starts anew, so what an earlier one has left no longer holds.
            host.run(&format!("INSERT INTO ordain_progress VALUES ({participant}, '')"))?;
            host.run("DELETE FROM ordain_ids")?;
            host.run("DELETE FROM ordain_state")?;
        }
        // This prefix is stored only if the user's function has committed in the middle of a call.
        if tables.bookmark.starts_with(OPEN) {
            let text = "the function has committed in the middle of a call, so replaying the call would apply its \
                changes twice. Remove the commit from your code. Then start the replica from an earlier copy of its \
                database, or from an empty database";
            return Err(Exception::found(text).into());
        }
        // From here on the text is known to be safe in a statement.
        tables.bookmark.parse::<Bookmark>().map_err(Exception::found)?;
        tables.read_state(host)?;
        if layout.search == IdSearch::Keys {
            tables.keys = Keys::open(host)?;
        }
        Ok(tables)
    }

    fn read_state(&mut self, host: &mut dyn Host) -> Sql<()> {
        let Some(votes) = host.value("SELECT votes FROM ordain_state")? else {
            return host.run("INSERT INTO ordain_state VALUES (1, '', '', '')");
        };
        self.votes = votes;
        Ok(())
    }

    pub(super) fn read_bookmark(&self, host: &mut dyn Host) -> Sql<Option<String>> {
        host.value(&format!("SELECT bookmark FROM ordain_progress WHERE participant = {}", self.participant))
    }

    /// The first statement of a transaction. It locks out any other replica on this database.
    pub(super) fn lock(&self) -> Statement {
        let Self { participant, bookmark, .. } = self;
        Statement {
            text: format!("UPDATE ordain_progress SET bookmark = ? WHERE participant = {participant} AND bookmark = ?"),
            values: vec![Value::Text(format!("{OPEN}{bookmark}")), Value::Text(bookmark.clone())],
        }
    }

    /// Writes a result and deletes it. No call has order number 0.
    pub(super) fn test_write(&self, host: &mut dyn Host) -> Sql<()> {
        let participant = self.participant;
        host.run(&format!("INSERT INTO ordain_results VALUES ({participant}, 0, 0, '')"))?;
        host.run(&format!("DELETE FROM ordain_results WHERE participant = {participant} AND order_no = 0"))
    }

    /// The statements that store `commit`.
    pub(super) fn writes(&self, commit: &Commit<'_>) -> Vec<Statement> {
        let Self { participant, insert, .. } = *self;
        let mut results = Vec::new();
        for (ts, record) in commit.records {
            results.extend([participant.into(), record.order().get(), ts.get()].map(Value::Number));
            results.push(Value::Text(record.to_string()));
        }
        let mut ids = Vec::new();
        for id in commit.ids {
            let row = [id.order.get(), id.ts.get(), id.key.cast_unsigned(), id.request.cast_unsigned()];
            ids.extend(row.map(Value::Number));
        }
        let mut writes = inserts(&format!("{insert} INTO ordain_results"), 4, results);
        writes.extend(inserts(&format!("{insert} INTO ordain_ids"), 4, ids));
        if commit.votes != self.votes {
            let values = vec![Value::Text(commit.votes.into())];
            writes.push(Statement { text: "UPDATE ordain_state SET votes = ?".into(), values });
        }
        writes.push(Statement {
            text: format!("UPDATE ordain_progress SET bookmark = ? WHERE participant = {participant}"),
            values: vec![Value::Text(commit.bookmark.to_string())],
        });
        writes
    }

    /// The statements that take keys out of memory. The replica must commit them, or stop.
    pub(super) fn move_keys(&mut self) -> Vec<Statement> {
        self.keys.as_mut().map(Keys::move_slices).unwrap_or_default()
    }

    pub(super) fn note_written(&mut self, commit: &Commit<'_>) {
        if let Some(keys) = &mut self.keys {
            for id in commit.ids {
                keys.add(id);
            }
        }
        self.bookmark = commit.bookmark.to_string();
        commit.votes.clone_into(&mut self.votes);
    }

    /// Deletes the oldest results before `time`, at most [`EXPIRE_MAX`].
    pub(super) fn expire(&self, host: &mut dyn Host, time: Timestamp) -> Sql<Expiry> {
        let time = time.get();
        let results = format!("FROM ordain_results WHERE participant = {}", self.participant);
        // Timestamps rise with the order numbers, so the primary key finds the oldest, and no call pays for an index.
        let oldest = format!("SELECT order_no, ts_ns {results} ORDER BY order_no LIMIT {EXPIRE_MAX}");
        let last: u64 =
            host.number(&format!("SELECT coalesce(max(order_no), 0) FROM ({oldest}) AS oldest WHERE ts_ns < {time}"))?;
        // `+ 0` keeps a database that has an earlier release's index from searching all expired rows by their age.
        let deleted = host.execute(&format!("DELETE {results} AND order_no <= {last} AND ts_ns + 0 < {time}"))?;
        Ok(if deleted < EXPIRE_MAX { Expiry::Done } else { Expiry::Before(Timestamp::new(time)) })
    }

    pub(super) fn record_query(&self, order: u64) -> Statement {
        Statement {
            text: format!(
                "SELECT record FROM ordain_results WHERE participant = {} AND order_no = ?",
                self.participant
            ),
            // Anybody may ask for any number.
            values: vec![Value::Number(order.min(i64::MAX.cast_unsigned()))],
        }
    }

    /// Queries for the [`ID_COLUMNS`] of the ids with these keys, and perhaps of others.
    pub(super) fn id_queries(&mut self, host: &mut dyn Host, keys: &[i64]) -> Sql<Vec<Statement>> {
        if let Some(known) = &mut self.keys {
            known.build_filters(host, keys.len())?;
            return Ok(known.queries(keys));
        }
        let start = format!("SELECT {ID_COLUMNS} FROM ordain_ids WHERE id_hash");
        Ok(keys.chunks(KEYS_MAX).map(|keys| query_in(&start, keys)).collect())
    }
}

/// Which results are still to be deleted.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Done,
    Before(Timestamp),
}

fn create(host: &mut dyn Host, layout: Layout) -> Sql<()> {
    let Layout { key_type, search, .. } = layout;
    let statements = [
        "CREATE TABLE IF NOT EXISTS ordain_progress (participant BIGINT PRIMARY KEY, bookmark TEXT NOT NULL)",
        "CREATE TABLE IF NOT EXISTS ordain_results (participant BIGINT, order_no BIGINT, ts_ns BIGINT NOT NULL, \
         record TEXT NOT NULL, PRIMARY KEY (participant, order_no))",
        &format!(
            "CREATE TABLE IF NOT EXISTS ordain_ids (order_no {key_type} PRIMARY KEY, ts_ns BIGINT NOT NULL, \
             id_hash BIGINT NOT NULL, request_hash BIGINT NOT NULL)"
        ),
        "CREATE TABLE IF NOT EXISTS ordain_state (one INTEGER PRIMARY KEY, votes TEXT NOT NULL, \
         sequences TEXT NOT NULL, sequences_at TEXT NOT NULL)",
    ];
    for statement in statements {
        host.run(statement)?;
    }
    if search == IdSearch::Index {
        host.run(&format!("CREATE INDEX IF NOT EXISTS {ID_INDEX} ON ordain_ids (id_hash)"))?;
    }
    host.commit()
}

fn refuse_other_participant(host: &mut dyn Host, own: u32) -> Result<(), OpenError> {
    // A negative id is no participant, but a probe that `refuse_autocommit` has left.
    let others = format!("SELECT participant FROM ordain_progress WHERE participant >= 0 AND participant <> {own}");
    match host.value(&others)? {
        None => Ok(()),
        Some(other) => Err(OpenError::Argument(format!(
            "this database belongs to participant {other}; give participant {own} an empty database, or a copy from \
             one of its own replicas"
        ))),
    }
}

/// Such a connection would commit effects without their bookmark.
fn refuse_autocommit(host: &mut dyn Host, participant: u32) -> Result<(), OpenError> {
    // The probe is a row that a rollback must remove. Its id is negative, so it is no participant's.
    let probe = -1 - i64::from(participant);
    let remove = format!("DELETE FROM ordain_progress WHERE participant = {probe}");
    // An earlier attempt may have been killed with its probe in place.
    host.run(&remove)?;
    host.commit()?;
    host.run(&format!("INSERT INTO ordain_progress VALUES ({probe}, '')"))?;
    host.rollback()?;
    let survivors = host.execute(&remove)?;
    if survivors > 0 {
        return Err(OpenError::Argument("the connection is in autocommit mode; turn autocommit off".to_owned()));
    }
    Ok(())
}
