//! An outgoing answer: a place in the order, its certainty, and the source of its record and histories.
//!
//! **Why a view.** Answers are encoded into datagrams directly from the stored records. The encoder need not know
//! whether these are in the ledger or in the overlay of predicted records.
//! **Not here**: the encoding (`wire`), when an answer is given (`replication::delivery`, `provisional`).
use ordain_types::{Instance, OrderNo, RequestNo};

use super::in_flight::RequestKey;
use crate::ledger::{History, Ledger, Part, Record, Speculation};

/// How sure an answer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finality {
    /// Final.
    Certain,
    /// Given at the deadline, before it was certain. It will be confirmed or corrected.
    Provisional,
    /// Final, and replaces a provisional answer that was wrong.
    Corrected,
}

/// An answer: a place in the order, and where to read histories from.
#[derive(Clone, Copy, Debug)]
pub struct Answer<'a> {
    /// Which request.
    pub key: RequestKey,
    /// Its place.
    pub order: OrderNo,
    /// How deep a history was asked for.
    pub depth: u8,
    /// The instance that the numbers belong to.
    pub instance: Instance,
    /// How sure it is.
    pub standing: Finality,
    /// How many requests the client may have in flight at this server; 0 if unspecified.
    pub grant: u16,
    /// The certain order.
    pub ledger: &'a Ledger,
    /// The predicted records on top of the ledger, for a provisional answer.
    pub(crate) overlay: Option<&'a Speculation>,
}

impl<'a> Answer<'a> {
    /// A certain answer from a record of the ledger, which grants no credit.
    #[must_use]
    pub const fn of_record(key: RequestKey, order: OrderNo, depth: u8, instance: Instance, ledger: &'a Ledger) -> Self {
        Self { key, order, depth, instance, standing: Finality::Certain, grant: 0, ledger, overlay: None }
    }

    /// The answer to the request that lies so many behind this one in a run.
    #[must_use]
    #[inline(always)]
    pub fn later(&self, steps: u32) -> Self {
        let key = RequestKey { request: RequestNo::new(self.key.request.get() + u64::from(steps)), ..self.key };
        Self { key, order: OrderNo::new(self.order.get() + u64::from(steps)), ..*self }
    }

    /// The transaction's record, if it is still retained.
    #[must_use]
    #[inline]
    pub fn record(&self) -> Option<Record<'a>> {
        self.overlay.map_or_else(|| self.ledger.record(self.order), |overlay| overlay.record(self.order))
    }

    /// A participant's preceding transactions, to the requested depth.
    #[must_use]
    #[inline]
    pub fn history(&self, part: Part) -> History<'a> {
        self.history_of_depth(part, self.depth)
    }

    /// The same to another depth.
    #[must_use]
    #[inline]
    pub fn history_of_depth(&self, part: Part, depth: u8) -> History<'a> {
        let depth = usize::from(depth);
        match self.overlay {
            Some(overlay) => overlay.history(self.ledger, part, depth),
            None => self.ledger.history(part, depth),
        }
    }
}
