//! `cargo bench --bench paths -- --json [--quick]`: AF_XDP against io_uring, between network namespaces. It needs root.
//!
//! **Not here**: the measurement (`runs/paths.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("paths")
}
