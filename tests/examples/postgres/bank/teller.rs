//! The Tx host: sends a transfer, and learns its outcome. It keeps no state, so it may die at any moment.

use ordain::{AsyncClient, AsyncOutcomes, OrderError, SendError, Ticket, TxId};

use super::Result;
use super::outcomes::{CREDITED, DEBITED, is_paid};
use super::transfer::{Transfer, shard_of};

pub(crate) struct Teller {
    pub(crate) ordain: AsyncClient,
    pub(crate) outcomes: AsyncOutcomes,
}

impl Teller {
    /// Once this has returned, the transfer will be applied at both shards, whatever crashes. After an error, call it
    /// again only with the same id.
    pub(crate) async fn send(&self, tx: TxId, transfer: Transfer) -> Result<Ticket> {
        loop {
            match self.ordain.send(tx, &transfer.shards(), &transfer.encode()).await {
                Ok(place) => return Ok(place.ticket()),
                // It may have a place. A retry with the same id gets that one, never a second.
                Err(SendError::Order(OrderError::Deadline(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until both shards have committed the transfer. Returns whether it was paid.
    pub(crate) async fn outcome(&self, ticket: &Ticket, transfer: Transfer) -> Result<bool> {
        let debit = is_paid(&self.outcomes, ticket, shard_of(transfer.from), DEBITED);
        let credit = is_paid(&self.outcomes, ticket, shard_of(transfer.to), CREDITED);
        let (paid, _) = tokio::try_join!(debit, credit)?;
        Ok(paid)
    }
}
