//! A participant's side: listens at all servers, and answers from recent outcomes or asks the program (R-OUTCOME).
//!
//! **Why it never says "there is none".** Another replica may be further, or may store more.
//! **Limits**: [`KEPT_MAX`] each of outcomes, waiting askers, and questions for the program. Askers repeat what is dropped.
use std::collections::{BTreeMap, BTreeSet};

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, OrderNo, Participants, ServerId, ServerSet, Span};
use ordain_wire::data::relay::{Asker, BYTES_MAX, OUTCOME_MAX, Piece, Relay, Subject, Verb};
use ordain_wire::history::Landmark;

use super::error::OutcomeError;
use super::id_map::IdMap;
use super::limits::BACKOFF;
use super::ticket::Ticket;
use super::watch::Watchers;
use crate::outbox::Outbox;

const KEPT_MAX: usize = 16_384;
/// How long an asker that does not repeat its question is taken to wait.
const WAITER_TTL: Span = Span::secs(3);

/// Somebody waits for an outcome that is not in the responder's memory. If the program has stored it, it gives it again.
/// If not, it does nothing: a question often comes before its transaction is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Question {
    /// The transaction's order number.
    pub order: OrderNo,
    /// Which of its outcomes.
    pub number: u8,
}

/// With the landmark's stamp, since another history may have given the same order number.
type Key = (u64, u8, u64);

fn key_of(Landmark { order, stamp }: Landmark, number: u8) -> Key {
    (order.get(), number, if Fix::MatchTicket.is_undone() { 0 } else { stamp })
}

#[derive(Debug)]
struct Waiter {
    server: ServerId,
    subject: Subject,
    readable: Option<NodeId>,
    expires: LocalTime,
}

#[derive(Debug)]
struct Given {
    ticket: Ticket,
    bytes: Vec<u8>,
    is_failure: bool,
    /// It has answered a question.
    is_sent: bool,
}

impl Given {
    fn answer(&mut self, waiter: &Waiter, asker: Asker, outbox: &mut Outbox) {
        self.is_sent = true;
        if self.ticket.admits(asker.principal, waiter.readable) {
            self.send(waiter.subject, (waiter.server, asker), outbox);
        } else {
            outbox.push(waiter.server, Relay { verb: Verb::Forbidden, subject: waiter.subject, asker, bytes: &[] });
        }
    }

    fn send(&self, subject: Subject, (server, asker): (ServerId, Asker), outbox: &mut Outbox) {
        if !self.is_failure && self.bytes.len() <= BYTES_MAX {
            return outbox.push(server, Relay { verb: Verb::Outcome, subject, asker, bytes: &self.bytes });
        }
        for piece in Piece::split(&self.bytes, self.is_failure) {
            outbox.push(server, Relay { verb: Verb::Piece, subject, asker, bytes: piece.write(&mut [0; BYTES_MAX]) });
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Responder {
    pub(super) id: NodeId,
    /// The recent outcomes, each at its count modulo [`KEPT_MAX`], and where to find them.
    given: Vec<(Key, Given)>,
    count: usize,
    index: IdMap<Key, usize>,
    pub(super) watchers: Watchers,
    waiters: BTreeMap<(Key, Asker), Waiter>,
    pub(super) questions: BTreeSet<Question>,
    pub(super) renew_at: LocalTime,
    pause: Span,
    /// The pauses since a server last confirmed that it listens.
    pub(super) silence: Span,
    /// The servers that last said that it lacks the right.
    pub(super) refused: ServerSet,
}

impl Responder {
    pub(super) fn new(id: NodeId) -> Self {
        Self { id, pause: BACKOFF.0, ..Self::default() }
    }

    /// An error is the text of a failure.
    pub(super) fn give(
        &mut self,
        now: LocalTime,
        (ticket, number): (&Ticket, u8),
        outcome: Result<&[u8], &str>,
        outbox: &mut Outbox,
    ) -> Result<(), OutcomeError> {
        let is_failure = outcome.is_err();
        let outcome = outcome.unwrap_or_else(|text| &text.as_bytes()[..text.floor_char_boundary(OUTCOME_MAX)]);
        ticket.check_names(self.id)?;
        if outcome.len() > OUTCOME_MAX {
            return Err(OutcomeError::TooLong(outcome.len()));
        }
        let key = key_of(ticket.landmark, number);
        if let Some((_, given)) = self.index.get(&key).map(|at| &self.given[*at]) {
            let is_same = given.bytes == outcome && given.is_failure == is_failure;
            return if is_same { Ok(()) } else { Err(OutcomeError::Changed) };
        }
        let mut given = Given { ticket: ticket.clone(), bytes: outcome.to_vec(), is_failure, is_sent: false };
        let is_result = number == 0 && ticket.participants.first() == Some(&self.id);
        let mut watcher = ticket.sender.filter(|_| is_result).and_then(|sender| self.watchers.of(now, sender));
        self.questions.remove(&Question { order: ticket.landmark.order, number });
        while let Some((&at, waiter)) =
            self.waiters.range((key, Asker::default())..).next().filter(|(at, _)| at.0 == key)
        {
            given.answer(waiter, at.1, outbox);
            watcher.take_if(|(_, asker)| asker.nonce == at.1.nonce);
            self.waiters.remove(&at);
        }
        if let Some(watcher) = watcher {
            given.send(Subject { participant: self.id, landmark: ticket.landmark, number }, watcher, outbox);
        }
        let at = self.count % KEPT_MAX;
        match self.given.get_mut(at) {
            Some(oldest) => _ = self.index.remove(&std::mem::replace(oldest, (key, given)).0),
            None => self.given.push((key, given)),
        }
        self.index.insert(key, at);
        self.count = self.count.wrapping_add(1);
        Ok(())
    }

    pub(super) fn on_question(&mut self, now: LocalTime, server: ServerId, question: &Relay<'_>, outbox: &mut Outbox) {
        let Relay { subject, asker, bytes, .. } = *question;
        let waiter =
            Waiter { server, subject, readable: Participants::new(bytes).get(0), expires: now.plus(WAITER_TTL) };
        let key = key_of(subject.landmark, subject.number);
        if let Some((_, given)) = self.index.get(&key).map(|at| &mut self.given[*at]) {
            if given.is_sent {
                outbox.note_repeat(now);
            }
            return given.answer(&waiter, asker, outbox);
        }
        if self.waiters.len() < KEPT_MAX {
            self.waiters.insert((key, asker), waiter);
        }
        if self.questions.len() < KEPT_MAX {
            self.questions.insert(Question { order: subject.landmark.order, number: subject.number });
        }
    }

    pub(super) fn poll(&mut self, now: LocalTime, servers: usize, outbox: &mut Outbox) {
        if now < self.renew_at {
            return;
        }
        let subject = Subject { participant: self.id, ..Subject::default() };
        for to in (0..servers).filter_map(ServerId::from_index) {
            outbox.push(to, Relay { verb: Verb::Listen, subject, asker: Asker::EXTENDED, bytes: &[] });
        }
        self.watchers.sweep(now);
        self.waiters.retain(|_, waiter| now < waiter.expires);
        (self.renew_at, self.silence) = (now.plus(self.pause), Span::new(self.silence.get() + self.pause.get()));
        self.pause = Span::new(2 * self.pause.get()).min(BACKOFF.1);
    }
}
