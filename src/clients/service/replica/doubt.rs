//! What a replica does when its function fails (R-DOUBT).
//!
//! A *doubt* is a failure of which the replica does not know yet whether it is the call's or its own. It tells its
//! *peers*, the service's other replicas, and gives them time to vote yes before it votes no.
//! **Limits**: it waits [`PEER_TIMEOUT`], and remembers the doubts of [`DOUBTERS_MAX`] peers.
use std::collections::BTreeMap;

use ordain_types::{LocalTime, Span, mutate};
use ordain_wire::data::voting::VerdictsRead;

use super::ServiceReplica;
use super::running::Source;

const PEER_TIMEOUT: Span = Span::secs(3);
/// How long a replica whose calls keep failing relies on a list of its peers.
const LIST_HOLDS_FOR: Span = Span::millis(100);
const DOUBTERS_MAX: usize = 256;

/// Another cursor of the replica's service.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its position.
    pub acked: u64,
    /// If not, its replica has never started, or it is a plain subscriber's.
    pub votes: bool,
}

#[derive(Debug)]
struct Doubt {
    call: u64,
    reason: String,
    read: VerdictsRead,
    begun_at: LocalTime,
    /// Since when the peers can know of it, and have had no vote of theirs waiting.
    known_since: Option<LocalTime>,
    is_over: bool,
}

/// A wait for peers that has run out.
#[derive(Debug)]
struct Timeout {
    call: u64,
    /// The peers that had doubted too. They have yet to acknowledge that call, but are not late.
    blameless: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Doubts {
    own: Option<Doubt>,
    /// The last call that each peer has doubted.
    of_peers: BTreeMap<String, u64>,
    peers: Vec<Peer>,
    listed_at: Option<LocalTime>,
    last_timeout: Option<Timeout>,
    /// The call whose function has failed on a verdict from a hint.
    distrusted_call: u64,
}

impl Doubts {
    pub(super) fn begin(&mut self, call: u64, reason: String, read: VerdictsRead, now: LocalTime) {
        self.own = Some(Doubt { call, reason, read, begun_at: now, known_since: None, is_over: false });
    }

    /// The reason and the verdicts with which to vote no on a call, once the wait for the peers is over.
    pub(super) fn failure_of(&self, call: u64) -> Option<(String, VerdictsRead)> {
        let doubt = self.own.as_ref().filter(|doubt| doubt.call == call && doubt.is_over)?;
        Some((doubt.reason.clone(), doubt.read))
    }

    pub(super) const fn distrust_hints(&mut self, call: u64) {
        self.distrusted_call = call;
    }

    pub(super) const fn distrusts_hints(&self, call: u64) -> bool {
        self.distrusted_call == call
    }

    fn open(&self) -> Option<&Doubt> {
        self.own.as_ref().filter(|doubt| !doubt.is_over)
    }

    pub(super) fn is_open(&self) -> bool {
        self.open().is_some()
    }

    fn needs_list(&self) -> bool {
        let is_outdated = |doubt: &Doubt| self.listed_at.is_none_or(|at| at.plus(LIST_HOLDS_FOR) < doubt.begun_at);
        self.open().is_some_and(is_outdated)
    }

    /// The call about which the peers have yet to be told.
    pub(super) fn unannounced(&self) -> Option<u64> {
        self.open().filter(|doubt| doubt.known_since.is_none() && !self.needs_list()).map(|doubt| doubt.call)
    }

    pub(super) fn on_announced(&mut self, call: u64, now: LocalTime) {
        if let Some(doubt) = self.own.as_mut().filter(|doubt| doubt.call == call) {
            doubt.known_since = Some(now);
        }
    }

    pub(super) fn on_peers_doubt(&mut self, peer: &str, call: u64) {
        if self.of_peers.len() == DOUBTERS_MAX {
            self.of_peers.clear();
        }
        self.of_peers.insert(peer.to_owned(), call);
    }

    /// Lets the peers' time begin anew.
    fn restart_wait(&mut self, now: LocalTime) {
        if let Some(Doubt { known_since: Some(since), .. }) = &mut self.own {
            *since = now;
        }
    }

    /// Whether a peer is worth a wait. A cursor without votes may be that of a replica which is about to start. But it
    /// may as well be a subscriber's, so it is awaited only until a wait has run out.
    fn is_awaited(&self, peer: &Peer) -> bool {
        let Some(timeout) = &self.last_timeout else { return true };
        let is_blameless = timeout.blameless.contains(&peer.name);
        mutate!(AwaitDoubters => let is_blameless = false);
        peer.votes && (peer.acked >= timeout.call || is_blameless)
    }

    /// Ends the wait if every awaited peer has failed too, or if their time is up.
    fn poll(&mut self, now: LocalTime) {
        let Some(&Doubt { call, known_since, .. }) = self.open().filter(|_| !self.needs_list()) else { return };
        let has_doubted = |name: &String| self.of_peers.get(name) == Some(&call);
        let all_doubt = self.peers.iter().filter(|peer| self.is_awaited(peer)).all(|peer| has_doubted(&peer.name));
        mutate!(AskPeers => let all_doubt = true);
        if !all_doubt {
            if known_since.is_none_or(|since| now.since(since) < PEER_TIMEOUT) {
                return;
            }
            let blameless = self.of_peers.keys().filter(|name| has_doubted(name)).cloned().collect();
            self.last_timeout = Some(Timeout { call, blameless });
        }
        if let Some(doubt) = &mut self.own {
            doubt.is_over = true;
        }
    }
}

impl ServiceReplica {
    /// Whether it needs [`Self::on_peers`] to go on.
    #[must_use]
    pub fn wants_peers(&self) -> bool {
        self.doubts.needs_list()
    }

    /// Takes the service's other cursors, as the servers have just listed them.
    pub fn on_peers(&mut self, peers: Vec<Peer>, now: LocalTime) {
        self.doubts.peers = peers;
        self.doubts.listed_at = Some(now);
    }

    /// Tells it that it could not have read a peer's vote for a while.
    pub fn on_out_of_touch(&mut self, now: LocalTime) {
        self.doubts.restart_wait(now);
    }

    /// Drops the doubt if its call is decided, or no longer depends on it.
    pub(super) fn review_doubt(&mut self) {
        let Some(Doubt { call, read, .. }) = self.doubts.own else { return };
        let is_current =
            call > self.decided() && self.why_abandon(0).is_none() && self.read_now(0, read, Source::Ledger) == read;
        if !is_current {
            self.doubts.own = None;
        }
    }

    /// Whether the next call still waits for the peers.
    pub(super) fn is_doubting(&mut self, now: LocalTime) -> bool {
        // A peer has voted, and may only be waiting for another shard's verdict.
        let has_peer_voted = self.decisions.standing.pending > 0;
        mutate!(AwaitEarlierShards => let has_peer_voted = false);
        if has_peer_voted {
            self.doubts.restart_wait(now);
        }
        self.doubts.poll(now);
        self.doubts.is_open()
    }
}
