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
use ordain_wire::ClientEnvelope;
use ordain_wire::client::{Refused, ToClient, parse_to_client};
use ordain_wire::history::Ancestry;

use super::{Machine, Messages, RETIRED_MAX};
use crate::instance_quorum::InstanceReports;
use crate::sans_io::types::{End, Event, RefusalDetails};

impl Machine {
    /// The instance that each server named last.
    #[must_use]
    pub const fn instance_reports(&self) -> &InstanceReports {
        &self.reports
    }

    /// The servers whose latest datagram came from another instance than the client's.
    pub fn other_instances(&self) -> impl Iterator<Item = (ServerId, Instance)> + '_ {
        self.reports.other_instances(self.instance).filter(|_| self.instance != Instance::NONE)
    }

    /// Whether this server's address leads to another instance than the client's, or to one that is over.
    #[must_use]
    pub fn is_foreign(&self, server: ServerId) -> bool {
        self.superseded.contains(server) || self.other_instances().any(|(other, _)| other == server)
    }

    /// The instances that the client's own continues.
    #[must_use]
    pub const fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }

    /// Makes the client ignore an instance that is over, and that is not its own.
    pub fn retire(&mut self, instance: Instance) {
        if self.retired.len() == RETIRED_MAX {
            self.retired.pop_front();
        }
        self.retired.push_back(instance);
        self.reports.forget(instance);
    }

    /// Why the responding servers have opened no session.
    #[must_use]
    pub fn no_session(&self) -> Option<RefusalDetails> {
        let no_quorum = RefusalDetails { refusal: Refusal::NoQuorum, retry_after: Span::default(), detail: 0 };
        let is_unsure = self.reports.other_instances(self.instance).next().is_some();
        self.open_refused.or(is_unsure.then_some(no_quorum))
    }

    /// Handles the envelope of a datagram that names another instance.
    #[cold]
    pub(super) fn on_other_instance(
        &mut self,
        now: LocalTime,
        server: ServerId,
        envelope: &ClientEnvelope,
        body: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> Messages {
        let messages = || parse_to_client(body, envelope.session).into_iter().flatten();
        let has_refusal = |is_meant: fn(&Refused) -> bool| {
            messages().any(|(_, message)| matches!(message, ToClient::Refused(refused) if is_meant(&refused)))
        };
        // A report that an instance is lost does not announce a new instance.
        if has_refusal(|refused| refused.tells_loss()) {
            return Messages::Read;
        }
        // The client never goes back to an instance that is over.
        if self.retired.contains(&envelope.instance) || self.ancestry.has(envelope.instance) {
            self.superseded.insert(server);
            return Messages::Drop;
        }
        self.superseded.remove(server);
        let has_instance = self.instance != Instance::NONE;
        // A datagram that is about none of the client's sessions or OPENs may be a replay.
        let is_ours = messages().any(|(session, message)| self.concerns(session, &message));
        // A server that is no member yet does not say whether it continues the client's instance.
        let is_starting = has_refusal(|refused| refused.reason == Refusal::NotMember);
        if has_instance && (!is_ours || is_starting) {
            return Messages::Drop;
        }

        self.reports.record(server, envelope.instance);
        if is_ours && self.reports.majority() == Some(envelope.instance) {
            let ancestry = messages().find_map(|(_, message)| match message {
                ToClient::History(history) => Some(history.ancestry()),
                _ => None,
            });
            self.change_instance(now, envelope.instance, &ancestry.unwrap_or_default(), sink);
            return Messages::Read;
        }
        if !has_instance {
            return Messages::Read;
        }
        // It is in the minority, so its requests fail over as if it were silent.
        self.avoid_server(now, server);
        Messages::Drop
    }

    /// Handles a `wrong_instance` refusal, which does not name the server's own instance.
    pub(super) fn on_wrong_instance(&mut self, now: LocalTime, server: ServerId) {
        self.avoid_server(now, server);
        // The server's new instance is not known yet. Its reply to a probe will name it.
        if self.reports.of(server).is_none_or(|named| named == self.instance) {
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
            let nonce = opened.nonce;
            return self.session_of(nonce).is_some()
                || self.latest.is_latest_probe(nonce)
                || self.is_latest_check(nonce);
        }
        self.sessions.find(session).is_some()
    }

    /// Adopts the instance that a majority of the servers names.
    fn change_instance(&mut self, now: LocalTime, to: Instance, ancestry: &Ancestry, sink: &mut impl FnMut(Event<'_>)) {
        if ancestry.has(self.instance) {
            self.on_successor(ancestry);
        }
        self.ancestry = *ancestry;
        let from = std::mem::replace(&mut self.instance, to);
        self.reports.forget(from);
        let reports = self.reports;
        // Servers that were avoided for naming this instance are the right ones now, and the others are not.
        for (server, _) in reports.heard() {
            self.health[server.index()].on_datagram(now);
        }
        for (server, _) in reports.other_instances(to) {
            self.avoid_server(now, server);
        }
        if from == Instance::NONE {
            return;
        }
        self.retire(from);
        if ancestry.has(from) {
            // A successor has the sessions and the numbers, so the requests stay in flight.
            return;
        }
        // The numbering restarts, so nothing of the old instance counts any more.
        self.latest.forget();
        self.accept_loss();
        while let Some(slot) = self.age.first() {
            self.finish(slot, End::InstanceChanged(to), OrderNo::default(), sink);
        }
        for session in self.sessions.all() {
            self.replace_session(session);
        }
        sink(Event::InstanceChanged { from, to });
    }
}
