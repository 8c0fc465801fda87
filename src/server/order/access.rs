//! Applies the rights to transactions, and takes new rights. **Not here**: when that is safe (`rights::guard`).
use ordain_protocol::replica::{Request, Submission};
use ordain_types::LocalTime;

use super::{Order, Out, Replica, Waiter, wide};
use crate::messages::RequestSlot;
use crate::rights::denials::Why;
use crate::rights::votes::Objection;
use crate::rights::{Right, Rights};

/// How many requests were stamped, without those stamped again. It grows by at most one with each that is admitted.
fn admitted(replica: &Replica<Waiter>) -> u64 {
    replica.counters().stamped.saturating_sub(replica.counters().restamped)
}

impl Order {
    #[inline]
    pub(super) fn take_rights(&mut self, now: LocalTime) {
        if !self.out.guard.is_changing() {
            return;
        }
        let Some(old_rights) = self.out.guard.change(now, admitted(&self.replica)) else { return };
        self.out.forget_late_retries();
        self.give_readers_their_rights();
        // The supervisor frees them once this thread lets go. If the readers still shared their list then, this thread
        // would have to free it.
        drop(old_rights);
    }

    /// Tells the readers who may read what. That is more than `read.allowed`: a service's replicas may also read its
    /// votes.
    pub(super) fn give_readers_their_rights(&mut self) {
        self.readers.allow(self.out.guard.rights.to(Right::Read), self.replica.ledger());
    }
}

/// What has become of a request whose rights were in doubt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// It is allowed, or the replica must answer it all the same.
    Submit,
    /// It was refused, or is left unanswered for now.
    Denied,
}

/// Judges a request that `write.allowed` does not permit, or that names an id which is reserved for votes.
#[cold]
pub(super) fn judge(
    replica: &mut Replica<Waiter>,
    now: LocalTime,
    new: &Submission<'_>,
    slot: &RequestSlot,
    waiter: Waiter,
    out: &mut Out,
) -> Access {
    let Request { principal, participants, .. } = new.request;
    let objection = |rights: &Rights| rights.objection(principal, participants, new.data, replica.ledger());
    let why = match objection(&out.guard.rights) {
        None => return Access::Submit,
        Some(Objection::Lacks(right, id)) => Why::Lacks(right, Some(id)),
        Some(Objection::VoteSequence { service, since }) => {
            out.guard.note_vote_sequence(principal, since, admitted(replica));
            Why::Lacks(Right::Act, Some(service))
        }
    };
    let is_granted_by = |rights: &Rights| objection(rights).is_none();
    if !out.guard.may_forbid(now, principal, is_granted_by, admitted(replica), wide(replica.under_way())) {
        // The rights are changing, so an earlier attempt may yet be ordered. The client gets no answer, and retries.
        return Access::Denied;
    }
    out.forbidden_packet = slot.arrival().packet;
    let is_refused = replica.forbid(new, waiter, out);
    // The request is in flight or has its outcome, or the ledger is behind. A submission then stamps nothing.
    if !is_refused {
        return Access::Submit;
    }
    out.guard.denials.note(now, principal, waiter.reply.address, why);
    Access::Denied
}
