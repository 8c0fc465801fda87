//! Whole-system tests: real processes on the loopback, with valid and invalid traffic.
//!
//! Failures that operators of such systems have reported in public, each tested here:
//!
//! | | failure | where |
//! |---|---|---|
//! | 1 | receive buffers run dry | `security::flood` |
//! | 2 | the kernel's receive stamps do not come | `faults::socket_limits` |
//! | 3 | a server pauses for 20 ms to 20 s | `faults::kill_pause_partition` |
//! | 4 | the kernel cuts socket buffers | `faults::socket_limits` |
//! | 5 | readers would wait at a gap in the numbers: there is none, across crashes, retries and rejoins | `faults::kill_pause_partition` |
//! | 6 | one noisy client | `security::flood` |
//! | 7 | each server is killed in turn | `faults::kill_pause_partition` |
//! | 8 | peers cannot be reached at boot, and can be later | `faults::partitions` |
//! | 9 | a clock is a day off at boot, then set | `faults::clock` |
//! | 10 | a copied configuration makes a test server contact production | `security::misconfigured_peer` |
//! | 11 | two processes with one id | `security::misconfigured_peer` |
//! | 12 | the configuration was edited on one host only | `operations::rolling_settings` |
#![cfg(test)]

mod data;
mod faults;
mod gateway;
mod journal;
mod load;
mod long_data;
mod monitoring;
mod network;
mod operations;
mod recovery;
mod second_site;
mod security;
mod services;
mod stored;
mod support;

use ordain_support::{flooder, untested, wan};
