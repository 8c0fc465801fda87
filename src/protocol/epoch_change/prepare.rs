//! Paxos phase 1 (R-FENCE): promises, reports, and taking over a change whose leader has stalled.
//!
//! **Why.** A member that promises a ballot stops acknowledging in this epoch (the *fence*), and only then reports what
//! it holds. So the reports of a majority cover everything decided in the epoch.
//! **Invariants**: a report is built after the fence, never from cached values (S4, S28).
//! **Limits**: at most [`FRAMES_MAX`] frames per stream accompany a report; the rest is pulled.
use ordain_types::{FrameNo, LocalTime, ROWS_MAX, ServerId, ServerSet, Span};
use ordain_wire::config::CONFIG_LEN_MAX;
use ordain_wire::peer::{Prepare, Reason, Refuse, Report};
use ordain_wire::{Features, Few, StateFlags};

use super::paxos::{Reported, ballot_above, owner_of};
use crate::membership::heirs::suffice;
use crate::replica::Replica;
use crate::replica::io::{Now, Outbox, To};
use crate::replica::mutations::RemovedRule;

/// Maximum number of frames per stream that accompany a REPORT or an ACCEPT.
const FRAMES_MAX: u64 = 64;
/// An heir's first ballot is up to this much above those that it knows.
const HEIR_SKIP_MAX: u32 = 1 << 18;
/// A server takes over from an owner that is syncing only if its own disk is so many times quicker.
const QUICKER: u64 = 4;

impl<W: Copy> Replica<W> {
    /// Promises a ballot; no other function does. Nothing more is acknowledged in this epoch.
    ///
    /// # Panics
    /// If `ballot` is not above the one promised.
    pub(super) fn promise_ballot(&mut self, now: Now, ballot: u32, reason: Reason) {
        self.state.change.promise(now.local, ballot, reason);
        if owner_of(ballot, self.quorum) == self.quorum.me() {
            let report = self.own_report();
            self.state.change.lead(self.quorum.me(), report);
            self.counters.ballots += 1;
        }
        self.set_takeover(now.local);
    }

    /// Leads a change, under this server's smallest ballot above all that it has seen.
    pub(crate) fn promise_own_ballot(&mut self, now: Now, reason: Reason) {
        // A journal that was set back lacks ballots that the predecessor has led, and a ballot has only one value (S93).
        let skips = !self.state.change.has_led() && !self.may_lead_old_ballots();
        let above = self.state.change.highest_ballot() + if skips { self.rng.u32(..HEIR_SKIP_MAX) } else { 0 };
        let ballot = ballot_above(above, self.quorum.me(), self.quorum);
        self.promise_ballot(now, ballot, reason);
    }

    fn may_lead_old_ballots(&self) -> bool {
        !self.is_heir() || self.settings.omits(RemovedRule::HeirLeadsOldBallots)
    }

    /// If a majority suspects the writer of an open stream, promises the smallest ballot whose owner none of that
    /// majority suspects, and is not slow if there is a choice. Every member that sees the suspicion does the same.
    /// Accusers that hear little may leave no such owner. A member that trusts a majority then goes by its own suspects.
    pub(super) fn promise_if_suspected(&mut self, now: Now) {
        if self.fence() != 0 || self.state.change.decided().is_some() {
            return;
        }
        let peers = &self.state.peers[..self.quorum.servers()];
        if self.suspects() == 0 && peers.iter().all(|peer| peer.status.suspects.is_empty()) {
            return;
        }
        let trusted = self.quorum.all() - self.state.failure_detector.suspects();
        let may_judge = self.quorum.is_majority(trusted) && !self.settings.omits(RemovedRule::AccusersVeto);
        let leader = self.streams.open().iter().find_map(|stream| {
            let mut candidates = self.leaders_against(stream.id.server)?;
            if candidates.is_empty() && may_judge && !trusted.contains(stream.id.server) {
                candidates = trusted - self.no_vote();
            }
            candidates.into_iter().min_by_key(|server| self.aside().contains(*server))
        });
        if let Some(leader) = leader {
            self.promise_ballot(now, ballot_above(0, leader, self.quorum), Reason::Suspected);
        } else if !self.has_quorum(now)
            && self.could_lead(now)
            && self.hears_heirs(now)
            && !self.journal.withholds_votes()
        {
            // The heirs may hear a majority of members, and cannot know that those do not reach each other.
            self.promise_own_ballot(now, Reason::Admit);
        }
    }

