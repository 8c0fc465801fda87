//! The servers of the cluster as one of them sees it: how many there are, and what a majority is.
//!
//! **Invariants**: n is fixed for the life of an instance, and a majority is a majority of all n, also of those that are
//! down. So any two majorities intersect, within an epoch and across epochs.
use crate::types::{SERVERS_MAX, ServerId, ServerSet, majority_of};

/// This server's id and the size of its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quorum {
    me: ServerId,
    servers: usize,
}

impl Quorum {
    pub(crate) const fn new(me: ServerId, servers: usize) -> Self {
        Self { me, servers }
    }

    pub(crate) const fn me(self) -> ServerId {
        self.me
    }

    /// n.
    pub(crate) const fn servers(self) -> usize {
        self.servers
    }

    pub(crate) const fn majority(self) -> usize {
        majority_of(self.servers)
    }

    pub(crate) const fn is_majority(self, set: ServerSet) -> bool {
        set.len() >= self.majority()
    }

    pub(crate) const fn all(self) -> ServerSet {
        ServerSet::all(self.servers)
    }

    /// All servers but this one.
    pub(crate) const fn peers(self) -> ServerSet {
        self.all().without(self.me)
    }
}

/// The values in ascending order, by a sorting network: every header causes a sort, and a general one mispredicts.
#[inline]
pub(super) fn sorted<T: Copy + Ord>(mut values: [T; SERVERS_MAX]) -> [T; SERVERS_MAX] {
    macro_rules! order {
        ($($low:literal $high:literal),+) => {
            $((values[$low], values[$high]) = (values[$low].min(values[$high]), values[$low].max(values[$high]));)+
        };
    }
    order!(0 1, 2 3, 4 5, 0 2, 1 3, 4 6, 1 2, 5 6, 0 4, 1 5, 2 6, 2 4, 3 5, 1 2, 3 4, 5 6);
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A network that sorts all sequences of two values sorts any sequence.
    #[test]
    fn the_network_sorts() {
        for bits in 0..1_u32 << SERVERS_MAX {
            let values = sorted(core::array::from_fn(|at| bits >> at & 1));
            assert!(values.is_sorted() && values.iter().sum::<u32>() == bits.count_ones(), "{bits:b}");
        }
    }
}
