//! An archive's disk as its server sees it: reads may fail, others may fill it, and its host's clocks may be wrong.
//!
//! **Why a wrapper.** The checks read the files underneath, to know what a server really has.

use std::cell::{Cell, RefCell, RefMut};
use std::io;
use std::rc::Rc;

use ordain_archive::{Deletion, Files, Memory, Name, Worker};
use ordain_types::{Span, Timestamp};

use super::deletions::Deletions;

/// The error of a device that cannot give some bytes.
const EIO: i32 = 5;

/// What a disk does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Sound,
    /// The files can be listed and written, but not read.
    FilesUnreadable,
    /// They cannot be listed either.
    Unreadable,
    /// After so many good reads, so many fail. The disk is then sound again.
    ReadErrors { after: u32, count: u32 },
    /// No read gets the byte at this offset: of the file that begins with a number, or of any.
    BadSector { file: Option<u64>, offset: u64 },
    /// The archive's files cannot grow beyond so many bytes together. They may have more already.
    Full { capacity: u64 },
    /// The same, and a snapshot keeps the space of each file that is deleted.
    Snapshot { capacity: u64 },
}

/// Its clones are the same disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) files: Memory,
    pub(crate) condition: Rc<Cell<Condition>>,
    /// How far the host's clock and cluster time are ahead, as the archive sees them.
    pub(crate) clock_error: Rc<Cell<Span>>,
    /// Time that has passed for the archive alone, so that a script need not play it.
    pub(crate) skipped: Rc<Cell<Span>>,
    errors: Rc<Cell<u64>>,
    deletions: Rc<RefCell<Deletions>>,
}

impl Disk {
    /// How many calls have failed.
    pub(super) fn errors(&self) -> u64 {
        self.errors.get()
    }

    pub(crate) fn deletions(&self) -> RefMut<'_, Deletions> {
        self.deletions.borrow_mut()
    }

    /// Lets the archive on this disk do one step. `wall` is the right time of day.
    pub(crate) fn step(&self, worker: &mut Worker<Self>, wall: Timestamp) {
        let skipped = self.skipped.get();
        let shown = |time: Timestamp| time.plus(skipped).plus(self.clock_error.get());
        self.files.set_clock(shown(wall));
        self.deletions().now = wall.plus(skipped);
        worker.step_with(&|| {}, &|view| {
            view.now = view.now.plus(skipped);
            view.clock = shown(view.clock);
            view.wall = shown(view.wall);
            self.deletions().instance = view.instance;
        });
    }

    fn fail<T>(&self, error: impl Into<io::Error>) -> io::Result<T> {
        self.errors.set(self.errors.get() + 1);
        Err(error.into())
    }

    fn enter(&self) -> io::Result<()> {
        if self.condition.get() == Condition::Unreadable { self.fail(io::ErrorKind::PermissionDenied) } else { Ok(()) }
    }

    pub(crate) fn repair(&self) {
        self.files.fail_after(None);
        self.condition.set(Condition::Sound);
        self.clock_error.set(Span::default());
    }

    fn free_bytes(&self) -> i64 {
        match self.condition.get() {
            Condition::Full { capacity } | Condition::Snapshot { capacity } => {
                capacity.cast_signed() - self.files.bytes().cast_signed()
            }
            _ => i64::MAX,
        }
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

    fn modified(&mut self, name: &Name) -> io::Result<Timestamp> {
        self.enter()?;
        self.files.modified(name).or_else(|error| self.fail(error))
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        match self.condition.get() {
            Condition::Unreadable | Condition::FilesUnreadable => return self.fail(io::ErrorKind::PermissionDenied),
            Condition::ReadErrors { count: 0, .. } => self.condition.set(Condition::Sound),
            Condition::ReadErrors { after: 0, count } => {
                self.condition.set(Condition::ReadErrors { after: 0, count: count - 1 });
                return self.fail(io::Error::from_raw_os_error(EIO));
            }
            Condition::ReadErrors { after, count } => {
                self.condition.set(Condition::ReadErrors { after: after - 1, count })
            }
            Condition::BadSector { file, offset: bad } => {
                let end = self.size(name)?.min(offset + buf.len() as u64);
                if file.is_none_or(|first| first == name.first) && (offset..end).contains(&bad) {
                    return self.fail(io::Error::from_raw_os_error(EIO));
                }
            }
            Condition::Sound | Condition::Full { .. } | Condition::Snapshot { .. } => {}
        }
        self.files.read(name, offset, buf).or_else(|error| self.fail(error))
    }

    fn create(&mut self, name: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.create(name).or_else(|error| self.fail(error))?;
        self.deletions().note_write(name);
        Ok(())
    }

    fn append(&mut self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        // As on a real disk, what fits is written before the error.
        let fitting = bytes.len().min(usize::try_from(self.free_bytes()).unwrap_or(0));
        self.files.append(name, &bytes[..fitting]).or_else(|error| self.fail(error))?;
        self.deletions().note_write(name);
        if fitting < bytes.len() {
            return self.fail(io::ErrorKind::StorageFull);
        }
        Ok(())
    }

    fn sync(&mut self, name: &Name) -> io::Result<()> {
        self.files.sync(name).or_else(|error| self.fail(error))
    }

    fn sync_found(&mut self, names: &[Name]) -> io::Result<()> {
        self.files.sync_found(names).or_else(|error| self.fail(error))
    }

    fn rename(&mut self, from: &Name, to: &Name) -> io::Result<()> {
        self.enter()?;
        self.files.rename(from, to).or_else(|error| self.fail(error))?;
        self.deletions().note_rename(from, to);
        Ok(())
    }

    fn remove(&mut self, deletion: &Deletion) -> io::Result<()> {
        self.deletions().judge(deletion, &self.files);
        self.enter()?;
        let size = self.size(&deletion.name())?;
        self.files.remove(deletion).or_else(|error| self.fail(error))?;
        self.deletions().note_done(deletion);
        // The file system's snapshot keeps the file's space, so the deletion frees none.
        if let Condition::Snapshot { capacity } = self.condition.get() {
            self.condition.set(Condition::Snapshot { capacity: capacity.saturating_sub(size) });
        }
        Ok(())
    }

    fn free(&mut self) -> io::Result<i64> {
        let free = self.free_bytes();
        self.deletions().note_measurement(free, self.files.bytes());
        Ok(free)
    }
}
