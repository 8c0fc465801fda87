//! Catching up with later epochs: the state of a server that is behind, and the configurations that the others keep for it.
use super::CHAIN;
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::peer::Peer;
use crate::types::{Epoch, LocalTime, ServerId};

/// The state of a lagging server: which peer is in a later epoch, and when to ask for the next configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Behind {
    of: Option<ServerId>,
    ask_at: LocalTime,
}

impl Behind {
    /// The server to ask for the next configuration, if this server is behind.
    pub(crate) fn of(&self) -> Option<ServerId> {
        self.of
    }

    /// When to ask.
    pub(crate) fn due(&self) -> LocalTime {
        if self.of.is_some() { self.ask_at } else { LocalTime::NEVER }
    }

    /// Records that a server is in a later epoch.
    pub(crate) fn note(&mut self, of: ServerId) {
        self.of.get_or_insert(of);
    }

    pub(crate) fn ask_next(&mut self, of: ServerId, at: LocalTime) {
        (self.of, self.ask_at) = (Some(of), at);
    }

    /// This server has entered `epoch`. It stops asking, unless the peer has shown a still later one.
    pub(crate) fn enter(&mut self, epoch: Epoch, peers: &[Peer]) {
        self.of = self.of.filter(|of| peers[of.index()].later.is_some_and(|later| later.epoch > epoch));
    }
}

/// The last [`CHAIN`] configurations that this server entered.
#[derive(Debug, Default)]
pub(crate) struct Chain([Option<Configuration>; CHAIN]);

impl Chain {
    pub(crate) fn keep(&mut self, entered: Configuration) {
        self.0[entered.epoch.get() as usize % CHAIN] = Some(entered);
    }

    pub(crate) fn get(&self, epoch: Epoch) -> Option<&Configuration> {
        self.0[epoch.get() as usize % CHAIN].as_ref().filter(|held| held.epoch == epoch)
    }
}
