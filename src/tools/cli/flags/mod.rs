//! The flags that select a cluster (`--config FILE`, or `--servers HOST:PORT,.. --key FILE`) or one server of this
//! host, and parsers for the values of flags.
//!
//! **Files**: `selection` decides between flags and variables, `config` reads the configuration, `expected` is the flag
//! `--instance`, and `instance` reads and compares the ids of instances.
//! **Not here**: talking to the servers ([`ordain_client`]).

pub(crate) mod config;
pub(crate) mod expected;
pub(crate) mod instance;
pub(crate) mod selection;

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ordain_client::cluster::Cluster;
use ordain_client::connector::Connector;
use ordain_client::names::{Host, unspecified};
use ordain_client::{RetryId, RetryToken, SendId};
use ordain_hist::time::Time;
use ordain_keys::{Identity, LOCAL};
use ordain_os::resolver::Resolver;
use ordain_server::config::Config;
use ordain_server::config::server_list::LOOKUP_TIMEOUT;
use ordain_server::config::units::{self, Flaw, Measure};
use ordain_server::config::value::{Kind, Value, Wrong};
use ordain_types::hex;
use ordain_types::{SERVERS_MAX, ServerId, Span, Timestamp, TxId, typed};
use ordain_wire::PAYLOAD_DEFAULT;

use self::config::{load, locate};
use self::selection::{Given, SERVERS_VARIABLE, Selection, exported_servers, select};
use crate::error::Error;
use crate::out;

/// The flags that select a cluster.
#[derive(Debug, clap::Args)]
pub struct Target {
    /// The configuration file. Unless you pass --key, the command authenticates with the cluster key
    /// [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE", conflicts_with = "servers")]
    pub config: Option<PathBuf>,
    /// Override a setting of the configuration; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    pub set: Vec<String>,
    /// Instead of --config: the client addresses of all servers, in the order of their ids. The default port is 7101
    /// [default without a configuration: $ORDAIN_SERVERS]
    #[arg(long, value_name = "HOST:PORT,...", num_args = 1..)]
    pub servers: Vec<String>,
    /// The client's key file, created by `ordain keygen --client`
    /// [default without a configuration: $ORDAIN_KEY]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

/// One server of this host: what `serve` and `new-instance` are about.
#[derive(Debug, clap::Args)]
pub struct OneServer {
    /// The configuration file [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The server's id, starting at 1 [default: the server whose address belongs to this host]
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=7_u8))]
    pub(crate) id: Option<u8>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

impl OneServer {
    /// The configuration.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn load(&self) -> Result<Config, Error> {
        load(&locate(self.config.as_deref())?, &self.set)
    }

    /// The id of the selected server.
    ///
    /// # Errors
    /// If there is no such server, or no address or more than one is this host's.
    pub fn id(&self, config: &Config) -> Result<ServerId, Error> {
        Ok(config.whoami(self.id)?)
    }
}

impl Target {
    /// The cluster of the configuration at `path`, with the overrides in `set`.
    pub(super) fn of_config(path: &Path, set: &[String]) -> Self {
        Self { config: Some(path.to_owned()), set: set.to_vec(), servers: Vec::new(), key: None }
    }

    /// The cluster.
    ///
    /// # Errors
    /// What is wrong with the configuration, the key, or an address.
    pub fn cluster(&self) -> Result<Cluster, Error> {
        self.cluster_and_config().map(|(cluster, _)| cluster)
    }

    /// The cluster, and its configuration if the flags name one.
    ///
    /// # Errors
    /// What is wrong with the configuration, the key, or an address.
    pub fn cluster_and_config(&self) -> Result<(Cluster, Option<Config>), Error> {
        self.connector().map(|(connector, config)| (connector.probed().cluster, config))
    }

    /// Where the flags and the environment say that the cluster is.
    pub(crate) fn selection(&self) -> Result<Selection, Error> {
        select(Given {
            config: self.config.as_deref(),
            // The settings of a load test describe no cluster, so they need no file.
            has_settings: self.set.iter().any(|setting| !setting.trim().to_lowercase().starts_with("load.")),
            servers: &self.servers,
            key: self.key.clone(),
        })
    }

