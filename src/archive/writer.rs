//! Writes one file: its records as they come, and at its end the index that was kept in memory until then.
//!
//! **Limits**: the size that the caller gives, and [`PARTS_MAX`] participants of all transactions together.

use std::io;

use hashbrown::HashMap;
use ordain_types::{NodeId, Timestamp};

use crate::files::Files;
use crate::format::{self, CHECK_LEN, HEADER_LEN, Layout, MARK_EVERY, PAGE_LEN, PAGE_WORDS, RUN_WORDS};
use crate::name::{Kind, Name};

/// It bounds the memory of the index.
const PARTS_MAX: usize = 1 << 18;

/// A participant's consecutive transactions in one file. If its sequence begins again, only the last run counts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Run {
    pub(crate) first: u64,
    pub(crate) count: u32,
    /// In a closed file, where its offsets begin among all. In an open one, where its last is.
    pub(crate) at: u32,
}

impl Run {
    pub(crate) fn end(self) -> u64 {
        self.first.saturating_add(self.count.into())
    }
}

#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) name: Name,
    pub(crate) len: u32,
    /// The last order number and its timestamp; the last that is synced.
    pub(crate) last: u64,
    pub(crate) ts: Timestamp,
    pub(crate) synced: u64,
    /// The hash of each transaction's id, and its offset.
    pub(crate) ids: Vec<(u32, u32)>,
    pub(crate) runs: HashMap<u32, Run>,
    /// The offset of each part, and where the participant's part before it is.
    parts: Vec<(u32, u32)>,
}

fn narrow(count: usize) -> u32 {
    u32::try_from(count).expect("a file is far smaller")
}

impl Writer {
    pub(crate) fn create(files: &mut impl Files, name: Name) -> io::Result<Self> {
        files.create(&name)?;
        files.append(&name, &format::header(&name))?;
        let ((ts, ids, runs, parts), last) = (Default::default(), name.first - 1);
        Ok(Self { name, len: HEADER_LEN, last, ts, synced: last, ids, runs, parts })
    }

    /// No less than the size of the closed file, with one more record of this length.
    fn size_with(&self, len: usize, parts: usize) -> u64 {
        let words =
            3 * (self.ids.len() + 1) + self.parts.len() + parts + RUN_WORDS as usize * (self.runs.len() + parts);
        u64::from(self.len) + (len + 4 * words + words / 32 + 64) as u64
    }

    /// Seals and writes the records that follow the last, as long as the file stays within `size`. Returns their bytes.
    /// `restarts` is told of each sequence that begins.
    pub(crate) fn append(
        &mut self,
        files: &mut impl Files,
        records: &mut [u8],
        size: u64,
        restarts: &mut dyn FnMut(NodeId),
    ) -> io::Result<usize> {
        let mut at = 0;
        while let Some(len) = format::record_len(&records[at..])
            && let Some(block) = records.get_mut(at..at + len)
            && let Some(it) = format::view(&block[CHECK_LEN..])
            && it.order.get() == self.last + 1
            && (self.ids.is_empty() || (self.size_with(len, it.parts().len()) <= size && self.parts.len() < PARTS_MAX))
        {
            self.ids.push((format::hash_of(self.name.salt, it.tx), self.len));
            for (id, seq) in it.parts() {
                let run = self.runs.entry(id.get()).or_default();
                if run.end() != seq.get() {
                    *run = Run { first: seq.get(), ..Run::default() };
                }
                if seq.get() == 1 {
                    restarts(id);
                }
                self.parts.push((self.len, run.at));
                (run.count, run.at) = (run.count + 1, narrow(self.parts.len() - 1));
            }
            (self.last, self.ts) = (it.order.get(), it.ts);
            format::seal(self.name.salt, self.len, block);
            (self.len, at) = (self.len + narrow(len), at + len);
        }
        files.append(&self.name, &records[..at])?;
        Ok(at)
    }

    pub(crate) fn sync(&mut self, files: &mut impl Files) -> io::Result<()> {
        if self.synced < self.last {
            files.sync(&self.name)?;
            self.synced = self.last;
        }
        Ok(())
    }

    /// The offsets of a run, from its last to its first.
    pub(crate) fn backwards(&self, run: Run) -> impl Iterator<Item = u32> {
        let parts = std::iter::successors(Some(self.parts[run.at as usize]), |(_, at)| Some(self.parts[*at as usize]));
        parts.take(run.count as usize).map(|(offset, _)| offset)
    }

    fn index(&self) -> (Layout, Vec<u32>) {
        let mut runs: Vec<(u32, Run)> = self.runs.iter().map(|(id, run)| (*id, *run)).collect();
        runs.sort_unstable_by_key(|(id, _)| *id);
        let parts = runs.iter().map(|(_, run)| run.count).sum();
        let layout = Layout { end: self.len, count: narrow(self.ids.len()), participants: narrow(runs.len()), parts };
        let mut words = Vec::with_capacity(layout.words());
        words.extend(self.ids.iter().step_by(MARK_EVERY as usize).map(|(_, offset)| *offset));

        // A counting sort of the ids by bucket.
        let mut starts = vec![0; layout.buckets() as usize + 1];
        self.ids.iter().for_each(|(hash, _)| starts[layout.bucket(*hash) as usize + 1] += 1);
        (1..starts.len()).for_each(|bucket| starts[bucket] += starts[bucket - 1]);
        words.extend(&starts);
        words.resize(layout.runs_at() as usize, 0);
        for &(hash, offset) in &self.ids {
            let next = &mut starts[layout.bucket(hash) as usize];
            words[(layout.ids_at() + 2 * *next) as usize..][..2].copy_from_slice(&[hash, offset]);
            *next += 1;
        }

        let mut at = 0;
        for &(id, Run { first, count, .. }) in &runs {
            let bytes = first.to_le_bytes();
            words.extend([id, format::word(&bytes, 0), format::word(&bytes, 1), at, count]);
            at += count;
        }
        for (_, run) in runs {
            let start = words.len();
            words.extend(self.backwards(run));
            words[start..].reverse();
        }
        (layout, words)
    }

    /// Adds the index, and gives the file its final name. Returns that, and its size.
    pub(crate) fn close(self, files: &mut impl Files) -> io::Result<(Name, u64)> {
        let (layout, words) = self.index();
        let mut bytes = Vec::with_capacity((words.len() / PAGE_WORDS + 2) * PAGE_LEN);
        for page in words.chunks(PAGE_WORDS).chain([&[layout.end, layout.participants, layout.parts][..]]) {
            let start = bytes.len();
            bytes.extend([0; CHECK_LEN].into_iter().chain(page.iter().flat_map(|word| word.to_le_bytes())));
            format::seal(!self.name.salt, self.len + narrow(start), &mut bytes[start..]);
        }
        files.append(&self.name, &bytes)?;
        files.sync(&self.name)?;
        let closed = Name { last: self.last, ts: self.ts, kind: Kind::Closed, ..self.name };
        files.rename(&self.name, &closed)?;
        Ok((closed, layout.file_len()))
    }
}
