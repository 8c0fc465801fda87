//! `ordain new-instance`: after the loss of all memory, on every host: forget the instance this server belonged to.
//!
//! **Invariants.** The instance is forgotten only while the server is stopped, and only if the operator gives its id. A
//! file of another cluster or server is left alone.
//! **Not here**: the file ([`crate::server::startup::instance_file`]), what servers do about it (`protocol`).
use std::io::{self, BufRead as _, IsTerminal as _};
use std::process::ExitCode;

use super::target::{Ids, OneServer, ids, instance};
use super::{Error, Status, out};
use crate::server::config::Config;
use crate::server::startup::instance_file::{InstanceFile, InstanceFileError, Remembered};
use crate::types::{Instance, ServerId};

const EXAMPLES: &str = "Examples:
  ordain new-instance --config d/ordain.toml --id 1 --yes 00c0ffee00c0ffee
  ordain new-instance --config d/ordain.toml --id 1 --vacant 3     a first start without server 3

Only when no majority of the servers remembers the order any more, as every server's log then says (`lost`). First \
export what a server that was not restarted still holds, because stopping it discards that: `ordain query stream --server N \
--json > order.jsonl`. Then stop all servers, run this for each with the id of the lost instance, and start them. Numbers start again from 1, and clients are told. \
--vacant leaves places out whose hosts are gone for good, the same list for every server; you thereby assert that these \
hosts remember nothing that matters. They may join later.

Exit status: 0 done; 1 the server runs; 2 not confirmed, or a file that is not this server's; 77 permission.";

/// What `ordain new-instance` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    server: OneServer,
    /// Places to leave out, at most as many as may be down: their hosts are gone for good
    #[arg(long, value_name = "M,...", num_args = 1.., value_parser = |text: &str| ids(text, &(1..=7), 7))]
    vacant: Vec<Ids>,
    /// The id of the instance to forget; without it you are asked, on a terminal
    #[arg(long, value_name = "ID", value_parser = instance::parse)]
    yes: Option<Instance>,
}

/// Why nothing was forgotten.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error(
        "server {id} belongs to instance {held}; nothing was changed. If no majority of the servers remembers it, say so: \
         --yes {held}. Before you stop a server that still holds records, export them: `ordain query stream --json`"
    )]
    Unconfirmed { id: ServerId, held: Instance },
    #[error("server {id} belongs to instance {held}, not to {named}; nothing was changed")]
    Other { id: ServerId, held: Instance, named: Instance },
    #[error("--vacant: there is no server {got}; this cluster has servers 1 to {servers}")]
    NoSuchPlace { got: u32, servers: usize },
    #[error("--vacant: {0} is this server itself")]
    Itself(u32),
    #[error("--vacant: {got} places; a cluster of {servers} does without {most} at most")]
    TooMany { got: u32, servers: usize, most: usize },
}

impl From<InstanceFileError> for Error {
    fn from(error: InstanceFileError) -> Self {
        let status = match &error {
            denied if denied.is_denied() => Status::Permission,
            InstanceFileError::Running { .. } => Status::No,
            _ => Status::Usage,
        };
        Self::new(status, error)
    }
}

/// The places left out; bit k: place k.
fn vacant(places: &[u32], config: &Config, id: ServerId) -> Result<u8, Refused> {
    let servers = config.servers().len();
    let mut bits = 0_u8;
    for got in places {
        let place = *got as usize - 1;
        if place >= servers {
            return Err(Refused::NoSuchPlace { got: *got, servers });
        }
        if place == id.index() {
            return Err(Refused::Itself(*got));
        }
        bits |= 1 << place;
    }
    let (got, most) = (bits.count_ones(), servers / 2);
    if got as usize > most {
        return Err(Refused::TooMany { got, servers, most });
    }
    Ok(bits)
}

/// Asks the user on the terminal for the id of the instance to forget.
fn asked(id: ServerId, held: Instance) -> Option<Instance> {
    if !io::stdin().is_terminal() {
        return None;
    }
    out::note(format_args!(
        "Server {id} belongs to instance {held}. To forget it, so that numbers start again from 1, type its id:"
    ));
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line).ok()?;
    instance::parse(line.trim()).ok()
}

/// Makes the server forget its instance.
///
/// # Errors
/// If the server runs, it is not confirmed, or the file is not this server's.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let config = args.server.load()?;
    let id = args.server.id(&config)?;
    let places = Ids::all(&args.vacant);
    let vacant = vacant(&places, &config, id).map_err(Error::usage)?;
    let memory = InstanceFile::open(&config.state_dir(id), id, &config.keyring()?).map_err(|error| match error {
        InstanceFileError::Running { .. } => Error::no(format!(
            "{error}, after you have exported what it still holds: `ordain query stream --server {id} --json`"
        )),
        other => other.into(),
    })?;
    let held = match memory.read() {
        Ok(remembered) => remembered.instance,
        // The file is damaged, so trust the instance id that the operator gave.
        Err(InstanceFileError::Damaged { .. }) if args.yes.is_some() => args.yes.unwrap_or_default(),
        Err(error) => return Err(error.into()),
    };
    if held != Instance::NONE {
        match args.yes.or_else(|| asked(id, held)) {
            None => return Err(Error::usage(Refused::Unconfirmed { id, held })),
            Some(named) if named != held => return Err(Error::usage(Refused::Other { id, held, named })),
            Some(_) => {}
        }
    }
    memory.write(&Remembered { instance: Instance::NONE, vacant })?;
    let without = match places.as_slice() {
        [] => String::new(),
        places => {
            let places: Vec<String> = places.iter().map(u32::to_string).collect();
            format!(", without server {}", places.join(", "))
        }
    };
    if held == Instance::NONE {
        out::line(format_args!("server {id}: belonged to no instance; it may help to form one{without}"))?;
        if let Some(named) = args.yes {
            out::note(format_args!(
                "ordain: this host has no record of instance {named}; if server {id} ran elsewhere, run this command there"
            ));
        }
    } else {
        out::line(format_args!("server {id}: instance {held} forgotten; it may help to form a new one{without}"))?;
    }
    Ok(Status::Done.into())
}
