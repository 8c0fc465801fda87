//! A running server: its configuration, its roles, and the threads that run them.
//!
//! | module | contents |
//! |---|---|
//! | [`config`] | `ordain.toml`: the table of settings, parsing and validation |
//! | [`startup`] | from a configuration to running threads: sockets, rings, the instance file, recovery |
//! | [`ingress`] | the role that faces clients: authentication, address validation, packing of replies |
//! | [`order`] | the role that runs the replica on the peer socket, and serves queries |
//! | [`messages`] | the messages between these two roles |
//! | [`time`] | cluster time, from the kernel's and the device's timestamps |
//! | `key_rotation` | reloading keys while the server runs |
//! | [`rights`] | what each principal may do, and the log of those that are refused |
//! | [`supervisor`] | the main thread: signals, the log, the stats file, Prometheus, systemd |
//! | [`local`] | a whole cluster in one process, for tests and examples |
//!
//! **Budget**: 3,800 instructions an entry at three servers and the client, without MACs and copying
//! (`bench/budget.rs`).
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

pub mod config;
pub mod ingress;
pub mod key_rotation;
#[doc(hidden)]
pub mod launch;
pub mod local;
pub mod messages;
pub mod order;
pub mod rights;
pub mod startup;
pub mod supervisor;
mod tally;
pub mod time;

#[cfg(not(test))]
mod compat;
#[cfg(not(test))]
#[doc(hidden)]
pub use compat::*;
