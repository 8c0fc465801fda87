//! Reads, validates, overrides and shows a cluster's configuration file, `ordain.toml`.
//!
//! - [`schema`] declares every setting once; [`template`] and `reference` generate `ordain.toml` and
//!   `docs/reference/settings.md` from it.
//! - `reader` takes the file and the overrides apart; `constraints` refuses settings that do not go together.
//! - [`choices`] has the settings that a server on a real address must be given explicitly.
//! - [`value`] and [`units`] parse values; [`error`] has the errors, each with its fix.
//! - [`server_list`], [`thread_map`], [`acl`] and [`flow_weights`] parse the structured settings.
//! - [`directories`] lists a server's directories, and finds those that cannot be used together.
//! - [`shared`] has the settings that servers compare; [`environment`] reads overrides from variables.
//! - [`host`] has what a server finds on its host: the state directory, addresses and free memory.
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
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

pub mod acl;
pub mod choices;
mod constraints;
mod defaults;
pub mod directories;
pub mod environment;
pub mod error;
pub mod flow_weights;
pub mod host;
mod reader;
#[cfg(test)]
mod reference;
pub mod schema;
pub mod server_list;
pub mod shared;
pub mod template;
pub mod thread_map;
pub mod units;
pub mod value;

use std::path::{Path, PathBuf};

use ordain_keys::keyring::Keyring;
use ordain_keys::{KeyError, regular};
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_protocol::log::frames_for_data;
use ordain_stats::file_name;
use ordain_types::{HISTORY_MAX, PARTICIPANTS_MAX, ServerId, WINDOW};
use ordain_wire::auth::ClusterKey;
use ordain_wire::body_max;

