//! A store's position among the old votes.
//!
//! **Format.** `v1 IDS TIME COMPARED BASIS` or `v2 IDS TIME COMPARED MARKED SEQ ORDER AMID BASIS`, or nothing. The
//! follower writes `v2` with `MARKED` 0, which no release did. `COMPARED`, `SEQ` and `ORDER` are then a checkpoint.
use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{OrderNo, ParticipantSeq};

use super::message::{CallNo, Checkpoint, Message};
use crate::position::{DataState, INVALID, VotePosition};
use crate::store::{Store, StoreError};

/// How far a store of an earlier release has come, or an empty one.
#[derive(Clone, Copy, Debug)]
pub struct OldPosition {
    /// After its last call.
    pub bookmark: Bookmark,
    /// It has been compared with the votes up to this one.
    pub compared: ParticipantSeq,
    /// The last vote on which a commit rests.
    pub(super) basis: Bookmark,
    rounds: Option<Rounds>,
}

#[derive(Clone, Copy, Debug)]
struct Rounds {
    /// Windows come only after this call.
    first_marked: ParticipantSeq,
    /// The store has whole rounds up to this call.
    whole_through: CallNo,
    /// It also has a part of a further round.
    is_amid_round: bool,
}

impl OldPosition {
    /// Reads it from a store for which [`VotePosition::read`] has found nothing.
    pub fn read(store: &mut dyn Store) -> Result<Self, StoreError> {
        let bookmark = store.bookmark()?;
        let text = store.votes()?;
        let (compared, rounds) = parse(&text).ok_or(INVALID)?;
        Ok(Self { bookmark, compared, basis: VotePosition::basis_in(&text)?, rounds })
    }

    /// The checkpoint that the follower has stored, if it has written to this store.
    pub(super) fn own_checkpoint(&self) -> Option<Checkpoint> {
        let CallNo { seq, order } = self.rounds.filter(|rounds| rounds.first_marked.get() == 0)?.whole_through;
        Some(Checkpoint { read: self.compared, voted: seq, mentioned: order })
    }

    /// The store needs all votes on the calls after this one. A round can be decided only from its beginning.
    pub(super) fn needs_after(&self) -> CallNo {
        self.rounds.filter(|rounds| rounds.is_amid_round).map_or(self.bookmark.into(), |rounds| rounds.whole_through)
    }

    /// The checkpoint in a message, if the store can begin there.
    pub(super) fn checkpoint_in(&self, message: &Message) -> Option<Checkpoint> {
        let checkpoint = Some(message.checkpoint).filter(|it| it.suffices_after(self.needs_after()))?;
        let Some(rounds) = self.rounds else { return Some(checkpoint) };
        // A process that could not read windows may have skipped some, and its checkpoints then hide them.
        if !message.reads_windows && checkpoint.voted >= rounds.first_marked {
            return None;
        }
        // The checkpoint may lie amid a round that the store has whole, and that cannot be decided again from there.
        Some(Checkpoint { mentioned: checkpoint.mentioned.max(rounds.whole_through.order), ..checkpoint })
    }

    /// The position from which a replica goes on, if the messages after `read` have all its decisions.
    #[must_use]
    pub fn upgraded(&self, read: ParticipantSeq) -> VotePosition {
        let is_empty = self.bookmark.position().seq.get() == 0;
        VotePosition {
            checksum: is_empty.then_some(0),
            compared: OrderNo::default(),
            read,
            data: DataState::Sound,
            attempts: 0,
            basis: self.basis,
        }
    }
}

/// The text of a store whose follower can begin at `checkpoint`.
pub(super) fn text_of(checkpoint: Checkpoint, basis: Bookmark) -> String {
    let Checkpoint { read, voted, mentioned } = checkpoint;
    format!("v2 0 0 {read} 0 {voted} {mentioned} true {basis}")
}

fn parse(text: &str) -> Option<(ParticipantSeq, Option<Rounds>)> {
    let seq_in = |word: &str| word.parse().ok().map(ParticipantSeq::new);
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [] => Some((ParticipantSeq::default(), None)),
        ["v1", _, _, compared, _] => Some((seq_in(compared)?, None)),
        ["v2", _, _, compared, marked, seq, order, amid, _] => {
            let whole_through = CallNo { seq: seq_in(seq)?, order: OrderNo::new(order.parse().ok()?) };
            let rounds = Rounds { first_marked: seq_in(marked)?, whole_through, is_amid_round: amid.parse().ok()? };
            Some((seq_in(compared)?, Some(rounds)))
        }
        _ => None,
    }
}
