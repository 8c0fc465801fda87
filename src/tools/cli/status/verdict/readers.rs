//! Finds standbys and other registered readers that have fallen far behind.
//!
//! **Why by age.** A dead reader may take days to fill its quota, and a standby without a quota never does.
//! **Not here**: backlogs that are near their quotas ([`crate::status::backlogs`]).
use ordain_hist::percentiles::grouped;
use ordain_stats::backlogs::{Lag, is_standby};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;

use crate::status::backlogs::fullest;
use crate::status::report::Report;
use crate::status::units::long;

/// From this age of its oldest unacknowledged transaction on, a reader of the whole order counts as behind.
const ORDER_LAG_S: f64 = 10.0;
/// The same for a participant.
const PARTICIPANT_LAG_S: f64 = 300.0;

/// How far a reader is behind, in words; `None` if that is not far.
fn distance(lag: &Lag) -> Option<String> {
    let limit_s = if lag.participant.is_none() { ORDER_LAG_S } else { PARTICIPANT_LAG_S };
    // A replica's own cursor shows its lag. Its companions stay behind even while it is idle.
    let is_companion = votes::service_of_companion(lag.cursor).is_some() || votes::is_stopped(lag.cursor);
    let age_s = lag.age_s.filter(|age_s| *age_s > limit_s && !is_companion)?;
    Some(format!("{} behind ({} transactions)", long(age_s * 1e3), grouped(lag.transactions)))
}

/// The trouble, if standbys are behind.
pub(super) fn standbys(servers: &[Report]) -> Option<String> {
    let words = |lag: Lag| Some(format!("standby {} is {}", lag.cursor.name(), distance(&lag)?));
    let behind: Vec<String> = fullest(servers).filter(|lag| is_standby(lag.cursor)).filter_map(words).collect();
    (!behind.is_empty()).then(|| {
        format!(
            "{}, and a failover would lose those transactions. Check that the follower runs, and read its log. If \
             the standby is gone for good, run `ordain participant remove all --cursor NAME`",
            behind.join(", and ")
        )
    })
}

/// The trouble, if a standby has been away for so long that its cursor was dropped.
pub(super) fn dropped_standby(servers: &[Report]) -> Option<String> {
    // A server that has restarted since may not know of it.
    let name = servers.iter().find_map(|server| server.backlogs.as_ref()?.dropped_standby.as_ref())?;
    // A server that lags may not have seen it come back.
    let is_back = fullest(servers).any(|lag| is_standby(lag.cursor) && lag.cursor.name() == name);
    (!is_back).then(|| {
        format!(
            "standby {name} fell so far behind that its cursor was dropped. Check that the follower runs, and read its \
             log. If the standby is gone for good, run `ordain participant add all --cursor {name}`, and then remove \
             that cursor"
        )
    })
}

/// Why nothing is ordered, if the cluster is moving to its standby.
pub(super) fn moving(servers: &[Report]) -> Option<String> {
    let cursor = fullest(servers).map(|lag| lag.cursor).find(|cursor| *cursor == CursorId::MOVING)?;
    Some(format!(
        "the cluster is moving to its standby. To finish the move, repeat `ordain stop --all --standby DIR`. To call \
         it off, make sure that nobody has restored the standby, and run `ordain participant remove all --cursor {}`",
        cursor.name()
    ))
}

/// A warning that names the other reader that is furthest behind.
pub(super) fn warning(servers: &[Report]) -> Option<String> {
    let behind = fullest(servers).filter(|lag| !is_standby(lag.cursor) && distance(lag).is_some());
    let lag = behind.max_by(|one, other| one.age_s.unwrap_or(0.0).total_cmp(&other.age_s.unwrap_or(0.0)))?;
    Some(format!("{} is {}, so check that its reader runs", lag.cursor, distance(&lag)?))
}
