//! The archive's directory on a real disk.
//!
//! **Why it advises the kernel.** A sync of a second's transactions would hold up the journal's syncs, so writeback
//! starts at once. Only the newest files stay in the page cache, whose pages are then used again.
//! **Limits**: [`HANDLES`] open files, however many there are.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::statvfs::statvfs;
use ordain_os::sandbox;

use crate::files::Files;
use crate::name::Name;

const HANDLES: usize = 16;
/// So many bytes are written back together.
const WRITEBACK: i64 = 256 << 10;
/// The archive leaves a twentieth of its disk to the journal and the logs, but no more than this.
const RESERVE_MAX: u64 = 1 << 30;

#[derive(Debug)]
pub struct Dir {
    path: PathBuf,
    is_read_only: bool,
    /// The directory itself, which is locked.
    lock: Option<File>,
    has_new_name: bool,
    writing: Vec<(Name, File)>,
    reading: Vec<(Name, File)>,
    /// The file that was closed last.
    closed: Option<Name>,
}

impl Dir {
    /// A server's own. It is created and locked at its first use, and again if it vanishes.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let (lock, has_new_name, writing, reading) = Default::default();
        Self { path: path.to_owned(), is_read_only: false, lock, has_new_name, writing, reading, closed: None }
    }

    /// A copy, or the directory of a server that may be running.
    #[must_use]
    pub fn read_only(path: &Path) -> Self {
        Self { is_read_only: true, ..Self::new(path) }
    }

    fn path_of(&self, name: &Name) -> PathBuf {
        self.path.join(name.to_string())
    }

    /// Does something with a file's path. In the directory of a running server, it follows an open file that has been closed.
    fn with_path<T>(&mut self, name: &Name, action: impl Fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
        match action(self.path_of(name)) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound && self.is_read_only && !name.has_index() => {
                let closed = self.list()?.into_iter().find(|other| other.closes(name)).ok_or(cause)?;
                action(self.path_of(&closed))
            }
            result => result,
        }
    }

    fn hold(&mut self) -> io::Result<()> {
        let identity = |found: fs::Metadata| (found.dev(), found.ino());
        let held = self.lock.as_ref().and_then(|dir| dir.metadata().ok()).map(identity);
        if held.is_some() && held == fs::metadata(&self.path).ok().map(identity) {
            return Ok(());
        }
        self.lock = None;
        let is_new = fs::symlink_metadata(&self.path).is_err();
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let flags = if is_new { nix::libc::O_NOFOLLOW | nix::libc::O_DIRECTORY } else { 0 };
        let dir = OpenOptions::new().read(true).custom_flags(flags).open(&self.path)?;
        dir.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another server uses it; put `{id}` into archive.dir"),
            TryLockError::Error(cause) => cause,
        })?;
        // Its own name must survive a power cut too, but a server need not be allowed to read the parent.
        File::open(self.path.join("..")).map_or(Ok(()), |parent| parent.sync_all())?;
        if is_new {
            hand_over(&dir, &self.path.join(".."));
        }
        self.lock = Some(dir);
        Ok(())
    }

    fn sync_names(&mut self) -> io::Result<()> {
        self.lock.as_ref().map_or(Ok(()), File::sync_all)?;
        self.has_new_name = false;
        Ok(())
    }

    fn written(&self, name: &Name) -> io::Result<&File> {
        self.writing.iter().find(|(of, _)| of == name).map(|(_, file)| file).ok_or(io::ErrorKind::NotFound.into())
    }

    fn forget(&mut self, name: &Name) {
        self.writing.retain(|(of, _)| of != name);
        self.reading.retain(|(of, _)| of != name);
    }
}

/// What root creates in the directory of a service must stay usable for that. Nobody else may give a file away.
fn hand_over(file: &File, dir: &Path) {
    if let (Ok(0), Ok(dir)) = (file.metadata().map(|it| it.uid()), fs::metadata(dir)) {
        let _it_stays_with_root = fchown(file, Some(dir.uid()), Some(dir.gid()));
    }
}

/// Starts the writeback of the dirty pages in a range, and drops the clean ones. A length of 0 is the whole file.
fn advise(file: &File, offset: i64, len: i64) {
    let _only_advice = posix_fadvise(file, offset, len, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

impl Files for Dir {
    fn list(&mut self) -> io::Result<Vec<Name>> {
        if !self.is_read_only {
            self.hold()?;
        }
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            names.extend(entry?.file_name().to_str().and_then(Name::parse));
        }
        names.sort_unstable();
        // A file that somebody has deleted keeps its space while it is open.
        self.reading.clear();
        self.writing.retain(|(name, _)| names.binary_search(name).is_ok());
        Ok(names)
    }

    fn size(&mut self, name: &Name) -> io::Result<u64> {
        let found = self.with_path(name, fs::metadata)?;
        Ok(if found.is_file() { found.len() } else { 0 })
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        if !self.reading.iter().rev().any(|(of, _)| of == name) {
            // Opening a pipe would otherwise wait for a writer.
            let open = |path| OpenOptions::new().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path);
            let file = self.with_path(name, open)?;
            self.reading.drain(..self.reading.len().saturating_sub(HANDLES - 1));
            self.reading.push((*name, file));
        }
        let (_, file) = self.reading.iter().rfind(|(of, _)| of == name).ok_or(io::ErrorKind::NotFound)?;
        let mut len = 0;
        while len < buf.len() {
            match file.read_at(&mut buf[len..], offset + len as u64) {
                Ok(0) => break,
                Ok(more) => len += more,
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
                Err(cause) => return Err(cause),
            }
        }
        Ok(len)
    }

    fn create(&mut self, name: &Name) -> io::Result<()> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.path_of(name))?;
        hand_over(&file, &self.path);
        self.writing.push((*name, file));
        self.has_new_name = true;
        Ok(())
    }

    fn append(&mut self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.written(name)?;
        file.write_all(bytes)?;
        let (end, len) = (file.stream_position()?.cast_signed(), i64::try_from(bytes.len()).unwrap_or(0));
        let [from, to] = [end - len, end].map(|offset| offset / WRITEBACK * WRITEBACK);
        if from < to {
            advise(file, from, to - from);
        }
        Ok(())
    }

    fn sync(&mut self, name: &Name) -> io::Result<()> {
        self.written(name)?.sync_data()?;
        if self.has_new_name { self.sync_names() } else { Ok(()) }
    }

    fn rename(&mut self, from: &Name, to: &Name) -> io::Result<()> {
        self.forget(from);
        fs::rename(self.path_of(from), self.path_of(to))?;
        if let Some(Ok(before)) = self.closed.replace(*to).map(|name| File::open(self.path_of(&name))) {
            advise(&before, 0, 0);
        }
        self.sync_names()
    }

    fn remove(&mut self, name: &Name) -> io::Result<()> {
        self.forget(name);
        fs::remove_file(self.path_of(name))
    }

    fn room(&mut self) -> io::Result<u64> {
        let Some(found) = sandbox::call(sandbox::FREE_SPACE, statvfs(&self.path))? else { return Ok(u64::MAX) };
        let [all, free] = [found.blocks(), found.blocks_available()].map(|it| it.saturating_mul(found.fragment_size()));
        // Some file systems do not say how large they are.
        Ok(if all == 0 { u64::MAX } else { free.saturating_sub(RESERVE_MAX.min(all / 20)) })
    }
}
