//! Settles the reads that no archive can settle alone, by searching what only the peers have without storing it.
//!
//! **Why.** Archives that are short or full hold different numbers. Each then has to say "unknown" of a participant or
//! an id, and a reader would go from one to the next for ever.
//! **Limits**: [`INQUIRIES_MAX`] at once; further readers are refused as before, and ask again. An inquiry fetches only
//! while its reader keeps coming back, and no longer once a peer is seen to have something for it.

use ordain_types::{LocalTime, Span};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use crate::numbers::Numbers;

const INQUIRIES_MAX: usize = 64;
/// A reader that is back after this time has got no answer elsewhere.
const BEGIN_AFTER: Span = Span::millis(100);
/// One that stays away for this long has.
const END_AFTER: Span = Span::secs(2);
/// The pause after a fetch has failed, or has found something that the peer may yet delete.
const PAUSE: Span = Span::millis(300);

#[derive(Debug)]
struct Inquiry {
    lookup: Lookup,
    /// The numbers that kept its last read from an answer.
    unknown: Numbers,
    /// The numbers that are known to be of no use to it.
    cleared: Numbers,
    asked_at: LocalTime,
    /// It fetches once its reader has asked at this time or later.
    due_at: LocalTime,
}

impl Inquiry {
    fn search(&mut self, transaction: &TransactionView<'_>, now: LocalTime) {
        let order = transaction.order.get();
        let is_wanted = match self.lookup {
            Lookup::Order(asked) => transaction.order == asked,
            Lookup::Tx(tx) => transaction.tx == tx,
            Lookup::Participant(participant, asked) => {
                transaction.parts().any(|(id, seq)| id == participant && seq >= asked)
            }
        };
        if is_wanted {
            // That peer is nearer to an answer than this server.
            self.due_at = now.plus(PAUSE);
        } else {
            self.cleared.insert(order..=order);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Inquiries(Vec<Inquiry>);

impl Inquiries {
    /// Records that a read has no answer because of these numbers.
    pub(super) fn note(&mut self, lookup: Lookup, unknown: Numbers, now: LocalTime) {
        if let Some(inquiry) = self.0.iter_mut().find(|inquiry| inquiry.lookup == lookup) {
            inquiry.unknown = unknown;
            inquiry.asked_at = now;
        } else if self.0.len() < INQUIRIES_MAX {
            self.0.push(Inquiry {
                lookup,
                unknown,
                cleared: Numbers::default(),
                asked_at: now,
                due_at: now.plus(BEGIN_AFTER),
            });
        }
    }

    /// The numbers that were searched for a lookup in vain.
    pub(super) fn cleared(&self, lookup: Lookup) -> Numbers {
        self.0
            .iter()
            .find(|inquiry| inquiry.lookup == lookup)
            .map(|inquiry| inquiry.cleared.clone())
            .unwrap_or_default()
    }

    /// Ends the inquiries whose readers have gone, and returns the numbers that the others want searched.
    pub(super) fn wanted(&mut self, now: LocalTime) -> Numbers {
        self.0.retain(|inquiry| now.since(inquiry.asked_at) < END_AFTER);
        let mut wanted = Numbers::default();
        for inquiry in self.0.iter().filter(|inquiry| inquiry.asked_at >= inquiry.due_at) {
            wanted = wanted.with(&inquiry.unknown.without(&inquiry.cleared));
        }
        wanted
    }

    /// Shows a peer's transaction to the inquiries that wait for it.
    pub(super) fn search(&mut self, transaction: &TransactionView<'_>, now: LocalTime) {
        for inquiry in self.0.iter_mut().filter(|inquiry| inquiry.unknown.contains(transaction.order.get())) {
            inquiry.search(transaction, now);
        }
    }

    pub(super) fn pause(&mut self, now: LocalTime) {
        for inquiry in &mut self.0 {
            inquiry.due_at = now.plus(PAUSE);
        }
    }
}
