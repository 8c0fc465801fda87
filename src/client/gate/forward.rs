//! Converts a Tx host's answer into a forward, and a forward into a response for a participant's gate.
//!
//! ```
//! use ordain::client::gate::{Participant, Response};
//! use ordain::protocol::{Instance, NodeId, OrderNo, ParticipantSeq, Timestamp, TxId};
//! use ordain::wire::PAYLOAD_MIN;
//! use ordain::wire::auth::{ClusterKey, principal_id};
//! use ordain::wire::forward::{Forward, ForwardHead, ForwardWriter, Forwarded};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (participant, principal) = (NodeId::new(12), principal_id("bank-3")?);
//! // `ordain keygen --client bank-3 --participant 12 ..` writes it to a file for the participant.
//! let key = ClusterKey::from_bytes([1; 32]).principal(principal).forward(participant);
//!
//! // The Tx host: `Place::forward` does this with a place from its client.
//! let tx = TxId::new(*b"transaction 4711");
//! let (seq, order, ts) = (ParticipantSeq::new(1), OrderNo::new(1), Timestamp::new(7));
//! let response = Forwarded { seq, order, ts, tx, provisional: false, history: [] };
//! let mut buffer = [0; PAYLOAD_MIN];
//! let mut forward = ForwardWriter::new(&mut buffer, &ForwardHead { participant, instance: Instance::new(9), principal })?;
//! forward.put(&response)?;
//! let len = forward.seal(&key);
//!
//! // The participant.
//! let mut gate = Participant::new(participant, 1_024);
//! let forward = Forward::open(&buffer[..len], participant, |told| (told == principal).then_some(key))?;
//! for response in forward.responses() {
//!     gate.offer(&Response::forwarded(&forward.head(), response))?;
//! }
//! assert_eq!(gate.next().map(|released| released.place.tx), Some(tx));
//! # Ok(())
//! # }
//! ```
//!
//! **Not here**: the bytes, and whom a participant must trust ([`crate::wire::forward`]).

use std::iter::Copied;
use std::slice::Iter;

use super::{Place, Response};
use crate::client::tx_host;
use crate::types::{OrderNo, TxId};
use crate::wire::forward::{ForwardHead, Forwarded};

/// Builds the forward of transaction `tx` for the participant of `part`, from the place that the client returned.
#[must_use]
pub fn forwarded<'a>(
    tx: TxId,
    place: &tx_host::Place,
    part: &tx_host::PlacePart<'a>,
) -> Forwarded<Copied<Iter<'a, (OrderNo, TxId)>>> {
    Forwarded {
        seq: part.seq,
        order: place.order,
        ts: place.ts,
        tx,
        provisional: place.provisional,
        history: part.history.iter().copied(),
    }
}

impl<H> Response<H> {
    /// Converts a received forward into a response for the gate.
    #[must_use]
    pub fn forwarded(head: &ForwardHead, told: Forwarded<H>) -> Self {
        let Forwarded { seq, order, tx, provisional, history, .. } = told;
        Self { instance: head.instance, place: Place { seq, order, tx }, provisional, history }
    }
}
