//! The open questions of a client. Each is repeated, at one server after the other, until it ends (R-OUTCOME).
//!
//! **Why a majority refuses.** One server may have older rights, or belong to another cluster.
//! **Why the first pause adapts.** A busy participant answers late. Repeating all its questions would slow it further.
//! **Limits**: [`OPEN_MAX`] questions and uncollected results; [`BURST`] questions a millisecond; [`EARLY_MAX`]
//! results that have come before their places.
//! **Not here**: how questions are kept (`question_table`), long results (`joins`), and late ones (`inquiry`).
use std::collections::hash_map::Entry;

use ordain_session::outbox::Outbox;
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_session::shared::short_list::ShortList;
use ordain_session::shared::ticket::Ticket;
use ordain_types::{Instance, LocalTime, NodeId, OrderNo, ServerId, ServerSet, Span, majority_of, mutate};
use ordain_wire::data::relay::{Asker, Piece, Relay, Subject, Verb};
use ordain_wire::history::Landmark;

use super::id_map::IdMap;
use super::inquiry::Inquiry;
use super::joins::{Joins, Window};
use super::limits::{OPEN_MAX, PAUSE_MIN};
use super::pieces::{Answer, Pieces};
use super::question_table::QuestionTable;
use super::responder::{EXPIRED, role};
use super::tags::Tags;
use super::watch::Watches;
use super::{notice, pages};
use crate::warnings::{WARN_AFTER, WARN_EVERY};

const BURST: usize = 1_024;
const EARLY_MAX: usize = 16_384;
/// When a new question is due: before any repeat.
const AT_ONCE: LocalTime = LocalTime::new(0);
const FIRST_PAUSE_MAX: Span = Span::millis(100);
/// A call asks its other participants too once it has waited this long, or its first has no responder.
const ASK_OTHERS_AFTER: Span = Span::millis(250);
/// The pauses grow until a question takes this long to go round all servers.
const ROUND_NS: u64 = 750_000_000;
/// The longest pause is at least this for each open question, so that a participant's outage causes no flood.
const PAUSE_EACH_NS: u64 = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Open {
    subject: Subject,
    participants: ShortList<NodeId>,
    deadline: LocalTime,
    /// When it first left, or began to wait for an unasked result.
    asked: Option<LocalTime>,
    /// It has not left, because the result is to come unasked.
    is_watched: bool,
    pieces: Pieces,
    pause: Span,
    /// The index of the server that is asked next.
    server: usize,
    /// The servers that have said that this principal may not ask.
    forbidden: ServerSet,
    /// Those that have said that the order does not have the transaction.
    lost: ServerSet,
    /// Those that knew no responder when they were last asked.
    unattended: ServerSet,
    /// It is for a call's result, which any of the call's services may know to be a failure.
    is_call: bool,
    /// Only a late result has one.
    inquiry: Option<Box<Inquiry>>,
}

impl Open {
    /// Queues the question under its id for that server. `buffer` is scratch space.
    fn send(&self, to: ServerId, id: u32, buffer: &mut Vec<u8>, outbox: &mut Outbox) {
        self.send_about(self.subject, to, id, buffer, outbox);
    }

    /// The same for another participant or outcome number.
    fn send_about(&self, subject: Subject, to: ServerId, id: u32, buffer: &mut Vec<u8>, outbox: &mut Outbox) {
        buffer.clear();
        buffer.extend(self.participants.iter().flat_map(|id| id.get().to_le_bytes()));
        let asker = Asker { id, ..Asker::EXTENDED };
        outbox.push(to, Relay { verb: Verb::Ask, subject, asker, bytes: buffer });
    }

    /// Asks some other participants of a call whose result is late, under the same id.
    #[cold]
    fn ask_others(&mut self, to: ServerId, id: u32, buffer: &mut Vec<u8>, outbox: &mut Outbox) {
        for participant in self.inquiry.get_or_insert_default().next_others(&self.participants) {
            self.send_about(Subject { participant, ..self.subject }, to, id, buffer, outbox);
        }
    }

