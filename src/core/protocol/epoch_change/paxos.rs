//! One run of single-decree Paxos, as one server's acceptor, proposer and learner. It makes every decision of the run
//! from its arguments alone, so `model` can explore it exhaustively.
//!
//! **Terms.** A *value* is a proposed next configuration, and the *fence* is the promised ballot. A stream's *base* is
//! the number of its frames that a server must hold to install a configuration. An *heir* is a restarted process that
//! votes in its predecessor's name, from that one's journal.
//!
//! **Invariants**, asserted in release: the promised ballot only rises; an epoch has one next configuration.
//! **Limits**: one report and one vote per server.
//! **Not here**: the bytes of the messages (`prepare`, `accept`), and who begins a ballot (`leader`).
use core::fmt;

use ordain_types::{
    FrameNo, Incarnation, LocalTime, ROWS_MAX, SERVERS_MAX, ServerId, ServerSet, Span, StreamId, Timestamp, mutate,
};
use ordain_wire::peer::Reason;

use super::takeover::Takeover;
use crate::configuration::Configuration;
use crate::membership::heirs::suffice;
use crate::mutations::Mutation;
use crate::quorum::Quorum;

/// The server that may lead a change under `ballot`: the one with index `ballot mod n`.
#[inline]
pub(crate) fn owner_of(ballot: u32, quorum: Quorum) -> ServerId {
    ServerId::from_index(ballot as usize % quorum.servers()).unwrap_or_default()
}

/// The smallest ballot above `ballot` that `owner` owns. Ballots begin at n, so 0 can mean none.
pub(crate) fn ballot_above(ballot: u32, owner: ServerId, quorum: Quorum) -> u32 {
    let servers = u32::try_from(quorum.servers()).expect("a cluster has few servers");
    let first = servers + u32::try_from(owner.index()).expect("a cluster has few servers");
    if ballot < first {
        return first;
    }
    let rounds = (ballot - first) / servers + 1;
    first + rounds * servers
}

/// The base of a stream in a value; zero if the value does not list it.
pub(crate) fn base_in(value: &Configuration, stream: StreamId) -> FrameNo {
    value.rows().iter().find(|row| row.stream == stream).map_or(FrameNo::default(), |row| row.base)
}

/// The process that takes part in a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub(crate) quorum: Quorum,
    pub(crate) is_heir: bool,
    pub(crate) mutation: Mutation,
}

impl Voter {
    /// A journal that was set back lacks ballots that the predecessor has led, and a ballot has only one value (S93).
    fn may_lead_old_ballots(self) -> bool {
        mutate!(HeirLeadsOldBallots in self.mutation => return true);
        !self.is_heir
    }
}

/// The ballot that a process has promised in this epoch. One that it has only read in a journal does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Promised {
    Nothing,
    To(ServerId),
    /// Its owner has restarted, and will never finish it.
    Orphan,
}

/// Why a message is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// A higher ballot is promised.
    Outdated,
    /// The sender violates the protocol.
    Defect,
}

/// The message that a server repeats until the run moves on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Prepare,
    Report,
    Accept,
    Accepted,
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

impl Proposal {
    pub(super) fn new(ballot: u32, value: Configuration) -> Self {
        Self { ballot, value, digest: value.body().digest() }
    }
}

/// A peer's proposal that waits for its bases.
#[derive(Clone, Copy, Debug)]
struct Pending {
    proposal: Proposal,
    from: ServerId,
}

/// What an acceptor must not forget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcceptorState<'a> {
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Vote {
    ballot: u32,
    digest: u64,
}

impl AcceptorState<'_> {
    #[inline]
    pub(crate) fn ballots(self) -> Ballots {
        Ballots { fence: self.fence, accepted: self.accepted.map_or(0, |(ballot, _)| ballot) }
    }
}

