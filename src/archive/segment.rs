//! Looks up transactions in one file, open or closed: by order number, by participant, or by id.
//!
//! **Invariant**: every byte that is used has passed its checksum.

use ordain_types::{NodeId, TxId};
use ordain_wire::transaction::TransactionView;

use crate::files::{Fault, Files};
use crate::format::{self, HEADER_LEN, Layout, MARK_EVERY, PAGE_LEN, PAGE_WORDS, RECORD_MAX, RUN_WORDS, TRAILER_LEN};
use crate::name::Name;
use crate::writer::{Run, Writer};

/// A record that begins within so many bytes of the one before is fetched by the same read.
const NEAR: u32 = 2_048;

pub(crate) struct Segment<'a, F> {
    files: &'a mut F,
    name: Name,
    layout: Layout,
    /// The index of an open file.
    writer: Option<&'a Writer>,
    /// The page of the index that was read last, and its number.
    page: (Vec<u8>, usize),
}

impl<'a, F: Files> Segment<'a, F> {
    pub(crate) fn of_writer(files: &'a mut F, writer: &'a Writer) -> Self {
        let layout = Layout { end: writer.len, ..Layout::default() };
        Self { files, name: writer.name, layout, writer: Some(writer), page: (Vec::new(), usize::MAX) }
    }

    /// Opens a closed file of this size.
    pub(crate) fn open(files: &'a mut F, name: Name, size: u64) -> Result<Self, Fault> {
        let mut it = Self { files, name, layout: Layout::default(), writer: None, page: (Vec::new(), usize::MAX) };
        let offset = size.checked_sub(TRAILER_LEN as u64).and_then(|offset| u32::try_from(offset).ok());
        let (offset, mut bytes) = (offset.ok_or(Fault::Damaged(name))?, Vec::new());
        it.read(offset, TRAILER_LEN, &mut bytes)?;
        let trailer = format::unseal(!name.salt, offset, &bytes).ok_or(Fault::Damaged(name))?;
        let [end, participants, parts] = [0, 1, 2].map(|at| format::word(trailer, at));
        let count = u32::try_from(name.last + 1 - name.first).unwrap_or(u32::MAX);
        it.layout = Layout { end, count, participants, parts };
        it.read(0, HEADER_LEN as usize, &mut bytes)?;
        let is_small = [count, participants, parts].iter().all(|it| *it < 1 << 24);
        let fits = bytes == format::header(&name) && is_small && it.layout.file_len() == size;
        fits.then_some(it).ok_or(Fault::Damaged(name))
    }

    pub(crate) const fn end(&self) -> u32 {
        self.layout.end
    }

    fn read(&mut self, offset: u32, len: usize, into: &mut Vec<u8>) -> Result<(), Fault> {
        into.resize(len, 0);
        let read = self.files.read(&self.name, offset.into(), into).map_err(|it| Fault::of_read(&self.name, it))?;
        (read == len).then_some(()).ok_or(Fault::Damaged(self.name))
    }

    /// Reads up to `len` bytes of records.
    fn read_records(&mut self, offset: u32, len: usize, into: &mut Vec<u8>) -> Result<(), Fault> {
        self.read(offset, len.min(self.layout.end.saturating_sub(offset) as usize), into)
    }

    fn word(&mut self, at: u32) -> Result<u32, Fault> {
        let (number, left) = (at as usize / PAGE_WORDS, self.layout.words().saturating_sub(at as usize));
        let offset = u32::try_from(self.layout.end as usize + number * PAGE_LEN).ok().filter(|_| left > 0);
        let offset = offset.ok_or(Fault::Damaged(self.name))?;
        if self.page.1 != number {
            let (mut bytes, _) = std::mem::replace(&mut self.page, (Vec::new(), usize::MAX));
            self.read(offset, 4 * (1 + PAGE_WORDS.min(at as usize % PAGE_WORDS + left)), &mut bytes)?;
            format::unseal(!self.name.salt, offset, &bytes).ok_or(Fault::Damaged(self.name))?;
            self.page = (bytes, number);
        }
        Ok(format::word(&self.page.0, 1 + at as usize % PAGE_WORDS))
    }

    pub(crate) fn check_index(&mut self) -> Result<(), Fault> {
        (0..u32::MAX).take(self.layout.words()).step_by(PAGE_WORDS).try_for_each(|at| self.word(at).map(drop))
    }

