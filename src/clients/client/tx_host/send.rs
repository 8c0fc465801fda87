//! Sends transactions with their data through a [`Client`].

use ordain_session::retry_token::RetryToken;
use ordain_session::sans_io::{Ask, Handle};
use ordain_types::{NodeId, TxId};

use super::client::Client;
use super::open_calls::WaitFor;
use super::place::{Place, Sent};
use super::retry_id::SendId;
use super::send_error::SendError;

impl Client {
    /// Orders a transaction together with its data, and returns its certain place within
    /// [`Options::timeout`](crate::Options::timeout). Its participants get the data from the servers, by subscription.
    ///
    /// Take the id from [`Client::new_id`], and use it for every attempt.
    ///
    /// The data has at most 64,000 bytes, or less if the servers' `write.data_max` is lower. It is encrypted if the
    /// servers ask. The place lists no preceding transactions;
    /// [`Client::send_ask`] can ask for them.
    ///
    /// # Errors
    /// After some errors the transaction may still have been ordered: see [`SendError::is_undecided`].
    pub fn send(&mut self, id: impl SendId, participants: &[NodeId], data: &[u8]) -> Result<Place, SendError> {
        let (tx, token) = id.split();
        self.send_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, token)
    }

    /// Like [`Client::send`], with the token from before the transaction's first attempt ([`Client::retry_token`]).
    ///
    /// # Errors
    /// As [`Client::send`]. [`OrderError::InstanceChanged`](crate::OrderError::InstanceChanged) if the token is of an
    /// unrelated instance: get a new one.
    pub fn send_with(
        &mut self,
        token: RetryToken,
        tx: TxId,
        participants: &[NodeId],
        data: &[u8],
    ) -> Result<Place, SendError> {
        self.send_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, Some(token))
    }

    /// Like [`Client::send`] or [`Client::send_with`], and the place lists the predecessors that `ask` wants.
    ///
    /// # Errors
    /// As these.
    pub fn send_ask(&mut self, ask: &Ask<'_>, data: &[u8], token: Option<RetryToken>) -> Result<Place, SendError> {
        SendError::check(data)?;
        self.run_request(ask, data, token, WaitFor::Place)?.result
    }

    /// Queues a transaction with a copy of its data. The next [`Client::poll`] or [`Client::drive`] sends it, and
    /// [`Client::next_sent`] returns its result. Transactions in flight together are ordered in any order, unless
    /// the client is [in order](crate::Connector::in_order).
    ///
    /// # Errors
    /// The request was not queued: [`SendError::DataTooLong`], [`SendError::OutOfTurn`] or [`SendError::Submit`].
    /// [`SubmitError::Full`](crate::SubmitError::Full) is backpressure: see [`Client::held_back`].
    pub fn try_send(&mut self, ask: &Ask<'_>, data: &[u8]) -> Result<Handle, SendError> {
        SendError::check(data)?;
        self.check_not_out_of_turn(ask.tx)?;
        Ok(self.submit(ask, data, None)?)
    }

    /// Like [`Client::try_send`], with the token from before the transaction's first attempt.
    ///
    /// # Errors
    /// As [`Client::try_send`]. [`SubmitError::InstanceChanged`](crate::SubmitError::InstanceChanged) if the token is
    /// of another instance.
    pub fn try_send_with(&mut self, token: RetryToken, ask: &Ask<'_>, data: &[u8]) -> Result<Handle, SendError> {
        SendError::check(data)?;
        self.check_not_out_of_turn(ask.tx)?;
        Ok(self.submit(ask, data, Some(token))?)
    }

    /// Lets a client that is [in order](crate::Connector::in_order) go on after a failure. Collect all results first.
    /// Returns whether it had stopped.
    ///
    /// What you send from now on is ordered after all earlier transactions that ever get a place, undecided ones too.
    pub const fn resume(&mut self) -> bool {
        self.machine.resume()
    }

    /// For a queue in front of the client: a transaction has failed there, so later ones must not pass it.
    #[doc(hidden)]
    pub const fn stop(&mut self) {
        self.machine.stop();
    }

    /// Lets nothing that is queued be ordered after a restore that may have lost transactions.
    pub(crate) const fn tie_to_history(&mut self) {
        self.machine.tie_to_history();
    }

    pub(super) fn check_not_out_of_turn(&self, tx: TxId) -> Result<(), SendError> {
        if self.machine.is_stopped() { Err(self.in_context(tx, SendError::OutOfTurn)) } else { Ok(()) }
    }

    /// An error of an attempt, with what this client knows of earlier ones.
    pub(crate) fn in_context(&self, tx: TxId, error: SendError) -> SendError {
        self.results.undecided.qualify(tx, error)
    }

    /// Collects the oldest result, however its request was submitted. `None` if there is none at the moment.
    pub fn next_sent(&mut self) -> Option<Sent> {
        self.results.done.pop_front()
    }
}
