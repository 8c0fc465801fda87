//! Remembers the places that searches of the archive have found for late retries, so that each costs one read.
//!
//! A retry needs its place again when its session has recorded it, and whenever its client repeats it: after a lost
//! answer, or to have a later landmark checked (R-LANDMARK). By then, other searches have reused the cache's chunk.
//!
//! **Why a digest** (R-LONG-ARCHIVE). A retry only compares the data, so a place need not hold it, however long it is.
//! **Limits**: the latest [`PLACES_MAX`]. An older one is searched for again.

use std::collections::VecDeque;

use ordain_types::{Instance, NodeId, OrderNo, PARTICIPANTS_MAX, ParticipantSeq, Principal, Timestamp, TxId, mutate};
use ordain_wire::transaction::TransactionView;

const PLACES_MAX: usize = 128;

/// Asks for the first transaction with an id after an order number. Once there is one, the answer changes only if the
/// archive withdraws a file, or the ledger is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) instance: Instance,
    pub(super) tx: TxId,
    pub(super) after: OrderNo,
}

/// A digest of all that a sender has chosen. Two transactions with the same digest are copies of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contents(blake3::Hash);

impl Contents {
    pub(super) fn of(tx: TxId, participants: impl Iterator<Item = NodeId>, data: &[u8]) -> Self {
        mutate!(CompareDataOfLateRetry => let data = &data[..data.len().min(ordain_types::DATA_MAX)]);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&tx.bytes());
        // The length shows where the data ends, and the participants begin.
        hasher.update(&data.len().to_le_bytes());
        hasher.update(data);
        for id in participants {
            hasher.update(&id.get().to_le_bytes());
        }
        Self(hasher.finalize())
    }
}

/// What a late retry needs to know of an archived transaction.
#[derive(Clone, Debug)]
pub(super) struct ArchivedPlace {
    pub(super) order: OrderNo,
    pub(super) ts: Timestamp,
    pub(super) contents: Contents,
    pub(super) sender: Option<Principal>,
    /// The first `count` are used.
    parts: [(NodeId, ParticipantSeq); PARTICIPANTS_MAX],
    count: usize,
}

impl ArchivedPlace {
    fn of(transaction: &TransactionView<'_>) -> Self {
        let mut parts = [Default::default(); PARTICIPANTS_MAX];
        for (unused, part) in parts.iter_mut().zip(transaction.parts()) {
            *unused = part;
        }
        let contents = Contents::of(transaction.tx, transaction.parts().map(|(id, _)| id), transaction.data);
        let TransactionView { order, ts, sender, .. } = *transaction;
        Self { order, ts, contents, sender, parts, count: transaction.parts().len() }
    }

    /// Its participants and their sequence numbers.
    pub(super) fn parts(&self) -> &[(NodeId, ParticipantSeq)] {
        &self.parts[..self.count]
    }
}

/// The default has no memory, and is for a server that never searches.
#[derive(Debug, Default)]
pub(super) struct FoundPlaces {
    latest_first: VecDeque<(Query, ArchivedPlace)>,
}

impl FoundPlaces {
    pub(super) const BYTES: usize = PLACES_MAX * size_of::<(Query, ArchivedPlace)>();

    pub(super) fn with_buffers() -> Self {
        Self { latest_first: VecDeque::with_capacity(PLACES_MAX) }
    }

    /// What this query has found.
    pub(super) fn get(&self, query: Query) -> Option<&ArchivedPlace> {
        let (_, place) = self.latest_first.iter().find(|(known, _)| *known == query)?;
        Some(place)
    }

    /// Stores a result, in place of the oldest if need be.
    pub(super) fn remember(&mut self, query: Query, transaction: &TransactionView<'_>) -> &ArchivedPlace {
        self.latest_first.truncate(PLACES_MAX - 1);
        self.latest_first.push_front((query, ArchivedPlace::of(transaction)));
        let (_, place) = &self.latest_first[0];
        place
    }

    pub(super) fn clear(&mut self) {
        self.latest_first.clear();
    }
}
