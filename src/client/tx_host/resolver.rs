//! Finds servers that changed their address, by resolving a silent server's name again.
//!
//! **Limits**: one lookup of each silent server every [`RESOLVE_EVERY`], on a short-lived thread; none if no names were
//! given.
//! **Not here**: which server is silent ([`crate::client::sans_io`]).

use std::time::Duration;

use super::Client;
use crate::engine::resolver::Resolver;
use crate::types::{LocalTime, ServerId, Span};

/// How often the name of a silent server is looked up.
const RESOLVE_EVERY: Span = Span::secs(2);

/// The names, and when to resolve them again.
#[derive(Debug)]
pub(super) struct NameResolver {
    names: Resolver,
    due: LocalTime,
}

impl Client {
    /// Gives the client its servers' host names and client ports, server 1 first. The client then resolves the name of
    /// a silent server again, and so finds a host that has come back with another address.
    pub fn follow_names(&mut self, names: impl IntoIterator<Item = (String, u16)>) {
        let names = Resolver::new(names).like(self.cluster.servers.first().copied());
        self.resolver = Some(NameResolver { names, due: LocalTime::default() });
    }

    /// Applies finished lookups and starts new ones for silent servers. Does not block.
    pub(super) fn resolve_silent(&mut self, now: LocalTime) {
        let Self { machine, cluster, resolver: Some(resolver), .. } = self else { return };
        while let Some((at, found)) = resolver.names.next(Duration::ZERO) {
            if let (Some(server), Ok(found)) = (cluster.servers.get_mut(at), found)
                && server.is_ipv4() == found.is_ipv4()
            {
                *server = found;
            }
        }
        if now < resolver.due {
            return;
        }
        resolver.due = now.plus(RESOLVE_EVERY);
        for server in (0..cluster.servers.len()).filter_map(ServerId::from_index) {
            let known = machine.peer(server);
            if known.silent || known.heard.is_none() {
                resolver.names.look_up(server.index());
            }
        }
    }
}
