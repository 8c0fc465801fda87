//! `serve` for the languages whose store is an SQL connection. A language only runs statements and the user's function.
//!
//! **Why no parameters.** Drivers mark them in different ways. All values are numbers, or ASCII without quotes.
//! **Format.** `ordain_progress` has the participant's bookmark, and `ordain_results` its [records](Record).
use ordain::wire::data::relay::OUTCOME_MAX;
use ordain::{
    Bookmark, Call, Commit, Connector, Failure, NodeId, OrderNo, Record, Span, Store, StoreError, Transaction,
};

use crate::error::{Code, Error, Result};

const TABLES: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS ordain_progress (participant BIGINT PRIMARY KEY, bookmark TEXT NOT NULL)",
    "CREATE TABLE IF NOT EXISTS ordain_results (participant BIGINT, order_no BIGINT, ts_ns BIGINT NOT NULL, \
     record TEXT NOT NULL, PRIMARY KEY (participant, order_no))",
    "CREATE INDEX IF NOT EXISTS ordain_results_by_age ON ordain_results (participant, ts_ns)",
];
/// For SQLite and for PostgreSQL, a query for what would fail a whole commit, and so depend on each replica's batches.
const FAILS_COMMITS: [&str; 2] = [
    "SELECT name FROM (SELECT name, replace(replace(sql, ' ', ''), char(10), '') AS words FROM sqlite_master) \
     WHERE words LIKE '%CONFLICTROLLBACK%' OR words LIKE '%RAISE(ROLLBACK%' \
     OR words LIKE '%INITIALLYDEFERRED%' AND (SELECT * FROM pragma_foreign_keys)",
    "SELECT conname FROM pg_constraint WHERE condeferred AND pg_table_is_visible(conrelid)",
];
/// Stands before the bookmark while a batch is open, so that it is stored only if the function commits.
const OPEN: &str = "open ";
const RELEASE: &str = "RELEASE SAVEPOINT ordain_call";
/// So that no statement exceeds SQLite's limit on its length.
const ROWS_MAX: usize = 100;
/// How often an idle replica asks whether it goes on.
const CHECK_EVERY: Span = Span::millis(50);

/// The language's side.
pub trait Host {
    /// Runs a statement, and returns the number of rows that it has changed.
    fn execute(&mut self, sql: &str) -> Result<i64>;
    /// The first column of a query's first row.
    fn query(&mut self, sql: &str) -> Result<Option<String>>;
    /// Commits, or rolls back.
    fn finish(&mut self, commits: bool) -> Result<()>;
    /// Runs the user's function, with the verdicts that have come. Returns its own verdict, and how it has ended.
    fn apply(&mut self, transaction: &Transaction<'_>, verdicts: &[Verdict]) -> Result<(Option<Vec<u8>>, End)>;
    /// Whether the replica is to go on.
    fn goes_on(&mut self) -> Result<bool>;
}

/// A participant's verdict, or the reason of its failure.
pub type Verdict = (NodeId, std::result::Result<Vec<u8>, String>);

/// How the user's function has ended.
pub enum End {
    /// With this result.
    Returned(Vec<u8>),
    /// It has asked for this participant's verdict, which it was not given.
    Lacks(NodeId),
    /// With an exception of its own.
    Raised(String),
    /// With one of the driver or the system, its SQLSTATE or an empty text, and SQLite's code or 0.
    Fault(String, String, i32),
}

/// Whether a fault follows from the statement and the data, so that every replica has it. Unknown ones do not.
fn is_of_transaction(sql_state: &str, sqlite_code: i32) -> bool {
    match (sql_state.get(..2), sqlite_code & 0xff) {
        // Rights are each database's own.
        _ if sql_state == "42501" => false,
        (Some(class), _) => {
            ["0A", "21", "22", "23", "2F", "38", "39", "42", "44", "54", "P0"].contains(&class) || sql_state == "25P02"
        }
        // ERROR, TOOBIG, CONSTRAINT, MISMATCH and RANGE.
        (None, code) => [1, 18, 19, 20, 25].contains(&code),
    }
}

struct Sql<'h> {
    host: &'h mut dyn Host,
    participant: u32,
    /// The stored bookmark.
    saved: String,
}

