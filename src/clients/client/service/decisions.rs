//! Reads a service's calls and decisions without a cursor, as the operator's commands do.
use ordain_types::{LocalTime, NodeId, ParticipantSeq};
use ordain_wire::data::voting::{Decision, Standing};

use super::error::ServeError;
use super::veto::{FailCallError, time_left};
use crate::connector::Connector;
use crate::subscription::batch::Transaction;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Position;

const MESSAGES_AT_ONCE: usize = 1_000;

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
