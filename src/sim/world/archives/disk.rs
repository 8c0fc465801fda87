//! An archive's disk as its server sees it: it may be unreadable, or be filled by somebody else.
//!
//! **Why a wrapper.** The checks read the files underneath, to know what a server really has.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

use ordain_archive::{Files, Memory, Name};

/// What a disk does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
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
pub(super) struct Disk {
    pub(super) files: Memory,
    pub(super) condition: Rc<Cell<Condition>>,
}

impl Disk {
    fn enter(&self) -> io::Result<()> {
        match self.condition.get() {
            Condition::Unreadable => Err(io::ErrorKind::PermissionDenied.into()),
            Condition::Sound | Condition::FilesUnreadable | Condition::Full { .. } => Ok(()),
        }
    }

    pub(super) fn repair(&self) {
        self.files.fail_after(None);
        self.condition.set(Condition::Sound);
    }
}

impl Files for Disk {
    fn list(&mut self) -> io::Result<Vec<Name>> {
        self.enter()?;
        self.files.list()
    }

    fn size(&mut self, name: &Name) -> io::Result<u64> {
        self.enter()?;
        self.files.size(name)
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        match self.condition.get() {
            Condition::Unreadable | Condition::FilesUnreadable => Err(io::ErrorKind::PermissionDenied.into()),
            Condition::Sound | Condition::Full { .. } => self.files.read(name, offset, buf),
        }
    }

    fn create(&mut self, name: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.create(name)
    }

    fn append(&mut self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        // As on a real disk, what fits is written before the error.
        let fitting = bytes.len().min(usize::try_from(self.room()?).unwrap_or(usize::MAX));
        self.files.append(name, &bytes[..fitting])?;
        if fitting < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn sync(&mut self, name: &Name) -> io::Result<()> {
        self.files.sync(name)
    }

    fn rename(&mut self, from: &Name, to: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.rename(from, to)
    }

    fn remove(&mut self, name: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.remove(name)
    }

    fn room(&mut self) -> io::Result<u64> {
        match self.condition.get() {
            Condition::Full { capacity } => Ok(capacity.saturating_sub(self.files.bytes())),
            Condition::Sound | Condition::FilesUnreadable | Condition::Unreadable => self.files.room(),
        }
    }
}
