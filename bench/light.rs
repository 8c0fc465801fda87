//! `cargo bench --bench light -- --json [--quick]`: 1,000 requests a second, beside the bare floor in the same run: latency, processor time, datagrams.
//!
//! **Not here**: the measurement (`runs/light.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::light(env!("CARGO_BIN_EXE_ordain"))
}
