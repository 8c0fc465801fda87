//! Asks the servers where a service's sequence ends, and whether a bookmark is part of it. It never blocks.
//!
//! **How.** It lists the service's cursors, behind the bookmark's landmark. A server answers a list only if it has the
//! landmark (R-LANDMARK), and once it has delivered all that was ordered before the question came (R-BARRIER).
//! **Invariants**: an end is taken only from the reply to the present question, and only from the instance that a
//! majority has named.
use std::os::fd::{AsFd, BorrowedFd};

use ordain_session::instance_quorum::InstanceReports;
use ordain_types::{
    Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Refusal, ServerId, ServerSet, Span, majority_of, mutate,
};
use ordain_wire::PAYLOAD_MAX;
use ordain_wire::client::{Open, ToClient};
use ordain_wire::command::Declined;
use ordain_wire::data::backlog::{Action, Backlog, BacklogsView};
use ordain_wire::history::{Ancestry, Fit, HistoryView, Landmark};
use ordain_wire::since::put_since;

use super::error::{FreshError, Obstacle};
use crate::connector::Connector;
use crate::query::error::QueryError;
use crate::query::link::{Heard, Link};
use crate::subscription::bookmark::{Bookmark, Position};
use crate::subscription::error::SubscriptionError;

/// How long a server may be silent before the next is asked too.
const TIMEOUT_MIN: Span = Span::millis(20);
const TIMEOUT_MAX: Span = Span::millis(250);
/// The pause before the next server is asked, if one cannot answer. It doubles each time.
const FIRST_PAUSE: Span = Span::micros(500);
/// How many datagrams one poll reads, so that a flood cannot keep the caller here.
const RECEIVE_MAX: usize = 64;
/// As a datagram's `reply_max`, leaves the size of the replies to the server.
const ANY_REPLY_SIZE: u16 = 0;

#[derive(Debug)]
pub(super) enum Answer {
    /// The sequence has the bookmark, and ends here.
    End(Position),
    /// The cluster was restored, and has kept the bookmark's call. Ask again, in the instance that runs now.
    Restored { running: Instance, ancestry: Box<Ancestry> },
    /// The service has no cursor, so the servers do not show its end.
    NoReplica,
}

#[derive(Debug)]
pub(super) struct Question {
    service: NodeId,
    bookmark: Bookmark,
    action: Action,
    begun_at: LocalTime,
    is_sent: bool,
    pub(super) send_at: LocalTime,
    timeout: Span,
    pause: Span,
    /// The servers that know nothing of the bookmark's instance.
    refused_instance: ServerSet,
    pub(super) obstacle: Obstacle,
}

#[derive(Debug)]
pub(super) struct Asker {
    link: Link,
    /// The server that was asked last, or has answered last.
    server: ServerId,
    /// That of the present question.
    id: u32,
    /// How long the last answer took.
    latency: Span,
    instances: InstanceReports,
    /// The instance that the program has named, or its latest successor. [`Instance::NONE`] accepts any.
    expected: Instance,
    /// A reply has come from another instance than the majority's.
    doubts_instance: bool,
}

fn doubled(span: Span) -> Span {
    Span::new(span.get().saturating_mul(2)).min(TIMEOUT_MAX)
}

impl Question {
    /// A server cannot answer, so the next is asked soon.
    fn note_obstacle(&mut self, obstacle: Obstacle, now: LocalTime) {
        self.obstacle = obstacle;
        self.send_at = self.send_at.min(now.plus(self.pause));
        self.pause = doubled(self.pause);
    }

    /// Handles a server's judgement of the bookmark's landmark. `None` if the question stays open.
    fn on_history(
        &mut self,
        history: &HistoryView<'_>,
        running: Instance,
        now: LocalTime,
    ) -> Result<Option<Answer>, SubscriptionError> {
        let Position { instance, seq: position, .. } = self.bookmark.position();
        let ancestry = history.ancestry();
        match (history.head.fit, ancestry.cut_of(instance)) {
            (Fit::Held, Some(_)) => Ok(Some(Answer::Restored { running, ancestry: Box::new(ancestry) })),
            (Fit::BeyondCut, Some(cut)) => Err(SubscriptionError::BeyondCut { position, cut, running }),
            (Fit::Lost, _) => Err(SubscriptionError::RolledBack { position, seen: history.head.asked.order, running }),
            (Fit::Ahead, _) => {
                // Most likely the replica has had its last call from a quicker server.
                self.note_obstacle(Obstacle::Ahead, now);
                Ok(None)
            }
            // A server sends these two only for a bookmark from before a restore, which would have a cut. (It confirms
            // a bookmark of the running instance by listing the cursors.) So this is a late reply to an earlier
            // question.
            (Fit::Held | Fit::BeyondCut, None) => Ok(None),
        }
    }
}

