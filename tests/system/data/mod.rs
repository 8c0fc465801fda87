//! Data in transactions, subscriptions, and registered participants.

mod archive;
mod backlog;
mod calls;
mod cursors;
pub(crate) mod in_order;
mod limits;
mod load;
mod long_clients;
mod order_command;
mod outcomes;
mod roles;
mod send;
mod subscriptions;
mod write_allowed;
