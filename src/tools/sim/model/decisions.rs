//! When the reference ledger appends decisions (R-TELL), and what they say.
//!
//! **Limits**: services that have no calls, and so send only hellos and votes without entries. These schedules check how
//! decisions are numbered, kept, archived and recovered. The simulator `services` checks how calls are decided.
use std::collections::BTreeSet;

use ordain_types::{NodeId, TxId};
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Decision, List, Message, Standing};

use super::{Body, Model};

/// The most decisions after one message, and the fraction of retention that they may fill.
const DECISIONS_MAX: usize = 64;
const RETENTION_SHARE: usize = 64;

/// The services, each by its vote sequence.
#[derive(Debug, Default)]
pub(super) struct Services {
    /// In the order of their first hellos.
    pub(super) sequences: Vec<u32>,
    /// Those that are owed a decision.
    owed: BTreeSet<u32>,
}

impl Body {
    /// The vote sequence and the message, if this is one.
    pub(crate) fn message(&self) -> Option<(u32, Message<'_>)> {
        let [sequence] = self.participants[..] else { return None };
        votes::service_of(NodeId::new(sequence))?;
        Some((sequence, Message::parse(&self.data)?))
    }
}

impl Model {
    /// Whether messages are admitted, and have an effect.
    pub(crate) const fn decides_calls(&self) -> bool {
        self.data.keeps_senders_apart && self.data.has_long_data
    }

    /// Appends the decisions that follow a transaction which has just got its number.
    pub(super) fn answer_message(&mut self, body: &Body) {
        let Some((sender, message)) = body.message().filter(|_| self.decides_calls()) else { return };
        let sequences = &mut self.services.sequences;
        if matches!(message, Message::Hello { .. }) && !sequences.contains(&sender) {
            sequences.push(sender);
        }
        // The sender comes first, and then the others in turn.
        let mut turns = sequences.clone();
        if let Some(place) = turns.iter().position(|sequence| *sequence == sender) {
            turns.rotate_left(place);
            self.services.owed.insert(sender);
        }
        turns.retain(|sequence| self.services.owed.contains(sequence));

        let retained = self.limits.retain_entries.min(self.limits.retain_parts);
        let last_allowed = self.last() + retained.div_ceil(RETENTION_SHARE).min(retained - 1).min(DECISIONS_MAX) as u64;
        for sequence in turns {
            let decision = self.decision_for(sequence);
            if self.last() < last_allowed && self.first_full(&decision).is_none() {
                self.append(self.time, 0, &decision);
                self.services.owed.remove(&sequence);
                self.tally.decisions += 1;
            }
        }
    }

    /// The next transaction, if it is a decision for this sequence.
    fn decision_for(&self, sequence: u32) -> Body {
        let id = u128::from(u32::from_be_bytes(*b"\xffdec")) << 96 | u128::from(self.last() + 1);
        let mut data = Vec::new();
        Message::Decision(Decision { after: 0, standing: Standing::default(), notes: List::trusted(&[]) })
            .write(&mut data);
        Body { tx: TxId::new(id.to_be_bytes()), participants: vec![sequence], data: data.into() }
    }
}
