//! R-ONCE at a server: each entry names an order number from before its transaction's first attempt.
//!
//! **Which number.** The client's ([`crate::wire::since`]). For a client that says none, the last one delivered here when
//! the request came. An entry that is stamped again keeps its number, however long this server was paused.
//! **When.** Once all members can read such entries, and from then on whoever is down. Only an older build that asks to
//! join ends that: the members stop naming numbers, and let it wait until the last such entry is delivered. So a cluster
//! can go back to an older build one server at a time.
//! **Not here**: what the ledger does with the number (`ledger::once`).
use crate::protocol::membership::features::HEARD;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Sender};
use crate::types::{Instance, LocalTime, OrderNo, Principal, SessionId, Span};
use crate::wire::Features;
use crate::wire::frame::Since;

/// How long an older build waits after the rule has ended here, for entries that other members stamped before.
const SETTLE: Span = Span::millis(250);

/// What a server knows of older builds that ask to join, and of how far the order has come elsewhere.
#[derive(Debug, Default)]
pub(crate) struct Once {
    /// No entry names a number before this time.
    off_until: LocalTime,
    /// No older build gets a snapshot before this time.
    barred_until: LocalTime,
    /// The last number that a member has reported.
    reported: (Instance, OrderNo),
}

impl<W: Copy> Replica<W> {
    /// The number as this server's next entry names it; `None` while the rule is not in force.
    #[inline]
    pub(crate) fn named(&self, now: Now, since: OrderNo) -> Option<Since> {
        let applies = self.ledger.checks_retries() || self.may_begin(now);
        (applies && now.local >= self.idempotency.off_until).then(|| Since::of(since))
    }

    /// Whether all members can follow the rule. A member that has just died must not keep it from beginning. So its
    /// successor speaks for it, and if it was never heard here, a peer that has the rule in force does.
    fn may_begin(&self, now: Now) -> bool {
        let is_vouched = || self.state.peers.iter().any(|peer| peer.speaks.1.has(Features::ONCE_IN_FORCE));
        self.members_support(Features::ONCE, now, |_, (of, speaks)| {
            speaks.has(Features::ONCE) || (of.get() == 0 && is_vouched())
        })
    }

    /// The feature that tells peers whether the rule is in force here.
    #[inline]
    pub(crate) fn once_speech(&self) -> Features {
        if self.ledger.checks_retries() { Features::ONCE_IN_FORCE } else { Features::NOTHING }
    }

    /// Stops naming numbers if a member does not know the rule. This server may have been paused while that one joined.
    #[cold]
    pub(crate) fn note_older_build(&mut self, now: Now, from: Sender) {
        if !from.speaks.has(Features::ONCE) && self.is_named(from) {
            self.idempotency.off_until = now.local.plus(HEARD);
        }
    }

    /// Notes when all members speak the rule, so that it applies even if one is down at the time of the first request.
    pub(crate) fn poll_idempotency(&mut self, now: Now) {
        if self.is_member() && !self.ledger.checks_retries() && self.may_begin(now) {
            self.ledger.expect_numbers();
        }
    }

    /// Whether a process must wait for its snapshot, because its build could not follow the ledger or the frames.
    pub(crate) fn lacks_idempotency(&self, now: Now, from: Sender) -> bool {
        !from.speaks.has(Features::ONCE) && (self.ledger.checks_retries() || now.local < self.idempotency.barred_until)
    }

    /// Ends the rule if a process that may join otherwise does not know it. Returns whether that process must wait.
    pub(crate) fn suspend_idempotency_for(&mut self, now: Now, from: Sender) -> bool {
        if from.speaks.has(Features::ONCE) || !self.is_member() {
            return false;
        }
        self.idempotency.off_until = now.local.plus(HEARD);
        if self.ledger.checks_retries() {
            self.idempotency.barred_until = now.local.plus(SETTLE);
            // Any entry without a number ends the rule, and an idle cluster has none. The end of no session has no
            // other effect.
            self.put_end(now, Principal::default(), SessionId::default());
        }
        self.lacks_idempotency(now, from)
    }

    /// Records the last number of a member.
    #[inline]
    pub(crate) fn note_reported(&mut self, order: OrderNo) {
        self.idempotency.reported = (self.instance(), order.max(self.last_reported()));
    }

    #[inline]
    fn last_reported(&self) -> OrderNo {
        let (instance, order) = self.idempotency.reported;
        if instance == self.instance() { order } else { OrderNo::default() }
    }

    /// The last number that any server is known to have given. This server's own is too old for a client while it lags.
    pub(crate) fn last_given(&self) -> OrderNo {
        self.ledger.last_order().max(self.last_reported())
    }
}
