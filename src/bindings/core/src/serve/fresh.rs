//! Fresh reads on an SQL connection: which queries find the replica's position, and which connections are refused.
//!
//! **Invariants**: every query only reads, and none fails for a missing table, which would abort the program's
//! transaction. The position is read through the program's own connection, so no snapshot can pass for newer than it
//! is.
use ordain_os::clock;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ordain::{Connector, FreshReader, NodeId, Span};
use ordain_client::{FreshStep, FreshWait};
use ordain_service::sql::{OPEN, Row, columns};

use crate::error::{Code, Error, Result, store_error};

/// The longest sleep, so that the language notices signals, and the wait a closed client.
const SLEEP_MAX: Span = Span::millis(50);

/// These two give the isolation level, and then a 1 for each table that exists.
const INSPECT_SQLITE: &str = "SELECT 'serializable' AS isolation, sum(name = 'ordain_progress') AS progress, \
     sum(name = 'ordain_state') AS state FROM sqlite_master";
/// Within a transaction, `to_regclass` would not notice a table that is made later.
const INSPECT_POSTGRES: &str = "SELECT current_setting('transaction_isolation') AS isolation, \
     max((relname = 'ordain_progress')::int) AS progress, max((relname = 'ordain_state')::int) AS state \
     FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
     WHERE relname IN ('ordain_progress', 'ordain_state') AND nspname = ANY (current_schemas(true))";
const READ_POSITIONS: &str = "SELECT participant, bookmark, (SELECT votes FROM ordain_state) AS votes FROM ordain_progress WHERE participant >= 0";
/// A query for a missing table would abort the program's transaction.
const READ_BOOKMARKS: &str = "SELECT participant, bookmark, '' AS votes FROM ordain_progress WHERE participant >= 0";

/// What a language knows of a reader's connection.
pub struct ReadersConnection<'a> {
    /// `SQLite`, `PostgreSQL`, or anything else.
    pub product: &'a str,
    /// Whether the queries will run in a transaction that only the program may end.
    pub is_in_transaction: bool,
}

/// The fresh reads of one client.
#[derive(Clone)]
pub struct FreshReads {
    /// `None` once the client is closed.
    reader: Arc<Mutex<Option<FreshReader>>>,
    timeout: Span,
}

/// What the language does next.
pub enum SqlStep {
    /// It runs this query, and calls [`SqlWait::on_rows`].
    Query(&'static str),
    /// It ends a transaction that the queries have begun, and sleeps.
    Sleep,
    /// The database is fresh.
    Done,
}

/// The query whose rows are awaited.
enum Asked {
    Inspection,
    Bookmarks,
}

/// One wait for a database.
pub struct SqlWait {
    client: FreshReads,
    wait: FreshWait,
    service: NodeId,
    is_in_transaction: bool,
    /// The query that looks for the tables, until they are found.
    inspection: Option<&'static str>,
    /// A replica of 0.1.2 has no table for them.
    has_votes: bool,
    /// The position among the votes that was read with the bookmark.
    votes: String,
    asked: Asked,
}

impl FreshReads {
    /// `timeout` is the default of each wait.
    #[must_use]
    pub fn new(connector: &Connector, timeout: Span) -> Self {
        Self { reader: Arc::new(Mutex::new(Some(connector.fresh_reader()))), timeout }
    }

    fn reader(&self) -> MutexGuard<'_, Option<FreshReader>> {
        self.reader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a wait.
    pub fn begin(&self, service: NodeId, timeout: Option<Span>, connection: &ReadersConnection<'_>) -> Result<SqlWait> {
        let timeout = timeout.unwrap_or(self.timeout);
        if timeout == Span::default() {
            return Err(Error::argument(
                "the timeout is 0, but a fresh read must ask the servers; use a timeout above 0",
            ));
        }
        let wait = self.reader().as_ref().ok_or_else(Error::closed)?.begin(service, timeout);
        let inspection = match connection.product {
            "SQLite" => Some(INSPECT_SQLITE),
            "PostgreSQL" => Some(INSPECT_POSTGRES),
            _ => None,
        };
        Ok(SqlWait {
            client: self.clone(),
            wait,
            service,
            is_in_transaction: connection.is_in_transaction,
            inspection,
            has_votes: true,
            votes: String::new(),
            asked: Asked::Inspection,
        })
    }

