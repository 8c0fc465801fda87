//! `cargo bench --bench watching -- --json [--quick]`: what it costs to be looked at: processor time an ordered entry, with and without a watcher.
//!
//! **Not here**: the measurement (`runs/watching.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::watching(env!("CARGO_BIN_EXE_ordain"))
}
