//! Joins pages into records.
//!
//! **Limits**: one record under construction. **Not here**: lost, late and duplicate pages (`reading`, `following`).

use crate::types::{NodeId, OrderNo, ParticipantSeq, Timestamp, TxId};
use crate::wire::records::RecordsView;

/// Maximum number of records in transit to a follower. It asks for fewer if its socket buffer or its path hold fewer.
pub const CREDIT_MAX: u32 = 65_536;

/// A transaction's place in the order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The position in the one order.
    pub order: OrderNo,
    /// Its time stamp, in cluster time.
    pub ts: Timestamp,
    /// The transaction.
    pub tx: TxId,
    /// Its participants in the order asked for, each with the position in its sequence.
    pub parts: Vec<(NodeId, ParticipantSeq)>,
}

impl Record {
    /// The position in the sequence of `id`, if `id` is one of the participants.
    #[must_use]
    pub fn seq(&self, id: NodeId) -> Option<ParticipantSeq> {
        self.parts.iter().find(|part| part.0 == id).map(|part| part.1)
    }
}

/// A page does not continue where the previous one ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Broken;

/// Collects records from pages, and joins a record that is split across them.
#[derive(Debug, Default)]
pub(super) struct Joiner {
    cut: Option<Record>,
}

impl Joiner {
    /// Appends the records that a page completes.
    pub(super) fn join(&mut self, view: &RecordsView<'_>, whole: &mut Vec<Record>) -> Result<(), Broken> {
        for told in view.records() {
            let mut record = match (self.cut.take(), told.first) {
                (None, 0) => Record { order: told.order, ts: told.ts, tx: told.tx, parts: Vec::new() },
                (Some(cut), first) if cut.order == told.order && cut.parts.len() == usize::from(first) => cut,
                _ => return Err(Broken),
            };
            record.parts.extend(told.parts());
            if record.parts.len() == usize::from(told.total) {
                whole.push(record);
            } else {
                self.cut = Some(record);
            }
        }
        Ok(())
    }

    /// Whether the rest of a record is to come.
    pub(super) const fn is_cut(&self) -> bool {
        self.cut.is_some()
    }
}
