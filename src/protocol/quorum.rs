//! Sorts one value for each place, without a branch.
//!
//! **Why.** Every header causes such a sort, and the processor mispredicts the branches of a general one.
use crate::types::SERVERS_MAX;

/// The values in ascending order, by a sorting network of 16 comparisons.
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
