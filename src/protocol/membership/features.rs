//! Tracks which features the members support beyond wire version 1, and so which features may be used.
//!
//! **Why no vote.** A process always understands every feature it supports, so only senders must hold back. A sender
//! uses a feature once it knows that every incarnation in the configuration supports it. A joining process with fewer
//! features is heard long before it is admitted. From then on nothing is sent that it would not understand, and its
//! snapshot covers everything earlier. So a cluster can be upgraded and downgraded one server at a time.
//! **Not here**: how features are advertised ([`crate::wire::features`]).
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Sender};
use crate::protocol::replica::peer::Peer;
use crate::types::{Incarnation, ServerId, Span};
use crate::wire::Features;
use crate::wire::frame::IdShare;

/// The maximum interval between the messages of a joining process.
pub(crate) const HEARD: Span = Span::secs(1);

impl Peer {
    /// The features that any process heard recently from this place has lacked.
    fn lacked(&self, now: Now) -> Features {
        let (at, lacked) = self.spoke_less;
        if now.local.since(at) < HEARD { lacked } else { Features::NOTHING }
    }

    fn has_lacked(&self, feature: Features, now: Now) -> bool {
        self.lacked(now).and(feature) != Features::NOTHING
    }
}

impl<W: Copy> Replica<W> {
    /// Records the features of the sender of an authentic datagram.
    #[inline]
    pub(crate) fn note_features(&mut self, now: Now, from: Sender) {
        // A missing R-QUIET bit does not indicate an older build: the process may only be withholding its consent.
        let mine = self.settings.speaks.without(Features::QUIET);
        if let Some(peer) = self.state.peers.get_mut(from.server.index()) {
            peer.speaks = (from.incarnation, from.speaks);
            if !from.speaks.has(mine) {
                peer.spoke_less = (now.local, peer.lacked(now).with(mine.without(from.speaks)));
                self.note_older_build(now, from);
            }
        }
    }

    /// Whether every member is known to support `feature`, and no process without it was heard recently.
    pub(crate) fn all_support(&self, feature: Features, now: Now) -> bool {
        self.members_support(feature, now, |standing, (of, speaks)| of == standing && speaks.has(feature))
    }

    /// Like `all_support`. `is_known` judges a member by the process that was last heard at its place, and its features.
    pub(crate) fn members_support(
        &self,
        feature: Features,
        now: Now,
        is_known: impl Fn(Incarnation, (Incarnation, Features)) -> bool,
    ) -> bool {
        let Some(entered) = &self.state.configuration else { return false };
        let speaks = |server: ServerId| {
            let (Some(standing), Some(peer)) = (entered.incarnation(server), self.state.peers.get(server.index()))
            else {
                return false;
            };
            (standing.get() == 0 || is_known(standing, peer.speaks)) && !peer.has_lacked(feature, now)
        };
        self.settings.speaks.has(feature) && self.others().all(speaks)
    }

    /// The share of participant ids that this server writes into its frames. Once a quota is in force, an older build that
    /// asks to join does not end it.
    #[inline]
    pub(crate) fn id_share(&self, now: Now) -> IdShare {
        let share = self.settings.id_share;
        let applies = share != IdShare::ALL && (self.ledger.has_quota() || self.all_support(Features::QUOTA, now));
        if applies { share } else { IdShare::ALL }
    }

    /// Whether a process must stay out because it does not know the quota that is in force.
    pub(crate) fn lacks_quota(&self, from: Sender) -> bool {
        self.ledger.has_quota() && !from.speaks.has(Features::QUOTA)
    }

    /// Whether all peers except `joins` support `feature`; `None` if that is not known yet. A peer not heard since the
    /// last change of configuration counts as down and is ignored.
    pub(crate) fn others_support(&self, feature: Features, joins: ServerId, now: Now) -> Option<bool> {
        let speaks = |server: ServerId| {
            let peer = self.state.peers.get(server.index())?;
            let (of, speaks) = peer.speaks;
            let spoke_less = peer.has_lacked(feature, now);
            let is_gone = now.local.since(self.installed_at()) >= HEARD;
            if of.get() == 0 { is_gone.then_some(true) } else { Some(speaks.has(feature) && !spoke_less) }
        };
        let mut others = self.others().filter(|server| *server != joins).map(speaks);
        others.try_fold(true, |all, speaks| speaks.map(|speaks| all && speaks))
    }
}
