//! Finds, compares and syncs the paths that restores and backups are given.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use ordain_disk::paths::{entries, is_dir, is_disk_failure};
use ordain_keys::regular;

/// The directories directly under one. That is where a schedule keeps its copies, and a state directory its archive.
pub(crate) fn dirs_under(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    for path in entries(dir)? {
        // Only root can read `lost+found`.
        if !path.ends_with("lost+found") && is_dir(&path)? {
            dirs.push(path);
        }
    }
    Ok(dirs)
}

/// Whether both exist, and are one file.
pub(crate) fn is_same_path(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Syncs a file that somebody else has written. Few programs that copy files do that themselves.
pub(crate) fn sync_found(path: &Path) -> io::Result<()> {
    match regular::open(path) {
        Ok(file) => file.sync_all(),
        Err(cause) if is_disk_failure(&cause) => Err(cause),
        // A running server may have closed or deleted it, and junk with a file's name holds nothing.
        Err(_) => Ok(()),
    }
}

/// Makes the names in a directory survive a power cut.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
