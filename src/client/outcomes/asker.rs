//! The open questions of a client. Each is repeated, at one server after the other, until it ends (R-OUTCOME).
//!
//! **Why a majority refuses.** One server may have older rights, or belong to another cluster.
//! **Why the first pause adapts.** A busy participant answers late. Repeating all its questions would slow it further.
//! **Limits**: [`OPEN_MAX`] questions and uncollected results; [`BURST`] questions a millisecond.
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, ServerId, ServerSet, Span, majority_of};
use ordain_wire::data::relay::{Asker, Relay, Subject, Verb};

use super::outbox::Outbox;
use super::{BACKOFF, OutcomeError, Ticket};

pub(super) const OPEN_MAX: usize = 1 << 20;
const BURST: usize = 1_024;
const FIRST_PAUSE_MAX: Span = Span::millis(100);
/// The pauses grow until a question takes this long to go round all servers.
const ROUND_NS: u64 = 750_000_000;
/// The longest pause is at least this for each open question, so that a participant's outage causes no flood.
const PAUSE_EACH_NS: u64 = 100_000;

#[derive(Debug)]
struct Open {
    subject: Subject,
    participants: Vec<u8>,
    due: LocalTime,
    deadline: LocalTime,
    /// When it first left.
    asked: Option<LocalTime>,
    pause: Span,
    /// The index of the server that is asked next.
    server: usize,
    forbidden: ServerSet,
    lost: ServerSet,
    /// The servers that said so when they were last asked.
    unattended: ServerSet,
}

#[derive(Debug, Default)]
pub(super) struct Questions {
    open: HashMap<u32, Open>,
    /// The questions that have yet to leave, oldest first, and when the others are repeated.
    new: VecDeque<u32>,
    timers: BTreeSet<(LocalTime, u32)>,
    pub(super) ended: BTreeMap<u32, Result<Vec<u8>, OutcomeError>>,
    last_id: u32,
    servers: usize,
    /// The server that brought the last outcome.
    preferred: usize,
    /// How long outcomes have lately taken.
    usual: Span,
    /// When this millisecond ends, and how many questions have left in it.
    burst: (LocalTime, usize),
}

impl Questions {
    pub(super) fn new(servers: usize, seed: u64) -> Self {
        Self { servers, preferred: usize::from(seed.to_le_bytes()[0]) % servers, ..Self::default() }
    }

    pub(super) fn ask(
        &mut self,
        ticket: &Ticket,
        participant: NodeId,
        number: u8,
        deadline: LocalTime,
    ) -> Result<u32, OutcomeError> {
        ticket.check_names(participant)?;
        if self.open.len() + self.ended.len() == OPEN_MAX {
            return Err(OutcomeError::Full);
        }
        let mut ids = (1..).map(|step| self.last_id.wrapping_add(step));
        let id = ids.find(|id| !self.open.contains_key(id) && !self.ended.contains_key(id)).unwrap_or_default();
        let subject = Subject { participant, landmark: ticket.landmark, number };
        let participants = ticket.participants.iter().flat_map(|id| id.get().to_le_bytes()).collect();
        let ((due, asked, forbidden, lost, unattended), server) = (Default::default(), self.preferred);
        let pause = self.first_pause();
        let open = Open { subject, participants, due, deadline, asked, pause, server, forbidden, lost, unattended };
        self.open.insert(id, open);
        self.new.push_back(id);
        self.last_id = id;
        Ok(id)
    }

    fn first_pause(&self) -> Span {
        Span::new(4 * self.usual.get()).clamp(BACKOFF.0, FIRST_PAUSE_MAX)
    }

    /// A late outcome may be due to a loss or an outage, so the estimate rises slowly and falls fast.
    fn note_wait(&mut self, took: Span) {
        let (usual, took) = (self.usual.get(), took.min(self.first_pause()).get());
        self.usual = Span::new(if took > usual { usual + (took - usual) / 8 } else { usual.midpoint(took) });
    }

    pub(super) fn cancel(&mut self, id: u32) {
        self.ended.remove(&id);
        self.close(id);
    }

    fn close(&mut self, id: u32) {
        let Some(open) = self.open.remove(&id) else { return };
        if open.asked.is_some() {
            self.timers.remove(&(open.due, id));
        } else if let Some(at) = self.new.iter().rposition(|new| *new == id) {
            self.new.remove(at);
        }
    }

    fn end(&mut self, id: u32, result: Result<Vec<u8>, OutcomeError>) {
        self.close(id);
        self.ended.insert(id, result);
    }

