//! `ordain config`: check a configuration, or show every setting in force.

use std::path::PathBuf;
use std::process::ExitCode;

use ordain_os::net::SocketError;
use ordain_os::resolver::listed;
use ordain_server::config::directories::{self, Finding};
use ordain_server::config::schema::find;
use ordain_server::config::server_list::{LOOKUP_TIMEOUT, mixed_families, names};
use ordain_server::config::value::{Kind, literal, quoted};
use ordain_server::config::{Config, environment};
use ordain_server::startup::listen_addresses::{is_here, translation_advice};
use ordain_server::startup::{LastRun, StartError, preflight};
use ordain_types::{HISTORY_MAX, PARTICIPANTS_MAX, ServerId, ServerSet, WINDOW};
use serde_json::{Value as Json, json};

use crate::error::{Error, Status};
use crate::flags::config::{directory_error, load, locate, warn_if_open};
use crate::key::grant::doubts;
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain config check d/ordain.toml
  ordain config show d/ordain.toml --set wire.payload=1400";
const CHECK_EXAMPLE: &str = "Examples:
  ordain config check d/ordain.toml
  ordain config check --id 2

The command checks this host's addresses, memory, ports, disk space, journal, archive directory and permissions. It \
does not check the resource limits of a systemd unit, or whether AF_XDP can be attached. It is safe to run while the \
server is running, and exits with the same status as `serve` would.";
const SHOW_EXAMPLES: &str = "Examples:
  ordain config show d/ordain.toml
  ordain config show d/ordain.toml --set ledger.profile=laptop --json";

/// What `ordain config` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Check that a configuration and its key are valid, and that this host's server would start
    #[command(after_help = CHECK_EXAMPLE)]
    Check(Check),
    /// Print every setting in effect, with its unit and where it comes from
    #[command(after_help = SHOW_EXAMPLES)]
    Show(Show),
}

#[derive(Debug, clap::Args)]
struct File {
    /// The configuration file [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Another way to give FILE, as in the other commands
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

impl File {
    fn path(&self) -> Result<PathBuf, Error> {
        locate(self.file.as_deref().or(self.config.as_deref()))
    }
}

#[derive(Debug, clap::Args)]
struct Check {
    #[command(flatten)]
    file: File,
    /// The id of the server to check [default: the servers that run on this host or have one of its addresses]
    #[arg(long, value_name = "N")]
    id: Option<u8>,
}

#[derive(Debug, clap::Args)]
struct Show {
    #[command(flatten)]
    file: File,
    /// Print the settings as one JSON object
    #[arg(long)]
    json: bool,
}

/// Checks or shows.
///
/// # Errors
/// What is wrong with the file or its key.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.what {
        What::Check(Check { file, id }) => check(file, *id),
        What::Show(Show { file, json }) => show(file, *json),
    }
}

