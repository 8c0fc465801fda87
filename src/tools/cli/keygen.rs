//! `ordain keygen`: makes a cluster key, or derives the key of a principal, of a monitor, or of a principal and a
//! participant.
//!
//! **Invariants.** No key is ever printed; a key file is created with mode 600 and never overwritten.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_keys::{self as keys, KeyError, LOCAL};
use ordain_server::config::schema::Auth;
use ordain_types::NodeId;
use ordain_wire::auth::{MONITOR, NAME_MAX, check_name};

use crate::error::Error;
use crate::flags::config::{load, locate};
use crate::key::grant::Grants;
use crate::key::principals;
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain keygen cluster.key
  ordain keygen --client tx-host-1 --write 7,12 --config d/ordain.toml tx-host-1.key
  ordain keygen --client tx-host-1 --participant 12 --config d/ordain.toml 12.key
  ordain keygen --monitor nagios --config d/ordain.toml nagios.key

The first example creates a cluster key, from which all other keys are derived. docs/operate/security.md explains the \
other kinds of keys.

--write, --read, --act and --admin set the client's rights. Each flag replaces the client's entry in the matching \
access list in the configuration file. The command then reloads the servers on this host. A participant needs both \
--read and --act.";

/// What `ordain keygen` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The key file to create. An existing file is never overwritten
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Create a key for the client with this name, instead of a cluster key. The name has 1 to 32 characters from
    /// A-Z a-z 0-9 . _ -
    #[arg(long, value_name = "NAME", group = "derived")]
    client: Option<String>,
    /// Create a key for a monitoring tool, which can only read the status. The name has 1 to 24 characters from A-Z a-z
    /// 0-9 . _ -
    #[arg(long, value_name = "NAME", group = "derived", conflicts_with = "participant", value_parser = monitor)]
    monitor: Option<String>,
    /// With --client: create the key that this participant uses to verify direct messages from that client
    #[arg(long, value_name = "ID", requires = "client")]
    participant: Option<u32>,
    /// The configuration file that names the cluster key [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE", requires = "derived")]
    config: Option<PathBuf>,
    #[command(flatten)]
    grants: Grants,
}

/// Why a principal's key is not made.
#[derive(Debug, thiserror::Error)]
#[error("{}: auth = \"none\", so there are no keys to derive; set auth = \"keyed\" first", .0.display())]
struct NoAuth(PathBuf);

/// Makes the key.
///
/// # Errors
/// If the file exists or cannot be written, or there is no cluster key to derive from.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let Some(name) = args.client.as_ref().or(args.monitor.as_ref()) else {
        keys::generate()
            .and_then(|key| keys::create_cluster(&args.file, &key))
            .map_err(|error| created("FILE", &args.file, error))?;
        out::note(format_args!(
            "{}: created a new cluster key; copy it to every host, with mode 600",
            args.file.display()
        ));
        return Ok(ExitCode::SUCCESS);
    };
    if args.client.is_some() && args.participant.is_none() {
        check_unreserved(name)?;
    }
    let config = load(&locate(args.config.as_deref())?, &[])?;
    if config.settings().cluster.auth == Auth::None {
        return Err(Error::usage(NoAuth(config.path().to_owned())));
    }
    let identity = config.keyring()?.identity(name)?;
    // The rights are worked out first, so that no key is made if they cannot be given.
    let edit = if args.participant.is_none() { Some(args.grants.plan(&config, name)?) } else { None };
    let written = match args.participant {
        Some(participant) => identity.forwarding(NodeId::new(participant)).create(&args.file),
        None => identity.create(&args.file),
    };
    written.map_err(|error| created("FILE", &args.file, error))?;
    if let Some(edit) = edit
        && let Err(error) = edit.apply(&config)
    {
        // A leftover key would make the next attempt fail.
        let _ = std::fs::remove_file(&args.file);
        return Err(error);
    }
    if let Err(cause) = principals::record(&config, name) {
        let list = principals::path(&config);
        out::note(format_args!(
            "ordain: warning: the key was created, but its name could not be recorded in {}: {cause}. Add {name} \
             to that file, so that `ordain status` can show the name",
            list.display()
        ));
    }
    let what = match args.participant {
        Some(participant) => {
            format!(
                "created the key that participant {participant} uses to verify direct messages from {name}; copy \
                 the key only to that participant's host"
            )
        }
        None if name.starts_with(MONITOR) => {
            format!("created a key for {name} that can only read the status; use it with `ordain status --key`")
        }
        None => format!("created a key for client {name}; copy the file only to that client's host"),
    };
    out::note(format_args!("{}: {what}", args.file.display()));
    Ok(ExitCode::SUCCESS)
}

/// Refuses the names to which the servers give rights that no list has granted.
fn check_unreserved(name: &str) -> Result<(), Error> {
    if name == LOCAL {
        return Err(Error::usage(format!(
            "--client: the name {LOCAL} is reserved for the holder of the cluster key, who has every right and cannot \
             be revoked; choose another name"
        )));
    }
    match name.strip_prefix(MONITOR) {
        Some(rest) => Err(Error::usage(format!(
            "--client: names that begin with {MONITOR} are reserved for monitoring tools; use `--monitor {rest}`, or \
             choose another name"
        ))),
        None => Ok(()),
    }
}

/// The full name of a monitor.
fn monitor(name: &str) -> Result<String, String> {
    let full = format!("{MONITOR}{}", name.strip_prefix(MONITOR).unwrap_or(name));
    let allowed = |_| format!("allowed: 1 to {} characters from A-Z a-z 0-9 . _ -", NAME_MAX - MONITOR.len());
    check_name(full.as_bytes()).map(|()| full).map_err(allowed)
}

/// Why a key file named by `flag` was not created.
pub(super) fn created(flag: &str, path: &Path, error: KeyError) -> Error {
    match error.io() {
        Some(source) => Error::file(flag, path, source),
        None => error.into(),
    }
}

/// A key that cannot be read or written is a configuration or permission error.
impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        match error.io().map(std::io::Error::kind) {
            Some(std::io::ErrorKind::PermissionDenied) => Self::permission(error),
            _ => Self::usage(error),
        }
    }
}
