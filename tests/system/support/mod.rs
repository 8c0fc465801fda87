//! What the system tests share. Test files import from here, never from each other.
//!
//! Nothing here relies on fixed sleeps: everything waits on a condition, with a deadline that fails the test.
//!
//! Any thread may stall for half a second at any time. Then healthy servers are passed over ([`STEADY`] prevents that),
//! and flow control refuses requests ([`UNLIMITED`]). The stats file and the log lag behind events, and behind each
//! other.
//!
//! No test judges a rate, a latency or processor time. Such a bound is a row of the benchmark `bounds`.

mod cluster;
pub(crate) mod data;
pub(crate) mod disk;
pub(crate) mod keys;
pub(crate) mod lan;
pub(crate) mod load;
pub(crate) mod network;
pub(crate) mod outage;
pub(crate) mod probes;
mod raw_client;
pub(crate) mod releases;
pub(crate) mod routed;
pub(crate) mod seccomp;
pub(crate) mod service_manager;
pub(crate) mod status;
pub(crate) mod survival;
mod wait;

use std::ffi::OsStr;
use std::process::Command;

pub(crate) use cluster::{Cluster, NO_ARCHIVE, STEADY, TRUSTING, UNLIMITED, free_ports, replace};
pub(crate) use ordain_server::launch::Process as Running;
pub(crate) use raw_client::{RawClient, Reply, tx_id};
pub(crate) use wait::{TIMEOUT, keep_checking, poll_until, wait_for, wait_until};

/// This build's program, or the one whose absolute path is in `ORDAIN_TEST_PROGRAM`, such as the build that ships.
pub(crate) fn ordain() -> Command {
    wait::note_program();
    Command::new(std::env::var_os("ORDAIN_TEST_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_ordain").into()))
}

/// Checks that `ordain verify` accepts these traces together.
#[track_caller]
pub(crate) fn assert_verified(traces: &[impl AsRef<OsStr>]) {
    let verify = ordain().arg("verify").args(traces).output().unwrap();
    assert_eq!(verify.status.code(), Some(0), "{}", String::from_utf8_lossy(&[verify.stdout, verify.stderr].concat()));
}
