//! `cargo bench --bench floor -- --json [--quick]`: the baseline cost of a request on this host, with separate
//! processes that only pass datagrams and order nothing.
//!
//! **Not here**: the measurement (`runs/floor.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("floor")
}
