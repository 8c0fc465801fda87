//! The asker and the responder of one socket, without I/O.
use ordain_session::outbox::Outbox;
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_types::{Instance, LocalTime, NodeId, Refusal, ServerId, Span, majority_of};
use ordain_wire::client::ToClient;
use ordain_wire::data::relay::{Relay, Verb};

use super::asker::{Overdue, Questions};
use super::responder::{EXPIRED, Responder};

#[derive(Debug)]
pub(crate) struct Sides {
    servers: usize,
    pub(crate) questions: Questions,
    pub(super) responder: Option<Responder>,
    pub(crate) outbox: Outbox,
    /// A server that this client cannot work with, and the version that it has reported.
    other_version: Option<(ServerId, u8)>,
}

impl Sides {
    pub(crate) fn new(servers: usize, participant: Option<NodeId>) -> Self {
        let questions = Questions::new(servers, crate::random::seed());
        let responder = participant.map(Responder::new);
        Self { servers, questions, responder, outbox: Outbox::default(), other_version: None }
    }

    /// The warning for a question that has been open for long. `has_heard`: a server has ever answered.
    pub(crate) fn overdue(&mut self, has_heard: bool) -> Option<String> {
        let Overdue { subject, waited, is_unattended, reason } = self.questions.overdue.take()?;
        let why = if is_unattended {
            "that participant has no responder (a process that publishes its results); start one of its replicas"
        } else if let Some(reason) = &reason {
            reason
        } else if has_heard {
            "the participant may be lagging (see `ordain participant list`), or the servers may be down. It is also \
             possible that the participant never produced this result, or has deleted it"
        } else {
            "no server has answered; check the servers, their addresses and the key"
        };
        let number = subject.number;
        let order = subject.landmark.order;
        let id = subject.participant;
        let seconds = waited.get() / Span::secs(1).get();
        Some(format!("waited {seconds} s for result {number} of transaction {order} from participant {id}: {why}"))
    }

    pub(super) fn refusal(&self) -> Option<OutcomeError> {
        let responder = self.responder.as_ref()?;
        if responder.refused.len() >= majority_of(self.servers) {
            return Some(OutcomeError::MayNotAct(responder.id));
        }
        self.other_version.map(|(_, version)| OutcomeError::Version(version))
    }

    /// Handles a message of `server`, whose envelope names `instance`.
    pub(crate) fn on_message(&mut self, now: LocalTime, server: ServerId, instance: Instance, message: &ToClient<'_>) {
        self.questions.note_instance(server, instance);
        if self.other_version.is_some_and(|(other, _)| other == server) {
            // It has been upgraded.
            self.other_version = None;
        }
        match message {
            ToClient::Relay(relay) => self.on_relay(now, server, instance, relay),
            // A monitor's key, which no server accepts.
            ToClient::Refused(refused) if refused.reason == Refusal::Malformed => {
                self.questions.fail_all(|| OutcomeError::Forbidden);
                if let Some(responder) = &mut self.responder {
                    responder.refused.insert(server);
                }
            }
            _ => {}
        }
    }

    /// Fails all open questions, because this client cannot work with `server`.
    pub(super) fn on_other_version(&mut self, server: ServerId, version: u8) {
        self.other_version = Some((server, version));
        self.questions.fail_all(|| OutcomeError::Version(version));
    }

    /// Passes a RELAY to the asker, or to the responder if it is about that one's participant.
    fn on_relay(&mut self, now: LocalTime, server: ServerId, instance: Instance, message: &Relay<'_>) {
        let responder = self.responder.as_mut().filter(|responder| responder.id == message.subject.participant);
        match (message.verb, responder) {
            // `Verb::Watched` and `EXPIRED` are the same value on the wire. With
            // the id 0 it confirms a watch. With a question's id it says that the outcome has expired.
            (Verb::Watched, _) if message.asker.id == 0 => self.questions.watches.on_watched(message.subject),
            (Verb::Outcome | Verb::Piece | Verb::Forbidden | Verb::Lost | Verb::Unattended | EXPIRED, _) => {
                self.questions.ask_again_if_outdated(server, message, &mut self.outbox);
                self.questions.on_reply(now, server, message);
            }
            // The question is dropped until the program has checked its outcomes against the server's instance. The
            // asker repeats it.
            (Verb::Ask | Verb::Watch, Some(responder)) if !responder.answers(instance) => {}
            (Verb::Ask, Some(responder)) => responder.on_question(now, server, message, &mut self.outbox),
            (Verb::Watch, Some(responder)) => responder.watchers.on_watch(now, server, message, &mut self.outbox),
            (Verb::MayNotAct, Some(responder)) => responder.refused.insert(server),
            (Verb::Listen, Some(responder)) => {
                responder.refused.remove(server);
                responder.silence = Span::default();
            }
            (_, None) => {}
        }
    }
}
