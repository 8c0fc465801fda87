//! Servers that moved: a silent one's name is looked up again.
//!
//! **Limits**: a lookup of each silent server every [`LOOK_UP_EVERY`], by a thread that ends with it; none without names.
//! **Not here**: which server is silent ([`crate::client::machine`]).

use std::time::Duration;

use super::Client;
use crate::engine::names::Names;
use crate::types::{LocalTime, ServerId, Span};

/// How often the name of a silent server is looked up.
const LOOK_UP_EVERY: Span = Span::secs(2);

/// The names, and when to look again.
#[derive(Debug)]
pub(super) struct Lookout {
    names: Names,
    again: LocalTime,
}

impl Client {
    /// Tells the client by which names its servers go, each with its client port, server 1 first. One that falls silent is
    /// looked up again from then on, so that it is found when its host has come back with another address.
    pub fn follow_names(&mut self, names: impl IntoIterator<Item = (String, u16)>) {
        self.lookout = Some(Lookout { names: Names::new(names), again: LocalTime::default() });
    }

    /// Takes the addresses that were found, and has silent servers looked up. Waits for nothing.
    pub(super) fn look_for_silent(&mut self, now: LocalTime) {
        let Self { machine, cluster, lookout: Some(lookout), .. } = self else { return };
        while let Some((at, found)) = lookout.names.next(Duration::ZERO) {
            if let (Some(server), Ok(found)) = (cluster.servers.get_mut(at), found)
                && server.is_ipv4() == found.is_ipv4()
            {
                *server = found;
            }
        }
        if now < lookout.again {
            return;
        }
        lookout.again = now.plus(LOOK_UP_EVERY);
        for server in (0..cluster.servers.len()).filter_map(ServerId::from_place) {
            let known = machine.peer(server);
            if known.silent || known.heard.is_none() {
                lookout.names.look_up(server.place());
            }
        }
    }
}
