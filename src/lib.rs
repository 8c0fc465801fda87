//! Ordain: a fault-tolerant sequencer that gives distributed transactions one total order.
//!
//! A few dedicated hosts (1, 3, 5 or 7 servers) run a leaderless atomic broadcast. A client (*Tx host*) sends a
//! transaction id and the participants to any server. It gets back a dense (gap-free) order number and, for each
//! participant, the transaction's number in that participant's own dense sequence, with a short history of the
//! preceding transactions. There is no leader, and a majority holds every answered transaction.
//!
//! # Using the library
//! | to do this | use |
//! |---|---|
//! | name the servers and the client | [`Connector`], [`Identity`] |
//! | call a service, and get its result | [`Client::call`], [`AsyncClient::call`] |
//! | run a replica of a service | [`Connector::service`], [`Store`] |
//! | send a transaction, and wait for its place | [`Client::send`] |
//! | send many at once; have them ordered as they are sent | [`Client::try_send`]; [`Connector::in_order`] |
//! | send from async code | [`AsyncClient::send`] |
//! | receive a participant's transactions in order, with their data | [`Subscription`], or [`AsyncSubscription`] |
//! | save how far a participant has come | [`Bookmark`] |
//! | have the servers keep a participant's transactions | [`Registry`] |
//! | have them kept for each of its replicas | [`Registry::add_cursor`], [`Connector::subscribe_at`] |
//! | end a wait from another thread or a signal handler | [`Interrupter`] |
//! | give a transaction's result, or wait for it | [`Outcomes`], or [`AsyncOutcomes`] |
//! | retry idempotently, also after a restart | [`RetryToken`] |
//! | forward a transaction's numbers (its *place*) to its participants | [`Place::forward`] |
//! | apply transactions in order | [`Forward`], [`Participant`] |
//! | read the order | [`Reader`] |
//! | test against real servers | [`LocalCluster`] |
//! | test a cluster that has real participants | ids from [`NodeId::FIRST_TEST`] on |
//!
//! The feature `server` is on by default. It adds the server, `LocalCluster`, the simulator, the commands, and the
//! writing of key files. Tx hosts and participants can leave it out with `default-features = false`.
//! The feature `log` then keeps [warnings](Connector::on_warning) going to the program's logger.
//!
//! [`client`] and [`types`] have the other types that these lead to, and [`wire`] describes the datagrams for clients in
//! other languages. All other modules are internals. They are hidden here, and have only what a release has shown.
//!
//! # Guarantees
//! Order numbers are dense from 1, and the same at every server. Each request gets one number, and so does each
//! transaction whose attempts carry its [`RetryToken`]. A majority of the servers holds every answered request, so it
//! survives crashes of a minority, and a clean stop of all. With the servers' journal on, that majority has it on disk, and
//! it also survives a power cut of all. Clock errors can delay answers, but cannot change the order. New requests are
//! answered while a majority of the servers run and have their state. `docs/internals/protocol.md` says why.

