//! Calls: transactions that end only once their first participant has given its result.
//!
//! A call is a request, and then a question ([`crate::outcomes`]) on the same socket. It takes the room of one request
//! until both have ended.
use std::error::Error;
use std::fmt;

use ordain_os::clock;
use ordain_types::{LocalTime, NodeId, TxId};

use super::client::Client;
use super::open_calls::Call;
use super::place::Sent;
use super::send_error::SendError;
use crate::outcomes::error::OutcomeError;
use crate::outcomes::sides::Sides;
use crate::retry_token::RetryToken;
use crate::sans_io::types::{Ask, Handle};

/// Why a call returned no result.
#[non_exhaustive]
pub enum CallError {
    /// The transaction got no place in time. [`SendError::is_undecided`] says whether it may have one.
    Send(SendError),
    /// The transaction has a place. After [`OutcomeError::Failed`] it has had no effect at that participant. After a
    /// timeout, call again with the same id.
    Outcome(OutcomeError),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(error) => write!(f, "{error}"),
            Self::Outcome(error) => write!(f, "{error}"),
        }
    }
}

impl Error for CallError {}

ordain_types::error_from!(CallError: Send(SendError), Outcome(OutcomeError));

ordain_types::debug_as_text!(CallError);

impl Sent {
    /// The result of a [call](Client::try_call). That of any other request is empty.
    ///
    /// # Errors
    /// If the transaction got no place, or its result did not come.
    pub fn into_result(self) -> Result<Vec<u8>, CallError> {
        self.result?;
        Ok(self.outcome.transpose()?.unwrap_or_default())
    }
}

/// # Calls
/// `docs/develop/services.md` is the guide.
impl Client {
    /// Orders a transaction, and returns the result that its first participant gives, all within
    /// [`Options::timeout`](crate::Options::timeout). A service applies an id once for as long as it keeps results, and
    /// a repeat returns the first result. The guide lists the cases in which a repeat also needs its retry token.
    ///
    /// # Errors
    /// If the transaction got no place, if the participant failed to apply it, or if its result did not come in time.
    pub fn call(&mut self, tx: TxId, participants: &[NodeId], data: &[u8]) -> Result<Vec<u8>, CallError> {
        self.call_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, None)?.into_result()
    }

    /// Like [`Client::call`], with the token from before the transaction's first attempt ([`Client::retry_token`]).
    /// With it, another client can repeat the call after a crash.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub fn call_with(
        &mut self,
        token: RetryToken,
        tx: TxId,
        participants: &[NodeId],
        data: &[u8],
    ) -> Result<Vec<u8>, CallError> {
        self.call_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, Some(token))?.into_result()
    }

    #[doc(hidden)]
    pub fn call_ask(&mut self, ask: &Ask<'_>, data: &[u8], token: Option<RetryToken>) -> Result<Sent, SendError> {
        SendError::check(data)?;
        self.run(ask, data, token, true)
    }

    /// Queues a call, like [`Client::try_send`]. [`Client::next_sent`] returns it with [its result](Sent::into_result).
    ///
    /// # Errors
    /// As [`Client::try_send`].
    pub fn try_call(&mut self, ask: &Ask<'_>, data: &[u8]) -> Result<Handle, SendError> {
        self.try_send(ask, data).inspect(|handle| self.await_result(*handle, data))
    }

    /// Like [`Client::try_call`], with the token from before the transaction's first attempt.
    ///
    /// # Errors
    /// As [`Client::try_send_with`].
    pub fn try_call_with(&mut self, token: RetryToken, ask: &Ask<'_>, data: &[u8]) -> Result<Handle, SendError> {
        self.try_send_with(token, ask, data).inspect(|handle| self.await_result(*handle, data))
    }

    /// Makes a call of a request that was just submitted.
    pub(super) fn await_result(&mut self, handle: Handle, data: &[u8]) {
        self.sides.get_or_insert_with(|| Box::new(Sides::new(self.cluster.servers.len(), None)));
        let call = Call { deadline: clock::monotonic().plus(self.timeout), has_data: !data.is_empty(), question: None };
        self.results.calls.all.insert(handle, call);
    }

    /// Asks for the results of the calls that have got their places, and ends those that have their results.
    pub(super) fn turn_calls(&mut self, now: LocalTime) {
        let (Some(sides), results) = (self.sides.as_deref_mut(), &mut self.results) else { return };
        for mut ended in std::mem::take(&mut results.calls.sent) {
            let sent = &mut ended.0;
            if let (Ok(place), Some(call)) = (&sent.result, results.calls.all.get_mut(&sent.handle)) {
                let subject = (place.ticket(), call.has_data);
                match sides.questions.ask_for_call((now, call.deadline), subject, &mut sides.outbox) {
                    Ok(id) => {
                        results.calls.asked.insert(*call.question.insert(id), ended);
                        continue;
                    }
                    Err(error) => sent.outcome = Some(Err(error)),
                }
            }
            results.calls.all.remove(&sent.handle);
            results.finish(ended.0);
        }
        sides.questions.poll(now, &mut sides.outbox);
        while let Some((id, outcome)) = sides.questions.ended.pop_first() {
            let Some((sent, token)) = results.calls.asked.remove(&id).map(|ended| *ended) else { continue };
            // The program is told to call again, and that must not get a second place.
            if let (Err(OutcomeError::Timeout | OutcomeError::Unattended(_)), Some(token)) = (&outcome, token) {
                results.undecided.keep(sent.tx, token);
            }
            results.calls.all.remove(&sent.handle);
            results.finish(Sent { outcome: Some(outcome), ended: now, ..sent });
        }
        sides.overdue(true).into_iter().for_each(|text| self.warnings.say(text));
    }

    /// Ends one call, or all, whose requests have ended.
    pub(super) fn give_up_calls(&mut self, now: LocalTime, only: Option<Handle>) {
        if only.is_some_and(|handle| !self.results.calls.has(handle)) {
            return;
        }
        self.turn_calls(now);
        let (Some(sides), calls) = (&mut self.sides, &self.results.calls) else { return };
        match only {
            Some(handle) => calls.all.get(&handle).and_then(|call| call.question).into_iter().collect(),
            None => Vec::from_iter(calls.asked.keys().copied()),
        }
        .into_iter()
        .for_each(|id| sides.questions.expire(id));
        self.turn_calls(now);
    }
}
