//! Reads, validates, overrides and shows a cluster's configuration file, `ordain.toml`.
//!
//! - [`schema`] declares every setting once; [`template`] and `reference` generate `ordain.toml` and
//!   `docs/reference/settings.md` from it.
//! - [`value`] and [`units`] parse values; [`error`] has the errors, each with its fix.
//! - [`server_list`], [`thread_map`], [`acl`] and [`flow_weights`] parse the structured settings.
//! - [`directories`] lists a server's directories, and finds those that cannot be used together.
//! - [`shared`] has the settings that servers compare; [`environment`] reads overrides from variables.
//!
//! Every host has the same file. It lists the servers as `[[server]]` entries with `id`, `host`, `peer_port` and
//! `client_port`, so it names every port. Everything else has defaults.
//!
//! **Why entries, not a list of hosts and a base port.** Firewall rules can be written straight from the file, and a
//! cluster with one unusual port needs no second syntax.
//! **Why not serde's derive.** It stops at the first error. Here each value keeps its line number, all errors are
//! reported at once, and the error for an unknown key suggests the nearest known one.
//! **Invariants.** A [`Config`] has passed every check: 1, 3, 5 or 7 servers with ids 1..n, no address twice, every
//! value in its range. What it shows ([`Config::rows`]) is what is in force.
//! **Limits.** [`FILE_BYTES_MAX`].
//! **Not here**: key files (`keys`), names resolved to addresses (`server_list`).

pub mod acl;
mod defaults;
pub mod directories;
pub mod environment;
pub mod error;
pub mod flow_weights;
#[cfg(test)]
mod reference;
pub mod schema;
pub mod server_list;
pub mod shared;
pub mod template;
pub mod thread_map;
pub mod units;
pub mod value;

use std::io::Read as _;
use std::path::{Path, PathBuf};

use ordain_keys::keyring::Keyring;
use ordain_keys::{KeyError, regular};
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_stats::file_name;
use ordain_types::{HISTORY_MAX, PARTICIPANTS_MAX, ServerId, WINDOW, typed};
use ordain_wire::auth::ClusterKey;
use ordain_wire::encryption::Encryption;
use toml::de::{DeTable, DeValue};

use self::defaults::Defaults;
use self::error::{ConfigFault, Faults, ValueSource};
use self::schema::{Auth, SETTINGS, Scope, Settings, find, nearest};
use self::server_list::{Server, ServerRows};
use self::value::{Kind, Value, Wrong, is_loopback, literal};
use super::startup::permissions::explain_public;

/// Maximum size of a configuration file.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// Where a value in force came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Nobody set it.
    Default,
    /// `ledger.profile` set it.
    Profile,
    /// The file, at this line.
    File(usize),
    /// `--set` on the command line.
    Set,
    /// This environment variable.
    Variable(String),
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Profile => f.write_str("profile"),
            Self::File(line) => write!(f, "file, line {line}"),
            Self::Set => f.write_str("--set"),
            Self::Variable(name) => f.write_str(name),
        }
    }
}

/// One setting in force, formatted for display.
#[derive(Clone, Debug)]
pub struct Row {
    /// The key.
    pub key: &'static str,
    /// The value as written in a file, without quotes.
    pub value: String,
    /// Its unit.
    pub unit: &'static str,
    /// Where it came from.
    pub origin: Origin,
}

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    path: PathBuf,
    settings: Settings,
    servers: Vec<Server>,
    values: Vec<(Value, Origin)>,
    pub(crate) overrides: Vec<String>,
}

/// One value as the user wrote it, not yet parsed.
pub(super) struct Written {
    pub(super) key: String,
    pub(super) text: String,
    pub(super) place: ValueSource,
}

