//! `ordain stop --all`: a planned stop of a whole cluster.
//!
//! **Not here**: stopping one server, which is the service manager's (SIGTERM); the stop request
//! ([`ordain_client::stop`]).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use ordain_client::stop::{END_MAX, Outcome, stop_only};
use ordain_os::clock;
use ordain_server::config::Config;
use ordain_server::config::server_list::Server;
use ordain_stats::process::{Life, Process};
use ordain_stats::read::Snapshot;
use ordain_types::{Instance, LocalTime, majority_of};

use crate::error::{Error, Status};
use crate::flags::config::locate;
use crate::flags::expected::Expected;
use crate::flags::{Target, instance};
use crate::out;
use crate::status::archive::advice_at_stop;
use crate::status::collect::ask_all;
use crate::status::condition::is_heir;
use crate::status::journal::{named, no_room};
use crate::status::report::Report;
use crate::status::verdict::absence::{Absence, CHECK_THIS_HOST, heard_by};

mod standby;

const HELP: &str = "Examples:
  ordain stop --all --config d/ordain.toml
  ordain stop --all --config primary.toml --standby /var/lib/ordain-standby/site-b

Each server saves its state to disk as it exits, even with the journal off. When you start the servers again, they \
continue with the next order number. This command waits only for the processes on this host, so let the other servers \
exit before you power off their hosts.

To avoid downtime, restart one server at a time instead, as docs/operate/operating.md describes. With --standby, the \
command begins a planned move to a second site, and the servers then refuse to start again; see \
docs/operate/standby.md.

Exit status: 0 all servers have stopped; 1 most servers cannot save their state (for example, the disks are full), \
they belong to a different instance than --instance or this host expects, or the standby is not ready; 69 a server did \
not answer, or was still running after 40 s, or the standby did not catch up.";

const AFTER_UNSAVED: &str = "start all servers again, then run `ordain status` to check whether the order survived \
                             and what to do next";

/// What `ordain stop` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Stop every server of the cluster, on all hosts; the servers save their state first
    #[arg(long)]
    all: bool,
    /// Move the cluster to the standby in this directory: stop only once it has every transaction, and stay stopped
    #[arg(long, value_name = "DIR")]
    standby: Option<PathBuf>,
    /// The configuration file [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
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
        let fix = "pass --all to stop every server; to stop one server, send SIGTERM to its process";
        return Err(Error::usage(fix));
    }
    let path = locate(args.config.as_deref())?;
    let target = Target::of_config(&path, &args.set);
    let (cluster, config) = target.cluster_and_config()?;
    if let Some(found) = config.as_ref().filter(|_| args.config.is_none()) {
        crate::flags::compare_with_exported(found)?;
    }
    // What a standby's host remembers is of the second site's own servers. The directory is checked instead.
    let remembered = || instance::remembered(config.as_ref().filter(|_| args.standby.is_none())?);
    let known = args.expected.instance.or_else(remembered);
    let (reports, own) = ask_all(&cluster, known);

    // Nothing is stopped unless it is the right cluster, all of it can be stopped, and it has room for its state.
    check_instance(&args.expected, known, own)?;
    if let Some(why) = obstacle(&reports, own, &cluster.servers) {
        return Err(Error::unreachable(format!("nothing was stopped: {why}")));
    }
    let mut fate = Fate::of(&reports, own);
    if fate == Fate::NoRoom
        && let Some(why) = no_room(&reports)
    {
        return Err(Error::no(format!(
            "nothing was stopped: {why}. Stopping now could lose the order. To accept that risk and force a stop, send \
             each server SIGTERM twice"
        )));
    }
    if let Some(dir) = &args.standby {
        standby::hand_over(&target.connector()?.0.with_instance(own.unwrap_or(Instance::NONE)), dir)?;
    } else {
        for warning in warnings(fate, &reports).into_iter().chain(advice_at_stop(&reports)) {
            out::note(format_args!("ordain: {warning}"));
        }
    }

    // The processes are noted first, while they still run.
    let processes = config.as_ref().map(local_processes).unwrap_or_default();
    let outcomes = stop_only(&cluster, |server| is_own(&reports[server.index()], own));
    let outcomes = outcomes.map_err(|cause| Error::io("socket", &cause))?;
    let mut problems = await_ends(&cluster.servers, &reports, &outcomes, &processes, own)?;

    let unsaved = unsaved_servers(config.as_ref(), &processes, &reports, own);
    if !unsaved.is_empty() {
        let what =
            format!("the state of {} was not saved: see the server log for the reason", named(unsaved.iter().copied()));
        if unsaved.len() >= majority_of(reports.len()) {
            problems.insert(
                0,
                format!("{what}. Those servers are a majority, so the order is probably lost: {AFTER_UNSAVED}"),
            );
            return Err(Error::no(problems.join("; ")));
        }
        out::warning(format_args!(
            "ordain: warning: {what}. The order survives only if a majority of the servers have saved their state"
        ));
        fate = Fate::Unknown;
    }
    if let Some(dir) = &args.standby {
        let dir = ordain_os::shell::path(dir);
        out::note(format_args!("ordain: next, stop the follower, and run `ordain restore {dir} --lossless`"));
    } else if let Some(instance) = own {
        let when = when_to_begin_anew(fate);
        out::note(format_args!(
            "ordain: {when}, run this on the host of each server N: ordain new-instance --config {} --id N --yes \
             {instance}",
            ordain_os::shell::path(&path)
        ));
    }
    if !problems.is_empty() {
        return Err(Error::unreachable(problems.join("; ")));
    }
    Ok(Status::Done.into())
}

