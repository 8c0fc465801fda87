//! What the system tests share, beside the crate in `tests/support`. Test files import from here, never from each
//! other.
//!
//! Any thread may stall for half a second at any time. Then healthy servers are passed over ([`STEADY`] prevents that),
//! and flow control refuses requests ([`UNLIMITED`]). The stats file and the log lag behind events, and behind each
//! other.
//!
//! No test judges a rate, a latency or processor time. Such a bound is a row of the benchmark `bounds`.

pub(crate) mod data;
pub(crate) mod disk;
pub(crate) mod keys;
pub(crate) mod load;
pub(crate) mod outage;
pub(crate) mod probes;
mod raw_client;
pub(crate) mod releases;
pub(crate) mod replica;
pub(crate) mod service_manager;
pub(crate) mod survival;
pub(crate) mod voting;

use std::ffi::OsStr;

pub(crate) use ordain_server::launch::Process as Running;
pub(crate) use ordain_support::cluster::{
    Cluster, NO_ARCHIVE, STEADY, TRUSTING, UNLIMITED, addresses_in, free_ports, replace, write_config,
};
pub(crate) use ordain_support::command::{Run, ordain, printed, signal};
pub(crate) use ordain_support::wait::{TIMEOUT, keep_checking, poll_until, wait_for, wait_until};
pub(crate) use ordain_support::{lan, network, routed, seccomp, status, wait};
pub(crate) use raw_client::{RawClient, Reply, socket, tx_id};

/// Checks that `ordain verify` accepts these traces together.
#[track_caller]
pub(crate) fn assert_verified(traces: &[impl AsRef<OsStr>]) {
    printed(ordain().arg("verify").args(traces));
}
