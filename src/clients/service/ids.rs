//! Recognises a call that has the id of an earlier one (R-ID-ONCE).
//!
//! **Why a key is not enough.** It has 63 bits, and a busy service stores ten billion ids in a week, so two of them
//! share a key every few hours. A true repeat also has its original's request hash. If only the key matches, the stored
//! record decides: its landmark has 16 more bits of the id.
use std::collections::HashMap;

use ordain_session::shared::batch::Transaction;
use ordain_types::{Span, TxId, mutate};
use ordain_wire::history::Landmark;

use crate::record::reason_of_repeat;
use crate::store::{Store, StoreError, StoredId};

pub(crate) const REUSED: &str = "an earlier call has this id, but other data, other participants or another sender; give each \
    call an id of its own, and repeat it unchanged";

/// The first 64 bits of a BLAKE3 hash.
pub(crate) fn first_word(hasher: &blake3::Hasher) -> u64 {
    u64::from_le_bytes(hasher.finalize().as_bytes().as_chunks().0[0])
}

/// A hash that SQL's signed integers can hold.
fn short_hash(hasher: &blake3::Hasher) -> i64 {
    (first_word(hasher) >> 1).cast_signed()
}

/// What a store keeps of a call's id.
pub(crate) fn id_of(call: &Transaction<'_>) -> StoredId {
    let mut hasher = blake3::Hasher::new();
    let key = short_hash(hasher.update(&call.tx.bytes()));
    hasher.update(&call.sender.unwrap_or_default().get().to_le_bytes());
    hasher.update(&(call.parts().len() as u64).to_le_bytes());
    for (participant, _) in call.parts() {
        hasher.update(&u64::from(participant.get()).to_le_bytes());
    }
    StoredId::new(key, short_hash(hasher.update(call.data)), call.order, call.ts)
}

/// What a call's id says about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// No earlier call has it, so it is stored with the call, whatever the outcome.
    New(StoredId),
    /// The call fails for this reason.
    Taken(String),
}

/// The ids of the calls that were looked up, but are not committed yet.
#[derive(Debug, Default)]
pub(crate) struct Ids {
    uncommitted: HashMap<TxId, StoredId>,
}

impl Ids {
    /// Identifies consecutive calls, which follow those that were looked up before.
    pub(crate) fn look_up(
        &mut self,
        store: &mut dyn Store,
        calls: &[Transaction<'_>],
        keep_results: Span,
    ) -> Result<Vec<Identity>, StoreError> {
        let ids: Vec<_> = calls.iter().map(id_of).collect();
        let keys: Vec<_> = ids.iter().map(|id| id.key).collect();
        let mut stored: HashMap<i64, Vec<StoredId>> = HashMap::new();
        for earlier in store.find_ids(&keys)? {
            // A store notices another writer only when it writes, and the vote comes before that. It would fail a call
            // as a repeat of itself.
            if earlier.order >= calls[0].order {
                let order = earlier.order;
                let text = format!(
                    "another process has applied transaction {order} to this store; give each replica its own store"
                );
                return Err(text.into());
            }
            stored.entry(earlier.key).or_default().push(earlier);
        }
        let mut identities = Vec::with_capacity(calls.len());
        for (call, id) in calls.iter().zip(ids) {
            let candidates = stored.get(&id.key).map_or(&[][..], Vec::as_slice);
            let reason = self.why_taken(store, call, id, candidates, keep_results)?;
            mutate!(ApplyIdOnce => let reason = None::<String>);
            if reason.is_none() {
                self.uncommitted.insert(call.tx, id);
            }
            identities.push(reason.map_or(Identity::New(id), Identity::Taken));
        }
        Ok(identities)
    }

    /// The reason with which a call fails if an earlier one has its id. `stored` are the stored ids with its key.
    fn why_taken(
        &self,
        store: &mut dyn Store,
        call: &Transaction<'_>,
        id: StoredId,
        stored: &[StoredId],
        keep_results: Span,
    ) -> Result<Option<String>, StoreError> {
        let uncommitted = self.uncommitted.get(&call.tx);
        let repeated = stored.iter().chain(uncommitted).filter(|earlier| earlier.request == id.request);
        if let Some(original) = repeated.map(|earlier| earlier.order).max() {
            return Ok(Some(reason_of_repeat(original)));
        }
        // Once the record has expired, nothing tells a reused id from another with the same key. Replicas delete records
        // at different times, so the timestamps decide.
        let has_record = |earlier: &&StoredId| call.ts.since(earlier.ts) <= keep_results;
        if uncommitted.filter(has_record).is_some() {
            return Ok(Some(REUSED.to_owned()));
        }
        for earlier in stored.iter().filter(has_record) {
            // The same id would give the same landmark at the earlier place.
            let landmark = Landmark::of(earlier.order, earlier.ts, call.tx);
            if store.find(earlier.order)?.is_some_and(|record| record.ticket.landmark == landmark) {
                return Ok(Some(REUSED.to_owned()));
            }
        }
        Ok(None)
    }

    /// The store finds this call's id from now on.
    pub(crate) fn on_committed(&mut self, call: &Transaction<'_>) {
        if self.uncommitted.get(&call.tx).is_some_and(|id| id.order == call.order) {
            self.uncommitted.remove(&call.tx);
        }
    }
}
