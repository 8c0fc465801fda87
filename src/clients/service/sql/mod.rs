//! The store on an SQL connection, for the languages that have one. Each call behaves as a transaction of its own.
//!
//! | file | job |
//! |---|---|
//! | `host` | what a language provides |
//! | `faults` | what an exception claims, and who may read it |
//! | `store` | when transactions begin and end |
//! | `streak` | when calls run without a savepoint each |
//! | `marks` | to which of its calls a batch can be rolled back |
//! | `tables`, `rows` | the library's tables; statements for many of their rows |
//! | `keys`, `filter` | for SQLite: how an id is found in those tables |
//! | `dialect`, `sqlite`, `postgres` | what differs between databases |
//! | `compare` | hashes the user's tables |
//! | `own_commits` | for PostgreSQL: why a call cannot share its commit |
//! | `tokens`, `statements` | what a statement may do besides changing rows |
//! | `dice` | for SQLite: the random numbers of a call |

mod compare;
mod dialect;
mod dice;
mod faults;
mod filter;
mod host;
mod keys;
mod marks;
mod own_commits;
mod postgres;
mod rows;
mod sqlite;
mod statements;
mod store;
mod streak;
mod tables;
mod tokens;

pub use self::dice::draw;
pub use self::faults::{Cause, Exception, OpenError};
pub use self::host::{Host, OnFailure, Row, Sql, Statement, Stored, Value, columns};
pub use self::statements::{Statements, ends_transaction, is_about_rows};
pub use self::store::SqlStore;
pub use self::tables::OPEN;
