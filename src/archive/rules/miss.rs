//! Decides what a reader is told when this server lacks the transaction that it has asked for (R-GONE).
//!
//! Clients treat the numbers that a page skips as deleted. So a page skips only what is known to be gone.
//!
//! **Terms.** A *suspicion* is a finding of "gone" that the peers must confirm. Its `delivered`, like `peers_seen`,
//! counts entries. `asked` and `before` are numbers of transactions.

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, Span, TxId};

use crate::holdings::Presence;
use crate::jobs::Asker;

/// So many searches can wait at once for the peers to confirm a loss. Others begin to wait when there is room.
const SUSPICIONS: usize = 64;
/// A confirmed suspicion is forgotten at this age, since its id or its numbers may come again.
const FORGOTTEN_AFTER: Span = Span::secs(10);
/// For so long, a reader follows the confirmed end of a hole that keeps growing. It would never reach the ledger that
/// way. So it then skips the whole hole, whose latest numbers a full archive may just have stored.
const CHASE_MAX: Span = Span::secs(1);

/// What is known of a number that is neither in the ledger nor in this archive. All numbers are of the reader's sequence.
#[derive(Clone, Copy, Debug)]
pub struct Lack {
    pub asked: u64,
    /// What the archive says of it, and of those after it up to `resumes`.
    pub presence: Presence,
    /// The first later number that may exist.
    pub resumes: u64,
    /// The first number in the chunk that the archive has read, unless that is empty.
    pub in_chunk: Option<u64>,
    pub in_ledger: u64,
    /// The first number that a cursor needs.
    pub needed_from: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// Another server may have it.
    AskElsewhere,
    /// All before this number is gone. It takes another read to tell about that one.
    GoneBefore(u64),
    /// All before the chunk is gone.
    ReadFromChunk,
    /// All before the ledger is gone.
    ReadFromLedger,
}

/// Where a reader goes on whose number is missing here. It skips only numbers that are known to be gone.
#[must_use]
pub fn judge_miss(lack: Lack) -> Miss {
    if lack.presence != Presence::Gone || lack.resumes <= lack.asked {
        return Miss::AskElsewhere;
    }
    if let Some(needed) = lack.needed_from.filter(|needed| lack.asked < *needed && *needed < lack.resumes) {
        // The evidence was enough for a number that no cursor needs. From here on it takes more.
        return Miss::GoneBefore(needed);
    }
    if lack.in_ledger <= lack.resumes {
        Miss::ReadFromLedger
    } else if lack.in_chunk == Some(lack.resumes) {
        Miss::ReadFromChunk
    } else {
        Miss::GoneBefore(lack.resumes)
    }
}

/// What a read has looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sought {
    /// A number in a participant's sequence, or in the whole order.
    Sequence(Option<NodeId>),
    /// The order number at which the search for some id has stopped.
    AnyId,
    /// The last place of this id, which could be any number.
    Id(TxId),
}

/// The numbers before `before` had left the ledger after so many entries.
#[derive(Clone, Copy, Debug)]
pub struct Suspicion {
    pub sought: Sought,
    pub before: u64,
    pub delivered: u64,
    pub at: LocalTime,
}

impl Suspicion {
    const fn is_confirmed(&self, peers_seen: u64) -> bool {
        self.delivered <= peers_seen
    }

    const fn covers(&self, number: u64) -> bool {
        number < self.before
    }
}

/// Transactions that seem to be gone, the latest first.
///
/// A peer may have stored them since it has reported: from a backlog, or because its full archive has got room. So its
/// word counts only once it has reported from after the entry with which they left the ledger. Under load, no report is
/// ever as new as the ledger. A repeated read therefore waits for the same entry as the first.
#[derive(Debug)]
pub struct Suspicions([Option<Suspicion>; SUSPICIONS]);

impl Default for Suspicions {
    fn default() -> Self {
        Self([None; SUSPICIONS])
    }
}

impl Suspicions {
    /// Returns the number before which all from `asked` on is gone, or `None` until the peers, who have seen
    /// `peers_seen` entries, confirm it. An unconfirmed `new` is noted if there is room, and no earlier one covers
    /// `asked`.
    pub fn confirm(&mut self, new: Suspicion, asked: u64, asker: Asker, peers_seen: u64) -> Option<u64> {
        if new.is_confirmed(peers_seen) {
            return Some(new.before);
        }
        self.forget_old(new.at, peers_seen);
        let gone_before = self.confirm_by_earlier(new, asked, asker, peers_seen);
        let is_covered = self.about(new.sought).any(|known| known.covers(asked));
        if !is_covered {
            self.note_if_room(new, peers_seen);
        }
        gone_before
    }

    /// Drops the old suspicions, except those that still wait for the peers.
    fn forget_old(&mut self, now: LocalTime, peers_seen: u64) {
        for slot in &mut self.0 {
            if slot.is_some_and(|known| known.is_confirmed(peers_seen) && now.since(known.at) >= FORGOTTEN_AFTER) {
                *slot = None;
            }
        }
    }

