//! What clients and servers both need of the operating system: clocks, UDP sockets, waiting, and name resolution.
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

pub mod clock;
pub mod net;
pub mod poll;
pub mod resolver;
#[cfg(target_os = "linux")]
pub mod route;

mod compat;
#[doc(hidden)]
pub use compat::*;
