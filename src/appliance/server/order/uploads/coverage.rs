//! Tracks which bytes of an upload have come. Attempts may be cut differently, so it counts bytes and not pieces.
use std::ops::Range;

use ordain_types::LONG_DATA_MAX;

const WORD: usize = u64::BITS as usize;

#[derive(Debug)]
pub(super) struct Coverage {
    /// One bit for each byte.
    words: Vec<u64>,
    missing: usize,
}

impl Coverage {
    pub(super) const BYTES: usize = LONG_DATA_MAX.div_ceil(WORD) * size_of::<u64>();

    pub(super) fn new() -> Self {
        Self { words: Vec::with_capacity(LONG_DATA_MAX.div_ceil(WORD)), missing: 0 }
    }

    /// Begins again, with all of `total` bytes missing.
    pub(super) fn reset(&mut self, total: usize) {
        self.words.clear();
        self.words.resize(total.div_ceil(WORD), 0);
        self.missing = total;
    }

    /// Marks these bytes as present, and returns how many of them were missing.
    pub(super) fn add(&mut self, bytes: Range<usize>) -> usize {
        let mut added = 0;
        let mut next = bytes.start;
        while next < bytes.end {
            let first_bit = next % WORD;
            let bits = (WORD - first_bit).min(bytes.end - next);
            let mask = u64::MAX >> (WORD - bits) << first_bit;
            let word = &mut self.words[next / WORD];
            added += (mask & !*word).count_ones() as usize;
            *word |= mask;
            next += bits;
        }
        self.missing -= added;
        added
    }

    /// The missing bytes of `total`, in ascending order.
    pub(super) fn gaps(&self, total: usize) -> impl Iterator<Item = Range<usize>> {
        // The usual upload is complete, and needs no search.
        let mut next = if self.is_complete() { total } else { 0 };
        std::iter::from_fn(move || {
            let start = self.first_set(next, |word| !word).filter(|start| *start < total)?;
            next = self.first_set(start, |word| word).unwrap_or(total);
            Some(start..next)
        })
    }

    /// The first byte from `from` on whose bit is set in the words that `map` gives.
    fn first_set(&self, from: usize, map: impl Fn(u64) -> u64) -> Option<usize> {
        let mut mask = u64::MAX << (from % WORD);
        for (index, word) in self.words.iter().enumerate().skip(from / WORD) {
            let bits = map(*word) & mask;
            if bits != 0 {
                return Some(index * WORD + bits.trailing_zeros() as usize);
            }
            mask = u64::MAX;
        }
        None
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.missing == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_count_each_byte_once() {
        let mut random = fastrand::Rng::with_seed(7);
        let mut coverage = Coverage::new();
        for total in [1_025, 1_088, 2_047, LONG_DATA_MAX] {
            coverage.reset(total);
            let mut present = vec![false; total];
            while present.contains(&false) {
                assert!(!coverage.is_complete());
                let middle = random.usize(0..total);
                let range = middle.saturating_sub(random.usize(0..512))..total.min(middle + random.usize(1..512));
                let missing = present[range.clone()].iter().filter(|is_present| !**is_present).count();
                assert_eq!(coverage.add(range.clone()), missing);
                present[range].fill(true);
                let absent = (0..total).filter(|byte| !present[*byte]);
                assert!(coverage.gaps(total).flatten().eq(absent));
            }
            assert!(coverage.is_complete());
        }
    }
}
