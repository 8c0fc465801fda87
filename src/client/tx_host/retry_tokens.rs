//! Retry tokens in a [`Client`]: those that the program passes, and those that the client keeps by itself.
//!
//! **Why it keeps them.** A program retries by calling `order` with the same id. That call must carry the number of the
//! first attempt.
//! **Limits**: [`TOKENS_MAX`] transactions. Beyond that the oldest token is dropped and counted: refusing requests
//! instead would stop a program that never retries.

use std::collections::{HashMap, HashSet, VecDeque};

use ordain_os::clock;
use ordain_os::simulated::Fix;
use ordain_types::{LocalTime, TxId};

use super::{Client, IN_FLIGHT_MAX, OrderError, SendError, SubmitError};
use crate::retry_token::RetryToken;

/// All requests in flight may end undecided together.
const TOKENS_MAX: usize = IN_FLIGHT_MAX;

/// The tokens of transactions that ended undecided. It takes memory only once one has.
#[derive(Debug, Default)]
pub(super) struct Undecided {
    tokens: HashMap<TxId, RetryToken>,
    by_age: VecDeque<TxId>,
    /// Those that were refused because of a restore or a rollback.
    pub(super) lost: HashSet<TxId>,
    dropped: u64,
}

impl Undecided {
    /// Keeps a token, unless the transaction has an earlier one.
    pub(super) fn keep(&mut self, tx: TxId, token: RetryToken) {
        let kept = self.tokens.entry(tx).or_insert_with(|| {
            self.by_age.push_back(tx);
            token
        });
        if token.order() < kept.order() {
            *kept = token;
        }
        if self.by_age.len() > TOKENS_MAX
            && let Some(oldest) = self.by_age.pop_front()
        {
            self.tokens.remove(&oldest);
            self.lost.remove(&oldest);
            self.dropped += 1;
        }
    }

    /// Keeps an error from saying "not ordered" of a transaction that has ended undecided before.
    #[cold]
    pub(super) fn qualify(&self, tx: TxId, error: SendError) -> SendError {
        // These speak of all attempts.
        let is_general = matches!(
            error,
            SendError::Order(OrderError::TxDiffers | OrderError::InstanceChanged(_))
                | SendError::Submit(SubmitError::InstanceChanged(_))
        );
        let misleads = !error.is_undecided() && !is_general && self.tokens.contains_key(&tx);
        if misleads { SendError::StillUndecided(Box::new(error)) } else { error }
    }

    /// Forgets the tokens of an instance that is over.
    pub(super) fn clear(&mut self) {
        self.tokens.clear();
        self.by_age.clear();
        self.lost.clear();
    }

    /// Lets the transactions whose loss the program has accepted be sent as new ones.
    pub(super) fn forget_lost(&mut self) {
        let lost = std::mem::take(&mut self.lost);
        self.tokens.retain(|tx, _| !lost.contains(tx));
        self.by_age.retain(|tx| !lost.contains(tx));
    }
}

impl Client {
    /// Gets a token for transactions that have not been attempted yet. Save it with their ids, and pass it to
    /// [`Client::send_with`] or [`Client::try_send_with`] for every attempt, including the first. If the client has been
    /// idle, this takes a round trip to a server.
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
    pub(super) fn token_by(&mut self, deadline: LocalTime) -> Result<Option<RetryToken>, OrderError> {
        if let Some(to) = self.results.changed {
            return Err(OrderError::InstanceChanged(to));
        }
        match self.try_retry_token() {
            None if clock::monotonic() >= deadline => Err(self.no_session()),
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

    /// Keeps the token of a request whose end the program will not learn.
    pub(super) fn keep_token(&mut self, tx: TxId, token: RetryToken) {
        if self.machine.continues(token.instance()) {
            self.results.undecided.keep(tx, token);
        }
    }

    /// The earlier of the token that the program passes and the one that is kept.
    pub(super) fn earliest(&self, tx: TxId, given: Option<RetryToken>) -> Option<RetryToken> {
        match (given, self.retry_token_of(tx).filter(|_| !Fix::KeepToken.is_undone())) {
            (Some(given), Some(kept)) if kept.instance() == given.instance() && kept.order() < given.order() => {
                Some(kept)
            }
            // A token from before a restore is earlier than any from after it.
            (Some(given), Some(kept)) if given.instance() == self.instance() && kept.instance() != self.instance() => {
                Some(kept)
            }
            (given, kept) => given.or(kept),
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Instance, OrderNo};

    use super::*;

    #[test]
    fn the_earliest_token_is_kept_and_the_oldest_transaction_is_evicted() {
        let tx = |number: usize| TxId::new((number as u128).to_le_bytes());
        let token = |order| RetryToken::new(Instance::new(1), OrderNo::new(order));
        let mut undecided = Undecided::default();
        [7, 5, 9].into_iter().for_each(|order| undecided.keep(tx(0), token(order)));
        (1..TOKENS_MAX).for_each(|number| undecided.keep(tx(number), token(10)));
        assert_eq!((undecided.tokens.get(&tx(0)), undecided.dropped), (Some(&token(5)), 0));
        undecided.keep(tx(TOKENS_MAX), token(11));
        assert_eq!((undecided.tokens.get(&tx(0)), undecided.tokens.len(), undecided.dropped), (None, TOKENS_MAX, 1));
    }
}
