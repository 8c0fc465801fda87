//! A disk in memory, with the faults of a real one: for the simulator and for tests.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::rc::Rc;

use ordain_types::Timestamp;

use crate::files::{Deletion, Files};
use crate::name::Name;

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    /// How many of them are synced; `None` if not even its name is.
    synced: Option<usize>,
    modified: Timestamp,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<Name, File>,
    /// So many more changes succeed.
    works_for: Option<u32>,
    /// The bytes that other programs leave to the archive.
    capacity: Option<u64>,
    /// Reading any of these bytes of a file fails with this error number.
    unreadable: Option<(Name, Range<u64>, i32)>,
    /// The host's clock.
    now: Timestamp,
    #[cfg(test)]
    reads: std::cell::Cell<u64>,
}

/// Its clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct Memory(Rc<RefCell<Disk>>);

impl Memory {
    /// Loses or garbles some of what is not synced.
    pub fn cut_power(&self, random: &mut fastrand::Rng) {
        self.0.borrow_mut().files.retain(|_, file| {
            let has_synced_name = file.synced.is_some();
            let safe = file.synced.unwrap_or(0);
            file.bytes.truncate(random.usize(safe..=file.bytes.len()));
            let torn_from = random.usize(safe..=file.bytes.len());
            let torn_to = file.bytes.len().min(torn_from + random.usize(0..600));
            file.bytes[torn_from..torn_to].fill(0);
            file.synced = Some(file.bytes.len());
            has_synced_name || random.bool()
        });
    }

    /// How often any file was read.
    #[cfg(test)]
    pub(crate) fn reads(&self) -> u64 {
        self.0.borrow().reads.get()
    }

    pub fn wipe(&self) {
        self.0.borrow_mut().files.clear();
    }

    /// Changes a byte of some file, cuts it short or deletes it.
    pub fn damage(&self, random: &mut fastrand::Rng) {
        let files = &mut self.0.borrow_mut().files;
        let index = random.usize(0..files.len().max(1));
        let Some((&name, file)) = files.iter_mut().nth(index) else { return };
        let offset = random.usize(0..file.bytes.len().max(1));
        let kind = random.u32(0..4);
        if kind == 0 || file.bytes.is_empty() {
            files.remove(&name);
        } else if kind == 1 {
            file.bytes.truncate(offset);
            file.synced = file.synced.map(|len| len.min(offset));
        } else {
            file.bytes[offset] ^= random.u8(1..);
        }
    }

    /// Lets all changes fail after so many more; `None` repairs the disk.
    pub fn fail_after(&self, changes: Option<u32>) {
        self.0.borrow_mut().works_for = changes;
    }

    #[cfg(test)]
    pub(crate) fn set_capacity(&self, bytes: Option<u64>) {
        self.0.borrow_mut().capacity = bytes;
    }

    #[cfg(test)]
    pub(crate) fn set_unreadable(&self, unreadable: Option<(Name, Range<u64>, i32)>) {
        self.0.borrow_mut().unreadable = unreadable;
    }

    pub fn set_clock(&self, now: Timestamp) {
        self.0.borrow_mut().now = now;
    }

    /// Deletes a file, as another program would.
    pub fn delete(&self, name: &Name) -> io::Result<()> {
        self.change()?.remove(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    /// Another disk, with those of these files that are synced, as far as they are.
    #[must_use]
    pub fn synced(&self) -> Self {
        let mut copy = Disk::default();
        for (name, file) in &self.0.borrow().files {
            if let Some(len) = file.synced {
                copy.files.insert(*name, File { bytes: file.bytes[..len].to_vec(), synced: Some(len), ..*file });
            }
        }
        Self(Rc::new(RefCell::new(copy)))
    }

    /// Copies the files of another disk.
    pub fn copy_from(&self, other: &Self) {
        self.0.borrow_mut().files.append(&mut other.synced().0.borrow_mut().files);
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.borrow().files.values().map(|file| file.bytes.len() as u64).sum()
    }

    /// Counts one change, and gives the files for it unless the disk has failed.
    fn change(&self) -> io::Result<RefMut<'_, BTreeMap<Name, File>>> {
        let mut disk = self.0.borrow_mut();
        if let Some(left) = &mut disk.works_for {
            *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
        }
        Ok(RefMut::map(disk, |disk| &mut disk.files))
    }
}

impl Files for Memory {
    fn list(&mut self) -> io::Result<Vec<Name>> {
        Ok(self.0.borrow().files.keys().copied().collect())
    }

    fn size(&mut self, name: &Name) -> io::Result<u64> {
        Ok(self.0.borrow().files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes.len() as u64)
    }

    fn modified(&mut self, name: &Name) -> io::Result<Timestamp> {
        Ok(self.0.borrow().files.get(name).ok_or(io::ErrorKind::NotFound)?.modified)
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let disk = self.0.borrow();
        #[cfg(test)]
        disk.reads.update(|reads| reads + 1);
        if let Some((file, bad, errno)) = &disk.unreadable
            && file == name
            && offset < bad.end
            && bad.start < offset + buf.len() as u64
        {
            return Err(io::Error::from_raw_os_error(*errno));
        }
        let bytes = &disk.files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes;
        io::Read::read(&mut bytes.get(usize::try_from(offset).unwrap_or(usize::MAX)..).unwrap_or_default(), buf)
    }

    fn create(&mut self, name: &Name) -> io::Result<()> {
        let mut files = self.change()?;
        if files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        files.insert(*name, File::default());
        Ok(())
    }

    fn append(&mut self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        let now = self.0.borrow().now;
        let mut files = self.change()?;
        let file = files.get_mut(name).ok_or(io::ErrorKind::NotFound)?;
        file.bytes.extend_from_slice(bytes);
        file.modified = now;
        Ok(())
    }

    fn sync(&mut self, name: &Name) -> io::Result<()> {
        let mut files = self.change()?;
        let file = files.get_mut(name).ok_or(io::ErrorKind::NotFound)?;
        file.synced = Some(file.bytes.len());
        Ok(())
    }

    fn sync_found(&mut self, names: &[Name]) -> io::Result<()> {
        for name in names {
            let is_dirty = self.0.borrow().files.get(name).is_some_and(|file| file.synced != Some(file.bytes.len()));
            if is_dirty {
                self.sync(name)?;
            }
        }
        Ok(())
    }

    fn rename(&mut self, from: &Name, to: &Name) -> io::Result<()> {
        let mut files = self.change()?;
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(*to, File { synced: file.synced.or(Some(0)), ..file });
        Ok(())
    }

    fn remove(&mut self, deletion: &Deletion) -> io::Result<()> {
        self.delete(&deletion.name())
    }

    fn free(&mut self) -> io::Result<i64> {
        Ok(self.0.borrow().capacity.map_or(i64::MAX, |capacity| capacity.cast_signed() - self.bytes().cast_signed()))
    }
}
