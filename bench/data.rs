//! `cargo bench --bench data -- --json [--quick]`: what data and subscribers cost.
//!
//! **Not here**: the measurement (`runs/data.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("data")
}
