//! Deletes files, oldest first: when they are too old, and when a new one needs their room.
//!
//! **Invariant** (R-ARCHIVED): no file in use is deleted that has a transaction from [`View::keep_from`] on.

use std::io::ErrorKind;

use ordain_types::{Span, Timestamp};

use super::directory::COPY_STALL_MAX;
use super::faults::NOTE_EVERY;
use super::spares::{Spare, Standing};
use super::state::{Source, Store, Trouble};
use crate::files::Files;
use crate::holdings::Extent;
use crate::jobs::View;
use crate::name::Name;

/// How long a full disk is waited for. Backpressure protects a running archive only until it counts as stalled, at 2 s.
const ROOM_WAIT_AT_START: Span = Span::secs(3);
const ROOM_WAIT: Span = Span::millis(1_500);

/// Why a file is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// `archive.size` or `archive.age` asks for it.
    Settings,
    /// The disk has less room than the settings allow.
    Disk,
}

/// Transactions before this timestamp are too old. Both clocks must say so: cluster time may have been misled, and would
/// then empty all archives at once.
fn expired_before(view: &View, age: Option<Span>) -> Timestamp {
    let now = view.clock.min(view.wall);
    age.map_or_else(Timestamp::default, |age| Timestamp::new(now.get().saturating_sub(age.get())))
}

/// Whether no cursor can need a file. The view says nothing of what its ledger has not delivered.
fn is_unneeded(view: &View, file: Extent) -> bool {
    view.is_current && file.last <= view.last.get() && view.keep_from.is_none_or(|ts| file.last_ts < ts)
}

impl<F: Files> Store<F> {
    /// A disk that is full only for a moment should cost neither old files nor new transactions, which wait in memory.
    fn disk_room(&mut self) -> Result<u64, Trouble> {
        // An open head has room of its own, and goes on.
        if self.head().is_none() {
            let is_starting = self.history.feed.through == 0;
            self.files.wait_for_room(if is_starting { ROOM_WAIT_AT_START } else { ROOM_WAIT });
        }
        Ok(self.files.room()?)
    }

    pub(super) fn measure_disk(&mut self) -> Result<(), Trouble> {
        self.limit_bytes = self.limits.size.min(self.bytes().saturating_add(self.disk_room()?));
        Ok(())
    }

    /// The size of all files, once those that are open and so many more are full.
    fn size_with(&self, more_files: u64) -> u64 {
        self.settled_bytes().saturating_add((self.open_files().count() as u64 + more_files) * self.file_size())
    }

    /// Why one more file does not fit, if it does not.
    fn shortage(&mut self) -> Result<Option<Reason>, Trouble> {
        // The room of a second stays free for the time after a start, when nothing may be deleted yet.
        let files = if self.view.is_current { 2 } else { 1 };
        if self.size_with(files) > self.limits.size {
            Ok(Some(Reason::Settings))
        } else if files * self.file_size() > self.disk_room()? {
            Ok(Some(Reason::Disk))
        } else {
            Ok(None)
        }
    }

    /// The first number that is stored even if no cursor needs it. Older ones would only be deleted again.
    pub(super) fn worth_storing_from(&self) -> u64 {
        let unexpired = self.history.expired_through + 1;
        let oldest = self.history.shelf.numbers().first().unwrap_or(unexpired);
        if self.size_with(3) <= self.limit_bytes { unexpired.min(oldest) } else { oldest }
    }

    /// Whether a source may begin a file with this number. It makes room if need be.
    pub(super) fn finds_room(&mut self, source: Source, first: u64) -> Result<bool, Trouble> {
        match source {
            // The spare itself can be deleted afterwards.
            Source::Spare => Ok(true),
            Source::Feed | Source::Backlog => self.make_room(first),
            Source::Peer if self.has_failed() || self.history.fetch.is_none() => Ok(false),
            Source::Peer => Ok(self.make_room(first)? || self.may_overdraw(first)?),
        }
    }

    /// Whether a fetch may exceed `archive.size`, up to twice. Archives fill up at different numbers, so without this
    /// one that is full could never take the place of one that was lost, and no server could be stopped to enlarge them.
    fn may_overdraw(&mut self, first: u64) -> Result<bool, Trouble> {
        let is_at_risk = self.survey().unknown.contains(first) && !self.history.peers.are_enough_whole();
        Ok(is_at_risk && self.size_with(1) / 2 <= self.limits.size && self.file_size() <= self.disk_room()?)
    }

