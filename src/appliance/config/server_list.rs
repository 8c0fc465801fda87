//! The servers of a cluster: their addresses, and which of them runs on this host.
//!
//! **Invariants** of a checked list: 1, 3, 5 or 7 servers, ids 1..n in ascending order, no address twice,
//! addresses of one family.
//! **Not here**: sockets (`engine`).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ordain_os::resolver::{Resolver, listed, resolve};
use ordain_types::{SERVERS_MAX, ServerId, Span};

use crate::error::{ConfigFault, Faults, ValueSource};
use crate::host::addresses::is_here;
use crate::schema::nearest;
use crate::value::{Kind, Value, Wrong, is_loopback, literal};

/// Where one server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its id.
    pub id: ServerId,
    /// Its host: an address, or a name of one.
    pub host: String,
    /// Where the other servers reach it.
    pub peer_port: u16,
    /// Where clients reach it.
    pub client_port: u16,
}

impl Server {
    /// The address clients send to.
    ///
    /// # Errors
    /// If the host's name has no address.
    pub fn client_address(&self) -> io::Result<SocketAddr> {
        resolve(&self.host, self.client_port)
    }

    /// Whether another server with a higher id is on the same host.
    pub(crate) fn is_beside(&self, other: &Self) -> bool {
        self.id < other.id && (self.host == other.host || (is_loopback(&self.host) && is_loopback(&other.host)))
    }
}

/// How long a name service may take to answer before its names count as having no address yet.
pub const LOOKUP_TIMEOUT: Span = Span::secs(3);

/// Resolves all servers' addresses at one of their ports, by index. One failed lookup does not affect the others.
#[must_use]
pub fn addresses(servers: &[Server], port: impl Fn(&Server) -> u16) -> Vec<io::Result<SocketAddr>> {
    names(servers, port).all(LOOKUP_TIMEOUT)
}

/// The servers' hosts, each with one of its ports.
pub fn names(servers: &[Server], port: impl Fn(&Server) -> u16) -> Resolver {
    Resolver::new(servers.iter().map(|server| (server.host.clone(), port(server))))
}

const ONE_FAMILY: &str = "give every host an IPv4 address, or every host an IPv6 address";

/// The cause and the fix, if names that were looked up have no family of addresses in common.
pub fn mixed_families(names: &Resolver) -> Option<String> {
    let server_with_only = |is_of_family: fn(&SocketAddr) -> bool| {
        let has_only = |known: &[SocketAddr]| !known.is_empty() && known.iter().all(is_of_family);
        let index = (0..SERVERS_MAX).find(|index| has_only(names.known(*index)))?;
        Some(format!("server {} ({}) has only {}", index + 1, names.host(index), listed(names.known(index))))
    };
    let ipv4 = server_with_only(SocketAddr::is_ipv4)?;
    let ipv6 = server_with_only(SocketAddr::is_ipv6)?;
    Some(format!("IPv4 and IPv6 are mixed: {ipv4}, and {ipv6}; {ONE_FAMILY}"))
}

/// Whether a host is written as an IPv6 address; `None` for a name.
fn is_ipv6(host: &str) -> Option<bool> {
    host.split('%').next()?.parse::<IpAddr>().ok().map(|address| address.to_canonical().is_ipv6())
}

