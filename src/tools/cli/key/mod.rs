//! `ordain key`: changes the cluster key step by step, revokes principals, and reloads servers.
//!
//! Each step rewrites the key file of this host. The operator copies the file and reloads the servers, so no key ever
//! travels under a key that may be stolen.
//! **Invariants**: without `--force`, a step is refused if it would split the servers, lock out a client that may still
//! be at work, or revoke a name that nobody is known to have.
//! **Files**: `ready` checks that a step is safe, also by a `piped` status; `file` replaces the key file, `reload`
//! hands it to the servers, and `principals` lists who was given a key; `grant` gives it rights.
//! **Not here**: the file's format, and what a step does to it ([`ordain_keys::keyring`]).
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_keys::generate;
use ordain_keys::keyring::{KeyId, Keyring, StepError};
use ordain_server::config::Config;
use ordain_server::config::schema::{Auth, nearest};
use ordain_types::Span;
use ordain_wire::auth::MONITOR;

use self::ready::Witness;
use self::reload::ROLL_OUT;
use crate::error::Error;
use crate::flags::config::{load, locate};
use crate::flags::span;
use crate::out;
use crate::status::collect::Source;

mod file;
pub(super) mod grant;
mod piped;
pub(super) mod principals;
mod ready;
mod reload;

const HELP: &str = "Examples:
  ordain key add --config d/ordain.toml
  ordain key reload --config d/ordain.toml
  ordain key switch --config d/ordain.toml
  ordain key end --config d/ordain.toml
  ordain key revoke billing-7 --config d/ordain.toml

Each step rewrites this host's key file, and saves the previous version as FILE.previous. After each step, copy the \
key file to the other hosts and reload the servers. Give clients and participants new keys between `switch` and `end`.

To undo a step, restore the key file from FILE.previous, copy it to the other hosts, and reload the servers. To undo \
`end` or `revoke`, you must reload with `ordain key reload --force`.

docs/operate/security.md has the whole procedure.

A refused step changes nothing. The exit status is 2 if the step is out of sequence, 1 if it is too early for the \
step, and 69 if a server does not respond.";

const ADD: &str = "Example:
  ordain key add --config d/ordain.toml

Afterwards, copy the key file to the other hosts, and run `ordain key reload` on every host. See `ordain key --help` \
for the whole procedure and the exit status.";

const SWITCH: &str = "Examples:
  ordain key switch --config d/ordain.toml
  ssh host-1 ordain status --json | ordain key switch --config d/ordain.toml --stdin

Afterwards, copy the key file to the other hosts, and run `ordain key reload` on every host. Then give clients and \
participants new keys.

Exit status: 0 success; 1 it is too early for this step; 2 the step is out of sequence; 69 a server does not respond.";

const END: &str = "Example:
  ordain key end --config d/ordain.toml

The step succeeds only if no old key was used during the --quiet-for period. Starting or reloading a server restarts \
that period. Afterwards, copy the key file to the other hosts, and run `ordain key reload` on every host.

Exit status: 0 success; 1 it is too early for this step; 2 the step is out of sequence; 69 a server does not respond.";

const REVOKE: &str = "Example:
  ordain key revoke billing-7 --config d/ordain.toml

Afterwards, copy the key file to the other hosts, and run `ordain key reload` on every host. A server that starts \
with an empty disk and an outdated key file may accept revoked keys. See docs/operate/security.md.";

const RELOAD: &str = "Example:
  ordain key reload --config d/ordain.toml

Run this command on every host after you have changed the key file or the access lists. See docs/operate/security.md.";

/// What `ordain key` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(subcommand)]
    step: Step,
}

