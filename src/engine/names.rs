//! Looks up host names in background threads.
//!
//! **Why.** A name service that does not answer blocks its caller for half a minute. So each lookup has its own thread,
//! and the caller polls for the result.
//! **Invariants.** All hosts choose among several addresses by the same rule: loopback last, IPv4 before IPv6.
//! **Limits**: one lookup per name at a time. **Not here**: using the addresses (`server::whereabouts`, `client`).

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use super::clock;
use crate::types::Span;

/// The result of a lookup: the index of the name, and its address.
pub type Found = (usize, io::Result<SocketAddr>);

/// Names, each with a port, and the lookups that are under way.
#[derive(Debug)]
pub struct Names {
    hosts: Vec<Arc<(String, u16)>>,
    under_way: Vec<bool>,
    tell: Sender<Found>,
    told: Receiver<Found>,
}

impl Names {
    /// Creates the list without starting a lookup. An IP address resolves to itself.
    #[must_use]
    pub fn new(hosts: impl IntoIterator<Item = (String, u16)>) -> Self {
        let hosts: Vec<_> = hosts.into_iter().map(Arc::new).collect();
        let (tell, told) = mpsc::channel();
        Self { under_way: vec![false; hosts.len()], hosts, tell, told }
    }

    /// A host as it was given.
    #[must_use]
    pub fn host(&self, at: usize) -> &str {
        self.hosts.get(at).map_or("", |host| &host.0)
    }

    /// Begins to look up a name, unless that is under way.
    pub fn look_up(&mut self, at: usize) {
        let (Some(host), Some(under_way)) = (self.hosts.get(at), self.under_way.get_mut(at)) else { return };
        if std::mem::replace(under_way, true) {
            return;
        }
        let (asked, tell) = (Arc::clone(host), self.tell.clone());
        let look = move || {
            let _nobody_waits_any_more = tell.send((at, resolve(&asked.0, asked.1)));
        };
        if let Err(cause) = thread::Builder::new().name("names".to_owned()).spawn(look) {
            let _we_hold_the_other_end = self.tell.send((at, Err(cause)));
        }
    }

    /// Returns the next finished lookup, waiting at most `wait`.
    pub fn next(&mut self, wait: Duration) -> Option<Found> {
        match self.told.recv_timeout(wait) {
            Ok(found) => {
                self.under_way[found.0] = false;
                Some(found)
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => None,
        }
    }

    /// Looks up all names. Lookups that take longer than `patience` fail with [`ErrorKind::TimedOut`].
    pub fn all(&mut self, patience: Span) -> Vec<io::Result<SocketAddr>> {
        let until = clock::monotonic().plus(patience);
        let mut found: Vec<Option<io::Result<SocketAddr>>> = self.hosts.iter().map(|_| None).collect();
        (0..found.len()).for_each(|at| self.look_up(at));
        while found.iter().any(Option::is_none) {
            let left = until.since(clock::monotonic());
            let Some((at, address)) = self.next(Duration::from_nanos(left.get())) else { break };
            found[at] = Some(address);
        }
        let late = || Err(io::Error::new(ErrorKind::TimedOut, "the name service does not answer"));
        found.into_iter().map(|found| found.unwrap_or_else(late)).collect()
    }
}

/// Resolves a host, choosing an address by the rule that all hosts share. Blocks on the name service.
///
/// # Errors
/// If the name has no address.
pub fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    let found = (host, port).to_socket_addrs()?.min_by_key(|address| (address.ip().is_loopback(), address.is_ipv6()));
    found.ok_or_else(|| io::Error::from(ErrorKind::AddrNotAvailable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_looked_up_at_once_and_one_without_address_costs_no_other() {
        let hosts = [("127.0.0.1", 1), ("no host has this name", 2), ("::1", 3)];
        let mut names = Names::new(hosts.map(|(host, port)| (host.to_owned(), port)));
        let found = names.all(Span::secs(30));
        assert_eq!(found[0].as_ref().unwrap(), &"127.0.0.1:1".parse().unwrap());
        assert!(found[1].is_err());
        assert_eq!(found[2].as_ref().unwrap(), &"[::1]:3".parse().unwrap());
        assert!(names.next(Duration::ZERO).is_none() && names.under_way == [false; 3]);
        names.look_up(2);
        assert_eq!(names.next(Duration::from_secs(30)).unwrap().1.unwrap(), "[::1]:3".parse().unwrap());
    }
}
