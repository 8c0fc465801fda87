//! `cargo bench --bench clock -- --json [--quick]`: cluster time of three servers whose oscillators are wrong in a known way,
//! against the truth; and what ptp4l and chrony make of the same host, where they are installed.
//!
//! **Not here**: the measurement (`runs/clock.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::clock(env!("CARGO_BIN_EXE_ordain"))
}
