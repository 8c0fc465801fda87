//! Rings, workers and the back ends.
#![cfg(test)]

#[path = "../support/hosts.rs"]
mod hosts;
#[path = "../support/network_namespace.rs"]
#[expect(dead_code, reason = "no links are cut here")]
mod network_namespace;
mod paths;
mod ring;
#[path = "../support/untested.rs"]
mod untested;
mod uring;
mod workers;
