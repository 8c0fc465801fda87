//! [`Ticket`]: names a transaction, and who may know its outcomes.
//!
//! **Format.** `t1-PARTICIPANTS-SENDER-LANDMARK`. The landmark has a fixed length and comes last, so a text that was
//! cut short is invalid. It has no instance, so it outlives a restore that keeps its transaction.
use std::fmt;
use std::str::FromStr;

use ordain_types::{NodeId, OrderNo, PARTICIPANTS_MAX, Principal, Timestamp, TxId};
use ordain_wire::history::Landmark;

use super::batch::Transaction;
use super::outcome_error::OutcomeError;
use super::short_list::ShortList;

/// Names an ordered transaction, to ask for its outcome or to give one. It comes from `Place::ticket` or
/// [`Transaction::ticket`], and is no secret. Its text is opaque ASCII, which the clients of all languages read.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Ticket {
    #[doc(hidden)]
    pub landmark: Landmark,
    #[doc(hidden)]
    pub sender: Option<Principal>,
    #[doc(hidden)]
    pub participants: ShortList<NodeId>,
}

impl Ticket {
    /// The length that no ticket's text exceeds. With two participants it has at most 72 characters.
    pub const LEN_MAX: usize = 767;

    #[doc(hidden)]
    pub fn new((order, ts, tx): (u64, u64, TxId), sender: u64, participants: impl IntoIterator<Item = u32>) -> Self {
        Self {
            landmark: Landmark::of(OrderNo::new(order), Timestamp::new(ts), tx),
            sender: (sender != 0).then_some(Principal::new(sender)),
            participants: participants.into_iter().take(PARTICIPANTS_MAX).map(NodeId::new).collect(),
        }
    }

    /// The transaction's order number.
    #[must_use]
    pub const fn order(&self) -> OrderNo {
        self.landmark.order
    }

    #[doc(hidden)]
    pub fn check_names(&self, id: NodeId) -> Result<(), OutcomeError> {
        if self.participants.contains(&id) { Ok(()) } else { Err(OutcomeError::NotNamed(id)) }
    }

    /// R-OUTCOME: whether an asker may know the outcome. Its server vouches that it may read the participant
    /// `readable`, or with `None` only that it may write.
    #[doc(hidden)]
    #[must_use]
    pub fn admits(&self, asker: Principal, readable: Option<NodeId>) -> bool {
        match readable {
            Some(participant) => self.participants.contains(&participant),
            // If the ticket does not name the sender, nothing tells that writer from the others.
            None => self.sender == Some(asker),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let fields: Vec<_> = ordain_types::typed::value(text).splitn(4, '-').collect();
        let ["t1", ids, sender, landmark] = fields[..] else { return None };
        let ids = ids.splitn(PARTICIPANTS_MAX, '.').map(|id| id.parse().ok()).collect::<Option<Vec<_>>>()?;
        let ticket = Self::new(Default::default(), u64::from_str_radix(sender, 16).ok()?, ids);
        Some(Self { landmark: Landmark::parse(landmark)?, ..ticket })
    }
}

impl Transaction<'_> {
    /// The ticket with which to give an outcome, or to wait for another participant's.
    #[must_use]
    pub fn ticket(&self) -> Ticket {
        let sender = self.sender.unwrap_or_default().get();
        let ids = self.parts().map(|(id, _)| id.get());
        Ticket::new((self.order.get(), self.ts.get(), self.tx), sender, ids)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<_> = self.participants.iter().map(|id| id.get().to_string()).collect();
        write!(f, "t1-{}-{:x}-{}", ids.join("."), self.sender.unwrap_or_default().get(), self.landmark)
    }
}

impl FromStr for Ticket {
    type Err = OutcomeError;

    fn from_str(text: &str) -> Result<Self, OutcomeError> {
        Self::parse(text).ok_or(OutcomeError::InvalidTicket)
    }
}

ordain_types::debug_as_text!(Ticket);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_text_is_read_back_but_no_part_of_it() {
        let ticket = Ticket::new((1 << 50, u64::MAX, TxId::new([7; 16])), u64::MAX, u32::MAX - 63..=u32::MAX);
        let text = ticket.to_string();
        assert!(text.len() <= Ticket::LEN_MAX);
        assert_eq!(text.parse::<Ticket>().unwrap(), ticket);
        assert!((0..text.len()).all(|len| text[..len].parse::<Ticket>().is_err()));
        assert!(text.replace("t1-", "t1-5.").parse::<Ticket>().is_err());
    }
}
