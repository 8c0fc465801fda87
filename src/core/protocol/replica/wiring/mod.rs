//! Thin wiring between the replica and its mechanisms: build the view, call, send, count.

mod bootstrap;
mod delayed_acks;
mod drain;
mod failure_detector;
mod fast_turn;
mod heirs;
mod instance_loss;
mod journal;
mod leader;
mod releases;
mod reopen;
mod repair;
mod requests;
mod sampling;
mod settings_exchange;
mod slow_servers;
mod snapshot_receiver;
mod snapshot_sender;
mod transport;
