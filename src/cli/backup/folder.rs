//! A directory of backups that are named by their time, for a schedule that has no shell to name, list or delete them.
//!
//! **Invariants**: only files with such a name are deleted, and only once a newer backup is whole.

use std::fs;
use std::path::{Path, PathBuf};

use ordain_hist::time::utc;
use ordain_os::clock;
use ordain_types::Span;

use crate::error::Error;
use crate::out;

/// The form of a name, with 0 for any digit. Some file systems allow no colon.
const FORM: &str = "ordain-0000-00-00T000000Z.backup";

/// The file for a backup that begins now. If one has begun in this second, it takes the next.
pub(super) fn next(dir: &Path) -> PathBuf {
    let named = |later| utc(clock::realtime().plus(Span::secs(later))).replace(':', "");
    let mut paths = (0..60).map(|later| dir.join(format!("ordain-{}Z.backup", named(later))));
    paths.clone().find(|path| path.symlink_metadata().is_err()).or_else(|| paths.next()).unwrap_or_default()
}

/// Its backups, the newest first. There are none if the path is no directory that can be read.
pub(crate) fn list(dir: &Path) -> Vec<PathBuf> {
    let has_form = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "0") == FORM;
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut all: Vec<_> =
        entries.filter(|it| it.file_name().to_str().is_some_and(has_form)).map(|it| it.path()).collect();
    all.sort_unstable_by(|a, b| b.cmp(a));
    all
}

/// Deletes the oldest backups, so that `keep` are left. `new` is one of them, even if the clock was set back.
pub(super) fn prune(dir: &Path, new: &Path, keep: usize) -> Result<(), Error> {
    for old in list(dir).into_iter().filter(|it| it != new).skip(keep - 1) {
        fs::remove_file(&old).map_err(|cause| Error::io(old.display(), &cause))?;
        out::line(format_args!("{}: deleted", old.display()))?;
    }
    Ok(())
}
