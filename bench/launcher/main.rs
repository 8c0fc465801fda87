//! `cargo bench -p ordain-bench -- NAME [OPTIONS]`: builds the benchmark and the `ordain` that ships, and runs it.
//!
//! **Why a launcher.** `cargo bench` ignores `panic = "abort"`, so it cannot make the build that ships. With
//! `--profile dist`, benchmarks, budgets and packages share one build.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, ExitCode};

fn main() -> io::Result<ExitCode> {
    let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
    // `cargo bench` adds it, and `cargo test --all-targets` does not.
    if arguments.pop_if(|last| last == "--bench").is_none() {
        writeln!(io::stderr(), "the benchmarks run only by `cargo bench -p ordain-bench -- NAME`")?;
        return Ok(ExitCode::SUCCESS);
    }
    let status = if arguments.first().is_some_and(|name| name == "budget") {
        run("budget").args(&arguments[1..]).status()?
    } else {
        match cargo("build").status()? {
            built if built.success() => run("measure").args(&arguments).status()?,
            failed => failed,
        }
    };
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)))
}

/// It runs at the top of the repository, so relative paths in the options start there.
fn cargo(verb: &str) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    cargo.args([verb, "--locked", "--profile", "dist", "--target-dir"]);
    cargo.arg(Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(""));
    cargo
}

fn run(program: &str) -> Command {
    let mut cargo = cargo("run");
    cargo.args(["--package", "ordain-measure", "--example", program, "--"]);
    cargo
}
