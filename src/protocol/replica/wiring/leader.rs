//! Connects the choice of a leader (`epoch_change::leader`) and its timers (`epoch_change::takeover`) to the replica.
use ordain_types::{LocalTime, ServerId, ServerSet, Span};
use ordain_wire::peer::Reason;
use ordain_wire::{Features, StateFlags};

use crate::epoch_change::leader::{Need, Outlook, Turn};
use crate::epoch_change::paxos::{ballot_above, owner_of};
use crate::interface::io::Now;
use crate::membership::heirs::suffice;
use crate::mutations::RemovedRule;
use crate::replica::Replica;

/// A server takes over from an owner that is syncing only if its own disk is so many times quicker.
const QUICKER: u64 = 4;

impl<W: Copy> Replica<W> {
    /// R-LEAD: begins a ballot if it is this server's turn. Returns when to call again.
    #[inline]
    pub(crate) fn poll_leader(&mut self, now: Now) -> LocalTime {
        if self.state.change.decided().is_some() {
            return LocalTime::NEVER;
        }
        // Every turn asks, and nearly always nobody suspects or wants anything.
        let (request_at, peers) = (self.request_due(now), &self.state.peers[..self.quorum.servers()]);
        let is_calm = self.suspects() == 0 && peers.iter().all(|peer| peer.status.suspects.is_empty());
        if is_calm && self.fence() == 0 && now.local < request_at && !self.is_heir() {
            self.state.change.takeover.needed_since(now.local, false);
            return request_at;
        }
        if now.local < request_at {
            self.take_turn(now, None).min(request_at)
        } else {
            self.take_turn(now, self.wishes(now).reason())
        }
    }

    #[inline(never)]
    fn take_turn(&mut self, now: Now, request: Option<Reason>) -> LocalTime {
        let outlook = Outlook { is_requested: request.is_some(), ..self.outlook(now) };
        let (turn, has_promised) = (outlook.turn(), self.state.change.has_promised_here());
        let since = self.state.change.takeover.needed_since(now.local, matches!(turn, Turn::Lead(..)));
        let has_timed_out = self.fence() != 0 && self.poll_takeover(now, &outlook);
        match turn {
            Turn::Follow(first) => {
                let ballot = ballot_above(self.fence(), first, self.quorum);
                self.state.change.promise(now.local, self.voter(), ballot, Reason::Suspected);
            }
            Turn::Lead(Need::Unfinished, 0) => self.promise_own_ballot(now, self.state.change.reason()),
            Turn::Lead(Need::Unfinished, _) if has_timed_out => {
                // Ballots that lack voters have not failed for lack of time.
                if self.state.change.waits_for_one_more().is_none() && !self.settings.omits(RemovedRule::OutrunDisks) {
                    self.state.change.takeover.give_up_ballot();
                }
                self.promise_own_ballot(now, self.state.change.reason());
            }
            Turn::Lead(Need::Unfinished, _) | Turn::Wait => {
                if !has_promised {
                    return LocalTime::NEVER;
                } else if now.local >= self.state.change.takeover.due() {
                    self.set_takeover(now.local);
                }
            }
            Turn::Lead(need, place) => {
                // A process that has just started, or installed its epoch, may not have heard all members yet.
                let listens = need == Need::Heirs && !self.quorum.is_majority(outlook.all_heirs());
                let listen = if listens { self.timeouts().recent().get() } else { 0 };
                let due = since.plus(Span::new(listen + 2 * place as u64 * self.reply_timeout().get()));
                if now.local < due {
                    return due;
                }
                let reason = if need == Need::Suspicion { Some(Reason::Suspected) } else { request };
                self.promise_own_ballot(now, reason.unwrap_or(Reason::Admit));
            }
        }
        self.start_takeover(now.local);
        self.state.change.takeover.due()
    }

