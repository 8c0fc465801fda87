//! Tells an operator what the services that stand still are waiting for.
//!
//! It finds the call at which each stands, reads what the ledger awaits for it, and asks who listens (`listing` has what the
//! cursors say). It reads only, and decides nothing.
//! **Why no age.** This host's clock may be wrong. So a service stands still here if it has a call to apply, and no
//! replica moves while it is watched.
use std::collections::{BTreeMap, BTreeSet};

use ordain_os::{clock, poll};
use ordain_types::{LocalTime, NodeId, ParticipantSeq, Span};
use ordain_wire::command::BacklogState;

use self::listing::Listing;
use super::answers::{PROBE_WAIT, RESULT};
use super::decisions::FailCallError;
use super::decisions::{last_standing, read_call};
use super::error::ServeError;
use crate::connector::Connector;
use crate::outcomes::error::OutcomeError;
use crate::outcomes::ticket::Ticket;
use crate::query::registry::Registry;

mod listing;

const WATCH_FOR: Span = Span::secs(1);
const LIST_EVERY: Span = Span::millis(100);

/// What the votes on a call lack.
#[derive(Debug)]
enum Awaited {
    /// The service's own vote.
    OwnVote,
    VotesOf(Vec<NodeId>),
    /// Nothing, but no replica has acknowledged the call.
    Commit,
}

/// The call at which a service stands still.
#[derive(Debug)]
struct Standstill {
    service: NodeId,
    seq: ParticipantSeq,
    ticket: Ticket,
    parts: BTreeMap<NodeId, ParticipantSeq>,
    awaited: Awaited,
}

impl Standstill {
    /// Reads the call that `service` must apply next, and the votes on it, to find out what the call waits for.
    fn read(
        connector: &Connector,
        listing: &Listing,
        service: NodeId,
        deadline: LocalTime,
    ) -> Result<Self, FailCallError> {
        let seq = listing.next_call(service).ok_or(FailCallError::NoVotes)?;
        let vote_cursors = listing.replicas(service).map(|(_, votes)| votes);
        let furthest = vote_cursors.max_by_key(|votes| votes.acked).ok_or(FailCallError::NoVotes)?;

        let standing = last_standing(connector, furthest.id, furthest.acked, furthest.last, deadline)?;
        read_call(connector, service, seq, deadline, |call| {
            let named = call.parts().map(|(id, _)| id).enumerate();
            let others = named.filter(|(place, id)| standing.awaited & 1 << place != 0 && *id != service);
            let awaited = if standing.decided >= seq.get() {
                Awaited::Commit
            } else if standing.pending > 0 && standing.awaited != 0 {
                Awaited::VotesOf(others.map(|(_, id)| id).collect())
            } else {
                Awaited::OwnVote
            };
            Self { service, seq, ticket: call.ticket(), parts: call.parts().collect(), awaited }
        })
    }

    /// The services that may be at fault.
    fn suspects(&self) -> Vec<NodeId> {
        let mut suspects = vec![self.service];
        if let Awaited::VotesOf(shards) = &self.awaited {
            suspects.extend(shards);
        }
        suspects
    }

    /// What is known to be wrong. No replica of the `absent` services listens.
    fn faults(&self, listing: &Listing, absent: &BTreeSet<NodeId>) -> Vec<String> {
        let mut faults = Vec::new();
        for service in self.suspects() {
            for name in listing.filling_votes(service) {
                faults.push(format!(
                    "service {service} is out of space for votes, because its replica {name} has not acknowledged the \
                     earlier votes"
                ));
            }
            for name in listing.stopped(service) {
                faults.push(format!(
                    "replica {name} of service {service} has stopped or was overruled by another replica's vote"
                ));
            }
            if absent.contains(&service) {
                faults.push(format!("no replica of service {service} is listening"));
            }
            if let Some((next, seq)) = listing.next_call(service).zip(self.parts.get(&service))
                && next < *seq
            {
                faults.push(format!(
                    "service {service} has not reached this transaction yet (the service is at sequence number {next}, \
                     and this transaction has sequence number {seq})"
                ));
            }
        }
        faults
    }

