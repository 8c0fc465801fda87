//! The bank: all that a user would copy. It uses nothing of the harness, and runs in a `tokio::task::LocalSet`.
//!
//! | file | job |
//! |---|---|
//! | [`transfer`] | a transfer as the data of a transaction, and which transactions count |
//! | [`teller`] | the Tx host: sends a transfer, and learns its outcome |
//! | [`participant`] | applies one shard's transfers in order |
//! | [`store`] | the shard's database: effects and bookmark in one commit |
//! | [`outcomes`] | what a shard says of a transfer |

pub(crate) mod outcomes;
pub(crate) mod participant;
pub(crate) mod store;
pub(crate) mod teller;
pub(crate) mod transfer;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
