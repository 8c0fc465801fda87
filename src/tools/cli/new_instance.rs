//! `ordain new-instance`: makes a server forget a lost instance, so that a new one can form.
//!
//! **Invariants.** An instance is forgotten only while the server is stopped, and only if the operator gives its id. A
//! file of another cluster or server is left alone.
//! **Not here**: changing the files (`recovery::restore::stopped`), what servers do about it (`protocol`).
use std::io::{self, BufRead as _, IsTerminal as _};
use std::process::ExitCode;

use ordain_recovery::restore::stopped::{Next, Stopped};
use ordain_server::config::Config;
use ordain_server::startup::instance_file::Remembered;
use ordain_types::{Instance, ServerId, ServerSet, majority_of};

use crate::error::{Error, Status};
use crate::flags::instance::{self, Confirmed};
use crate::flags::{Ids, OneServer, ids};
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain new-instance --config d/ordain.toml --id 1                           prepare server 1 for its first start
  ordain new-instance --config d/ordain.toml --id 1 --vacant 3                the same, but without server 3
  ordain new-instance --config d/ordain.toml --id 1 --yes 00c0ffee00c0ffee    discard the history with this id

An instance is a cluster's transaction history, starting at order number 1. Each instance has a unique id. After \
`ordain init` for real hosts (which sets bootstrap = manual), run this command once for each server, before its first \
start.

After that, you need this command only to start over with an empty history, for example because a majority of the \
servers have lost their state. docs/operate/operating.md has the steps. You do not need it after a clean stop, or \
after a crash with the journal enabled: just start the servers. To continue from a surviving server or a backup \
instead, see `ordain restore --help`.

Nothing is deleted. The command moves the server's journal or saved state to a directory named aside-TIME in \
journal.dir. If you run the command in a terminal without --yes, it asks for confirmation.

Exit status: 0 success; 1 the server is still running; 2 you did not confirm, or a file belongs to another server; 77 \
permission denied.";

/// What `ordain new-instance` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    server: OneServer,
    /// Form the cluster without these servers, whose hosts are permanently gone. A majority must remain
    #[arg(long, value_name = "M,...", num_args = 1.., value_parser = |text: &str| ids(text, &(1..=7), 7))]
    vacant: Vec<Ids>,
    #[command(flatten)]
    confirmed: Confirmed,
}

/// The warning that precedes the confirmation if the journal could continue the instance.
const ON_DISK: &str = "This server's state is still on disk, so you may not need to discard it. Try starting the \
     servers first: the cluster resumes as long as a majority of them have their state. ";

/// Why nothing was forgotten.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error(
        "nothing was changed. This command would discard server {id}'s transaction history (instance {held}). \
         {on_disk}Continue only if a majority of the servers have lost that history. In that case, back up each \
         running server with `ordain backup FILE --server N` before you stop it. Then confirm with --yes {held}"
    )]
    Unconfirmed { id: ServerId, held: String, on_disk: &'static str },
    #[error(
        "server {id} belongs to instance {held}, not to {named}; nothing was changed. Check the instance id that \
        you gave"
    )]
    Other { id: ServerId, held: String, named: String },
    #[error("--vacant: there is no server {got}; this cluster has servers 1 to {servers}")]
    NoSuchServer { got: u32, servers: usize },
    #[error("--vacant: {0} is this server itself; list only other servers")]
    Itself(u32),
    #[error(
        "--vacant: too many servers ({got}); a cluster of {servers} needs a majority, so it can leave out at most \
         {most}"
    )]
    TooMany { got: usize, servers: usize, most: usize },
}

/// The servers to leave out.
fn vacant(ids: &[u32], config: &Config, me: ServerId) -> Result<ServerSet, Refused> {
    let servers = config.servers().len();
    let mut vacant = ServerSet::EMPTY;
    for &got in ids {
        let id = config.servers().get(got as usize - 1).ok_or(Refused::NoSuchServer { got, servers })?.id;
        if id == me {
            return Err(Refused::Itself(got));
        }
        vacant.insert(id);
    }
    let got = vacant.len();
    let most = servers - majority_of(servers);
    if got > most {
        return Err(Refused::TooMany { got, servers, most });
    }
    Ok(vacant)
}

