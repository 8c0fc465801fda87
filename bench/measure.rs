//! The one program behind most benchmarks. `launch.rs` starts it, and names the benchmark in `ORDAIN_BENCH`.

use std::process::ExitCode;

fn main() -> ExitCode {
    match std::env::var("ORDAIN_BENCH") {
        Ok(name) => ordain_bench::by_name(&name, env!("CARGO_BIN_EXE_ordain")),
        // A plain `cargo bench` runs this target too.
        Err(_) => ExitCode::SUCCESS,
    }
}
