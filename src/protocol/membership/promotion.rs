//! Promotion (R-JOIN): which learners have caught up, and may become members through an epoch that names them.
//!
//! **Why the predecessor must be gone.** A member proposes a learner only if its server is vacant, has left, or is
//! suspected by that member. This keeps out a second process of a live server.
//! **Limits**: one learner per server; no promotion within `epoch.min_gap` of the last change.
use ordain_types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span};

use super::features::HEARD;
use super::nonces::NONCE_TTL;
use crate::configuration::Configuration;

/// How often a learner sends JOIN to each member.
const JOIN_INTERVAL: Span = Span::millis(5);
/// How far a learner may lag behind, if there is no D to use for that.
const DEFAULT_LAG: Span = Span::millis(50);

/// By server: the learner that may be promoted, and the earliest time to propose it.
pub(crate) type Candidates = [Option<(Incarnation, LocalTime)>; SERVERS_MAX];

/// A learner's latest JOIN.
#[derive(Clone, Copy, Debug)]
struct Learner {
    incarnation: Incarnation,
    delivered: u64,
    heard_at: LocalTime,
}

#[derive(Debug, Default)]
pub(crate) struct Promotion {
    learners: [Option<Learner>; SERVERS_MAX],
    /// Two samples of (time, entries delivered here), the newer one first.
    progress: [(LocalTime, u64); 2],
    installed_at: LocalTime,
    /// When this process first installed a configuration with each server's present member.
    named_at: [Option<LocalTime>; SERVERS_MAX],
    /// When this process, as a learner, sends its next JOIN.
    join_at: LocalTime,
}

/// The member's side.
impl Promotion {
    /// Other learners of the `replaced` servers must ask again.
    pub(crate) fn on_install(&mut self, now: LocalTime, replaced: ServerSet) {
        self.installed_at = now;
        replaced.into_iter().for_each(|server| self.named_at[server.index()] = None);
        self.named_at.iter_mut().for_each(|at| _ = at.get_or_insert(now));
        replaced.into_iter().for_each(|server| self.learners[server.index()] = None);
    }

    /// The servers that have been members for so short a time that they may run although they are unheard. Changes of
    /// other members do not prolong that, or a flapping server would keep features out of force for ever.
    pub(crate) fn recent_members(&self, now: LocalTime) -> ServerSet {
        let is_recent = |server: ServerId| now.since(self.named_at[server.index()].unwrap_or_default()) < HEARD;
        ServerSet::all(SERVERS_MAX).filter(is_recent)
    }

    /// Whether it is time to sample this server's progress. A learner counts as caught up once it has reached the
    /// progress of about one D and a round trip ago.
    pub(super) fn is_sample_due(&self, now: LocalTime, d: Option<Span>, round_trip: impl FnOnce() -> Span) -> bool {
        let after_d = self.progress[0].0.plus(d.unwrap_or(DEFAULT_LAG));
        now >= after_d && now >= after_d.plus(round_trip())
    }

    pub(super) fn sample_progress(&mut self, now: LocalTime, delivered: u64) {
        self.progress = [(now, delivered), self.progress[0]];
    }

    pub(super) fn on_join(&mut self, now: LocalTime, from: ServerId, incarnation: Incarnation, delivered: u64) {
        self.learners[from.index()] = Some(Learner { incarnation, delivered, heard_at: now });
    }

    /// The learners that have caught up, and whose server is vacant or `gone`. `gap` is `epoch.min_gap`.
    pub(super) fn candidates(&self, now: LocalTime, config: &Configuration, gone: ServerSet, gap: Span) -> Candidates {
        let mut candidates = Candidates::default();
        for server in (config.vacant() | gone) & ServerSet::all(config.servers()) {
            let is_ready = |learner: &Learner| {
                now.since(learner.heard_at) < NONCE_TTL
                    && learner.delivered >= self.progress[1].1
                    && Some(learner.incarnation) != config.incarnation(server)
            };
            let learner = self.learners[server.index()].filter(is_ready);
            candidates[server.index()] = learner.map(|learner| (learner.incarnation, self.installed_at.plus(gap)));
        }
        candidates
    }
}

/// The learner's side.
impl Promotion {
    pub(super) fn join_due(&self) -> LocalTime {
        self.join_at
    }

    /// Whether to send JOIN now.
    pub(super) fn poll_join(&mut self, now: LocalTime) -> bool {
        let is_due = now >= self.join_at;
        if is_due {
            self.join_at = now.plus(JOIN_INTERVAL);
        }
        is_due
    }

    /// Sends the next JOIN at once, as when there is a new nonce to echo.
    pub(super) fn join_now(&mut self, now: LocalTime) {
        self.join_at = now;
    }
}
