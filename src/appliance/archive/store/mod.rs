//! All files of one archive.
//!
//! A file is either *in use*, or a *spare*. Every file that is found in the directory begins as a spare, and
//! comes into use only after it was compared with the history.
//!
//! | file | holds |
//! |---|---|
//! | `in_use`, `spares` | the files in use; all others, and why |
//! | `peers` | whom to ask next for what this archive lacks |
//! | `hints` | where readers have stopped |
//! | `state` | the store itself |
//! | `upkeep`, `report` | what is due with each view; the status that goes back |
//! | `directory`, `admit` | noticing files that come and go; taking files into use |
//! | `proof` | what it takes to use a file that somebody has copied in |
//! | `feed`, `patch`, `write` | transactions from the ledger; from peers; writing either |
//! | `roster` | which files get the list of cursors |
//! | `deletion`, `room` | which files may be deleted, and why; measuring and deleting |
//! | `faults` | what follows an error |
//! | `read`, `inquiries` | lookups; those that need what only peers have |
//!
//! **Invariants**: a status claims only what is synced, and what the ledger of the view has delivered. A number that a
//! spare may hold is never called gone.
//! **Limits**: [`Limits::size`], about 200 bytes of memory for each file, and the filters.

mod admit;
mod deletion;
mod directory;
mod faults;
mod feed;
mod hints;
mod in_use;
mod inquiries;
mod patch;
mod peers;
mod proof;
mod read;
mod report;
mod room;
mod roster;
mod spares;
mod state;
mod upkeep;
mod write;

pub(crate) use self::read::{SLICE_FILES, Walk};
pub use self::state::Limits;
pub(crate) use self::state::Store;