    fn explain(&self, listing: &Listing, absent: &BTreeSet<NodeId>) -> String {
        let Self { service, seq, .. } = self;
        let mut faults = self.faults(listing, absent);
        let awaited = match &self.awaited {
            Awaited::VotesOf(shards) => {
                let ids: Vec<_> = shards.iter().map(NodeId::to_string).collect();
                format!("for the vote of service {}", ids.join(" and of service "))
            }
            Awaited::Commit => "for a replica to commit it".to_owned(),
            Awaited::OwnVote => "and has not voted on it".to_owned(),
        };
        if faults.is_empty() && matches!(self.awaited, Awaited::OwnVote) {
            // It may be a later call of the same batch that hangs, which only the replicas know.
            faults.push("if the service's function is hung, the replicas' logs say how to fail the call".to_owned());
        }
        let faults = if faults.is_empty() { String::new() } else { format!(": {}", faults.join("; ")) };
        let order = self.ticket.order();
        format!("service {service} is waiting at call {seq} (order number {order}) {awaited}{faults}")
    }
}

/// Lists the cursors until all services that had calls have moved, or [`WATCH_FOR`] is over. Returns the services that
/// have not, and the last listing.
fn watch(registry: &mut Registry, mut listing: Listing) -> Result<(Vec<NodeId>, Listing), ServeError> {
    let until = clock::monotonic().plus(WATCH_FOR);
    let mut unmoved = listing.waiting();
    while !unmoved.is_empty() && clock::monotonic() < until {
        poll::pause(LIST_EVERY)?;
        listing = Listing::new(&registry.cursors_with_votes().map_err(ServeError::of_registry)?);
        let waiting = listing.waiting();
        unmoved.retain(|service, positions| waiting.get(service) == Some(positions));
    }
    Ok((unmoved.into_keys().collect(), listing))
}

/// The services that may cause a standstill, and of which no replica listens. A server says so when it is asked for
/// their results.
fn find_absent(connector: &Connector, standstills: &[Standstill]) -> Result<BTreeSet<NodeId>, OutcomeError> {
    let mut asker = connector.outcomes(None)?;
    let mut open_questions = 0;
    for standstill in standstills {
        for suspect in standstill.suspects() {
            asker.ask(&standstill.ticket, suspect, RESULT, PROBE_WAIT)?;
            open_questions += 1;
        }
    }
    let mut absent = BTreeSet::new();
    while open_questions > 0 {
        asker.poll(PROBE_WAIT)?;
        while let Some((_, outcome)) = asker.next_outcome() {
            open_questions -= 1;
            if let Err(OutcomeError::Unattended(service)) = outcome {
                absent.insert(service);
            }
        }
    }
    Ok(absent)
}

impl Connector {
    /// A sentence for each service that stands still, which says what it waits for. `listed` is a listing of all
    /// cursors that `registry` has just made. It reads votes for at most `timeout`.
    #[doc(hidden)]
    pub fn explain_standstills(
        &self,
        registry: &mut Registry,
        listed: &[BacklogState],
        timeout: Span,
    ) -> Result<Vec<String>, ServeError> {
        let (services, listing) = watch(registry, Listing::new(listed))?;
        if services.is_empty() {
            return Ok(Vec::new());
        }
        let connector = self.clone().with_instance(registry.instance());
        let deadline = clock::monotonic().plus(timeout);
        let mut standstills = Vec::new();
        let mut unexplained = Vec::new();
        for service in services {
            let why = match Standstill::read(&connector, &listing, service, deadline) {
                Ok(standstill) => {
                    standstills.push(standstill);
                    continue;
                }
                Err(FailCallError::Timeout) => "the request timed out".to_owned(),
                Err(error) => error.to_string(),
            };
            unexplained.push(format!("service {service} is stalled, but its votes could not be read: {why}"));
        }
        let absent = find_absent(&connector, &standstills)?;
        let explained = standstills.iter().map(|standstill| standstill.explain(&listing, &absent));
        Ok(explained.chain(unexplained).collect())
    }
}
