//! Real servers, and the networks between them, for the tests and the benchmarks.
//!
//! Nothing here relies on fixed sleeps: everything waits on a condition, with a deadline. A helper panics if that
//! passes, or if the host denies it a file, a port or a process. It returns an error only where a caller has another
//! way.
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::must_use_candidate,
    reason = "only tests and benchmarks use this crate"
)]

pub mod choices;
pub mod cluster;
pub mod command;
mod counted;
pub mod flooder;
pub mod hosts;
pub mod json;
pub mod lan;
pub mod network;
pub mod network_namespace;
pub mod routed;
pub mod seccomp;
pub mod status;
pub mod untested;
pub mod wait;
pub mod wan;
