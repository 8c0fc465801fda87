//! Backups and restores. `docs/operate/recovery.md` is the runbook.
//!
//! A command has three steps: it reads the host and makes a plan, shows that, and executes it. This crate does the
//! first and the last, and prints nothing.
//!
//! | module | holds |
//! |---|---|
//! | [`rules`] | the decisions of a restore. They know no file system, so the simulator runs them too |
//! | [`restore`] | reading a real host for those, and executing their plans |
//! | [`backup`] | the files of backups, and which to delete; copying and checking archives and journals |
//! | [`standby`] | a follower that keeps a directory at a second site ready for a restore |
//! | [`archives`] | several copies of an archive, read as one |
//! | `sequences` | the numbers that cursors need, or are missing |
//! | [`site`] | the configuration, the servers that answer, and the files of this host |
//! | `error`, `notices`, `paths`, `resources` | failures; warnings; directories; memory and threads |
//!
//! **Invariants.** Reading changes no source, so it may be read-only. A failed read proves nothing: it is never
//! taken for a missing file, and is an error or at least a warning. A copied file counts only once it is synced.
//! **Not here**: the cut within journals, and a successor's first state (`protocol::restore`); what a host holds of one
//! server (`server::startup::holding`); flags and printing (`cli`).
#![expect(clippy::missing_errors_doc, clippy::missing_panics_doc, missing_docs, reason = "an internal crate")]

pub mod archives;
pub mod backup;
mod error;
mod notices;
mod paths;
mod resources;
pub mod restore;
pub mod rules;
mod sequences;
pub mod site;
pub mod standby;

pub use error::Error;
pub use notices::{Level, Notices};
