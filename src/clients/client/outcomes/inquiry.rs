//! What an asker learns while a result is late: why it is, and whether the call has failed at another participant.
//!
//! **Why ask the others.** A call takes effect at all of its services or at none, so any of them can report its
//! failure while the first is down.
//! **Why only a decided failure counts.** A participant that gives outcomes by hand fails only for itself.
use ordain_types::{NodeId, PARTICIPANTS_MAX};
use ordain_wire::data::relay::{Piece, Relay, Verb};

use super::notice::{self, Notice};
use super::pieces::{Answer, Pieces};

/// How many other participants are asked with each repeat of a question.
const OTHERS_AT_ONCE: usize = 3;

const _: () = assert!(PARTICIPANTS_MAX <= u64::BITS as usize, "each participant has a bit");

#[derive(Debug, Default)]
pub(super) struct Inquiry {
    notice: Notice,
    /// The latest notice of the participant whose result is awaited.
    pub(super) own_reason: Option<String>,
    /// The latest notice of any other.
    pub(super) other_reason: Option<String>,
    /// A bit for each participant that has answered, but not with a decided failure.
    answered: u64,
    /// The index of the participant that was asked last.
    last_asked: usize,
    /// The failure that is being joined, and whose it is.
    failure: (NodeId, Pieces),
}

impl Inquiry {
    /// The participants to ask now, in turn. The first of `participants` is asked anyway.
    pub(super) fn next_others(&mut self, participants: &[NodeId]) -> Vec<NodeId> {
        self.failure.1.is_stale = true;
        let in_turn = (self.last_asked + 1..participants.len()).chain(1..=self.last_asked);
        let chosen: Vec<_> = in_turn.filter(|index| self.answered & (1 << index) == 0).take(OTHERS_AT_ONCE).collect();
        self.last_asked = chosen.last().copied().unwrap_or_default();
        chosen.into_iter().map(|index| participants[index]).collect()
    }

    /// Takes a piece of a notice from the awaited participant.
    pub(super) fn on_own_notice(&mut self, piece: &Piece<'_>) {
        if let Some(text) = self.notice.add(piece) {
            self.own_reason = Some(text);
        }
    }

    /// Takes a reply from the participant with this index. Returns the call's failure, once that is certain.
    pub(super) fn on_other_reply(&mut self, index: usize, reply: &Relay<'_>) -> Option<Answer> {
        let piece = Piece::read(reply.bytes).ok().filter(|_| reply.verb == Verb::Piece);
        match piece {
            Some(piece) if reply.subject.number == notice::NUMBER => {
                if let Some(text) = self.notice.add(&piece) {
                    self.other_reason = Some(text);
                }
            }
            Some(piece) if piece.is_failure => return self.on_other_failure(index, reply),
            _ if reply.verb == Verb::Unattended => {}
            // Only the awaited participant has the result of a success.
            _ => self.answered |= 1 << index,
        }
        None
    }

    fn on_other_failure(&mut self, index: usize, reply: &Relay<'_>) -> Option<Answer> {
        let (giver, pieces) = &mut self.failure;
        if *giver != reply.subject.participant {
            if pieces.has_begun() && !pieces.is_stale {
                return None;
            }
            *giver = reply.subject.participant;
            pieces.clear();
        }
        pieces.add(reply);
        let (answer, marks) = pieces.take_marked()?;
        self.answered |= 1 << index;
        marks.is_decided.then_some(answer)
    }
}
