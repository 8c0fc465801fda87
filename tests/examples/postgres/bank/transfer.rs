//! A transfer as the data of a transaction, and which transactions count as transfers.

use ordain::{NodeId, Principal, Transaction};

pub(crate) const SHARDS: u32 = 3;

/// The participant that holds this account.
pub(crate) const fn shard_of(account: u32) -> NodeId {
    NodeId::new(1 + account % SHARDS)
}

/// It is paid if `from` has the amount at the transfer's place in the order. An account that was never used has 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) amount: u32,
}

impl Transfer {
    pub(crate) fn shards(self) -> Vec<NodeId> {
        let mut shards = vec![shard_of(self.from), shard_of(self.to)];
        shards.dedup();
        shards
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.from, self.to, self.amount].map(u32::to_be_bytes).concat()
    }

    /// `None`: skip it. This depends on nothing but the transaction, so all shards skip the same ones.
    pub(crate) fn decode(tx: &Transaction<'_>, tellers: &[Principal]) -> Option<Self> {
        let (&[from, to, amount], []) = tx.data.as_chunks() else { return None };
        let [from, to, amount] = [from, to, amount].map(u32::from_be_bytes);
        let transfer = Self { from, to, amount };
        // A shard that is not named would never see its half.
        let both_named = transfer.shards().iter().all(|shard| tx.parts().any(|(id, _)| id == *shard));
        (both_named && tellers.contains(&tx.sender?)).then_some(transfer)
    }
}
