//! What a vote sequence has decided (R-FIRST-VOTE), without I/O.
//!
//! **Numbers.** `read` and a vote's `position` are in the vote sequence. `voted`, `first` and `last` are in a service's
//! sequence of calls. A *void* vote is ignored, because an earlier one has covered or skipped one of its calls.
//! **Invariant**: a decision depends only on the messages, never on the reader or its settings, and never changes. A reader
//! that begins at a [`Checkpoint`] gets the same decisions for the calls after it.
//! **Limits**: it keeps only what concerns the calls that its reader has not settled.
//!
//! Calls that a vote skips were applied before the service began to vote, and get none.
use std::collections::{BTreeMap, BTreeSet};

use ordain_os::simulated::Fix;
use ordain_types::{NodeId, OrderNo, ParticipantSeq};

use super::together::mismatch;
use super::vote::{Body, CallNo, Checkpoint, Digest, Message, PIECE_MAX, Rejection, hash};
use crate::subscription::bookmark::Bookmark;

/// Consecutive calls that succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Successes {
    pub(super) first: ParticipantSeq,
    pub(super) last: ParticipantSeq,
    pub(super) digest: Digest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The service has yet to vote.
    Open,
    /// It never will: the call was applied before the service began to vote.
    Unvoted,
    /// It has voted, but this shard has not.
    Awaits(NodeId),
    Yes(Successes),
    No(Rejection),
}

/// On whose word a vote is cast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Replica,
    Operator,
    Witness,
}

/// A vote that counts.
#[derive(Clone, Debug)]
pub(super) struct Vote {
    pub(super) service: NodeId,
    pub(super) source: Source,
    /// The shards that commit the call together. Only a replica's vote has any.
    pub(super) shards: Vec<NodeId>,
    pub(super) first: ParticipantSeq,
    pub(super) says: Result<Digest, Rejection>,
    /// R-VERDICT: what a yes tells the other shards.
    pub(super) verdict: Option<Vec<u8>>,
    /// Where it is in the vote sequence.
    position: Bookmark,
}

/// Of the votes on a call, the one with the lowest key gives the reason for a no. Among noes of one kind, that is the
/// earliest.
fn precedence(vote: &Vote) -> (u8, ParticipantSeq) {
    match vote.says {
        // A veto goes first: the vetoed shard waits for no other vote, and all must give the same result.
        Err(_) if vote.source == Source::Operator => (0, vote.position.position().seq),
        // A repeat goes before a failure, since its original may have succeeded.
        Err(Rejection::Repeats(_)) => (1, vote.position.position().seq),
        Err(Rejection::Failed { .. }) => (2, vote.position.position().seq),
        Ok(_) => (3, ParticipantSeq::default()),
    }
}

/// What was said about one call, apart from the service's own vote.
#[derive(Debug, Default)]
struct Remarks {
    /// The first vote of each other shard.
    votes: Vec<Vote>,
    doubters: BTreeSet<String>,
    pieces: BTreeMap<u64, Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct Tally {
    service: NodeId,
    state: Checkpoint,
    /// The service's own votes, by their last call. Only vetoes lie beyond `state.voted`.
    own: BTreeMap<ParticipantSeq, Vote>,
    remarks: BTreeMap<OrderNo, Remarks>,
}

impl Tally {
    pub(super) const fn new(service: NodeId, start: Checkpoint) -> Self {
        Self { service, state: start, own: BTreeMap::new(), remarks: BTreeMap::new() }
    }

    pub(super) const fn state(&self) -> &Checkpoint {
        &self.state
    }

    /// The state, for other readers to begin at.
    pub(super) fn checkpoint(&self) -> Checkpoint {
        // Such a veto makes later votes void, which a reader could not tell without it.
        let has_early_veto = self.own.last_key_value().is_some_and(|(last, _)| *last > self.state.voted);
        if has_early_veto { Checkpoint { mentioned: Checkpoint::UNUSABLE, ..self.state } } else { self.state }
    }

