//! Remembers which subscribers claim each cursor here, so that two which share one are told (R-SOLE).
//!
//! **Why only renewals count.** The network may deliver a claim seconds after its process has ended, and more than
//! once. A claim with a higher number than its sender's last is no such copy.
//! **Why two for each cursor.** That is enough to tell two of any number of rivals. The subscribers repeat their claims
//! and judge the replies, so nothing here has to survive a restart.
use ordain_protocol::ledger::{CURSOR_SLOTS, Ledger};
use ordain_types::{LocalTime, Span};
use ordain_wire::data::cursor::CursorId;

/// A claim that has not been renewed for this long gives way to another subscriber's.
const LASTS: Span = Span::secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) subscriber: u64,
    pub(crate) number: u16,
    pub(crate) at: LocalTime,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// A slot passes to another cursor when cursors are added or removed.
    cursor: u64,
    claims: [Option<Claim>; 2],
    /// The subscriber that has renewed its claim last.
    renewed_by: Option<u64>,
}

impl Slot {
    fn is_contested(&mut self, new: Claim) -> bool {
        let Some(last) = self.claims.iter_mut().flatten().find(|it| it.subscriber == new.subscriber) else {
            let is_free = |place: &&mut Option<Claim>| place.is_none_or(|it| new.at.since(it.at) >= LASTS);
            if let Some(place) = self.claims.iter_mut().find(is_free) {
                *place = Some(new);
            }
            return false;
        };
        if new.number.wrapping_sub(last.number).cast_signed() <= 0 {
            return false;
        }
        *last = new;
        self.renewed_by.replace(new.subscriber).is_some_and(|other| other != new.subscriber)
    }
}

/// The latest claims, by their cursors' indices in the ledger.
#[derive(Debug)]
pub(crate) struct Claims(Box<[Slot]>);

impl Claims {
    pub(crate) const BYTES: usize = CURSOR_SLOTS * size_of::<Slot>();

    pub(crate) fn new() -> Self {
        Self(vec![Slot::default(); CURSOR_SLOTS].into())
    }

    /// Notes a claim, and returns whether another subscriber has renewed its own since this one last did.
    pub(crate) fn is_contested(&mut self, ledger: &Ledger, id: CursorId, claim: Claim) -> bool {
        let Some((index, cursor)) = ledger.cursor_slot(id) else { return false };
        if self.0[index].cursor != cursor {
            self.0[index] = Slot { cursor, ..Slot::default() };
        }
        self.0[index].is_contested(claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays claims, each a subscriber and a number, 200 ms apart. Returns the subscribers whose claims are contested.
    fn contested(claims: &[(u64, u16)]) -> Vec<u64> {
        let mut slot = Slot::default();
        let claims = claims.iter().zip(0..).map(|(&(subscriber, number), step)| Claim {
            subscriber,
            number,
            at: LocalTime::default().plus(Span::millis(200 * step)),
        });
        claims.filter(|claim| slot.is_contested(*claim)).map(|claim| claim.subscriber).collect()
    }

    #[test]
    fn late_copies_of_the_claims_of_predecessors_contest_nothing() {
        let claims = [(1, 5), (2, 1), (1, 5), (2, 2), (3, 9), (2, 3), (1, 4), (2, 4), (3, 9), (2, 5)];
        assert!(contested(&claims).is_empty());
    }

    #[test]
    fn two_of_three_rivals_are_told_also_when_their_numbers_wrap() {
        let rounds = [u16::MAX, 0, 1].map(|number| [(1, number), (2, number), (3, number)]);
        assert_eq!(contested(rounds.as_flattened()), [2, 1, 2]);
    }
}
