//! R-PROPOSE, R-AGREE, R-LEARN: members agree on one value per epoch, and accept it only once they hold its bases.
//!
//! **Why the bases first.** If only the proposer held a value's frames and then died, the value could be decided but
//! never entered (S9). So every acceptor holds the frames, and a majority has them before any server enters.
//! **Invariants**: the value with the highest ballot in a majority's reports is adopted unchanged; no ballot below the
//! fence is accepted; votes count for one ballot only (S10).
//! **Limits**: only the highest ACCEPT waits for its bases; one vote per place.
use super::choose::{Wishes, choose, is_idle};
use super::paxos::Accepted;
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{FrameNo, ServerId};
use crate::wire::config::{CONFIG_LEN_MAX, ConfigBody};
use crate::wire::peer::{Accept, Reason, Value, ValueRequest};

impl<W: Copy> Replica<W> {
    /// Decodes a value, if it is a valid successor of the current configuration.
    pub(crate) fn valid(&self, body: &ConfigBody) -> Option<Configuration> {
        let value = Configuration::from_body(body)?;
        let entered = self.state.configuration.as_ref()?;
        value.follows(entered).then_some(value)
    }

    /// R-CHOOSE: the ballot's owner picks a value once a majority has reported.
    pub(crate) fn try_choose(&mut self, now: Now) {
        let change = &self.state.change;
        if !change.needs_value() {
            return;
        }
        let reported = change.reports().iter().flatten().count();
        let plant = self.settings.plant;
        if reported < self.majority() - usize::from(plant.is(RemovedRule::TooFewReports)) {
            return;
        }
        let carried = change.reports().iter().flatten().filter_map(|report| report.accepted).max_by_key(|acc| acc.0);
        let carried = carried.filter(|_| !plant.is(RemovedRule::ForgetAccepted));
        let Some(entered) = self.state.configuration else { return };
        let value = match carried {
            Some((_, value)) => Some(value),
            None => {
                let with =
                    |wishes| choose(&entered, self.state.change.reports(), &wishes, self.settings.me.index(), plant);
                // A value that nobody has room to enter would stop all delivery, which alone makes room.
                let value = with(self.wishes(now)).filter(|value| self.streams.has_room_for(value));
                value.or_else(|| with(Wishes::default()))
            }
        };
        let Some(value) = value else { return };
        // If the value would change nothing, wait: further reports may show that a majority suspects a server.
        if carried.is_none() && is_idle(&entered, &value) && change.is_fresh_suspicion(now.local, self.again()) {
            let all = self.settings.servers
                - usize::try_from(self.state.failure_detector.suspects().bits().count_ones()).unwrap_or(0);
            if reported < all {
                return;
            }
        }
        self.state.change.choose(value);
        self.state.change.note_holder(self.settings.me);
    }

    /// R-PROPOSE: once all bases are held, the owner accepts the value itself, then sends ACCEPT to all.
    pub(crate) fn try_propose(&mut self, now: Now) {
        let Some(value) = self.state.change.unproposed() else { return };
        if !self.streams.holds(&value) && !self.settings.plant.is(RemovedRule::AcceptWithoutBase) {
            return;
        }
        self.state.change.propose(now.local, self.settings.me, value);
    }

    /// ACCEPT: counts as its proposer's own ACCEPTED; answered when all bases of the value are held.
    pub(crate) fn on_accept(&mut self, now: Now, from: ServerId, got: &Accept<'_>, out: &mut impl Outbox<W>) {
        let plant = self.settings.plant;
        let owns = self.owner(got.ballot) == Some(from) || plant.is(RemovedRule::TakeForeignBallots);
        let value = self.valid(&got.value.body()).filter(|_| owns);
        let Some(value) = value else { return self.defect(from, out) };
        if got.ballot < self.state.change.fence() && !plant.is(RemovedRule::TakeLowerBallots) {
            self.refuse_ballot(from, out);
            return;
        }
        let digest = got.value.digest();
        if self.state.change.take_proposal(now.local, from, Accepted { ballot: got.ballot, value, digest }) {
            self.state.change.note_holder(from);
        }
    }

    /// R-AGREE: accepts the pending proposal if its ballot is not below the fence and every base is held.
    pub(crate) fn try_accept(&mut self, now: Now) {
        let plant = self.settings.plant;
        let holds = |value: &Configuration| self.streams.holds(value) || plant.is(RemovedRule::AcceptWithoutBase);
        let Some(proposal) = self.state.change.take_acceptable(holds, plant) else { return };
        if proposal.ballot > self.state.change.fence() {
            self.fence_under(now, proposal.ballot, Reason::Suspected);
        }
        self.state.change.accept(now.local, self.settings.me, proposal);
    }

    /// R-LEARN: what a majority accepted under one ballot is the next configuration.
    pub(crate) fn learn(&mut self, now: Now, out: &mut impl Outbox<W>) {
        if self.state.change.next().is_some() {
            return;
        }
        let Some((of, digest)) = self.state.change.majority_vote(self.settings.servers, self.settings.plant) else {
            return;
        };
        if let Some(value) = self.state.change.value_of(digest) {
            self.state.change.decide(value);
            let holder = ServerId::from_index(of).unwrap_or_default();
            self.state.change.note_holder(holder);
        } else if self.state.change.is_repeat_due(now.local) {
            self.state.change.repeat_at(now.local.plus(self.again()));
            let epoch = self.epoch();
            let Some(voter) = ServerId::from_index(of) else { return };
            self.send(To::One(voter), out, |body, _| {
                let fits = ValueRequest { epoch, digest }.put(body);
                assert!(fits.is_ok(), "a VALUE_REQ must fit a datagram");
            });
        }
    }

    /// Handles VALUE_REQ: sends the value if this server has accepted it.
    pub(crate) fn on_value_request(&mut self, to: ServerId, digest: u64, out: &mut impl Outbox<W>) {
        let Some(acc) = self.state.change.accepted().filter(|acc| acc.digest == digest) else { return };
        let epoch = self.epoch();
        self.send(To::One(to), out, |body, _| {
            let mut buf = [0; CONFIG_LEN_MAX];
            let value = Value { epoch, ballot: acc.ballot, value: acc.value.body().view_in(&mut buf) };
            let fits = value.put(body);
            assert!(fits.is_ok(), "a VALUE must fit a datagram");
        });
    }

    /// Handles VALUE.
    pub(crate) fn on_value(&mut self, from: ServerId, body: &ConfigBody, out: &mut impl Outbox<W>) {
        match self.valid(body) {
            Some(value) => self.state.change.note_fetched(body.digest(), value),
            None => self.defect(from, out),
        }
    }

    /// The length of a stream that a decided or proposed next configuration requires; zero if there is none.
    #[must_use]
    pub fn wanted_base(&self, row: usize) -> FrameNo {
        let Some(id) = self.streams.get(row).map(|stream| stream.id) else { return FrameNo::default() };
        self.state.change.wanted_base(id)
    }
}