    /// Takes the next transaction of the vote sequence.
    pub(super) fn add(&mut self, position: Bookmark, message: Option<&Message>) {
        assert_eq!(position.position().seq, self.state.read.next(), "votes are read without a gap");
        self.state.read = self.state.read.next();
        let Some(message) = message else { return };
        let is_own = message.service == self.service;
        if is_own {
            // All replicas have stored transaction ids only from the latest start that any of them reports.
            self.state.ids_after = self.state.ids_after.max(message.checkpoint.ids_after);
        }
        // A message is ignored unless its call was ordered before it. No sequence number exceeds its order number.
        let is_possible = |call: &CallNo| call.order < position.landmark.order && call.seq.get() <= call.order.get();
        let Some(call) = message.body.call().filter(is_possible) else { return };
        let vote = |source, says| {
            let shards = if source == Source::Replica { message.shards.clone() } else { Vec::new() };
            Vote { service: message.service, source, shards, first: call.seq, says, verdict: None, position }
        };
        match &message.body {
            Body::Yes { first, digest, verdict, .. } => {
                self.count(call, Vote { first: *first, verdict: verdict.clone(), ..vote(Source::Replica, Ok(*digest)) })
            }
            Body::No { pieces, rest, .. } => {
                let rejection =
                    self.join(call, pieces, rest).unwrap_or_else(|| Rejection::because("no reason was given"));
                self.count(call, vote(Source::Replica, Err(rejection)));
            }
            Body::Veto { reason, .. } => self.count(call, vote(Source::Operator, Err(Rejection::because(reason)))),
            // A witness reports the result of a shard that has finished the call without voting. A doubt reports that
            // the function has failed at one replica. Both are notes among the replicas of one service.
            Body::Witness { shard, result, .. } if is_own => {
                let says = result.as_ref().map(|()| Digest::EMPTY).map_err(|reason| Rejection::because(reason));
                self.count(call, Vote { service: *shard, ..vote(Source::Witness, says) });
            }
            Body::Doubt { .. } if is_own => {
                self.remarks_mut(call).doubters.insert(message.author.replica.clone());
            }
            Body::Piece { bytes, .. } => {
                self.remarks_mut(call).pieces.insert(hash(bytes), bytes.clone());
            }
            Body::Hello { .. } | Body::Witness { .. } | Body::Doubt { .. } => {}
        }
    }

    /// The remarks on a call, for adding one. Records in the state that the call was mentioned.
    fn remarks_mut(&mut self, call: CallNo) -> &mut Remarks {
        self.state.mentioned = self.state.mentioned.max(call.order);
        self.remarks.entry(call.order).or_default()
    }

    /// Counts a vote on the calls up to `last`, unless its service has voted on one of them before (R-FIRST-VOTE).
    fn count(&mut self, last: CallNo, vote: Vote) {
        if vote.service != self.service {
            self.count_other_shard(last, vote);
            return;
        }
        let mut is_void = vote.first <= self.state.voted || self.own.range(vote.first..=last.seq).next().is_some();
        if Fix::FirstVoteCounts.is_undone() {
            is_void = false;
        }
        if is_void {
            return;
        }
        // No further vote counts on the calls through `state.voted`. Only a replica's vote moves that mark here. An
        // operator's veto may come before the votes on earlier calls, and must not make those void.
        if vote.source == Source::Replica {
            self.state.voted = self.state.voted.max(last.seq);
        }
        self.own.insert(last.seq, vote);
        // The calls that follow may have been vetoed.
        while self.own.contains_key(&self.state.voted.next()) {
            self.state.voted = self.state.voted.next();
        }
    }

    /// Keeps another shard's vote, if it is that shard's first on this call.
    fn count_other_shard(&mut self, call: CallNo, vote: Vote) {
        let votes = &mut self.remarks_mut(call).votes;
        match votes.iter_mut().find(|earlier| earlier.service == vote.service) {
            None => votes.push(vote),
            Some(earlier) if Fix::FirstVerdictCounts.is_undone() => earlier.verdict = vote.verdict,
            Some(_) => {}
        }
    }

    fn piece(&self, call: CallNo, hash: u64) -> Option<&Vec<u8>> {
        self.remarks.get(&call.order)?.pieces.get(&hash)
    }

    fn join(&self, call: CallNo, pieces: &[u64], rest: &[u8]) -> Option<Rejection> {
        let mut explanation = Vec::new();
        for hash in pieces {
            explanation.extend(self.piece(call, *hash)?);
        }
        explanation.extend(rest);
        Rejection::decode(&explanation)
    }

