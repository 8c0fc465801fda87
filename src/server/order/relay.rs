//! Passes questions for outcomes to a participant's responders, and their answers back (R-RELAY).
//!
//! **Why it keeps only addresses.** An asker repeats its question, at any server, and the participant stores the outcome.
//! **Limits**: [`ASKERS_MAX`] and [`RESPONDERS_MAX`] addresses, half of each for one principal; more are not served, and
//! counted. Of more than [`REPLICAS_MAX`] responders of one participant, each question goes to a random choice.
//! **Not here**: whether an asker belongs to the transaction, which only the responder still knows past retention.
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, NodeId, Participants, Principal, Span};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::data::relay::{Asker, Piece, Relay, Verb};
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
    participant: Option<NodeId>,
    to: Waiter,
    expires: LocalTime,
    /// The client reads all verbs.
    is_extended: bool,
}

impl Route {
    const fn key(&self) -> Key {
        (self.participant, self.to.reply.principal, self.to.reply.session.nonce)
    }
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
        self.rows.binary_search_by_key(&key, Route::key)
    }

    fn of(&self, id: NodeId) -> Range<usize> {
        self.rows.partition_point(|row| row.participant < Some(id))
            ..self.rows.partition_point(|row| row.participant <= Some(id))
    }

    /// Adds or renews a route. Returns false if there is no room.
    fn note(&mut self, now: LocalTime, participant: Option<NodeId>, to: Waiter, own: Asker) -> bool {
        let route = Route { participant, to, expires: now.plus(TTL), is_extended: own.nonce == Asker::EXTENDED.nonce };
        match self.find(route.key()) {
            Ok(at) => self.rows[at] = route,
            Err(at) if self.rows.len() < self.most && self.of_principal.get(&to.reply.principal) < self.most / 2 => {
                self.rows.insert(at, route);
                self.of_principal.add(to.reply.principal);
            }
            Err(_) => return false,
        }
        true
    }

    fn sweep(&mut self, now: LocalTime) {
        self.rows.extract_if(.., |row| row.expires <= now).for_each(|row| self.of_principal.remove(&row.key().1));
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
        let piece = Piece::read(outcome.bytes).ok().filter(|_| outcome.verb == Verb::Piece);
        let digest = piece.map_or_else(|| hasher.hash_one(outcome.bytes), |piece| piece.digest);
        let new = (hasher.hash_one(outcome.subject), digest);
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
        // An unasked outcome may overtake its transaction's delivery here. Its caller has the landmark from the order.
        let is_valid = fit == Fit::Held || (fit == Fit::Ahead && message.asker.id == 0);
        let reply = match message.verb {
            Verb::Ask => self.pass_question(message, fit, from),
            Verb::Watch => return self.pass_watch(message, from),
            _ if !self.guard.rights.may_respond(from.reply.principal, id) => {
                self.deny(from, Right::Act, id);
                Some(Verb::MayNotAct)
            }
            Verb::Listen if self.relays.responders.note(now.local, Some(id), from, message.asker) => Some(Verb::Listen),
            Verb::Outcome | Verb::Piece | Verb::Forbidden | Verb::Watched if is_valid => {
                return self.pass_answer(message);
            }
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
        if fit == Fit::Lost || !self.relays.askers.note(self.now, None, from, question.asker) {
            self.metrics.outcomes_refused.add(1);
            return (fit == Fit::Lost).then_some(Verb::Lost);
        }
        let readable = readable.map(|id| id.get().to_le_bytes());
        let is_passed = self.pass_to_responders(Relay { bytes: readable.as_slice().as_flattened(), ..question }, from);
        self.metrics.outcomes_asked.add(1);
        self.metrics.outcomes_unattended.add((!is_passed).into());
        (!is_passed).then_some(Verb::Unattended)
    }

    /// A watch only saves questions, so nobody is told if it is dropped. It would reach only some of a crowd.
    fn pass_watch(&mut self, watch: Relay<'_>, from: Waiter) {
        let id = watch.subject.participant;
        if self.guard.rights.to(Right::Write).names(from.reply.principal, id)
            && self.relays.responders.of(id).len() <= REPLICAS_MAX
            && self.relays.askers.note(self.now, None, from, Asker::EXTENDED)
        {
            self.pass_to_responders(watch, from);
        }
    }

    /// Returns whether any has got it.
    fn pass_to_responders(&mut self, message: Relay<'_>, from: Waiter) -> bool {
        let (id, mut is_passed) = (message.subject.participant, false);
        let asker = Asker { principal: from.reply.principal, nonce: from.reply.session.nonce, id: message.asker.id };
        let all = self.relays.responders.of(id);
        let dice = BuildHasherDefault::<DefaultHasher>::new().hash_one((self.now.get(), asker.id));
        let first = if all.len() > REPLICAS_MAX { usize::try_from(dice % all.len() as u64).unwrap_or(0) } else { 0 };
        for at in all.clone().skip(first).chain(all.take(first)).take(REPLICAS_MAX) {
            let Route { mut to, is_extended, .. } = self.relays.responders.rows[at];
            // An asker that repeats its question asks for short datagrams. The loss may have been on this path too.
            if usize::from(from.reply.room) == PAYLOAD_MIN {
                to.reply.room = from.reply.room;
            }
            if self.guard.rights.may_respond(to.reply.principal, id) && (is_extended || !message.verb.is_extended()) {
                self.relay(to, Relay { asker, ..message });
                is_passed = true;
            }
        }
        is_passed
    }

    fn pass_answer(&mut self, answer: Relay<'_>) {
        let is_outcome = matches!(answer.verb, Verb::Outcome | Verb::Piece);
        if is_outcome && self.relays.differs(&answer) {
            self.metrics.outcomes_differed.add(1);
            self.metrics.differing_participant.set(answer.subject.participant.get().into());
            self.metrics.differing_order.set(answer.subject.landmark.order.get());
        }
        let route = self.relays.askers.find((None, answer.asker.principal, answer.asker.nonce));
        let route = route.ok().map(|at| &self.relays.askers.rows[at]);
        let to = route.filter(|route| route.is_extended || !answer.verb.is_extended()).map(|route| route.to);
        if let Some(to) = to {
            self.relay(to, answer);
        }
        let is_first = answer.verb != Verb::Piece || Piece::read(answer.bytes).is_ok_and(|piece| piece.index == 0);
        self.metrics.outcomes_relayed.add((to.is_some() && is_outcome && is_first).into());
        self.metrics.outcomes_refused.add((to.is_none() || answer.verb == Verb::Forbidden).into());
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
    fn routes_are_limited_for_each_principal_and_expire() {
        let (mut routes, start) = (Routes::new(40), LocalTime::default());
        let mut note = |who, nonce| routes.note(start, None, client(who, nonce), Asker::EXTENDED);
        assert_eq!([1, 2, 3].map(|who| (0..30).filter(|nonce| note(who, *nonce)).count()), [20, 20, 0]);
        assert!(note(1, 0), "a renewal needs no room");
        routes.sweep(start.plus(TTL));
        assert!(routes.rows.is_empty());
    }
}
