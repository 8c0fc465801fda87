//! Finds out what the directory holds, and makes the most of it.
//!
//! **One way for all.** Whole files of this history are used as they are. Any other file may still have transactions
//! that those lack: one that a crash has left open, a damaged one, a parent's that goes on past the cut, or a copy from
//! another server. They are written into new files.

use std::io;

use ordain_types::OrderNo;

use super::{Entry, Loaded, PATCH, Store};
use crate::files::{Fault, Files};
use crate::jobs::Batch;
use crate::name::{Kind, Name};
use crate::scan::Scan;

pub(super) const CHANGED: &str =
    "somebody has added or removed files. This server uses what is there, and fetches what it lacks from the others";

impl<F: Files> Store<F> {
    pub(super) fn load(&mut self) -> Result<(), Fault> {
        (self.held, self.status.wanted, self.status.oldest) = (Loaded::default(), None, OrderNo::default());
        for name in self.files.list()? {
            let entry = Entry { name, last: name.last, ts: name.ts, size: self.files.size(&name)? };
            let is_next = self.held.used.last().is_none_or(|before| before.last < name.first);
            let is_used = is_next && name.kind == Kind::Closed && name.last <= self.view.shared_with(name.instance);
            if is_used { &mut self.held.used } else { &mut self.held.surplus }.push(entry);
        }
        self.recount();
        self.measure()?;
        for entry @ Entry { name, .. } in self.held.surplus.clone() {
            let last = name.most().min(self.view.shared_with(name.instance));
            if name.kind != Kind::Lost && self.lacks_any(name.first, last) {
                self.salvage(entry, last)?;
            }
            if name.kind == Kind::Open && name.instance == self.view.instance {
                self.files.remove(&name)?;
                self.held.surplus.retain(|it| it.name != name);
            }
        }
        self.held.surplus.sort_by_key(|it| std::cmp::Reverse(it.ts));
        self.recount();
        self.measure()?;
        self.restart_feed(if self.is_in_doubt { 0 } else { self.end() });
        self.note_oldest()
    }

    fn lacks_any(&self, first: u64, last: u64) -> bool {
        let mut next = first;
        for entry in &self.held.used[self.place_of(first)..] {
            if entry.name.first > next || next > last {
                break;
            }
            next = entry.last + 1;
        }
        next <= last
    }

    /// Copies the sound transactions of a file up to `last`, unless they are here already.
    pub(super) fn salvage(&mut self, entry: Entry, last: u64) -> Result<(), Fault> {
        self.free_disk()?;
        let (mut scan, mut batch) = (Scan::new(entry.name, entry.size), Batch::new(0));
        let mut copy = |store: &mut Self| loop {
            batch.clear();
            let used = &store.held.used;
            let has =
                |order| used.get(used.partition_point(|it| it.last < order)).is_some_and(|it| it.name.first <= order);
            let has_more = scan.next(&mut store.files, &mut |bytes, it| {
                if it.order.get() <= last && !has(it.order.get()) {
                    batch.push(bytes);
                }
            })?;
            store.write(PATCH, &mut batch.bytes, false)?;
            if !has_more {
                return store.close_file(PATCH);
            }
        };
        let result = copy(self);
        if let Some(unfinished) = self.held.writers[PATCH].take() {
            let _the_next_load_deletes_it = self.files.remove(&unfinished.name);
        }
        result
    }

    /// Has the archive loaded again if files have come or gone.
    pub(super) fn compare_directory(&mut self) -> Result<(), Fault> {
        let mut known: Vec<Name> = self.held.used.iter().chain(&self.held.surplus).map(|it| it.name).collect();
        known.sort_unstable();
        if self.files.list()? != known {
            self.notes.push(CHANGED.to_owned());
            (self.is_loaded, self.floor) = (false, 0);
        }
        Ok(())
    }

    pub(super) fn set_aside_damaged(&mut self, name: Name) -> io::Result<()> {
        let aside = Name { kind: Kind::Damaged, ..name };
        self.files.rename(&name, &aside)?;
        self.status.damaged += 1;
        self.notes.push(format!(
            "a file is damaged, and is now called {aside}. This server saves what is sound in it, and fetches the rest \
             from the others. Check the disk"
        ));
        Ok(())
    }
}