#[derive(Debug, clap::Subcommand)]
enum Step {
    /// Step 1: add a new cluster key, which the servers accept but do not use yet
    #[command(after_help = ADD)]
    Add(Which),
    /// Step 2: use the new key, and still accept the old one
    #[command(after_help = SWITCH)]
    Switch {
        #[command(flatten)]
        which: Which,
        /// Read the output of `ordain status --json` from standard input, if this host cannot reach the servers
        #[arg(long, conflicts_with = "force")]
        stdin: bool,
        /// Do not check that every server accepts the new key
        #[arg(long)]
        force: bool,
    },
    /// Step 3: remove the old key, which invalidates all keys derived from it
    #[command(after_help = END)]
    End {
        #[command(flatten)]
        which: Which,
        /// How long the old keys must have been unused. Choose a period longer than the longest idle time of any client
        #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = span)]
        quiet_for: Span,
        /// Read the output of `ordain status --json` from standard input, if this host cannot reach the servers
        #[arg(long, conflicts_with = "force")]
        stdin: bool,
        /// Do not check that the servers and clients use the new key
        #[arg(long)]
        force: bool,
    },
    /// Revoke the current key of a client or monitoring tool; `ordain keygen` can then create a new one
    #[command(after_help = REVOKE)]
    Revoke {
        /// The name that was given to `ordain keygen --client` or `--monitor`
        name: String,
        #[command(flatten)]
        which: Which,
        /// Revoke the key even if there is no record of that name
        #[arg(long)]
        force: bool,
    },
    /// Make this host's servers reload the key file and the access lists, without a restart
    #[command(after_help = RELOAD)]
    Reload {
        #[command(flatten)]
        which: Which,
        /// Reload only the server with this process id
        #[arg(long, value_name = "PID")]
        pid: Option<u32>,
        /// Reload even if that undoes a revocation, or cuts a server off from its peers
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Which {
    /// The configuration file [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

/// Takes one step.
///
/// # Errors
/// If the step is out of turn, the cluster is not ready for it, the key file cannot be replaced, or a server refuses
/// it.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let (Step::Add(which)
    | Step::Switch { which, .. }
    | Step::End { which, .. }
    | Step::Revoke { which, .. }
    | Step::Reload { which, .. }) = &args.step;
    let config = load(&locate(which.config.as_deref())?, &which.set)?;
    if config.settings().cluster.auth == Auth::None && !matches!(args.step, Step::Reload { .. }) {
        return Err(Error::usage(format!("{}: this cluster has no keys (auth = \"none\")", config.path().display())));
    }
    let path = config.key_path();
    let old_keys = config.keyring()?;
    let source = || Source::cluster(config.path(), &which.set);
    let witness =
        |is_piped| if is_piped { Ok(Witness::Piped(&config)) } else { source().map(Box::new).map(Witness::Servers) };
    let or_usage_error = |new_keys: Result<Keyring, StepError>| {
        new_keys.map_err(|error| Error::usage(format!("{}: {error}", path.display())))
    };
    let (new_keys, summary, next_step) = match &args.step {
        Step::Add(_) => {
            let new_keys = or_usage_error(old_keys.clone().add_key(generate()?))?;
            (new_keys, "added a new key".to_owned(), "run `ordain key switch`")
        }
        Step::Switch { force, stdin, .. } => {
            let new_keys = or_usage_error(old_keys.clone().switch())?;
            if !force {
                ready::to_switch(&witness(*stdin)?, KeyId::of(new_keys.current()))?;
            }
            let next_step = "give participants and clients new keys with `ordain keygen`, and run `ordain key end`";
            (new_keys, "switched to the new key".to_owned(), next_step)
        }
        Step::End { force, stdin, quiet_for, .. } => {
            let new_keys = or_usage_error(old_keys.clone().end())?;
            if !force {
                ready::to_end(&witness(*stdin)?, KeyId::of(new_keys.current()), *quiet_for)?;
            }
            let next_step = "delete any old keys made with `ordain keygen --participant` from the participants' hosts";
            (new_keys, "removed the old key".to_owned(), next_step)
        }
        Step::Revoke { name, force, .. } => {
            // A name that cannot be revoked at all is reported before any server is asked about it.
            or_usage_error(old_keys.clone().revoke(name))?;
            let name = if *force { name.clone() } else { resolve_name(name, &config, &old_keys, source)? };
            let next_step = "create a new key with `ordain keygen`, if that client still needs access";
            (or_usage_error(old_keys.clone().revoke(&name))?, format!("revoked the key of {name}"), next_step)
        }
        Step::Reload { pid, force, .. } => {
            let servers = match pid {
                Some(pid) => vec![reload::LocalServer { name: format!("process {pid}"), pid: Some(*pid) }],
                None => reload::of_this_host(&config, &source()?.collect().servers)?,
            };
            reload::all(&servers, &old_keys, *force)?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    let previous = replace_keys(&path, &old_keys, &new_keys)?;
    let path = path.display();
    let previous = previous.display();
    out::note(format_args!(
        "{path}: {summary}; the previous version is saved as {previous}. {ROLL_OUT}. Then {next_step}"
    ));
    Ok(ExitCode::SUCCESS)
}

/// Replaces the key file, provided that it still has `old_keys`. Returns where the old file is kept.
fn replace_keys(path: &Path, old_keys: &Keyring, new_keys: &Keyring) -> Result<PathBuf, Error> {
    let is_unchanged = |path: &Path| Ok(Keyring::read(path).map_err(std::io::Error::other)? == *old_keys);
    file::replace(path, is_unchanged, &new_keys.expose()).map_err(|cause| Error::io(path.display(), &cause))
}

/// The principal or monitor that `name` means. It must be in the list that `ordain keygen` keeps, have been revoked
/// before, or be among the busiest at a server: a misspelt name would leave the stolen key valid.
fn resolve_name(
    name: &str,
    config: &Config,
    ring: &Keyring,
    source: impl Fn() -> Result<Source, Error>,
) -> Result<String, Error> {
    let listed = principals::read(config);
    let mut names: Vec<String> = listed.split_whitespace().chain(ring.revoked()).map(str::to_owned).collect();
    if !names.iter().any(|known| known == name) {
        let flows = source()?.collect().servers.into_iter().filter_map(|server| server.flow);
        names.extend(flows.flat_map(|flow| flow.shares).map(|share| share.principal));
    }
    let monitor = format!("{MONITOR}{name}");
    let is_principal = names.iter().any(|known| known == name);
    let is_monitor = names.contains(&monitor);
    if is_principal {
        if is_monitor {
            out::note(format_args!(
                "ordain: warning: a client key and a monitoring key are both named {name}, and this command revokes \
                 only the client key. To revoke the monitoring key too, run the command again with the name {monitor}"
            ));
        }
        return Ok(name.to_owned());
    }
    if is_monitor {
        return Ok(monitor);
    }
    Err(unknown_name(name, &names, config))
}

/// The error for a `name` that is not among the known `names`.
fn unknown_name(name: &str, names: &[String], config: &Config) -> Error {
    let bare = names.iter().map(|known| known.strip_prefix(MONITOR).unwrap_or(known));
    let near = nearest(name, bare).map(|near| format!(" (did you mean {near}?)")).unwrap_or_default();
    Error::usage(format!(
        "nothing was revoked, because the name {name} is unknown{near}. The name is not in {}, and no server reports \
         it, so check the spelling. If the key was created on another host, use --force",
        principals::path(config).display()
    ))
}
