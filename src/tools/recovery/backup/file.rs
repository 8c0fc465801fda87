//! Writes and reads a file in the format of a backup. The path `-` is standard output, or standard input.
//!
//! **Invariants**: a file gets its name only once it is whole and synced, and replaces no other. Until then it has no
//! name at all, so a command that is killed leaves nothing. Where the file system cannot do that, the next command
//! names what was left. A stream that was cut short lacks its last block, so no command takes it for whole.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Read};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, AtFlags, FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::linkat;
use ordain_archive::Name;
use ordain_archive::offline::FILE_MAX;
use ordain_disk::paths::look_at;
use ordain_journal::backup::{self, BackupError, Header, Writer};
use ordain_keys::regular;
use ordain_os::temporary::TemporaryName;
use ordain_protocol::restore::RecoveredState;
use ordain_server::startup::permissions::{hand_over, parent};
use ordain_types::Instance;

use super::enclosed::{Collector, Enclosed};
use crate::error::Error;
use crate::notices::Notices;
use crate::resources::has_memory;

/// The name of a draft, where it needs one.
const DRAFT_PREFIX: &str = "ordain-";
const DRAFT_SUFFIX: &str = ".partial";
/// How often a draft is begun while other commands take its name.
const DRAFT_ATTEMPTS: u32 = 8;
/// How long a named pipe may be without a writer, which a shell starts at the same time as its reader.
const WRITER_WAIT_MS: u16 = 1_000;

#[must_use]
pub fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Whether [`read`] is for this path, which may also be a journal's.
#[must_use]
pub fn is_file(path: &Path) -> bool {
    is_standard(path) || (path.exists() && !path.is_dir())
}

/// Whether the path leads to a pipe, like the one that a shell gives for `<(gpg --decrypt FILE)`.
fn is_pipe(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo())
}

fn open(path: &Path) -> io::Result<File> {
    if is_standard(path) {
        return Ok(io::stdin().as_fd().try_clone_to_owned()?.into());
    }
    if !is_pipe(path) {
        return regular::open(path);
    }
    // A plain open would wait for a writer for ever. This way, a pipe without one reads as empty, and a slow one is
    // awaited.
    let pipe = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], WRITER_WAIT_MS)?;
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()))?;
    Ok(pipe)
}

/// All that a backup holds, or the file of a successor.
pub struct Loaded {
    pub header: Header,
    pub state: RecoveredState,
    pub enclosed: Option<Enclosed>,
}

/// Verifies a backup or the file of a successor, and loads its ledger.
pub fn read(path: &Path) -> Result<(Header, RecoveredState), Error> {
    read_by(path, |file| backup::read(file, ordain_client::seed(), has_memory))
}

/// Like [`read`], and also gives access to the archive files within it.
pub fn load(path: &Path) -> Result<Loaded, Error> {
    read_by(path, |file| {
        let mut collector = Collector::new(is_standard(path) || is_pipe(path));
        let (header, state) =
            backup::read_with_files(&file, ordain_client::seed(), has_memory, &mut |found| collector.add(&found))?;
        Ok(Loaded { header, state, enclosed: collector.finish(name_of(path).into(), file) })
    })
}

fn name_of(path: &Path) -> String {
    if is_standard(path) { "standard input".to_owned() } else { path.display().to_string() }
}

/// Opens the path for `read`, and puts any failure into words.
fn read_by<T>(path: &Path, read: impl FnOnce(File) -> Result<T, BackupError>) -> Result<T, Error> {
    if is_standard(path) && io::stdin().is_terminal() {
        return Err(Error::usage("standard input is a terminal; redirect it, as in `< monday.backup`"));
    }
    let name = name_of(path);
    open(path).map_err(BackupError::Io).and_then(read).map_err(|error| match error {
        BackupError::Io(cause) => Error::io(name, cause),
        BackupError::NoBackup if is_standard(path) || is_pipe(path) => {
            Error::usage(format!("{name}: the input is empty, or is not a backup; check the command before the pipe"))
        }
        BackupError::NoBackup | BackupError::Version(_) => Error::usage(format!("{name}: {error}")),
        _ => Error::no(format!("{name}: {error}")),
    })
}

/// What a file holds, if it is a successor's.
pub(crate) fn successor_in(path: &Path) -> Result<Option<(Header, RecoveredState)>, Error> {
    let found = look_at(path).map_err(|cause| Error::io(path.display(), cause))?;
    // A pipe could not be read again.
    if is_standard(path) || !found.is_some_and(|found| found.is_file()) {
        return Ok(None);
    }
    match read(path) {
        Ok((header, recovered)) if header.parent != Instance::NONE => Ok(Some((header, recovered))),
        Err(error) if error.is_disk_failure() => Err(error),
        Ok(_) | Err(_) => Ok(None),
    }
}

/// Fails early where a [`Draft`] would fail late, and names what earlier commands have left beside the file.
pub fn check_is_free(path: &Path, notices: Notices) -> Result<(), Error> {
    if is_standard(path) {
        // A standard output that was closed is /dev/null by now, and unlike a shell's it can be read.
        let is_null = fs::read_link("/proc/self/fd/1").is_ok_and(|to| to == Path::new("/dev/null"));
        let is_closed = is_null && nix::unistd::read(io::stdout(), &mut [0]).is_ok();
        if io::stdout().is_terminal() || is_closed {
            return Err(Error::usage(
                "cannot write to standard output, because it is a terminal or is closed; redirect it, as in \
                 `> monday.backup`",
            ));
        }
        return Ok(());
    }
    if path.symlink_metadata().is_ok() {
        return Err(Error::usage(format!(
            "{}: already exists, and was not changed; give the name of a new file, or - for standard output",
            path.display()
        )));
    }
    for entry in fs::read_dir(parent(path)).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(DRAFT_PREFIX) && name.ends_with(DRAFT_SUFFIX))
        {
            notices.warn(format_args!(
                "{} is an unfinished backup; if no backup is running, delete the file",
                entry.path().display()
            ));
        }
    }
    Ok(())
}

