//! Connects the detection of slow servers (R-ASIDE) to the replica: builds its view, and sends PING and PONG.
use ordain_types::{LocalTime, ServerId, ServerSet, Span};
use ordain_wire::ping::{Ping, Pong, Slow};

use crate::interface::events::Event;
use crate::interface::io::{Now, Outbox, Sender, Stamps, To};
use crate::replica::Replica;
use crate::slow_servers::{GivenUp, Policy, View};

impl<W: Copy> Replica<W> {
    /// Sets what is done about slow servers.
    pub fn set_slow_policy(&mut self, policy: Policy) {
        self.slow_servers.set_policy(policy);
    }

    /// Records that delivering `count` entries in one turn kept the processor busy for `busy`.
    #[inline]
    pub fn note_work(&mut self, busy: Span, count: u32) {
        self.flow.record_cost(busy, count);
        self.slow_servers.on_work(busy, count, self.counters.answered);
    }

    /// Whether enough peers find this server slow, so that it takes no new requests.
    #[inline]
    #[must_use]
    pub fn steps_aside(&self) -> bool {
        self.slow_servers.steps_aside()
    }

    /// Whether this server's stream may be closed, or stay closed, because it is slow.
    #[inline]
    pub(crate) fn is_aside(&self) -> bool {
        self.steps_aside() && !self.is_draining() && self.is_finished()
    }

    /// The servers that say that they are set aside, or ready for that.
    #[inline]
    pub(crate) fn aside(&self) -> ServerSet {
        let peers = self.slow_servers.peers_aside();
        if self.is_aside() { peers.with(self.quorum.me()) } else { peers }
    }

    /// The voters that have no stream because they are slow.
    pub(super) fn set_aside(&self) -> ServerSet {
        self.aside() - self.writers()
    }

    /// Whether clients may get backpressure so that this peer can catch up.
    pub(crate) fn slows_down_for(&self, server: ServerId) -> bool {
        self.slow_servers.keeps_vote() || !self.set_aside().contains(server)
    }

    /// Why a server is set aside, if it is.
    #[must_use]
    pub fn why_set_aside(&self, server: ServerId) -> Option<Slow> {
        self.slow_servers.why_set_aside(server, &self.slow_servers_view())
    }

    /// What the cluster gives up for a server that cannot keep up.
    #[must_use]
    pub fn given_up_for(&self, server: ServerId) -> Option<GivenUp> {
        self.slow_servers.given_up_for(server, &self.slow_servers_view())
    }

    /// How long a server takes to respond.
    #[must_use]
    pub fn response_of(&self, server: ServerId) -> Span {
        self.slow_servers.response_time(server)
    }

    pub(crate) fn on_ping(&mut self, now: Now, from: Sender, stamps: Stamps, ping: &Ping, out: &mut impl Outbox<W>) {
        if self.is_named(from) {
            let unread = now.clock.since(stamps.received);
            let verdict = self.verdict_on(from.server);
            let pong = self.slow_servers.on_ping(from.server, ping, unread, verdict);
            self.send_message(To::One(from.server), out, |body| pong.put(body));
            self.tally_verdicts();
        }
    }

    pub(crate) fn on_pong(&mut self, now: Now, from: Sender, pong: &Pong) {
        if self.is_named(from) {
            self.slow_servers.on_pong(now.local, from.server, pong);
            self.tally_verdicts();
        }
    }

    /// Runs every turn. Returns when to call again.
    #[inline]
    pub(crate) fn poll_slow_servers(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.slow_servers.is_due(now.local) {
            self.judge_and_ping(now, out);
        }
        self.slow_servers.poll_at()
    }

    #[inline(never)]
    fn judge_and_ping(&mut self, now: Now, out: &mut impl Outbox<W>) {
        self.tally_verdicts();
        for server in self.slow_servers.newly_set_aside(self.set_aside()) {
            let Some(cause) = self.why_set_aside(server) else { continue };
            let responses = self.slow_servers.compare_response(server);
            self.counters.set_asides += 1;
            out.event(Event::SetAside { server, epoch: self.epoch(), cause, responses });
        }
        let observed = self.slow_servers.observe(now, self.flow.view().target, &self.slow_servers_view());
        let Some(ping) = self.slow_servers.poll(now, observed) else { return };
        for peer in self.quorum.peers() {
            let ping = Ping { verdict: self.verdict_on(peer), ..ping };
            self.send_message(To::One(peer), out, |body| ping.put(body));
        }
    }

    fn tally_verdicts(&mut self) {
        let is_possible = self.bound().is_some() && self.is_member();
        self.slow_servers.tally(is_possible);
    }

    fn verdict_on(&self, peer: ServerId) -> Option<Slow> {
        self.slow_servers.verdict_on(peer, self.leavers(), &self.slow_servers_view())
    }

    fn slow_servers_view(&self) -> View<'_> {
        View {
            settings: &self.settings,
            peers: &self.state.peers.by_server,
            failure_detector: &self.state.failure_detector,
            writers: self.writers(),
            set_aside: self.set_aside(),
        }
    }
}
