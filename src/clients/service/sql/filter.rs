//! A Bloom filter of keys that are hashes already. All bits of a key lie in one word, so a test loads only that.
//!
//! **Limit.** It takes at most 32 KiB. While it has room, it passes less than one in a hundred absent keys.

const KEYS_PER_WORD: usize = 4;
const WORDS_MIN: usize = 16;
const WORDS_MAX: usize = 4_096;
/// How many keys the largest filter has room for.
pub(super) const ROOM_MAX: usize = WORDS_MAX * KEYS_PER_WORD;

pub(super) struct Filter {
    words: Vec<u64>,
    count: usize,
}

impl Filter {
    /// It has room for as many keys again, up to [`ROOM_MAX`].
    pub(super) fn of(keys: &[i64]) -> Self {
        let words = (2 * keys.len() / KEYS_PER_WORD).clamp(WORDS_MIN, WORDS_MAX);
        let mut filter = Self { words: vec![0; words], count: 0 };
        for key in keys {
            filter.add(*key);
        }
        filter
    }

    /// The index of the key's word, and its four bits there. The key's highest bits are left to the caller.
    fn place_of(&self, key: i64) -> (usize, u64) {
        let key = key.cast_unsigned();
        // The lowest 24 bits are four numbers of 6 bits, each of which picks a bit. The next 24 pick the word.
        let bits = [0, 6, 12, 18].iter().fold(0, |bits, shift| bits | 1 << (key >> shift & 63));
        let index = (key >> 24 & 0xff_ffff) as usize % self.words.len();
        (index, bits)
    }

    pub(super) fn add(&mut self, key: i64) {
        let (index, bits) = self.place_of(key);
        self.words[index] |= bits;
        self.count += 1;
    }

    pub(super) fn may_have(&self, key: i64) -> bool {
        let (index, bits) = self.place_of(key);
        self.words[index] & bits == bits
    }

    pub(super) const fn is_full(&self) -> bool {
        self.count > self.words.len() * KEYS_PER_WORD
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

    use super::*;

    fn keys(numbers: std::ops::Range<usize>) -> Vec<i64> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        numbers.map(|number| (hasher.hash_one(number) >> 1).cast_signed()).collect()
    }

    #[test]
    fn a_filter_passes_all_its_keys_and_few_others() {
        for count in [100, 1_000, ROOM_MAX / 2] {
            let mut filter = Filter::of(&keys(0..count));
            for key in keys(count..2 * count) {
                filter.add(key);
            }
            assert!(!filter.is_full());
            assert!(keys(0..2 * count).into_iter().all(|key| filter.may_have(key)));
            let passed = keys(ROOM_MAX..ROOM_MAX + 10_000).into_iter().filter(|key| filter.may_have(*key)).count();
            assert!(passed < 100, "{passed} pass a filter of {count}");
            filter.add(0);
            assert!(filter.is_full());
        }
    }
}
