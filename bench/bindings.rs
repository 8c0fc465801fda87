//! `cargo bench --bench bindings -- --json [--quick]`: the clients in C, Python and Java, beside Rust's.
//!
//! **Not here**: the measurement (`runs/bindings.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("bindings")
}
