//! [`Connector`]: what all clients, subscriptions and readers of one cluster have in common.

use std::error::Error;
use std::net::{Ipv6Addr, SocketAddr};
use std::{fmt, io};

use ordain_keys::Identity;
use ordain_types::{Instance, SERVERS_MAX, majority_of, typed};
use ordain_wire::data::cursor::CursorId;

use crate::cluster::Cluster;
use crate::names::{self, Host, Names};
use crate::superseded::Superseded;
use crate::tx_host::error::OpenError;
use crate::warnings::Warnings;

/// Opens clients, subscriptions and readers that follow their servers' host names.
///
/// While a server is silent, they try all addresses of its name, and look the names up again every 2 s. Lookups run on
/// short-lived threads, so no call waits for the name service. Such a thread may outlive its object.
///
/// Once one of them has seen the successor of a restore, all in this process that list the same servers ignore the
/// servers from before the restore.
///
/// ```no_run
/// use ordain::{Bookmark, Connector, Identity, NodeId, Options, Registry, Span};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = Connector::new("db-1:7101,db-2:7101,db-3:7101", &Identity::read("bank-3.key".as_ref())?)?;
/// let client = cluster.connect(Options::default())?;
/// let feed = cluster.subscribe(Some(NodeId::new(12)), Bookmark::START)?;
/// let registry = Registry::from(cluster.reader(Span::secs(5))?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Connector {
    #[doc(hidden)]
    pub cluster: Cluster,
    /// Empty if all servers were given by address.
    pub(super) hosts: Vec<Host>,
    pub(super) has_threads: bool,
    /// A warning for each name that did not resolve.
    pub(super) missing: Vec<String>,
    pub(super) instance: Instance,
    pub(super) warnings: Warnings,
    pub(super) is_in_order: bool,
    pub(super) shares_cursors: bool,
    pub(super) reads_answer_runs: bool,
    pub(super) reads_long_data: bool,
    /// The cursor that subscriptions stay behind.
    pub(super) standby: Option<CursorId>,
    pub(super) superseded: Superseded,
}

/// Why a list of servers, or a standby's name, cannot be used. The text says what to do.
#[non_exhaustive]
pub enum ConnectorError {
    /// The list or the name is malformed.
    Invalid(String),
    /// No majority of the names has an address. That may pass.
    Unresolved(String),
    /// The wait for the name service failed, or was interrupted.
    Io(io::Error),
}

impl fmt::Display for ConnectorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(text) | Self::Unresolved(text) => f.write_str(text),
            Self::Io(error) => write!(f, "waiting for name resolution: {error}"),
        }
    }
}

impl Error for ConnectorError {}

ordain_types::error_from!(ConnectorError: Io(io::Error));

ordain_types::debug_as_text!(ConnectorError);

/// For servers at fixed addresses.
impl From<Cluster> for Connector {
    fn from(cluster: Cluster) -> Self {
        Self::of_hosts(cluster, Vec::new())
    }
}

impl Connector {
    /// Takes the servers' client addresses as `host:port,host:port,...`, server 1 first, and resolves them. It blocks
    /// for that: at most 1 s if a majority resolves, and otherwise 30 s. It sends nothing to the servers.
    /// The default port is 7101.
    ///
    /// # Errors
    /// If the list is malformed, or no majority of the names resolves.
    pub fn new(servers: &str, identity: &Identity) -> Result<Self, ConnectorError> {
        Self::resolve(servers, identity, true)
    }

    /// Like [`Connector::new`], but starts no thread for lookups. The names are resolved only now, for as long as the
    /// name service takes.
    ///
    /// # Errors
    /// As [`Connector::new`].
    pub fn without_threads(servers: &str, identity: &Identity) -> Result<Self, ConnectorError> {
        Self::resolve(servers, identity, false)
    }

