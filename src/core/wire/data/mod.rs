//! Messages between clients and servers about transactions that carry data.

pub mod backlog;
pub mod cursor;
pub mod echo;
pub mod find;
pub mod missing;
pub mod read;
pub mod reads_long;
pub mod relay;
pub mod send;
pub mod votes;
pub mod voting;
