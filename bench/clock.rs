//! `cargo bench --bench clock -- --json [--quick]`: compares the cluster time of three servers with known oscillator
//! errors against the true time. Also measures ptp4l and chrony on the same host, if they are installed.
//!
//! **Not here**: the measurement (`runs/clock.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("clock")
}