    /// What to send next for a no: a piece of its explanation that the sequence lacks, or else the no itself.
    pub(super) fn next_for_no(&self, call: CallNo, rejection: &Rejection) -> Body {
        let explanation = rejection.encode();
        let (pieces, rest) = explanation.as_chunks::<PIECE_MAX>();
        match pieces.iter().find(|piece| self.piece(call, hash(*piece)).is_none()) {
            Some(piece) => Body::Piece { call, bytes: piece.to_vec() },
            None => Body::No { call, pieces: pieces.iter().map(|piece| hash(piece)).collect(), rest: rest.to_vec() },
        }
    }

    /// The service's own vote on a call, and the last call that it covers.
    pub(super) fn own_vote(&self, call: CallNo) -> Option<(ParticipantSeq, &Vote)> {
        let (last, vote) = self.own.range(call.seq..).next()?;
        (vote.first <= call.seq).then_some((*last, vote))
    }

    /// The first vote of each other shard that has sent one.
    pub(super) fn other_votes(&self, call: CallNo) -> &[Vote] {
        self.remarks.get(&call.order).map_or(&[], |remarks| &remarks.votes)
    }

    /// The replicas at which the function has failed.
    pub(super) fn doubters(&self, call: CallNo) -> impl Iterator<Item = &str> {
        self.remarks.get(&call.order).into_iter().flat_map(|remarks| &remarks.doubters).map(String::as_str)
    }

    /// The votes that decide a call, as far as they have come.
    fn deciding<'a>(&'a self, call: CallNo, own: &'a Vote) -> impl Iterator<Item = &'a Vote> + Clone {
        self.other_votes(call).iter().filter(|vote| own.shards.contains(&vote.service)).chain([own])
    }

    /// What the votes so far decide about a call. It is a yes only if all shards that commit it together agree.
    pub(super) fn decision(&self, call: CallNo) -> Decision {
        let Some((last, own)) = self.own_vote(call) else {
            return if call.seq <= self.state.voted { Decision::Unvoted } else { Decision::Open };
        };
        let mut votes = self.deciding(call, own);
        let mut silent = own.shards.iter().find(|shard| votes.clone().all(|vote| vote.service != **shard));
        // Only in mutation tests: decide without waiting for the other shards.
        if Fix::CommitTogether.is_undone() {
            silent = None;
        }
        if let Some(shard) = silent {
            return Decision::Awaits(*shard);
        }
        if let Some(Vote { says: Err(rejection), .. }) = votes.clone().min_by_key(|vote| precedence(vote)) {
            return Decision::No(rejection.clone());
        }
        // All have said yes, but they must also have named the same set of shards.
        if let Some(other) = votes.find(|vote| vote.source == Source::Replica && vote.shards != own.shards) {
            return Decision::No(Rejection::because(&mismatch(own.service, &own.shards, other.service, &other.shards)));
        }
        match &own.says {
            Ok(digest) => Decision::Yes(Successes { first: own.first, last, digest: *digest }),
            // Not reached: `votes` includes `own`, so its no was handled above.
            Err(rejection) => Decision::No(rejection.clone()),
        }
    }

    /// R-PARTNERS: the shards that have all voted to commit a call together. Empty for any other call.
    ///
    /// A no proves nothing, since a shard also sends one to those whose list it does not share.
    pub(super) fn partners(&self, call: CallNo) -> &[NodeId] {
        let Some((_, own)) = self.own_vote(call).filter(|(_, own)| !own.shards.is_empty()) else { return &[] };
        let agrees = |vote: &&Vote| vote.says.is_ok() && vote.shards == own.shards;
        if self.deciding(call, own).filter(agrees).count() == own.shards.len() { &own.shards } else { &[] }
    }

    /// The last vote on which a call's commit rests. A success at one service rests on none: it would be repeated.
    pub(super) fn basis(&self, call: CallNo) -> Option<Bookmark> {
        let (_, own) = self.own_vote(call)?;
        if own.says.is_ok() && own.shards.is_empty() {
            return None;
        }
        self.deciding(call, own).map(|vote| vote.position).max_by_key(|bookmark| bookmark.position().seq)
    }

    /// Drops what concerns only the calls up to this one.
    pub(super) fn forget_through(&mut self, call: CallNo) {
        // A veto beyond `voted` stays, since it must still make later votes on its call void.
        let through = call.seq.min(self.state.voted);
        while self.own.first_key_value().is_some_and(|(last, _)| *last <= through) {
            self.own.pop_first();
        }
        while self.remarks.first_key_value().is_some_and(|(order, _)| *order <= call.order) {
            self.remarks.pop_first();
        }
    }
}
