//! Loss recovery: receivers send NACKs, and senders retransmit.

pub mod nack;
pub(crate) mod retransmit;
pub(crate) mod selective_repeat;

#[doc(hidden)]
pub use nack::AskTimer as Ask;
