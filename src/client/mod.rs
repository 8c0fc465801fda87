//! The client library: has transactions ordered, reads the order, and applies it at participants.
//!
//! | module | job |
//! |---|---|
//! | [`tx_host`] | the blocking and the async client |
//! | [`sans_io`] | their logic, without I/O: sessions, flow control, retries, failover |
//! | [`query`] | reads the order, or subscribes to it |
//! | [`gate`] | a participant's reordering buffer |
//! | [`cluster`] | the servers' addresses, and the client's identity |
//! | `instance_quorum` | which instance of the order a client trusts |
//! | `retry_token` | the token that makes a late retry idempotent |
//! | [`trace`] | one JSON line for each request, as `ordain verify` reads it |
//! | [`stop`] | stops all servers of a cluster over the network |

pub mod cluster;
pub mod gate;
pub(crate) mod instance_quorum;
pub mod query;
pub(crate) mod retry_token;
pub mod sans_io;
pub mod stop;
pub mod trace;
pub mod tx_host;

#[cfg(not(test))]
mod compat;
#[cfg(not(test))]
#[doc(hidden)]
pub use compat::*;

use std::hash::{BuildHasher as _, Hasher as _};

use crate::types::Span;

/// Formats a duration in the largest unit that gives a whole number: 5 s, 1500 ms, 3 ns.
#[must_use]
pub fn human(span: Span) -> String {
    let ns = span.get();
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")];
    let whole = units.iter().find(|(unit, _)| ns > 0 && ns.is_multiple_of(*unit));
    whole.map_or_else(|| format!("{ns} ns"), |(unit, name)| format!("{} {name}", ns / unit))
}

/// Random bits that differ in every process and call: for nonces and for ids that must be unique.
#[must_use]
pub fn seed() -> u64 {
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}
