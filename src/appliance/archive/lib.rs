//! The archive: a server's copy of the numbered transactions on disk, for days rather than seconds.
//!
//! The order thread passes [jobs](Job) to a [`Worker`] and gets each back, so it neither waits nor allocates. The
//! worker has no clock and no socket: all that it knows of the cluster comes in a [`View`]. So the simulator runs it
//! too.
//!
//! | file | holds |
//! |---|---|
//! | `format`, `name` | the bytes of a file, and its name |
//! | `files`, `dir`, `memory` | what the archive needs of a disk; a directory; the simulator's disk |
//! | `writer`, `segment`, `scan` | writing one file; looking something up in one; reading all of one |
//! | `filter` | which ids and participants a closed file may have |
//! | `chain` | which history a file continues; what it holds; which files are of one history |
//! | `numbers`, `holdings` | sets of order numbers; which of them are held, gone or unknown |
//! | `rules` | what the archives of all servers decide together |
//! | `space` | how much of the disk is free, even if the disk reports that late |
//! | `store` | all files: loading, appending, deleting, filling holes and reading |
//! | `batch`, `jobs`, `worker` | what passes between the threads; the archive's thread |
//! | `offline`, `loose` | for the commands: reading a copy of the files; writing what no file has |
//! | `recorder` | for a standby: writing a subscription into files |
//!
//! **Not here**: when a backlog may rely on the archives (`protocol::ledger`), and how servers talk to each other
//! (`server::order::archive`).
#![expect(missing_docs, clippy::missing_errors_doc, reason = "an internal crate; its errors are those of the disk")]
#![expect(clippy::missing_panics_doc, reason = "its assertions check its own invariants, and say which")]

mod batch;
pub mod chain;
mod dir;
mod files;
mod filter;
mod format;
pub mod holdings;
mod jobs;
mod loose;
mod memory;
mod name;
mod numbers;
pub mod offline;
mod recorder;
pub mod rules;
mod scan;
mod segment;
mod space;
mod store;
#[cfg(test)]
mod tests;
mod worker;
mod writer;

pub use batch::Batch;
pub use dir::Dir;
pub use files::{Deletion, Fault, Files, Reason};
pub use format::buffer_len;
pub use jobs::{
    Ask, Asker, Chunk, Claim, Counters, Exchange, FetchEnd, Found, Hole, Job, PeerArchive, Status, View, Wanted,
};
pub use loose::Loose;
pub use memory::Memory;
pub use name::{Kind, Name};
pub use recorder::{End, Extent, Lane, Recorder};
pub use store::Limits;
pub use worker::{Link, Worker, link};