    /// The cluster and its configuration, for a command that follows the servers' names.
    pub(super) fn connector(&self) -> Result<(Connector, Option<Config>), Error> {
        match self.selection()? {
            Selection::Servers { origin, list, key } => {
                let identity = Identity::read(&key)?;
                let hosts = listed_hosts(origin, &list)?;
                Ok((resolve(hosts, &identity, PAYLOAD_DEFAULT)?, None))
            }
            Selection::Config { path, key } => {
                let config = load(&path, &self.set)?;
                let identity = match key {
                    Some(key) => Identity::read(&key)?,
                    None => Identity::derive(&config.cluster_key()?, LOCAL)?,
                };
                if self.config.is_none() {
                    compare_with_exported(&config)?;
                }
                let connector = resolve(client_hosts(&config), &identity, config.settings().wire.payload)?;
                Ok((connector, Some(config)))
            }
        }
    }
}

fn client_hosts(config: &Config) -> Vec<(String, u16)> {
    config.servers().iter().map(|server| (server.host.clone(), server.client_port)).collect()
}

/// Fails if `ORDAIN_SERVERS` lists other hosts than a configuration that no flag has named. A user who expects to reach
/// a test cluster would otherwise write to this one, and with its cluster key.
pub(crate) fn compare_with_exported(config: &Config) -> Result<(), Error> {
    let Some(list) = exported_servers() else { return Ok(()) };
    if listed_hosts(SERVERS_VARIABLE, &[list]).is_ok_and(|exported| exported == client_hosts(config)) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "{SERVERS_VARIABLE} and {} list different servers, so it is unclear which cluster you mean. To use the \
         configuration, pass --config {}. To use the variable, pass --servers \"${SERVERS_VARIABLE}\"",
        config.path().display(),
        ordain_os::shell::path(config.path())
    )))
}

/// The hosts and ports in the flag or variable `origin`.
fn listed_hosts(origin: &str, list: &[String]) -> Result<Vec<(String, u16)>, Error> {
    let hosts: Result<Vec<_>, _> = words(list).map(host_and_port).collect();
    let hosts = hosts.map_err(|why| Error::usage(format!("{origin}: {why}")))?;
    if !matches!(hosts.len(), 1 | 3 | 5 | SERVERS_MAX) {
        return Err(Error::usage(format!(
            "{origin}: {} addresses were given, but a cluster has 1, 3, 5 or 7 servers; list every server of your \
             cluster",
            hosts.len()
        )));
    }
    Ok(hosts)
}

fn resolve(hosts: Vec<(String, u16)>, identity: &Identity, payload_max: usize) -> Result<Connector, Error> {
    let mut names = Resolver::new(hosts.clone());
    let servers = reachable(names.all(LOOKUP_TIMEOUT), |index| hosts[index].0.clone())?;
    let cluster = Cluster { payload_max, ..Cluster::new(servers, identity) };
    let host = |(index, (name, port))| Host { name, port, addresses: names.known(index).to_vec() };
    Ok(Connector::of_hosts(cluster, hosts.into_iter().enumerate().map(host).collect()))
}

/// How long a client waits for a provisional answer to be settled.
#[must_use]
pub fn confirm_wait(config: Option<&Config>) -> Span {
    config.map_or(Span::secs(1), |config| config.settings().insurance.confirm_wait)
}

/// Splits a list at any separator: `a,b`, `a, b`, `a b`.
pub fn words(list: &[String]) -> impl Iterator<Item = &str> {
    list.iter()
        .flat_map(|text| typed::list(text))
        .flat_map(|text| text.split([';', ' ', '\t', '\r', '\n']))
        .filter(|word| !word.is_empty())
}

