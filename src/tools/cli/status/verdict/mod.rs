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
use ordain_types::majority_of;

use self::absence::Absence;
pub(super) use self::services::ServiceTrouble;
use super::condition::{is_copying, is_heir, is_live, is_member, outage_of, slowness};
use super::journal::{self, lost_vote};
use super::report::Report;
use super::report::parts::Peer;
use super::{archive, backlogs, limits};
use crate::error::Status;

pub(crate) mod absence;
mod clocks;
mod findings;
mod keys;
mod outage;
mod outcomes;
mod readers;
pub(crate) mod refused_sends;
mod rights;
mod services;
#[cfg(test)]
mod tests;
mod trouble;

/// How the line begins if too little is known of the servers.
const NOT_KNOWN: &str = "cannot tell whether the cluster is ordering transactions";

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterHealth {
    /// Done: it orders, and may lose any one server. No: it orders, but something is wrong. Unreachable: it does not
    /// order, or too few servers answer to tell. Permission: this user may not read what would tell.
    pub status: Status,
    /// Why, in one line.
    pub line: String,
}

impl ClusterHealth {
    /// Judges the reports of all servers of a cluster, given in the order of their ids.
    #[must_use]
    pub fn of(servers: &[Report]) -> Self {
        Self::judge(servers, ServiceTrouble::Fails)
    }

    pub(super) fn judge(servers: &[Report], service_trouble: ServiceTrouble) -> Self {
        let verdict =
            Self::apart_from_keys(servers, service_trouble).with(keys::judge(servers)).with(rights::judge(servers));
        verdict.with(Ok(refused_sends::warning(servers)))
    }

    /// Adds a warning (`Ok`) or a fault (`Err`) to the line. A fault replaces a healthy verdict, and otherwise the
    /// status stays.
    fn with(self, found: Result<Option<String>, String>) -> Self {
        match (found, self.status) {
            (Ok(None), _) => self,
            (Err(fault), Status::Done) => {
                Self { status: Status::No, line: format!("orders transactions, but {fault}") }
            }
            (Ok(Some(words)) | Err(words), status) => Self { status, line: format!("{}; {words}", self.line) },
        }
    }

    fn apart_from_keys(servers: &[Report], service_trouble: ServiceTrouble) -> Self {
        // A member notices only after a while that too few are left.
        if !some_member_orders(servers) || is_majority_out(servers) {
            let mut verdict = Self::of_outage(servers);
            verdict.line.extend(servers.iter().filter_map(absence::foreign).map(|words| format!("; {words}")));
            return verdict;
        }
        if let Some(moving) = readers::moving(servers) {
            return Self { status: Status::No, line: format!("does not order transactions: {moving}") };
        }
        let mut verdict = Self::of_ordering(servers).with(services::judge(servers, service_trouble));
        // These do not change the status: it takes a rolling restart to raise a limit, to make room for a larger quota,
        // or to turn journals on.
        let mut warnings = Vec::new();
        warnings.extend(backlogs::warning(servers));
        warnings.extend(readers::warning(servers));
        warnings.extend(archive::warnings(servers));
        warnings.extend(limits::warnings(servers));
        warnings.extend(journal::warning(servers));
        warnings.extend(journal::no_room(servers));
        warnings.extend(findings::unresolved_of_absent(servers));
        warnings.extend(findings::resolved(servers));
        warnings.extend(super::encryption::warning(servers));
        warnings.extend(outcomes::warning(servers));
        warnings.extend(clocks::warnings(servers));
        for warning in warnings {
            verdict.line += &format!("; {warning}");
        }
        verdict
    }

    /// Whether the cluster orders; `None` if that is not known.
    pub(super) fn orders(&self) -> Option<bool> {
        (!self.line.starts_with(NOT_KNOWN)).then(|| self.line.starts_with("orders"))
    }

