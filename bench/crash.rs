//! `cargo bench --bench crash -- --json [--quick]`: how the loss of a server delays its own clients and those of the
//! other servers.
//!
//! **Not here**: the measurement (`runs/crash.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("crash")
}
