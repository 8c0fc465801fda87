//! This server's state as acceptor, proposer and learner in one run of single-decree Paxos.
//!
//! **Invariants**, asserted in release: the promised ballot only rises; an epoch has one next configuration.
//! **Limits**: one report and one vote per server.
//! **Not here**: the messages, and when they are sent (`prepare`, `accept`).
use core::fmt;

use ordain_types::{
    FrameNo, Incarnation, LocalTime, ROWS_MAX, SERVERS_MAX, ServerId, ServerSet, Span, StreamId, Timestamp,
};
use ordain_wire::peer::Reason;

use super::takeover::Takeover;
use crate::configuration::Configuration;
use crate::quorum::Quorum;
use crate::replica::mutations::{Mutation, RemovedRule};

/// The server that may lead a change under `ballot`: the one with index `ballot mod n`.
#[inline]
pub(super) fn owner_of(ballot: u32, quorum: Quorum) -> ServerId {
    ServerId::from_index(ballot as usize % quorum.servers()).unwrap_or_default()
}

/// The smallest ballot above `ballot` that `owner` owns. Ballots begin at n, so 0 can mean none.
pub(super) fn ballot_above(ballot: u32, owner: ServerId, quorum: Quorum) -> u32 {
    let [n, index] = [quorum.servers(), owner.index()].map(|small| u32::try_from(small).unwrap_or(1));
    let first = n + index;
    if ballot < first { first } else { first + ((ballot - first) / n + 1) * n }
}

/// The base of a stream in a value; zero if the value does not list it.
pub(super) fn base_in(value: &Configuration, stream: StreamId) -> FrameNo {
    value.rows().iter().find(|row| row.stream == stream).map_or(FrameNo::default(), |row| row.base)
}

/// A member's reply in phase 1.
#[derive(Clone, Copy, Debug)]
pub struct Reported {
    /// Frames held, by row.
    pub lens: [FrameNo; ROWS_MAX],
    /// The largest timestamp it ever accepted.
    pub max_ts: Timestamp,
    /// Whom it suspects; bit k is the server with index k.
    pub suspects: u8,
    /// The ballot and the value that it last accepted.
    pub accepted: Option<(u32, Configuration)>,
}

/// A value under a ballot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Proposal {
    pub(super) ballot: u32,
    pub(super) value: Configuration,
    pub(super) digest: u64,
}

/// What an acceptor must not forget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Votes<'a> {
    pub(crate) fence: u32,
    pub(crate) accepted: Option<(u32, &'a Configuration)>,
}

/// An acceptor's ballots. A ballot has one value, so these tell all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ballots {
    /// The highest that it has promised, or 0.
    pub fence: u32,
    /// The last that it has accepted, or 0.
    pub accepted: u32,
}

/// The highest ballot that a server has accepted (0 if none), and the digest of its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Vote {
    ballot: u32,
    digest: u64,
}

impl Votes<'_> {
    #[inline]
    pub(crate) fn ballots(self) -> Ballots {
        Ballots { fence: self.fence, accepted: self.accepted.map_or(0, |(ballot, _)| ballot) }
    }
}

/// The state of the change to the next configuration. Every epoch begins with a new one.
#[derive(Debug, Default)]
pub(crate) struct Change {
    /// The highest ballot promised; 0 if none, and only then may frames be acknowledged.
    promised: u32,
    highest_seen: u32,
    accepted: Option<Proposal>,
    /// A proposal that waits for its bases, and its sender.
    pending: Option<(Proposal, ServerId)>,

    /// The last ballot that this server led; 0 if none. The reports and the chosen value belong to it.
    led: u32,
    reports: [Option<Reported>; SERVERS_MAX],
    chosen: Option<Configuration>,
    is_proposed: bool,

    /// By server.
    votes: [Vote; SERVERS_MAX],
    /// A value that was requested by its digest.
    fetched: Option<(u64, Configuration)>,
    decided: Option<Configuration>,
    /// A server from which the value's bases can be pulled.
    holder: Option<ServerId>,

