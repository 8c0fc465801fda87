//! Paxos phase 2 (R-PROPOSE, R-AGREE, R-LEARN): members accept a value once they hold its bases, and a majority's votes
//! decide it.
//!
//! **Terms.** A *value* is a proposed next configuration. A stream's *base* is the number of its frames that a server
//! must hold to install a configuration. An *heir* is a restarted process that votes in its predecessor's name, from
//! that one's journal.
//!
//! **Why the bases first.** If only the proposer held a value's frames and then died, the value could be decided but
//! never installed (S9). So every acceptor holds the frames, and a majority has them before any server installs.
//! The same goes for the slots of its new streams: only delivery frees one, which may need a dead
//! server's promise (S89).
//! **Invariants**: the value with the highest ballot in a majority's reports is adopted unchanged; no ballot below the
//! promised one is accepted; votes count for one ballot only (S10).
//! **Limits**: only the highest ACCEPT waits for its bases.
use ordain_types::ServerId;
use ordain_wire::config::{CONFIG_LEN_MAX, ConfigBody};
use ordain_wire::peer::{Accept, Accepted, Value, ValueRequest};

use super::choose::{RequestedChanges, choose, is_idle, without_new_streams};
use super::paxos::{Proposal, base_in};
use super::prepare::own_report;
use crate::configuration::Configuration;
use crate::interface::io::{Now, Outbox, To};
use crate::replica::Replica;

impl<W: Copy> Replica<W> {
    /// Decodes a value, if it is a valid successor of the installed configuration.
    pub(crate) fn decode_value(&self, body: &ConfigBody) -> Option<Configuration> {
        let installed = self.configuration()?;
        Configuration::from_body(body).filter(|value| value.follows(installed))
    }

    /// Takes the steps of Paxos that are possible now.
    #[inline]
    pub(super) fn run_paxos(&mut self, now: Now, out: &mut impl Outbox<W>) {
        if self.state.change.needs_value() {
            self.try_choose(now, out);
        }
        let voter = self.voter();
        let holds_bases = |value: &Configuration| self.streams.holds(value);
        let has_room = |value: &Configuration| self.streams.has_room_for(value);
        self.state.change.try_accept(now.local, voter, holds_bases, has_room);
        self.try_decide(now, out);
    }

    /// R-CHOOSE: the ballot's owner picks a value once a majority has reported.
    fn try_choose(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let voter = self.voter();
        let own = own_report(&self.state.change, &self.streams, self.suspects());
        let Some(reporters) = self.state.change.count_reports(voter, &own) else { return };
        if self.state.change.may_have_forgotten_a_value(voter, self.is_behind()) {
            // No timeout ends this wait: only another report, or the decided value itself, makes it safe to go on.
            self.state.change.wait_for_one_more(now.local);
            return;
        }
        if !self.poll_one_more(now, reporters, out) {
            return;
        }
        // A value that a reporter has accepted may be decided already, so no other may be proposed.
        let adopted = self.state.change.highest_reported_value(voter.mutation);
        if let Some(value) = adopted.or_else(|| self.new_value(now)) {
            self.state.change.choose(self.quorum.me(), value);
        }
    }

    /// The value to propose if no reporter has accepted one; `None` while it is better to wait for more reports.
    ///
    /// The *requested changes* open or close streams, and promote learners. An *heir* is a restarted process
    /// that votes in its predecessor's name, from that one's journal.
    fn new_value(&self, now: Now) -> Option<Configuration> {
        let installed = self.configuration()?;
        let change = &self.state.change;
        let reports = change.reports_by_role();
        let proposer = self.quorum.me().index();
        let value_for = |wishes| choose(installed, &reports, &wishes, proposer, self.settings.mutation());
        // A value that nobody has the capacity to install would stop all delivery, which alone frees capacity.
        let fits = |value: &Configuration| self.streams.has_room_for(value);

        // Both sets hold only servers that have reported.
        let heirs = change.reporters() & change.heirs();
        let members = change.reporters() - heirs;
        if !heirs.is_empty() && !self.quorum.is_majority(members) {
            // The order needs these heirs as members, so the wish to promote them must stand. If room is short, only
            // the new streams wait for a later change.
            let value = value_for(self.changes_with_heirs(now))?;
            return if fits(&value) { Some(value) } else { without_new_streams(&value) };
        }
        // Here all wishes can wait if room is short. Without wishes a value opens no stream, so it needs no room.
        let value = match value_for(self.requested_changes(now)) {
            Some(value) if fits(&value) => value,
            _ => value_for(RequestedChanges::default())?,
        };
        // If the value would change nothing, further reports may still show that a majority suspects a server.
        let unsuspected = self.quorum.all() - self.state.failure_detector.suspects();
        let awaits_reports = is_idle(installed, &value)
            && change.is_recent_suspicion(now.local, self.retry_interval())
            && members.len() < unsuspected.len();
        if awaits_reports { None } else { Some(value) }
    }

