//! R-LATE: decides the next step in the search for a transaction whose retry was too late for the ledger.
//!
//! The search moves forward through the order, first in the archive and then in the ledger. It ends at the first
//! transaction with the id and the contents that the client has named.
//!
//! **Invariant**: no transaction with the id lies between the client's number and the search's position, unless the
//! search has noted that the id is taken. The client sends its transaction again on [`Verdict::Absent`], so a
//! number that was skipped here could give it a second place.
//! **Not here**: reading the archive, and the replies (`server::order::archive::lookups`).

use ordain_protocol::ledger::Ledger;
use ordain_types::{OrderNo, TxId};

/// How a search ends if it finds no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No transaction has the id, up to the end of the ledger.
    Absent,
    /// Another transaction has the id.
    Taken,
    /// The transaction has no place up to the cut of a restore.
    BeyondCut,
    /// Nobody can tell any more.
    Unknown,
}

/// Where a search goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// With the ledger's record at this number, which has the id.
    InLedger(OrderNo),
    /// In the archive, after this number.
    InArchive(OrderNo),
    End(Verdict),
}

/// How far the search for one id has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    tx: TxId,
    /// The transaction has no place up to this number.
    after: OrderNo,
    /// The last number that counts, if the transaction was first sent before a restore.
    cut: Option<OrderNo>,
    /// Another transaction has used the id. An id may have been used several times, so the search goes on.
    is_taken: bool,
    /// The id was used after the cut. [`Verdict::BeyondCut`] would ask the client to send it yet again.
    is_sent_anew: bool,
}

impl Search {
    #[must_use]
    pub const fn new(tx: TxId, after: OrderNo, cut: Option<OrderNo>) -> Self {
        Self { tx, after, cut, is_taken: false, is_sent_anew: false }
    }

    #[must_use]
    pub fn next_step(&self, ledger: &Ledger) -> Step {
        if self.has_passed_cut() && (self.is_taken || self.is_sent_anew) {
            return Step::End(self.verdict());
        }
        if !ledger.remembers_ids_after(self.after) {
            return Step::InArchive(self.after);
        }
        match ledger.number_of(self.tx).filter(|order| *order > self.after && self.counts(*order)) {
            Some(order) if ledger.record(order).is_some() => Step::InLedger(order),
            // The ledger remembers ids for longer than their records.
            Some(order) => Step::InArchive(OrderNo::new(order.get() - 1)),
            None => Step::End(self.verdict()),
        }
    }

    /// Whether a place at this number may be told.
    #[must_use]
    pub fn counts(&self, order: OrderNo) -> bool {
        self.cut.is_none_or(|cut| order <= cut)
    }

    /// Notes that the next transaction with the id has the number `order`, and is not the one that is sought.
    pub fn pass_other(&mut self, order: OrderNo) {
        self.is_taken |= self.counts(order);
        self.is_sent_anew |= !self.counts(order);
        self.pass_absent(order);
    }

    /// Notes that no further transaction has the id, up to this number.
    pub fn pass_absent(&mut self, through: OrderNo) {
        self.after = self.after.max(through);
    }

    /// The verdict if the next transactions that the search needs are gone.
    #[must_use]
    pub fn verdict_at_gone(&self) -> Verdict {
        if self.has_passed_cut() { self.verdict() } else { Verdict::Unknown }
    }

    fn has_passed_cut(&self) -> bool {
        self.cut.is_some_and(|cut| self.after >= cut)
    }

    const fn verdict(&self) -> Verdict {
        match self.cut {
            _ if self.is_taken => Verdict::Taken,
            Some(_) if self.is_sent_anew => Verdict::Unknown,
            Some(_) => Verdict::BeyondCut,
            None => Verdict::Absent,
        }
    }
}
