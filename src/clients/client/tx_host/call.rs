//! Calls: transactions that end only once their first participant has given its result.
//!
//! A call is a request, and then a question ([`crate::outcomes`]) on the same socket. It takes the room of one request
//! until both have ended.
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;

use ordain_os::clock;
use ordain_session::retry_token::RetryToken;
use ordain_session::sans_io::{Ask, Handle};
use ordain_session::shared::decline;
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_types::{LocalTime, NodeId, Span, TxId};

use super::all_results::{AllResults, split_results};
use super::client::Client;
use super::open_calls::{Call, Ended, WaitFor};
use super::place::{Place, Sent};
use super::retry_id::SendId;
use super::send_error::SendError;
use crate::outcomes::pieces::Answer;
use crate::outcomes::responder::role;
use crate::outcomes::sides::Sides;

/// How long a call that has failed waits for the shard that has the reason.
const REASON_WAIT: Span = Span::secs(1);

/// Why a call returned no result.
#[non_exhaustive]
pub enum CallError {
    /// The transaction got no place in time. [`SendError::is_undecided`] says whether it may have one.
    Send(SendError),
    /// The transaction has a place. After [`OutcomeError::Declined`], [`OutcomeError::Failed`] or
    /// [`OutcomeError::Unavailable`] it has had no effect at any service. After [a timeout](OutcomeError::is_timeout),
    /// call again with the same id.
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

/// What a call does when its question has ended.
enum AfterResult {
    /// It has asked this further question.
    Await(u32),
    End(Result<Vec<u8>, OutcomeError>),
}

impl Call {
    /// Takes the end of its question. A shard that only knows of a failure elsewhere leads to a question there.
    fn on_answer(
        &mut self,
        place: &Place,
        outcome: Result<Vec<u8>, OutcomeError>,
        sides: &mut Sides,
        now: LocalTime,
    ) -> AfterResult {
        use OutcomeError::{Declined, Failed, Unavailable};
        match (outcome, self.failure.take()) {
            (Ok(result), None) => self.on_result(place, result, sides),
            (Err(Failed(reason)), None)
                if let Some(shard) = decline::failed_elsewhere_in(&reason)
                    && let deadline = self.deadline.min(now.plus(REASON_WAIT))
                    && let Ok(question) = sides.questions.ask(place.ticket(), shard, 0, deadline) =>
            {
                self.failure = Some(reason);
                self.question = Some(question);
                AfterResult::Await(question)
            }
            (Err(error), None) | (Err(error @ (Declined(_) | Failed(_) | Unavailable { .. })), _) => {
                AfterResult::End(Err(error))
            }
            (_, Some(reason)) => AfterResult::End(Err(Failed(reason))),
        }
    }

    /// Takes one participant's result. A call that waits for all results then asks the next participant, if any.
    fn on_result(&mut self, place: &Place, result: Vec<u8>, sides: &mut Sides) -> AfterResult {
        let Some(results) = &mut self.results else { return AfterResult::End(Ok(result)) };
        results.add(place, &result);
        let Some(next) = results.awaited(place) else {
            return AfterResult::End(Ok(std::mem::take(&mut results.joined)));
        };
        match sides.questions.ask(place.ticket(), next, 0, self.deadline) {
            Ok(question) => {
                self.question = Some(question);
                AfterResult::Await(question)
            }
            Err(error) => AfterResult::End(Err(error)),
        }
    }
}

/// # Calls
/// `docs/develop/services.md` is the guide.
impl Client {
    /// Orders a transaction, and returns the result that its first participant gives, all within
    /// [`Options::timeout`](crate::Options::timeout). A service never applies an id twice, so a call needs no retry
    /// token. A repeat returns the first result, or [`OutcomeError::Expired`] once the service has deleted that.
    ///
    /// # Errors
    /// If the transaction got no place, if the participant declined it or failed, or if its result did not come in
    /// time.
    pub fn call(&mut self, id: impl SendId, participants: &[NodeId], data: &[u8]) -> Result<Vec<u8>, CallError> {
        let (tx, token) = id.split();
        self.call_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, token)?.into_result()
    }

    /// Like [`Client::call`], with the token from before the transaction's first attempt ([`Client::retry_token`]).
    /// Services do not need it. It keeps any other participant from getting a late repeat as a second transaction.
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

    /// Like [`Client::call`], but returns the result of each participant.
    ///
    /// # Errors
    /// As [`Client::call`], for the first participant in the list that gives no result. A call takes effect at all of
    /// its services or at none, but any other participant fails only for itself.
    pub fn call_all(
        &mut self,
        id: impl SendId,
        participants: &[NodeId],
        data: &[u8],
    ) -> Result<BTreeMap<NodeId, Vec<u8>>, CallError> {
        SendError::check(data)?;
        let (tx, token) = id.split();
        let sent = self.run_request(&Ask { tx, participants, depth: 0, user: 0 }, data, token, WaitFor::AllResults)?;
        Ok(split_results(&sent.into_result()?))
    }

    #[doc(hidden)]
    pub fn call_ask(&mut self, ask: &Ask<'_>, data: &[u8], token: Option<RetryToken>) -> Result<Sent, SendError> {
        SendError::check(data)?;
        self.run_request(ask, data, token, WaitFor::Result)
    }

