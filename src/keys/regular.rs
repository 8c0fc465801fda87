//! Files that are read whole, and written whole: regular ones only.
//!
//! **Why.** A pipe under the name of a key or a configuration blocks whoever opens it until somebody writes, which is never;
//! a device gives what it likes. So what a name leads to is looked at first, and the descriptor once more, since the name
//! may lead elsewhere by then.
//! **Limits**: links are followed. **Not here**: traces and interval logs (`client`), which may well come out of a pipe.

use std::fs::{self, File, FileType, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Opens a regular file for reading; never waits for a writer.
///
/// # Errors
/// What the system says, or what the name leads to instead of a regular file.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    check(fs::metadata(path)?.file_type())?;
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    check(file.metadata()?.file_type())?;
    Ok(file)
}

/// Writes a new file: it appears under its name with all of its text, or not at all, so that neither a full disk nor a crash
/// leaves a part that blocks the next try.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`], or what else the system says.
#[cfg(feature = "server")]
pub fn create(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut new = tempfile::Builder::new()
        .prefix(".ordain-")
        .permissions(fs::Permissions::from_mode(mode))
        .tempfile_in(directory)
        .map_err(|error| io::Error::from(error.kind()))?;
    new.write_all(text.as_bytes())
        .and_then(|()| new.as_file().sync_all())
        .map_err(|error| io::Error::from(error.kind()))?;
    new.persist_noclobber(path).map(drop).map_err(|error| error.error)
}

fn check(found: FileType) -> io::Result<()> {
    let (kind, what) = if found.is_file() {
        return Ok(());
    } else if found.is_dir() {
        (io::ErrorKind::IsADirectory, "a directory")
    } else if found.is_fifo() {
        (io::ErrorKind::InvalidInput, "a pipe")
    } else if found.is_socket() {
        (io::ErrorKind::InvalidInput, "a socket")
    } else {
        (io::ErrorKind::InvalidInput, "a device")
    };
    Err(io::Error::new(kind, format!("{what}, where a regular file is needed")))
}