/// A host and its port, `HOST:PORT` or `HOST` with the port that `ordain init` gives to clients.
fn host_and_port(text: &str) -> Result<(String, u16), String> {
    let invalid = || format!("'{text}' is not a valid HOST:PORT, such as 10.0.0.1:7101 or db-1:7101");
    let (host, port) = typed::host_and_port(text).ok_or_else(invalid)?;
    match Kind::Host.read(host) {
        Ok(Value::Word(host)) => Ok((host, port)),
        Err(why @ Wrong::Form(_)) => Err(format!("'{text}': {why}write HOST:PORT")),
        _ => Err(invalid()),
    }
}

/// The servers' addresses. A name that does not resolve causes a warning, and gets a placeholder address that reaches
/// nobody.
fn reachable(found: Vec<io::Result<SocketAddr>>, host: impl Fn(usize) -> String) -> Result<Vec<SocketAddr>, Error> {
    let known = found.iter().flatten().next().copied();
    // The placeholder has the family of an address that was found. If none was, there is nobody to ask.
    let nobody = known.map(|known| unspecified(known.is_ipv4()));
    let message = |at: usize, cause: &io::Error| {
        format!("server {}: cannot resolve the host name {} ({cause})", at + 1, host(at))
    };
    let mut servers = Vec::with_capacity(found.len());
    for (at, address) in found.into_iter().enumerate() {
        let address = match (address, nobody) {
            (Ok(address), _) => address,
            (Err(cause), Some(nobody)) => {
                out::note(format_args!("ordain: {}; continuing with the other servers", message(at, &cause)));
                nobody
            }
            (Err(cause), None) => {
                return Err(Error::usage(Unresolved(message(at, &cause))));
            }
        };
        servers.push(address);
    }
    Ok(servers)
}

/// No server's name has an address.
#[derive(Debug, thiserror::Error)]
#[error("{0}; use IP addresses, or fix name resolution")]
pub(crate) struct Unresolved(String);

/// Reads a server's id.
pub(super) fn server_id(text: &str) -> Result<ServerId, String> {
    let id = typed::value(text).parse::<usize>().ok().and_then(|id| id.checked_sub(1)).and_then(ServerId::from_index);
    id.ok_or_else(|| "allowed: a server id from 1 to 7".to_owned())
}

/// Checks that the cluster has the server that `--server` names.
pub(super) fn check_server(cluster: &Cluster, server: ServerId) -> Result<(), Error> {
    match cluster.servers.len() {
        servers if server.index() < servers => Ok(()),
        servers => Err(Error::usage(format!("--server {server}: no such server; the highest id is {servers}"))),
    }
}

/// Reads a duration of a flag: a number and its unit.
///
/// # Errors
/// What is wrong with it, and what is allowed.
pub fn span(text: &str) -> Result<Span, String> {
    span_like(text, "1s")
}

/// Reads a duration of up to a day. `usual` is a typical value, which decides the units that an error advises.
pub(crate) fn span_like(text: &str, usual: &str) -> Result<Span, String> {
    let kind = Kind::Duration { min: 0, max: 86_400_000_000_000 };
    match kind.read_like(text, usual) {
        Ok(Value::Number(ns)) => Ok(Span::new(ns)),
        Ok(Value::Word(_)) => Err(format!("allowed: {}", kind.allowed())),
        Err(why) => Err(format!("{why}allowed: {}", kind.allowed())),
    }
}

/// Reads a whole number of a flag, within a range.
///
/// # Errors
/// What is wrong with it, and what is allowed.
pub fn number<T: FromStr + PartialOrd + Display>(text: &str, allowed: RangeInclusive<T>) -> Result<T, String> {
    let allowed_words = || format!("allowed: a whole number from {} to {}", allowed.start(), allowed.end());
    let plain = match units::read(text, Measure::Count) {
        Err(flaw @ (Flaw::Comma | Flaw::Unit(_))) => return Err(format!("{flaw}; {}", allowed_words())),
        // Not a count: let the type's own parser decide.
        Err(_) => text.to_owned(),
        Ok(number) => number.to_string(),
    };
    plain.parse().ok().filter(|number| allowed.contains(number)).ok_or_else(allowed_words)
}

