//! The open questions of a client. Each is repeated, at one server after the other, until it ends (R-OUTCOME).
//!
//! **Why a majority refuses.** One server may have older rights, or belong to another cluster.
//! **Limits**: [`OPEN_MAX`] questions and uncollected results; [`BURST`] questions a millisecond.
use std::collections::{BTreeMap, BTreeSet};

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, ServerId, ServerSet, Span, majority_of};
use ordain_wire::data::relay::{Asker, Relay, Subject, Verb};

use super::outbox::Outbox;
use super::{BACKOFF, OutcomeError, Ticket};

pub(super) const OPEN_MAX: usize = 1 << 20;
const BURST: usize = 256;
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
    open: BTreeMap<u32, Open>,
    timers: BTreeSet<(LocalTime, u32)>,
    pub(super) ended: BTreeMap<u32, Result<Vec<u8>, OutcomeError>>,
    last_id: u32,
    servers: usize,
    /// The server that brought the last outcome.
    preferred: usize,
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
        let ((due, forbidden, lost, unattended), pause, server) = (Default::default(), BACKOFF.0, self.preferred);
        self.open.insert(id, Open { subject, participants, due, deadline, pause, server, forbidden, lost, unattended });
        self.timers.insert((due, id));
        self.last_id = id;
        Ok(id)
    }

    pub(super) fn cancel(&mut self, id: u32) {
        self.ended.remove(&id);
        if let Some(open) = self.open.remove(&id) {
            self.timers.remove(&(open.due, id));
        }
    }

    fn end(&mut self, id: u32, result: Result<Vec<u8>, OutcomeError>) {
        self.cancel(id);
        self.ended.insert(id, result);
    }

    pub(super) fn fail_all(&mut self, error: impl Fn() -> OutcomeError) {
        self.timers.clear();
        self.ended.extend(std::mem::take(&mut self.open).into_keys().map(|id| (id, Err(error()))));
    }

    pub(super) fn on_reply(&mut self, from: ServerId, reply: &Relay<'_>) {
        let id = reply.asker.id;
        let Some(open) = self.open.get_mut(&id).filter(|open| open.subject == reply.subject) else { return };
        let (servers, error) = match reply.verb {
            Verb::Outcome => {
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
        let due = self.timers.first().map_or(LocalTime::NEVER, |(due, _)| *due);
        if self.burst.1 == BURST { due.max(self.burst.0) } else { due }
    }

    pub(super) fn poll(&mut self, now: LocalTime, outbox: &mut Outbox) {
        if now >= self.burst.0 {
            self.burst = (now.plus(Span::millis(1)), 0);
        }
        let longest = Span::new((ROUND_NS / self.servers as u64).max(self.open.len() as u64 * PAUSE_EACH_NS));
        while self.due() <= now
            && let Some((_, id)) = self.timers.pop_first()
            && let Some(open) = self.open.get_mut(&id)
        {
            let (subject, to) = (open.subject, ServerId::from_index(open.server).unwrap_or_default());
            if now >= open.deadline {
                let unattended = (!open.unattended.is_empty()).then_some(subject.participant);
                // With timeouts shorter than a pause, no question would ever leave a dead server.
                self.preferred = open.server;
                self.end(id, Err(unattended.map_or(OutcomeError::Timeout, OutcomeError::Unattended)));
                continue;
            }
            let asker = Asker { id, ..Asker::default() };
            outbox.push(to, Relay { verb: Verb::Ask, subject, asker, bytes: &open.participants });
            open.unattended.remove(to);
            open.due = if Fix::AskAgain.is_undone() { open.deadline } else { now.plus(open.pause).min(open.deadline) };
            (open.pause, open.server) =
                (Span::new(2 * open.pause.get()).min(longest), (open.server + 1) % self.servers);
            self.timers.insert((open.due, id));
            self.burst.1 += 1;
        }
    }
}
