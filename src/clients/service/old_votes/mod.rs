//! Follows the votes of releases 0.1.3 to 0.1.5, in which the replicas worked out the decisions (R-OLD-VOTES).
//!
//! **This module is frozen.** Stored votes must give the same decisions for ever, and at every shard.
//! **Terms.** The old votes *end* at the service's first hello, after which the servers refuse them. A *window* has a
//! shard's votes on several calls, and the first windows of all shards on one call are a *round*.
//!
//! | file | job |
//! |---|---|
//! | `message`, `window` | decode a message |
//! | `tally`, `round` | say what the messages decide |
//! | `stored` | reads and writes a store's position among them |
//! | `search` | finds the message at which a store can begin to read |
//! | `audit` | compares results with the digests in the votes |
//! | `follower` | compares a store with the decisions, and applies those that it lacks |
mod audit;
mod follower;
mod message;
mod round;
mod search;
mod stored;
mod tally;
#[cfg(test)]
mod tests;
mod window;

pub use self::follower::{Followed, Follower, OldVeto};
pub use self::message::Checkpoint;
pub use self::search::{Found, Search};
pub use self::stored::OldPosition;
