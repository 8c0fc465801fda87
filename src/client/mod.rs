//! The client side: asks for a transaction's place, and verifies the answers.
//!
//! * [`sans_io`]: a client without I/O; everything else here that asks for places drives it.
//! * [`tx_host`]: the client of a Tx host, for programs that wait, that poll, and that have an event loop.
//! * [`crate::workload::load`]: an open-loop load generator; [`cluster`]: the servers that it and a Tx host talk to.
//! * `census`: which instance a client believes, and which servers are strangers.
//! * [`query`]: reading the order: a transaction's record, a participant's sequence, the stream as it grows.
//! * [`gate`]: a participant's gate, which releases its transactions in sequence order.
//! * [`gate::backfill`]: fetches a gate's missing places from the servers.
//! * [`trace`]: one line a request, written by `load` and `order`, read by `verify`.
//! * [`crate::workload::verify`]: what a set of traces must satisfy, checked without knowing anything of the servers.
//! * [`crate::workload::longest_gap`]: finds in a trace how long answers paused when the servers were disturbed.
//! * [`crate::workload::load::report`]: what a load run reports; [`crate::workload::output_file`]: the files that a run writes.
//! * [`stop`]: stops all servers of a cluster over the network.
//!
//! **Not here**: the bytes on the wire (`wire`), the servers' side (`server`).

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

/// Random bits that differ in every process and call: for nonces and for ids that must be new.
#[must_use]
pub fn seed() -> u64 {
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}
