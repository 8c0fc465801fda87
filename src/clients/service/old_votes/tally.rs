//! What the old votes decide. The first vote of each service on a call counts, and a later one is *void*.
//!
//! **Invariant**: a decision depends only on the messages. A reader that begins at a [`Checkpoint`] gets the same
//! decisions for the calls after it, if it asks for them in their order. Until then, a round may overrule a veto.
//! **Limits**: it keeps only what concerns the calls that its reader has not passed.
use std::collections::{BTreeMap, BTreeSet};

use ordain_session::shared::decline;
use ordain_types::{NodeId, OrderNo, ParticipantSeq};
use ordain_wire::history::Landmark;

use super::message::{Body, CallNo, Checkpoint, Digest, Fields, Message, hash};
use super::round::{Window, counted_entries};
use super::window::{Answer, Entry};
use crate::record::{escaped, reason_of_repeat};
use crate::run::shortened;

/// The most bytes of the verdict of a separate commit.
const SEPARATE_VERDICT_MAX: usize = 1_024;
const MISMATCH: &str = "the shards of this call had different `together` settings";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The service has not voted, or another shard has not.
    Open,
    /// The call was applied before the service began to vote.
    Unvoted,
    /// It has succeeded at the shards that commit it together, with their verdicts. If the service commits it alone,
    /// there are none, and a decline also counts as a success.
    Yes(Vec<(NodeId, Option<Vec<u8>>)>),
    /// It has failed for this reason, which that service has given.
    No(String, NodeId),
}

/// The calls that one yes of the service covers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Successes {
    pub(super) first: ParticipantSeq,
    pub(super) last: ParticipantSeq,
    pub(super) digest: Digest,
    /// The number of the yes in the vote sequence.
    pub(super) number: ParticipantSeq,
}

/// Of the votes on a call, the least gives the reason for a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The vetoed shard waits for no other vote, and all must give the same reason.
    Veto,
    /// The original may have succeeded.
    Repeat,
    Failure,
    Abstention,
    Yes,
}

/// A verdict, or the reason of a failure.
type Says = Result<Option<Vec<u8>>, String>;

/// A vote that counts.
#[derive(Clone, Debug)]
struct Vote {
    service: NodeId,
    /// The shards that commit the call together. `None` for a veto and a witness, which no replica of `service` sent.
    shards: Option<Vec<NodeId>>,
    first: ParticipantSeq,
    says: Says,
    /// Only a replica's yes has one.
    digest: Option<Digest>,
    rank: Rank,
    /// Its number in the vote sequence.
    number: ParticipantSeq,
    /// The round that has decided it has also decided the next call.
    continues_round: bool,
}

impl Vote {
    fn of_entry(window: &Window, entry: &Entry) -> Self {
        let (rank, says) = match &entry.answer {
            Answer::Yes(verdict) => (Rank::Yes, Ok(verdict.clone())),
            Answer::Decline(text) => (Rank::Failure, Err(decline::reason_of(text))),
            Answer::Abstention => (Rank::Abstention, Err("another shard has declined the call".to_owned())),
        };
        let Window { service, number, .. } = *window;
        let shards = Some(window.shards.clone());
        Self {
            service,
            shards,
            first: entry.call.seq,
            says,
            digest: entry.digest,
            rank,
            number,
            continues_round: false,
        }
    }
}

/// What was said about one call, apart from the service's own vote.
#[derive(Debug, Default)]
struct Remarks {
    /// The first vote of each other shard.
    votes: Vec<Vote>,
    pieces: BTreeMap<u64, Vec<u8>>,
    /// The windows that begin with it, also the service's own.
    windows: Vec<Window>,
    /// The lists of shards of which one has stopped waiting for another. They count no round at this call.
    given_up_among: BTreeSet<Vec<NodeId>>,
}

#[derive(Debug)]
pub(super) struct Tally {
    service: NodeId,
    state: Checkpoint,
    /// The service's own votes, by their last call. Only vetoes lie beyond `state.voted`.
    own: BTreeMap<ParticipantSeq, Vote>,
    remarks: BTreeMap<OrderNo, Remarks>,
    /// About the calls up to this one, the reader may have skipped or forgotten messages.
    unread_through: OrderNo,
}

impl Tally {
    pub(super) const fn new(service: NodeId, start: Checkpoint) -> Self {
        Self { service, state: start, own: BTreeMap::new(), remarks: BTreeMap::new(), unread_through: start.mentioned }
    }

    /// The state, for a later reader to begin at. `None` while a veto waits, since that makes later votes void.
    pub(super) fn checkpoint(&self) -> Option<Checkpoint> {
        self.own.range(self.state.voted.next()..).next().is_none().then_some(self.state)
    }

