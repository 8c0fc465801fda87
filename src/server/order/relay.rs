//! Passes questions for outcomes to a participant's responders, and their answers back (R-RELAY).
//!
//! **Why it keeps only addresses.** An asker repeats its question, at any server, and the participant stores the outcome.
//! **Limits**: [`ASKERS_MAX`] and [`RESPONDERS_MAX`] addresses, half of each for one principal; more are not served, and
//! counted. Of more than [`REPLICAS_MAX`] responders of one participant, the latest to renew get the questions.
//! **Not here**: whether an asker belongs to the transaction, which only the responder still knows past retention.
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, Participants, Principal, Span};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::data::relay::{Asker, Relay, Verb};
use ordain_wire::history::Fit;

use super::delivery_budget::LONGEST_ANSWER;
use super::{Now, Out, Replica, Waiter};
use crate::messages::Trust;
use crate::rights::Right;
use crate::rights::denials::Why;
use crate::tally::Tally;

const ASKERS_MAX: usize = 4_096;
const RESPONDERS_MAX: usize = 2_048;
const REPLICAS_MAX: usize = 16;
/// How long an address is kept, and how often old ones are removed.
const TTL: Span = Span::secs(3);
const SWEEP_EVERY: Span = Span::millis(250);
/// How many outcomes are remembered, as hashes, to notice replicas that differ.
const COMPARED: usize = 1_024;

const _: () = assert!(REPLICAS_MAX <= LONGEST_ANSWER, "a request has that much room for replies");

/// A responder's participant, and a client's principal and nonce.
type Key = (Option<NodeId>, Principal, u64);

struct Route {
    key: Key,
    to: Waiter,
    expires: LocalTime,
}

/// Sorted by key.
struct Routes {
    rows: Vec<Route>,
    of_principal: Tally<Principal>,
    most: usize,
}

impl Routes {
    fn new(most: usize) -> Self {
        Self { rows: Vec::with_capacity(most), of_principal: Tally::new(most), most }
    }

    fn find(&self, key: Key) -> Result<usize, usize> {
        self.rows.binary_search_by_key(&key, |row| row.key)
    }

    fn of(&self, id: NodeId) -> Range<usize> {
        self.rows.partition_point(|row| row.key.0 < Some(id))..self.rows.partition_point(|row| row.key.0 <= Some(id))
    }

    /// Adds or renews a route. Returns false if there is no room.
    fn note(&mut self, now: LocalTime, participant: Option<NodeId>, to: Waiter) -> bool {
        let route =
            Route { key: (participant, to.reply.principal, to.reply.session.nonce), to, expires: now.plus(TTL) };
        match self.find(route.key) {
            Ok(at) => self.rows[at] = route,
            Err(at) if self.rows.len() < self.most && self.of_principal.get(&to.reply.principal) < self.most / 2 => {
                self.rows.insert(at, route);
                self.of_principal.add(to.reply.principal);
            }
            Err(_) => return false,
        }
        let crowd = participant.map(|id| self.of(id)).filter(|replicas| replicas.len() > REPLICAS_MAX);
        if let Some(oldest) = crowd.and_then(|replicas| replicas.min_by_key(|at| self.rows[*at].expires)) {
            self.of_principal.remove(&self.rows.remove(oldest).key.1);
        }
        true
    }

    fn sweep(&mut self, now: LocalTime) {
        self.rows.extract_if(.., |row| row.expires <= now).for_each(|row| self.of_principal.remove(&row.key.1));
    }
}

pub(crate) struct Relays {
    askers: Routes,
    responders: Routes,
    sweep_at: LocalTime,
    /// Hashes of subjects and of their outcomes.
    passed: Box<[(u64, u64)]>,
}

impl Relays {
    pub(crate) const BYTES: usize =
        (ASKERS_MAX + RESPONDERS_MAX) * size_of::<(Route, Principal, usize)>() + COMPARED * size_of::<(u64, u64)>();

    pub(super) fn new() -> Box<Self> {
        let (askers, responders) = (Routes::new(ASKERS_MAX), Routes::new(RESPONDERS_MAX));
        Box::new(Self { askers, responders, sweep_at: LocalTime::default(), passed: vec![(0, 0); COMPARED].into() })
    }

    /// Forgets silent clients, and returns the number of responders.
    pub(super) fn sweep(&mut self, now: LocalTime) -> usize {
        if now >= self.sweep_at {
            self.sweep_at = now.plus(SWEEP_EVERY);
            self.askers.sweep(now);
            self.responders.sweep(now);
        }
        self.responders.rows.len()
    }

    /// Whether another outcome has lately passed for the same subject.
    fn differs(&mut self, outcome: &Relay<'_>) -> bool {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let new = (hasher.hash_one(outcome.subject), hasher.hash_one(outcome.bytes));
        let old = std::mem::replace(&mut self.passed[usize::try_from(new.0 % COMPARED as u64).unwrap_or(0)], new);
        old.0 == new.0 && old.1 != new.1
    }
}

