//! Appends transactions: the ledger's at the end, and those of peers in a hole.
//!
//! **A lost history.** If a cluster is rolled back, it gives numbers again that the archive has. So every feed and
//! every patch begins with a transaction that is here already. Histories that have parted never meet again, so one
//! that is equal vouches for all before it.

use super::{Entry, HEAD, PATCH, Store};
use crate::files::{Fault, Files};
use crate::format::{self, CHECK_LEN};
use crate::jobs::Batch;
use crate::name::{Kind, Name};
use crate::writer::Writer;

impl<F: Files> Store<F> {
    pub(super) fn append_new(&mut self, batch: &mut Batch) -> Result<(), Fault> {
        let end = self.end();
        let known: Vec<_> = batch.transactions().take_while(|(order, ..)| *order <= end).collect();
        let mut differs = false;
        for (order, bytes, _) in known.iter().rev() {
            match self.transaction(*order)? {
                Some(own) if own == *bytes => {
                    (self.held.verified, self.held.is_trusted, self.is_in_doubt) = (*order, true, false);
                    break;
                }
                own => differs |= own.is_some(),
            }
        }
        if differs {
            return self.leave_lost_history();
        }
        let skipped = known.last().map_or(0, |(.., end)| *end);
        let first = batch.transactions().next().map_or(0, |(order, ..)| order);
        let has_hole = first > end + 1 && !self.held.is_full;
        if self.held.fed == 0 || has_hole {
            self.begin_round();
        }
        self.held.fed = batch.transactions().last().map_or(self.held.fed, |(order, ..)| order);
        if !self.held.is_full {
            self.held.is_full = !self.write(HEAD, &mut batch.bytes[skipped..], true)?;
        }
        Ok(())
    }

    fn leave_lost_history(&mut self) -> Result<(), Fault> {
        if self.held.verified == 0 && !std::mem::replace(&mut self.is_in_doubt, true) {
            self.restart_feed(0);
            return Ok(());
        }
        self.is_in_doubt = false;
        self.set_aside_lost(self.held.verified, u64::MAX)
    }

    /// Takes the files out of use that have numbers after `sound`, and up to `last`.
    fn set_aside_lost(&mut self, sound: u64, last: u64) -> Result<(), Fault> {
        self.close_file(PATCH)?;
        self.close_file(HEAD)?;
        let view = self.view;
        let is_lost =
            |it: &Entry| it.name.most().min(view.shared_with(it.name.instance)) > sound && it.name.first <= last;
        let mut lost: Vec<Entry> = self.held.used.extract_if(.., |it| is_lost(it)).collect();
        if let Some(first) = lost.first().filter(|it| it.name.first <= sound) {
            self.salvage(*first, sound)?;
        }
        lost.extend(self.held.surplus.iter().filter(|it| is_lost(it) && it.name.kind != Kind::Lost));
        lost.iter().try_for_each(|it| self.files.rename(&it.name, &Name { kind: Kind::Lost, ..it.name }))?;
        self.notes.push(format!(
            "it has other transactions than the cluster after number {sound}, so the cluster was rolled back. {} files \
             now end in .lost: `ordain journal export` shows what they hold. Copy them, since they are deleted first",
            lost.len()
        ));
        (self.is_loaded, self.floor) = (false, 0);
        Ok(())
    }

    pub(super) fn append_fetched(&mut self, batch: &mut Batch) -> Result<(), Fault> {
        let Some((first, bytes, _)) = batch.transactions().next() else { return Ok(()) };
        match self.transaction(first)? {
            Some(own) if own != bytes => return self.set_aside_lost(0, first),
            Some(_) => self.held.round.patched = self.held.round.patched.max(first),
            None => {}
        }
        let known = batch.transactions().take_while(|(order, ..)| *order <= self.held.round.patched);
        let (known, skipped) = known.fold((0, 0), |(count, _), (.., end)| (count + 1, end));
        let (count, last) = batch.transactions().skip(known).fold((0, 0), |(count, _), (order, ..)| (count + 1, order));
        self.held.round.patched = self.held.round.patched.max(last);
        if self.write(PATCH, &mut batch.bytes[skipped..], true)? {
            self.status.fetched += count;
            self.held.round.has_gained |= count > 0;
        } else {
            self.end_round(self.needs_older());
        }
        Ok(())
    }

    /// Writes those of some transactions that no file has, each run of them into a file of its own.
    pub(super) fn append_missing(&mut self, batch: &Batch) -> Result<bool, Fault> {
        let mut missing = Batch::new(0);
        batch.transactions().filter(|(order, ..)| !self.has(*order)).for_each(|(_, bytes, _)| missing.push(bytes));
        let fits = self.write(PATCH, &mut missing.bytes, true)?;
        self.close_file(PATCH).map(|()| fits)
    }

    /// Writes records with rising numbers, which no file has. Returns false if there is no room for all.
    pub(super) fn write(&mut self, which: usize, mut records: &mut [u8], needs_room: bool) -> Result<bool, Fault> {
        while let Some(next) = records.get(CHECK_LEN..).and_then(format::view) {
            let first = next.order.get();
            if self.held.writers[which].is_none() {
                if needs_room && !self.make_room(first)? {
                    return Ok(false);
                }
                self.open_file(which, first)?;
            }
            let (size, hints) = (self.file_size(), &mut self.held.hints);
            let Some(writer) = &mut self.held.writers[which] else { break };
            let len = writer.append(&mut self.files, records, size, &mut |id| hints.forget(id))?;
            let at = self.held.used.partition_point(|it| it.name.first < writer.name.first);
            self.held.used[at] = Entry { name: writer.name, last: writer.last, ts: writer.ts, size: writer.len.into() };
            records = &mut records[len..];
            if !records.is_empty() {
                self.close_file(which)?;
            }
            if needs_room && self.failure.take().is_some() {
                self.notes.push("it works again".to_owned());
            }
        }
        Ok(true)
    }

    fn open_file(&mut self, which: usize, first: u64) -> Result<(), Fault> {
        let (instance, salt) = (self.view.instance, self.random.u32(..));
        let name = Name { first, last: 0, ts: Default::default(), instance, salt, kind: Kind::Open };
        self.held.writers[which] = Some(Writer::create(&mut self.files, name, &Default::default())?);
        self.held.used.insert(self.place_of(first), Entry { name, last: first - 1, ts: name.ts, size: 0 });
        if which == HEAD {
            self.held.opened_at = self.view.now;
        }
        self.recount();
        Ok(())
    }

    pub(super) fn close_file(&mut self, which: usize) -> Result<(), Fault> {
        if let Some(writer) = self.held.writers[which].take() {
            let at = self.place_of(writer.last);
            (self.held.used[at].name, self.held.used[at].size) = writer.close(&mut self.files)?;
            self.recount();
        }
        Ok(())
    }
}
