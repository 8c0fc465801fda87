//! `ordain stop --all`: a planned stop of a whole cluster.
//!
//! **Not here**: stopping one server, which is the service manager's (SIGTERM); how servers are told
//! ([`crate::client::stop`]).

use std::path::PathBuf;
use std::process::ExitCode;

use super::config::locate;
use super::status::report::Report;
use super::status::{Absence, LOOK_HERE, ask_all, heard_by};
use super::target::Target;
use super::{Error, Status, out};
use crate::client::stop::{Outcome, stop_all};

const HELP: &str = "Example:
  ordain stop --all --config d/ordain.toml

The servers keep the order in memory, so it ends with them: when they are started again, they wait until you have run \
`ordain new-instance` for each, and numbers begin again from 1. To restart a cluster and keep the order, restart one server \
at a time, each when `ordain status` says of all that they are safe to stop.

Exit status: 0 all have stopped; 69 one did not answer, or had not ended after 40 s.";

/// What `ordain stop` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Stop every server of the cluster, on all hosts, and end the order
    #[arg(long)]
    all: bool,
    /// The configuration [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

/// Stops all servers.
///
/// # Errors
/// What is wrong with the configuration; or which servers have not stopped.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    if !args.all {
        let mend = "say --all to stop every server and end the order; to stop one server, end its process (SIGTERM)";
        return Err(Error::usage(mend));
    }
    let config = locate(args.config.as_deref())?;
    let target = Target { config: Some(config.clone()), set: args.set.clone(), servers: Vec::new(), key: None };
    let cluster = target.cluster()?;
    let seen = ask_all(&cluster);
    if seen.iter().all(|server| matches!(server.not_told, Some("port_closed" | "no_answer"))) {
        let words = |(id, (server, address))| format!("server {id} ({address}) {}", Absence::of(server).words());
        let servers: Vec<String> = (1..).zip(seen.iter().zip(&cluster.servers)).map(words).collect();
        return Err(Error::unreachable(format!("nothing was stopped: {}", servers.join("; "))));
    }
    // Stopping only some would end the order and leave the others running.
    for (id, server) in (1..).zip(&seen) {
        let why = match (Absence::of(server), heard_by(server, &seen)) {
            (Absence::Older, _) => "runs an older version: stop each server on its own host (SIGTERM)".to_owned(),
            (_, Some(by)) => format!(
                "says nothing, though server {by} heard it a moment ago. If it has just ended, try again. Else {LOOK_HERE}"
            ),
            (_, None) => continue,
        };
        return Err(Error::unreachable(format!("nothing was stopped: server {id} {why}")));
    }
    // Before a first instance, and once one is lost, there is no order to end.
    if seen.iter().any(|server| server.instance.is_some() && server.state != Some("lost")) {
        out::note(
            "ordain: the order ends with this stop: servers keep it in memory only. Places told before stay true; numbers \
             begin again from 1 after `ordain new-instance`",
        );
    }
    let outcomes = stop_all(&cluster).map_err(|cause| Error::io("socket", &cause))?;
    let mut left = Vec::new();
    for (id, (outcome, address)) in (1..).zip(outcomes.iter().zip(&cluster.servers)) {
        match outcome {
            Outcome::Stopped => out::line(format_args!("server {id} has stopped"))?,
            Outcome::StillThere => left.push(format!("server {id} ({address}) still finishes what it holds")),
            Outcome::Silent => {
                left.push(format!("server {id} ({address}) says nothing: it is down, not reached, or has another key"))
            }
        }
    }
    if let Some(instance) = ended(&seen) {
        out::note(format_args!(
            "ordain: before you start them again, run for each server N, on its host: ordain new-instance --config {} --id N \
             --yes {instance}",
            config.display()
        ));
    }
    if !left.is_empty() {
        return Err(Error::unreachable(left.join("; ")));
    }
    Ok(Status::Done.into())
}

/// The instance that all servers belonged to; none if there was none, or if they differ.
fn ended(seen: &[Report]) -> Option<&str> {
    let mut instances = seen.iter().filter_map(|server| server.instance.as_deref());
    let first = instances.next()?;
    instances.all(|other| other == first).then_some(first)
}
