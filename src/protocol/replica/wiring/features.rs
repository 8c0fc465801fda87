//! Connects feature negotiation to the replica.
use ordain_types::{Incarnation, ServerSet, TxId};
use ordain_wire::Features;
use ordain_wire::command::{Declined, requiring};
use ordain_wire::frame::IdShare;

use crate::interface::events::Event;
use crate::interface::io::{Now, Sender};
use crate::membership::features::{Announcement, Consent, Support};
use crate::mutations::RemovedRule;
use crate::replica::Replica;
use crate::requests::in_flight::RequestKey;

impl<W: Copy> Replica<W> {
    /// Records the features of the sender of an authentic datagram.
    #[inline]
    pub(crate) fn note_features(&mut self, now: Now, from: Sender) {
        let is_older_build = self.state.features.on_datagram(now.local, from, self.settings.speaks);
        if is_older_build {
            self.note_older_build(now, from);
        }
    }

    /// R-FEATURES: whether every member is known to support `feature`, and no process without it was heard recently.
    pub(crate) fn all_support(&self, feature: Features, now: Now) -> bool {
        self.members_support(feature, now, |member, heard| heard.incarnation == member && heard.features.has(feature))
    }

    /// Like `all_support`, but `supports` judges a member by the process that was heard last, and its features. If
    /// none was heard, the member's profile stands in.
    pub(crate) fn members_support(
        &self,
        feature: Features,
        now: Now,
        supports: impl Fn(Incarnation, Announcement) -> bool,
    ) -> bool {
        let Some(configuration) = &self.state.configuration else { return false };
        let supports = |member, heard: Announcement| {
            if heard.is_missing()
                && let Some(features) = self.state.profiles.features(member)
            {
                return supports(member, Announcement { incarnation: member, features, ..heard });
            }
            supports(member, heard)
        };
        self.settings.supports(feature)
            && self.state.features.members_support(feature, now.local, self.quorum.peers(), configuration, supports)
    }

    /// Whether the members support `feature`. One that has died must not keep it out of force, so each is judged by
    /// the last process that was heard from its server.
    pub(crate) fn support_for(&self, feature: Features, now: Now) -> Support {
        if self.members_support(feature, now, |_, heard| heard.features.has(feature)) {
            Support::All
        } else if self.members_support(feature, now, |_, heard| heard.features.has(feature) || heard.is_missing()) {
            Support::Unknown
        } else {
            Support::NotAll
        }
    }

    /// The peers of which this incarnation has heard no process.
    pub(crate) fn unheard_peers(&self) -> ServerSet {
        self.quorum.peers().filter(|peer| self.state.features.of(peer).is_missing())
    }

    /// R-REQUIRE: puts a feature in force for good, once all members support it. Succeeds when that is delivered here.
    pub(crate) fn require(&mut self, now: Now, feature: Features) -> Result<(), Declined> {
        if self.ledger.required().has(feature) {
            return Ok(());
        }
        let may_append = match self.support_for(feature, now) {
            Support::All => true,
            Support::NotAll => return Err(Declined::Unsupported),
            Support::Unknown => {
                // Wait only for members that may be running. For one that is down, the wait might never end.
                let may_be_running = self.writers() | self.state.promotion.recent_members(now.local);
                (self.unheard_peers() & may_be_running).is_empty()
            }
        };
        if may_append {
            let key = RequestKey { session: requiring(feature), ..RequestKey::default() };
            self.append_control_entry(now, key, TxId::default());
        }
        Err(Declined::NotNow)
    }

    /// Puts the rules for vote sequences in force (R-COMPANIONS).
    #[doc(hidden)]
    pub fn require_votes(&mut self, now: Now) -> Result<(), Declined> {
        self.require(now, Features::AFTER_0F955E9)
    }

    /// Whether runs are in force (R-RUN).
    #[must_use]
    #[inline]
    pub fn has_runs(&self) -> bool {
        self.ledger.required().has(Features::RUNS)
    }

    /// Says when this server may put runs in force. Without this call it never does.
    pub fn consent_to_runs(&mut self, consent: Consent) {
        self.commands.runs = consent;
    }

    /// Puts runs in force, if that is due. Call it when a request could be passed in.
    #[inline]
    pub fn poll_runs(&mut self, now: Now) {
        let is_wanted = || match self.commands.runs {
            Consent::Never => false,
            Consent::IfNew => self.state.founded_with.has(Features::RUNS),
            Consent::Given => true,
        };
        // No client waits for this, so a member that is down and unknown is not taken to be upgraded.
        if !self.has_runs() && is_wanted() && !self.is_catching_up() && self.all_support(Features::RUNS, now) {
            // The entry is not counted, so that a cluster that nobody has used shows no requests.
            let stamped = self.counters.stamped;
            // This fails until the entry is delivered, and the next turn asks again.
            _ = self.require(now, Features::RUNS);
            self.counters.stamped = stamped;
        }
    }

    /// The share of participant ids that this server writes into its frames. Once a quota is in force, an older build
    /// that asks to join does not end it.
    #[inline]
    #[must_use]
    pub fn id_share(&self, now: Now) -> IdShare {
        let share = self.settings.id_share;
        let applies = share != IdShare::ALL && (self.ledger.has_quota() || self.all_support(Features::QUOTA, now));
        if applies { share } else { IdShare::ALL }
    }

    /// Why a process must stay out, if it does not know a feature that is in force.
    pub(crate) fn lacks_feature(&self, from: Sender) -> Option<Event> {
        let has_data = self.ledger.data_limits().is_some() && !self.settings.omits(RemovedRule::AdmitWithoutData);
        if has_data && !from.supports(Features::DATA) {
            return Some(Event::PeerLacksData { server: from.server });
        }
        if !from.supports(self.ledger.required()) {
            return Some(Event::PeerLacksFeature { server: from.server });
        }
        if self.ledger.has_quota() && !from.supports(Features::QUOTA) {
            return Some(Event::PeerTooOld { server: from.server });
        }
        None
    }
}
