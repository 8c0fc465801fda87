//! Which instance a machine believes, and what it does about a server that names another.
//!
//! The machine takes an instance when a majority of the servers names it ([`crate::client::instance_quorum`]). Until it has one,
//! its OPENs go to all servers. A single server of another instance is treated like a silent one: its requests move to
//! the others. If the cluster has begun a new order, these name it too, and make the majority.
//!
//! **Invariants.** Only a datagram about one of the machine's own sessions or OPENs changes its instance, so a replayed
//! old datagram changes nothing. Nothing that a server of another instance says ends a request or opens a session.

use super::{End, Event, Machine, Verdict};
use crate::client::instance_quorum::Census;
use crate::types::{Instance, LocalTime, OrderNo, Refusal, ServerId, SessionId, Span};
use crate::wire::client::{ToClient, parse_to_client};
use crate::wire::{ClientEnvelope, DropReason};

/// Number of former instances remembered in order to drop their late datagrams.
pub(super) const RETIRED: usize = 8;

impl Machine {
    /// The instance that each server named last.
    pub(crate) const fn census(&self) -> &Census {
        &self.census
    }

    /// The servers that were last heard to be of another instance than the one that the machine believes.
    pub(crate) fn strangers(&self) -> impl Iterator<Item = (ServerId, Instance)> + '_ {
        self.census.strangers(self.instance).filter(|_| self.instance != Instance::NONE)
    }

    /// Why the servers that answer open no session.
    pub(crate) fn no_session(&self) -> Option<Verdict> {
        let no_quorum = Verdict { refusal: Refusal::NoQuorum, retry_after: Span::default(), detail: 0 };
        let is_unsure = self.census.strangers(self.instance).next().is_some();
        self.open_refused.or(is_unsure.then_some(no_quorum))
    }

    /// Handles the envelope of a datagram that names another instance. Returns whether its messages are to be read.
    #[cold]
    pub(super) fn other_instance(
        &mut self,
        (now, server): (LocalTime, ServerId),
        (envelope, body): (&ClientEnvelope, &[u8]),
        sink: &mut impl FnMut(Event<'_>),
    ) -> bool {
        let messages = || parse_to_client(body, envelope.session).into_iter().flatten();
        // A report that an instance is lost does not announce a new instance.
        if messages().any(|(_, message)| matches!(message, ToClient::Refused(refused) if refused.tells_loss())) {
            return true;
        }
        let is_ours = messages().any(|(session, message)| self.concerns(session, &message));
        let is_first = self.instance == Instance::NONE;
        if !self.retired.contains(&envelope.instance) && (is_ours || is_first) {
            self.census.note(server, envelope.instance);
            if is_ours && self.census.majority() == Some(envelope.instance) {
                self.change_instance(now, envelope.instance, sink);
                return true;
            }
            if is_first {
                return true;
            }
            self.pass_over(now, server);
        }
        self.drop(DropReason::Instance);
        false
    }

    /// A server has refused a request as of the wrong instance. Such a refusal does not name the server's own.
    pub(super) fn wrong_instance(&mut self, now: LocalTime, server: ServerId) {
        self.pass_over(now, server);
        if self.census.of(server).is_none_or(|named| named == self.instance) {
            self.ask_servers(now);
        }
    }

    fn pass_over(&mut self, now: LocalTime, server: ServerId) {
        self.peers[server.index()].fall_silent(now);
        self.learnt.refused(server);
    }

    /// Whether a message is about one of this client's sessions or OPENs.
    fn concerns(&self, session: SessionId, message: &ToClient<'_>) -> bool {
        if let ToClient::Opened(opened) = message {
            return self.session_of(opened.nonce).is_some() || self.learnt.was_asked(opened.nonce);
        }
        self.sessions.find(session).is_some()
    }

    fn change_instance(&mut self, now: LocalTime, to: Instance, sink: &mut impl FnMut(Event<'_>)) {
        let from = std::mem::replace(&mut self.instance, to);
        self.census.forget(from);
        let census = self.census;
        census.heard().for_each(|(server, _)| self.peers[server.index()].hear(now));
        census.strangers(to).for_each(|(server, _)| self.pass_over(now, server));
        if from == Instance::NONE {
            return;
        }
        if self.retired.len() == RETIRED {
            self.retired.pop_front();
        }
        self.retired.push_back(from);
        self.learnt.forget();
        while let Some(slot) = self.age.first() {
            self.finish(slot, End::InstanceChanged(to), OrderNo::default(), sink);
        }
        for session in self.sessions.all() {
            if self.sessions.lost(session) {
                self.want(session);
            }
        }
        sink(Event::InstanceChanged { from, to });
    }
}
