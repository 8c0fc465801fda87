//! Counts what each principal holds of a shared table or ring, for quotas.

/// A count for each key. Keys whose count is zero take no memory.
#[derive(Debug)]
pub(super) struct Tally<K>(Vec<(K, usize)>);

impl<K: Ord> Tally<K> {
    /// Allocates for this many keys at a time.
    pub(super) fn new(keys: usize) -> Self {
        Self(Vec::with_capacity(keys))
    }

    fn find(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    pub(super) fn get(&self, key: &K) -> usize {
        self.find(key).map_or(0, |at| self.0[at].1)
    }

    pub(super) fn add(&mut self, key: K) {
        match self.find(&key) {
            Ok(at) => self.0[at].1 += 1,
            Err(at) => self.0.insert(at, (key, 1)),
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        let Ok(at) = self.find(key) else { return };
        self.0[at].1 -= 1;
        if self.0[at].1 == 0 {
            self.0.remove(at);
        }
    }
}
