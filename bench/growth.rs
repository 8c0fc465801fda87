//! `cargo bench --bench growth -- --json [--quick] [--plot FILE.svg]`: how an entry's cost grows with rate, servers,
//! participants and the size of the ledger. A table goes to stderr.
//!
//! **Not here**: the measurement (`runs/growth.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("growth")
}