impl Asker {
    pub(super) fn open(connector: &Connector) -> Result<Self, QueryError> {
        let servers = &connector.cluster.servers;
        let first = *servers.first().ok_or(QueryError::Unreachable)?;
        let link = Link::open::<QueryError>(connector, first)?;
        // Each server has room for only so many questions, so askers begin at different ones.
        let index = usize::from(link.session.nonce.to_le_bytes()[0]) % servers.len();
        Ok(Self {
            link,
            server: ServerId::from_index(index).unwrap_or_default(),
            id: 0,
            latency: Span::default(),
            instances: InstanceReports::new(servers.len()),
            expected: connector.instance,
            doubts_instance: false,
        })
    }

    /// Begins a question, and gives up any earlier one.
    pub(super) fn begin(&mut self, service: NodeId, bookmark: Bookmark, now: LocalTime) -> Question {
        // A server would mistake a nearby id for a retry of the earlier question, and its answer could then miss calls
        // that were ordered since that question.
        self.id = self.id.wrapping_add(Backlog::IDS_APART);
        Question {
            service,
            bookmark,
            action: Action::List,
            begun_at: now,
            is_sent: false,
            send_at: now,
            timeout: doubled(self.latency).max(TIMEOUT_MIN),
            pause: FIRST_PAUSE,
            refused_instance: ServerSet::EMPTY,
            obstacle: Obstacle::Silence,
        }
    }

    /// Reads what has arrived, and sends what is due.
    pub(super) fn poll(&mut self, question: &mut Question, now: LocalTime) -> Result<Option<Answer>, FreshError> {
        let mut buffer = [0; PAYLOAD_MAX];
        for _ in 0..RECEIVE_MAX {
            let Some((from, datagram)) = self.link.receive(&mut buffer)? else { break };
            let Some(server) = from else { continue };
            if let Some(answer) = self.on_datagram(question, server, datagram, now)? {
                self.server = server;
                self.latency = now.since(question.begun_at);
                return Ok(Some(answer));
            }
        }
        if now >= question.send_at {
            self.send(question);
            question.send_at = now.plus(question.timeout);
            question.timeout = doubled(question.timeout);
        }
        Ok(None)
    }

    fn server_count(&self) -> usize {
        self.link.cluster.servers.len()
    }

    /// Sends the question once a majority has named one instance. A repeat goes to the next server.
    fn send(&mut self, question: &mut Question) {
        if self.doubts_instance || self.instances.majority().is_none() {
            self.ask_for_instances();
        }
        if self.instances.majority().is_none() {
            return;
        }
        if question.is_sent {
            self.server = ServerId::from_index((self.server.index() + 1) % self.server_count()).unwrap_or_default();
        }
        question.is_sent = true;
        let bookmark = question.bookmark;
        mutate!(ConfirmBookmark => let bookmark = Bookmark::START);
        let position = bookmark.position();
        let message = Backlog::long(self.id, question.service.into(), question.action);
        let session = self.link.session;
        // A server that cannot be sent to is silent, and the others may be enough.
        drop(self.link.send(self.server, position.instance, ANY_REPLY_SIZE, |body| {
            let mut in_force = session;
            // A reader reuses SINCE for its sequence number, although the field's type is an order number. Nothing
            // needs `in_force` afterwards, since `put_for` names the session again.
            put_since(body, &mut in_force, OrderNo::new(position.seq.get()))?;
            bookmark.landmark.put_for(body, session)?;
            message.put(body)
        }));
    }

    /// Sends OPEN to all servers, whose replies name their instance. Any landmark before an OPEN, even `NONE`, makes a
    /// server also list the earlier instances that it continues.
    fn ask_for_instances(&mut self) {
        self.doubts_instance = false;
        let name = self.link.cluster.name.clone();
        let session = self.link.session;
        for server in (0..self.server_count()).filter_map(ServerId::from_index) {
            // A server that cannot be sent to is silent, and the others may be enough.
            drop(self.link.send(server, Instance::NONE, ANY_REPLY_SIZE, |body| {
                Landmark::NONE.put_for(body, session)?;
                Open { nonce: session.nonce, name: &name }.put(body)
            }));
        }
    }

