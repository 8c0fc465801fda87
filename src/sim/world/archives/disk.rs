//! An archive's disk as its server sees it: it may be unreadable, or be filled by somebody else.
//!
//! **Why a wrapper.** The checks read the files underneath, to know what a server really has.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

use ordain_archive::{Files, Memory, Name};

/// What a disk does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Sound,
    /// The files can be listed and written, but not read.
    FilesUnreadable,
    /// They cannot be listed either.
    Unreadable,
    /// The archive's files cannot grow beyond so many bytes together.
    Full { capacity: u64 },
}

/// Its clones are the same disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) files: Memory,
    pub(crate) condition: Rc<Cell<Condition>>,
    errors: Rc<Cell<u64>>,
}

impl Disk {
    /// How many calls have failed.
    pub(super) fn errors(&self) -> u64 {
        self.errors.get()
    }

    fn fail<T>(&self, error: impl Into<io::Error>) -> io::Result<T> {
        self.errors.set(self.errors.get() + 1);
        Err(error.into())
    }

    fn enter(&self) -> io::Result<()> {
        match self.condition.get() {
            Condition::Unreadable => self.fail(io::ErrorKind::PermissionDenied),
            Condition::Sound | Condition::FilesUnreadable | Condition::Full { .. } => Ok(()),
        }
    }

    pub(crate) fn repair(&self) {
        self.files.fail_after(None);
        self.condition.set(Condition::Sound);
    }
}

impl Files for Disk {
    fn list(&mut self) -> io::Result<Vec<Name>> {
        self.enter()?;
        self.files.list().or_else(|error| self.fail(error))
    }

    fn size(&mut self, name: &Name) -> io::Result<u64> {
        self.enter()?;
        self.files.size(name).or_else(|error| self.fail(error))
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        match self.condition.get() {
            Condition::Unreadable | Condition::FilesUnreadable => self.fail(io::ErrorKind::PermissionDenied),
            Condition::Sound | Condition::Full { .. } => {
                self.files.read(name, offset, buf).or_else(|error| self.fail(error))
            }
        }
    }

    fn create(&mut self, name: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.create(name).or_else(|error| self.fail(error))
    }

    fn append(&mut self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        // As on a real disk, what fits is written before the error.
        let fitting = bytes.len().min(usize::try_from(self.room()?).unwrap_or(usize::MAX));
        self.files.append(name, &bytes[..fitting]).or_else(|error| self.fail(error))?;
        if fitting < bytes.len() {
            return self.fail(io::ErrorKind::StorageFull);
        }
        Ok(())
    }

    fn sync(&mut self, name: &Name) -> io::Result<()> {
        self.files.sync(name).or_else(|error| self.fail(error))
    }

    fn rename(&mut self, from: &Name, to: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.rename(from, to).or_else(|error| self.fail(error))
    }

    fn remove(&mut self, name: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.remove(name).or_else(|error| self.fail(error))
    }

    fn room(&mut self) -> io::Result<u64> {
        match self.condition.get() {
            Condition::Full { capacity } => Ok(capacity.saturating_sub(self.files.bytes())),
            Condition::Sound | Condition::FilesUnreadable | Condition::Unreadable => self.files.room(),
        }
    }
}
