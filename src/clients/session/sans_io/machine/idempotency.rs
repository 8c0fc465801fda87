//! Makes retries idempotent: each request carries an order number from before its transaction's first attempt
//! ([`ordain_wire::since`]).
//!
//! **Which number.** The caller's, or else the latest that this client knows when the request is first sent.
//! **Why it must be recent.** The servers also refuse a new transaction if they have forgotten ids after its number. A
//! busy client learns numbers from its answers. One that has learnt none for
//! `FRESH` first probes all servers with an OPEN, which costs them no memory,
//! and sends no request until one replies. The local clock decides only when to probe.
//! **Invariants.** A request's number changes only if the servers have searched up to the new one (`lookups`), or if it
//! is a *late call*: one of which nobody can tell whether it has a place. If its participants all recognize a repeat themselves, it gets a recent number.

use ordain_types::{LocalTime, NodeId, OrderNo, Participants, ServerId, ServerSet};
use ordain_wire::BodyWriter;
use ordain_wire::client::Open;

use super::Machine;
use crate::channel::CLEAR_TTL;
use crate::retry_token::RetryToken;
use crate::sans_io::backoff::{LEVELS, backoff};
use crate::sans_io::in_flight::{InFlight, Queue, SecondPlace};
use crate::sans_io::latest_order::{AWAITED, NO_SESSION, Probe};
use crate::sans_io::types::{Ask, Handle, SubmitError};

impl Machine {
    /// A token for a transaction that has not been attempted yet. `None` while the client asks the servers for one:
    /// call again after the next datagram.
    pub fn retry_token(&mut self, now: LocalTime) -> Option<RetryToken> {
        let is_recent = self.ensure_recent(now);
        if is_recent { self.last_token() } else { None }
    }

    /// A token from what was last heard. It is as safe as a recent one, but reaches less far.
    #[must_use]
    pub fn last_token(&self) -> Option<RetryToken> {
        if self.sessions.open() == 0 {
            return None;
        }
        Some(self.before_loss.unwrap_or(self.token_since(self.latest.last)))
    }

    /// Like [`Machine::submit`], with a token from before the transaction's first attempt, which may be this one.
    ///
    /// # Errors
    /// As [`Machine::submit`]. [`SubmitError::InstanceChanged`] if the token is neither of this instance nor
    /// of one that it continues.
    pub fn submit_with(&mut self, now: LocalTime, ask: &Ask<'_>, token: RetryToken) -> Result<Handle, SubmitError> {
        // Until a session is open, the client may not know its instance or that one's ancestors.
        if !self.continues(token.instance()) && self.sessions.open() > 0 {
            return Err(SubmitError::InstanceChanged(self.instance));
        }
        if self.needs_probe_despite_token(now) {
            self.start_probe(now);
        }
        let handle = self.submit_since(now, ask, Some(token.order()))?;
        self.pool.get_mut(handle.slot).has_given_token = true;
        if token.instance() != self.instance || token.landmark != self.latest.landmark {
            // The token may be from before a restore or rollback. Keep it, so that each attempt names its landmark: the
            // transaction by which the servers can tell whether the token is of their history.
            self.pool.set_token(handle.slot, token);
        }
        let flight = self.pool.get(handle.slot);
        if flight.queue == Queue::Out {
            self.look_up_if_late(now, flight.asked, handle.slot);
        }
        Ok(handle)
    }

    /// Notes that a request which was just submitted is a call. If the servers refuse it as too late,
    /// [`Machine::next_late_call`] returns it.
    #[inline]
    pub fn mark_as_call(&mut self, handle: Handle) {
        if let Some(flight) = self.flight_of(handle) {
            flight.second_place = SecondPlace::IfAllAreServices;
        }
    }

    /// A call that the servers have refused as too late, with its token's number and its participants. It stays in
    /// flight until [`Machine::settle_late_call`], or its timeout.
    #[inline]
    pub fn next_late_call(&mut self) -> Option<(Handle, OrderNo, Vec<NodeId>)> {
        while let Some(handle) = self.late_calls.pop() {
            if self.flight_of(handle).is_some() {
                let since = self.token_of_late_call(handle.slot).map(|token| token.order()).unwrap_or_default();
                return Some((handle, since, Participants::new(self.pool.participants(handle.slot)).iter().collect()));
            }
        }
        None
    }

    /// Lets a late call go on if all of its participants are services. Otherwise it ends with the servers' refusal.
    pub fn settle_late_call(&mut self, handle: Handle, are_all_services: bool) {
        if let Some(flight) = self.flight_of(handle).filter(|flight| flight.second_place == SecondPlace::Asked) {
            flight.second_place = if are_all_services { SecondPlace::Allowed } else { SecondPlace::Never };
            // The next turn acts on it.
            self.order.due = Some(LocalTime::default());
        }
    }

    fn flight_of(&mut self, handle: Handle) -> Option<&mut InFlight> {
        let flight = self.pool.get_mut(handle.slot);
        (flight.generation == handle.generation && flight.queue != Queue::Nowhere).then_some(flight)
    }

    /// Whether a request of which nobody can tell whether it has a place stays in flight, because it is a call.
    #[cold]
    pub(super) fn keeps_late_call(&mut self, now: LocalTime, slot: u32) -> bool {
        let Some(token) = self.token_of_late_call(slot) else { return false };
        let flight = *self.pool.get(slot);
        if flight.second_place == SecondPlace::IfAllAreServices {
            self.pool.get_mut(slot).second_place = SecondPlace::Asked;
            self.late_calls.push(Handle { slot, generation: flight.generation });
        }
        let is_recent = self.ensure_recent(now);
        if flight.second_place != SecondPlace::Allowed || !is_recent {
            return true;
        }
        if self.latest.last <= token.order() {
            // The token's age is not the reason for the refusal. It may be from before a rollback.
            return false;
        }
        self.renew_since(slot, token);
        if self.order.is_on {
            self.renew_followers(slot);
        } else {
            self.renumber(slot);
        }
        true
    }

