//! A set of services, by the indices of their slots.

use super::SERVICES_MAX;

const WORD_BITS: usize = u64::BITS as usize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotSet([u64; SERVICES_MAX / WORD_BITS]);

impl SlotSet {
    /// The indices below `count`.
    pub(super) fn first(count: usize) -> Self {
        (0..count).collect()
    }

    pub(super) const fn contains(&self, index: usize) -> bool {
        self.0[index / WORD_BITS] & 1 << (index % WORD_BITS) != 0
    }

    pub(super) const fn insert(&mut self, index: usize) {
        self.0[index / WORD_BITS] |= 1 << (index % WORD_BITS);
    }

    pub(super) const fn remove(&mut self, index: usize) {
        self.0[index / WORD_BITS] &= !(1 << (index % WORD_BITS));
    }

    pub(super) const fn set(&mut self, index: usize, is_member: bool) {
        if is_member { self.insert(index) } else { self.remove(index) }
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self(core::array::from_fn(|word| self.0[word] | other.0[word]))
    }

    pub(super) fn without(self, other: Self) -> Self {
        Self(core::array::from_fn(|word| self.0[word] & !other.0[word]))
    }

    /// The lowest member from `start` on.
    pub(super) fn lowest_from(&self, start: usize) -> Option<usize> {
        let mut mask = u64::MAX << (start % WORD_BITS);
        for (number, word) in self.0.iter().enumerate().skip(start / WORD_BITS) {
            if word & mask != 0 {
                return Some(number * WORD_BITS + (word & mask).trailing_zeros() as usize);
            }
            mask = u64::MAX;
        }
        None
    }

    /// The members, lowest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> {
        core::iter::successors(self.lowest_from(0), |index| self.lowest_from(index + 1))
    }
}

impl FromIterator<usize> for SlotSet {
    fn from_iter<I: IntoIterator<Item = usize>>(indices: I) -> Self {
        let mut set = Self::default();
        for index in indices {
            set.insert(index);
        }
        set
    }
}
