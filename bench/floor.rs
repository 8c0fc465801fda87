//! `cargo bench --bench floor -- --json [--quick]`: bare sockets, as processes of their own: what a request costs on this host when nothing is ordered, only carried.
//!
//! **Not here**: the measurement (`runs/floor.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::floor(env!("CARGO_BIN_EXE_ordain"))
}
