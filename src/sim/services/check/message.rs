//! Reads votes without the library's parser, so that the checks share no mistake with it.
use std::ops::Range;

use ordain_types::{NodeId, OrderNo};
use ordain_wire::data::votes;

use crate::services::cluster::Ordered;

/// The head of a message in a vote sequence, by `docs/reference/vote-format.md`.
pub(super) struct Message<'a> {
    pub(super) service: NodeId,
    pub(super) replica: &'a str,
    pub(super) kind: char,
    pub(super) call: Option<OrderNo>,
    /// The calls that it votes on, by their numbers in the service's sequence.
    pub(super) votes_on: Range<u64>,
}

impl<'a> Message<'a> {
    pub(super) fn of(ordered: &'a Ordered) -> Option<Self> {
        let service = votes::voter(ordered.participants.iter().copied(), &ordered.data)?;
        // The magic is followed by one byte for the format.
        let (name_len, rest) = ordered.data[votes::MAGIC.len() + 1..].split_first()?;
        let (name, rest) = rest.split_at(usize::from(*name_len));
        // Six numbers that the checks do not need lie between the name and the kind.
        let (kind, body) = rest[6 * 8..].split_first()?;
        let word = |index: usize| body.as_chunks().0.get(index).copied().map(u64::from_le_bytes);
        // A call is its number in the sequence, then its order number. A yes has its last call, then its first's
        // number.
        let call = word(1).map(OrderNo::new);
        let votes_on = match kind {
            b'Y' => word(2)?..word(0)? + 1,
            b'N' | b'V' => word(0)?..word(0)? + 1,
            _ => 0..0,
        };
        Some(Self { service, replica: str::from_utf8(name).ok()?, kind: char::from(*kind), call, votes_on })
    }
}
