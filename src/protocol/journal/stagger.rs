//! R-STAGGER: servers take turns at checkpoints, so that a majority votes at its usual pace.
//!
//! **How.** A server raises a flag in its envelopes, its *claim*, until its checkpoint ends. It begins once a majority
//! has echoed the claim in headers without one. Of any majority of claimants, the last thus sees another and waits. Higher
//! ids withdraw, as in Lamport's one-bit mutual exclusion. A bare majority cannot grant a turn, so its servers go
//! one at a time.
//! **Invariants**: no majority has its turn at once (I37), whatever the delays.
//! **Not here**: checkpoints that cannot wait for their turn (`writer`).
use ordain_types::{ServerSet, Timestamp};
use ordain_wire::StateFlags;

use crate::peer::Peer;
use crate::quorum::Quorum;

/// What a server knows of the others' claims.
#[derive(Clone, Copy)]
pub(crate) struct Claims<'a> {
    pub(crate) quorum: Quorum,
    pub(crate) peers: &'a [Peer],
    /// The peers that are heard, and whose disks let them vote.
    pub(crate) voters: ServerSet,
    /// Whether one of the other peers had the flag when it was last heard.
    pub(crate) is_other_busy: bool,
    /// The `sent` of this server's last header.
    pub(crate) last_sent: Timestamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Turn {
    #[default]
    Unclaimed,
    /// In all headers after the one with this `sent`.
    Claimed(Timestamp),
    Granted,
    /// Without a majority: the checkpoint could not wait, or too few peers vote.
    Taken,
}

impl Turn {
    /// The next step of a server that wants to write a checkpoint.
    pub(super) fn next(self, Claims { quorum, peers, voters, is_other_busy, last_sent }: Claims<'_>) -> Self {
        let free = voters.filter(|peer| !peers[peer.index()].flags.has(StateFlags::CHECKPOINT));
        let after_me = voters.filter(|peer| peer.index() > quorum.me().index());
        let echoed = |sent| free.filter(|peer| peers[peer.index()].echoed > sent);
        let suffices = |set: ServerSet| quorum.is_majority(set) || (set == voters && !set.is_empty() && !is_other_busy);
        match self {
            Self::Unclaimed if suffices(free) => Self::Claimed(last_sent),
            Self::Claimed(sent) if quorum.is_majority(echoed(sent)) => Self::Granted,
            Self::Claimed(sent) if suffices(echoed(sent)) => Self::Taken,
            Self::Claimed(_) if !suffices(free | after_me) => Self::Unclaimed,
            same => same,
        }
    }
}
