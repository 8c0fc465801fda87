//! Warns if cluster time is not the time of day, and of each host whose wall clock is wrong.
//!
//! **Why it is no fault.** The order does not depend on clocks, and a rolling restart must not wait for them.
use ordain_stats::warnings::{wrong_cluster_time, wrong_wall_clock};

use crate::status::condition::{is_live, majority_offset_ns};
use crate::status::report::Report;

pub(super) fn warnings(servers: &[Report]) -> Vec<String> {
    let live = || servers.iter().filter(|server| is_live(server));
    // A server that knows too few clocks reports zero, so the largest offset is the best informed.
    let majority_offset = live().filter_map(majority_offset_ns).max_by_key(|ns| ns.unsigned_abs()).unwrap_or(0);
    let of_hosts = live().filter_map(|server| wrong_wall_clock(server.id?, server.clock.offset_ns?, majority_offset));
    wrong_cluster_time(majority_offset).into_iter().chain(of_hosts).collect()
}
