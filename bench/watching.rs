//! `cargo bench --bench watching -- --json [--quick]`: the cost of monitoring, as processor time per ordered entry with
//! and without a watcher.
//!
//! **Not here**: the measurement (`runs/watching.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("watching")
}
