//! Whole-system tests: real processes on the loopback, spoken to as clients and as enemies do.
//!
//! Failures that operators of such systems have reported in public, each tested here:
//!
//! | | failure | where |
//! |---|---|---|
//! | 1 | receive buffers run dry | `flood` |
//! | 2 | the kernel's receive stamps do not come | `sockets` |
//! | 3 | a server pauses for 20 ms to 20 s | `losses` |
//! | 4 | the kernel cuts socket buffers | `sockets` |
//! | 5 | readers would wait at a gap in the numbers: there is none, across crashes, retries and rejoins | `losses` |
//! | 6 | one noisy client | `flood` |
//! | 7 | each server is killed in turn | `losses` |
//! | 8 | peers cannot be reached at boot, and can be later | `links` |
//! | 9 | a clock is a day off at boot, then set | `clock` |
//! | 10 | a copied configuration makes a test server speak to production | `strangers` |
//! | 11 | two processes with one id | `strangers` |
//! | 12 | the configuration was edited on one host only | `changes` |
#![cfg(test)]

#[path = "../support/retry.rs"]
mod again;
#[path = "../support/counted.rs"]
mod counted;
mod faults;
#[path = "../support/network_namespace.rs"]
mod links;
mod load;
mod monitoring;
mod network;
mod operations;
mod security;
mod support;
#[path = "../support/untested.rs"]
mod untested;
#[path = "../support/wan.rs"]
mod wan;
