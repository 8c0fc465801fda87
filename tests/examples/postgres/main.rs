//! A bank on three PostgreSQL servers that commits transfers in Ordain's order, beside the same by two-phase commit.
//!
//! ```text
//! cargo run --release --example postgres              # about two minutes
//! cargo run --release --example postgres -- --quick
//! ```
//!
//! - [`bank`] is the part to copy. `docs/develop/postgres.md` explains it.
//! - [`two_phase`] is what it is compared with.
//! - [`harness`] starts the processes, measures, kills them, and checks the balances.
//!
//! All servers run in a temporary directory under `$TMPDIR` or `/var/tmp`, which is removed at the end.
//!
//! **The method of the comparison.** The load is a closed loop: a client sends its next transfer when it knows the
//! outcome of the last, and both shards have committed that. Every transfer crosses shards. Both methods use the same
//! PostgreSQL servers and tables, with `fsync` on, and Ordain's journal is on. Of the two variants of two-phase commit,
//! the faster counts. To judge the speed, use an idle host and `--profile dist`.

#![expect(clippy::disallowed_methods, reason = "a user's program, with times of its own")]

mod bank;
mod harness;
mod two_phase;

use std::process::ExitCode;

/// Every process of the run is this program. The name that it was started under says which.
fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args[..] {
        ["ordain", ..] => match harness::roles::end_with_parent() {
            Ok(()) => return ordain_cli::main(),
            Err(error) => Err(error),
        },
        ["as-postgres", program, ref args @ ..] => harness::roles::postgres(program, args),
        ["participant", shard] => block_on(harness::roles::participant(shard)),
        ["tx-host", load] => block_on(harness::roles::tx_host(load)),
        [_] => block_on(harness::run(false)),
        [_, "--quick"] => block_on(harness::run(true)),
        _ => {
            eprintln!("usage: cargo run --release --example postgres [-- --quick]");
            return ExitCode::from(2);
        }
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    let causes: String =
        std::iter::successors(error.source(), |cause| cause.source()).map(|cause| format!(": {cause}")).collect();
    eprintln!("error: {error}{causes}");
    ExitCode::FAILURE
}

/// Runs a process's work on one thread.
fn block_on(work: impl Future<Output = bank::Result<()>>) -> bank::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, work)
}
