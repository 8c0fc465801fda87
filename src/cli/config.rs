//! `ordain config`: check a configuration, or show every setting in force.

use std::fs::File as Open;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_os::resolver::listed;
use ordain_server::config::error::Faults;
use ordain_server::config::schema::{Auth, find};
use ordain_server::config::server_list::{LOOKUP_TIMEOUT, mixed_families, names};
use ordain_server::config::value::{Kind, literal, quoted};
use ordain_server::config::{Config, environment};
use ordain_server::startup::listen_addresses::is_here;
use ordain_server::startup::preflight;
use ordain_types::{HISTORY_MAX, PARTICIPANTS_MAX, ServerId, WINDOW, typed};
use serde_json::{Value as Json, json};

use super::{Error, Status, out};

const EXAMPLES: &str = "Examples:
  ordain config check d/ordain.toml
  ordain config show d/ordain.toml --set wire.payload=1400";
const CHECK_EXAMPLE: &str = "Example:
  ordain config check d/ordain.toml";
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
    /// Say whether a configuration and its key are right, and this host's server would start
    #[command(after_help = CHECK_EXAMPLE)]
    Check(File),
    /// Print every setting in force, with its unit and where it comes from
    #[command(after_help = SHOW_EXAMPLES)]
    Show(Show),
}

#[derive(Debug, clap::Args)]
struct File {
    /// The configuration [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The same, as other commands take it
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
struct Show {
    #[command(flatten)]
    file: File,
    /// Print one JSON object instead
    #[arg(long)]
    json: bool,
}

/// Checks or shows.
///
/// # Errors
/// What is wrong with the file or its key.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.what {
        What::Check(file) => check(file),
        What::Show(Show { file, json }) => show(file, *json),
    }
}

/// Where the package keeps the configuration, and the variable that names another.
const INSTALLED: &str = "/etc/ordain/ordain.toml";
const VARIABLE: &str = "ORDAIN_CONFIG";

/// The configuration that the user gave, or else that of [`VARIABLE`], or else the [`INSTALLED`] one.
///
/// # Errors
/// If there is none, or the variable names no file. Another file is never taken in its place.
pub(super) fn locate(given: Option<&Path>) -> Result<PathBuf, Error> {
    let is_missing = |path: &Path| matches!(path.try_exists(), Ok(false));
    let named =
        std::env::var_os(VARIABLE).map(|named| named.to_str().map_or(named.clone(), |it| typed::value(it).into()));
    match (given, named.filter(|named| !named.is_empty()).map(PathBuf::from)) {
        (Some(path), _) => Ok(path.to_owned()),
        (None, Some(path)) if is_missing(&path) => {
            Err(Error::usage(format!("{VARIABLE}={}: there is no such file; correct or unset it", path.display())))
        }
        (None, Some(path)) => Ok(path),
        (None, None) if is_missing(INSTALLED.as_ref()) => Err(Error::usage(format!(
            "no configuration: {INSTALLED} does not exist; name the file with --config <FILE>, or set {VARIABLE}; see `{} --help`",
            super::command(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()))
        ))),
        (None, None) => Ok(INSTALLED.into()),
    }
}

/// Reads a configuration, with a specific error if the path is not a text file.
///
/// # Errors
/// What is wrong with it.
pub(super) fn load(path: &Path, set: &[String]) -> Result<Config, Error> {
    Config::load(path, &environment::overrides(set)).map_err(|faults| no_text(path).unwrap_or_else(|| faults.into()))
}

/// The error for a path that is a directory or a binary file, if it is one.
fn no_text(path: &Path) -> Option<Error> {
    let say = |why: &str| Error::usage(format!("{}: cannot be read: {why}", path.display()));
    if path.is_dir() {
        return Some(say("it is a directory; give the file, such as d/ordain.toml"));
    }
    if !path.is_file() {
        return None;
    }
    let mut bytes = Vec::new();
    Open::open(path).ok()?.take(BYTES_LOOKED_AT).read_to_end(&mut bytes).ok()?;
    // Accept a character that is cut off at the end: its error has no length.
    let is_text = std::str::from_utf8(&bytes).map_or_else(|error| error.error_len().is_none(), |_| true);
    let is_text = is_text || ordain_keys::decode(&bytes).is_some();
    (!is_text).then(|| say("it is not text (UTF-8 or UTF-16); give a configuration such as `ordain init DIR` writes"))
}