// The map of the code. Each folder is a crate, `ordain-NAME`, and this one only re-exports a list of their items.
// What a release has shown in modules is in the files `frozen_*.rs`. Tests and benchmarks use the crates for the rest.
//
// | folder | contents | depends on |
// |---|---|---|
// | `types` | times, numbers, ids, sets of servers, limits and refusals | |
// | `wire` | byte layout, in-place parsing and authentication of datagrams | `types` |
// | `flow` | flow control: the window of requests in flight, and each principal's share | `types`, `wire` |
// | `protocol` | the replica: replication, repair, failure detection, epoch change, state transfer, journal records, the ledger | `flow`, `types`, `wire` |
// | `clock` | clock synchronization: cluster time, and the bound on its error | `types`, `wire` |
// | `keys` | key files, key rotation, the AES MAC | `types`, `wire` |
// | `os` | clocks, UDP sockets, waiting and name resolution | `types` |
// | `stats` | the metrics, and the mapped file that they live in | `protocol`, `types`, `wire` |
// | `hist` | interval logs of latencies: write, read, merge, compare, plot | `types` |
// | `engine` | pinned workers, rings, io_uring, plain sockets and AF_XDP | `os`, `stats`, `types` |
// | `disk` | writes past the page cache | `os` |
// | `journal` | the journal on disk: blocks, files, and the thread that syncs them | `disk`, `hist`, `os`, `protocol`, `types`, `wire` |
// | `archive` | the archive on disk: its files, their indices, and the thread that writes and reads them | `disk`, `hist`, `os`, `types`, `wire` |
// | `sim` | deterministic simulation of servers and clients, with checkers | `archive`, `client`, `clock`, `flow`, `journal`, `keys`, `os`, `protocol`, `server`, `types`, `wire` |
// | `client` | the client library: sessions, retries, failover, queries, the participant's gate | `keys`, `os`, `types`, `wire` |
// | `workload` | the load generator, and the verifier of traces | `client`, `engine`, `hist`, `os`, `types`, `wire` |
// | `server` | configuration, start-up, and the roles of a running server | `archive`, `clock`, `engine`, `flow`, `hist`, `journal`, `keys`, `os`, `protocol`, `stats`, `types`, `wire` |
// | `tune` | host tuning: inspect, apply and revert profiles | |
// | `cli` | the commands | all |
// | `bindings` | the clients for C, Python and Java: a workspace of their own | the public library |
//
// `protocol`, `flow`, `wire` and `clock` compile without std, so they cannot use a socket, clock,
// thread or random source. `docs/internals/contributing.md` follows a transaction through these folders.

#[cfg(all(feature = "server", not(target_os = "linux")))]
compile_error!("servers need Linux; for the client alone, depend on ordain with `default-features = false`");

mod frozen_client;
#[cfg(feature = "server")]
mod frozen_server;
mod frozen_wire;

#[doc(inline)]
pub use frozen_client::client;
#[doc(hidden)]
pub use frozen_client::{engine, keys};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use frozen_server::{cli, clock, flow, hist, protocol, server, sim, stats, tune};
#[doc(inline)]
pub use frozen_wire::{types, wire};
#[doc(inline)]
pub use ordain_client::{
    Ask, AsyncClient, AsyncSubscription, Batch, Bookmark, BookmarkError, Choice, Client, Cluster, Connector,
    ConnectorError, CursorOptions, Done, FetchError, GateError, Handle, OpenError, Options, OrderError, Participant,
    Place, PlacePart, Position, Proof, Provisional, QueryError, Reader, Registry, RegistryError, Response, RetryToken,
    RetryTokenError, SendError, Sent, SubmitError, Subscription, SubscriptionError, Transaction,
};
#[doc(inline)]
pub use ordain_client::{AsyncOutcomes, OutcomeError, Outcomes, Question, Ticket};
#[doc(hidden)]
pub use ordain_client::{BatchLost, FailCallError, KEEP_RESULTS, VerdictError, Verdicts};
#[doc(inline)]
pub use ordain_client::{
    Call, CallError, Commit, Difference, Failure, Record, ServeError, Service, Store, StoreError, StoredId,
};
#[doc(inline)]
pub use ordain_keys::{Forwarding, Identity, KeyError};
#[doc(inline)]
pub use ordain_os::poll::Interrupter;
#[cfg(feature = "server")]
#[doc(inline)]
pub use ordain_server::local::{LocalCluster, LocalError};
#[doc(inline)]
pub use ordain_types::{Cut, Instance, NodeId, OrderNo, ParticipantSeq, Principal, ServerId, Span, Timestamp, TxId};
#[doc(inline)]
pub use ordain_wire::command::BacklogState;
#[doc(inline)]
pub use ordain_wire::data::cursor::{CursorId, CursorNameError};
#[doc(inline)]
pub use ordain_wire::forward::{Forward, ForwardError};
#[doc(inline)]
pub use ordain_wire::records::Lookup;

/// The programs of the README compile.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

/// The programs of the page on clients compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/clients.md")]
mod readme_clients {}

/// The programs of the page on participants compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/participants.md")]
mod readme_participants {}

/// The programs of the page on forwards compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/forwards.md")]
mod readme_forwards {}

/// The programs of the page on outcomes compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/outcomes.md")]
mod readme_outcomes {}

/// The programs of the page on services compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/services.md")]
mod readme_services {}
