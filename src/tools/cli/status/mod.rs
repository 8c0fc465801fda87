//! `ordain status`: shows the health of a cluster, or the state of single servers, running or dead.
//!
//! **Invariants**: the JSON output has one object per server, each on one line, with every documented field; unknown
//! values are null. An unreadable file is reported on stderr and sets the exit status; the other servers are still
//! shown.
//!
//! | step | files |
//! |---|---|
//! | collect | `collect`, from stats files (`background`) or over the network (`remote`); `other_instances` |
//! | compute the fields | [`report`], [`fields`], `units` |
//! | say what they mean | `condition`, `archive`, `backlogs`, `journal`, [`keys`], `limits` |
//! | judge the cluster's health | [`verdict`] |
//! | print | `summary` for the cluster, `table` for one server |
use std::process::ExitCode;

use ordain_os::clock;
use ordain_types::Span;
use serde_json::json;

use self::collect::{Files, ServerReports, Source};
use self::report::Report;
use self::verdict::{ClusterHealth, ServiceTrouble};
use crate::error::{Error, Status};
use crate::out;

pub(crate) mod archive;
mod background;
pub(super) mod backlogs;
pub(super) mod collect;
pub(super) mod condition;
mod encryption;
pub mod fields;
pub(super) mod journal;
pub mod keys;
mod limits;
mod other_instances;
pub(super) mod remote;
pub mod report;
pub(super) mod summary;
mod table;
pub(super) mod units;
pub mod verdict;

const HELP: &str = "Examples:
  ordain status --config d/ordain.toml
  ordain status --config d/ordain.toml --details
  ordain status --config d/ordain.toml --check
  ordain status d/state-1/server-1.stats --json

The first line says whether the cluster is ordering transactions. Each server then has a row with its last order \
number, its rates, its latency, and its failure timeout (D). docs/operate/monitoring.md explains the tables.

--check prints one line, and exits with:
  0   The cluster is healthy, and any one server may be stopped. The line may
      still contain a warning.
  1   The cluster is ordering transactions, but has a problem, which the line
      names.
  69  The cluster is not ordering transactions, or too few servers answer to
      tell.
  77  This user may not read the key or the stats files.

Programs should read the exit status or the output of --json, and should not parse the text. \
docs/reference/commands.md describes every JSON field.";

/// How long an unhealthy state must last before `--check` reports it: an epoch change takes less.
const CHECK_TIMEOUT: Span = Span::millis(1_500);

/// What `ordain status` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// Print one line of JSON for each server
    #[arg(long)]
    json: bool,
    /// Also print everything that is known about each server
    #[arg(long, conflicts_with = "json")]
    details: bool,
    /// Print one line for a health check. The exit status is 0 if the cluster is healthy, 1 if it is ordering
    /// transactions but has a problem, 69 if it is not ordering or its state is unknown, and 77 if permission is denied
    #[arg(long, conflicts_with_all = ["details", "files"])]
    check: bool,
    /// With --check, report service problems only as warnings, so that they do not block a rolling restart
    #[arg(long, requires = "check")]
    ignore_services: bool,
}

/// Prints what is known.
///
/// # Errors
/// The last file that could not be read; the others have been printed.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let source = args.files.source()?;
    if args.check {
        let service_trouble = if args.ignore_services { ServiceTrouble::Warns } else { ServiceTrouble::Fails };
        return check(&source, service_trouble, args.json);
    }
    let seen = source.collect();
    if let Some(nobody) = source.nobody(&seen) {
        return Err(nobody);
    }
    if args.json {
        for server in &seen.servers {
            object(server)?;
        }
    } else {
        out::text(plain(&seen, args.details))?;
    }
    // The last error is returned, and printed by the caller.
    let mut unread = seen.unread;
    let last = unread.pop();
    for error in &unread {
        out::note(format_args!("ordain: {error}"));
    }
    if let Some(error) = last {
        return Err(error);
    }
    let is_denied = seen.is_cluster && ClusterHealth::of(&seen.servers).status == Status::Permission;
    Ok(if is_denied { Status::Permission.into() } else { ExitCode::SUCCESS })
}

/// Formats the status as text: a cluster overview, and a page for each server with `details` or if files were named.
pub(super) fn plain(seen: &ServerReports, details: bool) -> String {
    let overview = |servers| {
        summary::cluster(servers)
            + &journal::lines(servers)
            + &archive::lines(servers)
            + &backlogs::lines(servers)
            + &keys::lines(servers)
            + encryption::line(servers)
    };
    let mut pages = if seen.is_cluster { vec![overview(&seen.servers)] } else { Vec::new() };
    if details || !seen.is_cluster {
        pages.extend(seen.servers.iter().map(table::of));
    }
    pages.join("\n")
}

/// A server as one line of JSON.
fn object(report: &Report) -> Result<(), Error> {
    let text = serde_json::to_string(report).map_err(|error| Error::no(format!("status: {error}")))?;
    Ok(out::line(text)?)
}

/// Checks the cluster's health. Polls an unhealthy cluster until it recovers or `CHECK_TIMEOUT` has passed.
fn check(source: &Source, service_trouble: ServiceTrouble, json: bool) -> Result<ExitCode, Error> {
    let until = clock::monotonic().plus(CHECK_TIMEOUT);
    let verdict = loop {
        let verdict = ClusterHealth::judge(&source.collect().servers, service_trouble);
        if verdict.status == Status::Done || clock::monotonic() >= until {
            break verdict;
        }
        std::thread::park_timeout(std::time::Duration::from_millis(100));
    };
    if json {
        let orders = verdict.orders();
        let may_stop = verdict.status == Status::Done;
        let object = json!({"exit": verdict.status as u8, "orders": orders, "well": may_stop, "why": verdict.line});
        out::before_verdict(out::line(object))?;
    } else {
        out::before_verdict(out::line(&verdict.line))?;
    }
    Ok(verdict.status.into())
}
