//! Why a server is not live, and whether that is certain.
//!
//! **Not here**: what follows for the cluster ([`super`]).
use std::collections::BTreeSet;

use ordain_stats::metrics::Ended;

use crate::flags::instance;
use crate::status::condition::{is_live, of_order};
use crate::status::report::Report;

/// Why a server is not [live](is_live).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    Frozen,
    Stale,
    Stopped,
    /// It does not answer, and its peers saw it stop. It may have been started since, out of everybody's reach.
    Left,
    Defect,
    Killed,
    Down,
    Starting,
    NotAsked,
    Silent,
    Foreign,
}

impl Absence {
    /// Classifies a server that is not live.
    pub(crate) fn of(server: &Report) -> Self {
        match (server.running, server.ended, server.why_unavailable) {
            (Some(true), ..) if server.paused => Self::Frozen,
            (Some(true), ..) => Self::Stale,
            (Some(false), Some("drained" | "cut"), _) => Self::Stopped,
            (Some(false), Some(_), _) => Self::Defect,
            (Some(false), None, _) => Self::Killed,
            (None, _, Some("port_closed")) => Self::Down,
            (None, Some(_), Some("no_answer")) => Self::Left,
            (None, _, Some("starting")) => Self::Starting,
            (None, _, Some("no_key")) => Self::NotAsked,
            (None, _, Some("stranger")) => Self::Foreign,
            (None, _, None) => Self::Stale,
            (None, ..) => Self::Silent,
        }
    }

    /// Whether the server has no process here, or none at its address.
    pub(super) const fn has_ended(self) -> bool {
        matches!(self, Self::Stopped | Self::Defect | Self::Killed | Self::Down)
    }

    /// Whether there is evidence that the server does not work.
    pub(super) const fn is_certain(self) -> bool {
        self.has_ended() || matches!(self, Self::Frozen | Self::Starting)
    }

    /// In a word, for a column.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Stale => "stale",
            Self::Stopped | Self::Left => "stopped",
            Self::Defect => "defect",
            Self::Killed => "killed",
            Self::Down => "down",
            Self::Starting => "starting",
            Self::NotAsked => "not asked",
            Self::Silent => "silent",
            Self::Foreign => "foreign",
        }
    }

    /// In a few words, after the server's name.
    pub(crate) const fn words(self) -> &'static str {
        match self {
            Self::Frozen => "is frozen (its process is paused)",
            Self::Stale => "is not updating its stats file (its process or its disk may be stalled)",
            Self::Stopped => "was stopped",
            Self::Left => "was stopped, and has not rejoined",
            Self::Defect => "crashed with an internal error",
            Self::Killed => "was killed",
            Self::Down => "is down (its client port is closed, or a firewall rejects the request)",
            Self::Starting => "is starting (still reading or allocating its journal)",
            Self::NotAsked => "was not queried (this host has no usable cluster key)",
            Self::Foreign => "reports a different cluster instance",
            Self::Silent => "does not answer",
        }
    }
}

/// Notes in the report of each silent server whether its peers saw it stop.
///
/// A closed port would show that it has ended. But Linux limits how often a host says so, and the probes of the other
/// servers use that up.
pub(crate) fn mark_departed(servers: &mut [Report]) {
    for index in 0..servers.len() {
        let Some(id) = servers[index].id else { continue };
        let has_left = servers.iter().any(|peer| said_of(peer, "house", "peer_left", id) == Some(1));
        if has_left && Absence::of(&servers[index]) == Absence::Silent && !is_heard(id, servers) {
            servers[index].ended = Some(Ended::Drained.name());
        }
    }
}

/// The element for server `id` of a live peer's metric.
fn said_of(peer: &Report, block: &str, name: &str, id: u64) -> Option<u64> {
    if !is_live(peer) {
        return None;
    }
    peer.metrics.get(block)?.get(name)?.get(id.to_string())?.as_u64()
}

/// Whether a live server hears server `id`, even if only one way.
pub(super) fn is_heard(id: u64, all: &[Report]) -> bool {
    let mut peers = all.iter().filter(|server| is_live(server)).flat_map(|server| &server.peers);
    peers.any(|peer| peer.id == id && peer.heard.is_some_and(|ms| ms < 1_000.0))
}

/// The id of a live server that has had datagrams from the address of server `id` which it could not verify.
pub(super) fn doubter(id: u64, all: &[Report]) -> Option<u64> {
    all.iter().find(|peer| said_of(peer, "order", "peer_unverified", id).is_some_and(|count| count > 0))?.id
}

/// Describes the server of another instance that answers at this one's address, if there is one.
pub(crate) fn foreign(server: &Report) -> Option<String> {
    let id = server.id?;
    let named = server.stranger.as_ref()?;
    if let (Some(parent), Some(cut)) = (of_order(server, "parent"), of_order(server, "parent_cut")) {
        return Some(format!(
            "server {id} cannot work with the other servers, because its state comes from a restore that was not \
             installed on them (instance {named}, restored from instance {parent:016x} up to order number {cut}). If \
             the configured address of server {id} leads to another cluster, correct the address. Otherwise, use \
             `ordain install-successor` to give all servers the same state, because different restores cannot be mixed"
        ));
    }
    let words = instance::foreign(id, named);
    let or = ". If you ran `ordain new-instance` for the other servers but skipped this server, \
        see the skipped server's log for what to do";
    Some(words + if server.state == Some("lost") { or } else { "" })
}

/// What to check on this host when a server does not answer here, and others hear it.
pub(crate) const CHECK_THIS_HOST: &str = "check that this host has the server's current address and the same cluster \
     key. Then check that no firewall or network fault blocks the server's client port. An overloaded server can also \
     fail to answer in time";

/// The id of a server that hears this one, although this one does not answer here.
pub(crate) fn heard_by(server: &Report, all: &[Report]) -> Option<u64> {
    if is_live(server) || server.running == Some(false) || server.paused {
        return None;
    }
    hearer(server.id?, all)
}

/// The id of a live server that is in touch with server `id`.
fn hearer(id: u64, all: &[Report]) -> Option<u64> {
    let heard = |by: &&Report| {
        let peer = by.peers.iter().find(|peer| peer.id == id);
        is_live(by)
            && peer.is_some_and(|peer| peer.heard.is_some_and(|ms| ms < 1_000.0) && peer.one_way_fault == Some(false))
    };
    all.iter().find(heard)?.id
}

/// Names the files that this user may not read, if any would tell about these servers.
pub(super) fn denial<'a>(servers: impl Iterator<Item = &'a Report>) -> Option<String> {
    let files: BTreeSet<&str> = servers.filter_map(|server| server.denied.as_deref()).collect();
    let files = files.into_iter().collect::<Vec<_>>().join(", ");
    (!files.is_empty()).then(|| {
        format!(
            "permission denied for {files}. Run this command with sudo. This is not a server fault, so no server \
             needs a restart"
        )
    })
}
