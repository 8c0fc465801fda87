//! Joins the pieces of an outcome, which come in any order and from any replica.
use ordain_types::NodeId;
use ordain_wire::data::relay::{Marks, Piece, Relay, Verb};

use ordain_session::shared::decline;
use ordain_session::shared::outcome_error::OutcomeError;

/// How a question has ended.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) outcome: Result<Vec<u8>, OutcomeError>,
    /// For a decline: the shard that has declined, if the responder has named it.
    pub(crate) declined_by: Option<NodeId>,
}

impl From<OutcomeError> for Answer {
    fn from(error: OutcomeError) -> Self {
        Self { outcome: Err(error), declined_by: None }
    }
}

#[derive(Debug, Default)]
pub(super) struct Pieces {
    /// The digest and length of the outcome that is being joined. Pieces of another are ignored.
    identity: Option<(u64, u16)>,
    /// A bit for each piece that has come.
    received: u8,
    is_failure: bool,
    is_whole: bool,
    /// The question was repeated since the last piece, so its replica may have gone.
    pub(super) is_stale: bool,
    bytes: Vec<u8>,
}

impl Pieces {
    /// Forgets what has come, but keeps the buffer.
    pub(super) fn clear(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        *self = Self { bytes, ..Self::default() };
    }

    /// Takes an outcome, or a piece of one.
    pub(super) fn add(&mut self, reply: &Relay<'_>) {
        if self.is_whole {
            return;
        }
        if reply.verb == Verb::Outcome {
            self.clear();
            self.bytes.extend_from_slice(reply.bytes);
            self.is_whole = true;
        } else if let Ok(Piece { is_failure, index, total, digest, bytes }) = Piece::read(reply.bytes) {
            let identity = Some((digest, total));
            // A piece of another outcome begins anew only if the replica that sent the earlier pieces may have gone.
            if self.identity.is_none() || (self.identity != identity && self.is_stale) {
                *self = Self { identity, is_failure, bytes: vec![0; total.into()], ..Self::default() };
            }
            if self.identity == identity {
                self.bytes[usize::from(index) * Piece::LEN..][..bytes.len()].copy_from_slice(bytes);
                self.received |= 1 << index;
                self.is_stale = false;
                self.is_whole = self.received.count_ones() as usize == Piece::count(total.into());
            }
        }
    }

    pub(super) const fn has_begun(&self) -> bool {
        self.identity.is_some()
    }

    /// The outcome, if it is whole.
    pub(super) fn take(&mut self) -> Option<Answer> {
        self.take_marked().map(|(answer, _)| answer)
    }

    /// The same, with the marks that a failure has.
    pub(super) fn take_marked(&mut self) -> Option<(Answer, Marks)> {
        if !self.is_whole {
            return None;
        }
        let Self { is_failure, bytes, identity, .. } = std::mem::take(self);
        if !is_failure {
            return Some((Answer { outcome: Ok(bytes), declined_by: None }, Marks::default()));
        }
        let marks = identity.map(|(digest, _)| Marks::read(digest, &bytes)).unwrap_or_default();
        let error = decline::error_of(&String::from_utf8_lossy(&bytes));
        let declined_by = marks.declined_by.filter(|_| matches!(error, OutcomeError::Declined(_)));
        Some((Answer { outcome: Err(error), declined_by }, marks))
    }
}
