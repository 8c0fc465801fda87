//! The operator's no, for a call that kills or hangs every replica.
use std::error::Error;
use std::fmt;

use ordain_os::clock;
use ordain_service::{escaped, shortened};
use ordain_types::{LocalTime, NodeId, ParticipantSeq, Participants, Span};
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Decision, Message, Note};

use super::decisions::{find_decision, read_call};
use super::error::ServeError;
use super::voter::random_id;
use crate::connector::Connector;
use crate::query::registry::{Registry, RegistryError};
use crate::subscription::batch::Transaction;
use crate::tx_host::options::Options;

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

impl Connector {
    /// Fails call `seq` of a service at all its replicas, and at its other shards. It is safe to repeat. The key must be
    /// allowed to read the service and to act for it.
    #[doc(hidden)]
    pub fn fail_call(
        &self,
        service: NodeId,
        seq: ParticipantSeq,
        reason: &str,
        timeout: Span,
    ) -> Result<(), FailCallError> {
        let deadline = clock::monotonic().plus(timeout);
        let sequence = votes::sequence_of(service).ok_or(FailCallError::NoVotes)?;
        let mut registry = Registry::from(self.reader(timeout).map_err(RegistryError::Query)?);
        let voters = registry.cursors_of(sequence)?.into_iter().filter(|state| votes::is_vote_cursor(state.cursor));
        let slowest = voters.map(|state| state.acked).min().ok_or(FailCallError::NoVotes)?;
        if seq.get() == 0 || registry.cursors_of(service)?.iter().all(|state| state.last < seq) {
            return Err(FailCallError::NoSuchCall);
        }
        let connector = self.clone().with_instance(registry.instance());
        let message = read_call(&connector, service, seq, deadline, |call| veto(call, reason))?;
        let sent_at = send(&connector, &message, sequence, time_left(deadline)?)?;

        let call = seq.get();
        let is_waiting = |decision: &Decision<'_>| { decision.notes }.any(|note| note == Note::Vetoed(call));
        let reply = |decision: &Decision<'_>| Some((is_waiting(decision), decision.standing.decided));
        match find_decision(&connector, sequence, sent_at, deadline, reply)? {
            (true, _) => return Ok(()),
            (false, decided) if decided < call => return Err(FailCallError::TooMany),
            (false, _) => {}
        }
        // The call is decided, by this veto or before. Its decision usually lies after the slowest replica's cursor.
        for after in [slowest, ParticipantSeq::default()] {
            let covers = |decision: &Decision<'_>| (decision.standing.decided >= call).then(|| outcome(decision, call));
            match find_decision(&connector, sequence, after, deadline, covers)? {
                Err(FailCallError::Decided) => {}
                outcome => return outcome,
            }
        }
        Err(FailCallError::Decided)
    }
}

/// Whether a call has failed, by a decision that has come at least as far.
fn outcome(decision: &Decision<'_>, call: u64) -> Result<(), FailCallError> {
    let mut notes = decision.notes;
    if decision.after >= call {
        Err(FailCallError::Decided)
    } else if notes.any(|note| matches!(note, Note::Failed(failure) if failure.call == call)) {
        Ok(())
    } else {
        Err(FailCallError::Succeeded)
    }
}

/// The message that fails a call.
fn veto(call: &Transaction<'_>, reason: &str) -> Vec<u8> {
    let ids: Vec<_> = call.parts().map(|(id, _)| id.get().to_le_bytes()).collect();
    let participants = Participants::new(ids.as_flattened());
    let reason = escaped(reason.to_owned());
    let mut bytes = Vec::new();
    Message::Veto { call: call.seq.get(), order: call.order, participants, reason: shortened(&reason) }
        .write(&mut bytes);
    bytes
}

/// Returns the message's number in `sequence`.
fn send(connector: &Connector, message: &[u8], sequence: NodeId, timeout: Span) -> Result<ParticipantSeq, ServeError> {
    let options = Options { timeout: timeout.clamp(Span::millis(1), Span::secs(3_600)), ..Options::default() };
    let mut client = connector.connect(options).map_err(|error| ServeError::Vote(error.into()))?;
    client.tie_to_history();
    let place = client.send(random_id(), &[sequence], message).map_err(ServeError::Vote)?;
    Ok(place.parts().next().map(|part| part.seq).unwrap_or_default())
}
