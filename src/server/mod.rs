//! The running server: its configuration, its keys, and the assembly of roles on worker threads.
//!
//! - [`config::schema`] declares each setting once: name, type, default, range and help.
//! - [`config::value`] parses, checks and formats values; [`config::units`] parses numbers with units.
//! - [`config::flow_weights`] holds the principals' shares under overload; [`config::read_acl`] says which principal may read what.
//! - [`config::server_list`] lists the servers' addresses; [`config::thread_map`] assigns roles to threads and processors.
//! - [`config`] reads `ordain.toml` and its overrides; [`config::shared`] has the settings that are announced to peers.
//! - [`config::error`] has the configuration errors, each with its remedy.
//! - [`config::template`] generates the commented file that `ordain init` writes.
//! - [`startup::instance_file`] stores on disk which instance the server belongs to; [`startup::memory_check`] checks for enough free RAM.
//! - [`order`] is the role that runs the protocol core and the peer socket; `slice` limits how long it delivers at a
//!   time.
//! - [`ingress`] is the role that owns a client socket; `crowd` keeps one principal from filling its ring to `order`.
//! - [`messages`] defines the messages between the roles; [`order::queries`] serves queries and followers.
//! - [`order::peer_resolver`] tracks the peers' addresses; [`startup::socket_buffers`] warns of socket buffers that are too small.
//! - [`time`] keeps cluster time; [`time::rx_timestamps`] converts the kernel's and the device's time stamps.
//! - [`supervisor::stats_file`] maintains the stats file; [`supervisor::metrics_view`] reads its metrics for the log; [`supervisor::prometheus`] serves them to
//!   Prometheus.
//! - `waits` measures the waits for a majority and for promises; [`supervisor::latency_logs`] writes each stage's latency to interval
//!   logs.
//! - `event_log` logs the core's events; `alarms` logs lasting problems; `key_use` lists the users of an old key.
//! - [`startup`] starts the roles on their threads; `patience` retries while a port or the network is unavailable.
//! - [`supervisor`] handles readiness, signals and shutdown; `manager` reports to systemd.
//! - `upkeep` writes removed files again; `access` keeps root's files usable for the service.
//! - `recorder` writes the figures to the disk, so that no other thread waits for it.
//! - [`local`] runs a cluster inside one process, for tests and examples.
//!
//! **Budget**: 6,300 instructions an entry at three servers and the client, without tags and copying (`bench/budget.rs`).

pub mod config;
pub mod ingress;
pub(crate) mod key_rotation;
pub mod local;
pub mod messages;
pub mod order;
pub mod startup;
pub mod supervisor;
pub mod time;

#[cfg(not(test))]
mod compat;
#[cfg(not(test))]
#[doc(hidden)]
pub use compat::*;
