//! The language's side: it runs statements and the user's function, and decides nothing.
use std::str::FromStr;

use ordain_session::shared::batch::Transaction;

use super::faults::Exception;
use super::statements::Statements;
use crate::call::Verdicts;

/// The result of a statement.
pub type Sql<T> = Result<T, Exception>;
/// Each column as text. `NULL` is empty.
pub type Row = Vec<String>;

/// A parameter.
#[derive(Clone, Debug)]
pub enum Value {
    /// Below 2^63.
    Number(u64),
    /// ASCII without quotes.
    Text(String),
}

/// A value as SQLite stores it.
#[derive(Clone, Copy, Debug)]
pub enum Stored<'a> {
    /// `NULL`.
    Null,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// A text in UTF-8, which need not be valid.
    Text(&'a [u8]),
    /// A blob.
    Blob(&'a [u8]),
}

/// A statement of the library's own.
#[non_exhaustive]
pub struct Statement {
    /// It has a `?` for each value.
    pub text: String,
    /// The parameters.
    pub values: Vec<Value>,
}

impl Value {
    /// About how many bytes it takes in a statement.
    pub(super) const fn len(&self) -> usize {
        match self {
            Self::Number(_) => 20,
            Self::Text(text) => text.len(),
        }
    }
}

impl Statement {
    /// The text with its values in place. That suits every driver, however it marks parameters.
    pub(super) fn inlined(&self) -> String {
        let mut text = String::new();
        let mut values = self.values.iter();
        for piece in self.text.split('?') {
            text.push_str(piece);
            match values.next() {
                Some(Value::Number(number)) => text.push_str(&number.to_string()),
                // A text value has no quotes, so it needs no escaping.
                Some(Value::Text(value)) => text.extend(["'", value, "'"]),
                None => {}
            }
        }
        text
    }
}

/// Whether an exception of the function is worth a line in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnFailure {
    /// It is the call's own.
    Log,
    /// The function may be seeing a state that will never exist. A true failure comes again.
    StayQuiet,
}

/// A connection without autocommit, and a function. PostgreSQL may be given several statements in one text.
pub trait Host {
    /// Runs a statement, and returns the number of rows that it has changed.
    fn execute(&mut self, sql: &str) -> Sql<i64>;
    /// The rows of a query, which is the last statement.
    fn query(&mut self, sql: &str) -> Sql<Vec<Row>>;
    /// Only for SQLite, which then need not compile the statement again.
    fn execute_bound(&mut self, statement: &Statement) -> Sql<i64> {
        self.execute(&statement.inlined())
    }
    /// Like [`Self::execute_bound`], for a query.
    fn query_bound(&mut self, query: &Statement) -> Sql<Vec<Row>> {
        self.query(&query.inlined())
    }
    /// Only for SQLite: passes on each value of a query's rows, which may be too many to hold in memory.
    fn scan(&mut self, sql: &str, on_value: &mut dyn FnMut(Stored<'_>)) -> Sql<()>;
    /// Only for PostgreSQL: runs statements that return nothing. Whatever they keep or undo has only
    /// [changed rows](super::is_about_rows), so the driver may keep its prepared statements.
    fn run_command(&mut self, sql: &str) -> Sql<()> {
        self.execute(sql).map(drop)
    }
    /// Only for PostgreSQL: a query for numbers and plain text that will not come again, so it is not worth preparing.
    fn query_once(&mut self, sql: &str) -> Sql<Vec<Row>> {
        self.query(sql)
    }
    /// Commits.
    fn commit(&mut self) -> Sql<()>;
    /// Rolls back.
    fn rollback(&mut self) -> Sql<()>;
    /// Runs the user's function, and returns its result.
    fn apply(&mut self, transaction: &Transaction<'_>, verdicts: &mut Verdicts, on_failure: OnFailure) -> Sql<Vec<u8>>;
    /// Only for PostgreSQL: the statements of the function's last run, however that has ended.
    fn statements(&mut self) -> Sql<Statements>;
    /// Only for PostgreSQL: whether the driver may use prepared statements in the function's next run. Even then it may
    /// do so only while all statements of that run [are about rows](super::is_about_rows).
    fn allow_prepared(&mut self, _is_allowed: bool) -> Sql<()> {
        Ok(())
    }
    /// Only for PostgreSQL: makes the driver forget what it has looked up in the schema, such as the oids of types.
    fn forget_schema(&mut self) -> Sql<()> {
        Ok(())
    }
    /// Whether the replica is to go on.
    fn goes_on(&mut self) -> Sql<bool>;
    /// Passes a warning on to the program's log.
    fn warn(&mut self, text: &str);
}

impl dyn Host + '_ {
    pub(super) fn run(&mut self, sql: &str) -> Sql<()> {
        self.execute(sql).map(drop)
    }

    /// The first column of the first row.
    pub(super) fn value(&mut self, sql: &str) -> Sql<Option<String>> {
        Ok(self.query(sql)?.into_iter().flatten().next())
    }

    pub(super) fn number<T: FromStr>(&mut self, sql: &str) -> Sql<T> {
        parse(&self.value(sql)?.unwrap_or_default())
    }

    pub(super) fn rows<const N: usize>(&mut self, sql: &str) -> Sql<Vec<[String; N]>> {
        self.query(sql)?.into_iter().map(columns).collect()
    }
}

/// Fails unless the row has this many columns.
pub fn columns<const N: usize>(row: Row) -> Sql<[String; N]> {
    row.try_into().map_err(|row| {
        Exception::found(format_args!("the database driver returned {row:?} where {N} columns were expected")).fatal()
    })
}

pub(super) fn parse<T: FromStr>(text: &str) -> Sql<T> {
    text.parse().map_err(|_| {
        Exception::found(format_args!("the database returned `{text}` where a number was expected")).fatal()
    })
}
