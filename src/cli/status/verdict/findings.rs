//! What servers have found in place of their state ([`Finding`]), in words.
use ordain_stats::findings::Finding;

use crate::status::condition::{is_live, is_member, of_order};
use crate::status::journal::named;
use crate::status::report::Report;

/// Each finding, and the names of the servers that have made it, among those that `counts`.
fn all(servers: &[Report], counts: impl Fn(&Report) -> bool) -> impl Iterator<Item = (Finding, String)> {
    let number = |server: &Report| server.metrics.get("house")?.get("disk_finding")?.as_u64();
    Finding::ALL.into_iter().filter_map(move |finding| {
        let made = servers.iter().filter(|server| number(server) == Some(finding as u64) && counts(server));
        let ids: Vec<u64> = made.filter_map(|server| server.id).collect();
        (!ids.is_empty()).then(|| (finding, named(ids)))
    })
}

/// Of the servers that have not rejoined since. While the others order, that is only for those that do not run.
pub(super) fn unresolved(servers: &[Report], orders: bool) -> impl Iterator<Item = String> {
    all(servers, move |server| of_order(server, "member") != Some(1) && !(orders && is_live(server)))
        .map(|(finding, whose)| format!("{whose} found {}: {}", finding.what(), finding.fix()))
}

/// Of the servers that have got the order from the others.
pub(super) fn resolved(servers: &[Report]) -> impl Iterator<Item = String> {
    all(servers, is_member).filter_map(|(finding, whose)| {
        Some(format!("{whose} found {} at the start, and rejoined: {}", finding.what(), finding.afterwards()?))
    })
}
