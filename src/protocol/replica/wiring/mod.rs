//! Thin wiring between the replica and its mechanisms: build the view, call, send, count.

mod delayed_acks;
mod failure_detector;
mod fast_turn;
mod repair;
mod requests;
mod sampling;
mod slow_servers;
mod transport;