    fn resolve(servers: &str, identity: &Identity, has_threads: bool) -> Result<Self, ConnectorError> {
        let mut hosts = parse(servers).map_err(ConnectorError::Invalid)?;
        let mut missing = Vec::new();
        for (found, host) in names::look_up(&hosts, has_threads)?.into_iter().zip(&mut hosts) {
            match found {
                Ok(addresses) => host.addresses = addresses,
                Err(cause) => missing.push(format!("cannot resolve the address of server {:?} ({cause})", host.name)),
            }
        }
        if hosts.len() - missing.len() < majority_of(hosts.len()) {
            let fix = "the client needs the addresses of a majority of the servers. Check the host names and DNS, and \
                       give HOST:PORT for each server";
            return Err(ConnectorError::Unresolved(format!("{}; {fix}", missing.join(", "))));
        }
        let addresses = first_addresses(&hosts).map_err(ConnectorError::Invalid)?;
        let superseded = Superseded::of_process(&hosts);
        Ok(Self { has_threads, missing, superseded, ..Self::of_hosts(Cluster::new(addresses, identity), hosts) })
    }

    #[doc(hidden)]
    pub fn of_hosts(cluster: Cluster, hosts: Vec<Host>) -> Self {
        let hosts = if hosts.iter().any(Host::is_name) { hosts } else { Vec::new() };
        Self {
            cluster,
            hosts,
            has_threads: true,
            missing: Vec::new(),
            instance: Instance::NONE,
            warnings: Warnings::default(),
            is_in_order: false,
            shares_cursors: false,
            reads_answer_runs: true,
            reads_long_data: true,
            standby: None,
            superseded: Superseded::default(),
        }
    }

    /// Makes readers and subscriptions end with an error before a transaction with more than 1,024 bytes of data.
    /// This is for programs whose buffers have that size.
    #[doc(hidden)]
    #[must_use]
    pub fn without_long_data(self) -> Self {
        Self { reads_long_data: false, ..self }
    }

    /// Hands warnings to `handler`: that no server has answered for 10 s, and what closing gave up. It is called within
    /// the calls of the object that warns, or on its thread, and must not use that object.
    ///
    /// Without a handler, they go to the program's logger if it has one and the feature `log` is on, and otherwise to
    /// standard error.
    #[must_use]
    pub fn on_warning(self, handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { warnings: Warnings::to(handler), ..self }
    }

    /// Expects this instance of the order. One server of it is then enough, and a majority of another is an error.
    #[must_use]
    pub fn with_instance(self, instance: Instance) -> Self {
        Self { instance, ..self }
    }

    /// Makes each client keep its order: no transaction is ordered after one that the same client sent later, however
    /// many are in flight.
    ///
    /// If one fails, so do all behind it, until the program calls [`Client::resume`](crate::Client::resume). Such a
    /// client stays with one server while that works, always [insists](crate::Options::insist), and gets no provisional
    /// places.
    ///
    /// The client stops when a queued transaction ends with an error, and when an async `send` fails for any reason.
    /// It does not stop when `try_send` or a blocking `send` fails before it has queued the transaction, or when a
    /// `call` has its place but gets a failure or no result. An async call joins the order when it is first polled, and
    /// stays in it if its future is dropped. Results may still arrive in any order.
    ///
    /// A lost datagram delays all later transactions by a few round trips. Each refused transaction costs a round trip,
    /// since the refusals come one at a time. But retries that are too old for the servers all end together, with
    /// [`OrderError::WindowExceeded`](crate::OrderError::WindowExceeded).
    #[must_use]
    pub fn in_order(self) -> Self {
        Self { is_in_order: true, ..self }
    }

    /// Keeps subscriptions and services behind the standby of this name: they hand out no transaction, call or vote
    /// that the standby has not stored. A participant at the second site then needs no older copy of its database after
    /// a failover. `docs/operate/standby.md` is the guide.
    ///
    /// While the standby's cursor is missing or stalled, everything after it is withheld, with a
    /// [warning](Connector::on_warning) after 10 s. A successor does not have the cursor, so remove this option after a
    /// failover. Clients and [readers](crate::Reader) are not withheld.
    ///
    /// # Errors
    /// If no cursor can have this name.
    pub fn behind(self, standby: &str) -> Result<Self, ConnectorError> {
        let invalid = |why: &dyn fmt::Display| ConnectorError::Invalid(format!("`behind` is {standby:?}: {why}"));
        let cursor = CursorId::new(None, standby).map_err(|error| invalid(&error))?;
        if !cursor.is_named() {
            return Err(invalid(
                &"this option must name a standby. Use the name given to `ordain backup --follow`, or omit the option",
            ));
        }
        Ok(Self { standby: Some(cursor), ..self })
    }