impl Config {
    /// Reads and validates a file, with overrides of the form `section.key=value`. Later overrides win.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn load(path: &Path, overrides: &[String]) -> Result<Self, Faults> {
        Self::parse(path, &Self::text(path)?, overrides)
    }

    /// The text of a file, in UTF-8 or UTF-16.
    ///
    /// # Errors
    /// If it cannot be read.
    #[doc(hidden)]
    pub fn text(path: &Path) -> Result<String, Faults> {
        let fail = |source: std::io::Error| match source.kind() {
            std::io::ErrorKind::NotFound => ConfigFault::Missing(path.to_owned()),
            std::io::ErrorKind::InvalidInput | std::io::ErrorKind::IsADirectory => {
                ConfigFault::NotRegular { path: path.to_owned(), source }
            }
            _ => ConfigFault::Read { path: path.to_owned(), source: explain_public(source, path) },
        };
        let file = regular::open(path).map_err(fail)?;
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(fail)?;
        if u64::try_from(bytes.len()).unwrap_or(u64::MAX) > FILE_BYTES_MAX {
            return Err(ConfigFault::TooLong { path: path.to_owned(), limit: FILE_BYTES_MAX }.into());
        }
        let no_text =
            || fail(std::io::Error::new(std::io::ErrorKind::InvalidData, "it is not text in UTF-8 or UTF-16"));
        Ok(ordain_keys::decode(&bytes).ok_or_else(no_text)?)
    }

    /// Validates a file's text. `path` is used in messages and to resolve relative paths.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn parse(path: &Path, text: &str, overrides: &[String]) -> Result<Self, Faults> {
        let reader =
            Reader { path, text, faults: Faults::default(), written: Vec::new(), servers: ServerRows::default() };
        reader.read(overrides)
    }

    /// The file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// All settings.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The servers, by index.
    #[must_use]
    pub fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// The server with this id.
    ///
    /// # Panics
    /// If `id` belongs to another configuration.
    #[must_use]
    pub fn server(&self, id: ServerId) -> &Server {
        &self.servers[id.index()]
    }

    /// Which server runs here: `id` (1..n) if given, else the only one whose host is an address of this host.
    ///
    /// # Errors
    /// If there is no such server, or not exactly one here.
    pub fn whoami(&self, id: Option<u8>) -> Result<ServerId, Faults> {
        server_list::whoami(&self.path, &self.servers, id)
    }

    /// Resolves a path from the file. Relative paths start at the file's directory.
    fn resolve(&self, path: &Path) -> PathBuf {
        self.path.parent().unwrap_or_else(|| Path::new("")).join(path)
    }

    /// The file of the cluster key.
    #[must_use]
    pub fn key_path(&self) -> PathBuf {
        self.resolve(&self.settings.cluster.key)
    }

    /// The file with the names of the principals that were given keys.
    #[must_use]
    pub fn principals_path(&self) -> PathBuf {
        self.key_path().with_extension("principals")
    }

    /// The cluster key, or the publicly known key if `auth = "none"`.
    ///
    /// # Errors
    /// If the file is missing, exposed, or not a key.
    pub fn cluster_key(&self) -> Result<ClusterKey, KeyError> {
        self.keyring().map(|ring| *ring.current())
    }

    /// The cluster key with the rest of its file: a second key, and the revoked principals.
    ///
    /// # Errors
    /// As [`Self::cluster_key`].
    pub fn keyring(&self) -> Result<Keyring, KeyError> {
        match self.settings.cluster.auth {
            Auth::Keyed => Keyring::read(&self.key_path()),
            Auth::None => Ok(Keyring::new(ClusterKey::PUBLIC)),
        }
    }

    /// The configured limits of the ledger.
    #[must_use]
    pub fn ledger_limits(&self) -> Limits {
        let ledger = &self.settings.ledger;
        Limits {
            retain_entries: ledger.retain_entries,
            retain_parts: ledger.retain_parts,
            sessions: ledger.sessions,
            sessions_per_key: ledger.sessions_per_key,
            session_ttl: ledger.session_ttl,
            participants: ledger.participants,
        }
    }

    /// The configured limits of data.
    #[doc(hidden)]
    #[must_use]
    pub const fn data_limits(&self) -> DataLimits {
        DataLimits::new(self.settings.ledger.retain_data, self.settings.ledger.backlog)
    }

    /// The directory for a server's state that must survive a restart.
    #[must_use]
    pub fn state_dir(&self, id: ServerId) -> PathBuf {
        self.resolve(&with_id(&self.settings.cluster.state_dir, id))
    }

    /// The directory of a server's journal, and of the state that it writes at a clean stop.
    #[must_use]
    pub fn journal_dir(&self, id: ServerId) -> PathBuf {
        self.own_dir(&self.settings.journal.dir, id)
    }

    /// The directory of a server's archive.
    #[must_use]
    pub fn archive_dir(&self, id: ServerId) -> PathBuf {
        self.own_dir(&self.settings.archive.dir, id)
    }

    fn own_dir(&self, setting: &Path, id: ServerId) -> PathBuf {
        let dir = with_id(setting, id);
        dir.strip_prefix("{state_dir}").map_or_else(|_| self.resolve(&dir), |rest| self.state_dir(id).join(rest))
    }

    /// Where a server keeps its stats file.
    #[must_use]
    pub fn stats_path(&self, id: ServerId) -> PathBuf {
        self.state_dir(id).join(file_name(id.id()))
    }

    /// Every setting in force, in the order of the table.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        SETTINGS.iter().zip(&self.values).map(|(setting, (value, origin))| Row {
            key: setting.key,
            value: setting.kind.show(value),
            unit: setting.kind.unit(),
            origin: origin.clone(),
        })
    }

    /// The settings that servers compare or announce to each other.
    #[must_use]
    pub fn shared(&self) -> SharedSettings {
        let mut pairs = vec![
            ("servers", self.servers.len() as u64),
            ("window", WINDOW as u64),
            ("participants_max", PARTICIPANTS_MAX as u64),
            ("history_max", HISTORY_MAX as u64),
        ];
        let rows = SETTINGS.iter().zip(&self.values).filter(|(setting, _)| setting.scope != Scope::Local);
        pairs.extend(rows.map(|(setting, (value, _))| (setting.key, as_number(value))));
        SharedSettings { pairs }
    }
}

fn with_id(path: &Path, id: ServerId) -> PathBuf {
    path.to_string_lossy().replace("{id}", &id.to_string()).into()
}