    /// Queues a call, like [`Client::try_send`]. [`Client::next_sent`] returns it with [its result](Sent::into_result).
    ///
    /// # Errors
    /// As [`Client::try_send`].
    pub fn try_call(&mut self, ask: &Ask<'_>, data: &[u8]) -> Result<Handle, SendError> {
        let handle = self.try_send(ask, data)?;
        self.extend_wait(handle, data, WaitFor::Result);
        Ok(handle)
    }

    /// Like [`Client::try_call`], with the token from before the transaction's first attempt.
    ///
    /// # Errors
    /// As [`Client::try_send_with`].
    pub fn try_call_with(&mut self, token: RetryToken, ask: &Ask<'_>, data: &[u8]) -> Result<Handle, SendError> {
        let handle = self.try_send_with(token, ask, data)?;
        self.extend_wait(handle, data, WaitFor::Result);
        Ok(handle)
    }

    /// Registers that a request which was just submitted also waits for its participants' results, if `wait_for` asks
    /// for any. Such a request is a *call*.
    #[doc(hidden)]
    pub fn extend_wait(&mut self, handle: Handle, data: &[u8], wait_for: WaitFor) {
        let results = match wait_for {
            WaitFor::Place => return,
            WaitFor::Result => None,
            WaitFor::AllResults => Some(AllResults::default()),
        };
        // `sides` holds the open questions for results, and their outgoing messages. The first call creates it.
        if self.sides.is_none() {
            self.sides = Some(Box::new(Sides::new(self.cluster.servers.len(), None)));
        }
        let call = Call {
            deadline: clock::monotonic().plus(self.timeout),
            has_data: !data.is_empty(),
            question: None,
            results,
            failure: None,
        };
        self.results.calls.all.insert(handle, call);
        self.machine.mark_as_call(handle);
    }

    /// Asks for the results of the calls that have got their places, and ends those that have their results.
    pub(super) fn turn_calls(&mut self, now: LocalTime) {
        self.ask_for_results(now);
        self.collect_results(now);
        let Some(sides) = self.sides.as_deref_mut() else { return };
        // Warn of a result that is overdue. Results are requested only for transactions that have been ordered, so the
        // client has certainly heard from a server.
        let has_heard_server = true;
        if let Some(text) = sides.overdue(has_heard_server) {
            self.warnings.say(text);
        }
    }

    /// Gives each call whose request has ended its first question, or else ends it.
    #[inline(always)]
    fn ask_for_results(&mut self, now: LocalTime) {
        let Some(sides) = self.sides.as_deref_mut() else { return };
        let results = &mut self.results;
        results.calls.late.ask(now, &mut self.machine, sides);
        for mut ended in std::mem::take(&mut results.calls.sent) {
            let sent = &mut ended.sent;
            if let Ok(place) = &sent.result
                && let Some(call) = results.calls.all.get_mut(&sent.handle)
            {
                sides.questions.begin_in(self.machine.instance());
                let asked =
                    sides.questions.ask_for_call(now, call.deadline, place.ticket(), call.has_data, &mut sides.outbox);
                match asked {
                    Ok(id) => {
                        call.question = Some(id);
                        results.calls.asked.insert(id, ended);
                        continue;
                    }
                    Err(error) => sent.outcome = Some(Err(error)),
                }
            }
            // Without a place or a question, no result can come.
            results.calls.all.remove(&sent.handle);
            results.finish(ended.sent);
        }
    }

    /// Polls the questions. A call whose question has ended asks its next participant, or ends too.
    #[inline(always)]
    fn collect_results(&mut self, now: LocalTime) {
        let Some(sides) = self.sides.as_deref_mut() else { return };
        let results = &mut self.results;
        sides.questions.poll(now, &mut sides.outbox);
        while let Some((id, Answer { outcome, declined_by })) = sides.questions.table.collect_next() {
            let Some(ended) = results.calls.asked.remove(&id) else {
                results.calls.late.on_answer(id, role::knows_ids_after(outcome), &mut self.machine);
                continue;
            };
            let call = results.calls.all.get_mut(&ended.sent.handle);
            let next = match (call, &ended.sent.result) {
                (Some(call), Ok(place)) => call.on_answer(place, outcome, sides, now),
                _ => AfterResult::End(outcome),
            };
            let outcome = match next {
                AfterResult::Await(question) => {
                    results.calls.asked.insert(question, ended);
                    continue;
                }
                AfterResult::End(outcome) => outcome,
            };
            let Ended { sent, token } = *ended;
            // The program is told to call again, and that must not get a second place.
            let is_late = outcome.as_ref().is_err_and(OutcomeError::is_timeout);
            if is_late && let Some(token) = token {
                results.undecided.keep(sent.tx, token);
            }
            results.calls.all.remove(&sent.handle);
            results.finish(Sent { outcome: Some(outcome), declined_by, ended: now, ..sent });
        }
    }

    /// Ends one call, or all, whose requests have ended.
    pub(super) fn give_up_calls(&mut self, now: LocalTime, only: Option<Handle>) {
        if only.is_some_and(|handle| !self.results.calls.has(handle)) {
            return;
        }
        // This turn gives each call with a place its question. The second ends the calls whose questions have expired.
        self.turn_calls(now);
        let Some(sides) = &mut self.sides else { return };
        let calls = &self.results.calls;
        match only {
            Some(handle) => {
                if let Some(id) = calls.all.get(&handle).and_then(|call| call.question) {
                    sides.questions.expire(id);
                }
            }
            None => {
                for id in calls.asked.keys() {
                    sides.questions.expire(*id);
                }
            }
        }
        self.turn_calls(now);
    }
}
