//! The files of one directory, or a single file.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use ordain_disk::paths::is_dir;
use ordain_wire::transaction::TransactionView;

use crate::dir::Dir;
use crate::files::{Fault, Files};
use crate::name::{Kind, Name};
use crate::scan;

/// Some files of one directory, sorted by their first numbers.
#[derive(Debug)]
pub struct Copy<F = Dir> {
    pub(super) files: F,
    pub names: Vec<Name>,
}

impl Copy {
    /// One file, or those in a directory. `None` if there is no file of an archive.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        if is_dir(path)? {
            let copy = Self::of(Dir::read_only(path))?;
            return Ok(if copy.names.is_empty() { None } else { Some(copy) });
        }
        let Some(name) = path.file_name().and_then(|name| Name::parse(name.to_str()?)) else { return Ok(None) };
        // Later, a missing file would pass for one that a running server has deleted.
        path.metadata()?;
        Ok(Some(Self { files: Dir::read_only(&path.with_file_name(".")), names: vec![name] }))
    }

    /// The same files, for reading them together with some that are in no directory.
    #[must_use]
    pub fn boxed(self) -> Copy<Box<dyn Files>> {
        Copy { files: Box::new(self.files), names: self.names }
    }
}

impl<F: Files> Copy<F> {
    pub fn of(mut files: F) -> io::Result<Self> {
        let mut names = files.list()?;
        names.retain(|name| name.kind != Kind::Unproven);
        Ok(Self { files, names })
    }

    /// Checks every byte of a closed file, and the beginning of an open one.
    pub fn check(&mut self, name: Name) -> Result<(), Fault> {
        scan::check(&mut self.files, name)
    }

    /// Passes the sound transactions of any file to `wants_more`.
    pub fn read(&mut self, name: Name, wants_more: &mut dyn FnMut(&TransactionView<'_>) -> bool) -> Result<(), Fault> {
        let size = self.files.size(&name)?;
        scan::for_each(&mut self.files, name, size, &mut |_, transaction| {
            if wants_more(transaction) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
    }

    /// Looks a transaction of a closed file up as a server does: by its number, its id and its participants. Returns
    /// whether the first two lead to it; the index omits a sequence that has begun again.
    pub fn looks_up(&mut self, name: Name, transaction: &TransactionView<'_>) -> Result<bool, Fault> {
        let size = self.files.size(&name)?;
        let mut segment = crate::segment::Segment::open(&mut self.files, name, size)?;
        // These reads only show whether the participants' index leads to a fault, so their results are dropped.
        for (participant, seq) in transaction.parts() {
            if let Some(run) = segment.run(participant)?.filter(|run| (run.first..run.end()).contains(&seq.get())) {
                let offsets = segment.offsets(run, seq.get(), 4)?;
                segment.at(&offsets, &mut Vec::new(), &mut |_, _| true)?;
            }
        }
        let mut is_found = false;
        let offsets = segment.candidates(transaction.tx)?;
        segment.at(&offsets, &mut Vec::new(), &mut |_, found| {
            is_found = found == transaction;
            !is_found
        })?;
        Ok(is_found && segment.mark_at(transaction.order.get())?.ts == transaction.ts)
    }
}