    /// Takes the next transaction of the vote sequence, which is at `place` in the order.
    pub(super) fn add(&mut self, place: Landmark, message: Option<Message>) {
        self.state.read = self.state.read.next();
        let number = self.state.read;
        let Some(Message { service, shards, about: Some((call, body)), .. }) = message else { return };
        // A message is ignored unless its call was ordered before it. No sequence number exceeds its order number.
        let is_possible = |call: CallNo| call.order < place.order && call.seq.get() <= call.order.get();
        if !is_possible(call) {
            return;
        }
        let vote = |shards, (rank, says)| Vote {
            service,
            shards,
            first: call.seq,
            says,
            digest: None,
            rank,
            number,
            continues_round: false,
        };
        match body {
            Body::Yes { first, digest, verdict } => {
                self.count(call, Vote { first, digest: Some(digest), ..vote(Some(shards), (Rank::Yes, Ok(verdict))) });
            }
            Body::No { pieces, rest } => {
                let says = self.explain(call, &pieces, &rest);
                let says = says.unwrap_or_else(|| failure(Rank::Failure, "no reason was given"));
                self.count(call, vote(Some(shards), says));
            }
            Body::Veto(reason) => _ = self.count(call, vote(None, failure(Rank::Veto, &reason))),
            Body::Witness { shard, result } => {
                if !shards.is_empty() {
                    self.remarks_mut(call).given_up_among.insert(shards);
                }
                // A witness counts only among the replicas of its own service.
                if service == self.service {
                    let says = result.map_or_else(|reason| failure(Rank::Failure, &reason), |()| (Rank::Yes, Ok(None)));
                    self.count(call, Vote { service: shard, ..vote(None, says) });
                }
            }
            Body::Piece(bytes) => _ = self.remarks_mut(call).pieces.insert(hash(&bytes), bytes),
            Body::Window(entries) => {
                let last = entries[entries.len() - 1].call;
                if !shards.is_empty() && is_possible(last) {
                    self.state.mentioned = self.state.mentioned.max(last.order);
                    self.count_window(call, Window { service, shards, number, entries });
                }
            }
        }
    }

    fn remarks_mut(&mut self, call: CallNo) -> &mut Remarks {
        self.state.mentioned = self.state.mentioned.max(call.order);
        self.remarks.entry(call.order).or_default()
    }

    /// Joins the pieces of a no's explanation, and decodes it.
    fn explain(&self, call: CallNo, pieces: &[u64], rest: &[u8]) -> Option<(Rank, Says)> {
        let mut explanation = Vec::new();
        for hash in pieces {
            explanation.extend(self.remarks.get(&call.order)?.pieces.get(hash)?);
        }
        explanation.extend(rest);
        let mut fields = Fields(&explanation);
        match fields.byte()? {
            0 => {}
            1 => _ = fields.counted(SEPARATE_VERDICT_MAX)?,
            2 => return Some((Rank::Repeat, Err(reason_of_repeat(fields.order()?)))),
            _ => return None,
        }
        Some(failure(Rank::Failure, &fields.text()?))
    }

    /// Counts a vote on the calls up to `last`, unless it is void. Returns whether it has counted.
    fn count(&mut self, last: CallNo, vote: Vote) -> bool {
        if vote.service != self.service {
            let is_first = !self.has_voted(vote.service, last);
            self.remarks_mut(last).votes.extend(is_first.then_some(vote));
            return is_first;
        }
        if vote.first <= self.state.voted || self.own.range(vote.first..=last.seq).next().is_some() {
            return false;
        }
        // A veto may come before the votes on earlier calls, and must not make those void.
        if vote.shards.is_some() {
            self.state.voted = last.seq;
        }
        self.own.insert(last.seq, vote);
        self.pass_vetoed_calls();
        true
    }

    fn pass_vetoed_calls(&mut self) {
        while self.own.contains_key(&self.state.voted.next()) {
            self.state.voted = self.state.voted.next();
        }
    }

    /// Counts a window's first entry as an ordinary vote, and decides the round if this window completes it.
    fn count_window(&mut self, first: CallNo, window: Window) {
        // A reader that has missed messages about the call could take a void window for the first. It has then passed
        // the whole round, and need not decide it.
        if !self.count(first, Vote::of_entry(&window, &window.entries[0])) || first.order <= self.unread_through {
            return;
        }
        self.remarks_mut(first).windows.push(window);
        let Some(windows) = self.round_at(first) else { return };
        for index in 1..counted_entries(&windows, |shard, call| self.has_voted(shard, call)) {
            for window in &windows {
                self.count_later_entry(window, index);
            }
        }
        self.pass_vetoed_calls();
    }

    /// The windows of the round that begins at `first`, in the order of their shards. `None` unless all are there.
    fn round_at(&self, first: CallNo) -> Option<Vec<Window>> {
        let Remarks { windows, given_up_among, .. } = self.remarks.get(&first.order)?;
        let shards = &windows.iter().find(|window| window.service == self.service)?.shards;
        if given_up_among.contains(shards) {
            return None;
        }
        let window_of =
            |shard: &NodeId| windows.iter().find(|it| it.service == *shard && it.shards == *shards).cloned();
        shards.iter().map(window_of).collect()
    }