    /// Passes about `len` bytes of transactions to `each`, from an order number on, until that returns false.
    pub(crate) fn by_order(
        &mut self,
        (order, len): (u64, usize),
        buf: &mut Vec<u8>,
        each: &mut dyn FnMut(&[u8], &TransactionView<'_>) -> bool,
    ) -> Result<(), Fault> {
        let index = u32::try_from(order - self.name.first).unwrap_or(u32::MAX);
        let (mut next, mut offset) = match self.writer {
            Some(writer) => (order, writer.ids[index as usize].1),
            None => (order - u64::from(index % MARK_EVERY), self.word(index / MARK_EVERY)?),
        };
        while next <= order {
            self.read_records(offset, len + RECORD_MAX, buf)?;
            let mut left = &buf[..];
            while left.len() >= RECORD_MAX || format::record_len(left).is_some_and(|len| len <= left.len()) {
                let found = format::record(&self.name, offset, left).filter(|(_, it)| it.order.get() == next);
                let (bytes, it) = found.ok_or(Fault::Damaged(self.name))?;
                if next >= order && !each(bytes, &it) {
                    return Ok(());
                }
                let len = format::CHECK_LEN + bytes.len();
                (left, next, offset) = (&left[len..], next + 1, offset + u32::try_from(len).unwrap_or(0));
            }
            if left.len() == buf.len() {
                return Err(Fault::Damaged(self.name));
            }
        }
        Ok(())
    }

    /// Passes the transactions at these rising offsets to `each`, until that returns false.
    pub(crate) fn at(
        &mut self,
        offsets: &[u32],
        buf: &mut Vec<u8>,
        each: &mut dyn FnMut(&[u8], &TransactionView<'_>) -> bool,
    ) -> Result<(), Fault> {
        let close = offsets.chunk_by(|one, next| next.wrapping_sub(*one) <= NEAR);
        for group in close.flat_map(|group| group.chunks(64)) {
            self.read_records(group[0], (group[group.len() - 1] - group[0]) as usize + RECORD_MAX, buf)?;
            for offset in group {
                let bytes = buf.get((offset - group[0]) as usize..).unwrap_or_default();
                let (bytes, it) = format::record(&self.name, *offset, bytes).ok_or(Fault::Damaged(self.name))?;
                if !each(bytes, &it) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    pub(crate) fn run(&mut self, id: NodeId) -> Result<Option<Run>, Fault> {
        if let Some(writer) = self.writer {
            return Ok(writer.runs.get(&id.get()).copied());
        }
        let (mut low, mut high) = (0, self.layout.participants);
        while low < high {
            let middle = low + (high - low) / 2;
            let at = self.layout.runs_at() + RUN_WORDS * middle;
            match self.word(at)?.cmp(&id.get()) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => {
                    let first = u64::from(self.word(at + 1)?) | u64::from(self.word(at + 2)?) << 32;
                    return Ok(Some(Run { first, at: self.word(at + 3)?, count: self.word(at + 4)? }));
                }
            }
        }
        Ok(None)
    }

    /// The offsets of up to `most` transactions of a run, from a sequence number in it on.
    pub(crate) fn offsets(&mut self, run: Run, seq: u64, most: usize) -> Result<Vec<u32>, Fault> {
        let skipped = u32::try_from(seq - run.first).unwrap_or(run.count);
        let Some(writer) = self.writer else {
            let start = self.layout.parts_at().saturating_add(run.at);
            return (skipped..run.count).take(most).map(|at| self.word(start.saturating_add(at))).collect();
        };
        let all: Vec<u32> = writer.backwards(run).take((run.count - skipped) as usize).collect();
        Ok(all.into_iter().rev().take(most).collect())
    }

    /// The offsets of the transactions that may have this id, rising.
    pub(crate) fn candidates(&mut self, tx: TxId) -> Result<Vec<u32>, Fault> {
        let (hash, mut found) = (format::hash_of(self.name.salt, tx), Vec::new());
        if let Some(writer) = self.writer {
            return Ok(writer.ids.iter().filter(|(own, _)| *own == hash).map(|(_, offset)| *offset).collect());
        }
        let bucket = self.layout.buckets_at() + self.layout.bucket(hash);
        for entry in self.word(bucket)?..self.word(bucket + 1)?.min(self.layout.count) {
            let at = self.layout.ids_at() + 2 * entry;
            if self.word(at)? == hash {
                found.push(self.word(at + 1)?);
            }
        }
        Ok(found)
    }
}
