//! The contents of a decision (R-TELL): a service's standing, its outbox, its vetoes, and hints from another service.

use alloc::vec::Vec;

use ordain_types::LONG_DATA_MAX;
use ordain_wire::data::voting::{
    Answer, Decision, Entry, Hint, List, Message, Note, Standing, VERDICT_MAX, VETOES_MAX, Verdict,
};

use super::Services;
use super::slot::{NOTE_HEAD_MAX, OUTBOX_MAX};
use super::slot_set::SlotSet;

/// More bytes than a decision has before its notes.
const DECISION_HEAD_MAX: usize = 64;
/// A decision with more bytes than this gets no further hint.
const HINTS_END: usize = LONG_DATA_MAX - NOTE_HEAD_MAX - VERDICT_MAX;

const _: () = assert!(DECISION_HEAD_MAX + OUTBOX_MAX + VETOES_MAX * NOTE_HEAD_MAX <= LONG_DATA_MAX);

/// What the other services of a call should hear of an entry.
fn hint_of<'a>(entry: &Entry<'a>) -> Option<Hint<'a>> {
    match entry.answer {
        Answer::Yes { verdict, .. } if entry.is_news => {
            Some(Hint::Yes(verdict.map_or(Verdict::Absent, Verdict::Given)))
        }
        Answer::No(_) if entry.is_news => Some(Hint::No),
        _ => None,
    }
}

impl Services {
    pub(super) fn standing(&self, index: usize) -> Standing {
        let slot = &self.slots[index];
        let pending = slot.pending().fold(0_u16, |calls, entry| calls.saturating_add(entry.calls));
        let awaited = self.awaited(index);
        Standing {
            decided: slot.decided,
            checksum: slot.checksum,
            skipped: slot.skipped,
            base: slot.base,
            pending,
            awaited,
        }
    }

    /// Writes a service's next decision, without hints.
    pub(super) fn write_decision(&self, index: usize, bytes: &mut Vec<u8>) {
        let slot = &self.slots[index];
        bytes.clear();
        let decision = Decision { after: slot.told, standing: self.standing(index), notes: List::trusted(&[]) };
        // The notes end a decision, so they can be appended to one that has none.
        Message::Decision(decision).write(bytes);
        bytes.extend_from_slice(&slot.outbox);
        for veto in &slot.vetoes {
            Note::Vetoed(veto.call).write(bytes);
        }
    }

    /// Whether an archived decision tells a service just what this state would.
    pub(super) fn would_tell(&self, index: usize, decision: &Decision<'_>) -> bool {
        let slot = &self.slots[index];
        let has_same_notes = decision.notes.bytes().starts_with(&slot.outbox);
        decision.after == slot.told && decision.standing == self.standing(index) && has_same_notes
    }

    /// The services for which the pending entries of `giver` have hints.
    pub(super) fn hinted_by(&self, giver: usize) -> SlotSet {
        let mut hinted = SlotSet::default();
        for entry in self.slots[giver].pending().filter(|entry| hint_of(entry).is_some()) {
            for index in entry.participants.iter().filter_map(|id| self.roles.index_of(id)) {
                if index != giver && self.slots[index].passed < entry.order {
                    hinted.insert(index);
                }
            }
        }
        hinted
    }

    /// Appends the hints of `giver` to a decision for `reader`, as far as they fit.
    pub(super) fn write_hints(&self, giver: usize, reader: usize, bytes: &mut Vec<u8>) {
        let reader = &self.slots[reader];
        let giver = &self.slots[giver];
        for entry in giver.pending() {
            let concerns_reader = entry.order > reader.passed && entry.participants.iter().any(|id| id == reader.id);
            if let Some(hint) = hint_of(&entry)
                && concerns_reader
                && bytes.len() <= HINTS_END
            {
                Note::Hint { order: entry.order, giver: giver.id, hint }.write(bytes);
            }
        }
    }
}