    /// Takes a reply about another subject than the question's: a page, a notice, or another participant's result.
    /// Returns how the question ends, if it does.
    #[cold]
    fn on_related(&mut self, id: u32, from: ServerId, reply: &Relay<'_>, joins: &mut Joins) -> Option<Answer> {
        if self.subject.number != 0 || reply.subject.landmark != self.subject.landmark {
            return None;
        }
        if reply.subject.participant != self.subject.participant {
            let index = self.participants.iter().position(|id| *id == reply.subject.participant)?;
            return self.inquiry.as_mut().filter(|_| self.is_call)?.on_other_reply(index, reply);
        }
        let piece = Piece::read(reply.bytes).ok().filter(|_| reply.verb == Verb::Piece)?;
        // The participant has a responder, whatever another server has said.
        self.unattended = ServerSet::default();
        if reply.subject.number == notice::NUMBER {
            self.inquiry.get_or_insert_default().on_own_notice(&piece);
            return None;
        }
        let result = joins.add(id, from, pages::page_of(reply.subject.number)?, &piece)?;
        Some(Answer { outcome: Ok(result), declined_by: None })
    }

    /// Notes that the question has left, for the first time or again. Returns how long it has waited so far.
    #[inline(always)]
    fn note_sent(&mut self, now: LocalTime, watches: &mut Watches, outbox: &mut Outbox) -> Span {
        // A watched question leaves for the first time here, since its result has not come unasked. It is no repeat.
        if self.is_watched {
            self.is_watched = false;
            watches.doubt(self.subject.participant);
        } else if self.asked.is_some() {
            outbox.note_repeat(now);
        }
        let first_asked = *self.asked.get_or_insert(now);
        now.since(first_asked)
    }

    /// Delays the question by one pause, in which its result may come unasked. Returns when it is due.
    #[inline(always)]
    fn await_unasked(&mut self, now: LocalTime) -> LocalTime {
        self.asked = Some(now);
        self.is_watched = true;
        now.plus(self.pause).min(self.deadline)
    }

    /// Plans the attempt after one at `asked`, and returns when it is due. It goes to the next server, and the pause
    /// after it doubles.
    #[inline(always)]
    fn schedule_repeat(&mut self, now: LocalTime, asked: ServerId, pause_max: Span, servers: usize) -> LocalTime {
        // The replica that sent the pieces so far may have gone.
        self.pieces.is_stale = true;
        self.unattended.remove(asked);
        let due = now.plus(self.pause).min(self.deadline);
        mutate!(AskAgain => let due = self.deadline);
        self.pause = Span::new(2 * self.pause.get()).min(pause_max);
        self.server = (self.server + 1) % servers;
        due
    }

    fn why_late(&self) -> OutcomeError {
        if !self.unattended.is_empty() {
            return OutcomeError::Unattended(self.subject.participant);
        }
        self.reason().map_or(OutcomeError::Timeout, OutcomeError::Stalled)
    }

    /// Why the result is late, if a replica has said so.
    fn reason(&self) -> Option<String> {
        let inquiry = self.inquiry.as_ref()?;
        inquiry.own_reason.as_ref().or(inquiry.other_reason.as_ref()).cloned()
    }
}

/// A question that has been open for so long that the program is told.
#[derive(Debug)]
pub(super) struct Overdue {
    pub(super) subject: Subject,
    pub(super) waited: Span,
    pub(super) is_unattended: bool,
    pub(super) reason: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Questions {
    pub(crate) table: QuestionTable<Open>,
    servers: usize,
    /// The server that brought the last outcome.
    preferred: usize,
    /// How long outcomes have lately taken.
    usual: Span,
    /// When this millisecond ends, and how many questions have left in it.
    burst_ends: LocalTime,
    sent_in_burst: usize,
    pub(super) watches: Watches,
    /// The open questions of calls, by order number.
    calls: IdMap<OrderNo, u32>,
    /// Unasked results whose calls have no place yet, each at the [`early_index`] of its order number.
    early: Vec<(Subject, Pieces)>,
    joins: Joins,
    /// Scratch space for the participants of a question.
    buffer: Vec<u8>,
    tags: Tags,
    pub(super) overdue: Option<Overdue>,
    warn_at: LocalTime,
}

fn early_index(subject: Subject) -> usize {
    usize::try_from(subject.landmark.order.get() % EARLY_MAX as u64).unwrap_or_default()
}

impl Questions {
    pub(super) fn new(servers: usize, seed: u64) -> Self {
        Self { servers, preferred: usize::from(seed.to_le_bytes()[0]) % servers, ..Self::default() }
    }

    /// Opens a question for the participant's outcome `number`, and returns its id. `poll` sends it.
    pub(crate) fn ask(
        &mut self,
        ticket: Ticket,
        participant: NodeId,
        number: u8,
        deadline: LocalTime,
    ) -> Result<u32, OutcomeError> {
        let open = self.prepare(ticket, participant, number, deadline)?;
        Ok(self.table.add(open, AT_ONCE))
    }

