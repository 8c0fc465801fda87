//! What is wrong with services and standbys. The servers order all the same, and any one of them may be stopped.
use ordain_stats::backlogs::Lag;
use ordain_stats::backlogs::standstills::Standstill;
use ordain_wire::data::votes;

use crate::status::backlogs::{fullest, stops_service};
use crate::status::condition::{is_member, of_order};
use crate::status::report::Report;

/// What the trouble of a service or a standby does to the verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceTrouble {
    Fails,
    /// For a rolling restart, which asks only whether a server may be stopped.
    Warns,
}

/// What is wrong with the services, as one text; `None` if nothing is. `trouble` says whether that text is returned as
/// a warning or as an error.
pub(super) fn judge(servers: &[Report], trouble: ServiceTrouble) -> Result<Option<String>, String> {
    // Causes come before their effects.
    let mut found = Vec::new();
    found.extend(full_votes(servers));
    found.extend(stopped_replicas(servers));
    found.extend(overruled_replicas(servers));
    found.extend(standstills(servers));
    found.extend(super::readers::standbys(servers));
    found.extend(super::readers::dropped_standby(servers));
    if found.is_empty() {
        return Ok(None);
    }
    match trouble {
        ServiceTrouble::Fails => Err(found.join("; ")),
        ServiceTrouble::Warns => Ok(Some(found.join("; "))),
    }
}

/// The trouble, if a vote sequence is full. Unlike with a participant's backlog, no sender is told.
fn full_votes(servers: &[Report]) -> Option<String> {
    let lag = fullest(servers).find(stops_service)?;
    let service = votes::service_of_companion(lag.cursor)?;
    Some(format!(
        "service {service} may stall, because its commit votes are piling up. The votes are stored as the backlog of a \
         separate participant id. Details: {}",
        Lag::warning(&[lag])?
    ))
}

/// The trouble, if replicas of services have stopped.
fn stopped_replicas(servers: &[Report]) -> Option<String> {
    let mut stopped = Vec::new();
    for lag in fullest(servers).filter(|lag| lag.overruled_by.is_none()) {
        if let Some(name) = votes::stopped_replica(&lag.cursor) {
            let id = lag.sequence();
            stopped.push(format!("replica {name} of participant {id} has stopped or disagrees with another replica"));
        }
    }
    if stopped.is_empty() {
        return None;
    }
    Some(format!(
        "{}. The replica's log says what happened. If the replica is still running, check that all replicas run the \
         same code. If it has stopped, repair it as the log advises, and restart it. If you no longer need the \
         replica, run `ordain participant remove ID --cursor NAME`",
        stopped.join(", and ")
    ))
}

/// The trouble, if replicas decline calls that succeed at their peers.
fn overruled_replicas(servers: &[Report]) -> Option<String> {
    let words = |lag: Lag| {
        Some(format!(
            "replica {} of participant {} has overruled replica {}, by declining a call that succeeded there",
            lag.overruled_by?.name(),
            lag.sequence(),
            votes::stopped_replica(&lag.cursor)?
        ))
    };
    let overruled: Vec<_> = fullest(servers).filter_map(words).collect();
    if overruled.is_empty() {
        return None;
    }
    Some(format!(
        "{}. Check that all replicas run the same code, and stop or upgrade the one that is outdated. The overruled \
         replica's log names the call, and shows whether that replica has stopped since",
        overruled.join(", and ")
    ))
}

/// The trouble, if services stand still.
fn standstills(servers: &[Report]) -> Option<String> {
    // A server that has just started has not watched for long enough, so the one that has seen most is asked.
    let longest_wait = |server: &&Report| named(server).iter().map(|standstill| standstill.waited_s).max();
    let witness = servers.iter().filter(|server| is_member(server)).max_by_key(longest_wait)?;
    let mut each: Vec<_> = named(witness).iter().map(words).collect();
    if each.is_empty() {
        return None;
    }
    let unnamed = of_order(witness, "standstills").unwrap_or(0).saturating_sub(each.len() as u64);
    if unnamed > 0 {
        each.push(format!("{unnamed} more services are stalled"));
    }
    Some(format!("{}: `ordain participant list` shows what each service is waiting for", each.join(", and ")))
}

fn named(server: &Report) -> &[Standstill] {
    server.backlogs.as_ref().map_or(&[], |backlogs| &backlogs.standstills)
}

fn words(standstill: &Standstill) -> String {
    let absence = if standstill.listens { "" } else { " (none of its replicas is listening)" };
    format!("service {} has been stalled for {} s{absence}", standstill.participant, standstill.waited_s)
}
