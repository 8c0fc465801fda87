//! Looks up transactions in one file, open or closed: by order number, by participant, or by id.
//!
//! **Invariant**: every byte that is used has passed its checksum.
//! **Cost** (R-LONG-ARCHIVE). A read allows for a short record at its end. Only where a long one lies does it take a
//! second.
//!
//! **Terms.** A *record* is a transaction behind its checksum. An *offset* counts bytes of the file, while places in
//! the index count *words* of four bytes. A *run* is a participant's consecutive sequence numbers in this file.

use ordain_types::{NodeId, TxId, mutate};
use ordain_wire::transaction::{TRANSACTION_HEAD_LEN, TransactionView};

use crate::chain::origin::Mark;
use crate::files::{Fault, Files};
use crate::format::{
    self, FILE_MAX, HEADER_LEN, Layout, MARK_EVERY, PAGE_LEN, PAGE_WORDS, RUN_WORDS, SHORT_RECORD_MAX, Sound,
    TRAILER_LEN,
};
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
    page: Vec<u8>,
    page_number: Option<usize>,
}

impl<'a, F: Files> Segment<'a, F> {
    pub(crate) fn of_writer(files: &'a mut F, writer: &'a Writer) -> Self {
        let layout = Layout { end: writer.len, ..Layout::default() };
        Self { files, name: writer.name, layout, writer: Some(writer), page: Vec::new(), page_number: None }
    }

    /// Opens a closed file of this size.
    pub(crate) fn open(files: &'a mut F, name: Name, size: u64) -> Result<Self, Fault> {
        let damaged = Fault::Damaged(name);
        if !name.has_index() || !(TRAILER_LEN as u64..=FILE_MAX.into()).contains(&size) {
            return Err(damaged);
        }
        let mut segment =
            Self { files, name, layout: Layout::default(), writer: None, page: Vec::new(), page_number: None };
        let mut header = Vec::new();
        segment.read(0, HEADER_LEN as usize, &mut header)?;
        segment.layout = segment.read_trailer(size)?;
        let has_header = header.len() == HEADER_LEN as usize && format::begins_header(&name, &header);
        if has_header && segment.layout.file_len() == size { Ok(segment) } else { Err(damaged) }
    }

    fn read_trailer(&mut self, size: u64) -> Result<Layout, Fault> {
        let offset = u32::try_from(size - TRAILER_LEN as u64).map_err(|_| self.damaged())?;
        let mut bytes = Vec::new();
        self.read(offset, TRAILER_LEN, &mut bytes)?;
        // The trailer is sealed with the inverted salt, so that it cannot pass for a transaction.
        let trailer = format::unseal(!self.name.salt, offset, &bytes).ok_or(self.damaged())?;
        let layout = Layout {
            end: format::word(trailer, 0),
            count: u32::try_from(self.name.last + 1 - self.name.first).unwrap_or(u32::MAX),
            participants: format::word(trailer, 1),
            parts: format::word(trailer, 2),
        };
        // Larger counts would overflow the places in the index.
        if layout.count.max(layout.participants).max(layout.parts) >= 1 << 24 {
            return Err(self.damaged());
        }
        Ok(layout)
    }

    const fn damaged(&self) -> Fault {
        Fault::Damaged(self.name)
    }

    /// The offset after the last record.
    pub(crate) const fn end(&self) -> u32 {
        self.layout.end
    }

    fn read(&mut self, offset: u32, len: usize, into: &mut Vec<u8>) -> Result<(), Fault> {
        into.resize(len, 0);
        let read = self.files.read(&self.name, offset.into(), into)?;
        if read == len { Ok(()) } else { Err(self.damaged()) }
    }

    /// Reads up to `len` bytes of records.
    fn read_records(&mut self, offset: u32, len: usize, into: &mut Vec<u8>) -> Result<(), Fault> {
        self.read(offset, len.min(self.layout.end.saturating_sub(offset) as usize), into)
    }