/// The state of the change to the next configuration. Every epoch begins with a new one.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(crate) struct Change {
    /// The highest ballot promised; 0 if none, and only then may frames be acknowledged.
    promised: u32,
    highest_seen: u32,
    accepted: Option<Proposal>,
    pending: Option<Pending>,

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
    /// How often the message of the current phase has been sent.
    sends: u32,
    pub(crate) takeover: Takeover,
    /// A ballot whose owner has restarted, or 0.
    orphan: u32,
    /// By server: the heir that has taken part, or 0.
    heirs: [Incarnation; SERVERS_MAX],
    /// R-ONE-MORE: since when a bare majority has waited for another server, and whether it has stopped waiting.
    waits_since: Option<LocalTime>,
    trusts_journals: bool,
    /// Since when this server has been in touch with a majority that has heirs, whoever has led it.
    majority_since: Option<LocalTime>,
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

    /// R-ACK: whether this server has promised a ballot, and so acknowledges nothing more in this epoch.
    #[inline]
    pub(super) fn is_fenced(&self, mutation: Mutation) -> bool {
        mutate!(AcknowledgeFenced in mutation => return false);
        self.promised != 0
    }

    /// Whether a ballot is promised, or a value waits for its bases.
    #[inline]
    pub(crate) fn is_in_progress(&self) -> bool {
        self.promised != 0 || self.pending.is_some() || self.decided.is_some()
    }

    pub(super) fn accepted(&self) -> Option<Proposal> {
        self.accepted
    }

    #[inline]
    pub(crate) fn acceptor_state(&self) -> AcceptorState<'_> {
        AcceptorState { fence: self.promised, accepted: self.accepted.as_ref().map(|it| (it.ballot, &it.value)) }
    }

    /// Takes over the votes in a journal. The ballot is not led here, even if this server owns it.
    pub(crate) fn restore(&mut self, me: ServerId, fence: u32, accepted: Option<(u32, Configuration)>) {
        self.promised = fence;
        self.highest_seen = fence;
        if let Some((ballot, value)) = accepted {
            self.accept(LocalTime::default(), me, Proposal::new(ballot, value));
        }
    }

    /// Whether this process has promised a ballot itself, and not only read of one.
    pub(crate) fn has_promised_here(&self) -> bool {
        self.reason.is_some()
    }

    /// To whom this process has promised a ballot. A promise that it has only read in a predecessor's journal does not
    /// count. An orphan is a ballot whose owner has restarted since, and so will never finish it.
    pub(crate) fn promised_here(&self, quorum: Quorum) -> Promised {
        if !self.has_promised_here() {
            Promised::Nothing
        } else if self.orphan == self.promised {
            Promised::Orphan
        } else {
            Promised::To(owner_of(self.promised, quorum))
        }
    }

    /// Gives up the promised ballot if its owner is the `server` that has restarted: an heir never finishes it.
    /// A timeout would not do, since a server that keeps restarting begins its next ballot sooner (S240).
    pub(crate) fn note_restart(&mut self, voter: Voter, server: ServerId) {
        // Once a value is accepted, the votes go to all and decide it without the owner.
        let needs_owner = self.acceptor_state().ballots().accepted < self.promised;
        let is_owner = self.promised_here(voter.quorum) == Promised::To(server);
        if needs_owner && is_owner {
            self.orphan = self.promised;
        }
    }

    pub(crate) fn reason(&self) -> Reason {
        self.reason.unwrap_or(Reason::Suspected)
    }

    pub(crate) fn highest_ballot(&self) -> u32 {
        self.highest_seen
    }

    pub(crate) fn note_ballot(&mut self, ballot: u32) {
        self.highest_seen = self.highest_seen.max(ballot);
    }

    /// R-FENCE: promises a ballot; no other function does. Its owner begins to lead it, and the reports and the value
    /// of an earlier ballot do not count for it.
    ///
    /// # Panics
    /// If `ballot` is not above the one promised.
    pub(crate) fn promise(&mut self, now: LocalTime, voter: Voter, ballot: u32, reason: Reason) {
        assert!(ballot > self.promised, "fence {} must not fall to {ballot}", self.promised);
        self.promised = ballot;
        self.reason = Some(reason);
        self.promised_at = now;
        self.send_at = now;
        self.sends = 0;
        self.began_at.get_or_insert(now);
        self.note_ballot(ballot);
        if owner_of(ballot, voter.quorum) == voter.quorum.me() {
            self.led = ballot;
            self.chosen = None;
            self.is_proposed = false;
            self.reports = Default::default();
        }
    }

    /// Handles PREPARE: promises the ballot if it is the highest. A repeated PREPARE gets a new report.
    pub(super) fn on_prepare(
        &mut self,
        now: LocalTime,
        voter: Voter,
        from: ServerId,
        ballot: u32,
        reason: Reason,
    ) -> Result<(), Objection> {
        if owner_of(ballot, voter.quorum) != from {
            return Err(Objection::Defect);
        }
        self.check_fence(voter, ballot)?;
        if ballot > self.promised {
            self.promise(now, voter, ballot, reason);
        }
        self.send_at = now;
        Ok(())
    }

    fn check_fence(&self, voter: Voter, ballot: u32) -> Result<(), Objection> {
        let is_outdated = ballot < self.promised;
        mutate!(TakeLowerBallots in voter.mutation => let is_outdated = false);
        if is_outdated {
            return Err(Objection::Outdated);
        }
        Ok(())
    }

    /// Handles ACCEPT, which counts as its sender's vote. The highest proposal then waits for its bases.
    pub(super) fn on_accept(
        &mut self,
        now: LocalTime,
        voter: Voter,
        from: ServerId,
        proposal: Proposal,
    ) -> Result<(), Objection> {
        let is_from_owner = owner_of(proposal.ballot, voter.quorum) == from;
        mutate!(TakeForeignBallots in voter.mutation => let is_from_owner = true);
        if !is_from_owner {
            return Err(Objection::Defect);
        }
        self.check_fence(voter, proposal.ballot)?;
        self.on_vote(from, proposal.ballot, proposal.digest);
        if self.accepted.is_some_and(|accepted| accepted.ballot == proposal.ballot) {
            // The owner has missed this server's vote.
            self.send_at = now;
        } else if self.pending.is_none_or(|pending| pending.proposal.ballot <= proposal.ballot) {
            self.pending = Some(Pending { proposal, from });
            self.holder = Some(from);
        }
        Ok(())
    }

    /// R-PROPOSE and R-AGREE: accepts the value that this server has chosen, or a peer's, once it `holds` its bases
    /// and `has_room` for its streams, unless a higher ballot has been promised.
    #[inline]
    pub(super) fn try_accept(
        &mut self,
        now: LocalTime,
        voter: Voter,
        holds: impl Fn(&Configuration) -> bool,
        has_room: impl Fn(&Configuration) -> bool,
    ) {
        let mutation = voter.mutation;
        let can_install = |value: &Configuration| {
            mutate!(AcceptWithoutBase in mutation => return has_room(value));
            mutate!(AcceptWithoutRoom in mutation => return holds(value));
            holds(value) && has_room(value)
        };
        self.try_propose(now, voter.quorum.me(), can_install);
        self.try_accept_pending(now, voter, can_install);
    }

    /// R-PROPOSE: a leader proposes the value that it has chosen, once, by accepting that value itself.
    #[inline(always)]
    fn try_propose(&mut self, now: LocalTime, me: ServerId, can_install: impl Fn(&Configuration) -> bool) {
        if let Some(chosen) = &self.chosen
            && !self.is_proposed
            && self.is_leading()
            && can_install(chosen)
        {
            let proposal = Proposal::new(self.led, *chosen);
            self.is_proposed = true;
            self.accept(now, me, proposal);
        }
    }

    /// R-AGREE: accepts the peer's proposal that waits, if it can be installed by now.
    #[inline(always)]
    fn try_accept_pending(&mut self, now: LocalTime, voter: Voter, can_install: impl Fn(&Configuration) -> bool) {
        let Some(Pending { proposal, from }) = self.pending else { return };
        if self.check_fence(voter, proposal.ballot).is_err() {
            // A higher ballot was promised while the proposal waited for its bases.
            self.pending = None;
        } else if can_install(&proposal.value) {
            self.pending = None;
            if proposal.ballot > self.promised {
                self.promise(now, voter, proposal.ballot, Reason::Suspected);
            }
            self.holder = Some(from);
            self.accept(now, voter.quorum.me(), proposal);
        }
    }

    /// The message to send now. A vote waits until it `is_synced`, so that it survives a crash (R-SYNC).
    pub(super) fn phase(&self, voter: Voter, is_synced: bool) -> Option<Phase> {
        let may_accept = is_synced;
        mutate!(AcceptUnsynced in voter.mutation => let may_accept = true);
        if self.is_leading() && self.chosen.is_none() {
            Some(Phase::Prepare)
        } else if self.is_leading() {
            (self.is_proposed && may_accept).then_some(Phase::Accept)
        } else if self.accepted.is_some_and(|accepted| accepted.ballot == self.promised) {
            may_accept.then_some(Phase::Accepted)
        } else {
            // A ballot that this server owns and does not lead is its predecessor's, and nobody collects its reports.
            let is_awaited = self.promised != 0 && owner_of(self.promised, voter.quorum) != voter.quorum.me();
            let may_report = is_synced;
            mutate!(ReportUnsynced in voter.mutation => let may_report = true);
            (is_awaited && may_report).then_some(Phase::Report)
        }
    }

    /// Accepts a proposal and votes for it.
    fn accept(&mut self, now: LocalTime, me: ServerId, proposal: Proposal) {
        self.accepted = Some(proposal);
        self.on_vote(me, proposal.ballot, proposal.digest);
        self.send_at = now;
        self.sends = 0;
    }
}

