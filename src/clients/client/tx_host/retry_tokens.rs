//! Retry tokens in a [`Client`]: those that the program passes, and those that the client keeps by itself.

use ordain_os::clock;
use ordain_session::retry_token::RetryToken;
use ordain_types::{LocalTime, TxId, mutate};

use super::client::Client;
use super::error::OrderError;
use super::retry_id::RetryId;

impl Client {
    /// Creates the id for a new transaction. Store it with the transaction, and pass it to every attempt: that makes
    /// a retry safe from any client, however late. If the client has been idle, this takes a round trip to a server.
    ///
    /// # Errors
    /// Why no server replied within the timeout.
    pub fn new_id(&mut self) -> Result<RetryId, OrderError> {
        self.retry_token().map(RetryId::random)
    }

    /// The tokens that this client keeps, each with its transaction.
    #[doc(hidden)]
    pub fn kept_tokens(&self) -> impl Iterator<Item = (TxId, RetryToken)> {
        self.results.undecided.tokens.iter().map(|(tx, token)| (*tx, *token))
    }

    /// Gets a token for ids that you derive yourself, and have not attempted yet. Save it with their ids, and pass it to
    /// [`Client::send_with`] or [`Client::try_send_with`] for every attempt, including the first. If the client has
    /// been idle, this takes a round trip to a server.
    ///
    /// # Errors
    /// Why no server replied within the timeout. Nothing was ordered.
    pub fn retry_token(&mut self) -> Result<RetryToken, OrderError> {
        let deadline = clock::monotonic().plus(self.timeout);
        loop {
            match self.token_by(deadline)? {
                Some(token) => return Ok(token),
                None => self.turn(deadline)?,
            }
        }
    }

    /// Like [`Client::retry_token`], without waiting. `None` until a server has replied: drive the client, and call
    /// again.
    pub fn try_retry_token(&mut self) -> Option<RetryToken> {
        self.machine.retry_token(clock::monotonic())
    }

    /// A token; `None` if the caller must wait for one, which it may until `deadline`.
    #[doc(hidden)]
    pub fn token_by(&mut self, deadline: LocalTime) -> Result<Option<RetryToken>, OrderError> {
        if let Some(to) = self.results.changed {
            return Err(OrderError::InstanceChanged(to));
        }
        match self.try_retry_token() {
            None if self.take_incompatibility() || clock::monotonic() >= deadline => Err(self.no_session()),
            token => Ok(token),
        }
    }

    /// The token that this client keeps for a transaction that ended [undecided](OrderError::is_undecided). Pass it on
    /// if another client is to retry.
    #[must_use]
    pub fn retry_token_of(&self, tx: TxId) -> Option<RetryToken> {
        self.results.undecided.tokens.get(&tx).copied()
    }

    /// How many kept tokens were dropped, because more than 65,536 transactions had ended undecided.
    #[must_use]
    pub const fn retry_tokens_dropped(&self) -> u64 {
        self.results.undecided.dropped
    }

    /// A token for [`Client::keep_token`], which asks no server. `None` without a session.
    #[doc(hidden)]
    #[must_use]
    pub fn last_token(&self) -> Option<RetryToken> {
        self.machine.last_token()
    }

    /// Keeps the token of a request whose end the program will not learn.
    #[doc(hidden)]
    pub fn keep_token(&mut self, tx: TxId, token: RetryToken) {
        if self.machine.continues(token.instance()) {
            self.results.undecided.keep(tx, token);
        }
    }

    /// The earlier of the token that the program passes and the one that is kept.
    pub(super) fn earliest(&self, tx: TxId, given: Option<RetryToken>) -> Option<RetryToken> {
        mutate!(KeepToken => return given);
        let Some(kept) = self.retry_token_of(tx) else { return given };
        let Some(given) = given else { return Some(kept) };
        let is_kept_earlier = if kept.instance() == given.instance() {
            kept.order() < given.order()
        } else {
            // A token from before a restore is earlier than any from after it.
            given.instance() == self.instance()
        };
        Some(if is_kept_earlier { kept } else { given })
    }
}