    fn outlook(&self, now: Now) -> Outlook {
        let (me, peers, recent) = (self.quorum.me(), self.quorum.peers(), self.timeouts().recent());
        let peer = |server: ServerId| &self.state.peers[server.index()];
        let echoed_at = |server| peer(server).echoed_at.max(self.state.heirs.echoed_at(server));
        let hears_me = |server| self.is_heir() || echoed_at(server).is_some_and(|at| now.heard.since(at) <= recent);
        let is_behind = |server| peer(server).member_of < Some(self.epoch()) && peer(server).heard_in_future.is_none();
        let heirs = if self.settings.supports(Features::JOURNAL) { self.heirs_heard(now) } else { ServerSet::EMPTY };
        let mut suspects = self.state.peers.each_ref().map(|peer| peer.status.suspects);
        suspects[me.index()] = self.state.failure_detector.suspects();
        Outlook {
            voter: self.voter(),
            promised: self.state.change.promised_here(self.quorum),
            highest: self.state.change.highest_ballot(),
            is_requested: false,
            heard: (self.members_heard(now) & peers) - self.state.failure_detector.silent(),
            heard_by: peers.filter(hears_me),
            heirs,
            behind: (peers - heirs).filter(is_behind),
            no_vote: self.flagged(StateFlags::NO_VOTE),
            writers: self.writers(),
            aside: self.aside() | self.state.left,
            suspects,
        }
    }

    fn flagged(&self, flag: StateFlags) -> ServerSet {
        let peers = self.quorum.peers().filter(|peer| self.state.features.of(peer).flags.has(flag));
        if self.sender().flags().has(flag) { peers.with(self.quorum.me()) } else { peers }
    }

    /// R-WAIT: runs the timers of the promised ballot. Returns whether it has had its time, and waits for no disk.
    fn poll_takeover(&mut self, now: Now, outlook: &Outlook) -> bool {
        self.start_takeover(now.local);
        if self.state.change.takeover.is_overlong(now.local, || self.reply_timeout())
            && !self.settings.omits(RemovedRule::KeepLongTakeover)
        {
            self.set_takeover(now.local);
        }
        if self.has_disks() && !self.settings.omits(RemovedRule::OutrunDisks) {
            self.watch_disks(now, outlook);
        }
        let has_heirs = self.quorum.is_majority(outlook.in_touch()) && !outlook.all_heirs().is_empty();
        self.state.change.note_majority(now.local, has_heirs && !self.settings.omits(RemovedRule::PatiencePerLeader));
        let change = &mut self.state.change;
        let has_timed_out = change.has_promised_here() && change.takeover.poll(now.local);
        has_timed_out && change.takeover.awaited().is_empty() && self.are_votes_synced()
    }

    /// Finds the servers that are syncing a vote which a higher ballot would have to wait for again.
    fn watch_disks(&mut self, now: Now, outlook: &Outlook) {
        let (me, owner, heard) = (self.quorum.me(), owner_of(self.fence(), self.quorum), outlook.in_touch());
        let (syncing, stalled) = (heard & self.flagged(StateFlags::SYNCING), outlook.no_vote);
        let (ready, working, change) = (heard - syncing - stalled, syncing - stalled, &mut self.state.change);
        let mut awaited = if !self.quorum.is_majority(ready) {
            syncing
        } else if suffice(self.quorum, ready, outlook.all_heirs()) || change.trusts_journals() {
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

    /// Gives a newly promised ballot its time.
    fn start_takeover(&mut self, now: LocalTime) {
        let fence = self.fence();
        if core::mem::replace(&mut self.state.change.takeover.ballot, fence) != fence {
            self.counters.ballots += u64::from(self.state.change.is_leading());
            self.set_takeover(now);
        }
    }

    /// Sets when this server takes over the change: after two round trips, plus one for each server before it in line.
    /// The timeout doubles on retries and has random jitter, so that two servers do not stay in lockstep.
    pub(crate) fn set_takeover(&mut self, now: LocalTime) {
        let place = self.outlook(Now { local: now, heard: now, ..Now::default() }).place();
        let timeout = self.reply_timeout().get();
        let jitter = self.rng.u64(0..=timeout);
        let wait = Span::new((2 + place as u64) * timeout);
        // A ballot takes three syncs, one after the other.
        let extra = jitter + 3 * self.journal.sync_allowance().get();
        self.state.change.takeover.basis = Span::new(timeout);
        self.state.change.takeover.start(now, wait, self.has_disks(), Span::new(extra));
    }
}