impl Out {
    /// Handles a client's RELAY, which ingress has validated.
    #[cold]
    #[inline(never)]
    pub(super) fn on_relay(&mut self, replica: &mut Replica<Waiter>, now: Now, payload: &[u8], from: Waiter) {
        let (Ok(message), Trust::Proved) = (Relay::read(payload), from.reply.trust) else {
            return self.metrics.outcomes_refused.add(1);
        };
        let (id, landmark) = (message.subject.participant, message.subject.landmark);
        let fit = if Fix::RelayOwnHistory.is_undone() { Fit::Held } else { replica.ledger().fit(landmark) };
        // A lost ticket is no sign of a rollback: it may be from beyond the cut of a restore.
        if fit == Fit::Ahead {
            replica.note_fit(now, landmark, fit);
        }
        let reply = match message.verb {
            Verb::Ask => self.pass_question(message, fit, from),
            _ if !self.guard.rights.may_respond(from.reply.principal, id) => {
                self.deny(from, Right::Act, id);
                Some(Verb::MayNotAct)
            }
            Verb::Listen if self.relays.responders.note(now.local, Some(id), from) => Some(Verb::Listen),
            Verb::Outcome | Verb::Forbidden if fit == Fit::Held => return self.pass_answer(message),
            _ => return self.metrics.outcomes_refused.add(1),
        };
        if let Some(verb) = reply {
            self.relay(from, Relay { verb, bytes: &[], ..message });
        }
    }

    /// Returns what to tell the asker, if anything.
    fn pass_question(&mut self, question: Relay<'_>, fit: Fit, from: Waiter) -> Option<Verb> {
        let (id, principal, rights) = (question.subject.participant, from.reply.principal, &self.guard.rights);
        let readable = Participants::new(question.bytes).iter().find(|id| rights.to(Right::Read).names(principal, *id));
        if readable.is_none() && !rights.to(Right::Write).names(principal, id) {
            self.deny(from, Right::Read, id);
            return Some(Verb::Forbidden);
        }
        if fit == Fit::Lost || !self.relays.askers.note(self.now, None, from) {
            self.metrics.outcomes_refused.add(1);
            return (fit == Fit::Lost).then_some(Verb::Lost);
        }
        let asker = Asker { principal, nonce: from.reply.session.nonce, id: question.asker.id };
        let (readable, mut is_passed) = (readable.map(|id| id.get().to_le_bytes()), false);
        for at in self.relays.responders.of(id) {
            let mut to = self.relays.responders.rows[at].to;
            // An asker that repeats its question asks for short datagrams. The loss may have been on this path too.
            if usize::from(from.reply.room) == PAYLOAD_MIN {
                to.reply.room = from.reply.room;
            }
            if self.guard.rights.may_respond(to.reply.principal, id) {
                self.relay(to, Relay { asker, bytes: readable.as_slice().as_flattened(), ..question });
                is_passed = true;
            }
        }
        self.metrics.outcomes_asked.add(1);
        self.metrics.outcomes_unattended.add((!is_passed).into());
        (!is_passed).then_some(Verb::Unattended)
    }

    fn pass_answer(&mut self, answer: Relay<'_>) {
        if answer.verb == Verb::Outcome && self.relays.differs(&answer) {
            self.metrics.outcomes_differed.add(1);
            self.metrics.differing_participant.set(answer.subject.participant.get().into());
            self.metrics.differing_order.set(answer.subject.landmark.order.get());
        }
        let route = self.relays.askers.find((None, answer.asker.principal, answer.asker.nonce));
        if let Ok(at) = route {
            self.relay(self.relays.askers.rows[at].to, answer);
        }
        let is_relayed = route.is_ok() && answer.verb == Verb::Outcome;
        if is_relayed { &self.metrics.outcomes_relayed } else { &self.metrics.outcomes_refused }.add(1);
    }

    fn deny(&mut self, Waiter { reply, .. }: Waiter, right: Right, id: NodeId) {
        self.metrics.outcomes_refused.add(1);
        self.guard.denials.note(self.now, reply.principal, reply.address, Why::Lacks(right, Some(id)));
    }

    fn relay(&mut self, to: Waiter, message: Relay<'_>) {
        // It may be for another ingress than the one in which its request has room.
        if !self.replies.get_mut(usize::from(to.ingress)).is_some_and(|ring| ring.has_room(1)) {
            return self.metrics.outcomes_refused.add(1);
        }
        self.reply(to, self.instance, 0, |body| {
            let fits = message.put(body);
            debug_assert!(fits.is_ok(), "a RELAY fits every slot");
        });
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::SessionId;

    use super::*;
    use crate::messages::Reply;

    fn client(principal: u64, nonce: u64) -> Waiter {
        let session = SessionId { nonce, ..SessionId::default() };
        Waiter { ingress: 0, reply: Reply { principal: Principal::new(principal), session, ..Reply::default() } }
    }

    #[test]
    fn routes_are_limited_for_each_principal_and_participant_and_expire() {
        let (mut routes, start, id) = (Routes::new(40), LocalTime::default(), NodeId::new(7));
        let taken = [1, 2, 3].map(|who| (0..30).filter(|nonce| routes.note(start, None, client(who, *nonce))).count());
        assert_eq!(taken, [20, 20, 0]);
        assert!(routes.note(start, None, client(1, 0)), "a renewal needs no room");
        routes.sweep(start.plus(TTL));
        assert!((0..30).all(|nonce| routes.note(LocalTime::new(nonce), Some(id), client(1, nonce))));
        assert!(routes.rows.iter().map(|row| row.key.2).eq(14..30));
    }
}
