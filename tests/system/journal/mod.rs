//! All servers stop or crash at once, and the order goes on from their disks.

mod bad_disks;
mod clean_stop;
mod damage;
mod histories;
mod mounts;
mod power_cuts;
mod rolling;
