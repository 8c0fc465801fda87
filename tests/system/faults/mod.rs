//! Servers, links, clocks and disks fail while clients order.

mod client_failover;
mod clock;
mod disk_full;
mod flapping_server;
mod graceful_stop;
mod idempotency;
mod in_order;
mod instance_loss;
mod kill_pause_partition;
mod lagging_member;
mod mtu_black_holes;
mod no_faults;
mod partitions;
mod provisional;
mod sigterm;
mod slow_server;
mod socket_limits;
