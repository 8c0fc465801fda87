//! `cargo bench --bench gate -- --json [--quick]`: a million responses through a participant's gate, shuffled within windows of a thousand, on one core.
//!
//! **Not here**: the measurement (`runs/gate.rs`), what benchmarks share (`support`).

use std::process::ExitCode;
use std::sync::atomic::Ordering;

#[path = "../tests/support/counting_allocator.rs"]
mod counting_allocator;

fn count() {
    // Relaxed: only a counter, read by the thread that increments it.
    ordain_bench::ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
}

fn main() -> ExitCode {
    ordain_bench::gate(env!("CARGO_BIN_EXE_ordain"))
}