    /// Opens a question whether a participant is a service, whose result [`role::knows_ids_after`] reads.
    pub(crate) fn ask_if_service(&mut self, participant: NodeId, deadline: LocalTime) -> Result<u32, OutcomeError> {
        let ticket =
            Ticket { landmark: Landmark::NONE, sender: None, participants: [participant].into_iter().collect() };
        self.ask(ticket, participant, role::NUMBER, deadline)
    }

    /// Makes a new question, if it is valid and there is space for it.
    #[inline(always)]
    fn prepare(
        &self,
        ticket: Ticket,
        participant: NodeId,
        number: u8,
        deadline: LocalTime,
    ) -> Result<Open, OutcomeError> {
        ticket.check_names(participant)?;
        if self.table.len() == OPEN_MAX {
            return Err(OutcomeError::Full);
        }
        Ok(Open {
            subject: Subject { participant, landmark: ticket.landmark, number },
            participants: ticket.participants,
            deadline,
            pause: self.first_pause(),
            server: self.preferred,
            ..Open::default()
        })
    }

    /// Notes the instance in which a call has got its place. This must come before its question.
    pub(crate) fn begin_in(&mut self, instance: Instance) {
        self.tags.begin_in(instance);
    }

    /// Notes the instance that a server names. This must come before its message is handled.
    pub(super) fn note_instance(&mut self, server: ServerId, instance: Instance) {
        self.tags.note(server, instance);
    }

    /// An unasked result has no id, so nothing shows of which history it is. After a restore, any call may be the
    /// repeat of one that the old history has ordered, so all calls ask.
    const fn takes_unasked(&self) -> bool {
        !self.tags.has_seen_restore()
    }

    /// Asks a server again if it replies under the id for its previous instance. Such a reply counts for nothing, and
    /// the regular repeat goes to the next server, whose tag may be outdated too.
    pub(super) fn ask_again_if_outdated(&mut self, from: ServerId, reply: &Relay<'_>, outbox: &mut Outbox) {
        let Some(id) = self.tags.translate_outdated(from, reply.asker.id) else { return };
        let Some(open) = self.table.open(id).filter(|open| open.subject == reply.subject) else { return };
        open.send(from, self.tags.translate(from, id), &mut self.buffer, outbox);
    }

    /// Opens a question for the result of a transaction that this client has just sent, and returns its id.
    ///
    /// If the client watches the participant, the result is pushed to it unasked. The question is then sent only if the
    /// result is late.
    pub(crate) fn ask_for_call(
        &mut self,
        now: LocalTime,
        deadline: LocalTime,
        ticket: Ticket,
        has_data: bool,
        outbox: &mut Outbox,
    ) -> Result<u32, OutcomeError> {
        // A call's result is outcome 0 of its first participant.
        let participant = ticket.participants.first().copied().unwrap_or_default();
        let order = ticket.order();
        let mut open = self.prepare(ticket, participant, 0, deadline)?;
        open.is_call = true;
        if !self.takes_unasked() {
            // The client has seen a restore. Pushed results may be of the old history, so it takes none any more.
            self.early.clear();
            return Ok(self.table.add(open, AT_ONCE));
        }
        let server = ServerId::from_index(self.preferred).unwrap_or_default();
        // A result is pushed to the transaction's sender, and only a transaction with data names its sender.
        let mut is_watched = if has_data { self.watches.on_call(now, participant, server, outbox) } else { false };
        // The result may have come before the answer that gave the transaction its place.
        if let Some((subject, pieces)) = self.early.get_mut(early_index(open.subject))
            && subject.landmark == open.subject.landmark
            && subject.participant == participant
        {
            if subject.number == 0 {
                open.pieces = std::mem::take(pieces);
            } else {
                // The pages of a long result have come, and were not kept.
                is_watched = false;
            }
        }
        // `take` gives the result only if all its pieces have come.
        if let Some(answer) = open.pieces.take() {
            return Ok(self.table.add_ended(answer));
        }
        let due = if is_watched { open.await_unasked(now) } else { AT_ONCE };
        let id = self.table.add(open, due);
        self.calls.insert(order, id);
        Ok(id)
    }

    fn first_pause(&self) -> Span {
        Span::new(4 * self.usual.get()).clamp(PAUSE_MIN, FIRST_PAUSE_MAX)
    }

    /// A late outcome may be due to a loss or an outage, so the estimate rises slowly and falls fast.
    fn note_wait(&mut self, took: Span) {
        let usual = self.usual.get();
        let took = took.min(self.first_pause()).get();
        self.usual = Span::new(if took > usual { usual + (took - usual) / 8 } else { usual.midpoint(took) });
    }