/// The ids of this host's servers that held the order, and ended without saving it. Only their stats files show that,
/// so nothing is known of other hosts.
fn unsaved_servers(
    config: Option<&Config>,
    processes: &BTreeMap<u8, Process>,
    reports: &[Report],
    own: Option<Instance>,
) -> Vec<u64> {
    let mut unsaved = Vec::new();
    for (&id, process) in processes {
        let server = &reports[usize::from(id) - 1];
        if holds_order(server, own) && config.is_some_and(|config| has_ended_unsaved(config, id, process)) {
            unsaved.push(u64::from(id));
        }
    }
    unsaved
}

/// Fails if the running instance is not the one that `--instance` names, or else that this host remembers.
fn check_instance(expected: &Expected, known: Option<Instance>, running: Option<Instance>) -> Result<(), Error> {
    let (Some(known), Some(running)) = (known, running) else { return Ok(()) };
    if known == running {
        return Ok(());
    }
    if expected.instance.is_some() {
        return Err(instance::differs(known, running));
    }
    let why = instance::disagreement(known, running);
    Err(Error::no(format!("nothing was stopped: {why}. To stop the running servers anyway, add --instance {running}")))
}

/// Waits up to [`END_MAX`] for this host's `processes` to end, and prints each server that has stopped. Returns what
/// is wrong with each of the others.
fn await_ends(
    addresses: &[SocketAddr],
    reports: &[Report],
    outcomes: &[Outcome],
    processes: &BTreeMap<u8, Process>,
    own: Option<Instance>,
) -> Result<Vec<String>, Error> {
    let mut problems = Vec::new();
    let until = clock::monotonic().plus(END_MAX);
    for (id, address) in (1_u8..).zip(addresses) {
        let server = &reports[usize::from(id) - 1];
        let outcome = &outcomes[usize::from(id) - 1];
        let process = processes.get(&id);
        let is_own = is_own(server, own);
        let unfinished = |what: &str| Some(format!("server {id} ({address}) {what}"));
        let problem = match outcome {
            Outcome::Stopped => {
                let has_ended = process.is_none_or(|process| ends_by(process, until));
                if has_ended { None } else { unfinished("is still writing its state") }
            }
            Outcome::StillThere => unfinished("is still draining"),
            Outcome::Silent if !is_own => Some(why_not_asked_to_stop(id, server, address)),
            // No answer has come, but this host sees that the process has ended.
            Outcome::Silent if process.is_some_and(|process| process.life() != Life::Running) => None,
            Outcome::Silent => unfinished("no longer answers"),
        };
        match problem {
            Some(problem) => problems.push(problem),
            None => out::line(format_args!("server {id} has stopped"))?,
        }
    }
    Ok(problems)
}

