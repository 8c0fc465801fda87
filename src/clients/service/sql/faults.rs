//! Exceptions, and the short list of faults that are surely one replica's own.
//!
//! Such a fault stops the replica, even one without peers. Any other exception is a doubt, which the replicas settle by
//! their votes. So the list need not be complete, but it must have nothing that a caller's data can cause.
use std::fmt;

use crate::store::Failure;

/// A conflict with another connection, a deadlock, a full disk, a lock timeout, an I/O error, and damage to
/// a table or an index. A lost connection needs no entry, since it also fails the undo.
const SQL_STATES: [&str; 7] = ["40001", "40P01", "53100", "55P03", "58030", "XX001", "XX002"];
/// SQLite's primary codes with their texts, since Python 3.10 gives only the text.
const SQLITE_ERRORS: [(i32, &str); 5] = [
    (5, "database is locked"),
    (10, "disk I/O error"),
    (11, "database disk image is malformed"),
    (13, SQLITE_FULL),
    (14, "unable to open database file"),
];
const SQLITE_FULL: &str = "database or disk is full";
/// The system's errors by their texts, since Java gives no number.
const SYSTEM_ERRORS: [&str; 4] =
    ["No space left on device", "Disk quota exceeded", "Input/output error", "Too many open files"];
/// The part of PostgreSQL that runs `RAISE`, for which the application chooses any code.
const RAISE_ROUTINE: &str = "exec_stmt_raise";

/// What the function or the driver has raised.
#[derive(Debug)]
#[non_exhaustive]
pub struct Exception {
    /// Its class and message.
    pub text: String,
    /// The errors of the database or the system among it and the exceptions that it wraps.
    pub causes: Vec<Cause>,
}

/// One link in a chain of exceptions.
#[derive(Debug)]
#[non_exhaustive]
pub enum Cause {
    /// An error of a database server.
    Sql {
        /// Its SQLSTATE.
        state: String,
        /// Where PostgreSQL has raised it; empty if unknown.
        routine: String,
    },
    /// An error of SQLite.
    Sqlite {
        /// Its code; 0 if unknown.
        code: i32,
        /// Its message.
        message: String,
    },
    /// A failed system call, with a message that ends in the system's text.
    System(String),
    /// The replica cannot go on, as after Ctrl-C.
    Fatal,
    /// The function has declined the call with this text.
    Declined(String),
}

impl Cause {
    fn is_local(&self) -> bool {
        match self {
            Self::Sql { state, routine } => routine != RAISE_ROUTINE && SQL_STATES.contains(&state.as_str()),
            Self::Sqlite { code: 0, message } => SQLITE_ERRORS.iter().any(|(_, text)| message == text),
            // The low byte of an extended code is its primary code.
            Self::Sqlite { code, .. } => SQLITE_ERRORS.iter().any(|(primary, _)| code & 0xff == *primary),
            // Java may put the system's text in parentheses, after a file's name.
            Self::System(message) => SYSTEM_ERRORS.iter().any(|text| message.trim_end_matches(')').ends_with(text)),
            Self::Fatal => true,
            Self::Declined(_) => false,
        }
    }
}

impl Exception {
    /// An exception with these causes.
    pub fn new(text: impl fmt::Display, causes: Vec<Cause>) -> Self {
        Self { text: text.to_string(), causes }
    }

    /// What the library has found wrong by itself.
    pub(super) fn found(text: impl fmt::Display) -> Self {
        Self::new(text, Vec::new())
    }

    /// Makes it stop the replica, whatever it is.
    pub(super) fn fatal(mut self) -> Self {
        self.causes.push(Cause::Fatal);
        self
    }

    pub(super) fn is_of_sqlite(&self) -> bool {
        self.causes.iter().any(|cause| matches!(cause, Cause::Sqlite { .. }))
    }

    /// SQLite also says that when `AUTOINCREMENT` has no number left.
    pub(super) fn says_sqlite_is_full(&self) -> bool {
        let is_full = |cause: &Cause| matches!(cause, Cause::Sqlite { message, .. } if message.contains(SQLITE_FULL));
        self.is_local() && self.causes.iter().any(is_full)
    }

    /// A query was prepared for other types than it has met now, by the driver or in a stored function.
    pub(super) fn is_stale_plan(&self) -> bool {
        let finds_stale_plans =
            |routine: &str| routine == "RevalidateCachedQuery" || routine.starts_with("plpgsql_param_");
        self.causes.iter().any(|cause| matches!(cause, Cause::Sql { routine, .. } if finds_stale_plans(routine)))
    }

    pub(super) fn is_local(&self) -> bool {
        self.causes.iter().any(Cause::is_local)
    }
}

impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Exception {}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Self {
        // Also a function that turns every error of its database into a decline must not hide a full disk.
        if exception.is_local() {
            return Self::Store(exception.into());
        }
        for cause in exception.causes {
            if let Cause::Declined(text) = cause {
                return Self::Declined(text);
            }
        }
        Self::Call(exception.text)
    }
}

/// Why a replica cannot start on a connection.
#[derive(Debug)]
pub enum OpenError {
    /// The program has passed an unsuitable connection.
    Argument(String),
    /// The database has failed, or has damaged tables.
    Store(Exception),
}

impl From<Exception> for OpenError {
    fn from(exception: Exception) -> Self {
        Self::Store(exception)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_no_caller_can_cause_is_local() {
        let sql = |state: &str, routine: &str| Cause::Sql { state: state.into(), routine: routine.into() };
        let sqlite = |code, message: &str| Cause::Sqlite { code, message: message.into() };
        let cases = [
            (sql("55P03", "ProcessInterrupts"), true),
            (sql("55P03", RAISE_ROUTINE), false),
            (sql("45000", ""), false),
            (sql("42P01", ""), false),
            (sqlite(778, ""), true),
            (sqlite(0, "database is locked"), true),
            (sqlite(1811, "database is locked"), false),
            (Cause::System("log (No space left on device)".into()), true),
            (Cause::System("No space left on device (No such file or directory)".into()), false),
            (Cause::System("Value too large for defined data type".into()), false),
        ];
        for (cause, is_local) in cases {
            assert_eq!(cause.is_local(), is_local, "{cause:?}");
        }
    }
}
