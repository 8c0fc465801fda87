//! A participant's side: listens at all servers, and answers from recent outcomes or asks the program (R-OUTCOME).
//!
//! **Why it never says "there is none".** Another replica may be further, or may store more. It says only that an
//! outcome has expired, which is the same at all of a service's replicas.
//! **Limits**: [`KEPT_MAX`] each of outcomes, waiting askers, and questions for the program. Askers repeat what is
//! dropped.
use std::collections::{BTreeMap, BTreeSet};

use ordain_session::outbox::Outbox;
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_session::shared::ticket::Ticket;
use ordain_types::{Instance, LocalTime, NodeId, OrderNo, Participants, ServerId, ServerSet, Span, Timestamp, mutate};
use ordain_wire::data::relay::{Asker, Marks, OUTCOME_MAX, RESULT_MAX, Relay, Subject, Verb};
use ordain_wire::history::Landmark;

use super::given::{Given, Kept, Recipient};
use super::limits::{KEPT_MAX, PAUSE_MIN, RENEW_PAUSE_MAX};
use super::notice::{self, Notice};
use super::pages;
use super::recent::Key;
use super::watch::Watchers;

/// How long an asker that does not repeat its question is taken to wait.
const WAITER_TTL: Span = Span::secs(3);
/// With a question's id, this verb says that the outcome has expired. A failure in its place would tell
/// the asker that the transaction has had no effect.
pub(super) const EXPIRED: Verb = Verb::Watched;

/// The question whether a participant is a service. It names no transaction, and the responder answers it by itself.
/// A service answers with the order number after which it remembers every id, and any other responder with nothing.
pub(crate) mod role {
    use ordain_session::shared::outcome_error::OutcomeError;
    use ordain_types::OrderNo;
    use ordain_wire::data::relay::Subject;
    use ordain_wire::history::Landmark;

    pub(crate) const NUMBER: u8 = u8::MAX;

    pub(super) fn is_asked_by(subject: Subject) -> bool {
        subject.landmark == Landmark::NONE && subject.number == NUMBER
    }

    pub(super) const fn answer(knows_ids_after: OrderNo) -> [u8; 8] {
        knows_ids_after.get().to_le_bytes()
    }

    /// `None` unless a service has answered.
    pub(crate) fn knows_ids_after(outcome: Result<Vec<u8>, OutcomeError>) -> Option<OrderNo> {
        Some(OrderNo::new(u64::from_le_bytes(outcome.ok()?.try_into().ok()?)))
    }
}

/// Somebody waits for an outcome that is not in the responder's memory. If the program has stored it, it gives it
/// again. If not, it does nothing: a question often comes before its transaction is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Question {
    /// The transaction's order number.
    pub order: OrderNo,
    /// Which of its outcomes.
    pub number: u8,
}

/// What a responder gives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reply<'a> {
    /// An `Err` is the text of a failure.
    pub(crate) outcome: Result<&'a [u8], &'a str>,
    /// For a decline: the shard that has declined, if that is known.
    pub(crate) declined_by: Option<NodeId>,
    /// It is a service's result, which the servers have decided. A failure then holds at all of the call's services.
    pub(crate) is_decided: bool,
}

impl<'a> Reply<'a> {
    /// What a participant gives by hand, through the public methods of `Outcomes`.
    pub(super) fn by_hand(outcome: Result<&'a [u8], &'a str>) -> Result<Self, OutcomeError> {
        match outcome {
            Ok(bytes) if bytes.len() > OUTCOME_MAX => Err(OutcomeError::TooLong(bytes.len())),
            _ => Ok(Self { outcome, declined_by: None, is_decided: false }),
        }
    }
}

#[derive(Debug)]
struct Waiter {
    to: Recipient,
    /// The page of the result that it has requested last, if any.
    page: Option<usize>,
    readable: Option<NodeId>,
    expires: LocalTime,
}

impl Waiter {
    fn answer(&self, given: &mut Given, outbox: &mut Outbox) {
        if given.ticket.admits(self.to.asker.principal, self.readable) {
            given.send(self.to, self.page, outbox);
        } else {
            self.to.send(Verb::Forbidden, &[], outbox);
        }
        given.is_sent = true;
    }
}