    /// This server, and the members and heirs that it hears.
    fn voters_heard(&self, now: Now) -> ServerSet {
        ((self.members_heard(now) - self.state.failure_detector.silent()) | self.heirs_heard(now))
            .with(self.quorum.me())
    }

    fn hears_heirs(&self, now: Now) -> bool {
        !self.heirs_heard(now).is_empty()
            && self.settings.supports(Features::JOURNAL)
            && !self.settings.omits(RemovedRule::LeaveItToHeirs)
    }

    /// Whether a ballot of this server could get a majority. Any other would only interrupt those that can.
    fn could_lead(&self, now: Now) -> bool {
        if self.is_heir() {
            return self.are_heirs_needed(now);
        }
        (self.quorum.is_majority(self.voters_heard(now)) || self.settings.omits(RemovedRule::LeadWhileDeaf))
            && (self.reaches_majority(now) || self.hears_heirs(now))
    }

    /// If a majority suspects `server`, the servers that can vote and that none of that majority suspects.
    fn leaders_against(&self, server: ServerId) -> Option<ServerSet> {
        let (count, suspects) = self.suspected_by(server);
        (count >= self.quorum.majority()).then(|| self.quorum.all() - suspects - self.no_vote())
    }

    /// Whether this server has promised a ballot of `server`.
    pub(crate) fn follows(&self, server: ServerId) -> bool {
        self.fence() != 0 && owner_of(self.fence(), self.quorum) == server
    }

    /// A new heir never finishes its predecessor's ballot. One that restarts again and again would begin the next before
    /// any timeout (S240). An accepted ballot needs no owner.
    pub(crate) fn note_restart(&mut self, server: ServerId) {
        let is_open =
            self.state.change.has_promised_here() && self.state.change.votes().ballots().accepted < self.fence();
        if is_open && self.follows(server) && !self.settings.omits(RemovedRule::AwaitRestartedOwner) {
            self.state.change.takeover.orphan = self.fence();
        }
    }

    /// Takes over the change at once if a majority suspects the ballot's owner and this server has the next ballot
    /// among the unsuspected servers, or if the owner has restarted. Otherwise it does so on timeout, if a majority is
    /// reachable and no disk is awaited.
    pub(super) fn poll_takeover(&mut self, now: Now) {
        if self.fence() == 0 || self.state.change.decided().is_some() {
            return;
        }
        if self.state.change.takeover.is_overlong(now.local, || self.reply_timeout())
            && !self.settings.omits(RemovedRule::KeepLongTakeover)
        {
            self.set_takeover(now.local);
        }
        let heeds_disks = !self.settings.omits(RemovedRule::OutrunDisks);
        if heeds_disks && self.has_disks() {
            self.watch_disks(now);
        }
        let next_ballot = |server: &ServerId| ballot_above(self.state.change.highest_ballot(), *server, self.quorum);
        let successor =
            self.leaders_against(owner_of(self.fence(), self.quorum)).into_iter().flatten().min_by_key(next_ballot);
        let can_lead = !self.journal.withholds_votes() && self.are_votes_synced();
        if self.state.change.takeover.orphan == self.fence() && can_lead && self.could_lead(now) {
            self.promise_own_ballot(now, self.state.change.reason());
        } else if successor == Some(self.quorum.me()) && !self.is_heir() && self.could_lead(now) {
            self.promise_own_ballot(now, Reason::Suspected);
        } else if self.state.change.takeover.poll(now.local) {
            if self.could_lead(now) && can_lead && self.state.change.takeover.awaited().is_empty() {
                // Ballots that lack voters have not failed for lack of time.
                let lacks_voters = self.state.change.waits_for_one_more().is_some();
                if heeds_disks && !lacks_voters {
                    self.state.change.takeover.give_up_ballot();
                }
                self.promise_own_ballot(now, self.state.change.reason());
            } else {
                self.set_takeover(now.local);
            }
        }
    }

