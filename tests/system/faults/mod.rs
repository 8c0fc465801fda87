//! Servers, links, clocks and disks fail while clients order.

pub(crate) mod client_failover;
pub(crate) mod clock;
pub(crate) mod disk_full;
pub(crate) mod flapping_server;
pub(crate) mod graceful_stop;
pub(crate) mod idempotency;
pub(crate) mod instance_loss;
pub(crate) mod kill_pause_partition;
pub(crate) mod lagging_member;
pub(crate) mod mtu_black_holes;
pub(crate) mod no_faults;
pub(crate) mod partitions;
pub(crate) mod provisional;
pub(crate) mod sigterm;
pub(crate) mod slow_server;
pub(crate) mod socket_limits;
