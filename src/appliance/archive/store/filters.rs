//! R-FILTER: keeps a Bloom filter of the ids and the participants of each closed file, so that a search opens only the
//! files that may have what it looks for.
//!
//! **Invariant**: a filter is made from all of a file's index, after that has passed its checksums. So it never hides a
//! transaction. A file without a filter is simply opened.
//! **Limits**: [`FILTERS_BYTES`] for all filters, which go to the newest files. Each view makes filters for up to
//! [`SLICE_FILES`] files or [`SLICE_KEYS`] keys, so that writes never wait long.

use fastbloom::BloomFilter;
use ordain_types::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::in_use::Index;
use super::state::Store;
use crate::files::{Fault, Files};
use crate::segment::Segment;

/// The most memory of all filters. It is enough for 11 million transactions.
pub const FILTERS_BYTES: usize = 32 << 20;
/// With these two, a search opens one in about 25,000 files in vain.
const BYTES_PER_KEY: usize = 3;
const HASHES: u32 = 8;
const SLICE_FILES: usize = 512;
const SLICE_KEYS: usize = 1 << 18;

/// What is known of a closed file's contents without opening it.
#[derive(Debug, Default)]
pub(super) enum Filter {
    #[default]
    Due,
    /// The file is too old for the memory, or its index could not be read.
    Absent,
    Ready(BloomFilter),
}

/// An id or a participant, as a filter takes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key(u64);

impl Key {
    /// `hash` is the id's hash in the file's index.
    #[inline]
    pub(super) fn of_id(hash: u32) -> Self {
        // The filter needs all 64 bits to vary.
        Self(u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(super) fn of_participant(id: NodeId) -> Self {
        Self(xxh3_64(&id.get().to_le_bytes()))
    }
}

impl Filter {
    /// Whether the file is known to lack this key.
    #[inline]
    pub(super) fn excludes(&self, key: Key) -> bool {
        matches!(self, Self::Ready(filter) if !filter.contains_hash(key.0))
    }

    fn bytes(&self) -> usize {
        if let Self::Ready(filter) = self { filter.num_bits() / 8 } else { 0 }
    }

    fn of<F: Files>(segment: &mut Segment<'_, F>) -> Result<Self, Fault> {
        let bits = 8 * BYTES_PER_KEY * segment.key_count();
        let mut filter = BloomFilter::with_num_bits(bits.max(64)).seed(&0).hashes(HASHES);
        segment.each_id_hash(|hash| _ = filter.insert_hash(Key::of_id(hash).0))?;
        segment.each_participant(|id| _ = filter.insert_hash(Key::of_participant(id).0))?;
        Ok(Self::Ready(filter))
    }
}

impl<F: Files> Store<F> {
    /// Makes some of the filters that are due, newest first, and drops those that no longer fit the memory.
    pub(super) fn update_filters(&mut self) {
        if !self.history.in_use.has_filters_due {
            return;
        }
        let mut bytes = 0;
        let mut made_files = 0;
        let mut made_bytes = 0;
        for index in (0..self.history.in_use.len()).rev() {
            let file = &self.history.in_use[index];
            if bytes < self.filters_bytes && matches!((&file.index, &file.filter), (Index::Closed, Filter::Due)) {
                if made_files == SLICE_FILES || made_bytes >= BYTES_PER_KEY * SLICE_KEYS {
                    return;
                }
                // Whoever needs the file will meet the same fault, and deal with it.
                let filter = self.look_into(index, |segment, _| Filter::of(segment)).unwrap_or(Filter::Absent);
                made_files += 1;
                made_bytes += filter.bytes();
                *self.history.in_use.filter_mut(index) = filter;
            }
            let filter = self.history.in_use.filter_mut(index);
            bytes += filter.bytes();
            if bytes >= self.filters_bytes {
                *filter = Filter::Absent;
            }
        }
        self.history.in_use.has_filters_due = false;
    }
}
