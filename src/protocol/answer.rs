//! An answer on its way out: a place in the order, how sure it is, and where record and histories are read from.
//!
//! **Why a view.** Answers are cut into datagrams from where the records lie. Whether that is the ledger alone or what is
//! foreseen over it, a reader need not know.
//! **Not here**: the bytes that travel (`wire`), when an answer is given (`merge`, `provisional`).
use super::inflight::RequestKey;
use super::ledger::{History, Ledger, Overlay, Part, Record};
use super::{Instance, OrderNo};

/// How sure an answer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// For ever.
    Certain,
    /// In time, but before it was certain: it will be confirmed or corrected.
    Provisional,
    /// For ever, in place of a provisional one that was wrong.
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
    /// The life of the numbering.
    pub instance: Instance,
    /// How sure it is.
    pub standing: Standing,
    /// How many requests the client may have under way here; 0: that is not said.
    pub grant: u16,
    /// The certain order.
    pub ledger: &'a Ledger,
    /// What is foreseen over it, for a provisional answer.
    pub(super) overlay: Option<&'a Overlay>,
}

impl<'a> Answer<'a> {
    /// The record it tells of, while it is retained.
    #[must_use]
    #[inline]
    pub fn record(&self) -> Option<Record<'a>> {
        self.overlay.map_or_else(|| self.ledger.record(self.order), |overlay| overlay.record(self.order))
    }

    /// What a participant did before it, to the depth asked for.
    #[must_use]
    #[inline]
    pub fn history(&self, part: Part) -> History<'a> {
        let depth = usize::from(self.depth);
        match self.overlay {
            Some(overlay) => overlay.history(self.ledger, part, depth),
            None => self.ledger.history(part, depth),
        }
    }
}
