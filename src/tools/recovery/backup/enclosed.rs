//! The archive files within a backup. They are read where they are, as if the backup were a read-only directory.
//!
//! **Why they are not unpacked.** They may be as large as a whole archive, and a restore that only shows its plan
//! should need no disk space. Only those from a pipe go into a temporary file, since a pipe cannot be read twice.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ordain_archive::{Deletion, Files, Kind, Memory, Name};
use ordain_journal::backup::{BackupError, EnclosedFile};
use ordain_types::Timestamp;

/// Takes an archive file that is to be enclosed.
pub type Store<'a> = &'a mut dyn FnMut(Name, &[u8]) -> io::Result<()>;

#[derive(Clone, Debug)]
pub struct Enclosed {
    /// The name of the backup in messages.
    backup: PathBuf,
    /// The backup, or the temporary file.
    file: Arc<File>,
    /// Where each archive file lies in that.
    places: BTreeMap<Name, Range<u64>>,
}

/// Gathers the archive files while a backup is read.
pub(super) struct Collector {
    is_pipe: bool,
    /// It has no name, and is made only for a pipe that brings archive files.
    temporary: Option<File>,
    places: BTreeMap<Name, Range<u64>>,
}

impl Collector {
    pub(super) const fn new(is_pipe: bool) -> Self {
        Self { is_pipe, temporary: None, places: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, file: &EnclosedFile<'_>) -> Result<(), BackupError> {
        let name = Name::parse(file.name).ok_or(BackupError::Damaged(file.offset))?;
        let offset =
            if self.is_pipe { self.save(file.bytes).map_err(|cause| explain_temporary(&cause))? } else { file.offset };
        self.places.insert(name, offset..offset + file.bytes.len() as u64);
        Ok(())
    }

    /// Appends to the temporary file, and returns where the bytes begin in it.
    fn save(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let temporary = match &mut self.temporary {
            Some(temporary) => temporary,
            none => none.insert(tempfile::tempfile()?),
        };
        let offset = temporary.stream_position()?;
        temporary.write_all(bytes)?;
        Ok(offset)
    }

    /// `None` if the backup has no archive files. `file` is the backup, which has been read to its end.
    pub(super) fn finish(self, backup: PathBuf, file: File) -> Option<Enclosed> {
        if self.places.is_empty() {
            return None;
        }
        Some(Enclosed { backup, file: Arc::new(self.temporary.unwrap_or(file)), places: self.places })
    }
}

fn explain_temporary(cause: &io::Error) -> io::Error {
    let why = format!(
        "cannot keep the backup's archive files in a temporary file in {}: {cause}. Set TMPDIR to a writable directory \
         with enough space, or give the backup as a file instead of through a pipe",
        std::env::temp_dir().display()
    );
    io::Error::new(cause.kind(), why)
}

/// Passes each closed file on a disk in memory to `store`.
pub(crate) fn store_closed_files(memory: &mut Memory, store: Store<'_>) -> io::Result<()> {
    for name in memory.list()?.into_iter().filter(|name| name.kind == Kind::Closed) {
        let mut bytes = vec![0; usize::try_from(memory.size(&name)?).map_err(io::Error::other)?];
        memory.read(&name, 0, &mut bytes)?;
        store(name, &bytes)?;
    }
    Ok(())
}

impl Enclosed {
    pub(crate) fn backup(&self) -> &Path {
        &self.backup
    }

    pub(crate) fn bytes_of(&self, name: &Name) -> io::Result<Vec<u8>> {
        let place = self.place_of(name)?;
        let mut bytes = vec![0; usize::try_from(place.end - place.start).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, place.start)?;
        Ok(bytes)
    }

    fn place_of(&self, name: &Name) -> io::Result<Range<u64>> {
        Ok(self.places.get(name).ok_or(io::ErrorKind::NotFound)?.clone())
    }
}

fn read_only() -> io::Result<()> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Files for Enclosed {
    fn list(&mut self) -> io::Result<Vec<Name>> {
        Ok(self.places.keys().copied().collect())
    }

    fn size(&mut self, name: &Name) -> io::Result<u64> {
        let place = self.place_of(name)?;
        Ok(place.end - place.start)
    }

    fn modified(&mut self, name: &Name) -> io::Result<Timestamp> {
        // A backup records no such time. That of the file's last transaction is the nearest.
        Ok(name.ts)
    }

    fn read(&mut self, name: &Name, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let place = self.place_of(name)?;
        let start = place.start.saturating_add(offset).min(place.end);
        let len = usize::try_from(place.end - start).unwrap_or(usize::MAX).min(buf.len());
        self.file.read_exact_at(&mut buf[..len], start)?;
        Ok(len)
    }

    fn create(&mut self, _name: &Name) -> io::Result<()> {
        read_only()
    }

    fn append(&mut self, _name: &Name, _bytes: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn sync(&mut self, _name: &Name) -> io::Result<()> {
        read_only()
    }

    fn sync_found(&mut self, _names: &[Name]) -> io::Result<()> {
        read_only()
    }

    fn rename(&mut self, _from: &Name, _to: &Name) -> io::Result<()> {
        read_only()
    }

    fn remove(&mut self, _deletion: &Deletion) -> io::Result<()> {
        read_only()
    }

    fn free(&mut self) -> io::Result<i64> {
        Ok(0)
    }
}
