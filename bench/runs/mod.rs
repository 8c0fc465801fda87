//! What each benchmark measures.
//!
//! **Not here**: processes, the floor, metrics (`support`).

pub(super) mod archive;
pub(super) mod bindings;
pub(super) mod bounds;
pub(super) mod budget;
pub(super) mod callgrind;
pub(super) mod calls;
pub(super) mod case2;
pub(super) mod clock;
pub(super) mod corosync;
pub(super) mod crash;
pub(super) mod crossing;
pub(super) mod failover;
pub(super) mod figures;
pub(super) mod gateway;
pub(super) mod journal;
pub(super) mod networks;
pub(super) mod overload;
pub(super) mod parts;
pub(super) mod paths;
pub(super) mod production;
pub(super) mod recovery;
pub(super) mod redis;
pub(super) mod stages;
pub(super) mod together;