#[derive(Debug, Default)]
pub(super) struct Responder {
    pub(super) id: NodeId,
    /// The only instance whose servers it answers. `None` if the program's outcomes hold in every instance.
    instance: Option<Instance>,
    /// What a service's replica says when it is asked for its [`role`], once it knows.
    pub(super) knows_ids_after: Option<OrderNo>,
    given: Kept,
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
        Self { id, pause: PAUSE_MIN, ..Self::default() }
    }

    /// R-SAME-INSTANCE: answers only the servers of this instance, and forgets all that was given or asked in another.
    pub(super) fn answer_only(&mut self, instance: Instance) {
        if self.instance == Some(instance) {
            return;
        }
        self.instance = Some(instance);
        self.knows_ids_after = None;
        self.given = Kept::default();
        self.watchers = Watchers::default();
        self.waiters.clear();
        self.questions.clear();
    }

    /// Only a service's replica answers for one instance.
    const fn is_service(&self) -> bool {
        self.instance.is_some()
    }

    pub(super) fn answers(&self, instance: Instance) -> bool {
        mutate!(AnswerOwnInstance => return true);
        self.instance.is_none_or(|own| own == instance)
    }

    /// Keeps an outcome, and sends it to those who wait for it.
    pub(super) fn give(
        &mut self,
        now: LocalTime,
        ticket: &Ticket,
        number: u8,
        reply: Reply<'_>,
        outbox: &mut Outbox,
    ) -> Result<(), OutcomeError> {
        let Reply { outcome, declined_by, is_decided } = reply;
        // A caller needs the mark only from the other participants, and an older caller would lose the shard over it.
        let is_first = ticket.participants.first() == Some(&self.id);
        let failure = outcome.is_err().then_some(Marks { declined_by, is_decided: is_decided && !is_first });
        let outcome = outcome.unwrap_or_else(|text| &text.as_bytes()[..text.floor_char_boundary(OUTCOME_MAX)]);
        ticket.check_names(self.id)?;
        let len_max = if number == 0 { RESULT_MAX } else { OUTCOME_MAX };
        if outcome.len() > len_max {
            return Err(OutcomeError::TooLong(outcome.len()));
        }
        let key = Key::new(ticket.landmark, number);
        if let Some(given) = self.given.get_mut(key) {
            // An asker may have the first outcome already, so it must never change.
            let is_same = given.bytes == outcome && given.failure.is_some() == failure.is_some();
            return if is_same { Ok(()) } else { Err(OutcomeError::Changed) };
        }
        let mut given = Given::new(ticket, outcome, failure);
        self.questions.remove(&Question { order: ticket.landmark.order, number });
        self.publish(now, key, &mut given, outbox);
        self.given.insert(key, given);
        Ok(())
    }

    /// Sends a new outcome to those who wait for it. A call's result also goes to its sender, if that watches.
    fn publish(&mut self, now: LocalTime, key: Key, given: &mut Given, outbox: &mut Outbox) {
        let is_result = key.number == 0 && given.ticket.participants.first() == Some(&self.id);
        let mut watcher = match given.ticket.sender {
            Some(sender) if is_result => self.watchers.destination(now, sender),
            _ => None,
        };
        while let Some((&(awaited, asker), waiter)) = self.waiters.range((key, Asker::default())..).next()
            && awaited == key
        {
            waiter.answer(given, outbox);
            // A watcher that has also asked has its answer now.
            if watcher.is_some_and(|(_, watching)| watching.nonce == asker.nonce) {
                watcher = None;
            }
            self.waiters.remove(&(key, asker));
        }
        if let Some((server, asker)) = watcher {
            let subject = Subject { participant: self.id, landmark: given.ticket.landmark, number: key.number };
            given.send(Recipient { server, asker, subject }, None, outbox);
        }
    }

    /// Tells those who wait for an outcome that it has expired, unless its transaction is newer than `through`.
    pub(super) fn tell_expired(&self, question: Question, through: Timestamp, outbox: &mut Outbox) {
        for to in self.waiting_for(question).filter(|to| !to.subject.landmark.is_after(through)) {
            to.send(EXPIRED, &[], outbox);
        }
    }

    /// Tells those who wait for a result why it has yet to come.
    pub(super) fn tell_waiting(&self, question: Question, why: &str, outbox: &mut Outbox) {
        let notice = Notice::new(why);
        // The asker of another outcome would not read the notice, or would even take it for its outcome.
        for to in self.waiting_for(question).filter(|to| to.subject.number == 0) {
            to.send_pieces(notice::NUMBER, notice.pieces(), outbox);
        }
    }

    /// Those who wait for an outcome with this order number, in any history.
    fn waiting_for(&self, Question { order, number }: Question) -> impl Iterator<Item = Recipient> {
        let first = Key::new(Landmark { order, stamp: 0 }, number);
        let from_first = self.waiters.range((first, Asker::default())..).map(|(_, waiter)| waiter.to);
        from_first.take_while(move |to| to.subject.landmark.order == order && to.subject.number == number)
    }

    /// Answers a question from the kept outcomes. Otherwise keeps it for the program, as far as there is room.
    pub(super) fn on_question(&mut self, now: LocalTime, server: ServerId, question: &Relay<'_>, outbox: &mut Outbox) {
        // In `bytes`, the server names a participant that the asker may read, if there is one.
        let Relay { mut subject, asker, bytes, .. } = *question;
        if role::is_asked_by(subject) {
            let recipient = Recipient { server, asker, subject };
            match self.knows_ids_after {
                Some(order) => recipient.send(Verb::Outcome, &role::answer(order), outbox),
                // The asker will repeat its question.
                None if self.is_service() => {}
                None => recipient.send(Verb::Outcome, &[], outbox),
            }
            return;
        }
        let readable = Participants::new(bytes).get(0);
        // A service has no outcome but the result, from which all pages come.
        let page = pages::page_of(subject.number).filter(|_| self.is_service());
        if page.is_some() {
            subject.number = 0;
        }
        let waiter = Waiter { to: Recipient { server, asker, subject }, page, readable, expires: now.plus(WAITER_TTL) };
        let key = Key::new(subject.landmark, subject.number);
        if let Some(given) = self.given.get_mut(key) {
            // The earlier answer may have been lost with its batch, so batching pauses.
            if given.is_sent && page.is_none() {
                outbox.note_repeat(now);
            }
            waiter.answer(given, outbox);
            return;
        }
        if self.waiters.len() < KEPT_MAX {
            self.waiters.insert((key, asker), waiter);
        }
        if self.questions.len() < KEPT_MAX {
            self.questions.insert(Question { order: subject.landmark.order, number: subject.number });
        }
    }

    /// If a renewal is due, tells all servers that this responder listens, and drops expired watchers and waiters.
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
        self.renew_at = now.plus(self.pause);
        self.silence = Span::new(self.silence.get() + self.pause.get());
        self.pause = Span::new(2 * self.pause.get()).min(RENEW_PAUSE_MAX);
    }
}
