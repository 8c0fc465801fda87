//! Rings, workers and the io_uring backend.
#![cfg(test)]

#[path = "../support/retry.rs"]
mod retry;
mod ring;
#[path = "../support/untested.rs"]
mod untested;
mod uring;
mod workers;
