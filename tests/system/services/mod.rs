//! Replicas of a service agree, or stop.

mod agreement;
mod shards;
mod standstills;
