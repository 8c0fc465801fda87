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

mod addresses;
#[path = "../shared/again.rs"]
mod again;
mod bulk;
mod changes;
mod clock;
#[path = "../shared/counted.rs"]
mod counted;
mod crash;
mod deadline;
mod disk;
mod distance;
mod emulator;
mod files;
mod flood;
mod health;
mod healthy;
mod hiccups;
mod hist;
mod hostile;
mod hosts;
mod idle;
mod instances;
mod journald;
mod keys;
mod lagging;
mod links;
mod load;
mod load_command;
mod logs;
mod losses;
mod maps;
mod memory;
mod moved;
mod mtu;
mod names;
mod once;
mod other_cluster;
mod overload;
mod paths;
mod principals;
mod queries;
mod quiet;
mod quota;
mod releases;
mod reload;
mod replays;
mod routed;
mod screens;
mod servers;
mod service;
mod sigterm;
mod slow;
mod sockets;
mod status;
mod stopping;
mod stored;
mod strangers;
mod support;
mod survival;
mod tags;
mod transfer;
mod tuning;
mod tx_host;
#[path = "../shared/untested.rs"]
mod untested;
mod upgrade;
#[path = "../shared/wan.rs"]
mod wan;
mod watching;
