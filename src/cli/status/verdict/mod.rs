//! Decides whether a cluster orders and whether it could lose a server; if not, says why and what to do. The result is
//! one line and an exit status for a monitor.
//!
//! **Why from all servers.** One server cannot know why another one is silent, and a server that was just killed still
//! looks healthy in the others' metrics for a moment.
//! **Invariants**: "orders" needs a live member that is in touch, both ways, with a majority, and whose own verdict
//! (`stats::outage`) agrees. "Does not order" needs evidence about a majority.
//! Nothing is to be stopped, restarted or given up without evidence.
//! **Files**: why a server is not live (`absence`), what is wrong in a cluster that orders (`trouble`), and why one
//! does not (`outage`).
use ordain_stats::outage::Outage;
use ordain_types::majority_of;

use super::journal::{self, is_heir, lost_vote};
use super::report::{Peer, Report};
use super::slow::SlowServer;
use super::{backlogs, limits};
use crate::Status;

mod absence;
mod findings;
mod outage;
#[cfg(test)]
mod tests;
mod trouble;

pub(crate) use absence::{Absence, CHECK_THIS_HOST, heard_by, hearer};

/// How the line begins if too little is known of the servers.
const NOT_KNOWN: &str = "not known whether it orders";

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Done: it orders, and may lose any one server. No: it orders, but something is wrong. Unreachable: it does not
    /// order, or too few servers answer to tell. Permission: this user may not read what would tell.
    pub status: Status,
    /// Why, in one line.
    pub line: String,
}

impl Verdict {
    /// Judges the reports of all servers of a cluster, given in the order of their ids.
    #[must_use]
    pub fn of(servers: &[Report]) -> Self {
        super::keys::amend(Self::apart_from_keys(servers), servers)
    }

    fn apart_from_keys(servers: &[Report]) -> Self {
        // An older release has no verdict, and does not outweigh a member that has one.
        let members = servers.iter().filter(|server| is_member(server));
        let is_stuck = members.clone().any(|server| outage_of(server).is_some_and(Outage::lacks_votes));
        let mut judges = members.filter(|server| !is_stuck || of_order(server, "outage").is_some());
        let orders = judges.any(|server| outage_of(server).is_none());
        // A member notices only after a while that too few are left.
        let is_out = |server: &&Report| {
            server.running == Some(false) || is_copying(server) || is_heir(server) || lost_vote(server).is_some()
        };
        if !orders || servers.iter().filter(is_out).count() >= majority_of(servers.len()) {
            let mut verdict = Self::of_outage(servers);
            verdict.line.extend(servers.iter().filter_map(absence::foreign).map(|words| format!("; {words}")));
            return verdict;
        }
        let mut verdict = Self::of_ordering(servers);
        // These do not change the status: it takes a rolling restart to raise a limit, to make room for a larger quota,
        // or to turn journals on.
        let warnings = backlogs::warning(servers).into_iter().chain(limits::warnings(servers));
        let warnings = warnings.chain(journal::warning(servers)).chain(journal::no_room(servers));
        let warnings = warnings.chain(findings::unresolved(servers, true)).chain(findings::resolved(servers));
        verdict.line.extend(warnings.map(|warning| format!("; {warning}")));
        verdict
    }

    /// Whether the cluster orders; `None` if that is not known.
    pub(super) fn orders(&self) -> Option<bool> {
        (!self.line.starts_with(NOT_KNOWN)).then(|| self.line.starts_with("orders"))
    }

    fn of_outage(servers: &[Report]) -> Self {
        let unknown = servers.iter().filter(|server| !is_live(server) && !Absence::of(server).is_certain()).count();
        if unknown < majority_of(servers.len()) {
            return Self { status: Status::Unreachable, line: format!("does not order: {}", outage::why_not(servers)) };
        }
        match absence::denial(servers.iter()) {
            Some(denial) => Self { status: Status::Permission, line: format!("{NOT_KNOWN}: {denial}") },
            None => {
                Self { status: Status::Unreachable, line: format!("{NOT_KNOWN}: {}", outage::why_unknown(servers)) }
            }
        }
    }

    fn of_ordering(servers: &[Report]) -> Self {
        let mut troubles = trouble::all(servers);
        let denial = absence::denial(servers.iter().filter(|server| server.not_told == Some("no_key")));
        let status = if denial.is_some() { Status::Permission } else { Status::No };
        troubles.extend(denial);
        if !troubles.is_empty() {
            return Self { status, line: format!("orders, but {}", troubles.join("; ")) };
        }
        if let [only] = servers {
            let id = only.id.unwrap_or(1);
            return Self {
                status: Status::Done,
                line: format!("orders; server {id} is the only one: keep it running"),
            };
        }
        let slow = |server: &Report| SlowServer::among(server.id?, servers);
        if let Some(careful) = trouble::careful(servers) {
            let line = format!(
                "orders, but no server may be stopped now: server {careful} does not find all others up to date; wait a moment, \
                 and if this lasts, use `ordain top` to find the one that is behind"
            );
            return Self { status: Status::No, line };
        }
        let narrow = narrow_path(servers).unwrap_or_default();
        let upgrade = if servers.iter().any(is_older) { "; upgrade those of an older version" } else { "" };
        let slow: String = servers.iter().filter_map(slow).map(|slow| format!("; {}", slow.words())).collect();
        Self { status: Status::Done, line: format!("orders; any one server may be stopped{upgrade}{narrow}{slow}") }
    }
}

/// Whether a server is running and not frozen.
pub(crate) fn is_live(server: &Report) -> bool {
    server.running == Some(true) && server.frozen == Some(false)
}

pub(super) fn is_member(server: &Report) -> bool {
    is_live(server) && matches!(server.state, Some("member" | "fenced")) && !is_heir(server)
}

/// Why a member says that it orders nothing. Older releases say only whether they are ready.
fn outage_of(server: &Report) -> Option<Outage> {
    let unready = (of_order(server, "unready") == Some(1)).then_some(Outage::Unready);
    of_order(server, "outage").and_then(Outage::from_number).or(unready).filter(|_| is_member(server))
}

/// Whether a server copies the order from another, after a start or because it is far behind.
fn is_copying(server: &Report) -> bool {
    let is_behind = of_order(server, "catching_up") == Some(1) || outage_of(server) == Some(Outage::CatchingUp);
    is_live(server) && (server.state == Some("learner") || is_behind)
}

/// Whether the server replies, but is too old a version to report its status.
fn is_older(server: &Report) -> bool {
    server.not_told == Some("older_version")
}

/// Describes a path that drops large datagrams, if there is one. It costs processor time, but holds nothing up.
fn narrow_path(servers: &[Report]) -> Option<String> {
    let narrow = |peer: &&Peer| peer.path_narrow == Some(true);
    let (from, to) = servers.iter().find_map(|server| Some((server.id?, server.peers.iter().find(narrow)?)))?;
    let (id, bytes) = (to.id, to.path_bytes?);
    Some(format!(
        "; the path from server {from} to server {id} carries {bytes} bytes, less than wire.payload: see its log"
    ))
}

/// A metric of the role `order`.
pub(super) fn of_order(server: &Report, name: &str) -> Option<u64> {
    server.metrics.get("order")?.get(name)?.as_u64()
}
