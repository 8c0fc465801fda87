//! The running server: its configuration, its keys, and the assembly of roles on worker threads.
//!
//! - [`settings`]: every setting, declared once: name, type, default, range, help;
//! - [`value`]: how values are written, read, ranged and shown; [`quantity`]: numbers with units, as people write them;
//! - [`weights`]: whose share of a full server is larger; [`allowed`]: which principal may read what;
//! - [`servers`]: who listens where, and which of them runs here; [`map`]: which roles share a core, on which processor;
//! - [`config`]: one `ordain.toml` for the whole cluster, with overrides and the origin of each value;
//! - [`fault`]: what can be wrong with it, in words that mend it;
//! - [`template`]: the commented file that `ordain init` writes;
//! - [`memory`]: what outlives a server: which instance it belongs to; [`room`]: whether its tables find memory;
//! - [`order`]: the role of the protocol core and the peer socket, `reading` its answers; [`ingress`]: the role of the client socket;
//!   `crowd`: whose requests fill its ring; [`whereabouts`]: where the other servers are; [`timekeeper`]: cluster time, in the role `order`; [`stamps`]: who dates
//!   datagrams; [`readers`]: those who read the order; [`slots`]: what they say to each other; [`shortage`]: socket buffers that are too small; `slice`: how long `order`
//!   delivers in one go; [`counts`]: what they count, as [`figures`] keeps it in the stats file;
//!   `waits`: what ordering waits for; [`stages`]: where requests spend their time, as interval logs;
//! - `event_log`: what the log says about the events of the core; `key_use`: who still uses an old key;
//! - [`assembly`]: roles on cores; `patience`: what a start waits for; [`run`]: a server in the foreground, with its log and
//!   its end; `alarms`: what the log says when something is wrong; [`scrape`]: figures for Prometheus; `manager`: what
//!   systemd is told; [`local`]: a cluster inside
//!   a process, for tests and examples.
//!
//! **Budget**: 7,400 instructions an entry at three servers and the client, without tags and copying (`bench/budget.rs`).

mod alarms;
pub mod allowed;
pub mod assembly;
pub mod config;
pub mod counts;
mod crowd;
mod event_log;
pub mod fault;
pub mod figures;
pub mod ingress;
mod key_use;
pub mod local;
mod manager;
pub mod map;
pub mod memory;
pub mod offers;
pub mod order;
mod patience;
pub mod quantity;
pub mod readers;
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
pub mod value;
mod waits;
pub mod weights;
pub mod whereabouts;

// Programs also name the keys by this path.
pub use crate::keys;
