//! The client library against real servers in this process.
#![cfg(test)]

#[path = "../support/retry.rs"]
mod again;
mod async_client;
mod blocking;
mod gate;
mod released;