    /// The token of a call that may go on without it. A program must hear if a restore may have lost its call.
    fn token_of_late_call(&self, slot: u32) -> Option<RetryToken> {
        let flight = self.pool.get(slot);
        let token = self.pool.token(slot).or(flight.since.map(|since| self.token_since(since)))?;
        let may_be_lost = self.before_loss.is_some() || self.cut_for(token).is_some();
        (flight.second_place != SecondPlace::Never && !may_be_lost).then_some(token)
    }

    /// Gives a late call the latest number. It keeps its token, so that the servers still check that one's landmark.
    fn renew_since(&mut self, slot: u32, token: RetryToken) {
        self.forget_lateness(slot);
        self.pool.set_token(slot, token);
        let flight = self.pool.get_mut(slot);
        flight.since = Some(self.latest.last);
        flight.second_place = SecondPlace::Never;
        // If the call times out now, that refusal is not the reason.
        flight.last_refusal = None;
    }

    /// Renews the calls behind `head` that name only its participants. Each would otherwise be refused in its turn.
    fn renew_followers(&mut self, head: u32) {
        let services: Vec<_> = Participants::new(self.pool.participants(head)).iter().collect();
        let mut next = self.pool.ages.after(head);
        while let Some(slot) = next {
            next = self.pool.ages.after(slot);
            let names_only_those =
                Participants::new(self.pool.participants(slot)).iter().all(|id| services.contains(&id));
            let old_token = self.token_of_late_call(slot).filter(|token| token.order() < self.latest.last);
            if names_only_those && let Some(token) = old_token {
                self.renew_since(slot, token);
            }
        }
    }

    /// Whether to probe the servers before a request that brings its own token, and so needs no recent order number.
    #[inline(always)]
    fn needs_probe_despite_token(&self, now: LocalTime) -> bool {
        // `unchecked` is a transaction after which the order may have paused, as it does for a rollback. The probe asks
        // whether the servers still have that transaction.
        let must_rule_out_rollback = self.latest.unchecked.is_some() && now >= self.latest.fresh_until;
        must_rule_out_rollback || self.latest.needs_probe_amid_repeats(now) || self.may_have_missed_encryption(now)
    }

    /// Whether the cluster may have come to require encryption while this client was idle. A probe finds that out.
    fn may_have_missed_encryption(&self, now: LocalTime) -> bool {
        now.since(self.latest.fresh_until) >= CLEAR_TTL && self.sessions.open() > 0 && !self.auth.channel.encrypts()
    }

    /// Notes the number that a request with a token of its own has got.
    pub(super) fn note_answer_with_token(&mut self, now: LocalTime, answered: OrderNo) {
        self.latest.is_repeating = answered < self.latest.last;
        // Other requests probe as they are submitted. A reply that nobody waits for could go stale in the socket.
        let is_any_held = self.order.first_held.is_some();
        if is_any_held && self.latest.needs_probe_amid_repeats(now) {
            self.start_probe(now);
        }
    }

    /// Returns whether the last number learnt is recent, and asks for another if not.
    #[inline]
    pub(super) fn ensure_recent(&mut self, now: LocalTime) -> bool {
        let is_recent = now < self.latest.fresh_until;
        if !is_recent {
            self.start_probe(now);
        }
        is_recent
    }

    /// Asks all servers for their last number and their instance, until one replies or requests time out. A timeout
    /// that is shorter than the round trip must not end the wait, or no token would ever come.
    pub(super) fn start_probe(&mut self, now: LocalTime) {
        self.latest.check_silence(now);
        self.latest.wanted_until = now.plus(self.config.timeout.max(AWAITED));
        self.poll_probe(now);
    }

    /// Asks all servers for their last number, unless the latest probe may still be answered.
    #[cold]
    pub(super) fn poll_probe(&mut self, now: LocalTime) {
        let Self { latest, random, config, .. } = self;
        // `AWAITED` is a probe's lifetime. After it a reply would not be recent, so a new probe begins.
        let before = latest.probe.filter(|probe| now.since(probe.began) < AWAITED);
        if before.is_some_and(|probe| now < probe.retry_at) {
            return;
        }
        let unsent = ServerSet::all(config.servers);
        // A repetition keeps its nonce, so that a slow reply still counts.
        let mut probe = match before {
            Some(probe) => Probe { attempts: (probe.attempts + 1).min(LEVELS), unsent, ..probe },
            None => {
                // A probe is an OPEN whose nonce has `NO_SESSION` in the bits that otherwise name the session.
                let nonce = random.u64(..) | NO_SESSION;
                Probe { nonce, began: now, retry_at: now, attempts: 1, unsent, refused: ServerSet::default() }
            }
        };
        // The pauses between repetitions grow from the shortest failover timeout.
        probe.retry_at = now.plus(backoff(config.notice_min, probe.attempts));
        // The nonce outlives the probe, so that the replies of slower servers are still recognized as this client's.
        latest.nonce = Some(probe.nonce);
        // Probing ends once no request wants the number any more.
        latest.probe = (now < latest.wanted_until).then_some(probe);
    }

    /// Writes the probe, if this server is still to be asked.
    pub(super) fn put_probe(&mut self, server: ServerId, body: &mut BodyWriter<'_>) {
        let Some(probe) = self.latest.probe.as_mut().filter(|probe| probe.unsent.contains(server)) else { return };
        let open = Open { nonce: probe.nonce, name: &self.config.name };
        if open.put(body).is_ok() {
            probe.unsent.remove(server);
        }
    }
}
