//! `cargo bench --bench case2 -- --json [--quick] [--plot FILE.svg]`: how often the paper's rule would be wrong, by load, by what D
//! covers, with and without second copies; what a crash costs with each; and the same simulated with the delays recorded.
//!
//! **Not here**: the measurement (`runs/case2.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::case2(env!("CARGO_BIN_EXE_ordain"))
}
