//! Does what is due whenever a new view comes.
//!
//! Each step stands alone: trouble in one is dealt with at once, and the next still runs.
//!
//! **Terms.** The *view* is what the server has last told this thread. A *spare* is a file that is not in use. The
//! *head* is the open file for the ledger's transactions, and the *feed* is the stream in which the ledger sends them.

use ordain_types::Span;

use super::in_use::Index;
use super::state::{History, Source, Store, Trouble, Writing};
use crate::files::Files;
use crate::filter::Filter;
use crate::jobs::{Status, View};
use crate::scan;

/// How often the directory is listed, and how much longer that gets with each file.
const LIST_EVERY: Span = Span::millis(500);
const LIST_PER_FILE: Span = Span::micros(500);
/// Every file is checked once in this time, but no more than one in a second.
const CHECK_ALL_WITHIN: Span = Span::secs(86_400);
/// A file is closed after this time at the latest, so that a copy of the closed ones is no older.
const OPEN_MAX: Span = Span::secs(600);
/// The most filters that one view makes, and their bytes. Writes wait meanwhile.
const FILTERS_AT_ONCE: usize = 512;
const FILTER_BYTES_AT_ONCE: usize = 768 << 10;

impl<F: Files> Store<F> {
    /// Takes the server's latest view, does the upkeep that is due, and returns the archive's status.
    pub(crate) fn exchange(&mut self, view: &View) -> Status {
        let is_new_ledger = view.instance != self.view.instance || view.generation != self.view.generation;
        if is_new_ledger {
            self.forget_history(view);
        }
        self.view = *view;
        self.history.peers.note(&view.peers, view.now);

        if self.history.is_listed {
            self.maintain_files();
        } else if self.is_listing_due() {
            self.load_files();
        }
        if !self.history.is_listed {
            // The directory cannot be read. Nothing is stored or fetched until it is known which files there are.
            return self.status();
        }

        if is_new_ledger {
            // A new ledger sends batches without a feed id until it has the first status. They belong to the feed that
            // `load_files` has just begun.
            self.history.feed.first_id = self.feed_id;
        }
        // A ledger that retains no transaction sends no batch, so the feed's position is advanced here.
        self.pass_empty_ledger();
        self.attempt(Self::poll_fetch);
        self.update_filters();
        self.status()
    }

    /// Finds out which files there are, and asks the ledger for the transactions that they are missing.
    fn load_files(&mut self) {
        self.list_files();
        if self.history.is_listed {
            self.recover_files();
            self.expire_and_check();
            self.restart_feed();
        }
    }

    /// The routine work on an archive that is loaded.
    fn maintain_files(&mut self) {
        let writing_before = self.history.writing;
        self.attempt(Self::tend_head);
        if self.is_listing_due() {
            self.list_files();
            self.recover_files();
            self.expire_and_check();
        } else {
            self.recover_files();
        }
        if writing_before != Writing::Working && self.history.writing == Writing::Working {
            // The ledger may still have what was not stored meanwhile.
            self.restart_feed();
        }
    }

    fn is_listing_due(&self) -> bool {
        self.view.now >= self.history.list_at
    }

    /// Lists the directory, and sets the time of the next listing.
    fn list_files(&mut self) {
        let files = self.history.in_use.len() as u64;
        self.history.list_at = self.view.now.plus(LIST_EVERY).plus(Span::new(files * LIST_PER_FILE.get()));
        self.attempt(Self::list_directory);
    }

    /// Takes the disk and the spares back into use, as far as they allow it now. The disk comes first, since the other
    /// steps write to it.
    fn recover_files(&mut self) {
        self.attempt(Self::resume_writing);
        self.take_spares_into_use();
        self.attempt(Self::update_markers);
    }

    /// Deletes the files that have expired, and verifies one of the others.
    fn expire_and_check(&mut self) {
        self.attempt(Self::expire);
        self.attempt(Self::check_one_file);
    }