/// What a stop of all servers does to the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// There is none yet, or it is lost already.
    NoOrder,
    /// A majority writes it to disk.
    Kept,
    /// It depends on the disks of servers that are down, catch up, or have a journal that is not current.
    Unknown,
    /// A majority has too little room to write it.
    NoRoom,
}

impl Fate {
    /// What a stop of all servers would do to the order of instance `own`, judging by their reports.
    fn of(seen: &[Report], own: Option<Instance>) -> Self {
        let holders = || seen.iter().filter(|server| holds_order(server, own));
        let lacks_room = |server: &&Report| server.journal.as_ref().is_some_and(|journal| journal.save_lacks_bytes > 0);
        let saves = |server: &&Report| {
            // With the journal off, the state is written at the stop. A learner counts only with a state from disk.
            let is_sound = server.journal.as_ref().is_some_and(|journal| matches!(journal.state, "off" | "synced"));
            is_sound && !lacks_room(server) && (server.state != Some("learner") || is_heir(server))
        };
        let majority = majority_of(seen.len());
        if holders().next().is_none() {
            Self::NoOrder
        } else if holders().filter(saves).count() >= majority {
            Self::Kept
        } else if holders().filter(lacks_room).count() >= majority {
            Self::NoRoom
        } else {
            Self::Unknown
        }
    }
}

fn holds_order(server: &Report, own: Option<Instance>) -> bool {
    is_own(server, own) && server.instance.is_some() && server.state != Some("lost")
}

/// What the operator is told before the stop.
fn warnings(fate: Fate, seen: &[Report]) -> Vec<String> {
    let outlook = match fate {
        Fate::NoOrder => return Vec::new(),
        Fate::Kept => {
            "the order is kept: the servers save their state to disk as they exit. Wait for the servers to exit before \
             you power off their hosts"
        }
        Fate::Unknown | Fate::NoRoom => {
            "this stop may lose the order, because fewer than a majority of the servers have confirmed that they can \
             save their state to disk"
        }
    };
    no_room(seen).into_iter().chain([outlook.to_owned()]).collect()
}

/// What precedes the advice to run `ordain new-instance`.
const fn when_to_begin_anew(fate: Fate) -> &'static str {
    match fate {
        Fate::Kept => {
            "start the servers again to continue the order. If you want to discard the order and start over at order \
             number 1 instead"
        }
        Fate::Unknown | Fate::NoRoom => {
            "start all servers again. If (and only if) the servers then report that the instance is lost"
        }
        Fate::NoOrder => {
            "to continue from a journal or a backup, see `ordain restore --help`. To start over at order number 1 \
             instead, leave the servers stopped. Then"
        }
    }
}

/// The running processes of this host's servers, by id.
fn local_processes(config: &Config) -> BTreeMap<u8, Process> {
    let with_process =
        |server: &Server| Some((server.id.id(), Snapshot::read(&config.stats_path(server.id)).ok()?.process));
    config.servers().iter().filter_map(with_process).filter(|(_, process)| process.life() == Life::Running).collect()
}

/// Whether a server of this host has ended, and its stats file does not show its state on disk.
fn has_ended_unsaved(config: &Config, id: u8, process: &Process) -> bool {
    let Ok(read) = Snapshot::read(&config.stats_path(config.servers()[usize::from(id) - 1].id)) else { return false };
    let value = |block, name| read.block(block)?.value(name);
    // A journal that is on holds the state even if the process was killed before it could say so.
    let was_killed_with_journal = value("house", "ended") == Some(0) && value("order", "journal_state") != Some(0);
    let has_ended = read.process == *process && process.life() != Life::Running;
    has_ended && value("house", "state_saved") == Some(0) && !was_killed_with_journal
}

