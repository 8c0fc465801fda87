//! `ordain stop --all`: a planned stop of a whole cluster.
//!
//! **Not here**: stopping one server, which is the service manager's (SIGTERM); the stop request
//! ([`crate::client::stop`]).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use super::config::locate;
use super::status::report::Report;
use super::status::{Absence, CHECK_THIS_HOST, ask_all, heard_by};
use super::target::Target;
use super::target::instance::{self, Expected};
use super::{Error, Status, out};
use crate::client::stop::{Outcome, stop_only};
use crate::types::Instance;

const HELP: &str = "Example:
  ordain stop --all --config d/ordain.toml

The servers keep the order in memory, so it ends with them: when they are started again, they wait until you have run \
`ordain new-instance` for each, and numbers begin again from 1. To restart a cluster and keep the order, restart one server \
at a time, each when `ordain status` says of all that they are safe to stop.

A server of another instance that answers at one of the addresses is left running.

Exit status: 0 all have stopped; 1 the majority runs another instance than --instance or this host names; 69 one did not answer, or had not ended after 40 s.";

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
    #[command(flatten)]
    expected: Expected,
}

/// Stops all servers.
///
/// # Errors
/// What is wrong with the configuration; or which servers have not stopped.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    if !args.all {
        let fix = "say --all to stop every server and end the order; to stop one server, end its process (SIGTERM)";
        return Err(Error::usage(fix));
    }
    let path = locate(args.config.as_deref())?;
    let (cluster, config) = Target::of_config(&path, &args.set).cluster_and_config()?;
    let known = args.expected.instance.or_else(|| instance::remembered(config.as_ref()?));
    let (seen, own) = ask_all(&cluster, known);
    if let Some((known, running)) = known.zip(own).filter(|(known, own)| known != own) {
        if args.expected.instance.is_some() {
            return Err(instance::differs(known, running));
        }
        let why = instance::disagreement(known, running);
        return Err(Error::no(format!("nothing was stopped: {why}. To stop that instance, add --instance {running}")));
    }
    if let Some(why) = obstacle(&seen, own, &cluster.servers) {
        return Err(Error::unreachable(format!("nothing was stopped: {why}")));
    }
    // Before a first instance, and once one is lost, there is no order to end.
    if seen.iter().any(|server| server.instance.is_some() && server.state != Some("lost")) {
        out::note(
            "ordain: the order ends with this stop: servers keep it in memory only. Places already answered stay valid; numbers \
             begin again from 1 after `ordain new-instance`",
        );
    }
    let outcomes = stop_only(&cluster, |server| is_own(&seen[server.index()], own));
    let outcomes = outcomes.map_err(|cause| Error::io("socket", &cause))?;
    let mut left = Vec::new();
    for (id, (outcome, (server, address))) in (1..).zip(outcomes.iter().zip(seen.iter().zip(&cluster.servers))) {
        match outcome {
            Outcome::Stopped => out::line(format_args!("server {id} has stopped"))?,
            Outcome::StillThere => left.push(format!("server {id} ({address}) is still draining")),
            Outcome::Silent if is_own(server, own) => left.push(format!("server {id} ({address}) no longer answers")),
            Outcome::Silent => left.push(passed_over(id, server, address)),
        }
    }
    if let Some(instance) = own {
        out::note(format_args!(
            "ordain: before you start them again, run for each server N, on its host: ordain new-instance --config {} --id N \
             --yes {instance}",
            path.display()
        ));
    }
    if !left.is_empty() {
        return Err(Error::unreachable(left.join("; ")));
    }
    Ok(Status::Done.into())
}

/// Whether a server has answered, and is of this instance or of none.
fn is_own(server: &Report, own: Option<Instance>) -> bool {
    let is_of_none = server.running == Some(true) && server.instance.is_none();
    is_of_none || own.is_some_and(|own| server.instance == Some(own.to_string()))
}

/// Why a server gets no stop request.
fn passed_over(id: u8, server: &Report, address: &SocketAddr) -> String {
    match server.stranger.as_ref().or(server.instance.as_ref()) {
        Some(other) => format!("server {id} ({address}) is of instance {other}, and was left running"),
        None if server.running == Some(true) => format!("server {id} ({address}) is of no instance"),
        None => format!("server {id} ({address}) {}", Absence::of(server).words()),
    }
}

/// Why no server may be stopped. Stopping only some would end the order and leave the others running.
fn obstacle(seen: &[Report], own: Option<Instance>, addresses: &[SocketAddr]) -> Option<String> {
    let all = || {
        let servers = (1..).zip(seen.iter().zip(addresses));
        servers.map(|(id, (server, address))| passed_over(id, server, address)).collect::<Vec<_>>().join("; ")
    };
    for (id, server) in (1..).zip(seen) {
        match (Absence::of(server), heard_by(server, seen)) {
            (Absence::Older, _) => {
                return Some(format!("server {id} runs an older version: stop each server on its own host (SIGTERM)"));
            }
            (absence, Some(by)) => {
                let said = if absence == Absence::Foreign { absence.words() } else { "says nothing" };
                return Some(format!(
                    "server {id} {said}, though server {by} heard it a moment ago. If it has just ended, try again. Else {CHECK_THIS_HOST}"
                ));
            }
            (_, None) => {}
        }
    }
    if own.is_none() && seen.iter().any(|server| server.stranger.is_some() || server.instance.is_some()) {
        return Some(format!("no majority names one instance; say which is the cluster's with --instance: {}", all()));
    }
    (!seen.iter().any(|server| is_own(server, own))).then(all)
}
