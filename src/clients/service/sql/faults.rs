//! Exceptions: who may read them, and what they claim about the replica.
//!
//! No code of an error stops a replica by itself. A call that fails is undone, and runs again alone on a restored
//! connection. If it fails again, a [`Claim`] only says which evidence to look for. Without evidence the failure is a
//! doubt, which the replicas settle by their votes.
use std::fmt;

use ordain_types::OrderNo;

use crate::run::reason_without_text;

/// A conflict with another connection, a deadlock, a full disk, a lock timeout, an I/O error, and damage to a table or
/// an index. A lost connection needs no entry, since it also fails the undo.
const SQL_STATES: [&str; 7] = ["40001", "40P01", "53100", "55P03", "58030", "XX001", "XX002"];
/// How the names of PostgreSQL's routines begin in which the application chooses an error's code.
const RAISING_ROUTINES: [&str; 4] = ["exec_stmt_raise", "PLy_", "plperl_", "pltcl_"];
/// SQLite's primary codes with their texts, since Python 3.10 gives only the text.
const SQLITE_ERRORS: [(i32, &str, Claim); 5] = [
    (5, "database is locked", Claim::Proven),
    (10, "disk I/O error", Claim::Damaged),
    (11, "database disk image is malformed", Claim::Damaged),
    (13, "database or disk is full", Claim::Full),
    (14, "unable to open database file", Claim::Damaged),
];
/// Extended codes: another connection's lock in a shared cache, and a write that a quota or the disk has refused.
const SQLITE_PROOFS: [i32; 2] = [262, 778];
/// The system's errors by their texts, since Java gives no number.
const FULL_DISK: [&str; 2] = ["No space left on device", "Disk quota exceeded"];

/// What the function or the driver has raised.
#[derive(Debug)]
#[non_exhaustive]
pub struct Exception {
    /// Its class and message. The message may quote any row, so it is only for the replica's log.
    pub text: String,
    /// All that a caller may learn of it. `None` if the library has written `text`, which then has no user's data.
    class: Option<String>,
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
        /// Its extended code; 0 if unknown.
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

/// A fault of this replica that an error reports, from the least certain to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    /// SQLite cannot read a file. It also says that of a caller's file name, or of a wrong command to FTS5.
    Damaged,
    /// SQLite has no room. It also says that when `AUTOINCREMENT` has no number left.
    Full,
    /// The database or the system has itself seen the fault, such as another connection's lock.
    Proven,
}

impl Cause {
    fn claim(&self) -> Option<Claim> {
        match self {
            Self::Sql { state, routine } => {
                let is_chosen = RAISING_ROUTINES.iter().any(|raising| routine.starts_with(raising));
                (!is_chosen && SQL_STATES.contains(&state.as_str())).then_some(Claim::Proven)
            }
            Self::Sqlite { code, .. } if SQLITE_PROOFS.contains(code) => Some(Claim::Proven),
            Self::Sqlite { code: 0, message } => SQLITE_ERRORS.iter().find(|it| it.1 == message).map(|it| it.2),
            // SQLite is also "busy" with the function's own unfinished statement.
            Self::Sqlite { message, .. } if message.contains("SQL statements in progress") => None,
            // The low byte of an extended code is its primary code.
            Self::Sqlite { code, .. } => SQLITE_ERRORS.iter().find(|it| it.0 == code & 0xff).map(|it| it.2),
            Self::System(message) => {
                // Java may put the system's text in parentheses, after a file's name.
                let message = message.trim_end_matches(')');
                FULL_DISK.iter().any(|text| message.ends_with(text)).then_some(Claim::Proven)
            }
            Self::Fatal => Some(Claim::Proven),
            Self::Declined(_) => None,
        }
    }
}

impl Exception {
    /// An exception of this class. With an empty class, it is a refusal by the library, whose text a caller may read.
    pub fn new(class: &str, text: impl fmt::Display, causes: Vec<Cause>) -> Self {
        Self { text: text.to_string(), class: (!class.is_empty()).then(|| class.to_owned()), causes }
    }

    /// What the library has found wrong by itself.
    pub fn found(text: impl fmt::Display) -> Self {
        Self::new("", text, Vec::new())
    }

    /// Makes it stop the replica, whatever it is.
    #[must_use]
    pub fn fatal(mut self) -> Self {
        self.causes.push(Cause::Fatal);
        self
    }

    /// Whether the replica must stop at once, as after Ctrl-C.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        self.causes.iter().any(|cause| matches!(cause, Cause::Fatal))
    }

    pub(super) fn claim(&self) -> Option<Claim> {
        self.causes.iter().filter_map(Cause::claim).max()
    }

    /// Whether it reports a fault of this replica. In a statement of the library, which no caller has chosen, that is
    /// believed.
    pub(super) fn is_local(&self) -> bool {
        self.claim().is_some()
    }

    pub(super) fn has_state(&self, wanted: &str) -> bool {
        self.causes.iter().any(|cause| matches!(cause, Cause::Sql { state, .. } if state == wanted))
    }

    pub(super) fn decline(&self) -> Option<&str> {
        self.causes.iter().find_map(|cause| if let Cause::Declined(text) = cause { Some(&**text) } else { None })
    }

    /// The reason that the caller gets, and that votes and records keep.
    pub(super) fn reason(&self, order: OrderNo) -> String {
        self.class.as_ref().map_or_else(|| self.text.clone(), |class| reason_without_text(class, order))
    }
}

impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Exception {}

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
    fn only_what_no_caller_can_cause_is_proven() {
        let sql = |state: &str, routine: &str| Cause::Sql { state: state.into(), routine: routine.into() };
        let sqlite = |code, message: &str| Cause::Sqlite { code, message: message.into() };
        let cases = [
            (sql("55P03", "ProcessInterrupts"), Some(Claim::Proven)),
            (sql("55P03", "exec_stmt_raise"), None),
            (sql("45000", ""), None),
            (sqlite(778, ""), Some(Claim::Proven)),
            (sqlite(267, ""), Some(Claim::Damaged)),
            (sqlite(5, "cannot open savepoint - SQL statements in progress"), None),
            (sqlite(13, ""), Some(Claim::Full)),
            (sqlite(0, "database is locked"), Some(Claim::Proven)),
            (sqlite(1811, "database is locked"), None),
            (Cause::System("log (No space left on device)".into()), Some(Claim::Proven)),
            (Cause::System("No space left on device (No such file or directory)".into()), None),
            (Cause::System("Too many open files".into()), None),
        ];
        for (cause, claim) in cases {
            assert_eq!(cause.claim(), claim, "{cause:?}");
        }
    }
}
