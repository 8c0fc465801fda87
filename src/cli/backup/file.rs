//! Writes and reads a file in the format of a backup. The path `-` is standard output, or standard input.
//!
//! **Invariants**: a file gets its name only once it is whole and synced, and replaces no other. Until then it has no name
//! at all, so a command that is killed leaves nothing. Where the file system cannot do that, the next command names what
//! was left. A stream that was cut short lacks its last block, so no command takes it for whole.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::linkat;
use ordain_journal::backup::{self, BackupError, Header, Writer};
use ordain_keys::regular;
use ordain_protocol::restore::Remains;
use ordain_server::startup::memory_check;
use ordain_server::startup::permissions::parent;
use tempfile::TempPath;

use crate::error::Error;
use crate::out;

const PARTIAL: (&str, &str) = ("ordain-", ".partial");

pub(crate) fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

pub(crate) fn has_memory(bytes: usize) -> bool {
    memory_check::check(bytes, &[]).is_ok()
}

/// Whether [`read`] is for this path, which may also be a journal's.
pub(crate) fn is_file(path: &Path) -> bool {
    is_standard(path) || (path.exists() && !path.is_dir())
}

/// Verifies and loads a backup, or the file of a successor.
pub(crate) fn read(path: &Path) -> Result<(Header, Remains), Error> {
    let file = match is_standard(path) {
        true if io::stdin().is_terminal() => {
            return Err(Error::usage("-: standard input is a terminal; redirect it, as in `< monday.backup`"));
        }
        true => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        // Shells name a pipe so, as in `<(gpg --decrypt FILE)`.
        false if fs::metadata(path).is_ok_and(|it| it.file_type().is_fifo()) => File::open(path),
        false => regular::open(path),
    };
    let read = file.map_err(BackupError::Io).and_then(|file| backup::read(file, ordain_client::seed(), has_memory));
    let name = if is_standard(path) { "standard input".to_owned() } else { path.display().to_string() };
    read.map_err(|error| match error {
        BackupError::Io(cause) => Error::io(name, &cause),
        BackupError::NoBackup if is_standard(path) => {
            Error::usage(format!("{name}: it is empty, or not a backup; check the command before the pipe"))
        }
        BackupError::NoBackup | BackupError::Version(_) => Error::usage(format!("{name}: {error}")),
        _ => Error::no(format!("{name}: {error}")),
    })
}

/// Fails early where a [`Draft`] would fail late, and names what earlier commands have left beside the file.
pub(crate) fn check_is_free(path: &Path) -> Result<(), Error> {
    if is_standard(path) {
        // A standard output that was closed is /dev/null by now, and unlike a shell's it can be read.
        let is_null = fs::read_link("/proc/self/fd/1").is_ok_and(|to| to == Path::new("/dev/null"));
        let is_closed = is_null && nix::unistd::read(io::stdout(), &mut [0]).is_ok();
        let lost = || Error::usage("-: standard output is a terminal, or closed; redirect it, as in `> monday.backup`");
        return if io::stdout().is_terminal() || is_closed { Err(lost()) } else { Ok(()) };
    }
    if path.symlink_metadata().is_ok() {
        return Err(Error::usage(format!(
            "{}: exists, and is left alone; give the name of a new file, or - for standard output",
            path.display()
        )));
    }
    for entry in fs::read_dir(parent(path)).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(PARTIAL.0) && name.ends_with(PARTIAL.1)) {
            out::warning(format_args!(
                "ordain: warning: {} is a backup that was not finished; delete it, unless that command still runs",
                entry.path().display()
            ));
        }
    }
    Ok(())
}

/// Prints a command's result where it does not end up in the file.
pub(crate) fn report(path: &Path, text: impl std::fmt::Display) -> Result<(), Error> {
    if is_standard(path) {
        out::notes(text);
    } else {
        out::text(format_args!("{text}\n"))?;
    }
    Ok(())
}

/// A file that is being written. Nothing is written before its first rows, so a pipe can still take another.
pub(crate) struct Draft<'a> {
    path: &'a Path,
    header: &'a Header,
    file: File,
    /// Its name, if it needs one.
    partial: Option<TempPath>,
    writer: Option<Writer<File>>,
}

fn by_descriptor(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

impl<'a> Draft<'a> {
    pub(crate) fn new(path: &'a Path, header: &'a Header) -> io::Result<Self> {
        let unnamed = || File::options().write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(parent(path));
        let (file, partial) = if is_standard(path) {
            (io::stdout().as_fd().try_clone_to_owned()?.into(), None)
        } else if let Some(file) = unnamed().ok().filter(|file| by_descriptor(file).exists()) {
            (file, None)
        } else {
            let named = tempfile::Builder::new().prefix(PARTIAL.0).suffix(PARTIAL.1).tempfile_in(parent(path))?;
            let (file, name) = named.into_parts();
            (file, Some(name))
        };
        Ok(Self { path, header, file, partial, writer: None })
    }

    pub(crate) fn rows(&mut self, rows: &[u8]) -> io::Result<()> {
        let writer = self.writer.take().map_or_else(|| Writer::new(self.file.try_clone()?, self.header), Ok)?;
        self.writer.insert(writer).rows(rows)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        if self.file.metadata()?.is_file() { self.file.sync_data() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.writer.take().ok_or(io::ErrorKind::UnexpectedEof)?.finish()?;
        self.sync()?;
        match self.partial {
            _ if is_standard(self.path) => return Ok(()),
            Some(partial) => partial.persist_noclobber(self.path).map_err(|failed| failed.error)?,
            None => linkat(AT_FDCWD, &by_descriptor(&self.file), AT_FDCWD, self.path, AtFlags::AT_SYMLINK_FOLLOW)?,
        }
        // The count of links is the file's, and the name the directory's.
        self.file.sync_all().and_then(|()| File::open(parent(self.path))?.sync_all())
    }
}
