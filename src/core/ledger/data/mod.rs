//! What the ledger keeps beyond places: the data of transactions, and the backlogs of registered participants.
//!
//! **In force** (R-DATA) from the first entry with data or the first command, for good. Until then, snapshots have
//! no rows for any of this.
//! **Limits in force.** Commands set `DataLimits` for each server, and the smallest apply, from the same position at
//! every server. `membership::settings_exchange` chooses them.
//! **Not here**: when a server appends a command (`requests::commands`).
//!
//! | file | holds |
//! |---|---|
//! | `limits`, `in_force`, `state` | the limits; how they come into force; the fields of the ledger |
//! | `ring` | the data of the retained records |
//! | `joins`, `long_records`, `encoded` | long data: its pieces; its place in a snapshot; reading a part of it |
//! | `backlog` | the unacknowledged transactions of registered participants |
//! | `cursors`, `keeping`, `dropping` | who still needs them; what is kept for them; what happens when a backlog is full |
//! | `dropping::fitting`, `dropping::buffers` | a backlog grows for long data, or refuses it; others give it space |
//! | `archived` | what a majority has archived leaves the backlogs |
//! | `commands`, `changes` | the entries; how they add, acknowledge and remove cursors |
//! | `votes` | room for vote sequences, and the cursors that accompany a replica's own |
//! | `roster` | all cursors, as an archive records them for a restore |
//! | `rows`, `late_acks` | all of this in a snapshot; what was acknowledged during a backup |

pub(super) mod archived;
pub mod backlog;
mod changes;
pub(super) mod commands;
pub mod cursors;
mod dropping;
pub(super) mod encoded;
mod in_force;
mod joins;
mod keeping;
pub mod late_acks;
pub(super) mod limits;
pub(super) mod long_records;
pub(super) mod ring;
pub mod roster;
pub(super) mod rows;
pub(super) mod state;
#[cfg(test)]
mod tests;
pub(super) mod votes;
