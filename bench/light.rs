//! `cargo bench --bench light -- --json [--quick]`: latency, processor time and datagrams at 1,000 requests a second,
//! compared with bare sockets (the floor) in the same run.
//!
//! **Not here**: the measurement (`runs/light.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("light")
}