/// Reads a rate of requests a second: `5000`, `0.5`, `20k`, `20k/s`.
///
/// # Errors
/// A message that says what is allowed.
pub fn rate(text: &str, least: f64, most: f64) -> Result<f64, String> {
    let lower = typed::value(text).replace('_', "").to_lowercase();
    let number = lower.strip_suffix("/s").unwrap_or(&lower).trim_end();
    let (number, factor) = match (number.strip_suffix('k'), number.strip_suffix('m')) {
        (Some(thousands), _) => (thousands, 1e3),
        (_, Some(millions)) => (millions, 1e6),
        _ => (number, 1.0),
    };
    let rate =
        number.trim_end().parse::<f64>().ok().map(|rate| rate * factor).filter(|rate| (least..=most).contains(rate));
    rate.ok_or_else(|| format!("allowed: {least} to {most} requests per second, such as 5000 or 20k"))
}

/// A list of ids: `1,2,3`, `1 2 3`, `1-3`, `1..3`; ranges include both ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ids(pub Vec<u32>);

impl Ids {
    /// All ids of several lists.
    #[must_use]
    pub fn all(lists: &[Self]) -> Vec<u32> {
        lists.iter().flat_map(|list| &list.0).copied().collect()
    }
}

/// Reads ids within a range, at most `most` of them.
///
/// # Errors
/// What is wrong, and what is allowed.
pub fn ids(text: &str, allowed: &RangeInclusive<u32>, most: usize) -> Result<Ids, String> {
    let one = |text: &str| number(text, allowed.clone());
    let mut found = Vec::new();
    for word in words(&[text.to_owned()]) {
        // A dash at the beginning is a minus sign, and no range.
        let ends =
            word.split_once("..").or_else(|| word.split_once(['-', '\u{2013}']).filter(|(low, _)| !low.is_empty()));
        let (low, high) = match ends {
            Some((low, high)) => (one(low)?, one(high)?),
            None => (one(word)?, one(word)?),
        };
        if low > high {
            return Err(format!("the range {word} is reversed; write {high}-{low}"));
        }
        // The range adds `high - low + 1` ids. They are counted first, since there may be billions.
        if found.len() as u64 + u64::from(high - low) >= most as u64 {
            return Err(format!("more than {most} ids"));
        }
        found.extend(low..=high);
    }
    if found.is_empty() {
        let low = allowed.start();
        let high = allowed.end();
        return Err(format!(
            "no id was given; ids are whole numbers from {low} to {high}, and a list looks like 1,2,3 or 1-3"
        ));
    }
    Ok(Ids(found))
}

/// Reads a transaction's id: 32 hexadecimal digits, or a UUID with its hyphens.
///
/// # Errors
/// A message that says what is allowed.
pub fn tx_id(text: &str) -> Result<TxId, String> {
    id_and_token(text).map(|(tx, _)| tx)
}

/// A transaction's id, and its retry token if the id is from `new_id`.
pub(crate) fn id_and_token(text: &str) -> Result<(TxId, Option<RetryToken>), String> {
    let digits = typed::value(text);
    if digits.starts_with(RetryId::PREFIX) {
        return digits.parse::<RetryId>().map(SendId::split).map_err(|error| error.to_string());
    }
    let parts: Vec<usize> = digits.split('-').map(str::len).collect();
    let digits = if parts == [8, 4, 4, 4, 12] { digits.replace('-', "") } else { digits.to_owned() };
    let allowed = || "a transaction id has 32 hexadecimal digits; a UUID with hyphens is also accepted".to_owned();
    hex::array(&digits).map(|bytes| (TxId::new(bytes), None)).ok_or_else(allowed)
}

/// How a time is written.
pub(crate) const DATE: &str = "a timestamp (2026-12-26T14:03:20 for UTC, or 2026-12-26T15:03:20+01:00)";

