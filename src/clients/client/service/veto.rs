//! The operator's no, for a call that kills or hangs every replica.
use std::collections::BTreeMap;

use ordain_os::clock;
use ordain_service::{escaped, shortened};
use ordain_types::{LocalTime, NodeId, ParticipantSeq, Participants, Span};
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Decision, Message, Note};

use super::decisions::{FailCallError, find_decision, read_call, time_left};
use super::error::ServeError;
use super::sender::random_id;
use crate::connector::Connector;
use crate::query::registry::{Registry, RegistryError};
use crate::subscription::batch::Transaction;
use crate::tx_host::options::Options;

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
        let mut registry = Registry::from(self.reader(timeout).map_err(RegistryError::Query)?);
        let (sequence, slowest) = find_voters(&mut registry, service)?;
        if seq.get() == 0 || registry.cursors_of(service)?.iter().all(|state| state.last < seq) {
            return Err(FailCallError::NoSuchCall);
        }
        let connector = self.clone().with_instance(registry.instance());
        let mut vetoes = read_call(&connector, service, seq, deadline, |call| vetoes(call, reason))?;
        let own = vetoes.remove(&service).ok_or(FailCallError::NoSuchCall)?;
        let sent_at = send(&connector, &own, sequence, time_left(deadline)?)?;
        confirm(&connector, sequence, seq.get(), sent_at, slowest, deadline)?;

        // The other shards would hear of the failure only after they had run the call, which may hang there too.
        for (shard, veto) in vetoes {
            let mut tell = || {
                let (sequence, _) = find_voters(&mut registry, shard)?;
                Ok::<_, FailCallError>(send(&connector, &veto, sequence, time_left(deadline)?)?)
            };
            match tell() {
                // A participant without votes is an observer.
                Ok(_) | Err(FailCallError::NoVotes) => {}
                // The call has failed in any case.
                Err(error) => self.warnings.say(format_args!(
                    "could not tell service {shard} that the call has failed ({error}). If the call hangs there too, \
                     fail it at that service as well"
                )),
            }
        }
        Ok(())
    }
}

/// A service's vote sequence, and how far its slowest replica has read that.
fn find_voters(registry: &mut Registry, service: NodeId) -> Result<(NodeId, ParticipantSeq), FailCallError> {
    let sequence = votes::sequence_of(service).ok_or(FailCallError::NoVotes)?;
    let voters = registry.cursors_of(sequence)?.into_iter().filter(|state| votes::is_vote_cursor(state.cursor));
    Ok((sequence, voters.map(|state| state.acked).min().ok_or(FailCallError::NoVotes)?))
}

/// Succeeds if a call has failed or will, after a veto that has the number `sent_at` in `sequence`. The slowest replica
/// has read that sequence up to `slowest`.
fn confirm(
    connector: &Connector,
    sequence: NodeId,
    call: u64,
    sent_at: ParticipantSeq,
    slowest: ParticipantSeq,
    deadline: LocalTime,
) -> Result<(), FailCallError> {
    let is_waiting = |decision: &Decision<'_>| { decision.notes }.any(|note| note == Note::Vetoed(call));
    let reply = |decision: &Decision<'_>| Some((is_waiting(decision), decision.standing.decided));
    match find_decision(connector, sequence, sent_at, deadline, reply)? {
        (true, _) => return Ok(()),
        (false, decided) if decided < call => return Err(FailCallError::TooMany),
        (false, _) => {}
    }
    // The call is decided, by this veto or before. Its decision usually lies after the slowest replica's cursor.
    for after in [slowest, ParticipantSeq::default()] {
        let covers = |decision: &Decision<'_>| (decision.standing.decided >= call).then(|| outcome(decision, call));
        match find_decision(connector, sequence, after, deadline, covers)? {
            Err(FailCallError::Decided) => {}
            outcome => return outcome,
        }
    }
    Err(FailCallError::Decided)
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

/// For each participant of a call, the message that fails it there.
fn vetoes(call: &Transaction<'_>, reason: &str) -> BTreeMap<NodeId, Vec<u8>> {
    let ids: Vec<_> = call.parts().map(|(id, _)| id.get().to_le_bytes()).collect();
    let participants = Participants::new(ids.as_flattened());
    let reason = escaped(reason.to_owned());
    let mut vetoes = BTreeMap::new();
    for (shard, seq) in call.parts() {
        let veto = Message::Veto { call: seq.get(), order: call.order, participants, reason: shortened(&reason) };
        vetoes.insert(shard, veto.to_vec());
    }
    vetoes
}

/// Returns the message's number in `sequence`.
fn send(connector: &Connector, message: &[u8], sequence: NodeId, timeout: Span) -> Result<ParticipantSeq, ServeError> {
    let options = Options { timeout: timeout.clamp(Span::millis(1), Span::secs(3_600)), ..Options::default() };
    let mut client = connector.connect(options).map_err(|error| ServeError::Vote(error.into()))?;
    client.tie_to_history();
    let place = client.send(random_id(), &[sequence], message).map_err(ServeError::Vote)?;
    Ok(place.parts().next().map(|part| part.seq).unwrap_or_default())
}
