//! What a replica stores, and the trait of its store.
//!
//! **Format.** A record's text is `r1 TICKET RESULT [VERDICT]`. A result or verdict is `+` and its bytes in hexadecimal,
//! and a failure is `!` and those of its reason.
use std::error::Error;
use std::fmt;
use std::str::FromStr;

use ordain_types::{OrderNo, Timestamp};

use crate::outcomes::ticket::Ticket;
use crate::subscription::bookmark::Bookmark;

/// Any error of a [`Store`]. It stops the replica.
pub type StoreError = Box<dyn Error + Send + Sync>;

/// Where a replica keeps its effects, its results and its bookmark, so that one commit makes all three durable.
///
/// Effects that are not committed must not outlast the process. A copy of a store starts a new replica.
pub trait Store {
    /// The bookmark of the last commit; [`Bookmark::START`] before the first.
    ///
    /// # Errors
    /// If it cannot be read.
    fn bookmark(&mut self) -> Result<Bookmark, StoreError>;

    /// Marks the state before a transaction. The function runs next, and then [`Store::keep`] or [`Store::undo`].
    ///
    /// # Errors
    /// If the store has failed.
    fn savepoint(&mut self) -> Result<(), StoreError>;

    /// Keeps the effects since the savepoint for the next commit.
    ///
    /// # Errors
    /// If the store has failed.
    fn keep(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Undoes the effects since the savepoint.
    ///
    /// # Errors
    /// If the store has failed.
    fn undo(&mut self) -> Result<(), StoreError>;

    /// Makes the effects so far durable together with `commit`: all, or after a crash nothing.
    ///
    /// # Errors
    /// If that failed, or another process has moved the bookmark.
    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError>;

    /// The committed record of this order number.
    ///
    /// # Errors
    /// If it cannot be read.
    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError>;
}

/// What a [`Store`] commits together with the effects.
#[derive(Debug)]
#[non_exhaustive]
pub struct Commit<'a> {
    /// The new bookmark.
    pub bookmark: Bookmark,
    /// The new records, each with its transaction's timestamp. There may be none.
    pub records: &'a [(Timestamp, Record)],
    /// If given, the records with an earlier timestamp have expired, and are to be deleted.
    pub expire_before: Option<Timestamp>,
}

/// What a replica has made of one transaction. Store it as its text, which is ASCII without quotes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub(super) ticket: Ticket,
    pub(super) result: Result<Vec<u8>, String>,
    pub(super) verdict: Option<Vec<u8>>,
}

impl Record {
    /// The transaction's order number, by which [`Store::find`] looks it up.
    #[must_use]
    pub const fn order(&self) -> OrderNo {
        self.ticket.order()
    }

    /// The result, or the reason of the failure.
    ///
    /// # Errors
    /// If the function has failed.
    pub fn result(&self) -> Result<&[u8], &str> {
        self.result.as_deref().map_err(String::as_str)
    }

    pub(super) fn verdict(&self) -> Result<&[u8], &str> {
        self.verdict.as_deref().map_or_else(|| self.result(), Ok)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix("r1 ")?.split_whitespace();
        let (ticket, result) = (words.next()?.parse().ok()?, words.next()?);
        let result = match result.split_at_checked(1)? {
            ("+", digits) => Ok(bytes(digits)?),
            ("!", digits) => Err(String::from_utf8(bytes(digits)?).ok()?),
            _ => return None,
        };
        let verdict = words.next().map_or(Some(None), |word| bytes(word.strip_prefix('+')?).map(Some))?;
        words.next().is_none().then_some(Self { ticket, result, verdict })
    }
}

fn bytes(digits: &str) -> Option<Vec<u8>> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()).collect()
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r1 {}", self.ticket)?;
        for outcome in [self.result()].into_iter().chain(self.verdict.as_deref().map(Ok)) {
            f.write_str(if outcome.is_ok() { " +" } else { " !" })?;
            outcome.unwrap_or_else(str::as_bytes).iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        }
        Ok(())
    }
}

impl FromStr for Record {
    type Err = StoreError;

    fn from_str(text: &str) -> Result<Self, StoreError> {
        let invalid =
            "a stored result is damaged, or of a later release; start this replica from a copy of a peer's store";
        Self::parse(text).ok_or_else(|| invalid.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_back_from_its_text() {
        let ticket = "t1-7.8-5-000000000000030000000000000004";
        for (rest, result, verdict) in
            [("+", Ok(&b""[..]), Ok(&b""[..])), ("+00ff +79", Ok(b"\0\xff"), Ok(b"y")), ("!6e6f", Err("no"), Err("no"))]
        {
            let record: Record = format!("r1 {ticket} {rest}").parse().unwrap();
            assert_eq!((record.order().get(), record.result(), record.verdict()), (3, result, verdict));
            assert_eq!(record.to_string(), format!("r1 {ticket} {rest}"));
        }
        for rest in ["", "+0", "+0g", "é", "!ff", "+ !", "+ + +"] {
            assert!(format!("r1 {ticket} {rest}").parse::<Record>().is_err(), "{rest}");
        }
    }
}
