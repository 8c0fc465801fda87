//! Answers a reader whose history is not plainly this server's, in place of serving it (R-LANDMARK).
//!
//! **Invariants**: such a reader gets no transaction and no subscription, and its acknowledgement frees nothing.
//! **Not here**: the verdict (`protocol::ledger`).
use ordain_types::{Cut, Instance, NodeId, updated};
use ordain_wire::data::read::{Cursor, Transactions};
use ordain_wire::history::{Fit, Landmark};
use ordain_wire::records::Lookup;

use super::pages::end_of;
use super::{Readers, Source};
use crate::messages::{QuerySlot, Reading};

/// The participant whose sequence a request is about; `None` for the whole order.
fn participant_of(reading: Reading, of: Option<Lookup>) -> Option<NodeId> {
    match (reading, of) {
        (Reading::Backlog(backlog), _) => backlog.subject().participant(),
        (_, Some(Lookup::Participant(id, _))) => Some(id),
        _ => None,
    }
}

/// How far a reader of another instance shares this one's order, if that reader can follow a successor.
pub(super) fn cut_for(source: Source<'_>, slot: &QuerySlot, of: Option<Lookup>) -> Option<Cut> {
    let seen = slot.seen.filter(|_| ![Instance::NONE, source.standing.instance].contains(&slot.instance))?;
    source.ledger.cut_for_reader(slot.instance, participant_of(slot.reading?, of), seen)
}

impl Readers {
    /// A landmark of this turn that the order does not have.
    pub(in crate::order) fn next_misfit(&mut self) -> Option<(Landmark, Fit)> {
        self.misfits.pop()
    }

    /// Returns false if the reader fits, and is to be served. `archived`: what the archive has at its position.
    pub(super) fn answer_misfit(
        &mut self,
        source: Source<'_>,
        link: usize,
        slot: &QuerySlot,
        of: Option<Lookup>,
        archived: Option<Landmark>,
    ) -> bool {
        let (Some(seen), Some(reading)) = (slot.seen, slot.reading) else { return false };
        if matches!(reading, Reading::Subscribe(subscribe) if subscribe.cancel) {
            return false;
        }
        let cut = cut_for(source, slot, of);
        let fit = source.ledger.fit_of_reader(participant_of(reading, of), seen, cut);
        let fit = if fit == Fit::Held && archived.is_some_and(|own| own != seen.landmark) { Fit::Lost } else { fit };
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
            // A reader follows only an instance whose ancestry names its own.
            let known = source.ledger.ancestry();
            let branch = cut.filter(|cut| !known.has(cut.parent));
            let ancestry = branch.map_or(*known, |cut| known.with_branch(cut.parent, cut.order));
            self.pager.send_history(
                source,
                link,
                slot.reply,
                &source.ledger.history_for(seen.landmark, fit),
                &ancestry,
            );
        }
        true
    }
}
