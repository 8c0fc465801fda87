//! The state of one change of configuration: this server's part in one run of single-decree Paxos.
//!
//! **Invariants**, asserted in release: the fence only rises; an epoch has one next configuration.
//! **Not here**: the messages, and when they are sent (`fence`, `agree`).
use super::Reported;
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::mutations::{Mutation, RemovedRule};
use crate::types::{FrameNo, LocalTime, SERVERS_MAX, ServerId, Span, StreamId};
use crate::wire::peer::Reason;
use core::fmt;

/// An accepted value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted {
    pub(crate) ballot: u32,
    pub(crate) value: Configuration,
    pub(crate) digest: u64,
}

/// An ACCEPT that is answered when its bases are held.
#[derive(Clone, Copy, Debug)]
struct Asked {
    accepted: Accepted,
    from: ServerId,
}

/// The state of the change to the next configuration. It is reset with every epoch.
#[derive(Debug, Default)]
pub(crate) struct Change {
    /// The highest ballot promised; 0: none, so that acknowledgements may be given.
    fence: u32,
    /// The highest ballot heard of.
    seen: u32,
    acc: Option<Accepted>,
    asked: Option<Asked>,
    /// The ballot this server leads; 0: none.
    mine: u32,
    reports: [Option<Reported>; SERVERS_MAX],
    /// The value that this server proposes under `mine`, and whether it has proposed it yet.
    value: Option<Configuration>,
    proposed: bool,
    /// By place: the highest ballot it accepted, and the value's digest.
    votes: [(u32, u64); SERVERS_MAX],
    /// A value that was asked for by its digest.
    fetched: Option<(u64, Configuration)>,
    /// The decided next configuration.
    next: Option<Configuration>,
    /// A server from which the value's bases can be pulled.
    holder: Option<ServerId>,
    reason: Option<Reason>,
    fenced_at: LocalTime,
    /// When to repeat the message of the current phase.
    repeat_at: LocalTime,
    /// When to take the change over under a ballot of one's own.
    handover_at: LocalTime,
    tries: u32,
}

/// Promising and accepting.
impl Change {
    pub(crate) fn fence(&self) -> u32 {
        self.fence
    }

    /// Whether a ballot is promised, or a value waits for its bases.
    pub(crate) fn is_under_way(&self) -> bool {
        self.fence != 0 || self.asked.is_some() || self.next.is_some()
    }

    pub(crate) fn accepted(&self) -> Option<Accepted> {
        self.acc
    }

    pub(crate) fn reason(&self) -> Reason {
        self.reason.unwrap_or(Reason::Suspected)
    }

    pub(crate) fn highest_ballot(&self) -> u32 {
        self.fence.max(self.seen)
    }

    pub(crate) fn note_ballot(&mut self, ballot: u32) {
        self.seen = self.seen.max(ballot);
    }

    /// Raises the fence to `ballot`.
    ///
    /// # Panics
    /// If `ballot` is not above the fence.
    pub(crate) fn promise(&mut self, now: LocalTime, ballot: u32, reason: Reason) {
        assert!(ballot > self.fence, "fence {} must not fall to {ballot}", self.fence);
        (self.fence, self.reason) = (ballot, Some(reason));
        (self.fenced_at, self.repeat_at) = (now, now);
        self.note_ballot(ballot);
    }

    /// Counts a proposal as its sender's vote. Returns true if it is now the proposal that waits for its bases.
    pub(crate) fn take_proposal(&mut self, now: LocalTime, from: ServerId, proposal: Accepted) -> bool {
        self.vote(from, proposal.ballot, proposal.digest);
        if self.acc.is_some_and(|acc| acc.ballot == proposal.ballot) {
            self.repeat_at = now;
            return false;
        }
        let is_highest = self.asked.is_none_or(|asked| asked.accepted.ballot <= proposal.ballot);
        if is_highest {
            self.asked = Some(Asked { accepted: proposal, from });
        }
        is_highest
    }