/// The proposer.
impl Change {
    /// Whether this server leads the promised ballot.
    pub(crate) fn is_leading(&self) -> bool {
        self.led != 0 && self.led == self.promised
    }

    /// Whether this process has led any ballot of this change.
    pub(crate) const fn has_led(&self) -> bool {
        self.led != 0
    }

    /// Leads this server's smallest ballot above all that it has seen. An heir's first is higher by `skip`.
    pub(super) fn lead(&mut self, now: LocalTime, voter: Voter, reason: Reason, skip: impl FnOnce() -> u32) {
        let mut above = self.highest_seen;
        if self.led == 0 && !voter.may_lead_old_ballots() {
            above += skip();
        }
        self.promise(now, voter, ballot_above(above, voter.quorum.me(), voter.quorum), reason);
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

    /// Handles REPORT. An owner that gets a report for its ballot promises it and tells all members, so survivors that
    /// chose different ballots converge on one.
    pub(super) fn on_report(
        &mut self,
        now: LocalTime,
        voter: Voter,
        from: ServerId,
        ballot: u32,
        report: &Reported,
    ) -> Result<(), Objection> {
        if owner_of(ballot, voter.quorum) != voter.quorum.me() {
            return Err(Objection::Defect);
        }
        self.check_fence(voter, ballot)?;
        self.note_ballot(ballot);
        // An heir leads only ballots that it has begun: its predecessor may have proposed a value under this one.
        if ballot > self.promised && voter.may_lead_old_ballots() {
            self.promise(now, voter, ballot, Reason::Suspected);
        }
        // An heir may own the ballot without leading it. The reports were then for its predecessor.
        if self.led == ballot {
            self.reports[from.index()] = Some(*report);
        }
        Ok(())
    }

    /// This server's report, given what it holds.
    pub(super) fn report(&self, lens: [FrameNo; ROWS_MAX], max_ts: Timestamp, suspects: u8) -> Reported {
        Reported { lens, max_ts, suspects, accepted: self.accepted.map(|accepted| (accepted.ballot, accepted.value)) }
    }

    /// Adds the leader's `own` report to its ballot. Returns the reporters, once they are a majority.
    pub(super) fn count_reports(&mut self, voter: Voter, own: &Reported) -> Option<ServerSet> {
        self.reports[voter.quorum.me().index()].get_or_insert(*own);
        let mut enough = voter.quorum.majority();
        mutate!(TooFewReports in voter.mutation => enough -= 1);
        let reporters = self.reporters();
        (reporters.len() >= enough).then_some(reporters)
    }

    /// The reports as [`choose`](super::choose::choose) takes them: those of members by server, and then those of
    /// heirs.
    pub(super) fn reports_by_role(&self) -> [Option<Reported>; 2 * SERVERS_MAX] {
        let heirs = self.heirs();
        let mut reports = [None; 2 * SERVERS_MAX];
        for server in self.reporters() {
            let role_offset = if heirs.contains(server) { SERVERS_MAX } else { 0 };
            reports[role_offset + server.index()] = self.reports[server.index()];
        }
        reports
    }

    #[inline]
    pub(super) fn needs_value(&self) -> bool {
        self.is_leading() && self.chosen.is_none() && self.decided.is_none()
    }

    /// The reported value with the highest ballot, which the proposer must adopt.
    pub(super) fn highest_reported_value(&self, mutation: Mutation) -> Option<Configuration> {
        mutate!(ForgetAccepted in mutation => return None);
        let accepted = self.reports.iter().flatten().filter_map(|report| report.accepted);
        accepted.max_by_key(|(ballot, _)| *ballot).map(|(_, value)| value)
    }

    pub(super) fn choose(&mut self, me: ServerId, value: Configuration) {
        assert!(self.needs_value(), "a ballot has one value, which its owner chooses");
        self.chosen = Some(value);
        self.holder = Some(me);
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

    /// R-LEARN: if a majority accepted one value under one ballot, the voters and its digest. This server's own vote
    /// counts once it `is_synced`.
    pub(super) fn majority_vote(&self, voter: Voter, is_synced: bool) -> Option<(ServerSet, u64)> {
        let Voter { quorum, mutation, .. } = voter;
        let among = if is_synced { quorum.all() } else { quorum.peers() };
        mutate!(AcceptUnsynced in mutation => let among = quorum.all());
        let voted = among.filter(|server| self.votes[server.index()].ballot != 0);
        for server in voted {
            let vote = self.votes[server.index()];
            let voters = voted.filter(|other| self.votes[other.index()] == vote);
            mutate!(AddUpBallots in mutation => let voters = voted);
            if quorum.is_majority(voters) {
                return Some((voters, vote.digest));
            }
        }
        None
    }

    /// The value with this digest, if this server has it.
    pub(super) fn value_of(&self, digest: u64) -> Option<Configuration> {
        let mut proposals = self.accepted.into_iter().chain(self.pending.map(|pending| pending.proposal));
        if let Some(proposal) = proposals.find(|proposal| proposal.digest == digest) {
            return Some(proposal.value);
        }
        let (fetched_digest, value) = self.fetched?;
        (fetched_digest == digest).then_some(value)
    }

    pub(super) fn on_value(&mut self, digest: u64, value: Configuration) {
        self.fetched = Some((digest, value));
    }

    /// Records the next configuration, and a server that holds its bases.
    ///
    /// # Panics
    /// If a different one was decided, since an epoch has only one configuration (I1).
    pub(super) fn decide(&mut self, value: Configuration, holder: ServerId) {
        assert!(self.decided.is_none_or(|decided| decided == value), "two configurations of epoch {}", value.epoch);
        self.decided = Some(value);
        self.holder = Some(holder);
    }

    /// The decided, the pending and the chosen value.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = &Configuration> {
        let pending = self.pending.as_ref().map(|pending| &pending.proposal.value);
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
        let includes_frame = |report: &Reported| report.lens.get(row).is_some_and(|len| *len >= frame);
        servers_where(|index| self.reports[index].as_ref().is_some_and(includes_frame))
    }
}

/// Heirs: their votes come from journals (R-HEIR), so a bare majority with them waits for one more (R-ONE-MORE).
impl Change {
    /// Records that a server's reports and votes in this change may come from a journal.
    pub(crate) fn note_heir(&mut self, server: ServerId, heir: Incarnation) {
        self.heirs[server.index()] = heir;
    }

