//! The commands, run as users run them.
#![cfg(test)]

#[path = "../support/retry.rs"]
mod again;
mod config;
mod demo;
mod order_and_load;
mod verify;