    /// The result of `confirm`, if the peers have by now confirmed what an earlier read of the same thing suspected.
    fn confirm_by_earlier(&self, new: Suspicion, asked: u64, asker: Asker, peers_seen: u64) -> Option<u64> {
        let confirmed = self.about(new.sought).filter(|known| known.covers(asked) && known.is_confirmed(peers_seen));
        let gone_before = confirmed.map(|known| known.before).max()?;
        if Fix::EndChase.is_undone() {
            return Some(gone_before);
        }
        // A reader without a cursor that has followed a growing hole for `CHASE_MAX` skips all of it, confirmed or not.
        let has_chased = self.about(new.sought).any(|known| new.at.since(known.at) >= CHASE_MAX);
        if has_chased && asker == Asker::Reader { Some(new.before) } else { Some(gone_before) }
    }

    /// Puts `new` first, unless that would displace a suspicion that still waits for the peers.
    fn note_if_room(&mut self, new: Suspicion, peers_seen: u64) {
        // If waiting suspicions displaced each other, none might last until it is confirmed.
        let has_room = self.0[SUSPICIONS - 1].is_none_or(|oldest| oldest.is_confirmed(peers_seen));
        if has_room {
            self.0.rotate_right(1);
            self.0[0] = Some(new);
        }
    }

    /// The suspicions of reads that have looked for `sought`.
    fn about(&self, sought: Sought) -> impl Iterator<Item = &Suspicion> {
        self.0.iter().flatten().filter(move |known| known.sought == sought)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_skips_only_what_is_known_to_be_gone() {
        let gone = Lack {
            asked: 10,
            presence: Presence::Gone,
            resumes: 30,
            in_chunk: Some(30),
            in_ledger: 90,
            needed_from: None,
        };
        let empty = Lack { in_chunk: None, resumes: 90, ..gone };
        for (case, lack, miss) in [
            ("the archive begins later", gone, Miss::ReadFromChunk),
            ("a peer may have it", Lack { presence: Presence::Unknown, ..gone }, Miss::AskElsewhere),
            ("an empty archive knows nothing", Lack { presence: Presence::Unknown, ..empty }, Miss::AskElsewhere),
            ("no archive has anything", empty, Miss::ReadFromLedger),
            ("a peer has some of it", Lack { resumes: 20, ..empty }, Miss::GoneBefore(20)),
            ("the ledger has moved on", Lack { in_ledger: 95, ..empty }, Miss::GoneBefore(90)),
            ("it was in the ledger then", Lack { resumes: 10, ..empty }, Miss::AskElsewhere),
            ("a cursor is in between", Lack { needed_from: Some(20), ..gone }, Miss::GoneBefore(20)),
            ("a cursor is at the chunk", Lack { needed_from: Some(30), ..gone }, Miss::ReadFromChunk),
            ("it is lost for a cursor", Lack { needed_from: Some(10), ..gone }, Miss::ReadFromChunk),
        ] {
            assert_eq!(judge_miss(lack), miss, "{case}");
        }
    }

    #[test]
    fn a_repeated_suspicion_waits_for_the_same_entry() {
        let mut suspicions = Suspicions::default();
        let order = Sought::Sequence(None);
        for (case, sought, asked, delivered, peers_seen, confirmed) in [
            ("the peers lag", order, 5, 100, 90, None),
            ("they have not reached the first suspicion", order, 5, 110, 99, None),
            ("they have, but the ledger has moved on", order, 5, 120, 100, Some(10)),
            ("that covers no other search", Sought::AnyId, 5, 120, 100, None),
            ("nor a later number", order, 10, 120, 110, None),
            ("which has its own suspicion now", order, 10, 130, 120, Some(12)),
            ("the peers have seen all", order, 12, 130, 130, Some(13)),
        ] {
            let new = Suspicion { sought, before: delivered / 10, delivered, at: LocalTime::default() };
            assert_eq!(suspicions.confirm(new, asked, Asker::Reader, peers_seen), confirmed, "{case}");
        }
    }

    #[test]
    fn only_a_reader_without_a_cursor_skips_what_is_not_confirmed_and_only_after_a_confirmed_number() {
        for (asker, after_chase) in [(Asker::Reader, 40), (Asker::Cursor, 30)] {
            let mut suspicions = Suspicions::default();
            for (ms, asked, peers_seen, before, expected) in [
                (0, 5, 0, 10, None),
                (900, 5, 10, 20, Some(10)),
                (1_000, 10, 20, 30, None),
                (1_100, 10, 30, 40, Some(after_chase)),
                (11_000, 10, 40, 50, None),
            ] {
                let at = LocalTime::default().plus(Span::millis(ms));
                let new = Suspicion { sought: Sought::Sequence(None), before, delivered: before, at };
                assert_eq!(suspicions.confirm(new, asked, asker, peers_seen), expected, "{asker:?} at {ms} ms");
            }
        }
    }

    #[test]
    fn a_suspicion_is_not_displaced_before_it_is_confirmed() {
        let mut suspicions = Suspicions::default();
        let mut confirm = |id, delivered, peers_seen| {
            let sought = Sought::Sequence(Some(NodeId::new(id)));
            let new = Suspicion { sought, before: 10, delivered, at: LocalTime::default() };
            suspicions.confirm(new, 5, Asker::Reader, peers_seen)
        };
        for id in 0..200 {
            assert_eq!(confirm(id, 100, 90), None);
        }
        assert_eq!(confirm(0, 110, 100), Some(10));
        assert_eq!(confirm(199, 110, 100), None, "it had found no room");
        assert_eq!(confirm(199, 120, 110), Some(10));
    }
}
