//! `ordain key`: changes the cluster key step by step, and revokes principals.
//!
//! Each step rewrites the key file of this host. The operator copies the file and restarts the servers, so no key ever
//! travels under a key that may be stolen.
//! **Invariants**: the file is replaced whole or not at all. Without `--force`, a step is refused if it would split the
//! servers or lock out a client that was just heard.
//! **Not here**: the file's format, and what a step does to it ([`crate::keys::keyring`]).
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::status::keys::{Keys, held_by, old_users};
use super::status::{Source, report::Report};
use super::{
    Error,
    config::{load, locate},
    out, principals,
};
use crate::keys::generate;
use crate::keys::keyring::{KeyId, Keyring, StepError};
use crate::server::config::Config;
use crate::server::settings::Auth;

/// A change does not end while a client has used an old key within this time.
const QUIET_MS: u64 = 60_000;
const ROLL_OUT: &str = "Copy the file to every host that has it, and restart the servers one at a time, each once `ordain \
                        status --check` succeeds";
const HELP: &str = "Examples:
  ordain key add --config d/ordain.toml
  ordain key switch --config d/ordain.toml
  ordain key end --config d/ordain.toml
  ordain key revoke billing-7 --config d/ordain.toml

Each command rewrites the key file of this host. After each, copy the file to the other hosts and restart the servers one at \
a time. Give clients and participants new keys between `switch` and `end`.";

/// What `ordain key` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(subcommand)]
    step: Step,
}

#[derive(Debug, clap::Subcommand)]
enum Step {
    /// Step 1: add a new cluster key, which servers accept and do not use yet
    #[command(after_help = HELP)]
    Add(Which),
    /// Step 2: use the new key, and still accept the old one
    #[command(after_help = HELP)]
    Switch(Checked),
    /// Step 3: remove the old key, and with it all keys derived from it
    #[command(after_help = HELP)]
    End(Checked),
    /// Refuse a principal's present key; `ordain keygen` then makes it a new one
    #[command(after_help = HELP)]
    Revoke {
        /// The principal
        name: String,
        #[command(flatten)]
        which: Which,
    },
}

#[derive(Debug, clap::Args)]
struct Which {
    /// The configuration [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct Checked {
    #[command(flatten)]
    which: Which,
    /// Do not check that the servers and clients are ready for this step
    #[arg(long)]
    force: bool,
}

/// Takes one step.
///
/// # Errors
/// If the step is out of turn, the cluster is not ready for it, or the key file cannot be replaced.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let (Step::Add(which)
    | Step::Revoke { which, .. }
    | Step::Switch(Checked { which, .. })
    | Step::End(Checked { which, .. })) = &args.step;
    let config = load(&locate(which.config.as_deref())?, &which.set)?;
    if config.settings().cluster.auth == Auth::None {
        return Err(Error::usage(format!("{}: auth = \"none\": this cluster has no keys", config.path().display())));
    }
    let (path, before) = (config.key_path(), config.keyring()?);
    let after = match &args.step {
        Step::Add(_) => before.clone().add_key(generate()?),
        Step::Switch(_) => before.clone().switch(),
        Step::End(_) => before.clone().end(),
        Step::Revoke { name, .. } => before.clone().revoke(name),
    };
    let after = after.map_err(|error: StepError| Error::usage(format!("{}: {error}", path.display())))?;
    check(&args.step, which, &after)?;
    replace(&path, &before, &after).map_err(|cause| Error::io(path.display(), &cause))?;
    explain(&args.step, &config);
    Ok(ExitCode::SUCCESS)
}

/// Refuses a step that the servers or the clients are not ready for.
fn check(step: &Step, which: &Which, after: &Keyring) -> Result<(), Error> {
    let look = || Source::cluster(&locate(which.config.as_deref())?, &which.set).map(|source| source.look().servers);
    let new = KeyId::of(after.current()).to_string();
    match step {
        Step::Switch(Checked { force: false, .. }) => {
            all_servers(&look()?, "accept", |keys| keys.current == new || keys.next.as_ref() == Some(&new))
        }
        Step::End(Checked { force: false, .. }) => {
            let servers = look()?;
            all_servers(&servers, "use", |keys| keys.current == new)?;
            let Some(users) = old_users(&servers, QUIET_MS) else { return Ok(()) };
            Err(Error::no(format!(
                "old keys were used by {users}; give them new keys and wait {} s, or lock them out with --force",
                QUIET_MS / 1_000
            )))
        }
        _ => Ok(()),
    }
}

fn all_servers(servers: &[Report], verb: &str, is_ready: impl Fn(&Keys) -> bool) -> Result<(), Error> {
    (1..).zip(servers).try_for_each(|(id, server)| match held_by(server) {
        Some(keys) if is_ready(keys) => Ok(()),
        Some(_) => Err(Error::no(format!(
            "server {id} does not {verb} the new key yet; copy this host's key file there, and restart that server"
        ))),
        None => Err(Error::unreachable(format!(
            "server {id} does not say which keys it has; start or upgrade it, or go on without it with --force"
        ))),
    })
}

/// Replaces the key file and keeps its owner. The temporary file also keeps a second command out, so that no revocation is
/// lost.
fn replace(path: &Path, before: &Keyring, after: &Keyring) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let (owner, new) = (fs::metadata(&path)?, path.with_added_extension("new"));
    let mut file = match File::options().write(true).create_new(true).mode(0o600).open(&new) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(io::Error::other(format!("{} exists; remove it unless `ordain key` runs", new.display())));
        }
        opened => opened?,
    };
    let mut write = || {
        if Keyring::read(&path).map_err(io::Error::other)? != *before {
            return Err(io::Error::other("another command has changed it meanwhile; run this one again"));
        }
        fchown(&file, Some(owner.uid()), None)?;
        file.write_all(after.expose().as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&new)))?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

/// Says what was done, and what the operator does next.
fn explain(step: &Step, config: &Config) {
    let (done, then) = match step {
        Step::Add(_) => ("added a new key", "run `ordain key switch`"),
        Step::Switch(_) => (
            "switched to the new key",
            "give participants and clients new keys with `ordain keygen`, and run `ordain key end`",
        ),
        Step::End(_) => ("removed the old key", "remove the old keys from the participants"),
        Step::Revoke { .. } => {
            ("revoked the principal's key", "give it a new key with `ordain keygen`, if it needs one")
        }
    };
    out::note(format_args!("{}: {done}. {ROLL_OUT}. Then {then}", config.key_path().display()));
    if let Step::Revoke { name, .. } = step
        && !principals::read(config).split_whitespace().any(|known| known == name)
    {
        let list = principals::path(config);
        out::note(format_args!("ordain: warning: {} does not list {name}; check the spelling", list.display()));
    }
    if config.servers().len() == 1 {
        out::note("ordain: warning: this cluster has one server, so its restart ends the order");
    }
}