    pub(crate) fn heirs(&self) -> ServerSet {
        servers_where(|index| self.heirs[index].get() != 0)
    }

    pub(crate) fn heir_of(&self, server: ServerId) -> Incarnation {
        self.heirs[server.index()]
    }

    /// Whether the reports or votes of this majority suffice without a further wait.
    pub(crate) fn suffices(&self, voter: Voter, voters: ServerSet) -> bool {
        mutate!(NoOneMore in voter.mutation => return true);
        !self.relies_on_journals(voter.quorum, voters) || self.trusts_journals
    }

    /// Whether `voters` are a bare majority with heirs, which one journal that was set back could mislead.
    fn relies_on_journals(&self, quorum: Quorum, voters: ServerSet) -> bool {
        let heirs = self.heirs() & voters;
        !heirs.is_empty() && !suffice(quorum, voters, heirs)
    }

    /// Whether a later epoch exists, yet a bare majority with heirs reports no value. Either a higher ballot has
    /// decided it since, or a journal was set back, and a new value would give that epoch two configurations (S122).
    pub(super) fn may_have_forgotten_a_value(&self, voter: Voter, has_seen_later_epoch: bool) -> bool {
        mutate!(IgnoreLaterEpoch in voter.mutation => return false);
        (has_seen_later_epoch || self.is_outcome_requested)
            && self.relies_on_journals(voter.quorum, self.reporters())
            && self.highest_reported_value(voter.mutation).is_none()
    }

