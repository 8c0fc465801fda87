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
//! | retry idempotently, also after a restart | [`Client::new_id`] |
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
//! To write a client in another language, read `docs/reference/wire.md`.
//!
//! # Guarantees
//! Order numbers are dense from 1, and the same at every server. Each request gets one number, and so does each
//! transaction whose attempts carry its [`RetryId`]. A majority of the servers holds every answered request, so it
//! survives crashes of a minority, and a clean stop of all. With the servers' journal on, that majority has it on disk,
//! and it also survives a power cut of all. Clock errors can delay answers, but cannot change the order. New requests
//! are answered while a majority of the servers run and have their state. `docs/internals/protocol.md` says why.

// This crate only re-exports a list of items from the inner crates, and that list is the whole public API. Tests and
// benchmarks use the inner crates for the rest. The map of the code is in `docs/internals/architecture.md`.

#[cfg(all(feature = "server", not(target_os = "linux")))]
compile_error!("servers need Linux; for the client alone, depend on ordain with `default-features = false`");

#[doc(inline)]
pub use ordain_client::{
    Ask, AsyncClient, AsyncSubscription, Batch, Bookmark, BookmarkError, Choice, Client, Cluster, Connector,
    ConnectorError, CursorOptions, FetchError, GateError, Handle, OpenError, Options, OrderError, Participant, Place,
    PlacePart, Position, Proof, Provisional, QueryError, Reader, Registry, RegistryError, Response, RetryId,
    RetryIdError, RetryToken, RetryTokenError, SendError, SendId, Sent, SubmitError, Subscription, SubscriptionError,
    Transaction,
};
#[doc(inline)]
pub use ordain_client::{AsyncOutcomes, OutcomeError, Outcomes, Question, Ticket};
#[doc(inline)]
pub use ordain_client::{
    Call, CallError, Commit, Difference, Failure, FreshError, FreshReader, Kept, Record, ServeError, Service, Slice,
    Store, StoreError, StoredId, TableRange,
};
#[doc(inline)]
pub use ordain_client::{
    cluster::SessionRefusals,
    gate::{Released, SequenceEntry, Source, backfill::Fetched},
    query::Record as OrderRecord,
    sans_io::{Counters as SessionCounters, Early, ServerView},
    tx_host::Counters,
};
#[doc(inline)]
pub use ordain_keys::{Forwarding, Identity, KeyError};
#[doc(inline)]
pub use ordain_os::net::SocketError;
#[doc(inline)]
pub use ordain_os::poll::Interrupter;
#[cfg(feature = "server")]
#[doc(inline)]
pub use ordain_server::local::{LocalCluster, LocalError};
#[doc(inline)]
pub use ordain_types::{Cut, Instance, NodeId, OrderNo, ParticipantSeq, Principal, ServerId, Span, Timestamp, TxId};
#[doc(inline)]
pub use ordain_types::{DATA_MAX, HISTORY_MAX, PARTICIPANTS_MAX, Participants, ParticipantsError, Refusal};
#[doc(inline)]
pub use ordain_types::{LocalTime, ParticipantsIter, RequestNo, SessionId, principal::NameError};
#[doc(inline)]
pub use ordain_wire::auth::{ClusterKey, ForwardKey, PrincipalKey};
#[doc(inline)]
pub use ordain_wire::client::Fault;
#[doc(inline)]
pub use ordain_wire::command::BacklogState;
#[doc(inline)]
pub use ordain_wire::data::cursor::{CursorId, CursorNameError};
#[doc(inline)]
pub use ordain_wire::forward::{Forward, ForwardError, ForwardHead, Forwarded, Responses as ForwardResponses};
#[doc(inline)]
pub use ordain_wire::records::{Lookup, Page};
#[doc(inline)]
pub use ordain_wire::{DropReason, WireError};

/// Limits of datagrams, for programs that receive forwards on a socket of their own.
pub mod wire {
    #[doc(inline)]
    pub use ordain_wire::PAYLOAD_MAX;
}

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
#[doc = include_str!("../docs/reference/forwards.md")]
mod readme_forwards {}

/// The programs of the page on outcomes compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/outcomes.md")]
mod readme_outcomes {}

/// The programs of the page on services compile.
#[cfg(doctest)]
#[doc = include_str!("../docs/develop/services.md")]
mod readme_services {}