/// Converts the number that servers compare back to the shared setting's value as written in a file.
#[must_use]
pub fn as_written(key: &str, number: u64) -> String {
    let Some((_, setting)) = find(key) else { return number.to_string() };
    let words = match setting.kind {
        Kind::Choice(words) => words,
        Kind::DurationOrNone { .. } => &["none"],
        _ => &[],
    };
    let word = words.iter().find(|word| as_number(&Value::Word((**word).to_owned())) == number);
    word.map_or_else(|| setting.kind.show(&Value::Number(number)), |word| (*word).to_owned())
}

/// Converts a value to a number. A word becomes the digest of its text.
fn as_number(value: &Value) -> u64 {
    match value {
        Value::Number(number) => *number,
        Value::Word(word) => first_word(&blake3::hash(word.as_bytes())),
    }
}

fn first_word(hash: &blake3::Hash) -> u64 {
    hash.as_bytes().iter().take(8).rev().fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
}

/// The settings that servers compare or announce to each other, by name, in the same order on every server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedSettings {
    pairs: Vec<(&'static str, u64)>,
}

impl SharedSettings {
    /// Names and values. Numbers are in the smallest unit (ns, bytes); words are digests.
    #[must_use]
    pub fn pairs(&self) -> &[(&'static str, u64)] {
        &self.pairs
    }

    /// The names.
    #[must_use]
    pub fn names(&self) -> Vec<&'static str> {
        self.pairs.iter().map(|(name, _)| *name).collect()
    }

    /// A digest of all names and values. Equal digests mean that two files agree on all shared settings.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for (name, value) in &self.pairs {
            hasher.update(name.as_bytes()).update(&[0]).update(&value.to_le_bytes());
        }
        first_word(&hasher.finalize())
    }

    /// Compares with another server's values, given in the same order. Returns the first difference as (name, ours,
    /// theirs), or `None`. A missing or extra value is reported under the name `count`.
    #[must_use]
    pub fn difference(&self, theirs: &[u64]) -> Option<(&'static str, u64, u64)> {
        let pairs = self.pairs.iter().zip(theirs);
        let differs =
            pairs.map(|((name, ours), theirs)| (*name, *ours, *theirs)).find(|(_, ours, theirs)| ours != theirs);
        let ours = self.pairs.len() as u64;
        let theirs = theirs.len() as u64;
        differs.or_else(|| (ours != theirs).then_some(("count", ours, theirs)))
    }
}

struct Reader<'t> {
    path: &'t Path,
    text: &'t str,
    faults: Faults,
    written: Vec<Written>,
    servers: ServerRows,
}

