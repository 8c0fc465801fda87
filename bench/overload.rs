//! `cargo bench --bench overload -- --json [--quick] [--rounds N] [--plot FILE.svg]`: what clients get when they ask for more than
//! the servers carry, with flow control and without; and what flow control costs below that (`--before FILE`).
//!
//! **Not here**: the measurement (`runs/overload.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

fn main() -> ExitCode {
    ordain_bench::overload(env!("CARGO_BIN_EXE_ordain"))
}
