//! The name of a file that is removed unless it is renamed.
//!
//! The crate `tempfile` makes every path absolute. That fails where only the relative path leads to the file: after
//! `sudo -u` in another user's home directory, or in a working directory of another mount namespace.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// A file's temporary name, as it was given. The process must keep its working directory.
#[derive(Debug)]
pub struct TemporaryName {
    path: PathBuf,
    is_renamed: bool,
}

impl TemporaryName {
    /// Takes charge of a file that the caller has just created.
    #[must_use]
    pub const fn of(path: PathBuf) -> Self {
        Self { path, is_renamed: false }
    }

    /// Creates a file for writing, with `mode` less the umask. This fails if `path` exists.
    pub fn create(path: PathBuf, mode: u32) -> io::Result<(File, Self)> {
        let file = File::options().write(true).create_new(true).mode(mode).open(&path)?;
        Ok((file, Self::of(path)))
    }

    /// Creates a file in `dir`, whose name has a random part between `prefix` and `suffix`.
    pub fn create_in(dir: &Path, prefix: &str, suffix: &str, mode: u32) -> io::Result<(File, Self)> {
        Self::create(dir.join(format!("{prefix}{:016x}{suffix}", getrandom::u64()?)), mode)
    }

    /// Where the file is now.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the file, and replaces `target` if that exists.
    pub fn rename_to(mut self, target: &Path) -> io::Result<()> {
        fs::rename(&self.path, target)?;
        self.is_renamed = true;
        Ok(())
    }

    /// Renames the file. This fails if `target` exists.
    pub fn rename_to_new(mut self, target: &Path) -> io::Result<()> {
        match renameat_with(CWD, &self.path, CWD, target, RenameFlags::NOREPLACE) {
            // NFS lacks the flag, but has hard links. With FAT it is the other way round.
            Err(Errno::INVAL | Errno::NOSYS) => fs::hard_link(&self.path, target),
            renamed => {
                self.is_renamed = renamed.is_ok();
                Ok(renamed?)
            }
        }
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if !self.is_renamed {
            // The caller is already reporting why the file is not needed, and a leftover does no harm.
            let _ = fs::remove_file(&self.path);
        }
    }
}
