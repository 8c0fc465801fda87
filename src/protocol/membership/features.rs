//! Feature negotiation: which features the peers support beyond wire version 1, and so which may be used.
//!
//! **Why no vote.** A process always understands every feature it supports, so only senders must hold back. A sender
//! uses a feature once it knows that every incarnation in the configuration supports it. A joining process with fewer
//! features is heard long before it is promoted. From then on nothing is sent that it would not understand, and its
//! snapshot covers everything earlier. So a cluster can be upgraded and downgraded one server at a time.
//! **Not here**: how features are advertised ([`ordain_wire::features`]).
use ordain_types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span};
use ordain_wire::{Features, StateFlags};

use crate::configuration::Configuration;
use crate::interface::io::Sender;

/// The maximum interval between the messages of a joining process.
pub(crate) const HEARD: Span = Span::secs(1);

/// Whether the operator agrees to a feature that keeps older builds out, although no client asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// No.
    Never,
    /// In an instance that this process founds, with peers that all support it.
    IfNew,
    /// Yes, once all members support it.
    Given,
}

/// What a process has said of itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Announcement {
    /// 0 if no process was heard.
    pub(crate) incarnation: Incarnation,
    pub(crate) features: Features,
    pub(crate) flags: StateFlags,
}

impl Announcement {
    pub(crate) const fn is_missing(self) -> bool {
        self.incarnation.get() == 0
    }
}

/// What the processes of one server have advertised.
#[derive(Clone, Copy, Debug, Default)]
struct Advertised {
    last: Announcement,
    /// The features of this server that processes there have lacked, and when one last did.
    lacked: Features,
    lacked_at: LocalTime,
}

impl Advertised {
    fn lacked_recently(&self, now: LocalTime) -> Features {
        if now.since(self.lacked_at) < HEARD { self.lacked } else { Features::NOTHING }
    }

    fn has_lacked(&self, feature: Features, now: LocalTime) -> bool {
        self.lacked_recently(now).and(feature) != Features::NOTHING
    }
}

/// The features of all peers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerFeatures {
    by_server: [Advertised; SERVERS_MAX],
}

/// Whether a set of peers supports a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    All,
    NotAll,
    /// A peer that may be running has not been heard yet.
    Unknown,
}

impl PeerFeatures {
    /// Records the features of the sender of an authentic datagram. Returns whether it is an older build, which lacks
    /// some of this server's `own`.
    #[inline]
    pub(crate) fn on_datagram(&mut self, now: LocalTime, from: Sender, own: Features) -> bool {
        let own = own.without_state();
        let Some(peer) = self.by_server.get_mut(from.server.index()) else { return false };
        peer.last = Announcement { incarnation: from.incarnation, features: from.features(), flags: from.flags() };
        let is_older = !from.supports(own);
        if is_older {
            peer.lacked = peer.lacked_recently(now).with(own.without(from.features()));
            peer.lacked_at = now;
        }
        is_older
    }

    /// What the last process that was heard from a server has announced.
    #[inline]
    pub(crate) fn of(&self, server: ServerId) -> Announcement {
        self.by_server.get(server.index()).map(|peer| peer.last).unwrap_or_default()
    }

    /// Whether any peer has `flag` set.
    pub(crate) fn any_has(&self, flag: StateFlags) -> bool {
        self.by_server.iter().any(|peer| peer.last.flags.has(flag))
    }

    /// Whether all members among `peers` support `feature`, and no process without it was heard recently. `supports`
    /// judges a member's incarnation by the [process heard last](Self::of).
    pub(crate) fn members_support(
        &self,
        feature: Features,
        now: LocalTime,
        peers: ServerSet,
        configuration: &Configuration,
        supports: impl Fn(Incarnation, Announcement) -> bool,
    ) -> bool {
        peers.into_iter().all(|server| {
            let is_fine = |member: Incarnation| member.get() == 0 || supports(member, self.of(server));
            configuration.incarnation(server).is_some_and(is_fine)
                && !self.by_server[server.index()].has_lacked(feature, now)
        })
    }

    /// Whether all `peers` support `feature`. A peer that is still unheard, and not among the `recent` members, counts
    /// as down and is ignored.
    pub(crate) fn peers_support(
        &self,
        feature: Features,
        now: LocalTime,
        peers: ServerSet,
        recent: ServerSet,
    ) -> Support {
        let mut support = Support::All;
        for server in peers {
            let peer = &self.by_server[server.index()];
            if peer.last.is_missing() {
                if recent.contains(server) {
                    return Support::Unknown;
                }
            } else if !peer.last.features.has(feature) || peer.has_lacked(feature, now) {
                support = Support::NotAll;
            }
        }
        support
    }
}
