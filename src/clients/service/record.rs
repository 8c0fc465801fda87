//! What a replica stores of a call's outcome.
//!
//! **Format.** A record's text is `r1 TICKET RESULT [VERDICT]`. A result is `+` and its bytes in hexadecimal, and a
//! failure or decline is `!` and those of its reason. A decline has [`DECLINED_BY`] and the id of the shard in place of
//! a verdict. Only the calls that earlier releases have decided are stored with real verdicts.
use std::fmt;
use std::str::FromStr;

use ordain_session::shared::decline;
use ordain_session::shared::ticket::Ticket;
use ordain_types::hex::{self, Hex};
use ordain_types::{NodeId, OrderNo};

use crate::store::StoreError;

const DECLINED_BY: &str = "ordain.DeclinedBy: ";
/// With an order number, the reason with which a call fails that repeats the id of that transaction.
const REPEATS: &str = "ordain.Repeats: ";

/// The reason that stands for a repeat of `original`, whose outcome the caller gets (R-ID-ONCE).
pub(crate) fn reason_of_repeat(original: OrderNo) -> String {
    format!("{REPEATS}{original}")
}

/// The original that such a reason names.
pub(crate) fn original_in(reason: &str) -> Option<OrderNo> {
    reason.strip_prefix(REPEATS)?.parse().ok().map(OrderNo::new)
}

/// The reason of a failure, changed if it would be taken for a repeat or a decline.
#[must_use]
pub fn escaped(reason: String) -> String {
    if reason.starts_with(REPEATS) { format!("failed with {reason}") } else { decline::escaped(reason) }
}

/// What a replica has made of one transaction. Store it as its text, which is ASCII without quotes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    #[doc(hidden)]
    pub ticket: Ticket,
    pub(crate) result: Result<Vec<u8>, String>,
    /// The shard that has declined the call, if that is known.
    #[doc(hidden)]
    pub declined_by: Option<NodeId>,
    /// The verdict on a call that an earlier release has decided. The digest in its vote covers that.
    pub(crate) old_verdict: Option<Box<[u8]>>,
}

impl Record {
    /// If the outcome is a decline, it is that of the service `by`.
    pub(crate) fn new(ticket: Ticket, result: Result<Vec<u8>, String>, by: NodeId) -> Self {
        let is_declined = result.as_ref().is_err_and(|reason| decline::text_of(reason).is_some());
        Self { ticket, result, declined_by: is_declined.then_some(by), old_verdict: None }
    }

    /// The transaction's order number, by which [`Store::find`](crate::Store::find) looks it up.
    #[must_use]
    pub const fn order(&self) -> OrderNo {
        self.ticket.order()
    }

    /// The result, or the reason of the failure.
    ///
    /// # Errors
    /// If the call has had no effect: it has failed, was declined, or repeats an earlier call.
    pub fn result(&self) -> Result<&[u8], &str> {
        self.result.as_deref().map_err(String::as_str)
    }

    /// The order number of the earlier call with the same id, if this one repeats it. Its record has the outcome.
    #[must_use]
    pub fn original(&self) -> Option<OrderNo> {
        original_in(self.result().err()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix("r1 ")?.split_whitespace();
        let ticket: Ticket = words.next()?.parse().ok()?;
        let result = match words.next()?.split_at_checked(1)? {
            ("+", digits) => Ok(hex::bytes(digits)?),
            ("!", digits) => Err(String::from_utf8(hex::bytes(digits)?).ok()?),
            _ => return None,
        };
        let verdict = match words.next() {
            Some(word) => Some(hex::bytes(word.strip_prefix('+')?)?),
            None => None,
        };
        let named = verdict.as_deref().and_then(decliner_in);
        let mut record = Self::new(ticket, result, named.unwrap_or_default());
        if named.is_none() {
            record.old_verdict = verdict.map(Vec::into_boxed_slice);
            // An earlier release has not always said who declined.
            let only_participant = record.ticket.participants.first().filter(|_| record.ticket.participants.len() == 1);
            record.declined_by = record.declined_by.and(only_participant.copied());
        }
        words.next().is_none().then_some(record)
    }
}

fn decliner_in(verdict: &[u8]) -> Option<NodeId> {
    let id = str::from_utf8(verdict).ok()?.strip_prefix(DECLINED_BY)?;
    id.parse().ok().map(NodeId::new)
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.result() {
            Ok(result) => write!(f, "r1 {} +{}", self.ticket, Hex(result))?,
            Err(reason) => write!(f, "r1 {} !{}", self.ticket, Hex(reason.as_bytes()))?,
        }
        match (&self.old_verdict, self.declined_by) {
            (Some(verdict), _) => write!(f, " +{}", Hex(&verdict[..])),
            (None, Some(shard)) => write!(f, " +{}", Hex(format!("{DECLINED_BY}{shard}").as_bytes())),
            (None, None) => Ok(()),
        }
    }
}

impl FromStr for Record {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, StoreError> {
        let invalid = "a stored result is damaged, or uses the format of a later release; start this replica from a \
            copy of another replica's store";
        Self::parse(text).ok_or_else(|| invalid.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: &str = "t1-7.8-5-000000000000030000000000000004";

    #[test]
    fn a_record_is_read_back_from_its_text() {
        for (rest, result) in [("+", Ok(&b""[..])), ("+00ff", Ok(b"\0\xff")), ("!6e6f", Err("no"))] {
            let record: Record = format!("r1 {TICKET} {rest}").parse().unwrap();
            assert_eq!((record.order().get(), record.result()), (3, result));
            assert_eq!(record.to_string(), format!("r1 {TICKET} {rest}"));
        }
        let declined = Record::new(TICKET.parse().unwrap(), Err(decline::reason_of("no")), NodeId::new(8));
        assert_eq!(declined.declined_by, Some(NodeId::new(8)));
        assert_eq!(declined.to_string().parse::<Record>().unwrap(), declined);
        for rest in ["", "+0", "+0g", "é", "!ff", "+ !", "+ + +"] {
            assert!(format!("r1 {TICKET} {rest}").parse::<Record>().is_err(), "{rest}");
        }
    }

    #[test]
    fn the_verdict_in_a_record_of_an_earlier_release_is_no_part_of_its_result() {
        let text = format!("r1 {TICKET} +00ff +79");
        let record: Record = text.parse().unwrap();
        assert_eq!((record.result(), record.old_verdict.as_deref()), (Ok(&b"\0\xff"[..]), Some(&b"y"[..])));
        assert_eq!(record.to_string(), text);
    }

    #[test]
    fn no_failure_passes_for_a_repeat() {
        let reason = reason_of_repeat(OrderNo::new(9));
        assert_eq!(original_in(&reason), Some(OrderNo::new(9)));
        assert_eq!(original_in(&escaped(reason)), None);
    }
}
