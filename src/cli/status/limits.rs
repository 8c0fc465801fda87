//! How near a server is to the limits beyond which requests are refused, as the field `limits` of
//! `ordain status --json`.
//!
//! **Not here**: which limits these are, and what is near ([`ordain_stats::warnings`]).
use std::collections::BTreeMap;

use ordain_stats::warnings::{LIMITS, Limit};
use serde::Serialize;

use super::report::Report;
use super::verdict::is_live;

/// How much of something is in use.
#[derive(Clone, Copy, Debug, Serialize)]
#[non_exhaustive]
pub struct Usage {
    /// What is in use now.
    pub used: u64,
    /// The most that may be.
    pub limit: u64,
}

impl Usage {
    pub(super) fn all(gauge: impl Fn(&str) -> Option<u64>) -> BTreeMap<&'static str, Self> {
        let one = |of: &Limit| of.read(&gauge).map(|(used, limit)| (of.name, Self { used, limit }));
        LIMITS.iter().filter_map(one).collect()
    }
}

/// A server's lines in its page.
pub(super) fn lines(server: &Report) -> impl Iterator<Item = String> {
    LIMITS
        .iter()
        .filter_map(|of| server.limits.get(of.name).map(|it| format!("{} of {} {}", it.used, it.limit, of.what)))
}

/// One warning for each limit that is near at any live server.
pub(super) fn warnings(servers: &[Report]) -> Vec<String> {
    let live = || servers.iter().filter(|server| is_live(server));
    let near = |of: &Limit| {
        live().filter_map(|server| server.limits.get(of.name)).find_map(|it| of.warning((it.used, it.limit)))
    };
    let retention = live().find_map(|server| server.retention.as_ref()?.warning());
    LIMITS.iter().filter_map(near).chain(retention).collect()
}