use self::error::{ConfigFault, Faults};
use self::schema::{Auth, OwnAddresses, SETTINGS, Scope, Settings, find};
use self::server_list::Server;
use self::value::{Kind, Value};
use crate::host::permissions::explain_public;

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
    /// The overrides that it was loaded with, as `KEY=VALUE`.
    pub overrides: Vec<String>,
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
    pub fn text(path: &Path) -> Result<String, Faults> {
        let fail = |source: std::io::Error| match source.kind() {
            std::io::ErrorKind::NotFound => ConfigFault::Missing(path.to_owned()),
            std::io::ErrorKind::InvalidInput | std::io::ErrorKind::IsADirectory => {
                ConfigFault::NotRegular { path: path.to_owned(), source }
            }
            std::io::ErrorKind::FileTooLarge => ConfigFault::TooLong { path: path.to_owned(), limit: FILE_BYTES_MAX },
            _ => ConfigFault::Read { path: path.to_owned(), source: explain_public(source, path) },
        };
        Ok(regular::open(path).and_then(|file| ordain_os::text::read(file, FILE_BYTES_MAX)).map_err(fail)?)
    }

    /// Validates a file's text. `path` is used in messages and to resolve relative paths.
    ///
    /// # Errors
    /// Everything that is wrong with it.
    pub fn parse(path: &Path, text: &str, overrides: &[String]) -> Result<Self, Faults> {
        reader::read(path, text, overrides)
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

    /// Whether servers listen at all addresses of their machines. A server's `host` then need not be one of them.
    #[must_use]
    pub fn listens_at_all_addresses(&self) -> bool {
        self.settings.cluster.listen == OwnAddresses::All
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

    /// The limits of data that this server offers, and allocates for. The ledger raises a `retain_data` that is too low
    /// for long data, whatever `write.data_max` is here, so the offer is raised in the same way.
    #[must_use]
    pub fn data_limits(&self) -> DataLimits {
        let configured = DataLimits::new(self.settings.ledger.retain_data, self.settings.ledger.backlog);
        configured.with(DataLimits::LEAST_WITH_LONG_DATA, usize::max)
    }

    /// The memory for frames. It is more than `ledger.frames` if a server would otherwise refuse data that
    /// `write.data_max` allows, or a service's vote.
    #[must_use]
    pub fn frame_memory(&self) -> usize {
        let settings = &self.settings;
        let data_max = settings.write.data_max.max(ordain_wire::data::voting::MESSAGE_MAX);
        let least = frames_for_data(data_max, self.servers().len(), body_max(settings.wire.payload));
        settings.ledger.frames.max(least)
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
        match dir.strip_prefix("{state_dir}") {
            Ok(rest) => self.state_dir(id).join(rest),
            Err(_) => self.resolve(&dir),
        }
    }

    /// Where a server keeps its stats file.
    #[must_use]
    pub fn stats_path(&self, id: ServerId) -> PathBuf {
        self.state_dir(id).join(file_name(id.id()))
    }

    /// The settings in force, in the order of the table. One that exists only for tests is listed only if it is set.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let all = SETTINGS.iter().zip(&self.values);
        let shown = all.filter(|(setting, (_, origin))| !setting.is_for_tests() || *origin != Origin::Default);
        shown.map(|(setting, (value, origin))| Row {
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

impl Settings {
    /// The defaults with these overrides, for a command that runs without a file.
    ///
    /// # Errors
    /// Everything that is wrong with the overrides.
    pub fn overridden(overrides: &[String]) -> Result<Self, Faults> {
        reader::read_overrides(overrides)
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
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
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
        for (&(name, ours), &theirs) in self.pairs.iter().zip(theirs) {
            if ours != theirs {
                return Some((name, ours, theirs));
            }
        }
        let ours = self.pairs.len() as u64;
        let theirs = theirs.len() as u64;
        (ours != theirs).then_some(("count", ours, theirs))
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
    fn a_setting_for_tests_works_but_is_listed_only_if_it_is_set() {
        let is_listed = |config: &Config, key: &str| config.rows().any(|row| row.key == key);
        let plain = parse(ONE, &[]).unwrap();
        for key in ["broadcast.redundancy", "insurance.fixed_d", "clock.test.jump", "engine.test.slow", "flow.enabled"]
        {
            assert!(find(key).is_some() && !is_listed(&plain, key), "{key}");
        }
        let text = format!("{ONE}[flow]\nenabled = false\n[insurance]\nmode = \"off\"\n");
        let config = parse(&text, &["ORDAIN_SET_BROADCAST_REDUNDANCY=missing"]).unwrap();
        assert!(!config.settings().flow.enabled);
        assert_eq!(config.settings().insurance.mode, schema::Mode::Off);
        assert!(is_listed(&config, "flow.enabled") && is_listed(&config, "broadcast.redundancy"));
        assert!(config.rows().any(|row| row.key == "insurance.mode" && row.value == "off"));
    }

    #[test]
    fn no_error_suggests_a_setting_for_tests() {
        for (typo, hidden) in [
            ("broadcast.redundance=off", "redundancy"),
            ("ORDAIN_SET_BROADCAST_REDUNDANCE=off", "REDUNDANCY"),
            ("insurance.mode=majority", "off"),
        ] {
            let report = faults(ONE, &[typo]).join("\n");
            assert!(!report.is_empty() && !report.contains(hidden), "{report}");
        }
        let report = faults(&format!("{ONE}[clock_test]\n"), &[]).join("\n");
        assert!(report.contains("clock_test") && !report.contains("clock.test"), "{report}");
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
    fn long_data_raises_only_the_laptop_profiles_backlog() {
        let backlog_mib = |set: &[&str]| parse(ONE, set).unwrap().settings().ledger.backlog >> 20;
        assert_eq!(backlog_mib(&["ledger.profile=laptop", "write.data_max=1024"]), 8);
        assert_eq!(backlog_mib(&["ledger.profile=laptop", "write.data_max=1025"]), 12);
        assert_eq!(backlog_mib(&["ledger.profile=laptop", "write.data_max=1025", "ledger.backlog=8MiB"]), 8);
        assert_eq!(backlog_mib(&["ledger.profile=standard", "write.data_max=1025"]), 64);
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
            "d/ordain.toml:8: wire.payload = 9999: expected 592 to 8972 (bytes, or with KiB, MiB, GiB); the default is \
             1472",
            "--set wire: not of the form section.key=value",
            "--set: ledger.sessions = 0: expected 1 to 1048576 sessions; the default is 16384",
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
        assert!(report(String::new()).contains("must have 1, 3, 5 or 7 servers, not 0"));
        assert!(report(list(&[(1, 10), (2, 20)])).contains("servers, not 2"));
        assert!(report(list(&[(1, 10), (2, 20), (2, 30)])).contains("server id 2 is used twice"));
        assert!(
            report(list(&[(1, 10), (2, 20), (4, 30)])).contains("server id 4 is higher than the number of servers")
        );
        assert!(report(list(&[(1, 10), (2, 11), (3, 30)])).contains("h:11 is used twice"));
        assert!(report(list(&[(8, 10)])).contains("server.id = 8"));
        let without = entry(1, 10).replace("host = \"h\"\n", "");
        assert!(report(without).contains("d/ordain.toml:1: this [[server]] has no `host`"));
        assert!(report("[server]\nid = 1\n".to_owned()).contains("write each server as a separate [[server]] entry"));
        let odd = entry(1, 10).replace("peer_port", "peerport");
        assert!(report(odd).contains("unknown key `server.peerport`; the nearest known key is `server.peer_port`"));
    }

    #[test]
    fn overrides_reach_servers() {
        assert_eq!(parse(ONE, &["server.1.client_port=9000"]).unwrap().servers()[0].client_port, 9000);
        assert!(faults(ONE, &["server.2.client_port=9000"])[0].contains("unknown key `server.2.client_port`"));
        assert!(faults(ONE, &["server.1.peer_port=0"])[0].contains("server.1.peer_port = 0: expected 1 to 65535"));
    }

    #[test]
    fn limits_bound_each_other() {
        let report = faults(&format!("{ONE}[ledger]\nsessions = 100\n"), &[]);
        assert_eq!(report.len(), 1);
        assert!(report[0].contains("ledger.sessions_per_key = 4096 is more than ledger.sessions = 100"), "{report:?}");
        let report = faults(&format!("{ONE}[bound]\nfloor = \"200ms\"\n"), &[]);
        assert_eq!(
            report,
            ["d/ordain.toml:7: bound.floor = 200ms is more than bound.ceil = 100ms; lower bound.floor, or raise \
                bound.ceil"]
        );
        assert!(faults(ONE, &["bound.ceil=250us", "bound.floor=251us"])[0].starts_with("--set: bound.floor = 251us"));
        assert!(parse(ONE, &["bound.ceil=300us", "bound.floor=300us"]).is_ok());
        for (key, bound) in constraints::ORDERED {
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
        assert!(report[0].starts_with("d/ordain.toml:2: not valid TOML: ") && !report[0].contains('\n'), "{report:?}");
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
    fn journal_is_on_and_in_the_state_directory_unless_set() {
        let config = parse(ONE, &[]).unwrap();
        let id = config.servers()[0].id;
        let journal = &config.settings().journal;
        assert_eq!((journal.on, journal.size, journal.patience), (true, 256 << 20, Some(ordain_types::Span::secs(30))));
        let dir = |set: &[&str]| parse(ONE, set).unwrap().journal_dir(id);
        assert_eq!(dir(&[]), Path::new("d/state-1/journal"));
        assert_eq!(dir(&["state_dir=/var/s{id}"]), Path::new("/var/s1/journal"));
        assert_eq!(dir(&["journal.dir=j-{id}"]), Path::new("d/j-1"));
        assert_eq!(dir(&["journal.dir=/mnt/{id}/j"]), Path::new("/mnt/1/j"));
        let text = format!("{ONE}[journal]\non = true\npatience = \"never\"\n");
        let changed = parse(&text, &["journal.on=false", "journal.size=1MiB"]).unwrap();
        assert_eq!((changed.settings().journal.on, changed.settings().journal.patience), (false, None));
        assert_eq!(parse(&text, &[]).unwrap().shared(), config.shared(), "servers may differ");
        assert!(faults(ONE, &["journal.size=1023KiB"])[0].contains("expected 1MiB to"));
        assert!(faults(ONE, &["journal.patience=none"])[0].contains("expected never, or 0ns to"));
    }

    #[test]
    fn journal_has_a_directory_of_its_own() {
        let file = |hosts: [&str; 3], dir: &str| {
            let entries = template::entries(&hosts.map(str::to_owned), 7100).unwrap();
            template::render(&entries, &[("journal.dir", dir)])
        };
        let shared = faults(&file(["a", "b", "b"], "/j"), &[]);
        assert!(shared[0].contains("journal.dir = /j: servers 2 and 3 are on the same host"), "{shared:?}");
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