    /// Handles a server's reply to an OPEN or to the question. `None` if the question stays open.
    fn on_datagram(
        &mut self,
        question: &mut Question,
        server: ServerId,
        datagram: &[u8],
        now: LocalTime,
    ) -> Result<Option<Answer>, FreshError> {
        let mut plain = [0; PAYLOAD_MAX];
        let (instance, messages) = match self.link.read(server, datagram, &mut plain) {
            Heard::Messages(instance, messages) => (instance, messages),
            Heard::Nothing | Heard::Challenge => return Ok(None),
            Heard::OtherVersion(version) => {
                question.note_obstacle(Obstacle::Version(server, version), now);
                return Ok(None);
            }
        };
        let messages: Vec<_> = messages.map(|(_, message)| message).collect();
        if messages.iter().any(|message| matches!(message, ToClient::Opened(_))) {
            let before = self.instances.majority();
            self.on_opened(server, instance, &messages)?;
            if self.instances.majority() != before {
                question.send_at = now;
            }
            return Ok(None);
        }
        match messages.last() {
            Some(ToClient::Refused(refused)) => self.on_refusal(question, server, refused.reason, now)?,
            // The cluster was restored, or this server is another cluster's, at a reused address.
            _ if self.instances.majority() != Some(instance) => {
                self.doubts_instance = true;
                question.note_obstacle(Obstacle::Refused(server, Refusal::WrongInstance), now);
            }
            Some(ToClient::History(history)) if history.head.asked == question.bookmark.landmark => {
                return Ok(question.on_history(history, instance, now)?);
            }
            Some(ToClient::Backlogs(reply)) => {
                // A reply with another id is for an earlier question, and its end may be outdated.
                let is_current = reply.head.id == self.id;
                mutate!(MatchFreshReply => let is_current = true);
                if is_current {
                    return self.on_cursors(question, reply, instance, now);
                }
            }
            _ => {}
        }
        Ok(None)
    }

    /// Records a server's instance. Fails if a majority runs one that neither is nor continues the expected one.
    fn on_opened(&mut self, server: ServerId, instance: Instance, messages: &[ToClient<'_>]) -> Result<(), QueryError> {
        self.instances.record(server, instance);
        if self.instances.majority() != Some(instance) || [Instance::NONE, instance].contains(&self.expected) {
            return Ok(());
        }
        let is_successor =
            messages.iter().any(|it| matches!(it, ToClient::History(history) if history.ancestry().has(self.expected)));
        if !is_successor {
            // The next question must not trust it either.
            self.instances.forget(instance);
            return Err(QueryError::InstanceChanged(instance));
        }
        self.expected = instance;
        Ok(())
    }

    /// Notes a refusal, so that the next server is asked soon. Fails only once it is certain that the cluster does not
    /// continue the bookmark's instance.
    fn on_refusal(
        &mut self,
        question: &mut Question,
        server: ServerId,
        reason: Refusal,
        now: LocalTime,
    ) -> Result<(), SubscriptionError> {
        // A refusal has no id, so one that comes before the question has left is for an earlier question. But while no
        // instance has a majority, only OPENs are sent, and their refusal is the reason why the question waits.
        if !question.is_sent && self.instances.majority().is_some() {
            return Ok(());
        }
        question.note_obstacle(Obstacle::Refused(server, reason), now);
        if reason != Refusal::WrongInstance {
            return Ok(());
        }
        self.doubts_instance = true;
        question.refused_instance.insert(server);
        // One server may belong to another cluster, so a majority must refuse the bookmark's instance.
        let is_agreed = question.refused_instance.len() >= majority_of(self.server_count());
        let expected = question.bookmark.position().instance;
        match self.instances.majority() {
            // If the two are equal, `running` may be outdated. The next send asks the servers for their instance again.
            Some(running) if is_agreed && running != expected => {
                Err(SubscriptionError::OtherInstance { expected, running })
            }
            _ => Ok(()),
        }
    }

    /// Reads the end of the sequence from a reply about cursors. `None` if the question has to be asked again.
    fn on_cursors(
        &mut self,
        question: &mut Question,
        reply: &BacklogsView<'_>,
        running: Instance,
        now: LocalTime,
    ) -> Result<Option<Answer>, FreshError> {
        if reply.head.declined == Some(Declined::Forbidden) {
            return Err(FreshError::Forbidden(question.service));
        }
        if let Some(last) = last_call(reply, question.service) {
            return Ok(Some(Answer::End(Position::new(running, last))));
        }
        if question.action == Action::Show {
            return Ok(Some(Answer::NoReplica));
        }
        // A list leaves out what the key may not read. Only a show says that it is forbidden.
        *question = self.begin(question.service, question.bookmark, now);
        question.action = Action::Show;
        Ok(None)
    }
}

fn last_call(reply: &BacklogsView<'_>, service: NodeId) -> Option<ParticipantSeq> {
    let state = reply.states().find(|state| state.cursor.participant() == Some(service))?;
    mutate!(AwaitLastCall => return Some(state.acked));
    Some(state.last)
}

impl AsFd for Asker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.link.as_fd()
    }
}