    reason: Option<Reason>,
    /// When this process promised its first ballot, and its latest.
    began_at: Option<LocalTime>,
    promised_at: LocalTime,
    /// When to send the message of the current phase, or send it again.
    send_at: LocalTime,
    pub(super) takeover: Takeover,
    /// By server: the heir that has taken part, or 0.
    heirs: [Incarnation; SERVERS_MAX],
    /// R-ONE-MORE: since when a bare majority has waited for another server, and whether it has stopped waiting.
    waits_since: Option<LocalTime>,
    trusts_journals: bool,
    /// A peer has asked for the next configuration, which it does only if it has seen a later epoch.
    pub(super) is_outcome_requested: bool,
    /// R-SAVE: this heir's journal is off, and its disk has not synced the removal of the saved state for long.
    pub(crate) is_removal_stalled: bool,
}

/// The acceptor.
impl Change {
    #[inline]
    pub(super) fn promised(&self) -> u32 {
        self.promised
    }

    /// Whether a ballot is promised, or a value waits for its bases.
    #[inline]
    pub(super) fn is_in_progress(&self) -> bool {
        self.promised != 0 || self.pending.is_some() || self.decided.is_some()
    }

    pub(super) fn accepted(&self) -> Option<Proposal> {
        self.accepted
    }

    #[inline]
    pub(crate) fn votes(&self) -> Votes<'_> {
        Votes { fence: self.promised, accepted: self.accepted.as_ref().map(|it| (it.ballot, &it.value)) }
    }

    /// Takes over the votes in a journal. The ballot is not led here, even if this server owns it.
    pub(crate) fn restore(&mut self, me: ServerId, fence: u32, accepted: Option<(u32, Configuration)>) {
        (self.promised, self.highest_seen) = (fence, fence);
        if let Some((ballot, value)) = accepted {
            self.accept(LocalTime::default(), me, Proposal { ballot, value, digest: value.body().digest() });
        }
    }

    /// Whether this process has promised a ballot itself, and not only read of one.
    pub(crate) fn has_promised_here(&self) -> bool {
        self.reason.is_some()
    }

    pub(super) fn reason(&self) -> Reason {
        self.reason.unwrap_or(Reason::Suspected)
    }

    pub(super) fn highest_ballot(&self) -> u32 {
        self.highest_seen
    }

    pub(crate) fn note_ballot(&mut self, ballot: u32) {
        self.highest_seen = self.highest_seen.max(ballot);
    }

    /// # Panics
    /// If `ballot` is not above the one promised.
    pub(super) fn promise(&mut self, now: LocalTime, ballot: u32, reason: Reason) {
        assert!(ballot > self.promised, "fence {} must not fall to {ballot}", self.promised);
        (self.promised, self.reason) = (ballot, Some(reason));
        (self.promised_at, self.send_at) = (now, now);
        self.began_at.get_or_insert(now);
        self.note_ballot(ballot);
    }

    /// Counts a proposal as its sender's vote. The highest proposal then waits for its bases.
    pub(super) fn on_proposal(&mut self, now: LocalTime, from: ServerId, proposal: Proposal) {
        self.on_vote(from, proposal.ballot, proposal.digest);
        if self.accepted.is_some_and(|accepted| accepted.ballot == proposal.ballot) {
            self.send_at = now;
        } else if self.pending.is_none_or(|(pending, _)| pending.ballot <= proposal.ballot) {
            (self.pending, self.holder) = (Some((proposal, from)), Some(from));
        }
    }

    /// Takes the pending proposal once this server holds its bases. Drops it if a higher ballot has been promised.
    #[inline]
    pub(super) fn take_acceptable(
        &mut self,
        holds: impl Fn(&Configuration) -> bool,
        mutation: Mutation,
    ) -> Option<Proposal> {
        let takes_lower = mutation.is(RemovedRule::TakeLowerBallots);
        self.pending.take_if(|(pending, _)| pending.ballot < self.promised && !takes_lower);
        let (proposal, from) = self.pending.take_if(|(pending, _)| holds(&pending.value))?;
        self.holder = Some(from);
        Some(proposal)
    }

    /// Accepts a proposal and votes for it.
    pub(super) fn accept(&mut self, now: LocalTime, me: ServerId, proposal: Proposal) {
        self.accepted = Some(proposal);
        self.on_vote(me, proposal.ballot, proposal.digest);
        self.send_at = now;
    }
}

/// The proposer.
impl Change {
    /// Whether this server leads the promised ballot.
    pub(super) fn is_leading(&self) -> bool {
        self.led != 0 && self.led == self.promised
    }