    /// R-WAIT: finds the servers that are syncing a vote which a higher ballot would have to wait for again.
    #[inline(never)]
    fn watch_disks(&mut self, now: Now) {
        let (me, owner) = (self.quorum.me(), owner_of(self.fence(), self.quorum));
        let heirs = if self.is_heir() { self.heirs_heard(now).with(me) } else { self.heirs_heard(now) };
        let heard = self.voters_heard(now);
        let flags = |server| if server == me { self.sender().flags() } else { self.state.features.of(server).flags };
        let [syncing, stalled] =
            [StateFlags::SYNCING, StateFlags::NO_VOTE].map(|flag| heard.filter(|server| flags(server).has(flag)));
        let (ready, working, change) = (heard - syncing - stalled, syncing - stalled, &mut self.state.change);
        let mut awaited = if !self.quorum.is_majority(ready) {
            syncing
        } else if suffice(self.quorum, ready, heirs) || change.trusts_journals() {
            syncing & ServerSet::of(me)
        } else {
            // A disk that never answers must not keep a bare majority from beginning its wait (R-ONE-MORE).
            working
        };
        let owner_has_had = change.takeover.unblocked_for(now.local, !awaited.is_empty());
        if working.contains(owner) && owner_has_had.get() < QUICKER * self.journal.recent_wait().get() {
            awaited.insert(owner);
        }
        if change.takeover.observe(heard, awaited) {
            self.set_takeover(now.local);
            self.state.change.send_by(now.local.plus(self.retry_interval()));
        }
    }

    /// Sets when this server takes over the change: after two round trips, plus one for each index by which it follows
    /// the owner. The timeout doubles on retries and has random jitter, so that two servers do not stay in lockstep.
    pub(crate) fn set_takeover(&mut self, now: LocalTime) {
        let (n, me) = (self.quorum.servers(), self.quorum.me().index());
        let owner = owner_of(self.fence(), self.quorum).index();
        let distance = if owner == me { n } else { (me + n - owner) % n };
        let timeout = self.reply_timeout().get();
        let jitter = self.rng.u64(0..=timeout);
        let wait = Span::new((2 + distance as u64) * timeout);
        // A ballot takes three syncs, one after the other.
        let extra = jitter + 3 * self.journal.sync_allowance().get();
        self.state.change.takeover.basis = Span::new(timeout);
        self.state.change.takeover.start(now, wait, self.has_disks(), Span::new(extra));
    }

    /// Sends PREPARE to the peers that have not reported.
    pub(super) fn send_prepares(&mut self, out: &mut impl Outbox<W>) {
        let prepare = Prepare { epoch: self.epoch(), ballot: self.fence(), reason: self.state.change.reason() };
        for peer in self.quorum.peers() - self.state.change.reporters() {
            self.send_message(To::One(peer), out, |body| prepare.put(body));
        }
    }

    /// Handles PREPARE: promises the ballot if it is the highest. A repeated PREPARE gets a new report.
    pub(crate) fn on_prepare(&mut self, now: Now, from: ServerId, prepare: &Prepare, out: &mut impl Outbox<W>) {
        if owner_of(prepare.ballot, self.quorum) != from {
            self.report_defect(from, out);
        } else if prepare.ballot < self.fence() && !self.settings.omits(RemovedRule::TakeLowerBallots) {
            self.send_refuse(from, out);
        } else if prepare.ballot > self.fence() {
            self.promise_ballot(now, prepare.ballot, prepare.reason);
        } else {
            self.state.change.send_at(now.local);
        }
    }