    fn count_later_entry(&mut self, window: &Window, index: usize) {
        let entry = &window.entries[index];
        let vote = Vote::of_entry(window, entry);
        if window.service != self.service {
            self.count(entry.call, vote);
            return;
        }
        let previous = window.entries[index - 1].call.seq;
        if let Some(vote) = self.own.get_mut(&previous) {
            vote.continues_round = true;
        }
        let local_calls = previous.next()..=ParticipantSeq::new(entry.call.seq.get() - 1);
        if !local_calls.is_empty() {
            // The other shards never see a veto on a local call, so the round overrules it.
            self.own.retain(|vetoed, _| !local_calls.contains(vetoed));
            let (first, last) = local_calls.into_inner();
            let yes = Vote {
                shards: Some(Vec::new()),
                first,
                says: Ok(None),
                digest: entry.local_digest,
                rank: Rank::Yes,
                continues_round: true,
                ..vote
            };
            self.own.insert(last, yes);
        }
        self.own.insert(entry.call.seq, vote);
        self.state.voted = self.state.voted.max(entry.call.seq);
    }

    fn own_vote(&self, call: CallNo) -> Option<&Vote> {
        let (_, vote) = self.own.range(call.seq..).next()?;
        (vote.first <= call.seq).then_some(vote)
    }

    fn other_votes(&self, call: CallNo) -> &[Vote] {
        self.remarks.get(&call.order).map_or(&[], |remarks| &remarks.votes)
    }

    fn has_voted(&self, shard: NodeId, call: CallNo) -> bool {
        if shard == self.service {
            return self.own_vote(call).is_some();
        }
        self.other_votes(call).iter().any(|vote| vote.service == shard)
    }

    /// What an old replica would have made of the votes so far.
    pub(super) fn decision(&self, call: CallNo) -> Decision {
        let Some(own) = self.own_vote(call) else {
            return if call.seq <= self.state.voted { Decision::Unvoted } else { Decision::Open };
        };
        let shards = own.shards.as_deref().unwrap_or_default();
        if !shards.iter().all(|shard| self.has_voted(*shard, call)) {
            return Decision::Open;
        }
        let votes = self.other_votes(call).iter().filter(|vote| shards.contains(&vote.service)).chain([own]);
        failure_among(&votes.clone().collect::<Vec<_>>()).unwrap_or_else(|| {
            let together = votes.filter(|_| !shards.is_empty());
            Decision::Yes(together.map(|vote| (vote.service, vote.says.clone().ok().flatten())).collect())
        })
    }

    /// The decision once the old votes have ended. An open call fails if any participant has said no. That one may have
    /// gone on without the others, and the ledger would then let them commit the call without it.
    pub(super) fn last_decision(&self, call: CallNo) -> Decision {
        match self.decision(call) {
            Decision::Open => {
                let votes: Vec<_> = self.other_votes(call).iter().chain(self.own_vote(call)).collect();
                failure_among(&votes).unwrap_or(Decision::Open)
            }
            decided => decided,
        }
    }

    /// The service's own yes that covers a call. The call may have failed at another shard all the same.
    pub(super) fn successes_with(&self, call: CallNo) -> Option<Successes> {
        let (&last, vote) = self.own.range(call.seq..).next().filter(|(_, vote)| vote.first <= call.seq)?;
        Some(Successes { first: vote.first, last, digest: vote.digest?, number: vote.number })
    }

    /// Whether the yes or the round that has decided the call has also decided the next. A reader that began between
    /// them could not compare the yes, or decide the round.
    pub(super) fn continues_after(&self, call: CallNo) -> bool {
        let continues_yes = self.successes_with(call).is_some_and(|yes| yes.last > call.seq);
        continues_yes || self.own_vote(call).is_some_and(|vote| vote.continues_round)
    }

    /// Whether any call after this one has a vote.
    pub(super) fn has_votes_after(&self, call: CallNo) -> bool {
        let has_own = self.state.voted > call.seq || self.own.range(call.seq.next()..).next().is_some();
        has_own || self.remarks.range(call.order.next()..).any(|(_, remarks)| !remarks.votes.is_empty())
    }

    /// Drops what concerns only the calls up to this one.
    pub(super) fn forget_through(&mut self, call: CallNo) {
        // A veto beyond `voted` stays, since it must still make later votes on its call void.
        self.own = self.own.split_off(&call.seq.min(self.state.voted).next());
        self.remarks = self.remarks.split_off(&call.order.next());
        self.unread_through = self.unread_through.max(call.order);
    }
}

/// A no with a reason of an earlier release, which must not pass for one that has a meaning only since then.
fn failure(rank: Rank, reason: &str) -> (Rank, Says) {
    let reason = if decline::text_of(reason).is_some() { reason.to_owned() } else { escaped(reason.to_owned()) };
    (rank, Err(shortened(&reason).to_owned()))
}

/// The failure that these votes on one call give, if one is a no, or if they list different shards.
fn failure_among(votes: &[&Vote]) -> Option<Decision> {
    let deciding = votes.iter().min_by_key(|vote| (vote.rank, vote.number))?;
    if let Err(reason) = &deciding.says {
        return Some(Decision::No(reason.clone(), deciding.service));
    }
    let lists: BTreeSet<_> = votes.iter().filter_map(|vote| vote.shards.as_ref()).collect();
    (lists.len() > 1).then(|| Decision::No(MISMATCH.to_owned(), deciding.service))
}
