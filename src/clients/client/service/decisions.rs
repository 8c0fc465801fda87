//! Reads a service's calls and decisions without a cursor, as the operator's commands do.
use std::error::Error;
use std::fmt;

use ordain_os::clock;
use ordain_types::{LocalTime, NodeId, ParticipantSeq, Span};
use ordain_wire::data::voting::{Decision, Standing};

use super::error::ServeError;
use crate::connector::Connector;
use crate::query::registry::RegistryError;
use crate::subscription::batch::Transaction;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Position;

const MESSAGES_AT_ONCE: usize = 1_000;

/// Why [`Connector::fail_call`] has not failed a call.
pub enum FailCallError {
    /// The service's sequence does not have that number.
    NoSuchCall,
    /// The call has succeeded.
    Succeeded,
    /// It is decided, but the servers no longer have the decision.
    Decided,
    /// Too many other calls of the service are waiting to be failed.
    TooMany,
    /// The participant has no replica that votes.
    NoVotes,
    /// The servers did not answer in time.
    Timeout,
    /// They have refused something.
    Other(ServeError),
}

impl fmt::Display for FailCallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSuchCall => f.write_str(
                "the service has no call with that number, or the servers no longer store the call; `ordain \
                 participant list` shows the progress of its replicas",
            ),
            Self::Succeeded => f.write_str(
                "that call has already succeeded, so it can no longer be marked as failed. Copy the store of a replica \
                 that has applied it to the replicas that are stuck, and restart them",
            ),
            Self::Decided => f.write_str("that call was decided long ago, so its outcome can no longer be changed"),
            Self::TooMany => f.write_str(
                "too many later calls of this service are already marked as failed; restart its replicas, and try \
                 again when they have passed those calls",
            ),
            Self::NoVotes => f.write_str(
                "that participant has no replica that votes. Check the participant id. If other services are waiting \
                 for it, mark the call as failed at one of them, using that service's sequence number for the call",
            ),
            Self::Timeout => f.write_str("timed out, so the call may or may not be marked as failed; try again"),
            Self::Other(ServeError::Cursor(error)) => write!(f, "{error}"),
            Self::Other(ServeError::Vote(error)) => write!(f, "{error}"),
            Self::Other(error) => write!(f, "{error}"),
        }
    }
}

impl Error for FailCallError {}

ordain_types::error_from!(FailCallError: Other(ServeError));

ordain_types::debug_as_text!(FailCallError);

impl From<RegistryError> for FailCallError {
    fn from(error: RegistryError) -> Self {
        Self::Other(ServeError::of_registry(error))
    }
}

pub(super) fn time_left(deadline: LocalTime) -> Result<Span, FailCallError> {
    let left = deadline.since(clock::monotonic());
    if left == Span::default() { Err(FailCallError::Timeout) } else { Ok(left) }
}

/// Subscribes after `after`, or from the oldest transaction that is retained.
pub(super) fn read_retained(
    connector: &Connector,
    participant: NodeId,
    after: ParticipantSeq,
) -> Result<Subscription, ServeError> {
    let may_skip = true;
    Ok(Subscription::open_with(connector, Some(participant), Position::new(connector.instance, after), None, may_skip)?)
}

/// What `take` makes of a service's call with the number `seq`, which is above 0.
pub(super) fn read_call<T>(
    connector: &Connector,
    service: NodeId,
    seq: ParticipantSeq,
    deadline: LocalTime,
    take: impl FnOnce(&Transaction<'_>) -> T,
) -> Result<T, FailCallError> {
    let mut calls = read_retained(connector, service, ParticipantSeq::new(seq.get() - 1))?;
    let batch = calls.next_batch(1, time_left(deadline)?).map_err(ServeError::from)?;
    if batch.position().seq < seq {
        return Err(FailCallError::Timeout);
    }
    let call = batch.iter().find(|call| call.seq == seq).ok_or(FailCallError::NoSuchCall)?;
    Ok(take(&call))
}

/// Reads the decisions after the message `after` of a vote sequence, until `find` has found something in one.
pub(super) fn find_decision<T>(
    connector: &Connector,
    sequence: NodeId,
    after: ParticipantSeq,
    deadline: LocalTime,
    find: impl Fn(&Decision<'_>) -> Option<T>,
) -> Result<T, FailCallError> {
    let mut messages = read_retained(connector, sequence, after)?;
    loop {
        let batch = messages.next_batch(MESSAGES_AT_ONCE, time_left(deadline)?).map_err(ServeError::from)?;
        if let Some(found) = batch.iter().find_map(|message| find(&ordain_service::decision_in(&message)?)) {
            return Ok(found);
        }
    }
}

/// Where a service stands by the last decision among the messages from `first` through `last`.
pub(super) fn last_standing(
    connector: &Connector,
    sequence: NodeId,
    first: ParticipantSeq,
    last: ParticipantSeq,
    deadline: LocalTime,
) -> Result<Standing, FailCallError> {
    let mut messages = read_retained(connector, sequence, ParticipantSeq::new(first.get().saturating_sub(1)))?;
    let mut standing = Standing::default();
    while messages.position().seq < last {
        let batch = messages.next_batch(MESSAGES_AT_ONCE, time_left(deadline)?).map_err(ServeError::from)?;
        let decisions = batch.iter().filter_map(|message| ordain_service::decision_in(&message));
        standing = decisions.last().map_or(standing, |decision| decision.standing);
    }
    Ok(standing)
}
