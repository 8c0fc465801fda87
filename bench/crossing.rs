//! `cargo bench --bench crossing -- --json [--quick] [--plot FILE]`: from how many nodes a transaction Ordain beats
//! ordering among the participants.
//!
//! **Not here**: the measurement (`runs/crossing.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("crossing")
}
