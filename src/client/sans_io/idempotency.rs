//! The order number that a request names, so that no attempt at its transaction gets a second place
//! ([`crate::wire::since`]).
//!
//! **Which number.** The caller's, or else the last one that this client has learnt when the request is first sent.
//! **Why it must be recent.** The servers refuse a new transaction too, if they have forgotten ids after its number. A busy
//! client learns numbers from its answers. One that has learnt none for [`FRESH`] first asks all servers with an OPEN,
//! which costs them no memory, and sends no request until one replies. The local clock decides only when to ask.
//! **Invariants.** A request's number never changes. Servers that do not read it are neither told it nor waited for.

use super::in_flight::Servers;
use super::{Ask, Handle, LEVELS, Machine, SubmitError, pause};
use crate::client::retry_token::RetryToken;
use crate::types::{LocalTime, OrderNo, ServerId, Span};
use crate::wire::BodyWriter;
use crate::wire::client::Open;

/// How long a number is used before a newer one is needed.
const FRESH: Span = Span::millis(100);
/// A slower reply may have waited in the socket of a program that was idle, so its number is not recent.
/// Distant servers get more time.
const PROMPT: Span = Span::millis(250);
/// The same for the reply that requests wait for. It is longer than any round trip that a client works with.
const AWAITED: Span = Span::secs(2);
/// The low half of the nonce of an OPEN that asks only for a number. Other OPENs have their session there.
const NO_SESSION: u64 = u32::MAX as u64;

/// A question for the last number.
#[derive(Clone, Copy, Debug)]
struct Question {
    nonce: u64,
    began: LocalTime,
    again: LocalTime,
    attempts: u8,
    unsent: Servers,
    refused: Servers,
}

/// How far the order has come, as far as this client knows.
#[derive(Debug, Default)]
pub(super) struct Learnt {
    pub(super) last: OrderNo,
    fresh_until: LocalTime,
    /// [`PROMPT`], for the server that was heard last.
    prompt: Span,
    /// Requests name their number: a server reads it, or the caller has given one.
    pub(super) is_named: bool,
    question: Option<Question>,
    /// Of the latest question, also after its first reply.
    nonce: Option<u64>,
    /// Nobody waits for a number after this time.
    wanted_until: LocalTime,
}

impl Learnt {
    /// Takes a certain number from the reply to what was `sent` then.
    #[inline]
    pub(super) fn take(&mut self, now: LocalTime, sent: LocalTime, order: OrderNo) {
        // The answer to a retry may be a place of long ago.
        if order >= self.last {
            self.last = order;
            if now.since(sent) < self.prompt {
                self.refresh(now);
            }
        }
    }

    /// The server whose datagram is being read usually answers within this time.
    pub(super) fn expect_within(&mut self, usual: Span) {
        self.prompt = PROMPT.max(usual);
    }

    fn refresh(&mut self, now: LocalTime) {
        (self.fresh_until, self.question) = (now.plus(FRESH), None);
    }

    /// Forgets the numbers of an instance that is over.
    pub(super) fn forget(&mut self) {
        (self.last, self.fresh_until) = Default::default();
    }

    /// Whether an OPEN with this nonce asks only for a number.
    pub(super) const fn is_question(nonce: u64) -> bool {
        nonce & NO_SESSION == NO_SESSION
    }

    /// Whether the latest question had this nonce.
    pub(super) fn was_asked(&self, nonce: u64) -> bool {
        self.nonce == Some(nonce)
    }

    /// Takes the reply to a question. A server of an older build tells no number, and while it is a member none is needed.
    pub(super) fn replied(&mut self, now: LocalTime, nonce: u64, order: Option<OrderNo>) {
        self.last = self.last.max(order.unwrap_or_default());
        if self.question.is_some_and(|question| question.nonce == nonce && now.since(question.began) < AWAITED) {
            self.refresh(now);
        }
    }

    pub(super) fn refused(&mut self, server: ServerId) {
        self.question.iter_mut().for_each(|question| question.refused.add(server));
    }

    /// Whether requests wait for a number. If all servers refuse to tell one, the requests go and get their own refusals.
    #[inline]
    pub(super) fn holds_requests(&self, servers: usize) -> bool {
        self.question.is_some_and(|question| question.refused != Servers::all(servers))
    }

    #[inline]
    pub(super) fn asks(&self, server: ServerId) -> bool {
        self.question.is_some_and(|question| question.unsent.has(server))
    }

    /// When the question is repeated.
    pub(super) fn due(&self) -> Option<LocalTime> {
        self.question.map(|question| question.again)
    }
}

impl Machine {
    /// A token for a transaction that has not been attempted yet. `None` while the client asks the servers for one: call
    /// again after the next datagram.
    pub fn retry_token(&mut self, now: LocalTime) -> Option<RetryToken> {
        let is_known = self.want_recent(now) && self.sessions.open() > 0;
        is_known.then(|| RetryToken::new(self.instance, self.learnt.last))
    }

    /// Like [`Machine::submit`], with a token from before the transaction's first attempt, which may be this one.
    ///
    /// # Errors
    /// As [`Machine::submit`]. [`SubmitError::InstanceChanged`] if the token is of another instance.
    pub fn submit_with(&mut self, now: LocalTime, ask: &Ask<'_>, token: RetryToken) -> Result<Handle, SubmitError> {
        if token.instance() != self.instance && self.sessions.open() > 0 {
            return Err(SubmitError::InstanceChanged(self.instance));
        }
        self.learnt.is_named = true;
        self.submit_since(now, ask, Some(token.order()))
    }

    /// Returns whether the last number learnt is recent, and asks for another if not.
    #[inline]
    pub(super) fn want_recent(&mut self, now: LocalTime) -> bool {
        let is_recent = now < self.learnt.fresh_until;
        if !is_recent {
            self.ask_servers(now);
        }
        is_recent
    }

    /// Asks all servers for their last number and their instance, until one replies or requests time out.
    pub(super) fn ask_servers(&mut self, now: LocalTime) {
        self.learnt.wanted_until = now.plus(self.config.timeout);
        self.ask_number(now);
    }

    /// Asks all servers for their last number, unless the latest question may still be answered.
    #[cold]
    pub(super) fn ask_number(&mut self, now: LocalTime) {
        let Self { learnt, random, config, .. } = self;
        let before = learnt.question.filter(|question| now.since(question.began) < AWAITED);
        if before.is_some_and(|question| now < question.again) {
            return;
        }
        let (nonce, began, attempts, refused) = match before {
            Some(Question { nonce, began, attempts, refused, .. }) => (nonce, began, attempts + 1, refused),
            None => (random.u64(..) | NO_SESSION, now, 1, Servers::default()),
        };
        let (attempts, unsent) = (attempts.min(LEVELS), Servers::all(config.servers));
        let again = now.plus(pause(config.notice_min, attempts));
        learnt.nonce = Some(nonce);
        learnt.question =
            (now < learnt.wanted_until).then_some(Question { nonce, began, again, attempts, unsent, refused });
    }

    /// Writes the question, if this server is still to be asked.
    pub(super) fn put_question(&mut self, server: ServerId, body: &mut BodyWriter<'_>) {
        if let Some(question) = self.learnt.question.as_mut().filter(|question| question.unsent.has(server))
            && (Open { nonce: question.nonce, name: &self.config.name }).put(body).is_ok()
        {
            question.unsent.remove(server);
        }
    }
}
