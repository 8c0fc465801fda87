//! Reads a copy of an archive's files, for the commands. It changes nothing, and works while a server runs.

use std::io;
use std::path::Path;

use ordain_wire::transaction::TransactionView;

use crate::dir::Dir;
use crate::files::{Fault, Files};
use crate::name::{Kind, Name};
use crate::scan::{self, Scan};

/// Some files, sorted by their first numbers.
#[derive(Debug)]
pub struct Copy<F = Dir> {
    files: F,
    pub names: Vec<Name>,
    /// They are all of a directory.
    is_listed: bool,
}

impl Copy {
    /// One file, or those in a directory. `None` if there is no file of an archive.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        if path.is_dir() {
            return Ok(Some(Self::of(Dir::read_only(path))?).filter(|copy| !copy.names.is_empty()));
        }
        let name = path.file_name().and_then(|name| Name::parse(name.to_str()?));
        Ok(name.map(|name| Self {
            files: Dir::read_only(path.parent().unwrap_or(path)),
            names: vec![name],
            is_listed: false,
        }))
    }
}

impl<F: Files> Copy<F> {
    pub fn of(mut files: F) -> io::Result<Self> {
        Ok(Self { names: files.list()?, files, is_listed: true })
    }

    pub fn size(&mut self, name: &Name) -> io::Result<u64> {
        self.files.size(name)
    }

    /// Checks every byte of a closed file.
    pub fn check(&mut self, name: Name) -> Result<(), Fault> {
        if name.kind == Kind::Open { Ok(()) } else { scan::check(&mut self.files, name) }
    }

    /// Passes the sound transactions of any file to `each`, until that returns false.
    pub fn read(&mut self, name: Name, each: &mut dyn FnMut(&TransactionView<'_>) -> bool) -> Result<(), Fault> {
        let (mut scan, mut goes_on) = (Scan::new(name, self.files.size(&name)?), true);
        while scan.next(&mut self.files, &mut |_, it| goes_on = goes_on && each(it))? && goes_on {}
        Ok(())
    }

    /// The same. A running server may have closed or deleted the file, so the names are then listed again.
    fn read_if_there(&mut self, name: Name, each: &mut dyn FnMut(&TransactionView<'_>) -> bool) -> Result<(), Fault> {
        match self.read(name, each) {
            Err(fault) if fault.has_vanished() && self.is_listed => self.names = self.files.list()?,
            result => result?,
        }
        Ok(())
    }

    /// Passes consecutive transactions of some files to `each`, from number `next` on, until that returns false or no
    /// file has the next. Returns the number after the last that was taken.
    pub fn follow(
        &mut self,
        mut next: u64,
        is_wanted: &dyn Fn(&Name) -> bool,
        each: &mut dyn FnMut(&TransactionView<'_>) -> bool,
    ) -> Result<u64, Fault> {
        // A file may go on behind its damage, once another has bridged that.
        let (mut tried, mut goes_on) = (Vec::new(), true);
        while goes_on {
            let may_have = |name: &&Name| is_wanted(name) && (name.first..=name.most()).contains(&next);
            let Some(&name) = self.names.iter().filter(may_have).rfind(|name| !tried.contains(*name)) else { break };
            let before = next;
            self.read_if_there(name, &mut |it| {
                if it.order.get() == next {
                    goes_on = each(it);
                    next += u64::from(goes_on);
                }
                goes_on && it.order.get() < next
            })?;
            tried.truncate(if next > before { 0 } else { usize::MAX });
            tried.push(name);
        }
        Ok(next)
    }

    /// The first number after this one that some files have.
    pub fn first_after(&mut self, order: u64, is_wanted: &dyn Fn(&Name) -> bool) -> Result<Option<u64>, Fault> {
        let mut least = u64::MAX;
        for name in self.names.clone().into_iter().filter(|name| is_wanted(name) && name.most() > order) {
            if name.first < least {
                self.read_if_there(name, &mut |it| {
                    least = if it.order.get() > order { least.min(it.order.get()) } else { least };
                    it.order.get() <= order
                })?;
            }
        }
        Ok(Some(least).filter(|least| *least < u64::MAX))
    }
}
