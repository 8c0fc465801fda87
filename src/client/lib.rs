//! The client library. Programs use it through the crate `ordain`.

// | module | job |
// |---|---|
// | `tx_host` | the blocking and the async client |
// | `sans_io` | their logic, without I/O: sessions, flow control, retries, failover |
// | `query` | reads the order |
// | `subscription` | follows a participant's transactions, with their data |
// | `outcomes` | gives the outcomes of transactions, and waits for them |
// | `outbox` | packs their messages into datagrams |
// | `service` | a replica that applies transactions with the user's function |
// | `gate` | a participant's reordering buffer |
// | `cluster` | the servers' addresses, and the client's identity |
// | `connector`, `names` | opens all of these, and has them follow host names |
// | `warnings` | what no call can return |
// | `io_thread` | the thread behind the async types |
// | `instance_quorum` | which instance of the order a client trusts |
// | `retry_token` | the token that makes a late retry idempotent |
// | `trace` | one JSON line for each request, as `ordain verify` reads it |
// | `stop` | stops all servers of a cluster over the network |

#[doc(hidden)]
pub mod channel;
pub mod cluster;
#[doc(hidden)]
pub mod connector;
pub mod gate;
#[doc(hidden)]
pub mod instance_quorum;
mod io_thread;
#[doc(hidden)]
pub mod names;
mod outbox;
mod outcomes;
pub mod query;
#[doc(hidden)]
pub mod retry_token;
pub mod sans_io;
mod service;
pub mod stop;
#[doc(hidden)]
pub mod subscription;
pub mod trace;
pub mod tx_host;
mod warnings;

pub use self::cluster::Cluster;
pub use self::connector::{Connector, ConnectorError};
pub use self::gate::backfill::FetchError;
pub use self::gate::{GateError, Participant, Response};
pub use self::outcomes::{AsyncOutcomes, OutcomeError, Outcomes, Question, Ticket};
pub use self::query::{CursorOptions, QueryError, Reader, Registry, RegistryError};
pub use self::retry_token::{RetryToken, RetryTokenError};
pub use self::service::{Call, Commit, Failure, Record, ServeError, Service, Store, StoreError};
pub use self::subscription::{
    AsyncSubscription, Batch, Bookmark, BookmarkError, Position, Subscription, SubscriptionError, Transaction,
};
pub use self::tx_host::{
    Ask, AsyncClient, CallError, Choice, Client, Done, Handle, OpenError, Options, OrderError, Place, PlacePart, Proof,
    Provisional, SendError, Sent, SubmitError,
};
#[cfg(not(test))]
mod compat;
use std::hash::{BuildHasher as _, Hasher as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

#[cfg(not(test))]
#[doc(hidden)]
pub use compat::*;
use ordain_types::Span;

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
    ordain_os::simulated::seed().unwrap_or_else(|| std::hash::RandomState::new().build_hasher().finish())
}
