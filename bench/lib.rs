//! The code of the benchmarks, compiled once. `measure.rs` runs most of them. `budget.rs` and `gate.rs` are programs of
//! their own, because they replace the clocks and the allocator.

mod runs;
mod support;

use std::process::ExitCode;

use runs::stages::{DRIVER, driver};
pub use support::ALLOCATIONS;

/// Runs the benchmark of this name on the program at the path `ordain`.
#[must_use]
pub fn by_name(name: &str, ordain: &str) -> ExitCode {
    let measure: support::Measure = match name {
        "case2" => runs::case2::run,
        "clock" => runs::clock::run,
        "crash" => runs::crash::run,
        "crossing" => runs::crossing::run,
        "floor" => runs::floor::run,
        "growth" => runs::growth::run,
        "bindings" => runs::bindings::run,
        "data" => runs::data::run,
        "journal" => runs::journal::run,
        "light" => runs::light::run,
        "networks" => runs::networks::run,
        "overload" => runs::overload::run,
        "paths" => runs::paths::run,
        "peers" => runs::peers::run,
        "saturation" => runs::saturation::run,
        "stages" => runs::stages::run,
        "watching" => runs::watching::run,
        _ => |_| Err("no such benchmark: Cargo.toml lists them".into()),
    };
    support::main(name, ordain, measure, Some((DRIVER, driver)))
}

/// Checks the budgets of instructions.
#[must_use]
pub fn budget(ordain: &str) -> ExitCode {
    support::main("budget", ordain, runs::budget::run, Some((DRIVER, driver)))
}

/// Measures a participant's gate.
#[must_use]
pub fn gate(ordain: &str) -> ExitCode {
    support::main("gate", ordain, runs::gate::run, None)
}
