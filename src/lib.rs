//! Ordain: a crash-proof transaction-ordering appliance.
//!
//! A few dedicated hosts (1, 3, 5 or 7 servers) give distributed transactions one global order. A *Tx host* sends a
//! transaction id and the participants to any server. It gets back a dense (gap-free) order number and, for each
//! participant, the transaction's number in that participant's own dense sequence, with a short history of the
//! preceding transactions. There is no leader, and a majority holds every answered transaction.
//!
//! # Using the library
//! | to do this | use |
//! |---|---|
//! | say where the servers are, and who asks | [`Cluster`], [`Identity`] |
//! | have transactions ordered | [`Client`], or [`AsyncClient`] in async code |
//! | ask again after a restart, and never get a second place | [`RetryToken`] |
//! | pass a place on to its participants | [`Place::forward`] |
//! | apply transactions in order | [`Forward`], [`Participant`] |
//! | read the order | [`Reader`] |
//! | test against real servers | [`LocalCluster`] |
//! | test a cluster that has real participants | ids from [`NodeId::FIRST_TEST`] on |
//!
//! The feature `server` is on by default. It adds the server, `LocalCluster`, the simulator, the commands, and the
//! writing of key files. Tx hosts and participants can leave it out with `default-features = false`.
//!
//! # Modules
//! | module | contents | may use |
//! |---|---|---|
//! | [`types`] | times, numbers, ids, limits and refusals that all modules share | |
//! | [`wire`] | byte layout, in-place parsing and authentication of datagrams; how to write a client | `types` |
//! | [`flow`] | flow control: the governing lag, the window of requests in flight, each principal's share | `types`, `wire` |
//! | [`protocol`] | the pure core: time stamps, streams, merge, genesis, repair; [`protocol::ledger`] gives the numbers | `flow`, `types`, `wire` |
//! | [`clock`] | cluster time and the bound on its error: readings, servo, trust | `types`, `wire` |
//! | [`keys`] | key files of the cluster, of principals and of participants | `types`, `wire` |
//! | [`stats`] | the metrics, declared once; the mapped file they live in, its reader | `protocol`, `types`, `wire` |
//! | [`hist`] | interval logs of latencies: written, read, merged, compared, drawn | `types` |
//! | [`engine`] | cores, roles, rings, io_uring; the only reader of clocks | `stats`, `types` |
//! | [`sim`] | the same core under a seeded network and clock, with checkers | `flow`, `protocol`, `types`, `wire` |
//! | [`client`] | for Tx hosts: sessions, retries, packing; for participants: the gate, queries | `engine`, `keys`, `types`, `wire` |
//! | [`workload`] | the load generator, and the verifier of traces | `client`, `engine`, `hist`, `types`, `wire` |
//! | [`server`] | configuration, the roles of a server and their assembly | `clock`, `engine`, `flow`, `hist`, `keys`, `protocol`, `stats`, `types`, `wire` |
//! | [`tune`] | host tuning: profiles; inspecting, applying and reverting settings | |
//! | [`cli`] | the commands, one file each | all |
//!
//! `tests/tidy.rs` enforces these dependencies. `protocol`, `flow`, `wire` and `clock` compile without std
//! (`tests/pure/lib.rs`), so they cannot use a socket, clock, thread or random source.
//!
//! # The path of an entry
//! 1. A client's datagram reaches [`server::ingress`], is authenticated and parsed, and its requests cross a ring.
//! 2. [`server::order`] hands them to [`protocol::replica`], which stamps them (R-STAMP) into the frame of this turn and
//!    broadcasts it with a header on top.
//! 3. Each peer accepts the frame (R-ACCEPT) and replies with a header that carries its acknowledgements and its
//!    promise (R-ACK, R-PROMISE). At light load it replies at once; under load the header travels with its next frame.
//! 4. When every open stream has promised past an entry and a majority holds it, the entry is delivered (R-DELIVER) at
//!    every server: the ledger numbers it, and the server that was asked answers.
//!
//! # Guarantees and their limits
//! Numbers are dense from 1 and the same at every server. Each request gets one number, and so does each transaction
//! whose attempts carry its [`RetryToken`]. A majority holds every answered request.
//! Clocks only affect speed. If a server falls silent, the others
//! change the configuration and continue without it. A restarted server fetches a snapshot and is admitted in its
//! predecessor's place (`protocol::epoch_change`, `protocol::membership::rejoin`). New requests are answered only while a majority of the
//! servers have their state.

extern crate alloc;

/// Implements `Debug` as `Display` for public errors, because Rust prints an error returned from `main` with `Debug`.
macro_rules! debug_as_text {
    ($($error:ty),+) => {
        $(impl core::fmt::Debug for $error {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                core::fmt::Display::fmt(self, f)
            }
        })+
    };
}

/// Lets `?` wrap other errors in these variants. Clients' errors are written without `thiserror`, which would bring six
/// more crates into every client.
macro_rules! error_from {
    ($error:ty: $($variant:ident($inner:ty)),+) => {
        $(impl From<$inner> for $error {
            fn from(inner: $inner) -> Self {
                Self::$variant(inner)
            }
        })+
    };
}

#[cfg(feature = "server")]
pub mod cli;
pub mod client;
#[cfg(feature = "server")]
pub mod clock;
pub mod engine;
#[cfg(feature = "server")]
pub mod flow;
#[cfg(feature = "server")]
pub mod hist;
pub mod keys;
#[cfg(feature = "server")]
pub mod protocol;
#[cfg(feature = "server")]
pub mod server;
#[cfg(feature = "server")]
pub mod sim;
#[cfg(feature = "server")]
pub mod stats;
#[cfg(feature = "server")]
pub mod tune;
pub mod types;
pub mod wire;
#[cfg(feature = "server")]
pub mod workload;

pub use client::cluster::Cluster;
pub use client::gate::backfill::FetchError;
pub use client::gate::{GateError, Participant, Response};
pub use client::query::{QueryError, Reader};
pub use client::retry_token::{RetryToken, RetryTokenError};
pub use client::tx_host::{
    Ask, AsyncClient, Choice, Client, Done, Handle, OpenError, Options, OrderError, Place, PlacePart, Proof,
    Provisional, SubmitError,
};
pub use keys::{Forwarding, Identity, KeyError};
#[cfg(feature = "server")]
pub use server::local::LocalCluster;
pub use types::{Instance, NodeId, OrderNo, ParticipantSeq, Principal, ServerId, Span, Timestamp, TxId};
pub use wire::forward::{Forward, ForwardError};
pub use wire::records::Lookup;

/// The programs of the README compile.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

/// The programs of the page on clients compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/clients.md")]
mod readme_clients {}

/// The programs of the page on participants compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/participants.md")]
mod readme_participants {}

/// The programs of the page on reading the order compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/reading.md")]
mod readme_reading {}

/// The program of the page on keys compiles, too.
#[cfg(doctest)]
#[doc = include_str!("../docs/keys.md")]
mod readme_keys {}
