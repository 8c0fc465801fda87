//! `cargo bench --bench networks -- --json [--quick]`: distance, a slow server, loss and a costly neighbour, on an
//! emulated network. Needs root, iproute2, nftables and `/dev/net/tun`.
//!
//! **Not here**: the measurement (`runs/networks.rs`), what benchmarks share (`support`).

use std::process::ExitCode;

mod launch;

fn main() -> ExitCode {
    launch::launch("networks")
}