impl Reader<'_> {
    fn read(mut self, overrides: &[String]) -> Result<Config, Faults> {
        self.file()?;
        overrides.iter().for_each(|text| self.set(text));
        let values = self.values();
        let Self { path, mut faults, servers, .. } = self;
        let servers = servers.check(path, &mut faults);
        let settings = Settings::from_values(values.iter().map(|(value, _)| value));
        let config = Config { path: path.to_owned(), settings, servers, values, overrides: overrides.to_vec() };
        if faults.is_empty() {
            check_constraints(path, &config.values, &mut faults);
            check_fault_injection(path, &config.values, &mut faults);
            check_journal_dir(&config, &mut faults);
            check_encryption(&config, &mut faults);
            check_archive(&config, &mut faults);
        }
        if faults.is_empty() { Ok(config) } else { Err(faults) }
    }

    /// Takes the file apart into written values and server entries.
    fn file(&mut self) -> Result<(), Faults> {
        let table = DeTable::parse(self.text).map_err(|error| {
            let at = error.span().map(|span| span.start);
            ConfigFault::Syntax {
                place: at.map_or_else(|| ValueSource::File(self.path.to_owned()), |at| self.source_at(at)),
                message: at
                    .and_then(|at| odd_character(self.text, at))
                    .unwrap_or_else(|| error.message().replace('\n', " ")),
            }
        })?;
        let mut entries: Vec<_> = table.get_ref().iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let name = key.get_ref().as_ref();
            let at = key.span().start;
            match value.get_ref() {
                _ if name == "server" => self.server_list(at, value.get_ref()),
                DeValue::Table(section) => self.section(name, at, section),
                value => self.value(name, at, value),
            }
        }
        Ok(())
    }

    fn section(&mut self, name: &str, at: usize, section: &DeTable<'_>) {
        let sections = || SETTINGS.iter().map(|setting| setting.section).filter(|section| !section.is_empty());
        if !sections().any(|section| section == name) {
            let nearest = nearest(name, sections().chain(["server"])).map(str::to_owned);
            self.faults.push(ConfigFault::UnknownKey { place: self.source_at(at), key: name.to_owned(), nearest });
            return;
        }
        let mut entries: Vec<_> = section.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let (key, at) = (format!("{name}.{}", key.get_ref()), key.span().start);
            match value.get_ref() {
                DeValue::Table(inner) if sections().any(|section| section == key) => self.section(&key, at, inner),
                value => self.value(&key, at, value),
            }
        }
    }

    fn value(&mut self, key: &str, at: usize, value: &DeValue<'_>) {
        let place = self.source_at(at);
        match (scalar(value), find(key)) {
            (Some(text), _) => self.written.push(Written { key: key.to_owned(), text, place }),
            (None, None) => self.faults.push(unknown(key, place)),
            (None, Some((_, setting))) => {
                let expected = setting.kind.allowed();
                self.faults.push(ConfigFault::Shape { place, key: key.to_owned(), found: value.type_str(), expected });
            }
        }
    }

    fn server_list(&mut self, at: usize, value: &DeValue<'_>) {
        let misshapen = |place, value: &DeValue<'_>| {
            let expected = "each server as an entry of its own, headed [[server]]".to_owned();
            ConfigFault::Shape { place, key: "server".to_owned(), found: value.type_str(), expected }
        };
        let DeValue::Array(list) = value else { return self.faults.push(misshapen(self.source_at(at), value)) };
        for entry in list.iter() {
            let place = self.source_at(entry.span().start);
            let DeValue::Table(table) = entry.get_ref() else {
                self.faults.push(misshapen(place, entry.get_ref()));
                continue;
            };
            let keys = table.iter().map(|(key, value)| {
                let place = self.source_at(key.span().start);
                (key.get_ref().to_string(), scalar(value.get_ref()).ok_or(value.get_ref().type_str()), place)
            });
            self.servers.add(place, keys.collect(), &mut self.faults);
        }
    }

    /// Parses one `--set section.key=value`, or an environment variable with its value.
    fn set(&mut self, text: &str) {
        let Some((key, value)) = text.split_once('=') else {
            self.faults.push(ConfigFault::Override(text.to_owned()));
            return;
        };
        let key = key.trim();
        let value = typed::value(value).to_owned();
        let (key, place) = match key.starts_with(environment::PREFIX).then(|| environment::key(key)) {
            None => (key.to_lowercase(), ValueSource::Set),
            Some(Ok(named)) => (named, ValueSource::Variable(key.to_owned())),
            Some(Err(fault)) => return self.faults.push(*fault),
        };
        if let Some(why) = environment::leftover(&value, &place) {
            let (allowed, mend) =
                ("the value alone, or in one pair of quotes".to_owned(), "remove the rest".to_owned());
            let why = Wrong::Form(why.to_owned());
            return self.faults.push(ConfigFault::Value { place, key, value: literal(&value), why, allowed, mend });
        }
        match key.strip_prefix("server.") {
            Some(rest) => self.servers.set(rest, &value, place, &mut self.faults),
            None => self.written.push(Written { key, text: value, place }),
        }
    }

    /// The value in force for each row of the table. An invalid value is recorded as an error and the default stays.
    fn values(&mut self) -> Vec<(Value, Origin)> {
        let mut found: Vec<Option<(Value, Origin)>> = vec![None; SETTINGS.len()];
        let defaults = Defaults::selected_by(|key| {
            self.written.iter().rfind(|written| written.key == key).map(|written| written.text.as_str())
        });
        for Written { key, text, place } in std::mem::take(&mut self.written) {
            let Some((index, setting)) = find(&key) else {
                self.faults.push(unknown(&key, place));
                continue;
            };
            let value = match setting.kind.read_like(&text, setting.default) {
                Ok(value) => value,
                Err(why) => {
                    let value = literal(&text);
                    let allowed = setting.kind.allowed();
                    let mend = format!("the default is {}", literal(defaults.of(setting)));
                    self.faults.push(ConfigFault::Value { place, key, value, why, allowed, mend });
                    continue;
                }
            };
            let origin = match place {
                ValueSource::Line(_, line) => Origin::File(line),
                ValueSource::Variable(name) => Origin::Variable(name),
                _ => Origin::Set,
            };
            found[index] = Some((value, origin));
        }
        let in_force = SETTINGS.iter().zip(found).map(|(setting, found)| {
            let text = defaults.of(setting);
            let origin = if defaults.is_laptop && setting.laptop.is_some() { Origin::Profile } else { Origin::Default };
            found
                .unwrap_or_else(|| (setting.kind.parse(text).expect("a test reads every default of the table"), origin))
        });
        in_force.collect()
    }

    fn source_at(&self, offset: usize) -> ValueSource {
        let before = self.text.as_bytes().iter().take(offset);
        ValueSource::Line(self.path.to_owned(), 1 + before.filter(|byte| **byte == b'\n').count())
    }
}

/// Looks for a look-alike character on a line that failed to parse. Word processors and web pages insert these.
fn odd_character(text: &str, at: usize) -> Option<String> {
    let start = text.get(..at)?.rfind('\n').map_or(0, |newline| newline + 1);
    let line = text.get(start..)?.lines().next()?.split('#').next()?;
    let (column, c) = line.chars().enumerate().find(|(_, c)| !c.is_ascii() && !c.is_alphanumeric())?;
    let instead = match c {
        '\u{201c}'..='\u{201f}' | '\u{2033}' | '\u{ab}' | '\u{bb}' => "a straight quote, \"",
        '\u{2018}'..='\u{201b}' | '\u{2032}' => "a straight quote, '",
        c if c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}') => "a plain space",
        _ => return None,
    };
    Some(format!("character {} of the line is U+{:04X}: write {instead}", column + 1, u32::from(c)))
}

/// Pairs of settings in which the first must not exceed the second.
const ORDERED: &[(&str, &str)] = &[
    ("ledger.sessions_per_key", "ledger.sessions"),
    ("ledger.retain_entries", "ledger.retain_parts"),
    ("bound.floor", "bound.ceil"),
];

