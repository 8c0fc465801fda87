//! The rules by which the ledger delivers an entry, and the old rules that replay still needs (R-RULES).
//!
//! **Why old rules stay.** A journal is a checkpoint and the entries after it. Replay must give each entry the outcome
//! that it had when it was first delivered. Under other rules, an entry that had a number could be refused, or the
//! reverse, and every later number would shift. Releases up to 0.1.5 turned most rules on at their first use, so a
//! stored ledger, or that of a running cluster, may have any of them off.
//!
//! **Why nothing is converted at start.** The end of one server's journal may be undecided, so the servers would switch
//! at different positions. Instead the order does the migration: an entry *requires* features, and their rules apply
//! from that entry on, at every server. A member admits no request until all of today's features are required.
//!
//! | question | while the answer is no |
//! |---|---|
//! | [`Rules::has_archive_format`] | archives relieve no backlog; outages count towards `drop_after`; a full backlog refuses without a grace period; every add or remove makes the others in flight stale; snapshots have short rows for cursors |
//! | [`Rules::has_votes`] | vote sequences share one pool of quotas with all others, and a replica's cursors are unrelated |
//! | [`Rules::drops_voters`] | a vote cursor is dropped without its replica |
//! | [`Rules::checks_turns`] | a request that is out of turn gets a number |
//! | [`Rules::has_long_data`] | `retain_data` has a lower minimum, so records are evicted sooner |
//! | [`Rules::keeps_senders_apart`] | any principal that repeats a transaction gets its number |
//! | [`Rules::marks_late_cursors`] | a cursor's row has no flag for a late start |
//! | [`Rules::decides_calls`] | a message of a vote sequence is a transaction like any other |
//! | [`Rules::shares_buffers`] | a registration gets only space that no backlog has, and the whole order counts as a participant |
//! | [`Rules::stops_for_move`] | `ordain.moving` is a cursor like any other |
//!
//! Three more old rules need no switch, because each stored frame shows whether it was written under them:
//!
//! | the frame has | so |
//! |---|---|
//! | no retry tokens | ids are forgotten with their records, and a late retry gets a new number (`idempotency`) |
//! | no runs | its entries enter the hash of the order in another way (`hash::Prefix::Plain`) |
//! | no quota of participant ids | the counts are cleared (`quota`) |
//!
//! **To change a rule**, add a question here that tests the next release's feature, ask it where the outcome differs,
//! and add a row to the test. Never change what happens while an answer is no.

use ordain_types::Timestamp;
use ordain_wire::Features;

use crate::state::Ledger;

/// The rules that are in force at one position of the order. They follow from the required features alone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rules {
    required: Features,
}

impl Rules {
    pub(crate) const fn new(required: Features) -> Self {
        Self { required }
    }

    /// Whether backlogs and cursors have the form that archives need (R-ARCHIVED), and count service time (R-DROP).
    #[inline(always)]
    pub(crate) const fn has_archive_format(self) -> bool {
        self.required.has(Features::ARCHIVE_FORMAT)
    }

    /// Whether vote sequences have a pool of their own, and a replica's cursors belong together (R-COMPANIONS).
    #[inline(always)]
    pub(crate) const fn has_votes(self) -> bool {
        self.required.has(Features::VOTES)
    }

    /// Whether a backlog of votes judges and drops whole replicas (R-DROP-VOTER).
    #[inline(always)]
    pub(crate) const fn drops_voters(self) -> bool {
        self.required.has(Features::DROP_VOTERS)
    }

    /// Whether a request that keeps its sender's order must follow its predecessor (R-TURN).
    #[inline(always)]
    pub(crate) const fn checks_turns(self) -> bool {
        self.required.has(Features::IN_ORDER)
    }

    /// Whether transactions may have long data (R-LONG), and the limits allow for it (R-FIT).
    #[inline(always)]
    pub(crate) const fn has_long_data(self) -> bool {
        self.required.has(Features::LONG_DATA)
    }

    /// Whether only its own sender can repeat a transaction that has data (R-SENDER).
    #[inline(always)]
    pub(crate) const fn keeps_senders_apart(self) -> bool {
        self.required.has(Features::LATEST)
    }

    /// Whether a cursor records that it began after transactions which nobody has acknowledged (R-FROM-CURSOR).
    pub(crate) const fn marks_late_cursors(self) -> bool {
        self.required.has(Features::LATEST)
    }

    /// Whether the ledger gives roles and decides calls (R-ROLES, R-DECIDE). A decision may be long.
    pub(crate) const fn decides_calls(self) -> bool {
        self.required.has(Features::LATEST) && self.has_long_data()
    }

    /// Whether buffers give space to registrations, so that the most participants can be registered (R-BUFFER).
    pub(crate) const fn shares_buffers(self) -> bool {
        self.required.has(Features::LATEST)
    }

    /// Whether the cursor `ordain.moving` ends the order (R-MOVE).
    #[inline(always)]
    pub(crate) const fn stops_for_move(self) -> bool {
        self.required.has(Features::LATEST)
    }
}

impl Ledger {
    /// The features that every server must support from here on.
    #[must_use]
    #[inline]
    pub const fn required(&self) -> Features {
        self.data.rules.required
    }

    /// Whether the format that archives need is in force.
    #[must_use]
    pub const fn has_archive_format(&self) -> bool {
        self.data.rules.has_archive_format()
    }

    /// Whether long data is in force (R-LONG).
    #[must_use]
    #[inline]
    pub const fn has_long_data(&self) -> bool {
        self.data.rules.has_long_data()
    }

    /// Delivers a command that adds `features` to those that every server must support, and turns on their rules.
    pub fn require(&mut self, ts: Timestamp, features: Features) {
        self.begin_control_entry(ts);
        let before = self.data.rules;
        self.data.rules = Rules::new(before.required.with(features));
        if features.has(Features::ARCHIVE_FORMAT) && !before.has_archive_format() {
            self.data.convert_to_archive_format(ts, self.counters.delivered);
        }
        if features.has(Features::LONG_DATA) && self.data_limits().is_some() {
            // Long data may raise `retain_data`. The ring grows before the next data is added.
            self.apply_offers();
        }
    }

    /// For a restore: turns on a rule that archived transactions or cursors depend on. An archive has no commands, so
    /// the backup may be older than the command that did so in the parent.
    pub(crate) fn require_for_restore(&mut self, ts: Timestamp, feature: Features) {
        // A needless command would count as an entry, and change the positions that later cursors record.
        if !self.required().has(feature) {
            self.require(ts, feature);
        }
    }
}

#[cfg(test)]
mod tests;
