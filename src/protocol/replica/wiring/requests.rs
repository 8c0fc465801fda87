//! Connects idempotency (R-ONCE) and participant expiry to the replica.
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Sender};
use crate::protocol::requests::in_flight::RequestKey;
use crate::types::{LocalTime, OrderNo, Principal, SessionId, Timestamp, TxId};
use crate::wire::Features;
use crate::wire::frame::Since;

impl<W: Copy> Replica<W> {
    /// `since` as this server's next entry names it; `None` while R-ONCE is not in force.
    #[inline]
    pub(crate) fn since_field(&self, now: Now, since: OrderNo) -> Option<Since> {
        let applies = self.ledger.checks_retries() || self.all_support_idempotency(now);
        (applies && !self.idempotency.is_suspended(now.local)).then(|| Since::of(since))
    }

    /// A member that has just died must not keep the rule from beginning. So its successor's features count for it, and
    /// if it was never heard here, a peer that has the rule in force vouches for it.
    fn all_support_idempotency(&self, now: Now) -> bool {
        let is_vouched = || self.state.features.any_supports(Features::ONCE_IN_FORCE);
        self.members_support(Features::ONCE, now, |_, (of, speaks)| {
            speaks.has(Features::ONCE) || (of.get() == 0 && is_vouched())
        })
    }

    /// Puts the rule in force once all members support it, so that it applies even if one is down at the first request.
    pub(crate) fn poll_idempotency(&mut self, now: Now) {
        if self.is_member() && !self.ledger.checks_retries() && self.all_support_idempotency(now) {
            self.ledger.expect_numbers();
        }
    }

    /// Suspends the rule if a member does not know it. This server may have been paused while that one joined.
    #[cold]
    pub(crate) fn note_older_build(&mut self, now: Now, from: Sender) {
        if !from.speaks.has(Features::ONCE) && self.is_named(from) {
            self.idempotency.suspend(now.local);
        }
    }

    /// Whether a process must wait for its snapshot, because it does not know the rule.
    pub(crate) fn lacks_idempotency(&self, now: Now, from: Sender) -> bool {
        !from.speaks.has(Features::ONCE) && self.idempotency.bars_older_builds(now.local, &self.ledger)
    }

    /// Ends the rule if a process that could otherwise join does not know it. Returns whether that process must wait.
    pub(crate) fn suspend_idempotency_for(&mut self, now: Now, from: Sender) -> bool {
        if from.speaks.has(Features::ONCE) || !self.is_member() {
            return false;
        }
        if self.idempotency.on_older_build(now.local, &self.ledger) {
            // Any entry without a number ends the rule, but an idle cluster has none. Ending a session that does not
            // exist has no other effect.
            self.append_session_end(now, Principal::default(), SessionId::default());
        }
        self.lacks_idempotency(now, from)
    }

    /// The last number that any server is known to have given. This server's own is too old for a client while it lags.
    pub(crate) fn last_given(&self) -> OrderNo {
        self.ledger.last_order().max(self.idempotency.reported(self.instance()))
    }

    #[inline]
    pub(crate) fn poll_participant_expiry(&mut self, now: Now) -> LocalTime {
        let Some(ttl) = self.settings.participant_ttl.filter(|_| self.is_member()) else { return LocalTime::NEVER };
        if let Some(through) = self.state.participant_expiry.poll(now.local, ttl, self.ledger.last_order()) {
            let session = SessionId { created: Timestamp::default(), nonce: through.get() };
            let key = RequestKey { session, ..RequestKey::default() };
            if self.all_support(Features::QUOTA, now) && self.append_control_entry(now, key, TxId::default()) {
                self.state.participant_expiry.note_appended();
            }
        }
        self.state.participant_expiry.next_poll()
    }
}
