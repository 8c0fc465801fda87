//! The journal on disk: checksummed blocks of records in preallocated files. `docs/reference/journal-format.md`
//! specifies them.
//!
//! **Map.**
//! - `format` lays out files and blocks; `error` has what can go wrong, with the fix.
//! - `storage` names the file operations; `dir` does them in a directory, and [`memory`] simulates them, with faults.
//! - `reader` verifies a journal, and tells a torn tail from damage; `contents` sums up its records.
//! - `writer` appends blocks, and allocates and reuses files; [`thread`] runs it beside the order thread.
//!
//! **Invariants.** No write touches a sector that holds synced data. No crash leaves a state that is taken for damage.
//! A failed write or sync is never tried again (R-DISK).
//!
//! **Not here**: what the records mean, and when they are written (`protocol::journal`).

mod contents;
mod dir;
mod error;
mod format;
pub(crate) mod memory;
mod reader;
mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod thread;
mod writer;

use std::path::Path;

pub(crate) use dir::{Dir, free_bytes, move_aside};
pub(crate) use error::{Damage, JournalError};
pub(crate) use reader::{Found, Journal};
pub(crate) use storage::Storage;
pub(crate) use writer::{Space, Writer};

use crate::types::ServerId;

/// Appends one checkpoint to the journal in `dir` at a clean stop, or begins a journal with it. `fill` passes the head
/// and the body of each record to its argument, and returns whether there was a state to save. So does this function.
///
/// A crash meanwhile leaves an incomplete checkpoint, so what was there before still counts. A damaged journal is moved
/// aside first.
pub(crate) fn save(
    dir: &Path,
    me: ServerId,
    rng: &mut fastrand::Rng,
    fill: impl FnOnce(&mut dyn FnMut(&[u8], &[u8])) -> bool,
) -> Result<bool, JournalError> {
    let open = || Journal::open(Dir::open(dir)?, me, |_, _| {});
    let mut journal = open()?;
    if journal.found().damage.is_some() {
        drop(journal);
        move_aside(dir)?;
        journal = open()?;
    }
    let mut writer = journal.into_writer(Space::ON_DEMAND, rng)?;
    let (mut records, mut written) = (Vec::new(), Ok(()));
    let has_state = fill(&mut |head, body| {
        if records.len() + head.len() + body.len() > format::PAYLOAD_MAX {
            if written.is_ok() {
                written = writer.write(&records);
            }
            records.clear();
        }
        records.extend_from_slice(head);
        records.extend_from_slice(body);
    });
    if has_state {
        let saved = written.and_then(|()| writer.write(&records)).and_then(|()| writer.close());
        saved.map_err(|cause| JournalError::io(dir, "write", cause))?;
    }
    Ok(has_state)
}
