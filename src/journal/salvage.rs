//! Finds what a damaged journal still holds: its newest whole checkpoint, and what follows that up to the next damage.
//!
//! **Why it may go past damage.** A block's checksum covers its place and its journal, and a checkpoint needs no earlier
//! record. So any unbroken run of blocks with a whole checkpoint is a state that the server has had.
//! **Invariants**: nothing is written, and a salvaged journal takes no writer. A server never goes on from one (R-READ).

use super::error::{Damage, JournalError};
use super::format::{FILE_HEADER_LEN, FileHeader, Position};
use super::reader::{Cursor, Found, Journal, Stop, read};
use super::storage::Storage;
use super::writer::Tail;

/// Files whose numbers lie further apart than this are not of one journal.
const FILES_MAX: u64 = 1 << 20;

impl<S: Storage> Journal<S> {
    /// Makes a damaged journal describe its newest state. [`Found::damage`] then stays only if later records are lost.
    pub fn salvage(&mut self) -> Result<(), JournalError> {
        let Some(damage) = self.found.damage.filter(|_| self.found.old_damage.is_none()) else { return Ok(()) };
        self.search(damage).map_err(|stop| self.explain(stop))
    }

    fn search(&mut self, first_damage: Damage) -> Result<(), Stop> {
        let last_unsound = self.list_all()?;
        let Found { server, files, allocated_bytes, .. } = self.found;
        let empty = Found { server, files, allocated_bytes, ..Found::default() };
        let mut best = (Tail::default(), Found { damage: Some(first_damage), ..empty });
        let (first, mut at) = (self.files.first, Position { file: self.files.first, offset: S::SECTOR });
        while let Some(block) = Cursor::new(&mut self.files, at).seek()? {
            let (tail, found) = &mut best;
            if block.synced > tail.sequence {
                found.damage.get_or_insert(Damage::LostBlock { file: tail.at.file, offset: tail.at.offset });
            }
            (self.tail, self.found) = (Tail::default(), empty);
            match self.read_chain(block.at, |_, _| true) {
                Ok(_) => {}
                Err(Stop::Damage(damage)) => self.found.damage = Some(damage),
                Err(stop) => return Err(stop),
            }
            at = if self.tail.at == block.at {
                Position { offset: block.at.offset + S::SECTOR, ..block.at }
            } else {
                self.tail.at
            };
            let progress = |found: &Found| found.checkpoint.map(|it| it.delivered_ts);
            let Some((begins, _)) =
                self.tail.checkpoint.position().filter(|_| progress(&self.found) >= progress(found))
            else {
                continue;
            };
            if last_unsound.is_some_and(|file| file >= begins.file) {
                self.found.damage.get_or_insert(first_damage);
            }
            let is_past_damage = self.found.damage.is_none() || block.at != Position { file: first, offset: S::SECTOR };
            self.found.old_damage = is_past_damage.then_some(first_damage);
            best = (std::mem::take(&mut self.tail), self.found);
        }
        (self.tail, self.found) = best;
        Ok(())
    }

    /// Takes every file as long as it is, and a missing one as empty. Returns the last that is not as it was made.
    fn list_all(&mut self) -> Result<Option<u64>, Stop> {
        let files = &mut self.files;
        let (mut listed, mut headers, mut last_unsound) = (files.storage.list()?, Vec::new(), None);
        listed.sort_unstable();
        listed.retain(|(file, _)| file.saturating_sub(files.first) < FILES_MAX);
        for &(file, len) in &listed {
            let mut bytes = [0; FILE_HEADER_LEN];
            let is_read = len >= FILE_HEADER_LEN as u64 && read(&mut files.storage, file, 0, &mut bytes).is_ok();
            headers.push(FileHeader::decode(&bytes).filter(|_| is_read));
        }
        let count = |of: &&FileHeader| headers.iter().flatten().filter(|it| it.journal == of.journal).count();
        if let Some(usual) = headers.iter().flatten().rev().max_by_key(count) {
            (self.found.server, files.server, files.journal) = (Some(usual.server), usual.server, usual.journal);
        }
        files.lens.clear();
        for ((file, len), header) in listed.into_iter().zip(&headers) {
            while files.end() < file {
                last_unsound = Some(files.end());
                files.lens.push_back(0);
            }
            if header.is_none_or(|header| (header.journal, header.len) != (files.journal, len)) {
                last_unsound = Some(file);
            }
            files.lens.push_back(u32::try_from(len).unwrap_or(u32::MAX) / S::SECTOR * S::SECTOR);
        }
        Ok(last_unsound)
    }
}
