//! Which instance the client trusts, and what it does about a server of another.
//!
//! The client adopts an instance when a majority of the servers report it ([`crate::instance_quorum`]). Until
//! then, its OPENs go to all servers. A single server of another instance is treated like a silent one: its requests
//! fail over to the others. If the cluster has begun a new order, these report it too, and form the majority.
//!
//! **Invariants.** Only a datagram about one of the client's own sessions or OPENs changes its instance, so a replayed
//! old datagram changes nothing. Nothing that a server of another instance says ends a request or opens a session.
//! The client never goes back to an ancestor of its instance (`history`).

use ordain_types::{Instance, LocalTime, OrderNo, Refusal, ServerId, SessionId, Span};
use ordain_wire::client::{ToClient, parse_to_client};
use ordain_wire::history::Ancestry;
use ordain_wire::{ClientEnvelope, DropReason};

use super::{Machine, RETIRED_MAX};
use crate::instance_quorum::InstanceVotes;
use crate::sans_io::types::{End, Event, Verdict};

impl Machine {
    /// The instance that each server named last.
    #[doc(hidden)]
    #[must_use]
    pub const fn votes(&self) -> &InstanceVotes {
        &self.votes
    }

    /// The servers whose latest datagram came from another instance than the client's.
    #[doc(hidden)]
    pub fn other_instances(&self) -> impl Iterator<Item = (ServerId, Instance)> + '_ {
        self.votes.other_instances(self.instance).filter(|_| self.instance != Instance::NONE)
    }

    /// Why the responding servers have opened no session.
    #[doc(hidden)]
    #[must_use]
    pub fn no_session(&self) -> Option<Verdict> {
        let no_quorum = Verdict { refusal: Refusal::NoQuorum, retry_after: Span::default(), detail: 0 };
        let is_unsure = self.votes.other_instances(self.instance).next().is_some();
        self.open_refused.or(is_unsure.then_some(no_quorum))
    }

    /// Handles the envelope of a datagram that names another instance. Returns whether its messages are to be read.
    #[cold]
    pub(super) fn on_other_instance(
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
        let is_first = self.instance == Instance::NONE;
        // A server that is no member yet does not say whether it continues the client's instance.
        let is_starting =
            messages().any(|(_, it)| matches!(it, ToClient::Refused(it) if it.reason == Refusal::NotMember));
        let is_ours = (is_first || !is_starting) && messages().any(|(session, it)| self.concerns(session, &it));
        let is_over = self.retired.contains(&envelope.instance) || self.ancestry.has(envelope.instance);
        if !is_over && (is_ours || is_first) {
            self.votes.record(server, envelope.instance);
            if is_ours && self.votes.majority() == Some(envelope.instance) {
                let ancestry = messages().find_map(|(_, message)| match message {
                    ToClient::History(history) => Some(history.ancestry()),
                    _ => None,
                });
                self.change_instance(now, envelope.instance, &ancestry.unwrap_or_default(), sink);
                return true;
            }
            if is_first {
                return true;
            }
            self.avoid_server(now, server);
        }
        self.drop(DropReason::Instance);
        false
    }

    /// Handles a `wrong_instance` refusal, which does not name the server's own instance.
    pub(super) fn on_wrong_instance(&mut self, now: LocalTime, server: ServerId) {
        self.avoid_server(now, server);
        if self.votes.of(server).is_none_or(|named| named == self.instance) {
            self.start_probe(now);
        }
    }

    fn avoid_server(&mut self, now: LocalTime, server: ServerId) {
        self.health[server.index()].mark_silent(now);
        self.latest.refused(server);
    }

    /// Whether a message is about one of this client's sessions or OPENs.
    pub(super) fn concerns(&self, session: SessionId, message: &ToClient<'_>) -> bool {
        if let ToClient::Opened(opened) = message {
            return self.session_of(opened.nonce).is_some() || self.latest.is_latest_probe(opened.nonce);
        }
        self.sessions.find(session).is_some()
    }

    fn change_instance(&mut self, now: LocalTime, to: Instance, ancestry: &Ancestry, sink: &mut impl FnMut(Event<'_>)) {
        if ancestry.has(self.instance) {
            self.on_successor(ancestry);
        }
        self.ancestry = *ancestry;
        let from = std::mem::replace(&mut self.instance, to);
        self.votes.forget(from);
        let votes = self.votes;
        votes.heard().for_each(|(server, _)| self.health[server.index()].on_datagram(now));
        votes.other_instances(to).for_each(|(server, _)| self.avoid_server(now, server));
        if from == Instance::NONE {
            return;
        }
        if self.retired.len() == RETIRED_MAX {
            self.retired.pop_front();
        }
        self.retired.push_back(from);
        if ancestry.has(from) {
            return;
        }
        self.latest.forget();
        self.accept_loss();
        while let Some(slot) = self.age.first() {
            self.finish(slot, End::InstanceChanged(to), OrderNo::default(), sink);
        }
        for session in self.sessions.all() {
            if self.sessions.lost(session) {
                self.start_open(session);
            }
        }
        sink(Event::InstanceChanged { from, to });
    }
}
