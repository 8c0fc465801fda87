//! A client's sessions with the servers, without I/O: requests, flow control, retries and failover.
//!
//! The crate `client` adds sockets, threads and the calls that users make.
//!
//! | module | job |
//! |---|---|
//! | [`sans_io`] | the state machine |
//! | [`channel`] | authenticates and encrypts the datagrams between a client and the servers |
//! | [`outbox`] | packs messages into datagrams |
//! | [`instance_quorum`] | which instance of the order a client trusts |
//! | [`retry_token`] | the token that makes a late retry idempotent |
//! | [`shared`] | transactions, bookmarks and tickets, which clients and replicas both use |
//! | [`trace`] | one JSON line for each request, as `ordain verify` reads it |
//! | [`version`] | recognises servers that are too old |

pub mod channel;
pub mod instance_quorum;
pub mod outbox;
pub mod retry_token;
pub mod sans_io;
pub mod shared;
pub mod trace;
pub mod version;