    pub(super) fn has_led(&self) -> bool {
        self.led != 0
    }

    pub(super) fn reports(&self) -> &[Option<Reported>; SERVERS_MAX] {
        &self.reports
    }

    #[inline]
    pub(crate) fn reporters(&self) -> ServerSet {
        servers_where(|index| self.reports[index].is_some())
    }

    pub(super) fn chosen(&self) -> Option<&Configuration> {
        self.chosen.as_ref()
    }

    pub(super) fn is_proposed(&self) -> bool {
        self.is_proposed
    }

    /// Begins to lead the promised ballot. The reports and the value of an earlier ballot do not count for it.
    pub(super) fn lead(&mut self, me: ServerId, report: Reported) {
        (self.led, self.chosen, self.is_proposed) = (self.promised, None, false);
        self.reports = Default::default();
        self.reports[me.index()] = Some(report);
    }

    /// Keeps a report if it is for the ballot that this server leads.
    pub(super) fn on_report(&mut self, from: ServerId, ballot: u32, report: Reported) {
        if self.led == ballot {
            self.reports[from.index()] = Some(report);
        }
    }

    #[inline]
    pub(super) fn needs_value(&self) -> bool {
        self.is_leading() && self.chosen.is_none() && self.decided.is_none()
    }

    /// The reported value with the highest ballot, which the proposer must adopt.
    pub(super) fn highest_reported_value(&self) -> Option<Configuration> {
        let accepted = self.reports.iter().flatten().filter_map(|report| report.accepted);
        accepted.max_by_key(|(ballot, _)| *ballot).map(|(_, value)| value)
    }

    pub(super) fn choose(&mut self, me: ServerId, value: Configuration) {
        (self.chosen, self.holder) = (Some(value), Some(me));
    }

    /// Proposes the chosen value once this server holds its bases, unless a higher ballot has been promised.
    #[inline]
    pub(super) fn propose(&mut self, holds: impl Fn(&Configuration) -> bool) -> Option<Proposal> {
        let value = *self.chosen.as_ref().filter(|value| !self.is_proposed && self.is_leading() && holds(value))?;
        self.is_proposed = true;
        Some(Proposal { ballot: self.led, value, digest: value.body().digest() })
    }
}

/// The learner: the outcome, and where its frames are.
impl Change {
    /// The next configuration.
    #[inline]
    pub(crate) fn decided(&self) -> Option<&Configuration> {
        self.decided.as_ref()
    }

    /// Records an ACCEPTED. Only the highest ballot of each server counts.
    pub(crate) fn on_vote(&mut self, from: ServerId, ballot: u32, digest: u64) {
        let vote = &mut self.votes[from.index()];
        if ballot >= vote.ballot {
            *vote = Vote { ballot, digest };
        }
    }

    pub(super) fn voters(&self, ballot: u32) -> ServerSet {
        servers_where(|index| self.votes[index].ballot == ballot)
    }

    /// If a majority of all servers, from `among` these, accepted one value under one ballot: the voters, and its digest.
    pub(super) fn majority_vote(
        &self,
        quorum: Quorum,
        among: ServerSet,
        mutation: Mutation,
    ) -> Option<(ServerSet, u64)> {
        let voted = among.filter(|server| self.votes[server.index()].ballot != 0);
        voted.into_iter().map(|server| self.votes[server.index()]).find_map(|vote| {
            let voters =
                voted.filter(|other| self.votes[other.index()] == vote || mutation.is(RemovedRule::AddUpBallots));
            quorum.is_majority(voters).then_some((voters, vote.digest))
        })
    }

    /// The value with this digest, if this server has it.
    pub(super) fn value_of(&self, digest: u64) -> Option<Configuration> {
        let proposals = self.accepted.into_iter().chain(self.pending.map(|(pending, _)| pending));
        let mut known = proposals.map(|proposal| (proposal.digest, proposal.value)).chain(self.fetched);
        known.find(|(of, _)| *of == digest).map(|(_, value)| value)
    }

    pub(super) fn on_value(&mut self, digest: u64, value: Configuration) {
        self.fetched = Some((digest, value));
    }

