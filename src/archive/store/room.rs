//! Deletes files, oldest first: when they are too old, and when a new one needs their room.
//!
//! **Invariant** (R-ARCHIVED): no file in use is deleted that has a transaction from [`View::keep_from`] on.
//!
//! [`View::keep_from`]: crate::View::keep_from

use super::{Entry, PATCH, Store};
use crate::files::{Fault, Files};
use crate::name::Kind;

impl<F: Files> Store<F> {
    /// The size of all files, once those that are open are full.
    fn committed(&self) -> u64 {
        self.held.closed_size + self.held.writers.iter().flatten().count() as u64 * self.file_size()
    }

    /// Whether so many more files fit. The room of one stays free for a load, and for a server that may not delete yet.
    pub(super) fn fits(&mut self, files: u64) -> Result<bool, Fault> {
        let bytes = (files + u64::from(self.view.is_current)) * self.file_size();
        Ok(self.committed() + bytes <= self.limits.size && bytes <= self.files.room()?)
    }

    /// Makes room for a file that begins with this number, at the cost of older ones. Returns whether it could.
    pub(super) fn make_room(&mut self, first: u64) -> Result<bool, Fault> {
        while !self.fits(1)? {
            if let Some(entry) = self.held.surplus.pop() {
                self.files.remove(&entry.name)?;
                self.recount();
            } else if !self.delete_oldest(|it| it.last < first)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lets a load go on where others have filled the disk.
    pub(super) fn free_disk(&mut self) -> Result<(), Fault> {
        while self.files.room()? < self.file_size() && self.delete_oldest(|_| true)? {}
        Ok(())
    }

    fn delete_oldest(&mut self, may_go: impl Fn(&Entry) -> bool) -> Result<bool, Fault> {
        let is_unneeded = |it: &&Entry| self.view.is_current && self.view.keep_from.is_none_or(|ts| it.ts < ts);
        let Some(&oldest) = self.held.used.first().filter(is_unneeded).filter(|it| may_go(it)) else {
            return Ok(false);
        };
        // The view says nothing of what its ledger has not delivered.
        if oldest.last > self.view.last.get() {
            return Ok(false);
        }
        if self.held.writers[PATCH].as_ref().is_some_and(|it| it.name == oldest.name) {
            self.close_file(PATCH)?;
            self.end_round(false);
        } else if oldest.name.kind == Kind::Open {
            return Ok(false);
        }
        self.files.remove(&self.held.used.remove(0).name)?;
        self.floor = oldest.last;
        self.recount();
        Ok(true)
    }

    /// Deletes what is too old, and what exceeds a lowered size.
    pub(super) fn expire(&mut self) -> Result<(), Fault> {
        let (age, clock) = (self.limits.age, self.view.clock);
        let is_old = |it: &Entry| age.is_some_and(|age| clock.since(it.ts) > age);
        // An open file's name has no timestamp.
        while let Some(at) = self.held.surplus.iter().rposition(|it| it.ts.get() > 0 && is_old(it)) {
            self.files.remove(&self.held.surplus.remove(at).name)?;
            self.recount();
        }
        while self.delete_oldest(is_old)? {}
        if self.committed() > self.limits.size {
            self.make_room(u64::MAX)?;
        }
        Ok(())
    }

    /// Whether cursors may need transactions from before the oldest file.
    pub(super) fn needs_older(&self) -> bool {
        self.view.keep_from.is_some_and(|ts| ts <= self.status.oldest_ts)
    }

    pub(super) fn measure(&mut self) -> Result<(), Fault> {
        let needed = self.held.used.iter().rev().take_while(|it| self.view.keep_from.is_some_and(|ts| it.ts >= ts));
        self.status.needed_bytes = needed.map(|it| it.size).sum();
        self.status.limit_bytes = self.limits.size.min(self.bytes().saturating_add(self.files.room()?));
        Ok(())
    }
}
