//! Checks the votes behind each configuration (R-CHOOSE, R-AGREE, R-LEARN, R-ONE-MORE).
//!
//! **Why besides I1.** Of thousands of wrong votes, only one leads to two configurations.
use std::collections::BTreeMap;

use ordain_protocol::epoch_change::Ballots;
use ordain_protocol::replica::{Event, Replica};
use ordain_server::order::Waiter;
use ordain_types::{Epoch, Incarnation, SERVERS_MAX, ServerId, ServerSet};

use super::{Broken, Checks};
use crate::outbox::StepOutput;

#[derive(Debug, Default)]
pub(super) struct Votes {
    /// By epoch and ballot: the servers that have accepted it, and those of them that did so as members, not as heirs.
    voters: BTreeMap<(Epoch, u32), [ServerSet; 2]>,
    /// By epoch and ballot: the servers that have reported no accepted value, and the digest of the proposal.
    blank: BTreeMap<(Epoch, u32), ServerSet>,
    proposed: BTreeMap<(Epoch, u32), u64>,
    /// Each server's process as its last step has left it: epoch, fence and accepted ballot.
    before: [Option<(Incarnation, Epoch, u32, u32)>; SERVERS_MAX],
    /// The processes that have stopped waiting for one more server.
    trusting: Vec<Incarnation>,
    /// The epochs that this step is the first to install.
    pub(super) new: Vec<Epoch>,
}

impl Checks {
    /// The fence and the accepted ballot that a server had in an epoch when this step began.
    fn ballots_before(&self, server: usize, epoch: Epoch) -> (u32, u32) {
        let before = self.votes.before[server].filter(|it| (it.0, it.1) == (self.views[server].inc, epoch));
        before.map_or((0, 0), |(.., fence, accepted)| (fence, accepted))
    }

    /// A server as a voter of an epoch, and as a member.
    fn as_voter(&self, server: usize, epoch: Epoch) -> [ServerSet; 2] {
        let id = ServerId::from_index(server).unwrap_or_default();
        let is_heir = self.entered.get(&epoch).is_some_and(|it| it.incarnation(id) != Some(self.views[server].inc));
        [ServerSet::of(id), ServerSet::of(id).filter(|_| !is_heir)]
    }

    pub(super) fn reports_no_value(&mut self, server: usize, epoch: Epoch, ballot: u32) {
        self.votes.blank.entry((epoch, ballot)).or_default().insert(ServerId::from_index(server).unwrap_or_default());
    }

    /// R-CHOOSE: a new value is proposed only if a majority has accepted none.
    pub(super) fn proposes(&mut self, server: usize, epoch: Epoch, ballot: u32, digest: u64) -> Result<(), Broken> {
        let [me, member] = self.as_voter(server, epoch);
        let Votes { voters, blank, proposed, .. } = &mut self.votes;
        proposed.insert((epoch, ballot), digest);
        let earlier = || voters.range((epoch, 0)..(epoch, ballot));
        // A value that only its proposer has accepted may never have been sent.
        let is_new = earlier().all(|(of, _)| proposed.get(of).is_some_and(|other| *other != digest));
        // Its own report is not sent either. An heir may have lost a value that was not synced.
        let has_none = earlier().all(|(_, [all, _])| (*all & member).is_empty());
        let blank = blank.get(&(epoch, ballot)).copied().unwrap_or_default() | me.filter(|_| has_none);
        let is_free = self.entered.get(&epoch).is_none_or(|it| blank.len() >= it.majority());
        hold!(!is_new || is_free, "R-CHOOSE", "server {} proposes a new value; only {blank:?} have none", server + 1);
        Ok(())
    }

    /// R-AGREE: a server accepts no ballot below its fence.
    pub(super) fn accepts(&mut self, server: usize, epoch: Epoch, ballot: u32) -> Result<(), Broken> {
        let (fence, accepted) = self.ballots_before(server, epoch);
        let [voter, member] = self.as_voter(server, epoch);
        let is_allowed = ballot >= fence || ballot == accepted;
        hold!(is_allowed, "R-AGREE", "server {} accepts ballot {ballot} behind the fence {fence}", server + 1);
        let voters = self.votes.voters.entry((epoch, ballot)).or_default();
        *voters = [voters[0] | voter, voters[1] | member];
        Ok(())
    }

    pub(super) fn votes(
        &mut self,
        server: usize,
        replica: &Replica<Waiter>,
        output: &StepOutput,
    ) -> Result<(), Broken> {
        let is_ours = self.configuration.is_some_and(|held| held.instance == replica.instance());
        let Some(installed) = replica.configuration().filter(|_| is_ours) else { return Ok(()) };
        let inc = self.views[server].inc;
        let Ballots { fence, accepted, .. } = replica.ballots();
        if output.events.iter().any(|event| matches!(event, Event::TrustsJournals { .. })) {
            self.votes.trusting.push(inc);
        }
        while let Some(epoch) = self.votes.new.pop() {
            self.is_decided(server, epoch)?;
        }
        if accepted != self.ballots_before(server, installed.epoch).1 && accepted > 0 {
            self.accepts(server, installed.epoch, accepted)?;
        }
        self.votes.before[server] = Some((inc, installed.epoch, fence, accepted));
        Ok(())
    }

    /// The first server to install an epoch has the votes for that.
    fn is_decided(&self, server: usize, next: Epoch) -> Result<(), Broken> {
        let before = next.get().checked_sub(1).and_then(|epoch| self.entered.get(&Epoch::new(epoch)));
        let Some(before) = before.filter(|it| it.majority() > 1) else { return Ok(()) };
        let epoch = before.epoch;
        let majority = before.majority();
        let id = server + 1;
        let (fence, _) = self.ballots_before(server, epoch);
        let own = self.as_voter(server, epoch);
        // Its own vote may be cast and counted in this step, and never be sent.
        let count = |(&(_, ballot), voters): (&(Epoch, u32), &[ServerSet; 2])| {
            [0, 1].map(|at| (voters[at] | own[at].filter(|_| ballot >= fence)).len())
        };
        let counts: Vec<_> = self.votes.voters.range((epoch, 0)..(next, 0)).map(count).collect();
        let has_majority = counts.iter().any(|[all, _]| *all >= majority);
        hold!(has_majority, "R-LEARN", "server {id} installs epoch {next}, for which no ballot has a majority");
        let is_safe = counts.iter().any(|[all, members]| *all > majority || *members >= majority)
            || self.votes.trusting.contains(&self.views[server].inc);
        hold!(is_safe, "R-ONE-MORE", "server {id} installs epoch {next} with a bare majority that has heirs");
        Ok(())
    }
}
