//! `cargo bench --bench overload -- --json [--quick] [--rounds N] [--plot FILE.svg]`: what clients get when the load
//! exceeds the servers' capacity, with and without flow control; and what flow control costs below capacity (`--before
//! FILE`).
//!
//! **Not here**: the measurement (`runs/overload.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("overload")
}