    pub(super) fn fail_all(&mut self, error: impl Fn() -> OutcomeError) {
        self.timers.clear();
        self.new.clear();
        self.ended.extend(std::mem::take(&mut self.open).into_keys().map(|id| (id, Err(error()))));
    }

    pub(super) fn on_reply(&mut self, now: LocalTime, from: ServerId, reply: &Relay<'_>) {
        let id = reply.asker.id;
        let Some(open) = self.open.get_mut(&id).filter(|open| open.subject == reply.subject) else { return };
        let (servers, error) = match reply.verb {
            Verb::Outcome => {
                let took = now.since(open.asked.unwrap_or(now));
                self.note_wait(took);
                self.preferred = from.index();
                return self.end(id, Ok(reply.bytes.to_vec()));
            }
            Verb::Forbidden => (&mut open.forbidden, Some(OutcomeError::Forbidden)),
            Verb::Lost => (&mut open.lost, Some(OutcomeError::Lost)),
            _ => (&mut open.unattended, None),
        };
        servers.insert(from);
        if let Some(error) = error.filter(|_| servers.len() >= majority_of(self.servers)) {
            self.end(id, Err(error));
        }
    }

    pub(super) fn due(&self) -> LocalTime {
        let repeat_at = self.timers.first().map_or(LocalTime::NEVER, |(due, _)| *due);
        let due = if self.new.is_empty() { repeat_at } else { LocalTime::default() };
        if self.burst.1 == BURST { due.max(self.burst.0) } else { due }
    }

    pub(super) fn poll(&mut self, now: LocalTime, outbox: &mut Outbox) {
        if now >= self.burst.0 {
            self.burst = (now.plus(Span::millis(1)), 0);
        }
        let longest = Span::new((ROUND_NS / self.servers as u64).max(self.open.len() as u64 * PAUSE_EACH_NS));
        while self.due() <= now
            && let Some(id) = self.new.pop_front().or_else(|| self.timers.pop_first().map(|(_, id)| id))
            && let Some(open) = self.open.get_mut(&id)
        {
            let (subject, to) = (open.subject, ServerId::from_index(open.server).unwrap_or_default());
            if now >= open.deadline {
                let unattended = (!open.unattended.is_empty()).then_some(subject.participant);
                // With timeouts shorter than a pause, no question would ever leave a dead server.
                self.preferred = open.server;
                // It has left its queue already.
                open.asked.get_or_insert(now);
                self.end(id, Err(unattended.map_or(OutcomeError::Timeout, OutcomeError::Unattended)));
                continue;
            }
            let asker = Asker { id, ..Asker::default() };
            outbox.push(to, Relay { verb: Verb::Ask, subject, asker, bytes: &open.participants });
            if open.asked.is_some() {
                outbox.note_repeat(now);
            }
            open.asked.get_or_insert(now);
            open.unattended.remove(to);
            open.due = if Fix::AskAgain.is_undone() { open.deadline } else { now.plus(open.pause).min(open.deadline) };
            (open.pause, open.server) =
                (Span::new(2 * open.pause.get()).min(longest), (open.server + 1) % self.servers);
            self.timers.insert((open.due, id));
            self.burst.1 += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_to_a_slow_participant_are_not_repeated_and_a_fast_one_gets_short_pauses_back() {
        let (mut questions, mut now) = (Questions::new(3, 0), LocalTime::default());
        let mut pause_if_it_takes = |ms| {
            let ticket = Ticket::new(Default::default(), 0, [1]);
            let id = questions.ask(&ticket, NodeId::new(1), 0, LocalTime::NEVER).unwrap();
            questions.poll(now, &mut Outbox::default());
            let (pause, subject) = (questions.due().since(now), questions.open[&id].subject);
            now = now.plus(Span::millis(ms));
            let reply = Relay { verb: Verb::Outcome, subject, asker: Asker { id, ..Asker::default() }, bytes: &[] };
            questions.on_reply(now, ServerId::default(), &reply);
            pause
        };
        assert_eq!([1, 60_000, 1].map(&mut pause_if_it_takes), [BACKOFF.0; 3], "one outage changes nothing");
        assert!([40; 20].map(&mut pause_if_it_takes)[5..].iter().all(|pause| *pause > Span::millis(40)));
        assert_eq!([60_000; 20].map(&mut pause_if_it_takes)[19], FIRST_PAUSE_MAX);
        assert_eq!([1; 6].map(&mut pause_if_it_takes)[5], BACKOFF.0);
    }
}