    /// Records whether this server is in touch with a majority that has heirs.
    pub(crate) fn note_majority(&mut self, now: LocalTime, is_in_touch: bool) {
        self.majority_since = is_in_touch.then(|| self.majority_since.unwrap_or(now));
    }

    /// Records that a bare majority waits for another server, and returns since when. The wait belongs to the change,
    /// so a new leader does not begin it again (S251).
    pub(crate) fn wait_for_one_more(&mut self, now: LocalTime) -> LocalTime {
        *self.waits_since.get_or_insert(self.majority_since.unwrap_or(now))
    }

    pub(crate) fn waits_for_one_more(&self) -> Option<LocalTime> {
        if self.trusts_journals || self.decided.is_some() { None } else { self.waits_since }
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
    /// When to send again.
    pub(super) fn due(&self) -> LocalTime {
        if self.promised == 0 { LocalTime::NEVER } else { self.send_at }
    }

    pub(crate) fn send_at(&mut self, at: LocalTime) {
        self.send_at = at;
    }

    /// Counts a REPORT or an ACCEPT, and returns whether frames go with it: they do with the first, the second, the
    /// fourth, and so on. A deaf server retransmits for ever, and would otherwise flood the ballot's owner (S376).
    pub(super) fn takes_frames_along(&mut self) -> bool {
        self.sends = self.sends.saturating_add(1);
        self.sends.is_power_of_two()
    }

    pub(super) fn is_send_due(&self, now: LocalTime) -> bool {
        now >= self.send_at
    }

    /// Whether a suspicion caused the promise, less than `within` ago.
    pub(super) fn is_recent_suspicion(&self, now: LocalTime, within: Span) -> bool {
        self.reason == Some(Reason::Suspected) && now.since(self.promised_at) < within
    }

    pub(crate) fn send_by(&mut self, at: LocalTime) {
        self.send_at = self.send_at.min(at);
    }

    /// When this process promised its first ballot.
    pub(super) fn began_at(&self) -> Option<LocalTime> {
        self.began_at
    }

    /// For how long this process has taken part in the change.
    pub(super) fn age(&self, now: LocalTime) -> Span {
        now.since(self.began_at.unwrap_or(now))
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { promised, highest_seen, led, is_proposed, votes, .. } = self;
        let reports = self.reporters();
        let chosen = self.chosen.is_some();
        let decided = self.decided.is_some();
        let accepted = self.accepted.map(|accepted| accepted.ballot);
        let pending = self.pending.map(|pending| pending.proposal.ballot);
        write!(f, "promised {promised} seen {highest_seen} led {led} reports {reports:?} chosen {chosen} ")?;
        let votes = votes.map(|vote| vote.ballot);
        write!(f, "proposed {is_proposed} accepted {accepted:?} pending {pending:?} votes {votes:?} decided {decided}")
    }
}

/// What tells two states apart in `model`: all that a later decision may depend on.
#[cfg(test)]
impl core::hash::Hash for Change {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        let ballot = |proposal: &Proposal| (proposal.ballot, proposal.digest);
        (self.promised, self.highest_seen, self.orphan, self.has_promised_here()).hash(state);
        (self.accepted.as_ref().map(ballot), self.pending.as_ref().map(|pending| ballot(&pending.proposal)))
            .hash(state);
        (self.votes, &self.fetched, self.decided(), self.heirs().bits(), self.trusts_journals).hash(state);
        (self.led != 0, self.is_leading().then_some((self.chosen(), self.is_proposed))).hash(state);
        if self.needs_value() {
            for report in &self.reports {
                report.as_ref().map(|it| (it.lens, it.max_ts, it.suspects, &it.accepted)).hash(state);
            }
        }
    }
}

fn servers_where(has: impl Fn(usize) -> bool) -> ServerSet {
    ServerSet::all(SERVERS_MAX).filter(|server| has(server.index()))
}
