//! Replication, the normal path: leaderless atomic broadcast by timestamps.
//!
//! Each server appends entries to a stream of its own and broadcasts them in frames. Headers carry acknowledgements and
//! a promise (a watermark) for the sender's stream. Every server merges the streams by timestamp, and delivers an entry
//! once a majority holds it and every open stream has promised past it.
//!
//! | file | what it does |
//! |---|---|
//! | `append` | stamps own entries, stores peers' frames, acknowledges (R-STAMP, R-ACCEPT, R-ACK) |
//! | `header_tx`, `heartbeat` | sends frames and headers (R-PROMISE); knows when the next header is due |
//! | `header_rx`, `acks` | applies peers' headers (R-TAKE); knows what a majority holds |
//! | `merge`, `delivery`, `blocked` | merges the streams (R-DELIVER); says what the order waits for |
//! | `delayed_acks` | at light load, acknowledges at once only to a frame's author (R-QUIET) |
//! | `hlc` | the hybrid logical clock |
//!
//! **Copies.** Three servers copy a call's data nine times, not counting the kernel. The server that was asked copies
//! it into the ring to `order`, into a datagram, and into a send buffer that all peers share. Each of the three copies
//! it into its stream's ring and into the ledger's ring of data. Decryption, the journal, backlogs, `egress`, `AF_XDP`
//! and a low path MTU each add more. Sending straight from the stream's ring would save two, but the MAC needs the
//! datagram in one contiguous buffer, and the kernel would keep that part of the ring in use.

pub mod acks;
mod append;
pub mod blocked;
pub(crate) mod delayed_acks;
mod delivery;
pub(crate) mod header_rx;
mod header_tx;
pub(crate) mod heartbeat;
pub mod hlc;
mod merge;