fn check_constraints(path: &Path, values: &[(Value, Origin)], faults: &mut Faults) {
    for (key, bound) in ORDERED {
        let (Some((low, lower)), Some((high, upper))) = (find(key), find(bound)) else { continue };
        let (value, origin) = &values[low];
        let (most, _) = &values[high];
        let (Value::Number(number), Value::Number(limit)) = (value, most) else { continue };
        if number > limit {
            let place = source_of(path, origin);
            let value = lower.kind.show(value);
            let most = upper.kind.show(most);
            faults.push(ConfigFault::Above { place, key: lower.key, value, bound: upper.key, most });
        }
    }
}

/// Rejects fault-injection settings unless their section is explicitly enabled.
fn check_fault_injection(path: &Path, values: &[(Value, Origin)], faults: &mut Faults) {
    for (section, switch) in [("clock.test", "clock.test.enabled"), ("engine.test", "engine.test.enabled")] {
        if find(switch).is_some_and(|(at, _)| values[at].0 == Value::Number(1)) {
            continue;
        }
        for (setting, (value, origin)) in SETTINGS.iter().zip(values).filter(|(row, _)| row.section == section) {
            if setting.kind.show(value) != setting.default {
                let place = source_of(path, origin);
                let value = setting.kind.show(value);
                faults.push(ConfigFault::NotAloud { place, key: setting.key, value, aloud: switch });
            }
        }
    }
}

impl Config {
    /// The error if two servers of one host have the same journal directory. A state directory has its own lock.
    #[must_use]
    pub fn shared_journal(&self) -> Option<ConfigFault> {
        let dir = &self.settings.journal.dir;
        let servers = self.servers();
        let shares = |(a, b): &(&Server, &Server)| a.is_beside(b) && self.journal_dir(a.id) == self.journal_dir(b.id);
        let pair = servers.iter().flat_map(|a| servers.iter().map(move |b| (a, b))).find(shares);
        let (a, b) = pair.filter(|_| !dir.starts_with("{state_dir}"))?;
        let place = source_of(&self.path, &self.values[find("journal.dir")?.0].1);
        Some(ConfigFault::SharedJournal { place, dir: dir.clone(), ids: [a.id.id(), b.id.id()] })
    }
}

/// Rejects a file that gives two servers the same journal directory. `--set` holds for one process only.
fn check_journal_dir(config: &Config, faults: &mut Faults) {
    let is_in_file = |fault: &ConfigFault| !matches!(fault, ConfigFault::SharedJournal { place: ValueSource::Set, .. });
    if let Some(fault) = config.shared_journal().filter(is_in_file) {
        faults.push(fault);
    }
}

/// Rejects an archive that is too small for a few files, or that two servers of one host would share.
fn check_archive(config: &Config, faults: &mut Faults) {
    let archive = &config.settings.archive;
    let servers = config.servers();
    let mut reject = |key: &str, why: &str, mend: &str| {
        let Some((at, setting)) = find(key) else { return };
        let place = source_of(&config.path, &config.values[at].1);
        let value = literal(&setting.kind.show(&config.values[at].0));
        let key = key.to_owned();
        let why = Wrong::Form(why.to_owned());
        let allowed = setting.kind.allowed();
        let mend = mend.to_owned();
        faults.push(ConfigFault::Value { place, key, value, why, allowed, mend });
    };
    if (1..1 << 20).contains(&archive.size) {
        reject("archive.size", "an archive needs at least 1MiB", "write a unit, as in 100GiB, or 0 for no archive");
    }
    let is_in_file = find("archive.dir").is_some_and(|(at, _)| matches!(config.values[at].1, Origin::File(_)));
    let shares = |a: &Server, b: &Server| a.is_beside(b) && config.archive_dir(a.id) == config.archive_dir(b.id);
    if is_in_file
        && !archive.dir.starts_with("{state_dir}")
        && servers.iter().any(|a| servers.iter().any(|b| shares(a, b)))
    {
        reject("archive.dir", "servers on one host would share it", "put {id} into it");
    }
}

impl Server {
    /// Whether another server with a higher id is on the same host.
    fn is_beside(&self, other: &Self) -> bool {
        self.id < other.id && (self.host == other.host || (is_loopback(&self.host) && is_loopback(&other.host)))
    }
}

/// Rejects encryption with the key that everybody knows.
fn check_encryption(config: &Config, faults: &mut Faults) {
    let cluster = &config.settings.cluster;
    if cluster.auth == Auth::None
        && cluster.encryption != Encryption::Off
        && let Some((at, _)) = find("encryption")
    {
        faults.push(ConfigFault::EncryptionWithoutKey(source_of(&config.path, &config.values[at].1)));
    }
}

fn source_of(path: &Path, origin: &Origin) -> ValueSource {
    match origin {
        Origin::File(line) => ValueSource::Line(path.to_owned(), *line),
        Origin::Set => ValueSource::Set,
        Origin::Variable(name) => ValueSource::Variable(name.clone()),
        Origin::Default | Origin::Profile => ValueSource::File(path.to_owned()),
    }
}