/// Which server runs here: the one of `id`, or the only one whose address can be bound here.
pub(crate) fn whoami(path: &Path, servers: &[Server], id: Option<u8>) -> Result<ServerId, Faults> {
    if let Some(id) = id {
        return match servers.iter().find(|server| server.id.id() == id) {
            Some(server) => Ok(server.id),
            None => Err(ConfigFault::NoSuchId { path: path.to_owned(), id, servers: servers.len() }.into()),
        };
    }
    let mut here = Vec::new();
    let mut unresolved = None;
    // Only the hosts matter here, so any port will do.
    let mut names = names(servers, |_| 0);
    for (server, address) in servers.iter().zip(names.all(LOOKUP_TIMEOUT)) {
        match address {
            Ok(_) if names.known(server.id.index()).iter().copied().any(is_here) => here.push(server.id),
            Ok(_) => {}
            Err(source) => {
                let id = server.id.id();
                let host = server.host.clone();
                unresolved = Some(ConfigFault::Resolve { path: path.to_owned(), id, host, source });
            }
        }
    }
    match here[..] {
        [] => Err(unresolved.unwrap_or_else(|| ConfigFault::NotHere(path.to_owned())).into()),
        [id] => Ok(id),
        _ => {
            let ids: Vec<String> = here.iter().map(ToString::to_string).collect();
            Err(ConfigFault::Several { path: path.to_owned(), ids: ids.join(", ") }.into())
        }
    }
}

const KEYS: [(&str, Kind); 4] = [
    ("id", Kind::Count { min: 1, max: SERVERS_MAX as u64, unit: "(server)" }),
    ("host", Kind::Host),
    ("peer_port", Kind::Count { min: 1, max: 65_535, unit: "(port)" }),
    ("client_port", Kind::Count { min: 1, max: 65_535, unit: "(port)" }),
];

/// One entry as written.
struct Entry {
    place: ValueSource,
    /// In the order of [`KEYS`].
    values: [Option<Value>; KEYS.len()],
    /// Whether a value was present but invalid. It is then not also reported as missing.
    has_wrong_value: bool,
}

/// One key of an entry.
pub(crate) struct ServerKey {
    pub(crate) name: String,
    /// Its value; or its type, if that is no single value.
    pub(crate) text: Result<String, &'static str>,
    pub(crate) place: ValueSource,
}

/// The entries as written, before they are checked.
#[derive(Default)]
pub(crate) struct ServerRows(Vec<Entry>);

impl ServerRows {
    /// Adds one `[[server]]` entry. Its unknown keys and wrong values go to `faults`.
    pub(crate) fn add(&mut self, place: ValueSource, keys: Vec<ServerKey>, faults: &mut Faults) {
        let mut entry = Entry { place, values: [const { None }; KEYS.len()], has_wrong_value: false };
        for ServerKey { name, text, place } in keys {
            let full = format!("server.{name}");
            let Some((index, (_, kind))) = KEYS.iter().enumerate().find(|(_, (key, _))| *key == name) else {
                faults.push_with(|| {
                    let nearest = nearest(&name, KEYS.iter().map(|(key, _)| *key)).map(|key| format!("server.{key}"));
                    ConfigFault::UnknownKey { place, key: full, nearest }
                });
                continue;
            };
            let fault = match text {
                Ok(text) => match kind.read(&text) {
                    Ok(value) => {
                        entry.values[index] = Some(value);
                        continue;
                    }
                    Err(why) => wrong_value(place, full, &text, kind, why),
                },
                Err(found) => ConfigFault::Shape { place, key: full, found, expected: kind.allowed() },
            };
            entry.has_wrong_value = true;
            faults.push(fault);
        }
        self.0.push(entry);
    }

    /// Applies `--set server.N.key=value`, where `rest` is `N.key`.
    pub(crate) fn set(&mut self, rest: &str, text: &str, place: ValueSource, faults: &mut Faults) {
        let full = format!("server.{rest}");
        let (id, name) = rest.split_once('.').unwrap_or((rest, ""));
        // The first key is the id, which selects the entry and so cannot be set.
        let key = KEYS.iter().enumerate().skip(1).find(|(_, (key, _))| *key == name);
        let number = id.parse().ok().map(Value::Number);
        let entry = self.0.iter_mut().find(|entry| number.is_some() && entry.values[0] == number);
        let (Some((index, (_, kind))), Some(entry)) = (key, entry) else {
            let nearest = nearest(name, KEYS.iter().skip(1).map(|(key, _)| *key)).map(|key| format!("server.N.{key}"));
            faults.push(ConfigFault::UnknownKey { place, key: full, nearest });
            return;
        };
        match kind.read(text) {
            Ok(value) => entry.values[index] = Some(value),
            Err(why) => faults.push(wrong_value(place, full, text, kind, why)),
        }
    }

