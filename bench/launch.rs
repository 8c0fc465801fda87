//! Hands a benchmark over to the program `measure`, which holds them all.
//!
//! **Why.** Link-time optimisation takes half a minute for each program that links Ordain. This code links nothing.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

/// Replaces this process by the benchmark of this name. Returns only if cargo cannot be started.
pub(crate) fn launch(name: &str) -> ExitCode {
    // Cargo adds `--bench` again.
    let arguments = std::env::args_os().skip(1).filter(|argument| argument != "--bench");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["bench", "--quiet", "--manifest-path", env!("CARGO_MANIFEST_PATH"), "--bench", "measure", "--"]);
    let error = cargo.args(arguments).env("ORDAIN_BENCH", name).exec();
    drop(writeln!(io::stderr(), "{name}: cannot start {}: {error}", env!("CARGO")));
    ExitCode::FAILURE
}
