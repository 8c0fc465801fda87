//! The Tx host: sends a transfer, and learns its outcome. It keeps no state, so it may die at any moment.

use ordain::{AsyncClient, OrderError, OrderNo, SendError, TxId};

use super::Result;
use super::outcomes::{Links, Side, Stage};
use super::transfer::{Transfer, shard_of};

pub(crate) struct Teller {
    pub(crate) ordain: AsyncClient,
    pub(crate) shards: Links,
}

impl Teller {
    /// Once this has returned, the transfer will be applied at both shards, whatever crashes. After an error, call it
    /// again only with the same id.
    pub(crate) async fn send(&self, tx: TxId, transfer: Transfer) -> Result<OrderNo> {
        loop {
            match self.ordain.send(tx, &transfer.shards(), &transfer.encode()).await {
                Ok(place) => return Ok(place.order),
                // It may have a place. A retry with the same id gets that one, never a second.
                Err(SendError::Order(OrderError::Deadline(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until both shards have committed the transfer. Returns whether it was paid.
    pub(crate) async fn outcome(&self, order: OrderNo, transfer: Transfer) -> Result<bool> {
        let debit = self.shards.ask(shard_of(transfer.from), (order, Side::Debit), Stage::Committed);
        let credit = self.shards.ask(shard_of(transfer.to), (order, Side::Credit), Stage::Committed);
        Ok(tokio::try_join!(debit, credit)?.0)
    }
}
