//! Messages between clients and servers about transactions that carry data.

pub mod read;
pub mod send;