    pub(super) fn cancel(&mut self, id: u32) {
        self.forget_call(id);
        self.joins.remove(id);
        self.table.remove(id);
    }

    fn end(&mut self, id: u32, answer: Answer) {
        self.forget_call(id);
        self.joins.remove(id);
        self.table.end(id, answer);
    }

    /// Stops passing unasked results to a question.
    fn forget_call(&mut self, id: u32) {
        let Some(open) = self.table.open(id) else { return };
        // A later question may be about the same transaction.
        if let Entry::Occupied(call) = self.calls.entry(open.subject.landmark.order)
            && *call.get() == id
        {
            call.remove();
        }
    }

    /// Ends a question as if its time had run out.
    pub(crate) fn expire(&mut self, id: u32) {
        if let Some(error) = self.table.open(id).map(|open| open.why_late()) {
            self.end(id, error.into());
        }
    }

    pub(super) fn fail_all(&mut self, error: impl Fn() -> OutcomeError) {
        while let Some((_, id)) = self.table.next_due() {
            self.end(id, error().into());
        }
    }

    /// Passes a reply to its question. A call's result that comes before the call has a question is kept for it.
    pub(super) fn on_reply(&mut self, now: LocalTime, from: ServerId, reply: &Relay<'_>) {
        let order = reply.subject.landmark.order;
        let is_outcome = matches!(reply.verb, Verb::Outcome | Verb::Piece);
        // A call's result may come unasked, with no question's id. Its order number then leads to the question.
        let is_unasked = is_outcome && reply.asker.id == 0;
        let id = if is_unasked {
            if !self.takes_unasked() {
                return;
            }
            let Some(&id) = self.calls.get(&order) else {
                self.keep_early(reply);
                return;
            };
            id
        } else {
            self.tags.translate(from, reply.asker.id)
        };
        self.add_reply(now, from, id, reply);
    }

    /// Adds a reply to question `id`, and ends that once its outcome is whole, has expired, or a majority refuses.
    #[inline(always)]
    fn add_reply(&mut self, now: LocalTime, from: ServerId, id: u32, reply: &Relay<'_>) {
        let Some(open) = self.table.open(id) else { return };
        if open.subject != reply.subject {
            if let Some(answer) = open.on_related(id, from, reply, &mut self.joins) {
                let asked = open.asked;
                self.end_answered(now, from, id, asked, answer);
            }
            return;
        }
        // Only a majority can refuse: one server may have older rights, or belong to another cluster.
        let majority = majority_of(self.servers);
        match reply.verb {
            Verb::Outcome | Verb::Piece => {
                open.pieces.add(reply);
                let Some(answer) = open.pieces.take() else { return };
                let asked = open.asked;
                self.end_answered(now, from, id, asked, answer);
            }
            Verb::Forbidden => {
                open.forbidden.insert(from);
                if open.forbidden.len() >= majority {
                    self.end(id, OutcomeError::Forbidden.into());
                }
            }
            Verb::Lost => {
                open.lost.insert(from);
                if open.lost.len() >= majority {
                    self.end(id, OutcomeError::Lost.into());
                }
            }
            EXPIRED => self.end(id, OutcomeError::Expired.into()),
            // A responder may still come, so the question stays open.
            _ => open.unattended.insert(from),
        }
    }

    /// Ends a question that first left at `asked`, and learns from it how long to wait and where to ask.
    #[inline(always)]
    fn end_answered(&mut self, now: LocalTime, from: ServerId, id: u32, asked: Option<LocalTime>, answer: Answer) {
        self.note_wait(now.since(asked.unwrap_or(now)));
        self.preferred = from.index();
        self.end(id, answer);
    }

    /// Keeps a result whose call has no place yet, until a later one needs its slot. Late copies from further replicas
    /// end up here too.
    fn keep_early(&mut self, reply: &Relay<'_>) {
        let index = early_index(reply.subject);
        if index >= self.early.len() {
            self.early.resize_with(index + 1, Default::default);
        }
        let (subject, pieces) = &mut self.early[index];
        if *subject != reply.subject {
            *subject = reply.subject;
            pieces.clear();
        }
        if subject.number == 0 {
            pieces.add(reply);
        }
    }

    pub(crate) fn due(&self) -> LocalTime {
        if self.joins.has_window() { AT_ONCE } else { self.question_due() }
    }

