//! What clients and servers both need of the operating system: clocks, files, UDP sockets, waiting and names.
//!
//! - [`clock`] is the only reader of the system's clocks.
//! - [`text`] reads the files that users save; `durable` writes a file atomically, under a `temporary` name.
//! - [`shell`] quotes a path for a command.
//! - [`fork`] tells a process from its children.
//! - [`net`] creates UDP sockets; `route` sets a datagram's source address, and whether it may be fragmented.
//! - [`poll`] waits for descriptors without io_uring; [`resolver`] resolves host names.
//! - `sandbox` notes what the host refuses, and a server does without; `simulated` replaces the kernel in the
//!   simulator.
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

pub mod clock;
#[cfg(feature = "server")]
pub mod durable;
pub mod fork;
pub mod net;
pub mod poll;
pub mod resolver;
#[cfg(target_os = "linux")]
pub mod route;
pub mod sandbox;
pub mod shell;
pub mod simulated;
#[cfg(feature = "server")]
pub mod temporary;
pub mod text;