/// Waits for a process to end. A server falls silent before it writes its state.
fn ends_by(process: &Process, until: LocalTime) -> bool {
    while process.life() == Life::Running {
        if clock::monotonic() >= until {
            return false;
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    true
}

/// Whether a server has answered, and is of this instance or of none.
fn is_own(server: &Report, own: Option<Instance>) -> bool {
    let is_of_none = server.running == Some(true) && server.instance.is_none();
    is_of_none || own.is_some_and(|own| server.instance == Some(own.to_string()))
}

/// Why a server gets no stop request.
fn why_not_asked_to_stop(id: u8, server: &Report, address: &SocketAddr) -> String {
    if let Some(send) = server.refused_here {
        return format!("server {id} is unreachable, because this host {send}");
    }
    match server.stranger.as_ref().or(server.instance.as_ref()) {
        Some(other) => format!("server {id} ({address}) belongs to instance {other}, and was left running"),
        None if server.running == Some(true) => format!("server {id} ({address}) does not belong to any instance"),
        None => format!("server {id} ({address}) {}", Absence::of(server).words()),
    }
}

/// Why no server may be stopped. Stopping only some would halt the order and leave the others running.
fn obstacle(seen: &[Report], own: Option<Instance>, addresses: &[SocketAddr]) -> Option<String> {
    let describe_all = || {
        let servers = (1..).zip(seen.iter().zip(addresses));
        servers.map(|(id, (server, address))| why_not_asked_to_stop(id, server, address)).collect::<Vec<_>>().join("; ")
    };
    for (id, (server, address)) in (1..).zip(seen.iter().zip(addresses)) {
        let absence = Absence::of(server);
        // A server that a peer hears, but that does not answer here, runs and would miss the stop request.
        if let Some(by) = heard_by(server, seen) {
            if server.refused_here.is_some() {
                // This host has refused to send the question. That known cause is reported in place of the advice
                // below.
                return Some(why_not_asked_to_stop(id, server, address));
            }
            let said = if absence == Absence::Foreign { absence.words() } else { "does not answer" };
            return Some(format!(
                "server {id} {said}, though server {by} heard from it a moment ago. If server {id} has just exited, \
                 try again. Otherwise, {CHECK_THIS_HOST}"
            ));
        }
    }
    // Some server names an instance (`stranger` has it if it counts as foreign), but the cluster's own is unknown.
    if own.is_none() && seen.iter().any(|server| server.stranger.is_some() || server.instance.is_some()) {
        return Some(format!(
            "it is unclear which instance to stop, because there is no majority of servers with the same instance id. \
             Choose the instance with --instance. Details: {}",
            describe_all()
        ));
    }
    // If no server of the cluster answers, there is none to stop.
    let has_own_server = seen.iter().any(|server| is_own(server, own));
    if has_own_server { None } else { Some(describe_all()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::fields::journal::Journal;

    const OWN: Instance = Instance::new(7);

    /// Three servers, each `down`, `lost`, `learner`, `full`, or a member with a journal in that state.
    fn fate_of(kinds: [&'static str; 3]) -> (Fate, String) {
        let server = |(id, kind): (u8, &'static str)| match kind {
            "down" => Report::unavailable(id, 3, "port_closed"),
            _ => Report {
                running: Some(true),
                frozen: Some(false),
                instance: Some(OWN.to_string()),
                state: Some(if matches!(kind, "lost" | "learner") { kind } else { "member" }),
                journal: Some(Journal {
                    state: if matches!(kind, "learner" | "full") { "off" } else { kind },
                    save_lacks_bytes: (kind == "full").into(),
                    ..Journal::default()
                }),
                ..Report::unavailable(id, 3, "no_answer")
            },
        };
        let seen: Vec<Report> = (1..).zip(kinds).map(server).collect();
        let fate = Fate::of(&seen, Some(OWN));
        (fate, warnings(fate, &seen).join("\n"))
    }

    #[test]
    fn the_order_is_promised_only_if_a_majority_saves_it() {
        for (kinds, fate, start) in [
            (["off", "off", "off"], Fate::Kept, "the order is kept: "),
            (["synced", "off", "down"], Fate::Kept, "the order is kept: "),
            (["synced", "failed", "learner"], Fate::Unknown, "this stop may lose the order"),
            (["off", "off", "full"], Fate::Kept, "not enough disk space for server 3 to save the state at shutdown"),
            (["off", "full", "down"], Fate::Unknown, "not enough disk space"),
            (["off", "full", "full"], Fate::NoRoom, "not enough disk space"),
            (["lost", "lost", "down"], Fate::NoOrder, ""),
        ] {
            let (found, text) = fate_of(kinds);
            assert!(found == fate && text.starts_with(start), "{kinds:?}: {found:?}: {text}");
        }
    }
}
