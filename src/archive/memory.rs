//! A disk in memory, with the faults of a real one: for the simulator and for tests.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use crate::files::Files;
use crate::name::Name;

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    /// How many of them are synced; `None` if not even its name is.
    synced: Option<usize>,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<Name, File>,
    /// So many more changes succeed.
    works_for: Option<u32>,
}

/// Its clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct Memory(Rc<RefCell<Disk>>);

impl Memory {
    /// Loses or garbles some of what is not synced.
    pub fn cut_power(&self, random: &mut fastrand::Rng) {
        self.0.borrow_mut().files.retain(|_, File { bytes, synced }| {
            let safe = synced.unwrap_or(0);
            bytes.truncate(random.usize(safe..=bytes.len()));
            let torn = random.usize(safe..=bytes.len());
            bytes[torn..].iter_mut().take(random.usize(0..600)).for_each(|byte| *byte = 0);
            synced.replace(bytes.len()).is_some() || random.bool()
        });
    }

    pub fn wipe(&self) {
        self.0.borrow_mut().files.clear();
    }

    /// Changes a byte of some file, cuts it short or deletes it.
    pub fn damage(&self, random: &mut fastrand::Rng) {
        let files = &mut self.0.borrow_mut().files;
        let at = random.usize(0..files.len().max(1));
        let Some((&name, File { bytes, synced })) = files.iter_mut().nth(at) else { return };
        let at = random.usize(0..bytes.len().max(1));
        match (random.u32(0..4), bytes.get_mut(at)) {
            (0, _) | (_, None) => drop(files.remove(&name)),
            (1, _) => {
                bytes.truncate(at);
                *synced = synced.map(|len| len.min(at));
            }
            (_, Some(byte)) => *byte ^= random.u8(1..),
        }
    }

    /// Lets all changes fail after so many more; `None` repairs the disk.
    pub fn fail_after(&self, changes: Option<u32>) {
        self.0.borrow_mut().works_for = changes;
    }

    /// Another disk, with those of these files that are synced, as far as they are.
    #[must_use]
    pub fn synced(&self) -> Self {
        let disk = self.0.borrow();
        let copy = |(name, file): (&Name, &File)| {
            Some((*name, File { bytes: file.bytes[..file.synced?].to_vec(), synced: file.synced }))
        };
        Self(Rc::new(RefCell::new(Disk { files: disk.files.iter().filter_map(copy).collect(), works_for: None })))
    }

    /// Copies the files of another disk.
    pub fn copy_from(&self, other: &Self) {
        self.0.borrow_mut().files.append(&mut other.synced().0.borrow_mut().files);
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.borrow().files.values().map(|file| file.bytes.len() as u64).sum()
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<Name, File>) -> Option<()>) -> io::Result<()> {
        let disk = &mut *self.0.borrow_mut();
        if let Some(left) = &mut disk.works_for {
            *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
        }
        change(&mut disk.files).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl Files for Memory {
    fn list(&mut self) -> io::Result<Vec<Name>> {
        Ok(self.0.borrow().files.keys().copied().collect())
    }

    fn size(&mut self, name: &Name) -> io::Result<u64> {
        Ok(self.0.borrow().files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes.len() as u64)
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let disk = self.0.borrow();
        let bytes = &disk.files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes;
        io::Read::read(&mut bytes.get(usize::try_from(offset).unwrap_or(usize::MAX)..).unwrap_or_default(), buf)
    }

    fn create(&mut self, name: &Name) -> io::Result<()> {
        self.change(|files| files.insert(*name, File::default()).is_none().then_some(()))
    }

    fn append(&mut self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        self.change(|files| files.get_mut(name).map(|file| file.bytes.extend_from_slice(bytes)))
    }

    fn sync(&mut self, name: &Name) -> io::Result<()> {
        self.change(|files| files.get_mut(name).map(|file| file.synced = Some(file.bytes.len())))
    }

    fn rename(&mut self, from: &Name, to: &Name) -> io::Result<()> {
        self.change(|files| {
            let file = files.remove(from)?;
            files.insert(*to, File { synced: file.synced.or(Some(0)), ..file });
            Some(())
        })
    }

    fn remove(&mut self, name: &Name) -> io::Result<()> {
        self.change(|files| files.remove(name).map(drop))
    }

    fn room(&mut self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}