    /// The verdict if the cluster is not seen to order: either it does not, or that is not known.
    fn of_outage(servers: &[Report]) -> Self {
        // A silent server may work, out of this host's reach. A majority of such servers could order unseen.
        let unknown = servers.iter().filter(|server| !is_live(server) && !Absence::of(server).is_certain()).count();
        if unknown < majority_of(servers.len()) {
            return Self {
                status: Status::Unreachable,
                line: format!("does not order transactions: {}", outage::why_not(servers)),
            };
        }
        match absence::denial(servers.iter()) {
            Some(denial) => Self { status: Status::Permission, line: format!("{NOT_KNOWN}: {denial}") },
            None => {
                Self { status: Status::Unreachable, line: format!("{NOT_KNOWN}: {}", outage::why_unknown(servers)) }
            }
        }
    }

    fn of_ordering(servers: &[Report]) -> Self {
        let mut troubles: Vec<_> = backlogs::trouble(servers).into_iter().chain(trouble::all(servers)).collect();
        let denial = absence::denial(servers.iter().filter(|server| server.why_unavailable == Some("no_key")));
        let status = if denial.is_some() { Status::Permission } else { Status::No };
        troubles.extend(archive::backpressure(servers));
        troubles.extend(archive::trouble(servers));
        troubles.extend(denial);
        if !troubles.is_empty() {
            return Self { status, line: format!("orders transactions, but {}", troubles.join("; ")) };
        }
        if let [only] = servers {
            let id = only.id.unwrap_or(1);
            return Self {
                status: Status::Done,
                line: format!("orders transactions normally: server {id} is the only server, so keep it running"),
            };
        }
        let unprotected = servers.iter().filter(|server| server.insurance == Some("off"));
        let unprotected: Vec<u64> = unprotected.filter_map(|server| server.id).collect();
        if !unprotected.is_empty() {
            let line = format!(
                "orders transactions, but no server may be stopped: insurance.mode is off on {}, so the cluster cannot \
                 exclude a failed server, and ordering would wait for it forever",
                journal::named(unprotected)
            );
            return Self { status: Status::No, line };
        }
        let slow = |server: &Report| slowness(server.id?, servers);
        if let Some(careful) = trouble::careful(servers) {
            let line = format!(
                "orders transactions, but no server may be stopped now: server {careful} reports that a peer is \
                 lagging or was recently unresponsive. Try again in a moment. If this keeps happening, use `ordain \
                 top` and the log of server {careful} to find that peer"
            );
            return Self { status: Status::No, line };
        }
        let narrow = narrow_path(servers).unwrap_or_default();
        let slow: String = servers.iter().filter_map(slow).map(|slow| format!("; {}", slow.words())).collect();
        let count = servers.len();
        let line = format!(
            "orders transactions normally: {count} of {count} servers up; any one server may be stopped{narrow}{slow}"
        );
        Self { status: Status::Done, line }
    }
}

/// Describes a path that drops large datagrams, if there is one. It costs processor time, but holds nothing up.
fn narrow_path(servers: &[Report]) -> Option<String> {
    let narrow = |peer: &&Peer| peer.path_narrow == Some(true);
    let (from, to) = servers.iter().find_map(|server| Some((server.id?, server.peers.iter().find(narrow)?)))?;
    let id = to.id;
    let bytes = to.path_bytes?;
    Some(format!(
        "; the network from server {from} to server {id} drops datagrams larger than {bytes} bytes, although \
         wire.payload allows them. Working around this limit costs extra CPU time. For details, see the log of server \
         {from}"
    ))
}

/// Whether some member reports no outage.
fn some_member_orders(servers: &[Report]) -> bool {
    servers.iter().any(|server| is_member(server) && outage_of(server).is_none())
}

/// Whether a majority of the servers is known to take no part in ordering.
fn is_majority_out(servers: &[Report]) -> bool {
    let is_out = |server: &&Report| {
        server.running == Some(false) || is_copying(server) || is_heir(server) || lost_vote(server).is_some()
    };
    servers.iter().filter(is_out).count() >= majority_of(servers.len())
}
