//! A participant's side: listens at all servers, and answers from recent outcomes or asks the program (R-OUTCOME).
//!
//! **Why it never says "there is none".** Another replica may be further, or may store more.
//! **Limits**: [`KEPT_MAX`] each of outcomes, waiting askers, and questions for the program. Askers repeat what is dropped.
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, OrderNo, Participants, ServerId, ServerSet, Span};
use ordain_wire::data::relay::{Asker, OUTCOME_MAX, Relay, Subject, Verb};
use ordain_wire::history::Landmark;

use super::outbox::Outbox;
use super::{BACKOFF, OutcomeError, Ticket};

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

impl Waiter {
    fn answer(&self, asker: Asker, ticket: &Ticket, outcome: &[u8], outbox: &mut Outbox) {
        let is_admitted = ticket.admits(asker.principal, self.readable);
        let (verb, bytes) = if is_admitted { (Verb::Outcome, outcome) } else { (Verb::Forbidden, &[][..]) };
        outbox.push(self.server, Relay { verb, subject: self.subject, asker, bytes });
    }
}

#[derive(Debug, Default)]
pub(super) struct Responder {
    pub(super) id: NodeId,
    /// Each outcome with its ticket, and whether it has been sent.
    given: HashMap<Key, (Ticket, Vec<u8>, bool)>,
    by_age: VecDeque<Key>,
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

    pub(super) fn give(
        &mut self,
        ticket: &Ticket,
        number: u8,
        outcome: &[u8],
        outbox: &mut Outbox,
    ) -> Result<(), OutcomeError> {
        ticket.check_names(self.id)?;
        if outcome.len() > OUTCOME_MAX {
            return Err(OutcomeError::TooLong(outcome.len()));
        }
        let key = key_of(ticket.landmark, number);
        if let Some((_, given, _)) = self.given.get(&key) {
            return if given == outcome { Ok(()) } else { Err(OutcomeError::Changed) };
        }
        if self.by_age.len() == KEPT_MAX
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.given.remove(&oldest);
        }
        let mut is_sent = false;
        self.by_age.push_back(key);
        self.questions.remove(&Question { order: ticket.landmark.order, number });
        while let Some((&at, waiter)) =
            self.waiters.range((key, Asker::default())..).next().filter(|(at, _)| at.0 == key)
        {
            waiter.answer(at.1, ticket, outcome, outbox);
            self.waiters.remove(&at);
            is_sent = true;
        }
        self.given.insert(key, (ticket.clone(), outcome.to_vec(), is_sent));
        Ok(())
    }

    pub(super) fn on_question(&mut self, now: LocalTime, server: ServerId, question: &Relay<'_>, outbox: &mut Outbox) {
        let Relay { subject, asker, bytes, .. } = *question;
        let waiter =
            Waiter { server, subject, readable: Participants::new(bytes).get(0), expires: now.plus(WAITER_TTL) };
        let key = key_of(subject.landmark, subject.number);
        if let Some((ticket, outcome, is_sent)) = self.given.get_mut(&key) {
            if std::mem::replace(is_sent, true) {
                outbox.note_repeat(now);
            }
            return waiter.answer(asker, ticket, outcome, outbox);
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
            outbox.push(to, Relay { verb: Verb::Listen, subject, asker: Asker::default(), bytes: &[] });
        }
        self.waiters.retain(|_, waiter| now < waiter.expires);
        (self.renew_at, self.silence) = (now.plus(self.pause), Span::new(self.silence.get() + self.pause.get()));
        self.pause = Span::new(2 * self.pause.get()).min(BACKOFF.1);
    }
}
