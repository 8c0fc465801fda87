//! Makes retries idempotent: each request carries an order number from before its transaction's first attempt
//! ([`ordain_wire::since`]).
//!
//! **Which number.** The caller's, or else the latest that this client knows when the request is first sent.
//! **Why it must be recent.** The servers also refuse a new transaction if they have forgotten ids after its number. A
//! busy client learns numbers from its answers. One that has learnt none for [`FRESH`] first probes all servers with an
//! OPEN, which costs them no memory, and sends no request until one replies. The local clock decides only when to
//! probe.
//! **Invariants.** A request's number never changes. Servers that do not support it are neither sent it nor waited for.

use ordain_types::{LocalTime, OrderNo, ServerId, ServerSet, Span, Timestamp};
use ordain_wire::BodyWriter;
use ordain_wire::client::Open;
use ordain_wire::history::Landmark;

use super::{Ask, Handle, LEVELS, Machine, SubmitError, backoff};
use crate::channel::CLEAR_TTL;
use crate::retry_token::RetryToken;

/// How long a number is used before a newer one is needed.
const FRESH: Span = Span::millis(100);
/// A slower reply may have waited in the socket of a program that was idle, so its number is not recent.
/// Distant servers get more time.
const PROMPT: Span = Span::millis(250);
/// The same for the reply that requests wait for. It is longer than any round trip that a client works with.
const AWAITED: Span = Span::secs(2);
/// The low half of the nonce of an OPEN that asks only for a number. Other OPENs have their session there.
const NO_SESSION: u64 = u32::MAX as u64;

/// An OPEN that asks for the latest order number.
#[derive(Clone, Copy, Debug)]
struct Probe {
    nonce: u64,
    began: LocalTime,
    retry_at: LocalTime,
    attempts: u8,
    unsent: ServerSet,
    refused: ServerSet,
}

#[derive(Debug, Default)]
pub(super) struct LatestOrder {
    /// Never below the landmark's number, since it alone is compared with the cut of a restore.
    pub(super) last: OrderNo,
    /// The newest transaction known.
    pub(super) landmark: Landmark,
    /// There was a silence, and no server has confirmed the landmark since.
    pub(super) is_doubted: bool,
    /// When the last request that was answered had been sent. Its answer may have waited in the socket for long.
    asked: LocalTime,
    /// An earlier landmark, after which the order may have paused. The next OPEN asks about it.
    pub(super) unchecked: Option<Landmark>,
    /// A server has opened a session.
    pub(super) has_opened: bool,
    fresh_until: LocalTime,
    /// [`PROMPT`], for the server that was heard last.
    prompt: Span,
    /// Requests carry their number: a server supports it, or the caller has passed one.
    pub(super) is_enabled: bool,
    probe: Option<Probe>,
    /// The nonce of the latest probe, kept after its first reply.
    nonce: Option<u64>,
    /// Nobody waits for a number after this time.
    wanted_until: LocalTime,
}

impl LatestOrder {
    /// Records a certain number from the reply to a request that was sent at `sent`.
    #[inline]
    pub(super) fn on_order(&mut self, now: LocalTime, sent: LocalTime, order: OrderNo) {
        // The answer to a retry may carry an old number.
        if order >= self.last {
            (self.last, self.asked) = (order, sent);
            if now.since(sent) < self.prompt {
                self.mark_fresh(now);
            }
        }
    }

    /// Records a certain answer.
    #[inline(always)]
    pub(super) fn on_answer(&mut self, answered: Landmark) {
        if answered.order > self.landmark.order {
            (self.landmark, self.is_doubted) = (answered, false);
        }
    }

    /// Looks at an answer for which no server has checked the landmark. Returns a landmark that it proves lost.
    pub(super) fn on_unchecked_answer(&mut self, order: OrderNo, ts: Timestamp) -> Option<Landmark> {
        let is_long_before = |known: Landmark| known.is_before(Timestamp::new(ts.get().saturating_sub(FRESH.get())));
        if self.landmark != Landmark::NONE && is_long_before(self.landmark) {
            self.unchecked = Some(self.landmark);
        }
        self.unchecked.filter(|known| order <= known.order && is_long_before(*known))
    }

    /// A server that has come as far as `newest` has the landmark.
    pub(super) fn confirm(&mut self, newest: Landmark) {
        if std::mem::take(&mut self.is_doubted) {
            // It has not confirmed a higher number that came without a landmark, and reports its own next.
            self.last = self.landmark.order;
        }
        self.on_answer(newest);
        // The OPENED that follows is ignored if another server's came first.
        self.last = self.last.max(newest.order);
    }

    /// Whether requests that are sent now must name the landmark.
    #[inline]
    pub(super) fn check_silence(&mut self, now: LocalTime) -> bool {
        self.is_doubted |= now.since(self.asked) >= FRESH;
        self.is_doubted
    }

    /// The server whose datagram is being read usually answers within this time.
    pub(super) fn expect_within(&mut self, usual: Span) {
        self.prompt = PROMPT.max(usual);
    }

    fn mark_fresh(&mut self, now: LocalTime) {
        (self.fresh_until, self.probe) = (now.plus(FRESH), None);
    }

    /// Forgets the numbers of an instance that is over.
    pub(super) fn forget(&mut self) {
        (self.last, self.landmark, self.unchecked, self.fresh_until) = Default::default();
    }

    /// Whether an OPEN with this nonce asks only for a number.
    pub(super) const fn is_probe(nonce: u64) -> bool {
        nonce & NO_SESSION == NO_SESSION
    }

    pub(super) fn is_latest_probe(&self, nonce: u64) -> bool {
        self.nonce == Some(nonce)
    }

    /// Handles the reply to a probe. A server of an older release reports no number; while it is a member, none is
    /// needed.
    pub(super) fn on_reply(&mut self, now: LocalTime, nonce: u64, order: Option<OrderNo>) {
        self.last = self.last.max(order.unwrap_or_default());
        if let Some(probe) = self.probe.filter(|probe| probe.nonce == nonce && now.since(probe.began) < AWAITED) {
            self.asked = probe.began;
            self.mark_fresh(now);
        }
    }

    pub(super) fn refused(&mut self, server: ServerId) {
        self.probe.iter_mut().for_each(|probe| probe.refused.insert(server));
    }

    /// Whether requests wait for a number. If all servers refuse the probe, the requests are sent and get their own
    /// refusals.
    #[inline]
    pub(super) fn blocks_requests(&self, servers: usize) -> bool {
        self.probe.is_some_and(|probe| probe.refused != ServerSet::all(servers))
    }

    #[inline]
    pub(super) fn is_unsent(&self, server: ServerId) -> bool {
        self.probe.is_some_and(|probe| probe.unsent.contains(server))
    }

    /// When the probe is repeated.
    pub(super) fn due(&self) -> Option<LocalTime> {
        self.probe.map(|probe| probe.retry_at)
    }
}

impl Machine {
    /// A token for a transaction that has not been attempted yet. `None` while the client asks the servers for one:
    /// call again after the next datagram.
    pub fn retry_token(&mut self, now: LocalTime) -> Option<RetryToken> {
        let is_known = self.ensure_recent(now) && self.sessions.open() > 0;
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