    /// Reads the records from `offset` on, up to the end of the one that begins `last` bytes further. If that one is
    /// short, at least `more` bytes follow it.
    fn read_through(&mut self, offset: u32, last: usize, more: usize, into: &mut Vec<u8>) -> Result<(), Fault> {
        self.read_records(offset, last + more + SHORT_RECORD_MAX, into)?;
        match into.get(last..).and_then(format::record_len) {
            Some(len) if last + len > into.len() => self.read_records(offset, last + len, into),
            _ => Ok(()),
        }
    }

    /// The offset of the record that lies `count` records after the one at `offset`. Only their heads are read, and
    /// nothing is checked: if a length is damaged, the checksum at the resulting offset fails.
    fn skip_records(&mut self, mut offset: u32, count: u32, buf: &mut Vec<u8>) -> Result<u32, Fault> {
        for _ in 0..count {
            self.read_records(offset, format::CHECK_LEN + TRANSACTION_HEAD_LEN, buf)?;
            let len = format::record_len(buf).ok_or(self.damaged())?;
            // A record was read here, so this lies within the file, and cannot overflow.
            offset += format::narrow(len);
        }
        Ok(offset)
    }

    /// The order number and the offset of a record at or shortly before the one with this number.
    fn seek(&mut self, order: u64, buf: &mut Vec<u8>) -> Result<(u64, u32), Fault> {
        let index = u32::try_from(order - self.name.first).unwrap_or(u32::MAX);
        // An open file knows the offset of each record, and a closed one only that of one in `MARK_EVERY`.
        if let Some(writer) = self.writer {
            return Ok((order, writer.ids[index as usize].offset));
        }
        let marked = self.word(index / MARK_EVERY)?;
        let records_between = index % MARK_EVERY;
        let mean_len = self.layout.end / self.layout.count;
        if mean_len as usize > SHORT_RECORD_MAX {
            // Reading the records in between could take megabytes.
            return Ok((order, self.skip_records(marked, records_between, buf)?));
        }
        Ok((order - u64::from(records_between), marked))
    }

    /// A word of the index.
    fn word(&mut self, index: u32) -> Result<u32, Fault> {
        let index = index as usize;
        if index >= self.layout.words() {
            return Err(self.damaged());
        }
        self.load_page(index / PAGE_WORDS)?;
        // A page begins with its checksum.
        Ok(format::word(&self.page, 1 + index % PAGE_WORDS))
    }

    /// Reads and checks a page of the index, which follows the transactions, unless it is in `self.page` already.
    fn load_page(&mut self, number: usize) -> Result<(), Fault> {
        if self.page_number == Some(number) {
            return Ok(());
        }
        let offset = self.layout.end + format::narrow(number * PAGE_LEN);
        let words = PAGE_WORDS.min(self.layout.words() - number * PAGE_WORDS);
        let mut page = std::mem::take(&mut self.page);
        self.page_number = None;
        self.read(offset, format::CHECK_LEN + 4 * words, &mut page)?;
        // The index is sealed with the inverted salt, so that it cannot pass for a transaction.
        format::unseal(!self.name.salt, offset, &page).ok_or(self.damaged())?;
        self.page = page;
        self.page_number = Some(number);
        Ok(())
    }

    pub(crate) fn check_index(&mut self) -> Result<(), Fault> {
        for number in 0..self.layout.words().div_ceil(PAGE_WORDS) {
            self.load_page(number)?;
        }
        Ok(())
    }

    /// The mark of one of its transactions.
    pub(crate) fn mark_at(&mut self, order: u64) -> Result<Mark, Fault> {
        let mut mark = None;
        self.by_order(order, 8 << 10, &mut Vec::new(), &mut |bytes, transaction| {
            mark = Some(Mark::of_parsed(bytes, transaction));
            false
        })?;
        mark.ok_or(self.damaged())
    }

