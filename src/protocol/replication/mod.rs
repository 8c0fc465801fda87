//! The normal path: a server appends to its stream, its peers acknowledge, and all deliver in one order.

pub mod acks;
pub(crate) mod append;
pub(crate) mod delayed_acks;
pub mod delivery;
pub(crate) mod header_tx;
pub(crate) mod heartbeat;
pub mod hlc;
