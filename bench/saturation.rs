//! `cargo bench --bench saturation -- --json [--quick]`: a cluster's maximum throughput by window, packing and size
//! (three to seven servers), and the cost per entry.
//!
//! **Not here**: the measurement (`runs/saturation.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("saturation")
}
