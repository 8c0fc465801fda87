//! What the archives of all servers decide together. Nothing here touches a file, a ring, a socket or a clock.
//!
//! | file | decides |
//! |---|---|
//! | `reports` | which reports count, and what a majority has synced (R-ARCHIVED) |
//! | `gone`, `miss` | which numbers no peer has; what a reader is told of one that is not here (R-GONE) |
//! | `suspicions` | whether the peers have confirmed that a number is gone (R-GONE) |
//! | `held` | whether the archives have what cursors need (R-HELD) |
//! | `late` | how the place of a retry is found that is older than the ledger's records (R-LATE) |
//! | `stall` | whether senders wait for the archives (R-STALL) |
//! | `holes` | which holes all archives share (R-HOLE) |
//!
//! **Not here**: gathering the facts, and acting on the decisions (`store`, `server::order::archive`).

pub mod gone;
pub mod held;
pub(crate) mod holes;
pub mod late;
pub mod miss;
pub mod reports;
pub mod stall;
pub mod suspicions;
