//! The numbers that cursors need, or are missing, in each sequence.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use ordain_archive::holdings::Numbers;
use ordain_types::NodeId;
use ordain_wire::data::cursor::CursorId;

/// So many participants are named in a message.
const NAMED_MAX: usize = 3;

/// Numbers in the sequence of each participant, or with `None` in the whole order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sequences(BTreeMap<Option<NodeId>, Numbers>);

impl FromIterator<(Option<NodeId>, RangeInclusive<u64>)> for Sequences {
    fn from_iter<I: IntoIterator<Item = (Option<NodeId>, RangeInclusive<u64>)>>(ranges: I) -> Self {
        let ranges = ranges.into_iter().filter(|(_, range)| !range.is_empty());
        Self(ranges.map(|(sequence, range)| (sequence, range.into())).collect())
    }
}

impl Sequences {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Finds out which of some needed numbers are among the transactions that it is shown.
pub(crate) struct Checklist {
    needed: Sequences,
    /// It has the keys of `needed`.
    found: BTreeMap<Option<NodeId>, Numbers>,
}

impl Checklist {
    pub(crate) fn new(needed: Sequences) -> Self {
        let found = needed.0.keys().map(|sequence| (*sequence, Numbers::default())).collect();
        Self { needed, found }
    }

    /// Notes a transaction's order number, and its number in the sequence of each participant.
    pub(crate) fn note(&mut self, order: u64, parts: impl Iterator<Item = (NodeId, u64)>) {
        let of_participants = parts.map(|(participant, seq)| (Some(participant), seq));
        for (sequence, number) in of_participants.chain([(None, order)]) {
            if let Some(found) = self.found.get_mut(&sequence) {
                found.insert(number..=number);
            }
        }
    }

    /// The first needed number of each sequence that comes after all that were found of it.
    pub(crate) fn next_numbers(&self) -> Vec<(Option<NodeId>, u64)> {
        let mut next_numbers = Vec::new();
        for (sequence, needed) in &self.needed.0 {
            let after_found = self.found[sequence].last().map_or(0, |last| last.saturating_add(1));
            next_numbers.extend(needed.within(after_found..=u64::MAX).first().map(|number| (*sequence, number)));
        }
        next_numbers
    }

    pub(crate) fn missing(&self) -> Sequences {
        let missing = self.needed.0.iter().map(|(sequence, needed)| (*sequence, needed.without(&self.found[sequence])));
        Sequences(missing.filter(|(_, numbers)| !numbers.is_empty()).collect())
    }
}

impl fmt::Display for Sequences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (participant, numbers) in self.0.iter().take(NAMED_MAX) {
            parts.push(format!("numbers {numbers} of {}", CursorId::unnamed(*participant)));
        }
        if self.0.len() > NAMED_MAX {
            parts.push(format!("some transactions of {} more participants", self.0.len() - NAMED_MAX));
        }
        f.write_str(&parts.join("; "))
    }
}
