//! Answers a reader whose history is not plainly this server's, in place of serving it (R-LANDMARK).
//!
//! **Invariants**: such a reader gets no transaction and no subscription, and its acknowledgement frees nothing.
//! **Not here**: the verdict (`protocol::ledger`).
use ordain_types::{Cut, updated};
use ordain_wire::data::read::{Cursor, Transactions};
use ordain_wire::history::{Fit, Landmark};
use ordain_wire::records::Lookup;

use super::pages::end_of;
use super::{Readers, Source};
use crate::messages::{QuerySlot, Reading};

/// The cut of the ancestor that a reader names, if that reader can follow a successor.
pub(super) fn cut_for(source: Source<'_>, slot: &QuerySlot) -> Option<Cut> {
    slot.seen.and(source.ledger.ancestry().cut_of(slot.instance))
}

impl Readers {
    /// A landmark of this turn that the order does not have.
    pub(in crate::order) fn next_misfit(&mut self) -> Option<(Landmark, Fit)> {
        self.misfits.pop()
    }

    /// Returns false if the reader fits, and is to be served.
    pub(super) fn answer_misfit(
        &mut self,
        source: Source<'_>,
        link: usize,
        slot: &QuerySlot,
        of: Option<Lookup>,
    ) -> bool {
        let (Some(seen), Some(reading), cut) = (slot.seen, slot.reading, cut_for(source, slot)) else { return false };
        let participant = match (reading, of) {
            (Reading::Subscribe(subscribe), _) if subscribe.cancel => return false,
            (Reading::Backlog(backlog), _) => backlog.subject().participant(),
            (_, Some(Lookup::Participant(id, _))) => Some(id),
            _ => None,
        };
        let fit = source.ledger.fit_of_reader(participant, seen, cut);
        if cut.is_none() {
            if fit == Fit::Held {
                return false;
            }
            self.misfits.push((seen.landmark, fit));
        }
        let page = match reading {
            Reading::Subscribe(it) => Some((it.id, it.from, it.spent)),
            Reading::Read(it) => Some((it.query.id, Cursor::new(seen.seq.get().saturating_add(1), 0), 0)),
            _ => None,
        };
        // To the reader, this is a server that lags.
        if let (Some((id, from, spent)), Some(lookup), Fit::Ahead, None) = (page, of, fit, cut) {
            let end = end_of(source.ledger, lookup).min(seen.seq.get());
            let head = updated!(Transactions::default(), id, from, next = from, end, spent);
            self.pager.send_transactions(source, link, slot.reply, head);
        } else {
            self.pager.send_history(source, link, slot.reply, &source.ledger.history_for(seen.landmark, fit));
        }
        true
    }
}
