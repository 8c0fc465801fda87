//! The outcomes that a shard gives a transfer. Other shards need them for their credits, and Tx hosts for their users.

use ordain::{AsyncOutcomes, NodeId, Ticket};

use super::Result;

/// Their numbers: the payer's shard has decided, or a shard has committed its entry.
pub(crate) const VERDICT: u8 = 0;
pub(crate) const DEBITED: u8 = 1;
pub(crate) const CREDITED: u8 = 2;

pub(crate) const fn encode(paid: bool) -> &'static [u8] {
    if paid { b"paid" } else { b"declined" }
}

/// Waits for an outcome, however long that shard is down.
pub(crate) async fn is_paid(outcomes: &AsyncOutcomes, ticket: &Ticket, shard: NodeId, number: u8) -> Result<bool> {
    match &outcomes.wait(ticket, shard, number).await?[..] {
        b"paid" => Ok(true),
        b"declined" => Ok(false),
        _ => Err(format!("shard {shard} has skipped transaction {}; compare its tellers", ticket.order()).into()),
    }
}