    /// Returns the validated list, by index. Errors go to `faults`, and the list is then meaningless.
    pub(crate) fn check(self, path: &Path, faults: &mut Faults) -> Vec<Server> {
        let count = self.0.len();
        if !matches!(count, 1 | 3 | 5 | 7) {
            faults.push(ConfigFault::ServerCount { path: path.to_owned(), got: count });
        }
        let mut servers: Vec<Server> = Vec::with_capacity(count);
        for entry in self.0 {
            let Some((id, server)) = entry.server(faults) else { continue };
            let twice = servers.iter().any(|other| other.id == server.id);
            if twice || id > u64::try_from(count).unwrap_or(u64::MAX) {
                let problem = if twice { "used twice" } else { "higher than the number of servers" };
                faults.push(ConfigFault::ServerId { place: entry.place, id, problem, servers: count });
                continue;
            }
            if let Some(other) = of_other_family(&server, &servers) {
                faults.push(ConfigFault::Value {
                    place: entry.place.clone(),
                    key: "server.host".to_owned(),
                    value: literal(&server.host),
                    why: Wrong::Form(format!("IPv4 and IPv6 are mixed (server {} is at {})", other.id, other.host)),
                    allowed: "an address of the same family, or a host name".to_owned(),
                    mend: ONE_FAMILY.to_owned(),
                });
            }
            if let Some(port) = port_used_twice(&server, &servers) {
                let id = server.id.id();
                let host = server.host.clone();
                faults.push(ConfigFault::Port { place: entry.place, id, host, port });
            }
            servers.push(server);
        }
        servers.sort_by_key(|server| server.id);
        servers
    }
}

/// The first of the `earlier` servers whose host is an address, if that of `server` is one of the other family.
fn of_other_family<'s>(server: &Server, earlier: &'s [Server]) -> Option<&'s Server> {
    let own = is_ipv6(&server.host)?;
    let first = earlier.iter().find(|other| is_ipv6(&other.host).is_some())?;
    (is_ipv6(&first.host) != Some(own)).then_some(first)
}

fn port_used_twice(server: &Server, earlier: &[Server]) -> Option<u16> {
    if server.peer_port == server.client_port {
        return Some(server.peer_port);
    }
    let is_taken = |port: &u16| {
        earlier.iter().any(|other| other.host == server.host && [other.peer_port, other.client_port].contains(port))
    };
    [server.peer_port, server.client_port].into_iter().find(is_taken)
}

impl Entry {
    /// The server and its id as written, if everything is there.
    fn server(&self, faults: &mut Faults) -> Option<(u64, Server)> {
        let absent = KEYS.iter().zip(&self.values).find(|(_, value)| value.is_none());
        if let Some(((key, _), _)) = absent {
            // A wrong value leaves its key absent too, and has been reported already.
            if !self.has_wrong_value {
                faults.push(ConfigFault::ServerKey { place: self.place.clone(), key });
            }
            return None;
        }
        let [Some(Value::Number(id)), Some(Value::Word(host)), Some(Value::Number(peer)), Some(Value::Number(client))] =
            &self.values
        else {
            return None;
        };
        let server = Server {
            id: ServerId::from_index(usize::try_from(id.checked_sub(1)?).ok()?)?,
            host: host.clone(),
            peer_port: u16::try_from(*peer).ok()?,
            client_port: u16::try_from(*client).ok()?,
        };
        Some((*id, server))
    }
}

fn wrong_value(place: ValueSource, key: String, text: &str, kind: &Kind, why: Wrong) -> ConfigFault {
    let mend = "correct the value".to_owned();
    ConfigFault::Value { place, key, value: literal(text), why, allowed: kind.allowed(), mend }
}