    /// Passes about `len` bytes of transactions to `each`, from an order number on, until that returns false.
    pub(crate) fn by_order(
        &mut self,
        order: u64,
        len: usize,
        buf: &mut Vec<u8>,
        each: &mut dyn FnMut(&[u8], &TransactionView<'_>) -> bool,
    ) -> Result<(), Fault> {
        // `next` is the order number of the record at `offset`.
        let (mut next, mut offset) = self.seek(order, buf)?;
        // The index leads to an earlier record, so it may take several reads to come to the one that is wanted.
        while next <= order {
            self.read_through(offset, 0, len, buf)?;
            let mut left = &buf[..];
            // A record that is cut off waits for the next read.
            while format::has_record(left) {
                let found = format::record(&self.name, offset, left).filter(|it| it.transaction.order.get() == next);
                let Sound { encoded, transaction } = found.ok_or(self.damaged())?;
                if next >= order && !each(encoded, &transaction) {
                    return Ok(());
                }
                let len = format::CHECK_LEN + encoded.len();
                left = &left[len..];
                next += 1;
                offset += format::narrow(len);
            }
            if left.len() == buf.len() {
                // The records end before the number that the name promises.
                return Err(self.damaged());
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
        // Transactions that lie near each other share one read, but at most 64, which limits the buffer.
        let close = offsets.chunk_by(|one, next| one <= next && next - one <= NEAR);
        for group in close.flat_map(|group| group.chunks(64)) {
            let last = group[group.len() - 1] - group[0];
            self.read_through(group[0], last as usize, 0, buf)?;
            mutate!(ReadRestOfLongRecord => buf.truncate(last as usize + SHORT_RECORD_MAX));
            for offset in group {
                let bytes = buf.get((offset - group[0]) as usize..).unwrap_or_default();
                let Sound { encoded, transaction } =
                    format::record(&self.name, *offset, bytes).ok_or(self.damaged())?;
                if !each(encoded, &transaction) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// A participant's transactions in this file.
    pub(crate) fn run(&mut self, id: NodeId) -> Result<Option<Run>, Fault> {
        if let Some(writer) = self.writer {
            return Ok(writer.runs.get(&id.get()).copied());
        }
        let mut low = 0;
        let mut high = self.layout.participants;
        while low < high {
            let middle = low + (high - low) / 2;
            let at = self.layout.runs_at() + RUN_WORDS * middle;
            match self.word(at)?.cmp(&id.get()) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => {
                    // After the id come both halves of the first sequence number, the first offset's place, and the
                    // count.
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
        // An open file's offsets link only backwards, so walk from the run's end back to `seq`.
        let all: Vec<u32> = writer.backwards(run).take((run.count - skipped) as usize).collect();
        Ok(all.into_iter().rev().take(most).collect())
    }

    /// How many ids and participants the index of a closed file has.
    pub(crate) const fn key_count(&self) -> usize {
        (self.layout.count + self.layout.participants) as usize
    }

    /// Passes on the hash of each id in a closed file.
    pub(crate) fn each_id_hash(&mut self, mut each: impl FnMut(u32)) -> Result<(), Fault> {
        (0..self.layout.count).try_for_each(|entry| self.word(self.layout.ids_at() + 2 * entry).map(&mut each))
    }

    /// Passes on each participant of a closed file.
    pub(crate) fn each_participant(&mut self, mut each: impl FnMut(NodeId)) -> Result<(), Fault> {
        let runs_at = self.layout.runs_at();
        (0..self.layout.participants)
            .try_for_each(|row| self.word(runs_at + RUN_WORDS * row).map(NodeId::new).map(&mut each))
    }

    /// The offsets of the transactions that may have this id, rising.
    pub(crate) fn candidates(&mut self, tx: TxId) -> Result<Vec<u32>, Fault> {
        let hash = format::hash_of(self.name.salt, tx);
        if let Some(writer) = self.writer {
            return Ok(writer.ids.iter().filter(|id| id.hash == hash).map(|id| id.offset).collect());
        }
        let mut found = Vec::new();
        let bucket = self.layout.buckets_at() + self.layout.bucket(hash);
        // A bucket ends where the next begins. Each of its entries is two words: a hash and an offset.
        for entry in self.word(bucket)?..self.word(bucket + 1)?.min(self.layout.count) {
            let at = self.layout.ids_at() + 2 * entry;
            if self.word(at)? == hash {
                found.push(self.word(at + 1)?);
            }
        }
        Ok(found)
    }
}
