//! How a server shows its state, from before its roles run until after they have ended.
//!
//! - [`metrics_view`] reads the roles' metrics.
//! - [`stats_file`] maintains the stats file and [`latency_logs`] the interval logs; `stats_writer` is the thread that
//!   waits for the disk on their behalf.
//! - `intervals` decides what those logs get; `client_table` brings it the counts of each client.
//! - `systemd` notifies the service manager; `lasting` decides when a condition is worth a line in the log.
//!
//! **Not here**: which conditions are reported (`supervisor`).
use std::time::Duration;

use ordain_types::{ServerSet, Span};

pub(crate) mod client_table;
pub(crate) mod intervals;
pub(crate) mod lasting;
pub mod latency_logs;
pub mod metrics_view;
pub mod stats_file;
mod stats_writer;
pub(crate) mod systemd;

/// How often the log is written and signals are checked.
pub const POLL_EVERY: Duration = Duration::from_millis(50);
/// A peer is out of touch if this server has not heard it, or it has not heard this server, for this long.
pub(crate) const SILENCE: Span = Span::secs(1);

/// A length of time in seconds, with one decimal.
pub(crate) fn seconds(span: Span) -> String {
    let tenths = span.get() / 100_000_000;
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// The ids of the servers in a set that is stored as a bit mask.
pub(crate) fn ids(bits: u64) -> Vec<String> {
    ServerSet::from_bits(bits.to_le_bytes()[0]).into_iter().map(|server| server.to_string()).collect()
}