    /// Has all files listed and judged anew, because the ledger of `view` may have another history.
    fn forget_history(&mut self, view: &View) {
        self.close();
        self.history = History::default();
        self.history.feed.start = Some(view.last.get() + 1);
        self.revision += 1;
    }

    fn take_spares_into_use(&mut self) {
        self.attempt(Self::rename_spares);
        let has_failed = self.attempt(Self::admit_spares).is_none();
        if has_failed {
            // After a failed write, a second attempt lets readers use the spares in place.
            self.attempt(Self::admit_spares);
        }
    }

    /// At a clean stop, and before another history is loaded.
    pub(crate) fn close(&mut self) {
        self.attempt(|store| store.close_file(Source::Feed));
        self.attempt(|store| store.close_file(Source::Peer));
        self.attempt(Self::mark_end);
    }

    /// Makes some of the filters that are due, newest first, and drops those that no longer fit the memory.
    fn update_filters(&mut self) {
        if !self.history.in_use.has_filters_due {
            return;
        }
        let mut bytes = 0;
        let mut made_files = 0;
        let mut made_bytes = 0;
        for index in (0..self.history.in_use.len()).rev() {
            let file = &self.history.in_use[index];
            if bytes < self.filters_bytes && matches!((&file.index, &file.filter), (Index::Closed, Filter::Due)) {
                if made_files == FILTERS_AT_ONCE || made_bytes >= FILTER_BYTES_AT_ONCE {
                    return;
                }
                // After a fault, the filter stays due until the next file is closed. If the fault lasts, whoever needs
                // the file will meet it, and deal with it.
                if let Ok(filter) = self.look_into(index, |segment, _| Filter::of(segment)) {
                    made_files += 1;
                    made_bytes += filter.bytes();
                    *self.history.in_use.filter_mut(index) = filter;
                }
            }
            let filter = self.history.in_use.filter_mut(index);
            bytes += filter.bytes();
            if bytes >= self.filters_bytes {
                *filter = Filter::Absent;
            }
        }
        self.history.in_use.has_filters_due = false;
    }

    fn tend_head(&mut self) -> Result<(), Trouble> {
        // Only closed files are deleted, so a short age closes the head sooner.
        let open_max = self.limits.age.map_or(OPEN_MAX, |age| OPEN_MAX.min(Span::new(age.get() / 4)));
        if self.head().is_some_and(|head| self.view.now.since(head.opened_at) >= open_max) {
            self.close_file(Source::Feed)?;
        }
        if self.view.syncs {
            self.sync_head()?;
        }
        Ok(())
    }

    /// Lets an archive that was full write again once there is room, and retries a failed disk when that is due.
    fn resume_writing(&mut self) -> Result<(), Trouble> {
        match self.history.writing {
            Writing::Full => {
                // Only files before the given number may be deleted, so `u64::MAX` sets no such bound.
                if self.make_room(u64::MAX)? {
                    self.history.writing = Writing::Working;
                }
            }
            Writing::Failed { retry_at } if self.view.now >= retry_at => self.retry_disk()?,
            Writing::Working | Writing::Failed { .. } => {}
        }
        Ok(())
    }

    /// Verifies the next file in turn, if one is due. That finds damage where nobody reads, while the peers still have
    /// the transactions.
    fn check_one_file(&mut self) -> Result<(), Trouble> {
        let in_use = &self.history.in_use;
        // The checks are spread over `CHECK_ALL_WITHIN`. An archive of few files goes at the pace of one of 64.
        let pause = Span::new(CHECK_ALL_WITHIN.get() / in_use.len().max(64) as u64).max(Span::secs(1));
        let check_at = *self.check_at.get_or_insert(self.view.now.plus(pause));
        if self.view.now < check_at || in_use.is_empty() {
            return Ok(());
        }
        self.check_at = None;
        self.checks = self.checks.wrapping_add(1);
        let file = &in_use[self.checks % in_use.len()];
        if !file.is_closed() {
            return Ok(());
        }
        scan::check(&mut self.files, file.name).map_err(|fault| Trouble::of_read(file.name, fault))
    }
}
