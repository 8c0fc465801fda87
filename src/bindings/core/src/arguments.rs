//! Turns the plain values of other languages into the client's types, and says what is wrong with them.
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use ordain::types::{PARTICIPANTS_MAX, SERVERS_MAX};
use ordain::{Batch, Cluster, Identity, Lookup, NodeId, Options, Reader, RetryToken, Span};

use crate::error::{Code, Error, Result};

/// The servers' client addresses, as `host:port,host:port,...` in the order of their ids, and a client's key file.
///
/// # Errors
/// If an address is invalid or does not resolve, or the key cannot be read.
pub fn cluster(servers: &str, key_file: &Path) -> Result<Cluster> {
    let resolve = |server: &str| {
        let found = server.trim().to_socket_addrs().map(Iterator::collect::<Vec<SocketAddr>>);
        found.map_err(|cause| Error::argument(format_args!("server {server:?}: {cause}; give HOST:PORT")))
    };
    let count = if servers.trim().is_empty() { 0 } else { servers.split(',').count() };
    if !(1..=SERVERS_MAX).contains(&count) {
        return Err(Error::argument(format_args!(
            "{count} servers: give the 1 to {SERVERS_MAX} addresses of a cluster"
        )));
    }
    let found = servers.split(',').map(resolve).collect::<Result<Vec<_>>>()?;
    // One socket reaches one family, and a name may have both.
    let of_family = |is_ipv4: bool| -> Option<Vec<SocketAddr>> {
        found.iter().map(|all| all.iter().copied().find(|address| address.is_ipv4() == is_ipv4)).collect()
    };
    let mixed = || Error::argument("the servers' addresses mix IPv4 and IPv6; give all in one family");
    let addresses = of_family(true).or_else(|| of_family(false)).ok_or_else(mixed)?;
    if let Some(at) = (1..count).find(|at| addresses[..*at].contains(&addresses[*at])) {
        return Err(Error::argument(format_args!("server {} is given twice; give each once", addresses[at])));
    }
    Ok(Cluster::new(addresses, &Identity::read(key_file)?))
}

/// The options of a client that bindings offer. 0 stands for the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientOptions {
    /// How long a request is retried.
    pub timeout_ms: u64,
    /// Requests in flight plus uncollected results, at most.
    pub in_flight_max: usize,
}

impl From<ClientOptions> for Options {
    fn from(given: ClientOptions) -> Self {
        let default = Self::default();
        let timeout = Span::new(given.timeout_ms.saturating_mul(1_000_000));
        Self {
            timeout: if given.timeout_ms == 0 { default.timeout } else { timeout },
            in_flight_max: if given.in_flight_max == 0 { default.in_flight_max } else { given.in_flight_max },
            ..default
        }
    }
}

/// Checks the participants of a transaction, and copies them into `buf`.
///
/// # Errors
/// Unless they are 1 to 64 distinct ids.
pub fn participants<'b>(ids: &[u32], buf: &'b mut [NodeId; PARTICIPANTS_MAX]) -> Result<&'b [NodeId]> {
    let Some(buf) = buf.get_mut(..ids.len()).filter(|buf| !buf.is_empty()) else {
        return Err(Error::argument(format_args!("{} participants; allowed: 1 to {PARTICIPANTS_MAX}", ids.len())));
    };
    for (at, id) in ids.iter().enumerate() {
        if ids[..at].contains(id) {
            return Err(Error::argument(format_args!("participant {id} is named twice")));
        }
        buf[at] = NodeId::new(*id);
    }
    Ok(buf)
}

/// Reads a retry token from its text.
///
/// # Errors
/// If it is none.
pub fn retry_token(text: &str) -> Result<RetryToken> {
    text.parse().map_err(Error::argument)
}

/// A query for up to `limit` transactions.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    /// Which ones. A first number of 0 stands for the oldest that the servers have.
    pub lookup: Lookup,
    /// From 1. Fewer may come although there are more: ask again after the last, until none comes.
    pub limit: u32,
}

impl Query {
    /// Runs it. The batch is empty if there is no such transaction, or none yet.
    ///
    /// # Errors
    /// Also [`Code::Gone`] if the first number is past retention, so that no gap goes unnoticed.
    pub fn run(self, reader: &mut Reader) -> Result<Batch> {
        if self.limit == 0 {
            return Err(Error::argument("limit 0: ask for at least one transaction"));
        }
        let first = match self.lookup {
            Lookup::Tx(_) => 0,
            Lookup::Participant(_, from) => from.get(),
            Lookup::Order(from) => from.get(),
        };
        let (batch, page) = reader.read(self.lookup, u16::try_from(self.limit).unwrap_or(u16::MAX))?;
        if page.gone_below && first > 0 {
            let text = format_args!("number {first} is past retention: the servers have those from {} on", page.from);
            return Err(Error::new(Code::Gone, text));
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_lists_of_servers_are_named() {
        let cases = [
            ("", "0 servers"),
            ("127.0.0.1", "give HOST:PORT"),
            ("127.0.0.1:1,", "give HOST:PORT"),
            ("127.0.0.1:1,[::1]:2", "one family"),
            ("127.0.0.1:1, 127.0.0.1:1", "twice"),
        ];
        for (servers, wanted) in cases {
            let error = cluster(servers, "none".as_ref()).expect_err(servers);
            assert!(error.code == Code::InvalidArgument && error.text.contains(wanted), "{error}");
        }
        assert_eq!(cluster("127.0.0.1:1", "none".as_ref()).expect_err("no key").code, Code::Key);
    }
}