    /// Sends ACCEPT to the peers that have not accepted, with the frames of its bases that their reports lack.
    pub(super) fn send_accepts(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let Some(&value) = self.state.change.chosen() else { return };
        let mut buf = [0; CONFIG_LEN_MAX];
        let accept = Accept { epoch: self.epoch(), ballot: self.fence(), value: value.body().view_in(&mut buf) };
        let takes_frames_along = self.state.change.takes_frames_along();
        for peer in self.quorum.peers() - self.state.change.voters(accept.ballot) {
            self.send_message(To::One(peer), out, |body| accept.put(body));
            let Some(report) = self.state.change.reports()[peer.index()] else { continue };
            for row in self.streams.open_rows() {
                if takes_frames_along && base_in(&value, self.streams[row].id) > report.lens[row] {
                    self.send_missing(now, peer, row, report.lens[row], out);
                }
            }
        }
    }

    /// Handles ACCEPT. It is answered once all bases of the value are held.
    pub(crate) fn on_accept(&mut self, now: Now, from: ServerId, accept: &Accept<'_>, out: &mut impl Outbox<W>) {
        let Some(value) = self.decode_value(&accept.value.body()) else { return self.report_defect(from, out) };
        let proposal = Proposal { ballot: accept.ballot, value, digest: accept.value.digest() };
        if let Err(objection) = self.state.change.on_accept(now.local, self.voter(), from, proposal) {
            self.object(from, objection, out);
        }
    }

    /// Sends this server's vote to all peers, so that each learns the outcome by itself.
    pub(super) fn send_accepted(&mut self, out: &mut impl Outbox<W>) {
        let Some(proposal) = self.state.change.accepted() else { return };
        let accepted = Accepted { epoch: self.epoch(), ballot: proposal.ballot, digest: proposal.digest };
        self.send_message(To::Others, out, |body| accepted.put(body));
    }

    /// R-LEARN: what a majority accepted under one ballot is the next configuration. Votes carry only its digest, so a
    /// server that missed the ACCEPT asks the voters for the value: all, since some may have died.
    fn try_decide(&mut self, now: Now, out: &mut impl Outbox<W>) {
        if self.state.change.decided().is_some() {
            return;
        }
        // A server that has promised no ballot has no vote of its own to sync.
        let is_synced = self.fence() == 0 || self.are_votes_synced();
        let Some((voters, digest)) = self.state.change.majority_vote(self.voter(), is_synced) else { return };
        let Some(holder) = voters.into_iter().next() else { return };
        // R-ONE-MORE: a bare majority with heirs waits for another server, in case a journal was set back.
        if !self.poll_one_more(now, voters, out) {
            return;
        }
        if let Some(value) = self.state.change.value_of(digest) {
            self.state.change.decide(value, holder);
        } else if self.state.change.is_send_due(now.local) {
            self.state.change.send_at(now.local.plus(self.retry_interval()));
            let request = ValueRequest { epoch: self.epoch(), digest };
            for voter in voters {
                self.send_message(To::One(voter), out, |body| request.put(body));
            }
        }
    }

    /// Handles VALUE_REQ: sends the value if this server has accepted it.
    pub(crate) fn on_value_request(&mut self, from: ServerId, digest: u64, out: &mut impl Outbox<W>) {
        let Some(accepted) = self.state.change.accepted().filter(|accepted| accepted.digest == digest) else { return };
        let mut buf = [0; CONFIG_LEN_MAX];
        let value =
            Value { epoch: self.epoch(), ballot: accepted.ballot, value: accepted.value.body().view_in(&mut buf) };
        self.send_message(To::One(from), out, |body| value.put(body));
    }

    /// Handles VALUE.
    pub(crate) fn on_value(&mut self, from: ServerId, body: &ConfigBody, out: &mut impl Outbox<W>) {
        match self.decode_value(body) {
            Some(value) => self.state.change.on_value(body.digest(), value),
            None => self.report_defect(from, out),
        }
    }
}
