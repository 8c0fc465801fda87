//! Makes retries idempotent: each request carries an order number from before its transaction's first attempt
//! ([`ordain_wire::since`]).
//!
//! **Which number.** The caller's, or else the latest that this client knows when the request is first sent.
//! **Why it must be recent.** The servers also refuse a new transaction if they have forgotten ids after its number. A
//! busy client learns numbers from its answers. One that has learnt none for
//! `FRESH` first probes all servers with an OPEN, which costs them no memory,
//! and sends no request until one replies. The local clock decides only when to probe.
//! **Invariants.** A request's number never changes. Servers that do not support it are neither sent it nor waited for.

use ordain_types::{LocalTime, ServerId, ServerSet};
use ordain_wire::BodyWriter;
use ordain_wire::client::Open;

use super::Machine;
use crate::channel::CLEAR_TTL;
use crate::retry_token::RetryToken;
use crate::sans_io::backoff::{LEVELS, backoff};
use crate::sans_io::latest_order::{AWAITED, NO_SESSION, Probe};
use crate::sans_io::types::{Ask, Handle, SubmitError};

impl Machine {
    /// A token for a transaction that has not been attempted yet. `None` while the client asks the servers for one:
    /// call again after the next datagram.
    pub fn retry_token(&mut self, now: LocalTime) -> Option<RetryToken> {
        if self.ensure_recent(now) { self.last_token() } else { None }
    }

    /// A token from what was last heard. It is as safe as a recent one, but reaches less far.
    pub(crate) fn last_token(&self) -> Option<RetryToken> {
        let is_known = self.sessions.open() > 0;
        is_known.then(|| self.before_loss.unwrap_or(self.token_since(self.latest.last)))
    }

    /// Like [`Machine::submit`], with a token from before the transaction's first attempt, which may be this one.
    ///
    /// # Errors
    /// As [`Machine::submit`]. [`SubmitError::InstanceChanged`] if the token is neither of this instance nor
    /// of one that it continues.
    pub fn submit_with(&mut self, now: LocalTime, ask: &Ask<'_>, token: RetryToken) -> Result<Handle, SubmitError> {
        if !self.continues(token.instance()) && self.sessions.open() > 0 {
            return Err(SubmitError::InstanceChanged(self.instance));
        }
        let has_question = self.latest.unchecked.is_some() && now >= self.latest.fresh_until;
        if self.latest.is_enabled && (has_question || self.may_have_missed_encryption(now)) {
            self.start_probe(now);
        }
        self.latest.is_enabled = true;
        let handle = self.submit_since(now, ask, Some(token.order()))?;
        if (token.instance(), token.landmark) != (self.instance, self.latest.landmark) {
            self.pool.set_token(handle.slot, token);
        }
        Ok(handle)
    }

    /// Whether the cluster may have come to require encryption while this client was idle. A probe finds that out.
    fn may_have_missed_encryption(&self, now: LocalTime) -> bool {
        now.since(self.latest.fresh_until) >= CLEAR_TTL && self.sessions.open() > 0 && !self.auth.channel.is_required()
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
        let before = latest.probe.filter(|probe| now.since(probe.began) < AWAITED);
        if before.is_some_and(|probe| now < probe.retry_at) {
            return;
        }
        let (nonce, began, attempts, refused) = match before {
            Some(Probe { nonce, began, attempts, refused, .. }) => (nonce, began, attempts + 1, refused),
            None => (random.u64(..) | NO_SESSION, now, 1, ServerSet::default()),
        };
        let (attempts, unsent) = (attempts.min(LEVELS), ServerSet::all(config.servers));
        let retry_at = now.plus(backoff(config.notice_min, attempts));
        latest.nonce = Some(nonce);
        latest.probe =
            (now < latest.wanted_until).then_some(Probe { nonce, began, retry_at, attempts, unsent, refused });
    }

    /// Writes the probe, if this server is still to be asked.
    pub(super) fn put_probe(&mut self, server: ServerId, body: &mut BodyWriter<'_>) {
        if let Some(probe) = self.latest.probe.as_mut().filter(|probe| probe.unsent.contains(server))
            && (Open { nonce: probe.nonce, name: &self.config.name }).put(body).is_ok()
        {
            probe.unsent.remove(server);
        }
    }
}