/// Deletes what interrupted copies of archive files have left. A running one has locked its draft.
pub(crate) fn remove_stale_drafts(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_draft = entry.file_name().to_str().and_then(|name| Name::parse(name.strip_prefix('.')?)).is_some();
        if is_draft && regular::open(&entry.path()).is_ok_and(|draft| draft.try_lock_shared().is_ok()) {
            // Another command may be quicker. If the draft stays, it costs only its room.
            _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

/// Creates and locks a draft. It waits for a command that is writing the same one, and takes over from one that has
/// ended.
fn create_draft(path: &Path) -> io::Result<File> {
    for _ in 0..DRAFT_ATTEMPTS {
        // Unlike `fs::copy`, this needs no `chmod`, which some network file systems refuse.
        match File::options().mode(0o600).write(true).create_new(true).open(path) {
            Ok(draft) if lock_in_place(&draft, path) => return Ok(draft),
            // Another command has removed the new draft before it was locked.
            Ok(_) => {}
            Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists => match regular::open(path) {
                // In these two cases, the other command's draft has left the path meanwhile.
                Ok(other) if !lock_in_place(&other, path) => {}
                Err(_) if path.symlink_metadata().is_err() => {}
                // The draft's command has ended without finishing it, or what is there cannot be opened as a file.
                _ => fs::remove_file(path)?,
            },
            Err(cause) => return Err(cause),
        }
    }
    Err(io::Error::other("other commands keep writing the same files; run one command at a time"))
}

/// Waits for the lock of a file. Returns whether it still has this path then.
fn lock_in_place(file: &File, path: &Path) -> bool {
    // A file system without locks is still good for one command at a time.
    _ = file.lock();
    file.metadata().is_ok_and(|locked| path.metadata().is_ok_and(|found| found.ino() == locked.ino()))
}

/// Copies any file into a directory, for that directory's owner. It replaces a file of that name once it is synced.
pub(crate) fn copy_into(from: &Path, dir: &Path, name: &str) -> io::Result<()> {
    // Whatever lies beyond the greatest size of an archive's file is junk, and could fill the disk.
    let most = if Name::parse(name).is_some() { FILE_MAX.into() } else { u64::MAX };
    write_into(regular::open(from)?.take(most), dir, name)
}

/// Like [`copy_into`], for the contents of a file.
pub(crate) fn write_into(mut source: impl Read, dir: &Path, name: &str) -> io::Result<()> {
    let path = dir.join(format!(".{name}"));
    let mut copy = create_draft(&path)?;
    let draft = TemporaryName::of(path);
    io::copy(&mut source, &mut copy)?;
    let mode_for_group = 0o000;
    hand_over(draft.path(), 0o600, mode_for_group);
    copy.sync_all()?;
    draft.rename_to(&dir.join(name))
}

/// A file that is being written. Nothing is written before its first rows, so a pipe can still take another.
pub struct Draft<'a> {
    path: &'a Path,
    header: &'a Header,
    file: File,
    /// Its name, if it needs one.
    partial: Option<TemporaryName>,
    writer: Option<Writer<File>>,
}

fn by_descriptor(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

impl<'a> Draft<'a> {
    pub fn new(path: &'a Path, header: &'a Header) -> io::Result<Self> {
        // `finish` names such a file through /proc, so it is used only if it shows there.
        let unnamed = || File::options().write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(parent(path));
        let (file, partial) = if is_standard(path) {
            (io::stdout().as_fd().try_clone_to_owned()?.into(), None)
        } else if let Some(file) = unnamed().ok().filter(|file| by_descriptor(file).exists()) {
            (file, None)
        } else {
            let (file, name) = TemporaryName::create_in(parent(path), DRAFT_PREFIX, DRAFT_SUFFIX, 0o600)?;
            (file, Some(name))
        };
        Ok(Self { path, header, file, partial, writer: None })
    }

    pub fn rows(&mut self, rows: &[u8]) -> io::Result<()> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => Writer::new(self.file.try_clone()?, self.header)?,
        };
        self.writer.insert(writer).rows(rows)
    }

    /// Adds an archive file, after all rows.
    pub fn enclose(&mut self, name: Name, bytes: &[u8]) -> io::Result<()> {
        self.writer.as_mut().ok_or(io::ErrorKind::UnexpectedEof)?.enclose(&name.to_string(), bytes)?;
        // One long sync at the end would stall a journal on the same disk.
        self.sync()
    }

    pub fn sync(&self) -> io::Result<()> {
        if self.file.metadata()?.is_file() { self.file.sync_data() } else { Ok(()) }
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.writer.take().ok_or(io::ErrorKind::UnexpectedEof)?.finish()?;
        self.sync()?;
        if is_standard(self.path) {
            return Ok(());
        }
        match self.partial {
            Some(partial) => partial.rename_to_new(self.path)?,
            None => linkat(AT_FDCWD, &by_descriptor(&self.file), AT_FDCWD, self.path, AtFlags::AT_SYMLINK_FOLLOW)?,
        }
        // Naming the file has changed both its count of links and its directory, so both are synced.
        self.file.sync_all()?;
        File::open(parent(self.path))?.sync_all()
    }
}
