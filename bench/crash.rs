//! `cargo bench --bench crash -- --json [--quick]`: what the loss of a server costs the clients of the others, and its own.
//!
//! **Not here**: the measurement (`runs/crash.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::crash(env!("CARGO_BIN_EXE_ordain"))
}
