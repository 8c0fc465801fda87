//! The files that are in use.
//!
//! **Invariant**: they are sorted, and no two have a number in common.

use std::ops::{Deref, RangeInclusive};

use ordain_types::{NodeId, Timestamp};

use crate::filter::Filter;
use crate::holdings::Extent;
use crate::name::Name;
use crate::numbers::Numbers;
use crate::writer::{Run, Writer};

/// Where a file's index is.
#[derive(Debug)]
pub(super) enum Index {
    /// In the file, which is closed and synced.
    Closed,
    /// With the feed's writer.
    Head,
    /// Here. The file is a spare, which is read in place while the disk takes no writes.
    Borrowed(Box<Writer>),
}

#[derive(Debug)]
pub(super) struct FileInUse {
    pub(super) name: Name,
    pub(super) extent: Extent,
    /// 0 if it is borrowed, since the spare counts.
    pub(super) size: u64,
    pub(super) index: Index,
    pub(super) filter: Filter,
    /// What it has of the participant whose sequence was checked last.
    pub(super) known_run: Option<(NodeId, Option<Run>)>,
}

impl FileInUse {
    pub(super) const fn new(name: Name, extent: Extent, size: u64, index: Index) -> Self {
        Self { name, extent, size, index, filter: Filter::Due, known_run: None }
    }

    pub(super) const fn closed(name: Name, size: u64, first_ts: Timestamp) -> Self {
        let extent = Extent { first: name.first, last: name.last, first_ts: Some(first_ts), last_ts: name.ts };
        Self::new(name, extent, size, Index::Closed)
    }

    pub(super) const fn numbers(&self) -> RangeInclusive<u64> {
        self.extent.first..=self.extent.last
    }

    pub(super) const fn is_closed(&self) -> bool {
        matches!(self.index, Index::Closed)
    }
}

#[derive(Debug, Default)]
pub(super) struct FilesInUse {
    files: Vec<FileInUse>,
    numbers: Numbers,
    bytes: u64,
    /// A file has come into use since all filters were last made.
    pub(super) has_filters_due: bool,
}

impl Deref for FilesInUse {
    type Target = [FileInUse];

    fn deref(&self) -> &[FileInUse] {
        &self.files
    }
}

impl FilesInUse {
    pub(super) const fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The index of the file that has this number, or else of the first after it.
    pub(super) fn seek(&self, order: u64) -> usize {
        self.files.partition_point(|file| file.extent.last < order)
    }

    pub(super) fn has_any(&self, numbers: &RangeInclusive<u64>) -> bool {
        self.files.get(self.seek(*numbers.start())).is_some_and(|file| file.extent.first <= *numbers.end())
    }

    /// Whether closed files have all these numbers.
    pub(super) fn has_closed(&self, numbers: &RangeInclusive<u64>) -> bool {
        let has_all = self.numbers.range_of(*numbers.start()).is_some_and(|held| held.end() >= numbers.end());
        let later = self.files[self.seek(*numbers.start())..].iter();
        has_all && later.take_while(|file| file.extent.first <= *numbers.end()).all(FileInUse::is_closed)
    }

    pub(super) fn insert(&mut self, file: FileInUse) {
        assert!(!file.numbers().is_empty(), "{} is empty", file.name);
        assert!(!self.has_any(&file.numbers()), "{} overlaps a file in use", file.name);
        self.numbers.insert(file.numbers());
        self.bytes += file.size;
        self.has_filters_due |= file.is_closed();
        self.files.insert(self.seek(file.extent.first), file);
    }

    pub(super) fn remove(&mut self, name: &Name) -> Option<FileInUse> {
        let index = self.seek(name.first);
        if self.files.get(index)?.name != *name {
            return None;
        }
        let file = self.files.remove(index);
        self.numbers = self.numbers.without(&file.numbers().into());
        self.bytes -= file.size;
        Some(file)
    }

    pub(super) fn filter_mut(&mut self, index: usize) -> &mut Filter {
        &mut self.files[index].filter
    }

    pub(super) fn note_run(&mut self, index: usize, participant: NodeId, run: Option<Run>) {
        self.files[index].known_run = Some((participant, run));
    }
}