    /// Makes each client ask for one message for each answer, as a minimal client would. For the simulator.
    #[doc(hidden)]
    #[must_use]
    pub fn without_answer_runs(self) -> Self {
        Self { reads_answer_runs: false, ..self }
    }

    /// Sets [`Cluster::payload_max`], for a path with a small MTU.
    #[must_use]
    pub const fn with_payload_max(mut self, bytes: usize) -> Self {
        self.cluster.payload_max = bytes;
        self
    }

    /// The identity, and the addresses that are tried first.
    #[must_use]
    pub const fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The names for a new object to follow.
    #[doc(hidden)]
    #[must_use]
    pub fn names(&self) -> Names {
        for missing in &self.missing {
            self.warnings.say(format_args!("{missing}. Continuing with the other servers"));
        }
        Names::new(self.hosts.iter().cloned(), self.has_threads)
    }
}

fn parse(servers: &str) -> Result<Vec<Host>, String> {
    let count = if typed::value(servers).is_empty() { 0 } else { typed::list(servers).count() };
    if !(1..=SERVERS_MAX).contains(&count) {
        return Err(format!("{count} servers were given, but a cluster has 1 to {SERVERS_MAX} servers"));
    }
    let invalid = |server| format!("server {server:?} is invalid; give HOST:PORT, with commas between servers");
    typed::list(servers).map(|server| parse_host(server).ok_or_else(|| invalid(server))).collect()
}

/// Parses `HOST:PORT` or `HOST`. An IPv6 address may be in brackets.
fn parse_host(server: &str) -> Option<Host> {
    // A number alone is a port that lacks its host, although the system would resolve it as an address.
    if server.parse::<u32>().is_ok() {
        return None;
    }
    let (name, port) = ipv6_and_port(server).or_else(|| typed::host_and_port(server))?;
    let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    let has_stray_colon = name.contains(':') && !is_ipv6(name);
    if port == 0 || name.is_empty() || has_stray_colon || name.contains([' ', '/', ';', '[', ']']) {
        return None;
    }
    Some(Host::new(name.to_owned(), port))
}

/// Programs join a host and a port without brackets, so `::1:7101` has a port although it is an address too.
fn ipv6_and_port(server: &str) -> Option<(&str, u16)> {
    let (name, port) = server.rsplit_once(':')?;
    let port = port.parse().ok()?;
    if is_ipv6(name) { Some((name, port)) } else { None }
}

fn is_ipv6(name: &str) -> bool {
    let without_zone = name.split_once('%').map_or(name, |(address, _)| address);
    without_zone.parse::<Ipv6Addr>().is_ok()
}

/// One address of this family for each host, with a placeholder for a name that did not resolve. `None` if a host has
/// addresses only in the other family.
pub(crate) fn in_family(hosts: &[Host], is_ipv4: bool) -> Option<Vec<SocketAddr>> {
    let placeholder = names::unspecified(is_ipv4);
    hosts
        .iter()
        .map(|host| if host.addresses.is_empty() { Some(placeholder) } else { host.in_family(is_ipv4) })
        .collect()
}

/// The addresses to try first: all in IPv4 if possible, and otherwise all in IPv6.
fn first_addresses(hosts: &[Host]) -> Result<Vec<SocketAddr>, String> {
    let addresses = in_family(hosts, true).or_else(|| in_family(hosts, false));
    let addresses = addresses.ok_or_else(|| OpenError::Families.to_string())?;
    for (index, address) in addresses.iter().enumerate() {
        let is_placeholder = address.port() == 0;
        if !is_placeholder && addresses[..index].contains(address) {
            return Err(format!("server {address} is given twice; list each server once"));
        }
    }
    Ok(addresses)
}