/// Asks the user on the terminal for the id of the instance to forget.
fn prompt(id: ServerId, held: Instance, on_disk: &str) -> Option<Instance> {
    if !io::stdin().is_terminal() {
        return None;
    }
    out::note(format_args!(
        "Server {id} belongs to instance {held}. {on_disk}To discard this server's transaction history and restart \
         order numbers from 1, type the instance id:"
    ));
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line).ok()?;
    instance::parse(line.trim()).ok()
}

/// The instances to forget, if the operator names them all.
fn confirm(server: &mut Stopped<'_>, yes: &[Instance]) -> Result<Vec<Instance>, Error> {
    let id = server.id;
    let all = server.unconfirmed(&[]);
    if all.is_empty() {
        // Only the operator can say what a damaged file has named.
        return match server.damage.take() {
            None => Ok(Vec::new()),
            Some(damage) if yes.is_empty() => Err(damage.into()),
            Some(_) => Ok(yes.to_vec()),
        };
    }
    if server.damage.is_some() {
        out::warning(format_args!(
            "ordain: warning: server {id}'s `instance` file is damaged, so the instance id was read from the server's \
             other files"
        ));
    }
    let on_disk = if all.iter().any(|held| server.holding.has_vote_in(*held)) { ON_DISK } else { "" };
    let mut named = yes.to_vec();
    if named.is_empty() {
        for held in &all {
            let Some(typed) = prompt(id, *held, on_disk) else { break };
            named.push(typed);
        }
    }
    let held = Confirmed::list(&all);
    if server.unconfirmed(&named).is_empty() {
        Ok(all)
    } else if named.iter().all(|named| all.contains(named)) {
        // No id was wrong, but at least one is missing.
        Err(Error::usage(Refused::Unconfirmed { id, held, on_disk }))
    } else {
        Err(Error::usage(Refused::Other { id, held, named: Confirmed::list(&named) }))
    }
}

/// Makes the server forget its instance.
///
/// # Errors
/// If the server runs, it is not confirmed, or the file is not this server's.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let config = args.server.load()?;
    let id = args.server.id(&config)?;
    let left_out = Ids::all(&args.vacant);
    let vacant = vacant(&left_out, &config, id).map_err(Error::usage)?.bits();
    let mut server = Stopped::lock(&config, id, out::NOTICES)?;
    let forgotten = confirm(&mut server, &args.confirmed.yes)?;
    let held = Confirmed::list(&forgotten);
    let moved = server.replace(Next::Nothing)?;
    for (instance, aside) in moved {
        let of_instance = instance.map_or_else(String::new, |saved| format!(" (instance {saved})"));
        out::note(format_args!(
            "ordain: server {id}'s journal{of_instance} was moved to {}; delete that directory when you no longer need \
             it",
            aside.display()
        ));
    }
    let marker = server.commit(&Remembered { instance: Instance::NONE, vacant })?;
    // The commit should have replaced the marker. If it still objects, the server would not help to form an instance.
    if marker.objection().is_some() {
        return Err(Error::permission(format!("{}: cannot be replaced; use sudo", marker.path().display())));
    }
    let without = match left_out.as_slice() {
        [] => String::new(),
        left_out => {
            let left_out: Vec<String> = left_out.iter().map(u32::to_string).collect();
            format!(", without server {}", left_out.join(", "))
        }
    };
    if held.is_empty() {
        out::line(format_args!("server {id} is ready to form a new cluster{without}"))?;
        if let Some(named) = args.confirmed.yes.first() {
            out::note(format_args!(
                "ordain: there was nothing to discard, because this host has no record of instance {named}. If server \
                 {id} ran on another host, run this command there"
            ));
        }
    } else {
        out::line(format_args!(
            "server {id} has discarded instance {held}, and is ready to form a new cluster{without}"
        ))?;
    }
    Ok(Status::Done.into())
}