fn check(file: &File, id: Option<u8>) -> Result<ExitCode, Error> {
    let path = file.path()?;
    let config = match Config::load(&path, &environment::overrides(&file.set)) {
        Ok(config) => config,
        Err(faults) => {
            if let Some(error) = directory_error(&path) {
                return Err(error);
            }
            for fault in faults.iter() {
                out::note(format_args!("ordain: {fault}"));
            }
            return Ok(if faults.is_denied() { Status::Permission.into() } else { Status::Usage.into() });
        }
    };
    // No server would start with such a file, so it is refused on every host.
    config.check_choices().map_err(Error::usage)?;
    // Reading the key checks it.
    config.cluster_key()?;
    let hosts = check_hosts(&config)?;
    check_directories(&config)?;
    let here = match id {
        Some(_) => ServerSet::of(config.whoami(id)?),
        None => servers_to_check(&config, hosts)?,
    };
    let neighbours = hosts.here | preflight::running_here(&config).filter(|id| id.index() < config.servers().len());
    for id in here {
        check_ports(&config, id, neighbours)?;
        check_start(&config, id)?;
        check_archive(&config, id)?;
    }
    warn_if_open(&config);
    for doubt in doubts(&config) {
        out::warning(format_args!("ordain: warning: {}: {doubt}", path.display()));
    }
    let auth = config.rows().find(|row| row.key == "auth").map(|row| row.value).unwrap_or_default();
    let servers = config.servers().len();
    let plural = if servers == 1 { "" } else { "s" };
    let journal = if config.settings().journal.on { ", journal on" } else { "" };
    out::line(format_args!("{}: ok: {servers} server{plural}, auth {auth}{journal}", path.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Where the servers' hosts lead, as seen from this one.
#[derive(Clone, Copy)]
struct Hosts {
    /// The servers whose address this host has.
    here: ServerSet,
    /// The servers whose host has any address.
    resolved: ServerSet,
}

/// The servers that are meant to start on this host. Addresses alone cannot tell, since they may be what is wrong with
/// the file, or be translated.
fn servers_to_check(config: &Config, hosts: Hosts) -> Result<ServerSet, Error> {
    let path = config.path().display();
    let listed = ServerSet::all(config.servers().len());
    let running = preflight::running_here(config);
    if let Some(id) = (running - listed).into_iter().next() {
        return Err(Error::usage(format!(
            "{path}: server {id} runs on this host, but is not listed in the file. Add server {id} back to the list of \
             servers. Editing that list does not resize the cluster; to resize it, use `ordain restore --lossless`"
        )));
    }
    let present = running | hosts.here;
    if !present.is_empty() {
        return Ok(present);
    }
    // A container's name has no address while it is stopped, so a check beside it cannot try its start.
    let can_be_tried = if config.listens_at_all_addresses() { listed } else { hosts.resolved };
    let have_run = can_be_tried.filter(|id| LastRun::of(config, id).is_some());
    if !have_run.is_empty() {
        return Ok(have_run);
    }
    if config.listens_at_all_addresses() {
        out::note(format_args!("ordain: {path}: checking this host as server 1; use --id N to check another server"));
        return Ok(ServerSet::of(ServerId::default()));
    }
    out::warning(format_args!(
        "ordain: warning: {path}: no server can start here, because none of the servers' addresses belongs to this \
         host. Only the file was checked, not the host. {}",
        translation_advice(config)
    ));
    Ok(ServerSet::EMPTY)
}

/// Fails, with the status of a start whose port is in use, if another server of this host needs one of its ports.
fn check_ports(config: &Config, id: ServerId, neighbours: ServerSet) -> Result<(), Error> {
    let Some((other, address)) = preflight::port_clash(config, id, neighbours) else { return Ok(()) };
    let status = Error::from(StartError::Socket(SocketError::InUse { address })).status();
    let or_else = if config.listens_at_all_addresses() { ", or remove `listen = \"all\"`" } else { "" };
    Err(Error::new(
        status,
        format!(
            "server {id} would not start here alongside server {other}, because both would listen on {address}; give \
             each server on this host its own ports{or_else}"
        ),
    ))
}

/// Fails with the text and the status with which the start of a server on this host would.
fn check_start(config: &Config, id: ServerId) -> Result<(), Error> {
    let failed = |error: Error| Error::new(error.status(), format!("server {id} would not start here: {error}"));
    for warning in preflight::check(config, id).map_err(|error| failed(error.into()))? {
        out::warning(format_args!("ordain: warning: server {id}: {warning}"));
    }
    Ok(())
}

/// Fails if a server on this host would run, but could not use its archive.
fn check_archive(config: &Config, id: ServerId) -> Result<(), Error> {
    let warning = preflight::check_archive(config, id).map_err(|cause| {
        let is_denied = cause.kind() == std::io::ErrorKind::PermissionDenied;
        let status = if is_denied { Status::Permission } else { Status::Usage };
        let dir = config.archive_dir(id);
        Error::new(
            status,
            format!(
                "server {id} would not be able to use its archive directory {}: {cause}. Make the directory writable, \
                 or change archive.dir",
                dir.display()
            ),
        )
    })?;
    if let Some(warning) = warning {
        out::warning(format_args!("ordain: warning: server {id}: {warning}"));
    }
    Ok(())
}

/// Checks the directories as if all servers got the same `--set`, and against this host's files.
fn check_directories(config: &Config) -> Result<(), Error> {
    if let Some(fault) = config.shared_journal() {
        return Err(Error::usage(fault));
    }
    let path = config.path().display();
    match directories::check(config) {
        Some(Finding::Unusable(why)) => return Err(Error::usage(format!("{path}: {why}"))),
        Some(Finding::SharedState(why)) => out::warning(format_args!("ordain: warning: {path}: {why}")),
        None => {}
    }
    Ok(())
}

/// Resolves the hosts, as a server here would. A name without an address is not an error: it may have one elsewhere,
/// or later.
fn check_hosts(config: &Config) -> Result<Hosts, Error> {
    let path = config.path().display();
    let mut names = names(config.servers(), |server| server.peer_port);
    for (server, found) in config.servers().iter().zip(names.all(LOOKUP_TIMEOUT)) {
        let id = server.id;
        let host = &server.host;
        let known = names.known(server.id.index());
        match found {
            Err(cause) if host.contains('%') => {
                return Err(Error::usage(format!("{path}: server {id}: {host}: {cause}")));
            }
            Err(cause) => out::note(format_args!(
                "ordain: warning: {path}: server {id}: cannot resolve the host name {host} ({cause})"
            )),
            Ok(_) if known.iter().filter(|address| !address.ip().is_loopback()).count() > 1 => out::note(format_args!(
                "ordain: {path}: server {id}: the host name {host} resolves to {}. The server listens on all of these \
                 addresses, so clients and other servers can use any of them",
                listed(known)
            )),
            Ok(_) => {}
        }
    }
    let resolved = ServerSet::all(config.servers().len()).filter(|id| !names.known(id.index()).is_empty());
    let here = resolved.filter(|id| names.known(id.index()).iter().copied().any(is_here));
    match mixed_families(&names) {
        Some(text) => Err(Error::usage(format!("{path}: {text}"))),
        None => Ok(Hosts { here, resolved }),
    }
}

fn show(file: &File, json: bool) -> Result<ExitCode, Error> {
    let config = load(&file.path()?, &file.set)?;
    warn_if_open(&config);
    if json {
        out::line(as_json(&config))?
    } else {
        out::text(as_toml(&config))?
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats the configuration as an equivalent TOML file, which can be checked or run.
fn as_toml(config: &Config) -> String {
    let line = |setting: String, note: String| format!("{setting:<44} # {note}\n");
    let mut text = String::new();
    for row in config.rows() {
        let is_word = find(row.key).is_some_and(|(_, setting)| matches!(setting.kind, Kind::Path | Kind::Host));
        let value = if is_word { quoted(&row.value) } else { literal(&row.value) };
        text.push_str(&line(format!("{} = {value}", row.key), format!("{}; {}", row.unit, row.origin)));
    }
    for (name, value, unit) in CONSTANTS {
        text.push_str(&line(format!("# {name} = {value}"), format!("{unit}; constant")));
    }
    for server in config.servers() {
        text.push_str(&format!(
            "\n[[server]]\nid = {}\nhost = {}\npeer_port = {}\nclient_port = {}\n",
            server.id,
            quoted(&server.host),
            server.peer_port,
            server.client_port
        ));
    }
    text
}

/// Limits that users may want to know but cannot set.
const CONSTANTS: [(&str, usize, &str); 3] = [
    ("window", WINDOW, "requests in flight in a session"),
    ("participants_max", PARTICIPANTS_MAX, "participants of a transaction"),
    ("history_max", HISTORY_MAX, "transactions"),
];

fn as_json(config: &Config) -> Json {
    let settings: serde_json::Map<String, Json> = config
        .rows()
        .map(|row| {
            (row.key.to_owned(), json!({"value": row.value, "unit": row.unit, "origin": row.origin.to_string()}))
        })
        .collect();
    let servers: Vec<Json> = config
        .servers()
        .iter()
        .map(|server| {
            let id = server.id.id();
            let host = &server.host;
            json!({"id": id, "host": host, "peer_port": server.peer_port, "client_port": server.client_port})
        })
        .collect();
    let constants: serde_json::Map<String, Json> =
        CONSTANTS.iter().map(|(name, value, _)| ((*name).to_owned(), json!(value))).collect();
    json!({
        "schema": 1,
        "file": config.path().display().to_string(),
        "settings": settings,
        "constants": constants,
        "servers": servers,
        "shared_fingerprint": format!("{:016x}", config.shared().fingerprint()),
    })
}
