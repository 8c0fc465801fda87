//! The code of the benchmarks, compiled once. Each file beside this one is a program that calls one function here.
//!
//! **Why a function for each.** A program then reaches only its own measurement, so linking need not optimise the others.

mod runs;
mod support;

use std::process::ExitCode;

use runs::stages::{DRIVER, driver};
pub use support::ALLOCATIONS;

macro_rules! benchmarks {
    ($($name:ident: $job:expr,)+) => {$(
        /// Runs the benchmark of this name on the program at the path `ordain`.
        #[must_use]
        pub fn $name(ordain: &str) -> ExitCode {
            support::main(stringify!($name), ordain, runs::$name::run, $job)
        }
    )+};
}

// Each with the job that it starts its own program for, if any.
benchmarks! {
    budget: Some((DRIVER, driver)),
    case2: None,
    clock: None,
    crash: None,
    floor: None,
    gate: None,
    growth: None,
    light: None,
    overload: Some((DRIVER, driver)),
    peers: None,
    saturation: None,
    stages: Some((DRIVER, driver)),
    watching: None,
}