/// Number of bytes read to decide whether a file is text.
const BYTES_LOOKED_AT: u64 = 1 << 20;

/// A configuration with errors: wrong usage, or no permission.
impl From<Faults> for Error {
    fn from(faults: Faults) -> Self {
        let status = if faults.is_denied() { Status::Permission } else { Status::Usage };
        Self::new(status, faults)
    }
}

fn check(file: &File) -> Result<ExitCode, Error> {
    let path = file.path()?;
    let config = match Config::load(&path, &environment::overrides(&file.set)) {
        Ok(config) => config,
        Err(faults) => {
            if let Some(error) = no_text(&path) {
                return Err(error);
            }
            faults.iter().for_each(|fault| out::note(format_args!("ordain: {fault}")));
            return Ok(if faults.is_denied() { Status::Permission.into() } else { Status::Usage.into() });
        }
    };
    let _key_is_good = config.cluster_key()?;
    let here = check_hosts(&config)?;
    check_journal_dirs(&config)?;
    here.into_iter().try_for_each(|id| check_start(&config, id))?;
    warn_if_open(&config);
    for doubt in super::key::grant::doubts(&config) {
        out::warning(format_args!("ordain: warning: {}: {doubt}", path.display()));
    }
    let auth = config.rows().find(|row| row.key == "auth").map(|row| row.value).unwrap_or_default();
    let servers = config.servers().len();
    let plural = if servers == 1 { "" } else { "s" };
    let journal = if config.settings().journal.on { ", journal on" } else { "" };
    out::line(format_args!("{}: ok: {servers} server{plural}, auth {auth}{journal}", path.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Fails with the text and the status with which the start of a server on this host would.
fn check_start(config: &Config, id: ServerId) -> Result<(), Error> {
    let failed = |error: Error| Error::new(error.status(), format!("server {id} would not start here: {error}"));
    for warning in preflight::check(config, id).map_err(|error| failed(error.into()))? {
        out::warning(format_args!("ordain: warning: server {id}: {warning}"));
    }
    Ok(())
}

/// Checks the journal directories as if all servers got the same `--set`, and against this host's files.
fn check_journal_dirs(config: &Config) -> Result<(), Error> {
    config.shared_journal().map_or(Ok(()), |fault| Err(Error::usage(fault)))?;
    for dir in config.servers().iter().map(|server| config.journal_dir(server.id)) {
        if let Some(file) = dir.ancestors().find(|path| path.exists()).filter(|path| !path.is_dir()) {
            let (path, file) = (config.path().display(), file.display());
            return Err(Error::usage(format!("{path}: journal.dir: {file} is a file; name a directory")));
        }
    }
    Ok(())
}

/// Resolves the hosts, as a server here would. A name without an address is not an error: it may have one elsewhere,
/// or later. Returns the servers whose address this host has.
fn check_hosts(config: &Config) -> Result<Vec<ServerId>, Error> {
    let (path, mut names) = (config.path().display(), names(config.servers(), |server| server.peer_port));
    for (server, found) in config.servers().iter().zip(names.all(LOOKUP_TIMEOUT)) {
        let (id, host, known) = (server.id, &server.host, names.known(server.id.index()));
        match found {
            Err(cause) if host.contains('%') => {
                return Err(Error::usage(format!("{path}: server {id}: {host}: {cause}")));
            }
            Err(cause) => out::note(format_args!(
                "ordain: warning: {path}: server {id}: its name {host} has no address here ({cause})"
            )),
            Ok(_) if known.iter().filter(|address| !address.ip().is_loopback()).count() > 1 => out::note(format_args!(
                "ordain: {path}: server {id}: its name {host} leads to {}; it listens at each, and others may pick any",
                listed(known)
            )),
            Ok(_) => {}
        }
    }
    let ids = config.servers().iter().map(|server| server.id);
    let here = ids.filter(|id| names.known(id.index()).iter().copied().any(is_here)).collect();
    mixed_families(&names).map_or(Ok(here), |text| Err(Error::usage(format!("{path}: {text}"))))
}

/// Warns on stderr if authentication is off.
pub(super) fn warn_if_open(config: &Config) {
    if config.settings().cluster.auth == Auth::None {
        out::warning(format_args!(
            "ordain: warning: {}: auth = \"none\": whoever reaches a port can order, and forge the order",
            config.path().display()
        ));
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
            let (id, host) = (server.id.id(), &server.host);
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
