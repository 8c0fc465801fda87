//! Applies the rights to transactions, and takes new rights. **Not here**: when that is safe (`rights::guard`).
use ordain_protocol::replica::{Request, Submission};
use ordain_types::LocalTime;

use super::{Order, Out, Replica, Waiter, wide};
use crate::messages::RequestSlot;
use crate::rights::Right;
use crate::rights::denials::Why;

/// Grows by at most one with each request that is admitted.
fn admitted(replica: &Replica<Waiter>) -> u64 {
    replica.counters().stamped.saturating_sub(replica.counters().restamped)
}

impl Order {
    #[inline]
    pub(super) fn take_rights(&mut self, now: LocalTime) {
        if self.out.guard.is_changing()
            && let Some(_held_until_readers_let_go) = self.out.guard.change(now, admitted(&self.replica))
        {
            self.out.forget_late_retries();
            self.readers.allow(self.out.guard.rights.to(Right::Read), self.replica.ledger());
        }
    }
}

/// Handles a request whose principal lacks the right. Returns false if the replica must answer it all the same.
#[cold]
pub(super) fn forbid(
    replica: &mut Replica<Waiter>,
    now: LocalTime,
    new: &Submission<'_>,
    slot: &RequestSlot,
    waiter: Waiter,
    out: &mut Out,
) -> bool {
    let Request { principal, participants, .. } = new.request;
    if !out.guard.may_forbid(now, (principal, participants), (admitted(replica), wide(replica.under_way()))) {
        return true;
    }
    out.forbidden_packet = slot.arrival().packet;
    let is_refused = replica.forbid(new, waiter, out);
    if is_refused {
        let id = participants.iter().find(|id| !out.guard.rights.to(Right::Write).names(principal, *id));
        out.guard.denials.note(now, principal, waiter.reply.address, Why::Lacks(Right::Write, id));
    }
    is_refused
}
