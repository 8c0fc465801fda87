//! Finds where a store can begin to read the old votes.
//!
//! Whether a vote is void depends on the votes before it. So each message carries a [`Checkpoint`], and a reader takes
//! the first that it can use. That works for any copy of a store, however old, whose votes the servers still have.
use ordain_session::shared::batch::{Batch, Transaction};
use ordain_types::{NodeId, ParticipantSeq};
use ordain_wire::data::voting::Standing;

use super::message::{Checkpoint, Message, ends_old_votes};
use super::stored::OldPosition;
use crate::decision_in;
use crate::position::VotePosition;
use crate::stop::Stop;

/// What a search has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// It needs further messages.
    NotYet,
    /// It must begin again at the oldest message that is retained. An old copy needs votes that its cursor has passed.
    TooLate,
    /// No checkpoint is left. The ledger's next decision tells whether the store needs one.
    AsksLedger,
    /// The follower can begin here.
    Start(Checkpoint),
    /// The store needs no old vote.
    Upgraded(VotePosition),
}

/// One pass over a vote sequence.
#[derive(Debug)]
pub struct Search {
    service: NodeId,
    stored: OldPosition,
    began_after: ParticipantSeq,
    /// The last message when the replica started.
    last: ParticipantSeq,
    /// The number before the first message that has come.
    retained_after: Option<ParticipantSeq>,
    /// The number before the first message that is no old vote.
    ended_after: Option<ParticipantSeq>,
    has_seen_vote: bool,
}

impl Search {
    /// It is given the messages after `after`, or from the oldest one if that is later. The sequence has `last` now.
    #[must_use]
    pub const fn new(service: NodeId, stored: OldPosition, after: ParticipantSeq, last: ParticipantSeq) -> Self {
        Self {
            service,
            stored,
            began_after: after,
            last,
            retained_after: None,
            ended_after: None,
            has_seen_vote: false,
        }
    }

    /// Takes the next messages, of which there may be none.
    pub fn read(&mut self, batch: &Batch) -> Result<Found, Stop> {
        let is_at_end = batch.position().seq >= self.last;
        if batch.is_empty() && !is_at_end {
            return Ok(Found::NotYet);
        }
        let before_batch = ParticipantSeq::new(batch.position().seq.get() - batch.len() as u64);
        let retained_after = *self.retained_after.get_or_insert(before_batch);
        if let Some(checkpoint) = self.stored.own_checkpoint().filter(|own| own.read >= retained_after) {
            return Ok(Found::Start(checkpoint));
        }
        if retained_after.get() == 0 {
            return Ok(Found::Start(Checkpoint::default()));
        }
        for transaction in batch.iter() {
            if ends_old_votes(&transaction) {
                self.ended_after.get_or_insert(ParticipantSeq::new(transaction.seq.get() - 1));
            }
            let Some(ended_after) = self.ended_after else {
                match self.checkpoint_in(&transaction, retained_after) {
                    Some(checkpoint) => return Ok(Found::Start(checkpoint)),
                    None => continue,
                }
            };
            if self.began_after.get() > 0 {
                return Ok(Found::TooLate);
            }
            if let Some(decision) = decision_in(&transaction)
                && (decision.standing.decided > 0 || transaction.seq > self.last)
            {
                return self.judge_by(decision.standing, retained_after, ended_after);
            }
        }
        Ok(match (is_at_end, self.began_after.get()) {
            (false, _) => Found::NotYet,
            (true, 0) => Found::AsksLedger,
            (true, _) => Found::TooLate,
        })
    }

    fn checkpoint_in(&mut self, transaction: &Transaction<'_>, retained_after: ParticipantSeq) -> Option<Checkpoint> {
        let message = Message::of(transaction).filter(|message| message.service == self.service)?;
        self.has_seen_vote |= message.is_of_replica;
        // All messages after the checkpoint must still be there, and its author can have read only earlier ones.
        self.stored.checkpoint_in(&message).filter(|it| (retained_after..transaction.seq).contains(&it.read))
    }

    /// Whether a store without a checkpoint can go on, and how.
    fn judge_by(
        &self,
        standing: Standing,
        retained_after: ParticipantSeq,
        ended_after: ParticipantSeq,
    ) -> Result<Found, Stop> {
        // The ledger decides nothing before it has skipped all calls that the old votes decide.
        if standing.decided > 0 && self.stored.bookmark.position().seq.get() >= standing.skipped {
            return Ok(Found::Upgraded(self.stored.upgraded(ended_after)));
        }
        if standing.decided > 0 || self.has_seen_vote {
            return Err(Stop::VotesGone);
        }
        // The service has never voted, or all its replicas were removed long ago.
        Ok(Found::Start(Checkpoint { read: retained_after, ..Checkpoint::default() }))
    }
}