    /// Ends all waits, and closes the sockets.
    pub fn close(&self) {
        *self.reader() = None;
    }
}

impl SqlWait {
    /// Goes as far as it can without the database, and without waiting.
    pub fn step(&mut self) -> Result<SqlStep> {
        if self.client.reader().is_none() {
            return Err(Error::closed());
        }
        match self.wait.step()? {
            FreshStep::ReadBookmark => match self.inspection {
                Some(query) => Ok(self.ask(Asked::Inspection, query)),
                None => Ok(self.ask(Asked::Bookmarks, if self.has_votes { READ_POSITIONS } else { READ_BOOKMARKS })),
            },
            FreshStep::ReadVotes => {
                self.wait.on_votes(&self.votes)?;
                self.step()
            }
            FreshStep::Sleep => Ok(SqlStep::Sleep),
            FreshStep::Done => Ok(SqlStep::Done),
        }
    }

    const fn ask(&mut self, asked: Asked, query: &'static str) -> SqlStep {
        self.asked = asked;
        SqlStep::Query(query)
    }

    /// Takes the result of the last step's query.
    pub fn on_rows(&mut self, rows: Vec<Row>) -> Result<()> {
        match self.asked {
            Asked::Inspection => self.on_inspection(rows.concat()),
            Asked::Bookmarks => self.on_bookmarks(rows),
        }
    }

    fn on_inspection(&mut self, row: Row) -> Result<()> {
        // `progress` and `state` are "1" if the tables `ordain_progress` and `ordain_state` exist.
        let [isolation, progress, state] = columns(row).map_err(store_error)?;
        // The snapshot may happen to be fresh. To accept it then would give a program that fails only under load.
        if self.is_in_transaction && matches!(isolation.as_str(), "repeatable read" | "serializable") {
            return Err(Error::argument(format_args!(
                "this connection is in a {isolation} transaction, so its snapshot cannot show newer commits. Wait for \
                 the replica before you begin the transaction, or turn autocommit on"
            )));
        }
        if progress == "1" {
            self.inspection = None;
            self.has_votes = state == "1";
        } else {
            self.wait.on_never_served();
        }
        Ok(())
    }

    fn on_bookmarks(&mut self, rows: Vec<Row>) -> Result<()> {
        let own = self.service.get().to_string();
        let mut other = None;
        for row in rows {
            let [participant, bookmark, votes] = columns(row).map_err(store_error)?;
            if participant == own {
                self.votes = votes;
                return self.on_bookmark(&bookmark);
            }
            other = Some(participant);
        }
        if let Some(other) = other {
            return Err(Error::argument(format_args!(
                "this database belongs to participant {other}; connect to the database of a replica of participant \
                 {own}"
            )));
        }
        self.wait.on_never_served();
        Ok(())
    }

    fn on_bookmark(&mut self, text: &str) -> Result<()> {
        if text.starts_with(OPEN) {
            let text = "this connection sees a call that is half applied. Read through a separate connection to the \
                database of a running replica. Do not use the replica's own connection, or one that reads uncommitted \
                rows. Also check that your function does not commit during a call";
            return Err(Error::new(Code::Store, text));
        }
        let bookmark = text.parse().map_err(|error| Error::new(Code::Store, error))?;
        Ok(self.wait.on_bookmark(bookmark)?)
    }

    /// Blocks until the next step is due.
    pub fn sleep(&mut self) -> Result<()> {
        Ok(self.wait.sleep(clock::monotonic().plus(SLEEP_MAX))?)
    }

    /// For an event loop: the socket to watch until the next step, and no longer.
    pub fn socket(&mut self) -> Option<RawFd> {
        self.wait.socket().map(|socket| socket.as_raw_fd())
    }

    /// For an event loop: the time until the next step.
    #[must_use]
    pub fn sleep_max(&self) -> Span {
        self.wait.due().since(clock::monotonic()).min(SLEEP_MAX)
    }
}
