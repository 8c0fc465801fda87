//! The store on an SQL connection, for the languages that have one. Each call behaves as a transaction of its own.
//!
//! | file | job |
//! |---|---|
//! | `host` | what a language provides |
//! | `faults` | which exceptions stop a replica |
//! | `store` | when transactions begin and end |
//! | `streak` | when calls run without a savepoint each |
//! | `marks` | to which of its calls a batch can be rolled back |
//! | `tables`, `rows` | the library's tables; statements for many of their rows |
//! | `keys`, `filter` | for SQLite: how an id is found in those tables |
//! | `dialect`, `sqlite`, `postgres` | what differs between databases |
//! | `own_commits` | for PostgreSQL: why a call cannot share its commit |
//! | `statements` | for PostgreSQL: what a statement may leave besides rows |

mod dialect;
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

pub use self::faults::{Cause, Exception, OpenError};
pub use self::host::{Host, OnFailure, Row, Sql, Statement, Value, columns};
pub use self::statements::{Statements, is_about_rows};
pub use self::store::SqlStore;
pub use self::tables::OPEN;