    /// Records the next configuration, and a server that holds its bases.
    ///
    /// # Panics
    /// If a different one was decided (I1).
    pub(super) fn decide(&mut self, value: Configuration, holder: ServerId) {
        assert!(self.decided.is_none_or(|decided| decided == value), "two configurations of epoch {}", value.epoch);
        (self.decided, self.holder) = (Some(value), Some(holder));
    }

    /// The decided, the pending and the chosen value.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &Configuration> {
        let pending = self.pending.as_ref().map(|(pending, _)| &pending.value);
        [self.decided(), pending, self.chosen()].into_iter().flatten()
    }

    /// The largest base of a stream in the [wanted](Self::wanted) values.
    #[inline]
    pub(super) fn wanted_base(&self, stream: StreamId) -> FrameNo {
        self.wanted().map(|value| base_in(value, stream)).max().unwrap_or_default()
    }

    /// The servers that proposed, accepted or sent a value, and so hold its bases.
    pub(super) fn holders(&self) -> ServerSet {
        self.holder.map_or(ServerSet::EMPTY, ServerSet::of) | servers_where(|index| self.votes[index].ballot != 0)
    }

    /// The servers whose reports include this frame.
    pub(super) fn reporters_of(&self, row: usize, frame: FrameNo) -> ServerSet {
        servers_where(|index| self.reports[index].as_ref().and_then(|report| report.lens.get(row)) >= Some(&frame))
    }
}

/// Heirs (R-HEIR, R-ONE-MORE).
impl Change {
    /// Records that a server's reports and votes in this change may come from a journal.
    pub(super) fn note_heir(&mut self, server: ServerId, heir: Incarnation) {
        self.heirs[server.index()] = heir;
    }

    pub(crate) fn heirs(&self) -> ServerSet {
        servers_where(|index| self.heirs[index].get() != 0)
    }

    pub(crate) fn heir_of(&self, server: ServerId) -> Incarnation {
        self.heirs[server.index()]
    }

    /// Records that a bare majority waits for another server, and returns since when.
    pub(crate) fn wait_for_one_more(&mut self, now: LocalTime) -> LocalTime {
        *self.waits_since.get_or_insert(now)
    }

    pub(crate) fn waits_for_one_more(&self) -> Option<LocalTime> {
        self.waits_since.filter(|_| !self.trusts_journals && self.decided.is_none())
    }

    pub(crate) fn trusts_journals(&self) -> bool {
        self.trusts_journals
    }

    pub(crate) fn trust_journals(&mut self) {
        self.trusts_journals = true;
    }
}

/// Timers.
impl Change {
    /// When the next timer expires.
    pub(super) fn due(&self) -> LocalTime {
        match (self.promised, &self.decided) {
            (0, _) => LocalTime::NEVER,
            (_, Some(_)) => self.send_at,
            (_, None) => self.send_at.min(self.takeover.due()),
        }
    }

    pub(crate) fn send_at(&mut self, at: LocalTime) {
        self.send_at = at;
    }

    pub(super) fn is_send_due(&self, now: LocalTime) -> bool {
        now >= self.send_at
    }

    /// Whether a suspicion caused the promise, less than `within` ago.
    pub(super) fn is_recent_suspicion(&self, now: LocalTime, within: Span) -> bool {
        self.reason == Some(Reason::Suspected) && now.since(self.promised_at) < within
    }

    pub(super) fn send_by(&mut self, at: LocalTime) {
        self.send_at = self.send_at.min(at);
    }

    /// For how long this process has taken part in the change.
    pub(super) fn age(&self, now: LocalTime) -> Span {
        now.since(self.began_at.unwrap_or(now))
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { promised, highest_seen, led, is_proposed, votes, .. } = self;
        let (reports, chosen, decided) = (self.reporters(), self.chosen.is_some(), self.decided.is_some());
        let accepted = self.accepted.map(|accepted| accepted.ballot);
        let pending = self.pending.map(|(pending, _)| pending.ballot);
        write!(f, "promised {promised} seen {highest_seen} led {led} reports {reports:?} chosen {chosen} ")?;
        write!(f, "proposed {is_proposed} accepted {accepted:?} pending {pending:?} votes {votes:?} decided {decided}")
    }
}

fn servers_where(has: impl Fn(usize) -> bool) -> ServerSet {
    ServerSet::all(SERVERS_MAX).filter(|server| has(server.index()))
}
