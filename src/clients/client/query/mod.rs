//! Reads the order: a transaction's record, a participant's sequence, or the whole order.
//!
//! | file | job |
//! |---|---|
//! | `reader`, `error` | [`Reader`]: timeouts and failover |
//! | `timeouts` | how long to wait for one server on a slow path |
//! | `range_read` | many queries in flight, with selective repeat |
//! | `registry` | [`Registry`]: adds, lists and removes registered participants |
//! | `observers` | declares the participants that only listen |
//! | `votes` | adds a replica's cursor to its service's vote sequence |
//! | [`pages`] | joins pages into records |
//! | `read`, `with_data` | [`Reader::read`]: the same, with the transactions' data |
//! | `by_time` | [`Reader::bookmark_before`]: where to start reading at a time |
//! | `firsts` | the first record of each of many sequences |
//! | `backup` | a snapshot of a server's whole ledger |
//! | `link` | the socket, authentication and address validation |
//! | `instances` | which instance to trust |
//!
//! **Why no session.** Reading changes nothing, so a query can be repeated as often as needed.
//! **Invariants**: a page comes from one server.
//! **Limits**: as many pages are in flight as the socket's buffer holds.

pub use self::error::QueryError;
pub use self::pages::{Record, write_place};
pub use self::reader::Reader;
pub use self::registry::{CursorOptions, Registry, RegistryError};

#[cfg(feature = "server")]
pub mod backup;
mod by_time;
pub(crate) mod error;
mod firsts;
mod instances;
pub(super) mod link;
mod observers;
pub mod pages;
mod range_read;
mod read;
pub(crate) mod reader;
pub(crate) mod registry;
#[cfg(test)]
mod tests;
mod timeouts;
pub mod votes;
mod with_data;
