//! Remembers the places that searches of the archive have found for late retries, so that each costs one read.
//!
//! A retry needs its place again when its session has recorded it, and whenever its client repeats it: after a lost
//! answer, or to have a later landmark checked (R-LANDMARK). By then, other searches have reused the cache's chunk.
//!
//! **Limits**: the latest [`PLACES_MAX`]. An older one is searched for again.

use std::collections::VecDeque;

use ordain_types::{Instance, OrderNo, TxId, mutate};
use ordain_wire::transaction::TRANSACTION_MAX;

const PLACES_MAX: usize = 128;

/// Asks for the first transaction with an id after an order number. Once there is one, the answer changes only if the
/// archive withdraws a file, or the ledger is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) instance: Instance,
    pub(super) tx: TxId,
    pub(super) after: OrderNo,
}

#[derive(Debug)]
struct Place {
    /// `None` while the buffer is unused.
    query: Option<Query>,
    /// Encoded as the archive gives it.
    transaction: Vec<u8>,
}

/// The default has no buffers, and so remembers nothing.
#[derive(Debug, Default)]
pub(super) struct FoundPlaces {
    latest_first: VecDeque<Place>,
}

impl FoundPlaces {
    pub(super) const BYTES: usize = PLACES_MAX * (size_of::<Place>() + TRANSACTION_MAX);

    pub(super) fn with_buffers() -> Self {
        let unused = |_| Place { query: None, transaction: Vec::with_capacity(TRANSACTION_MAX) };
        Self { latest_first: (0..PLACES_MAX).map(unused).collect() }
    }

    /// The encoded transaction that this query has found.
    pub(super) fn get(&self, query: Query) -> Option<&[u8]> {
        mutate!(RememberFoundPlaces => return None);
        let place = self.latest_first.iter().find(|place| place.query == Some(query))?;
        Some(&place.transaction)
    }

    /// Stores a result in the buffer of the oldest.
    pub(super) fn remember(&mut self, query: Query, transaction: &[u8]) {
        debug_assert!(transaction.len() <= TRANSACTION_MAX, "a search finds one transaction");
        let Some(mut place) = self.latest_first.pop_back() else { return };
        place.query = Some(query);
        place.transaction.clear();
        place.transaction.extend_from_slice(transaction);
        self.latest_first.push_front(place);
    }

    pub(super) fn clear(&mut self) {
        for place in &mut self.latest_first {
            place.query = None;
        }
    }
}