    /// Makes room for a file that begins with this number, at the cost of older ones. Returns whether there is room.
    pub(super) fn make_room(&mut self, first: u64) -> Result<bool, Trouble> {
        while let Some(reason) = self.shortage()? {
            if let Some(name) = self.most_dispensable() {
                self.delete_spare(&name)?;
            } else if self.oldest_unneeded().is_some_and(|oldest| oldest.last < first) {
                self.delete_oldest(reason)?;
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Makes room for one file where others have filled the disk.
    pub(super) fn free_disk(&mut self) -> Result<(), Trouble> {
        while self.disk_room()? < self.file_size() {
            if let Some(name) = self.most_dispensable() {
                self.delete_spare(&name)?;
            } else if self.oldest_unneeded().is_some() {
                self.delete_oldest(Reason::Disk)?;
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Deletes what is too old, and what exceeds a lowered size.
    pub(super) fn expire(&mut self) -> Result<(), Trouble> {
        let before = expired_before(&self.view, self.limits.age);
        for spare in self.history.spares.matching(|spare| self.has_expired(spare, before)) {
            self.history.shelf.remove(&spare.name);
            self.delete_spare(&spare.name)?;
        }
        while self.oldest_unneeded().is_some_and(|oldest| oldest.last_ts < before) {
            self.delete_oldest(Reason::Settings)?;
        }
        if self.size_with(0) > self.limits.size {
            self.make_room(u64::MAX)?;
        }
        Ok(())
    }

    fn has_expired(&self, spare: &Spare, before: Timestamp) -> bool {
        if spare.last_ts == Timestamp::default() {
            // No transaction was read in it. It is empty, unless somebody has only just begun to copy it.
            return spare.is_dispensable()
                && spare.changed_at.is_none_or(|at| self.view.now.since(at) >= COPY_STALL_MAX);
        }
        let is_stuck = matches!(spare.standing, Standing::Unreadable | Standing::Unsaved | Standing::Unproven);
        spare.last_ts < before && (spare.is_dispensable() || (is_stuck && is_unneeded(&self.view, spare.extent())))
    }

    fn most_dispensable(&self) -> Option<Name> {
        // A file that may be of another history must not displace those of this one.
        let is_useless =
            |spare: &Spare| spare.standing == Standing::Unproven && is_unneeded(&self.view, spare.extent());
        let dispensable = self.history.spares.iter().filter(|spare| spare.is_dispensable() || is_useless(spare));
        dispensable.min_by_key(|spare| spare.last_ts).map(|spare| spare.name)
    }

    /// The oldest file in use, if it may be deleted.
    fn oldest_unneeded(&self) -> Option<Extent> {
        let oldest = self.history.shelf.first().filter(|file| file.is_closed())?;
        // While the directory is being read, there may be older ones.
        let is_older = |spare: Spare| spare.standing == Standing::Unjudged && spare.name.first < oldest.name.first;
        (is_unneeded(&self.view, oldest.extent) && !self.history.spares.iter().any(is_older)).then_some(oldest.extent)
    }

    pub(super) fn delete_spare(&mut self, name: &Name) -> Result<(), Trouble> {
        match self.files.remove(name) {
            Ok(()) => {
                self.history.spares.remove(name);
            }
            // Only this entry is at fault, so the archive goes on.
            Err(cause) if matches!(cause.kind(), ErrorKind::IsADirectory | ErrorKind::PermissionDenied) => {
                self.note_unreadable(*name, &cause);
                self.withdraw(*name, Standing::Unreadable);
            }
            Err(cause) => return Err(cause.into()),
        }
        Ok(())
    }

    fn delete_oldest(&mut self, reason: Reason) -> Result<(), Trouble> {
        let history = &mut self.history;
        let name = history.shelf[0].name;
        let extent = history.shelf[0].extent;
        assert!(is_unneeded(&self.view, extent), "a cursor may need {name}");
        self.files.remove(&name)?;
        history.shelf.remove(&name);
        history.deleted = Some(extent);
        if history.unconfirmed.is_some_and(|unconfirmed| unconfirmed.through <= extent.last) {
            history.unconfirmed = None;
        }
        if reason == Reason::Settings {
            history.expired_through = history.expired_through.max(extent.last);
            return Ok(());
        }
        history.lost.insert(extent.first..=extent.last);
        self.counters.unasked_deletions += 1;
        if self.view.now >= self.log.next_shortened_note_at {
            self.log.next_shortened_note_at = self.view.now.plus(NOTE_EVERY);
            self.log.notes.push(format!(
                "its disk is nearly full, so it deletes its oldest files before archive.size or archive.age is reached: \
                 so far up to number {}. Free the disk, and it fetches them from the others, or lower archive.size",
                extent.last
            ));
        }
        Ok(())
    }
}
