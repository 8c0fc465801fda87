//! The journal on disk: checksummed blocks of records in preallocated files. `docs/reference/journal-format.md`
//! specifies them.
//!
//! **Map.**
//! - `format` lays out files and blocks; `error` has what can go wrong, with the fix.
//! - `storage` names the file operations; `dir` does them in a directory, and [`memory`] simulates them, with faults.
//! - `reader` verifies a journal, and tells a torn tail from damage; `contents` sums up its records.
//! - `writer` appends blocks, and allocates and reuses files; [`thread`] runs it beside the order thread.
//! - `start` decides which files a server trusts, and `stop` where it saves; `lineage` is what it remembers of them.
//! - `aside` moves a journal out of the way, and back; `space` says what the file system has, and what it promises.
//!
//! **Invariants.** No write touches a sector that holds synced data. No crash leaves a state that is taken for damage.
//! A failed write or sync is never tried again (R-DISK).
//!
//! **Not here**: what the records mean, and when they are written (`protocol::journal`).

mod aside;
mod contents;
mod dir;
mod error;
mod format;
mod lineage;
pub(crate) mod memory;
mod reader;
pub(crate) mod space;
mod start;
mod stop;
mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod thread;
mod writer;

pub(crate) use dir::{Dir, Progress};
pub(crate) use error::{Damage, JournalError};
pub(crate) use lineage::{Lineage, Mark, Vote};
pub(crate) use reader::{Found, Journal};
pub(crate) use space::free_bytes;
pub(crate) use start::{Known, Start, start};
pub(crate) use stop::{Saved, Stopping};
pub(crate) use storage::{Storage, Volume};
pub(crate) use writer::{Space, Writer};
