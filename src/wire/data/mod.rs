//! Messages between clients and servers about transactions that carry data.

pub mod send;