fn unknown(key: &str, place: ValueSource) -> ConfigFault {
    let nearest = nearest(key, SETTINGS.iter().map(|setting| setting.key)).map(str::to_owned);
    ConfigFault::UnknownKey { place, key: key.to_owned(), nearest }
}

/// One value as text; `None` for lists, tables and dates.
fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "[[server]]\nid = 1\nhost = \"127.0.0.1\"\npeer_port = 7100\nclient_port = 7101\n";

    fn parse(text: &str, set: &[&str]) -> Result<Config, Faults> {
        let set: Vec<String> = set.iter().map(ToString::to_string).collect();
        Config::parse(Path::new("d/ordain.toml"), text, &set)
    }

    fn faults(text: &str, set: &[&str]) -> Vec<String> {
        parse(text, set).unwrap_err().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn encryption_needs_a_key() {
        assert!(faults(ONE, &["auth=none", "encryption=on"])[0].contains("encryption needs a secret key"));
    }

    #[test]
    fn later_origin_wins_and_is_named() {
        let config =
            parse(&format!("{ONE}[wire]\npayload = 1200\n[ledger]\nprofile = \"laptop\"\n"), &["broadcast.beat=5ms"])
                .unwrap();
        let row = |key: &str| {
            let row = config.rows().find(|row| row.key == key).unwrap();
            (row.value, row.origin.to_string())
        };
        assert_eq!(row("wire.payload"), ("1200".to_owned(), "file, line 7".to_owned()));
        assert_eq!(row("broadcast.beat"), ("5ms".to_owned(), "--set".to_owned()));
        assert_eq!(row("ledger.retain_entries"), ("200000".to_owned(), "profile".to_owned()));
        assert_eq!(row("broadcast.omega"), ("100us".to_owned(), "default".to_owned()));
    }

    #[test]
    fn fault_injection_is_refused_unless_enabled() {
        let text = format!("{ONE}[clock]\ndrift_ppm = 250\n[clock.test]\noffset = \"-10s\"\ndrift_ppm = -200\n");
        let report = faults(&text, &[]).join("\n");
        for part in ["clock.test.offset = -10s", "d/ordain.toml:10: clock.test.drift_ppm = -200", "enabled = true"] {
            assert!(report.contains(part), "{report}");
        }
        let config = parse(&text, &["clock.test.enabled=true"]).unwrap();
        let clock = &config.settings().clock;
        let test = &config.settings().clock_test;
        assert_eq!((clock.drift_ppm, test.offset, test.drift_ppm), (250, -10_000_000_000, -200));
        let report = faults(ONE, &["engine.test.slow=20us"]).join("\n");
        assert!(report.contains("engine.test.slow = 20us") && report.contains("enabled = true"), "{report}");
        assert!(parse(ONE, &["engine.test.slow=20us", "engine.test.enabled=true"]).is_ok());
        assert!(faults(&format!("{ONE}[clock.tset]\noffset = \"1s\"\n"), &[])[0].contains("clock.tset"));
    }

    #[test]
    fn with_an_archive_less_data_is_retained_unless_more_is_set() {
        let retained_mib = |set: &[&str]| parse(ONE, set).unwrap().settings().ledger.retain_data >> 20;
        assert_eq!(retained_mib(&["archive.size=0"]), 64);
        assert_eq!(retained_mib(&["archive.size=1GiB"]), 16);
        assert_eq!(retained_mib(&["archive.size=1GiB", "ledger.profile=laptop"]), 8);
        assert_eq!(retained_mib(&["archive.size=1GiB", "ledger.retain_data=64MiB"]), 64);
    }

    #[test]
    fn profiles_are_the_ledgers_own_and_extremes_pass_its_check() {
        assert_eq!(parse(ONE, &[]).unwrap().ledger_limits(), Limits::default());
        assert_eq!(parse(ONE, &["ledger.profile=laptop"]).unwrap().ledger_limits(), Limits::laptop());
        let keys = SETTINGS.iter().filter(|setting| setting.scope == Scope::Agreed);
        let ends = keys.map(|setting| match setting.kind {
            Kind::Count { min, max, .. } => (setting.key, min.to_string(), max.to_string()),
            _ => (setting.key, "1s".to_owned(), "86400s".to_owned()),
        });
        let ends: Vec<_> = ends.collect();
        let least: Vec<String> = ends.iter().map(|(key, min, _)| format!("{key}={min}")).collect();
        let most: Vec<String> = ends.iter().map(|(key, _, max)| format!("{key}={max}")).collect();
        for set in [least, most] {
            let config = Config::parse(Path::new("ordain.toml"), ONE, &set).unwrap();
            config.ledger_limits().check().unwrap();
        }
    }

    #[test]
    fn all_errors_are_reported_with_their_lines() {
        let text = format!("kye = 1\n{ONE}[wire]\npayload = 9999\n[brodcast]\nomega = \"1us\"\n[engine]\nfifo = [1]\n");
        let faults = faults(&text, &["wire", "ledger.sessions=0"]);
        let report = faults.join("\n");
        for part in [
            "unknown key `brodcast`; the nearest known key is `broadcast`",
            "d/ordain.toml:12: engine.fifo is of type array; write true or false",
            "d/ordain.toml:1: unknown key `kye`; the nearest known key is `key`",
            "d/ordain.toml:8: wire.payload = 9999: allowed is 592 to 8972 (bytes, or with KiB, MiB, GiB); the default is 1472",
            "--set wire: not of the form section.key=value",
            "--set: ledger.sessions = 0: allowed is 1 to 1048576 sessions; the default is 16384",
        ] {
            assert!(report.contains(part), "{part}\nnot in\n{report}");
        }
        assert_eq!(faults.len(), 6, "{report}");
    }

    #[test]
    fn servers_are_an_odd_number_numbered_and_apart() {
        let entry = |id: u8, port: u16| {
            format!("[[server]]\nid = {id}\nhost = \"h\"\npeer_port = {port}\nclient_port = {}\n", port + 1)
        };
        let list = |list: &[(u8, u16)]| list.iter().map(|(id, port)| entry(*id, *port)).collect::<String>();
        assert_eq!(parse(&list(&[(3, 10), (1, 20), (2, 30)]), &[]).unwrap().servers()[2].peer_port, 10);
        let report = |text: String| faults(&text, &[]).join("\n");
        assert!(report(String::new()).contains("0 servers: allowed is 1, 3, 5 or 7"));
        assert!(report(list(&[(1, 10), (2, 20)])).contains("2 servers"));
        assert!(report(list(&[(1, 10), (2, 20), (2, 30)])).contains("server id 2 is there twice"));
        assert!(report(list(&[(1, 10), (2, 20), (4, 30)])).contains("server id 4 is more than there are servers"));
        assert!(report(list(&[(1, 10), (2, 11), (3, 30)])).contains("h:11 is used twice"));
        assert!(report(list(&[(8, 10)])).contains("server.id = 8"));
        let without = entry(1, 10).replace("host = \"h\"\n", "");
        assert!(report(without).contains("d/ordain.toml:1: this [[server]] has no `host`"));
        assert!(report("[server]\nid = 1\n".to_owned()).contains("write each server as an entry of its own"));
        let odd = entry(1, 10).replace("peer_port", "peerport");
        assert!(report(odd).contains("unknown key `server.peerport`; the nearest known key is `server.peer_port`"));
    }

    #[test]
    fn overrides_reach_servers() {
        assert_eq!(parse(ONE, &["server.1.client_port=9000"]).unwrap().servers()[0].client_port, 9000);
        assert!(faults(ONE, &["server.2.client_port=9000"])[0].contains("unknown key `server.2.client_port`"));
        assert!(faults(ONE, &["server.1.peer_port=0"])[0].contains("server.1.peer_port = 0: allowed is 1 to 65535"));
    }

    #[test]
    fn limits_bound_each_other() {
        let report = faults(&format!("{ONE}[ledger]\nsessions = 100\n"), &[]);
        assert_eq!(report.len(), 1);
        assert!(report[0].contains("ledger.sessions_per_key = 4096 is more than ledger.sessions = 100"), "{report:?}");
        let report = faults(&format!("{ONE}[bound]\nfloor = \"200ms\"\n"), &[]);
        assert_eq!(
            report,
            [
                "d/ordain.toml:7: bound.floor = 200ms is more than bound.ceil = 100ms; lower the first or raise the second"
            ]
        );
        assert!(faults(ONE, &["bound.ceil=250us", "bound.floor=251us"])[0].starts_with("--set: bound.floor = 251us"));
        assert!(parse(ONE, &["bound.ceil=300us", "bound.floor=300us"]).is_ok());
        for (key, bound) in ORDERED {
            let number = |key| {
                find(key)
                    .is_some_and(|(_, setting)| matches!(setting.kind.parse(setting.default), Some(Value::Number(_))))
            };
            assert!(number(*key) && number(*bound), "{key}, {bound}: two numbers of the table");
        }
    }

    #[test]
    fn no_principal_can_take_all_sessions_of_a_profile() {
        for profile in ["standard", "laptop"] {
            let limits = parse(ONE, &[&format!("ledger.profile={profile}")]).unwrap().ledger_limits();
            assert_eq!(limits.sessions_per_key * 4, limits.sessions, "{profile}");
        }
    }

    #[test]
    fn syntax_errors_are_reported_with_their_lines() {
        let report = faults("auth = \"keyed\"\nkey = = 1\n", &[]);
        assert!(report[0].starts_with("d/ordain.toml:2: not TOML: ") && !report[0].contains('\n'), "{report:?}");
        let report = faults("auth\u{a0}= \"keyed\"\n", &[]);
        assert!(report[0].contains("character 5 of the line is U+00A0: write a plain space"), "{report:?}");
        let report = faults("key = \"a\"\nauth = \u{201c}keyed\u{201d}\n", &[]);
        assert!(report[0].contains("toml:2:") && report[0].contains("U+201C: write a straight quote"), "{report:?}");
    }

    #[test]
    fn paths_start_at_the_file() {
        let config = parse(ONE, &[]).unwrap();
        let id = config.whoami(Some(1)).unwrap();
        assert_eq!((config.key_path(), config.state_dir(id)), ("d/cluster.key".into(), "d/state-1".into()));
        let config = parse(ONE, &["key=/etc/k", "state_dir=/var/lib/ordain"]).unwrap();
        assert_eq!((config.key_path(), config.state_dir(id)), ("/etc/k".into(), "/var/lib/ordain".into()));
    }

    #[test]
    fn journal_is_off_and_in_the_state_directory_unless_set() {
        let config = parse(ONE, &[]).unwrap();
        let id = config.servers()[0].id;
        let journal = &config.settings().journal;
        assert_eq!(
            (journal.on, journal.size, journal.patience),
            (false, 256 << 20, Some(ordain_types::Span::secs(30)))
        );
        let dir = |set: &[&str]| parse(ONE, set).unwrap().journal_dir(id);
        assert_eq!(dir(&[]), Path::new("d/state-1/journal"));
        assert_eq!(dir(&["state_dir=/var/s{id}"]), Path::new("/var/s1/journal"));
        assert_eq!(dir(&["journal.dir=j-{id}"]), Path::new("d/j-1"));
        assert_eq!(dir(&["journal.dir=/mnt/{id}/j"]), Path::new("/mnt/1/j"));
        let text = format!("{ONE}[journal]\non = true\npatience = \"never\"\n");
        let changed = parse(&text, &["journal.on=false", "journal.size=1MiB"]).unwrap();
        assert_eq!((changed.settings().journal.on, changed.settings().journal.patience), (false, None));
        assert_eq!(parse(&text, &[]).unwrap().shared(), config.shared(), "servers may differ");
        assert!(faults(ONE, &["journal.size=1023KiB"])[0].contains("allowed is 1MiB to"));
        assert!(faults(ONE, &["journal.patience=none"])[0].contains("allowed is never, or 0ns to"));
    }

    #[test]
    fn journal_has_a_directory_of_its_own() {
        let file = |hosts: [&str; 3], dir: &str| {
            let entries = template::entries(&hosts.map(str::to_owned), 7100).unwrap();
            template::render(&entries, &[("journal.dir", dir)])
        };
        let shared = faults(&file(["a", "b", "b"], "/j"), &[]);
        assert!(shared[0].contains("journal.dir = /j: servers 2 and 3 are on one host"), "{shared:?}");
        assert!(parse(&file(["127.0.0.1", "127.0.0.2", "localhost"], "/j"), &[]).is_err());
        assert!(parse(&file(["a", "b", "c"], "/j"), &[]).is_ok());
        assert!(parse(&file(["a", "a", "a"], "/j/{id}"), &[]).is_ok());
        assert!(parse(&file(["a", "a", "a"], "/j/{id}"), &["journal.dir=/mine"]).is_ok());
    }

    #[test]
    fn server_is_chosen_by_id_or_by_the_one_local_address() {
        let hosts = |hosts: [&str; 3]| {
            let entry = |(index, host): (usize, &&str)| {
                let id = index + 1;
                format!("[[server]]\nid = {id}\nhost = \"{host}\"\npeer_port = 1{id}\nclient_port = 2{id}\n")
            };
            parse(&hosts.iter().enumerate().map(entry).collect::<String>(), &[]).unwrap()
        };
        let here = hosts(["198.51.100.1", "127.0.0.1", "198.51.100.3"]);
        assert_eq!(here.whoami(None).unwrap().id(), 2);
        assert_eq!(here.whoami(Some(3)).unwrap().id(), 3);
        assert!(here.whoami(Some(4)).unwrap_err().to_string().contains("has servers 1 to 3"));
        assert!(here.whoami(Some(0)).is_err());
        let all = hosts(["127.0.0.1"; 3]).whoami(None).unwrap_err().to_string();
        assert!(all.contains("servers 1, 2, 3 all have addresses of this host"), "{all}");
        assert!(hosts(["198.51.100.1", "198.51.100.2", "198.51.100.3"]).whoami(None).is_err());
    }

    #[test]
    fn shared_settings_name_what_differs() {
        let ours = parse(ONE, &[]).unwrap().shared();
        let theirs = parse(ONE, &["wire.payload=1400"]).unwrap().shared();
        let values = |shared: &SharedSettings| shared.pairs().iter().map(|(_, value)| *value).collect::<Vec<_>>();
        assert_ne!(ours.fingerprint(), theirs.fingerprint());
        assert_eq!(ours.difference(&values(&theirs)), Some(("wire.payload", 1472, 1400)));
        assert_eq!(ours.difference(&values(&ours)), None);
        let read: Vec<_> = ours.pairs().iter().map(|(key, value)| (*key, as_written(key, *value))).collect();
        for report in
            [("auth", "keyed"), ("wire.payload", "1472"), ("broadcast.eta", "none"), ("ledger.session_ttl", "60s")]
        {
            assert!(read.iter().any(|(key, value)| (*key, value.as_str()) == report), "{report:?} in {read:?}");
        }
        let count = u64::try_from(ours.pairs().len()).unwrap();
        assert_eq!(ours.difference(&values(&ours)[..3]), Some(("count", count, 3)));
        let local = parse(ONE, &["broadcast.beat=5ms", "engine.fifo=true"]).unwrap().shared();
        assert_eq!(local.fingerprint(), ours.fingerprint());
    }
}
