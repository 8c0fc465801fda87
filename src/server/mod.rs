//! The running server: its configuration, its keys, and the assembly of roles on worker threads.
//!
//! - [`settings`] declares each setting once: name, type, default, range and help.
//! - [`value`] parses, checks and formats values; [`quantity`] parses numbers with units.
//! - [`weights`] holds the principals' shares under overload; [`allowed`] says which principal may read what.
//! - [`servers`] lists the servers' addresses; [`map`] assigns roles to threads and processors.
//! - [`config`] reads `ordain.toml` and its overrides; [`offers`] has the settings that are announced to peers.
//! - [`fault`] has the configuration errors, each with its remedy.
//! - [`template`] generates the commented file that `ordain init` writes.
//! - [`memory`] stores on disk which instance the server belongs to; [`room`] checks for enough free RAM.
//! - [`order`] is the role that runs the protocol core and the peer socket; `slice` limits how long it delivers at a
//!   time.
//! - [`ingress`] is the role that owns a client socket; `crowd` keeps one principal from filling its ring to `order`.
//! - [`slots`] defines the messages between the roles; [`readers`] serves queries and followers.
//! - [`whereabouts`] tracks the peers' addresses; [`shortage`] warns of socket buffers that are too small.
//! - [`timekeeper`] keeps cluster time; [`stamps`] converts the kernel's and the device's time stamps.
//! - [`figures`] maintains the stats file; [`counts`] reads its metrics for the log; [`scrape`] serves them to
//!   Prometheus.
//! - `waits` measures the waits for a majority and for promises; [`stages`] writes each stage's latency to interval
//!   logs.
//! - `event_log` logs the core's events; `alarms` logs lasting problems; `key_use` lists the users of an old key.
//! - [`assembly`] starts the roles on their threads; `patience` retries while a port or the network is unavailable.
//! - [`run`] handles readiness, signals and shutdown; `manager` reports to systemd.
//! - `upkeep` writes removed files again; `access` keeps root's files usable for the service.
//! - `recorder` writes the figures to the disk, so that no other thread waits for it.
//! - [`local`] runs a cluster inside one process, for tests and examples.
//!
//! **Budget**: 6,300 instructions an entry at three servers and the client, without tags and copying (`bench/budget.rs`).

pub(crate) mod access;
mod alarms;
pub mod allowed;
pub mod assembly;
pub mod config;
pub mod counts;
mod crowd;
mod event_log;
pub mod fault;
pub mod figures;
pub(crate) mod hangup;
pub mod ingress;
mod key_use;
pub(crate) mod listening;
pub mod local;
mod manager;
pub mod map;
pub mod memory;
pub mod offers;
pub mod order;
pub(crate) mod patience;
pub mod quantity;
pub mod readers;
mod recorder;
pub(crate) mod reload;
pub mod room;
pub mod run;
pub mod scrape;
pub mod servers;
pub mod settings;
pub mod shortage;
mod slice;
pub mod slots;
pub mod stages;
pub mod stamps;
pub mod template;
pub mod timekeeper;
mod upkeep;
pub mod value;
mod waits;
pub mod weights;
pub mod whereabouts;

// Re-exported, because programs also import `keys` from here.
pub use crate::keys;
