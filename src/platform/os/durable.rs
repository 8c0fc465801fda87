//! Writes a file so that a crash or a power cut leaves either the old contents or the new ones.
//!
//! **How.** A [`Draft`] is written beside the file, synced, and renamed to it. Then the directory is synced.
//! **Not here**: owners, which the caller gives the draft before it has contents.
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use crate::temporary::TemporaryName;

/// The next contents of a file. It is removed when it is dropped before it has taken that file's place.
#[derive(Debug)]
pub struct Draft {
    file: File,
    name: TemporaryName,
}

impl Draft {
    /// Creates it with `mode`, less the umask. This fails if `path` exists, so a draft can also serve as a lock.
    pub fn exclusive(path: &Path, mode: u32) -> io::Result<Self> {
        let (file, name) = TemporaryName::create(path.to_owned(), mode)?;
        Ok(Self { file, name })
    }

    /// Creates it in place of what a crash has left, which may be a link to another file.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        // There is usually no leftover. If one cannot be removed, creating the file fails.
        let _ = fs::remove_file(path);
        Self::exclusive(path, mode)
    }

    /// Creates it under a random name, for a `target` in a directory of the user's, where any fixed name may be taken.
    pub fn beside(target: &Path, mode: u32) -> io::Result<Self> {
        let (file, name) = TemporaryName::create_in(parent(target), ".ordain-", "", mode)?;
        Ok(Self { file, name })
    }

    /// The open file, to write to it or to set its owner and mode.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Makes `contents` those of `target`, which is in the same directory.
    pub fn replace(mut self, target: &Path, contents: &[u8]) -> io::Result<()> {
        self.file.write_all(contents)?;
        self.rename_to(target)?;
        File::open(parent(target))?.sync_all()
    }

    /// Puts what was written in the place of `target`. The directory is not synced, so a power cut may undo that.
    pub fn rename_to(self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        self.name.rename_to(target)
    }
}

/// Creates a new file, so that neither a full disk nor a crash leaves a partial file that blocks the next attempt.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`], or any other I/O error.
pub fn create_new(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let mut draft = Draft::beside(path, mode)?;
    draft.file.write_all(text.as_bytes())?;
    draft.file.sync_all()?;
    draft.name.rename_to_new(path)?;
    // A directory may let users create files without letting them open it.
    match File::open(parent(path)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// The directory that `path` is in.
#[must_use]
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