impl Sql<'_> {
    /// Creates the tables, and refuses a connection that would commit effects without their bookmark.
    fn prepare(&mut self) -> Result<()> {
        TABLES.iter().try_for_each(|table| self.host.execute(table).map(drop))?;
        let (id, probe) = (self.participant, -1 - i64::from(self.participant));
        let read = |id| format!("SELECT bookmark FROM ordain_progress WHERE participant = {id}");
        let remove_probe = format!("DELETE FROM ordain_progress WHERE participant = {probe}");
        self.host.execute(&remove_probe)?;
        let others = format!("SELECT participant FROM ordain_progress WHERE participant >= 0 AND participant <> {id}");
        if let Some(other) = self.host.query(&others)? {
            return Err(Error::argument(format_args!(
                "this database is participant {other}'s; give participant {id} an empty database, or a copy from one \
                 of its own replicas"
            )));
        }
        match self.host.query(&read(i64::from(id)))? {
            Some(saved) if saved.starts_with(OPEN) => {
                let text = "the function has committed, so this database has effects that would be applied again; \
                            remove that commit, and start the replica from an earlier copy or an empty database";
                return Err(Error::new(Code::Store, text));
            }
            Some(saved) => self.saved = saved,
            None => _ = self.host.execute(&format!("INSERT INTO ordain_progress VALUES ({id}, '')"))?,
        }
        self.host.finish(true)?;
        self.host.execute(&format!("INSERT INTO ordain_progress VALUES ({probe}, '')"))?;
        self.host.finish(false)?;
        if self.host.query(&read(probe))?.is_some() {
            self.host.execute(&remove_probe)?;
            return Err(Error::argument("the connection commits each statement by itself; turn its autocommit off"));
        }
        self.check_constraints()
    }

    fn check_constraints(&mut self) -> Result<()> {
        for query in FAILS_COMMITS {
            let found = self.host.query(query);
            self.host.finish(false)?;
            match found {
                Ok(Some(name)) => {
                    return Err(Error::argument(format_args!(
                        "`{name}` is checked only at the commit, or rolls back, and a replica commits many \
                         transactions at once; replace INITIALLY DEFERRED by INITIALLY IMMEDIATE, and ROLLBACK by ABORT"
                    )));
                }
                Ok(None) => break,
                // It is another kind of database.
                Err(error) if error.code == Code::Store => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// As the first statement of a transaction, this also opens it, and locks out any other replica on this database.
    fn move_bookmark(&mut self, to: &str) -> std::result::Result<(), StoreError> {
        let (id, from) = (self.participant, self.saved.replace('\'', "''"));
        let update =
            format!("UPDATE ordain_progress SET bookmark = '{to}' WHERE participant = {id} AND bookmark = '{from}'");
        if self.host.execute(&update)? != 1 {
            return Err("another process has moved the bookmark in this database; give each replica its own".into());
        }
        to.clone_into(&mut self.saved);
        Ok(())
    }

    fn run(&mut self, call: &mut Call<'_>) -> std::result::Result<Vec<u8>, Failure> {
        let (verdict, end) = self.host.apply(call, call.verdicts()).map_err(|error| Failure::Store(error.into()))?;
        if let End::Fault(text, sql_state, sqlite_code) = &end
            && !is_of_transaction(sql_state, *sqlite_code)
        {
            return Err(Failure::Store(text.as_str().into()));
        }
        verdict.map_or(Ok(()), |verdict| call.give_verdict(&verdict))?;
        match end {
            // PostgreSQL refuses this after a failed statement whose exception the function has caught.
            End::Returned(result) if result.len() <= OUTCOME_MAX => match self.host.execute(RELEASE) {
                Ok(_) => Ok(result),
                Err(error) if error.code == Code::Store => Err(error.text.into()),
                Err(error) => Err(Failure::Store(error.into())),
            },
            End::Returned(too_long) => Ok(too_long),
            End::Lacks(participant) => call.verdict_of(participant).map(<[u8]>::to_vec),
            End::Raised(text) | End::Fault(text, ..) => Err(text.into()),
        }
    }
}

impl Store for Sql<'_> {
    fn bookmark(&mut self) -> std::result::Result<Bookmark, StoreError> {
        Ok(self.saved.parse()?)
    }

    fn savepoint(&mut self) -> std::result::Result<(), StoreError> {
        if !self.saved.starts_with(OPEN) {
            self.move_bookmark(&format!("{OPEN}{}", self.saved))?;
        }
        Ok(self.host.execute("SAVEPOINT ordain_call").map(drop)?)
    }

    fn undo(&mut self) -> std::result::Result<(), StoreError> {
        let undone = self.host.execute("ROLLBACK TO SAVEPOINT ordain_call").and_then(|_| self.host.execute(RELEASE));
        undone
            .map(drop)
            .map_err(|error| format!("{error}; the function must not commit, roll back, or leave a query open").into())
    }

    fn commit(&mut self, commit: &Commit<'_>) -> std::result::Result<(), StoreError> {
        let (id, bookmark) = (self.participant, commit.bookmark.to_string());
        for records in commit.records.chunks(ROWS_MAX) {
            let row =
                |(ts, it): &(ordain::Timestamp, Record)| format!("({id}, {}, {}, '{it}')", it.order().get(), ts.get());
            let rows: Vec<_> = records.iter().map(row).collect();
            self.host.execute(&format!("INSERT INTO ordain_results VALUES {}", rows.join(", ")))?;
        }
        if let Some(time) = commit.expire_before {
            self.host
                .execute(&format!("DELETE FROM ordain_results WHERE participant = {id} AND ts_ns < {}", time.get()))?;
        }
        self.move_bookmark(&bookmark)?;
        Ok(self.host.finish(true)?)
    }

    fn find(&mut self, order: OrderNo) -> std::result::Result<Option<Record>, StoreError> {
        let (id, order) = (self.participant, order.get());
        let text = self
            .host
            .query(&format!("SELECT record FROM ordain_results WHERE participant = {id} AND order_no = {order}"))?;
        // Some drivers open a transaction for a query.
        self.host.finish(false)?;
        text.map(|text| text.parse()).transpose()
    }
}

/// Runs a replica for as long as the host goes on. Whatever stops it, what is not committed is rolled back.
///
/// # Errors
/// Why it has stopped.
pub fn serve(
    connector: &Connector,
    (participant, replica): (u32, &str),
    keep: Span,
    host: &mut dyn Host,
) -> Result<()> {
    if replica.is_empty() {
        return Err(Error::argument("the replica's name is empty; give each replica a name of its own"));
    }
    let cursor = crate::cursor_id(Some(participant), replica)?;
    let served = crate::catch(|| {
        let mut store = Sql { host, participant, saved: String::new() };
        store.prepare()?;
        let mut service = connector.service(cursor, store)?.keep_results(keep);
        while service.store().host.goes_on()? {
            service.poll(CHECK_EVERY, Sql::run)?;
        }
        Ok(())
    });
    let rolled_back = host.finish(false);
    served.and(rolled_back)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_that_every_replica_has_fail_a_transaction() {
        let (constraint, division, unique_in_sqlite) = (("23505", 0), ("22012", 0), ("", 2067));
        assert!([constraint, division, unique_in_sqlite].iter().all(|(state, code)| is_of_transaction(state, *code)));
        for (state, code) in [("53100", 0), ("40P01", 0), ("57014", 0), ("42501", 0), ("", 5), ("", 13), ("", 0)] {
            assert!(!is_of_transaction(state, code), "{state} {code}");
        }
    }
}
