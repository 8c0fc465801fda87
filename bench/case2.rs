//! `cargo bench --bench case2 -- --json [--quick] [--plot FILE.svg]`: the rate of deadline misses, by
//! load, by the quantile that D covers, and with and without retransmission. Also measures what a crash costs in each
//! case, and simulates the rule with the recorded delays.
//!
//! **Not here**: the measurement (`runs/case2.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("case2")
}