    /// Takes the waiting proposal once this server holds its bases. Drops it if the fence has risen above it.
    #[inline]
    pub(crate) fn take_acceptable(
        &mut self,
        holds: impl Fn(&Configuration) -> bool,
        plant: Mutation,
    ) -> Option<Accepted> {
        self.asked.take_if(|asked| asked.accepted.ballot < self.fence && !plant.is(RemovedRule::TakeLowerBallots));
        let asked = self.asked.take_if(|asked| holds(&asked.accepted.value))?;
        self.holder = Some(asked.from);
        Some(asked.accepted)
    }

    /// Accepts a proposal and votes for it.
    pub(crate) fn accept(&mut self, now: LocalTime, me: ServerId, proposal: Accepted) {
        self.acc = Some(proposal);
        self.vote(me, proposal.ballot, proposal.digest);
        self.repeat_at = now;
    }
}

/// Leading a ballot.
impl Change {
    pub(crate) fn mine(&self) -> u32 {
        self.mine
    }

    pub(crate) fn reports(&self) -> &[Option<Reported>; SERVERS_MAX] {
        &self.reports
    }

    pub(crate) fn value(&self) -> Option<&Configuration> {
        self.value.as_ref()
    }

    pub(crate) fn is_proposed(&self) -> bool {
        self.proposed
    }

    /// Begins to lead the promised ballot. The reports and the value of an earlier ballot do not count for it.
    pub(crate) fn lead(&mut self, me: ServerId, report: Reported) {
        (self.mine, self.value, self.proposed) = (self.fence, None, false);
        self.reports = Default::default();
        self.reports[me.index()] = Some(report);
    }

    /// Keeps a report if it is for the ballot that this server leads.
    pub(crate) fn take_report(&mut self, from: ServerId, ballot: u32, report: Reported) {
        if self.mine == ballot {
            self.reports[from.index()] = Some(report);
        }
    }

    /// Whether this server leads the promised ballot and still has to choose its value.
    pub(crate) fn needs_value(&self) -> bool {
        self.mine != 0 && self.mine == self.fence && self.value.is_none() && self.next.is_none()
    }

    pub(crate) fn choose(&mut self, value: Configuration) {
        self.value = Some(value);
    }

    /// The chosen value, unless it is already proposed or a higher ballot is promised.
    #[inline]
    pub(crate) fn unproposed(&self) -> Option<Configuration> {
        self.value.filter(|_| !self.proposed && self.mine == self.fence)
    }

    /// Proposes the chosen value. The leader is the first to accept it.
    pub(crate) fn propose(&mut self, now: LocalTime, me: ServerId, value: Configuration) {
        self.proposed = true;
        self.accept(now, me, Accepted { ballot: self.mine, value, digest: value.body().digest() });
    }
}

/// Learning the outcome, and where its frames are.
impl Change {
    pub(crate) fn next(&self) -> Option<&Configuration> {
        self.next.as_ref()
    }

    /// Records an ACCEPTED. Only the highest ballot of each place counts.
    pub(crate) fn vote(&mut self, from: ServerId, ballot: u32, digest: u64) {
        let vote = &mut self.votes[from.index()];
        if ballot >= vote.0 {
            *vote = (ballot, digest);
        }
    }

    pub(crate) fn has_voted(&self, server: ServerId, ballot: u32) -> bool {
        self.votes[server.index()].0 == ballot
    }

    /// If a majority accepted one value under one ballot, returns the place of one voter and the value's digest.
    pub(crate) fn majority_vote(&self, servers: usize, plant: Mutation) -> Option<(usize, u64)> {
        let majority = servers / 2 + 1;
        let votes = &self.votes[..servers];
        let alike = |vote: &(u32, u64)| {
            let same = |other: &&(u32, u64)| **other == *vote || (plant.is(RemovedRule::AddUpBallots) && other.0 != 0);
            vote.0 != 0 && votes.iter().filter(same).count() >= majority
        };
        votes.iter().position(alike).map(|of| (of, votes[of].1))
    }

