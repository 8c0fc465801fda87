//! Thin wiring between the replica and its mechanisms: build the view, call, send, count.

mod delayed_acks;
mod failure_detector;
mod fast_turn;
mod features;
mod repair;
mod requests;
mod sampling;
mod settings_exchange;
mod slow_servers;
mod transport;
