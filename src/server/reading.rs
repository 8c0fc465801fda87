//! An answer as the ledger has it, read once and then cut into as many messages as it takes.
//!
//! **Limits**: memory for the largest answer, taken at construction. **Not here**: who is told (`order`).
use crate::protocol::ledger::Record;
use crate::protocol::machine::Answer;
use crate::types::{HISTORY_MAX, OrderNo, PARTICIPANTS_MAX, TxId};
use crate::wire::answer::{AnswerSource, PartHead};

/// An answer read from the ledger once, in memory that is used again and again.
#[derive(Default)]
pub(super) struct Reading {
    parts: Vec<PartHead>,
    steps: Vec<(OrderNo, TxId)>,
    starts: Vec<usize>,
}

impl Reading {
    pub(super) fn new() -> Self {
        Self {
            parts: Vec::with_capacity(PARTICIPANTS_MAX),
            steps: Vec::with_capacity(PARTICIPANTS_MAX * HISTORY_MAX),
            starts: Vec::with_capacity(PARTICIPANTS_MAX),
        }
    }

    pub(super) fn read(&mut self, answer: &Answer<'_>, record: &Record<'_>) {
        self.parts.clear();
        self.steps.clear();
        self.starts.clear();
        for part in record.parts() {
            let start = self.steps.len();
            self.steps.extend(answer.history(part));
            let depth = u8::try_from(self.steps.len() - start).unwrap_or(0);
            self.parts.push(PartHead { id: part.id, seq: part.seq, depth });
            self.starts.push(start);
        }
    }
}

impl AnswerSource for Reading {
    fn total(&self) -> u8 {
        u8::try_from(self.parts.len()).unwrap_or(u8::MAX)
    }

    fn part(&self, index: u8) -> PartHead {
        self.parts[usize::from(index)]
    }

    fn step(&self, index: u8, back: u8) -> (OrderNo, TxId) {
        self.steps[self.starts[usize::from(index)] + usize::from(back)]
    }
}