/// Reads a date with an optional time, or a timestamp in nanoseconds. A time of day alone gives `None`.
pub(crate) fn date(text: &str) -> Option<Timestamp> {
    // A transaction's timestamp is printed in nanoseconds. No order number and no age has so many digits.
    let number = text.trim().trim_end_matches("ns").trim_end();
    if number.len() == 19
        && !number.starts_with('0')
        && let Ok(nanoseconds) = number.parse()
    {
        return Some(Timestamp::new(nanoseconds));
    }
    if let Time::At(time) = Time::of_clock(text.trim())? { Some(time) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_people_list_them() {
        for text in ["1,2,3", "1, 2, 3", "1 2 3", "1-3", "1..3", "1,2-3,", "1\u{2013}3"] {
            assert_eq!(ids(text, &(0..=9), 64), Ok(Ids(vec![1, 2, 3])), "{text}");
        }
        for (text, part) in [
            ("", "no id"),
            ("3-1", "write 1-3"),
            ("0-4294967295", "more than 64"),
            ("1-x", "allowed"),
            ("-1", "allowed"),
        ] {
            let message = ids(text, &(0..=u32::MAX), 64).unwrap_err();
            assert!(message.contains(part), "{text}: {message}");
        }
    }

    #[test]
    fn a_printed_timestamp_is_a_time_and_the_number_in_a_files_name_is_none() {
        let ts = Timestamp::new(1_798_490_128_200_145_052);
        assert_eq!([date(&ts.to_string()), date(&ts.get().to_string())], [Some(ts); 2]);
        assert_eq!(date("0000000000000093140"), None);
    }

    #[test]
    fn transaction_ids_may_be_uuids() {
        let id = tx_id("000102030405060708090a0b0c0d0e0f").unwrap();
        assert_eq!(tx_id("00010203-0405-0607-0809-0A0B0C0D0E0F"), Ok(id));
        assert!(tx_id("00010203-04050607-0809-0a0b0c0d0e0f").is_err() && tx_id("0001").is_err());
    }

    #[test]
    fn server_has_the_clients_port_unless_it_says_another() {
        for (text, whole) in [
            ("127.0.0.1", ("127.0.0.1", 7101)),
            ("db-1:9000", ("db-1", 9000)),
            ("::1", ("::1", 7101)),
            ("[::1]:9000", ("::1", 9000)),
        ] {
            assert_eq!(host_and_port(text).unwrap(), (whole.0.to_owned(), whole.1), "{text}");
        }
        for text in ["127.0.0.1:", "127.0.0.1:0", "127.0.0.1:70000", "udp://127.0.0.1:7101", "0.0.0.0:7101", ":7101"] {
            assert!(host_and_port(text).unwrap_err().contains("HOST:PORT"), "{text}");
        }
    }

    #[test]
    fn server_without_an_address_costs_no_other() {
        let lost = || Err(io::Error::from(io::ErrorKind::NotFound));
        let known: SocketAddr = "[::1]:7101".parse().unwrap();
        let servers = reachable(vec![lost(), Ok(known), lost()], |at| format!("db-{at}")).unwrap();
        assert_eq!((servers[1], servers[0], servers[0].port()), (known, servers[2], 0));
        assert!(servers[0].is_ipv6(), "all in one family");
        let none = reachable(vec![lost()], |_| "db-1".to_owned()).unwrap_err().to_string();
        assert!(none.contains("server 1: cannot resolve the host name db-1"), "{none}");
    }

    #[test]
    fn numbers_of_flags_say_what_is_wrong_with_them() {
        assert_eq!((number("20k", 1..=1_u32 << 20), number("1_000", 0..=u64::MAX)), (Ok(20_000), Ok(1_000)));
        assert_eq!(
            (rate("20k", 0.1, 1e6), rate("0.5/s", 0.1, 1e6), rate("1_000", 0.1, 1e6)),
            (Ok(20e3), Ok(0.5), Ok(1e3))
        );
        assert!(rate("20q", 0.1, 1e6).unwrap_err().contains("0.1 to 1000000") && rate("2M", 0.1, 1e6).is_err());
        assert!(number("16,384", 1..=1_u32 << 20).unwrap_err().contains("comma"));
        assert!(number("9", 1..=7_u8).unwrap_err().contains("from 1 to 7"));
        assert!(span("5").unwrap_err().contains("write 5s or 5ms"));
    }
}