    fn question_due(&self) -> LocalTime {
        let due = self.table.next_due().map_or(LocalTime::NEVER, |(due, _)| due);
        if self.sent_in_burst == BURST { due.max(self.burst_ends) } else { due }
    }

    /// Queues the questions that are due, and ends those whose time is up.
    pub(crate) fn poll(&mut self, now: LocalTime, outbox: &mut Outbox) {
        if now >= self.burst_ends {
            self.burst_ends = now.plus(Span::millis(1));
            self.sent_in_burst = 0;
        }
        let pause_max = self.pause_max();
        let first_pause = self.first_pause();
        // Each round ends a question, or sends it and sets its timer. `question_due` keeps the limit of a burst.
        while self.question_due() <= now {
            let Some((_, id)) = self.table.next_due() else { break };
            let Some(open) = self.table.open(id) else { break };
            let subject = open.subject;
            let to = ServerId::from_index(open.server).unwrap_or_default();
            if now >= open.deadline {
                // Later questions begin at the server that this one would have asked next. With timeouts shorter than
                // a pause, none would otherwise ever leave a dead server.
                self.preferred = open.server;
                self.expire(id);
                continue;
            }
            if !self.joins.needs_repeat(id) {
                // Pages are coming, so a loss among them is worth a quick repeat.
                open.pause = first_pause;
                let due = now.plus(open.pause).min(open.deadline);
                self.table.postpone_next(due);
                continue;
            }
            // The id on the wire depends on the server's instance, so that no reply from before a restore matches.
            let wire_id = self.tags.translate(to, id);
            open.send(to, wire_id, &mut self.buffer, outbox);
            let waited = open.note_sent(now, &mut self.watches, outbox);
            let is_unattended = !open.unattended.is_empty();
            if open.is_call && open.participants.len() > 1 && (is_unattended || waited >= ASK_OTHERS_AFTER) {
                open.ask_others(to, wire_id, &mut self.buffer, outbox);
            }
            if waited >= WARN_AFTER && now >= self.warn_at {
                self.overdue = Some(Overdue { subject, waited, is_unattended, reason: open.reason() });
                self.warn_at = now.plus(WARN_EVERY);
            }
            let due = open.schedule_repeat(now, to, pause_max, self.servers);
            self.table.postpone_next(due);
            self.sent_in_burst += 1;
        }
        self.request_pages(outbox);
    }

    /// Queues the questions for the pages that are next in turn.
    fn request_pages(&mut self, outbox: &mut Outbox) {
        while let Some(Window { question, server, pages }) = self.joins.next_window() {
            let open = self.table.open(question).expect("a join ends with its question");
            let wire_id = self.tags.translate(server, question);
            for page in pages {
                let subject = Subject { number: pages::number_of(page), ..open.subject };
                open.send_about(subject, server, wire_id, &mut self.buffer, outbox);
            }
        }
    }

    /// Pauses grow until a round of all servers takes `ROUND_NS`, or longer if so many questions would be a flood.
    #[inline(always)]
    fn pause_max(&self) -> Span {
        let share_of_round = ROUND_NS / self.servers as u64;
        let against_flood = self.table.open_count() as u64 * PAUSE_EACH_NS;
        Span::new(share_of_round.max(against_flood))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_to_a_slow_participant_are_not_repeated_and_a_fast_one_gets_short_pauses_back() {
        let mut questions = Questions::new(3, 0);
        let mut now = LocalTime::default();
        let mut pause_if_it_takes = |ms| {
            let ticket = Ticket::new(Default::default(), 0, [1]);
            let id = questions.ask(ticket, NodeId::new(1), 0, LocalTime::NEVER).unwrap();
            questions.poll(now, &mut Outbox::default());
            let pause = questions.due().since(now);
            let subject = questions.table.open(id).unwrap().subject;
            now = now.plus(Span::millis(ms));
            let reply = Relay { verb: Verb::Outcome, subject, asker: Asker { id, ..Asker::default() }, bytes: &[] };
            questions.on_reply(now, ServerId::default(), &reply);
            pause
        };
        assert_eq!([1, 60_000, 1].map(&mut pause_if_it_takes), [PAUSE_MIN; 3], "one outage changes nothing");
        assert!([40; 20].map(&mut pause_if_it_takes)[5..].iter().all(|pause| *pause > Span::millis(40)));
        assert_eq!([60_000; 20].map(&mut pause_if_it_takes)[19], FIRST_PAUSE_MAX);
        assert_eq!([1; 6].map(&mut pause_if_it_takes)[5], PAUSE_MIN);
    }
}
