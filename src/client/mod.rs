//! The types that the client library's methods return. The library itself is at the [crate's root](crate).

// | module | job |
// |---|---|
// | `tx_host` | the blocking and the async client |
// | `sans_io` | their logic, without I/O: sessions, flow control, retries, failover |
// | `query` | reads the order |
// | `subscription` | follows a participant's transactions, with their data |
// | `gate` | a participant's reordering buffer |
// | `cluster` | the servers' addresses, and the client's identity |
// | `connector`, `names` | opens all of these, and has them follow host names |
// | `warnings` | what no call can return |
// | `io_thread` | the thread behind the async types |
// | `instance_quorum` | which instance of the order a client trusts |
// | `retry_token` | the token that makes a late retry idempotent |
// | `trace` | one JSON line for each request, as `ordain verify` reads it |
// | `stop` | stops all servers of a cluster over the network |

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod cluster;
pub(crate) mod connector;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod gate;
pub(crate) mod instance_quorum;
mod io_thread;
pub(crate) mod names;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod query;
pub(crate) mod retry_token;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod sans_io;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod stop;
pub(crate) mod subscription;
pub mod trace;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod tx_host;
mod warnings;

#[doc(inline)]
pub use self::{
    cluster::{RefusedSession, SessionRefusals},
    gate::{Place as GatePlace, Released, Source, backfill::Fetched},
    query::{Record, Subscriber},
    sans_io::{Counters as ProtocolCounters, Early, ServerView, Verdict},
    tx_host::Counters,
};
#[doc(inline)]
pub use crate::engine::net::SocketError;

#[cfg(not(test))]
mod compat;
#[cfg(not(test))]
#[doc(hidden)]
pub use compat::*;

use std::hash::{BuildHasher as _, Hasher as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::types::{Principal, Span, TxId};
use crate::wire::auth::{NameError, principal_id};

impl Principal {
    /// The principal with this name, to compare with [`Transaction::sender`](crate::Transaction::sender).
    ///
    /// # Errors
    /// If no principal can have this name.
    pub fn of(name: &str) -> Result<Self, NameError> {
        principal_id(name)
    }
}

impl TxId {
    /// A random id, so that no other client can order it first.
    ///
    /// # Errors
    /// If the system gives no random bytes.
    pub fn random() -> std::io::Result<Self> {
        let mut id = [0; 16];
        getrandom::fill(&mut id)?;
        Ok(Self::new(id))
    }
}

/// Formats a duration in the largest unit that gives a whole number: 5 s, 1500 ms, 3 ns.
#[doc(hidden)]
#[must_use]
pub fn human(span: Span) -> String {
    let ns = span.get();
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")];
    let whole = units.iter().find(|(unit, _)| ns > 0 && ns.is_multiple_of(*unit));
    whole.map_or_else(|| format!("{ns} ns"), |(unit, name)| format!("{} {name}", ns / unit))
}

/// Ignores poison: after a panic of a client's thread, callers get errors and no panic of their own.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Random bits that differ in every process and call: for nonces and for ids that must be unique.
#[doc(hidden)]
#[must_use]
pub fn seed() -> u64 {
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}
