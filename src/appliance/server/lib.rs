//! A running server: its roles, and the threads that run them.
//!
//! A module uses only those below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | [`local`], `launch` | a whole cluster on one host, for tests and examples |
//! | [`supervisor`] | the main thread: signals, the log, Prometheus |
//! | [`startup`] | from a configuration to running threads: sockets, rings, recovery |
//! | `journal_watch` | trouble with the journal's disk, and saving the state at a stop |
//! | [`order`] | the role that runs the replica on the peer socket, and serves queries |
//! | [`ingress`] | the role that faces clients: authentication, address validation, packing of replies |
//! | [`time`] | cluster time, from the kernel's and the device's timestamps |
//! | `key_rotation` | reloading keys while the server runs |
//! | [`rights`] | what each principal may do, and the log of those that are refused |
//! | `limits`, `tally` | the limits that several modules share, and counts for quotas |
//! | [`messages`] | the messages between `ingress` and `order` |
//! | [`reporting`] | the stats file, the latency logs, systemd |
//! | [`description`] | the server's hardware and settings, for the reports of load tests |
//! | [`config`], [`host`] | the crate `config`: `ordain.toml`, and a host's state directory |
//!
//! **Budget**: 3,800 instructions an entry at three servers and the client, without MACs and copying
//! (`bench/budget.rs`).
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

pub use ordain_config::{self as config, host};

pub mod description;
pub mod ingress;
mod journal_watch;
pub mod key_rotation;
pub mod launch;
mod limits;
pub mod local;
pub mod messages;
pub mod order;
pub mod reporting;
pub mod rights;
pub mod startup;
pub mod supervisor;
mod tally;
pub mod time;
