//! Admission: a learner that has caught up gets its place back, through an epoch that names it.
//!
//! **Why a challenge.** A delayed JOIN may come from a process that is gone. So a member proposes only an incarnation
//! that recently echoed that member's nonce. The place must also be vacant, or its process must have left or be
//! suspected by the proposer. This keeps out a second process of a live server.
//! **Limits**: one incarnation a place; no admission within `epoch.min_gap` of the last change.
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, Sender, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, Span};
use crate::wire::peer::{Challenge, Join as JoinMessage};

/// How often a learner asks each member.
const ASK_EVERY: Span = Span::millis(5);
/// A nonce is replaced after this time, and stays valid for twice as long.
const NONCE_TTL: Span = Span::millis(500);
/// How far a joiner may lag behind, if there is no D to use for that.
const PROGRESS: Span = Span::millis(50);

/// A learner that has asked for a place.
#[derive(Clone, Copy, Debug)]
struct Joiner {
    inc: Incarnation,
    /// Entries it had delivered.
    pos: u64,
    at: LocalTime,
}

/// The pending requests for admission, by place.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Admission {
    /// The nonces that this server issued, with their creation times, and the nonces that peers issued to it.
    nonces: [(u64, LocalTime); SERVERS_MAX],
    theirs: [u64; SERVERS_MAX],
    joiners: [Option<Joiner>; SERVERS_MAX],
    ask_at: LocalTime,
    /// Two samples of (time, entries delivered here), the newer one first.
    progress: [(LocalTime, u64); 2],
    /// When the configuration was entered.
    changed: LocalTime,
}

impl<W: Copy> Replica<W> {
    /// Records that a configuration is being entered. Whoever else asked for a place that it fills must ask anew: that
    /// process has probably died, and must not replace the live one (S65).
    pub(crate) fn note_change(&mut self, now: Now, entered: &Configuration) {
        let admission = &mut self.state.promotion;
        admission.changed = now.local;
        if self.settings.plant.is(RemovedRule::KeepOldJoiners) {
            return;
        }
        let before = self.state.configuration.as_ref().map_or(&[][..], Configuration::incarnations);
        for place in (0..entered.servers()).filter(|place| before.get(*place) != entered.incarnations().get(*place)) {
            (admission.joiners[place], admission.nonces[place].0) = (None, 0);
            self.instance_loss.fill(place);
        }
    }

    /// When the configuration was entered.
    pub(crate) fn installed_at(&self) -> LocalTime {
        self.state.promotion.changed
    }

    /// Records this server's progress of about one D and a round trip ago. A learner that has reached it counts as caught up.
    pub(crate) fn note_progress(&mut self, now: Now) {
        let bound = self.bound().unwrap_or(PROGRESS);
        let [last, _] = self.state.promotion.progress;
        let ends = last.0.plus(bound);
        if now.local >= ends && now.local >= ends.plus(self.max_round_trip(now.local)) {
            self.state.promotion.progress = [(now.local, self.ledger.delivered()), last];
        }
    }

    /// A learner whose ledger is whole asks every member for its place.
    pub(crate) fn ask_admission(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if now.local < self.state.promotion.ask_at {
            return self.state.promotion.ask_at;
        }
        self.state.promotion.ask_at = now.local.plus(ASK_EVERY);
        for server in self.others() {
            let nonce = self.state.promotion.theirs[server.index()];
            let join =
                JoinMessage { inc: self.incarnation, nonce, pos: self.ledger.delivered(), terms: self.settings.terms };
            self.send(To::One(server), out, |body, _| {
                let fits = join.put(body);
                assert!(fits.is_ok(), "a JOIN must fit a datagram");
            });
        }
        self.state.promotion.ask_at
    }

    /// Handles CHALLENGE.
    pub(crate) fn on_challenge(&mut self, now: Now, from: ServerId, got: Challenge) {
        self.state.promotion.theirs[from.index()] = got.nonce;
        self.state.promotion.ask_at = now.local;
        self.seek_again(now, from, got.nonce);
    }

    /// Handles JOIN: records the joiner if it echoes a recent nonce, and otherwise challenges it.
    pub(crate) fn on_join(&mut self, now: Now, from: Sender, got: &JoinMessage, out: &mut impl Outbox<W>) {
        if !self.is_member() || got.inc != from.incarnation || self.refuses_settings(now, from, &got.terms, out) {
            return;
        }
        self.state.settings_exchange.on_offer(from, &got.terms);
        self.snapshot_taken(from);
        let place = from.server.index();
        let is_echo = self.is_echo(now, from.server, got.nonce);
        if is_echo {
            self.state.promotion.joiners[place] = Some(Joiner { inc: got.inc, pos: got.pos, at: now.local });
        }
        if !is_echo || now.local.since(self.state.promotion.nonces[place].1) >= NONCE_TTL {
            self.challenge(now, from.server, out);
        }
    }

    /// Whether `echoed` is the nonce recently sent to `server`.
    fn is_echo(&self, now: Now, server: ServerId, echoed: u64) -> bool {
        let (nonce, drawn) = self.state.promotion.nonces[server.index()];
        nonce != 0 && nonce == echoed && now.local.since(drawn).get() < 2 * NONCE_TTL.get()
    }

    /// Sends a server its nonce, after creating a new one if there is no recent one.
    pub(crate) fn challenge(&mut self, now: Now, server: ServerId, out: &mut impl Outbox<W>) {
        let (nonce, drawn) = &mut self.state.promotion.nonces[server.index()];
        if *nonce == 0 || now.local.since(*drawn) >= NONCE_TTL {
            (*nonce, *drawn) = (self.rng.u64(1..), now.local);
        }
        let nonce = *nonce;
        self.send(To::One(server), out, |body, _| {
            let fits = Challenge { nonce }.put(body);
            assert!(fits.is_ok(), "a CHALLENGE must fit a datagram");
        });
    }

    /// Whether `echoed` is the nonce recently sent to `server`. If so, invalidates the nonce.
    pub(crate) fn spends_nonce(&mut self, now: Now, server: ServerId, echoed: u64) -> bool {
        let is_echo = self.is_echo(now, server, echoed);
        if is_echo {
            self.state.promotion.nonces[server.index()].0 = 0;
        }
        is_echo
    }

    /// The nonce that `server` sent to this process; zero if none yet.
    pub(crate) fn nonce_of(&self, server: ServerId) -> u64 {
        self.state.promotion.theirs[server.index()]
    }

    /// The joiner for `place` and the earliest time to propose it, if it has caught up and its predecessor is gone.
    pub(crate) fn admissible(&self, now: Now, place: usize) -> Option<(Incarnation, LocalTime)> {
        let joiner = self.state.promotion.joiners.get(place).copied().flatten()?;
        let standing = self.state.configuration.as_ref()?.incarnation(ServerId::from_index(place)?)?;
        let vacant = standing.get() == 0 || (self.suspects() | self.state.reopening.left()) & (1 << place) != 0;
        let fresh = now.local.since(joiner.at) < NONCE_TTL;
        let caught_up = joiner.pos >= self.state.promotion.progress[1].1;
        let may = vacant && fresh && caught_up && joiner.inc != standing;
        may.then(|| (joiner.inc, self.state.promotion.changed.plus(self.settings.min_gap)))
    }
}
