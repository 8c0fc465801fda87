//! Rings, workers and the back ends.
#![cfg(test)]

mod paths;
mod ring;
mod uring;
mod workers;
