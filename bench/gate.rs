//! `cargo bench --bench gate -- --json [--quick]`: a million responses through a participant's gate, shuffled within windows of a thousand, on one core.
//!
//! **Not here**: the measurement (`runs/gate.rs`), what benchmarks share (`support`).

mod support;

use std::process::ExitCode;
use std::sync::atomic::Ordering;

#[path = "../tests/shared/counting.rs"]
mod counting;

fn count() {
    // Relaxed: a figure, read by the thread that counts.
    support::ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
}

fn main() -> ExitCode {
    support::main(env!("CARGO_CRATE_NAME"))
}
