//! R-SENDER: lets a reader retry a transaction that another principal has sent.
//!
//! The ledger refuses such a retry as `tx_differs` whatever its data is, so that a writer cannot test guesses. It can
//! make no exception, because it does not know the rights: each server has its own copy of them. So the server that
//! answers makes the exception, for a principal that could read the transaction anyway.
use ordain_types::{OrderNo, PARTICIPANTS_MAX, Participants, Refusal, TxId};

use super::digests::digest;
use super::in_flight::RequestKey;
use crate::interface::io::Outbox;
use crate::ledger::{Ledger, Why};

/// The place to give a request that the ledger has refused, if any. `body` is the request's [`digest`].
#[cold]
pub(crate) fn place_for_reader<W>(
    ledger: &Ledger,
    why: Why,
    key: RequestKey,
    tx: TxId,
    body: u64,
    out: &impl Outbox<W>,
) -> Option<OrderNo> {
    // In a sender's order, the ledger refuses all that follows a refused request, so the client must hear of it.
    if why != Refusal::TxDiffers.into() || key.request.is_in_order() {
        return None;
    }
    let order = ledger.by_tx(tx)?;
    let record = ledger.record(order).filter(|record| record.is_of_other_than(key.principal))?;
    if !record.parts().any(|part| out.may_read(key.principal, part.id)) {
        return None;
    }
    let mut ids = [[0; 4]; PARTICIPANTS_MAX];
    for (id, part) in ids.iter_mut().zip(record.parts()) {
        *id = part.id.get().to_le_bytes();
    }
    let participants = Participants::new(ids[..record.total().into()].as_flattened());
    (digest(participants, record.data()) == body).then_some(order)
}
