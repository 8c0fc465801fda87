//! Replaces a cluster's key file or configuration, and keeps the previous one beside it.
//!
//! **Invariants**: each file is replaced whole or not at all. Both get the owner, group and mode that the file had,
//! whatever the umask. The temporary file keeps a second command out, so that no revocation is lost.
use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use ordain_server::startup::permissions;

/// Replaces the file by `text`, if `is_unchanged` still holds for it. Returns where the previous file is.
pub(super) fn replace(
    path: &Path,
    is_unchanged: impl Fn(&Path) -> io::Result<bool>,
    text: &str,
) -> io::Result<PathBuf> {
    let path = if path.is_symlink() { fs::canonicalize(path)? } else { path.to_owned() };
    let original = fs::metadata(&path)?;
    let new = path.with_added_extension("new");
    let previous = path.with_added_extension("previous");
    // This file is also the lock: only one command can create it.
    let file = match File::options().write(true).create_new(true).mode(0o600).open(&new) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(io::Error::other(format!(
                "{} exists; remove it unless `ordain key` or `keygen` runs",
                new.display()
            )));
        }
        opened => opened?,
    };
    let dir = permissions::parent(&path);
    let write = || {
        if !is_unchanged(&path)? {
            return Err(io::Error::other("another command has changed it meanwhile; run this one again"));
        }
        fill(&file, text.as_bytes(), &original)?;
        let copy = tempfile::Builder::new().prefix(".ordain-").tempfile_in(dir)?;
        fill(copy.as_file(), &fs::read(&path)?, &original)?;
        let naming_previous =
            |cause: io::Error| io::Error::new(cause.kind(), format!("{}: {cause}", previous.display()));
        copy.persist(&previous).map_err(|failed| naming_previous(failed.error))?;
        fs::rename(&new, &path)
    };
    if let Err(error) = write() {
        // A leftover would keep the next command out.
        let _ = fs::remove_file(&new);
        return Err(error);
    }
    File::open(dir)?.sync_all()?;
    Ok(previous)
}

fn fill(mut file: &File, bytes: &[u8], original: &Metadata) -> io::Result<()> {
    // The group matters only for a key of root's, so it may differ where this user cannot choose it.
    fchown(file, Some(original.uid()), Some(original.gid())).or_else(|_| fchown(file, Some(original.uid()), None))?;
    file.set_permissions(original.permissions())?;
    file.write_all(bytes)?;
    file.sync_all()
}
