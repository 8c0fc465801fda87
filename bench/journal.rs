//! `cargo bench --bench journal -- --json [--quick]`: what the journal costs, beside etcd, and how fast it is read.
//!
//! **Not here**: the measurement (`runs/journal.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("journal")
}
