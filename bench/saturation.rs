//! `cargo bench --bench saturation -- --json [--quick]`: a cluster's maximum throughput by window, packing and size
//! (three to seven servers), and the cost per entry.
//!
//! **Not here**: the measurement (`runs/saturation.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::saturation(env!("CARGO_BIN_EXE_ordain"))
}