    /// Tells a peer that this server has promised a higher ballot.
    pub(super) fn send_refuse(&mut self, to: ServerId, out: &mut impl Outbox<W>) {
        let refuse = Refuse { epoch: self.epoch(), ballot: self.fence(), entered: self.epoch() };
        self.send_message(To::One(to), out, |body| refuse.put(body));
    }

    /// Handles REFUSE: the peer has promised a higher ballot, or is in a later epoch.
    pub(crate) fn on_refuse(&mut self, from: ServerId, refuse: &Refuse) {
        self.state.change.note_ballot(refuse.ballot);
        if refuse.entered > self.epoch() {
            self.note_later_epoch(from);
        }
    }

    fn own_report(&self) -> Reported {
        let mut lens = [FrameNo::default(); ROWS_MAX];
        lens.iter_mut().zip(self.streams.listed()).for_each(|(len, stream)| *len = stream.len());
        let accepted = self.state.change.accepted().map(|accepted| (accepted.ballot, accepted.value));
        Reported { lens, max_ts: self.streams.max_ts(), suspects: self.suspects(), accepted }
    }

    /// Sends REPORT to the owner of the promised ballot, with the frames that it has not acknowledged.
    pub(super) fn send_report(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let (epoch, ballot) = (self.epoch(), self.fence());
        let owner = owner_of(ballot, self.quorum);
        if owner == self.quorum.me() {
            // The ballot was a predecessor's.
            return;
        }
        let Reported { lens, max_ts, suspects, accepted } = self.own_report();
        let lens = Few::from_slice(&lens[..self.streams.listed().len()]).unwrap_or_default();
        let mut buf = [0; CONFIG_LEN_MAX];
        let accepted = accepted.map(|(ballot, value)| (ballot, value.body().view_in(&mut buf)));
        let report = Report { epoch, ballot, suspects, max_ts, lens, accepted };
        self.send_message(To::One(owner), out, |body| report.put(body));
        if !self.state.change.heirs().is_empty() {
            // What an heir holds is not known, and the change may wait for long. The owner pulls what it lacks.
            return;
        }
        for row in self.streams.open_rows() {
            let acked = self.acks().and_then(|acks| acks.held_by(owner).get(row).copied()).unwrap_or_default();
            self.send_missing(now, owner, row, acked, out);
        }
    }

    /// Sends up to [`FRAMES_MAX`] frames of `row` to a peer that holds `len` of them.
    pub(super) fn send_missing(&mut self, now: Now, to: ServerId, row: usize, len: FrameNo, out: &mut impl Outbox<W>) {
        let last = self.streams[row].len().min(FrameNo::new(len.get() + FRAMES_MAX));
        if len < last && self.streams[row].id.server != to {
            self.counters.frames_pulled += self.send_frames(now, to, row, len.next(), last, out);
        }
    }

    /// Handles REPORT. An owner that gets a report for its ballot promises it and tells all members, so survivors that
    /// chose different ballots converge on one.
    pub(crate) fn on_report(&mut self, now: Now, from: ServerId, report: &Report<'_>, out: &mut impl Outbox<W>) {
        let Report { ballot, suspects, max_ts, .. } = *report;
        if owner_of(ballot, self.quorum) != self.quorum.me() || report.lens.len() != self.streams.listed().len() {
            return self.report_defect(from, out);
        }
        if ballot < self.fence() {
            return self.send_refuse(from, out);
        }
        if ballot > self.fence() {
            if !self.may_lead_old_ballots() {
                return self.state.change.note_ballot(ballot);
            }
            self.promise_ballot(now, ballot, Reason::Suspected);
        }
        let accepted = report.accepted.and_then(|(ballot, value)| Some((ballot, self.decode_value(&value.body())?)));
        if accepted.is_none() && report.accepted.is_some() {
            return self.report_defect(from, out);
        }
        let mut lens = [FrameNo::default(); ROWS_MAX];
        lens.iter_mut().zip(report.lens.as_slice()).for_each(|(to, from)| *to = *from);
        self.state.change.on_report(from, ballot, Reported { lens, max_ts, suspects, accepted });
    }
}