    /// The value with this digest, if this server has it.
    pub(crate) fn value_of(&self, digest: u64) -> Option<Configuration> {
        let accepted = self.acc.filter(|acc| acc.digest == digest).map(|acc| acc.value);
        let asked = self.asked.map(|asked| asked.accepted).filter(|acc| acc.digest == digest);
        let fetched = self.fetched.filter(|(of, _)| *of == digest).map(|(_, value)| value);
        accepted.or(asked.map(|acc| acc.value)).or(fetched)
    }

    pub(crate) fn note_fetched(&mut self, digest: u64, value: Configuration) {
        self.fetched = Some((digest, value));
    }

    /// Records the next configuration.
    ///
    /// # Panics
    /// If a different one was decided (I1).
    pub(crate) fn decide(&mut self, value: Configuration) {
        assert!(self.next.is_none_or(|next| next == value), "two configurations of epoch {}", value.epoch);
        self.next = Some(value);
    }

    /// The largest base of a stream in the decided, the waiting and the chosen value.
    pub(crate) fn wanted_base(&self, id: StreamId) -> FrameNo {
        let asked = self.asked.map(|asked| asked.accepted.value);
        let values = [self.next, asked, self.value];
        let base = |value: Configuration| value.row_of(id).and_then(|at| value.rows().get(at)).map(|row| row.base);
        values.into_iter().flatten().filter_map(base).max().unwrap_or_default()
    }

    pub(crate) fn note_holder(&mut self, holder: ServerId) {
        self.holder = Some(holder);
    }

    /// The servers that proposed, accepted or sent a value, and so hold its bases (bit k: place k).
    pub(crate) fn holders(&self) -> u8 {
        self.holder.map_or(0, |holder| 1 << holder.index()) | places(|place| self.votes[place].0 != 0)
    }

    /// The servers whose reports include this frame (bit k: place k).
    pub(crate) fn reporters_of(&self, row: usize, frame: FrameNo) -> u8 {
        places(|place| self.reports[place].as_ref().and_then(|report| report.lens.get(row)) >= Some(&frame))
    }
}

/// Timers.
impl Change {
    /// When the next timer expires.
    pub(crate) fn due(&self) -> LocalTime {
        match (self.fence, &self.next) {
            (0, _) => LocalTime::NEVER,
            (_, Some(_)) => self.repeat_at,
            (_, None) => self.repeat_at.min(self.handover_at),
        }
    }

    pub(crate) fn repeat_at(&mut self, at: LocalTime) {
        self.repeat_at = at;
    }

    pub(crate) fn is_repeat_due(&self, now: LocalTime) -> bool {
        now >= self.repeat_at
    }

    /// Whether a suspicion raised the fence less than `within` ago.
    pub(crate) fn is_fresh_suspicion(&self, now: LocalTime, within: Span) -> bool {
        self.reason == Some(Reason::Suspected) && now.since(self.fenced_at) < within
    }

    /// Sets the time at which this server takes over. Each of the first two timeouts doubles `wait`.
    pub(crate) fn set_handover(&mut self, now: LocalTime, wait: Span, jitter: Span) {
        self.handover_at = now.plus(Span::new((wait.get() << self.tries.min(2)) + jitter.get()));
    }

    /// Whether it is time to take over. Counts the timeout.
    pub(crate) fn times_out(&mut self, now: LocalTime) -> bool {
        let is_due = now >= self.handover_at;
        self.tries += u32::from(is_due);
        is_due
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fence, seen, mine, proposed, votes, .. } = self;
        let reports = places(|place| self.reports[place].is_some());
        let (value, next) = (self.value.is_some(), self.next.is_some());
        let (acc, asked) = (self.acc.map(|acc| acc.ballot), self.asked.map(|asked| asked.accepted.ballot));
        write!(f, "fence {fence} seen {seen} mine {mine} reports {reports:#b} value {value} proposed {proposed} ")?;
        write!(f, "acc {acc:?} asked {asked:?} votes {votes:?} next {next}")
    }
}

fn places(is_in: impl Fn(usize) -> bool) -> u8 {
    (0..SERVERS_MAX).fold(0, |bits, place| bits | (u8::from(is_in(place)) << place))
}
