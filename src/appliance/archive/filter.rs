//! R-FILTER: a Bloom filter of the ids and the participants of a closed file. With these, a search opens only the files
//! that may have what it looks for.
//!
//! **Why split blocks.** A search asks thousands of filters. Each answer takes one cache line and no branch, so the
//! processor fetches many of them at once.
//! **Invariant**: a filter is made from all of a file's index, after that has passed its checksums. So it never hides a
//! transaction. A file without a filter is simply opened.
//! **Limits**: [`FILTERS_BYTES`] for all filters, which go to the newest files.
//! **Not here**: when filters are made and dropped (`store::upkeep`).

use ordain_types::NodeId;
use sbbf_rs_safe::Filter as BloomFilter;
use xxhash_rust::xxh3::xxh3_64;

use crate::files::{Fault, Files};
use crate::segment::Segment;

/// The most memory of all filters. It is enough for 12 million transactions.
pub(crate) const FILTERS_BYTES: usize = 48 << 20;
/// With so many, a search opens one in about 25,000 files in vain.
const BITS_PER_KEY: usize = 32;

/// What is known of a closed file's contents without opening it.
#[derive(Debug, Default)]
pub(crate) enum Filter {
    #[default]
    Due,
    /// The file is too old for the memory.
    Absent,
    Ready(BloomFilter),
}

/// An id or a participant, as a filter takes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key(u64);

impl Key {
    /// `hash` is the id's hash in the file's index.
    #[inline]
    pub(crate) fn of_id(hash: u32) -> Self {
        // The filter needs all 64 bits to vary.
        Self(u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(crate) fn of_participant(id: NodeId) -> Self {
        Self(xxh3_64(&id.get().to_le_bytes()))
    }
}

impl Filter {
    /// Whether the file is known to lack this key.
    #[inline]
    pub(crate) fn excludes(&self, key: Key) -> bool {
        matches!(self, Self::Ready(filter) if !filter.contains_hash(key.0))
    }

    pub(crate) fn bytes(&self) -> usize {
        if let Self::Ready(filter) = self { filter.as_bytes().len() } else { 0 }
    }

    pub(crate) fn of<F: Files>(segment: &mut Segment<'_, F>) -> Result<Self, Fault> {
        let mut filter = BloomFilter::new(BITS_PER_KEY, segment.key_count());
        let mut insert = |key: Key| {
            filter.insert_hash(key.0);
        };
        segment.each_id_hash(|hash| insert(Key::of_id(hash)))?;
        segment.each_participant(|id| insert(Key::of_participant(id)))?;
        Ok(Self::Ready(filter))
    }
}
