//! Applies the rights to transactions, and takes new rights. **Not here**: when that is safe (`rights::guard`).
use ordain_protocol::replica::{Request, Submission};
use ordain_types::LocalTime;

use super::queries::Readers;
use super::{Out, Replica, Waiter, wide};
use crate::messages::RequestSlot;
use crate::rights::Right;
use crate::rights::denials::Why;
use crate::rights::votes::Objection;

/// How many requests were stamped, without those stamped again. It grows by at most one with each that is admitted.
fn admitted_count(replica: &Replica<Waiter>) -> u64 {
    replica.counters().stamped.saturating_sub(replica.counters().restamped)
}

/// Puts reloaded rights in force, once the guard allows it.
#[inline]
pub(super) fn take_rights(replica: &Replica<Waiter>, readers: &mut Readers, out: &mut Out) {
    if !out.guard.is_changing() {
        return;
    }
    let Some(old_rights) = out.guard.change(admitted_count(replica)) else { return };
    give_readers_their_rights(replica, readers, out);
    // The supervisor frees them once this thread lets go. If the readers still shared their list then, this thread
    // would have to free it.
    drop(old_rights);
}

/// Tells the readers who may read what. That is more than `read.allowed`: a service's replicas may also read its
/// votes.
pub(super) fn give_readers_their_rights(replica: &Replica<Waiter>, readers: &mut Readers, out: &Out) {
    readers.allow(out.guard.rights.to(Right::Read), replica.ledger());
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
///
/// A client takes the refusal `forbidden` to mean that no attempt of its transaction is ordered through this server.
/// While a change of rights leaves that in doubt, a request that lacks a right is dropped instead of refused.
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
    let why = match out.guard.rights.objection(principal, participants, new.data, replica.ledger()) {
        None => return Access::Submit,
        Some(Objection::Lacks(right, id)) => Why::Lacks(right, Some(id)),
        Some(Objection::VoteSequence { service, since }) => {
            // The id was an ordinary participant until the entry `since`, so an earlier attempt may have been admitted.
            // The guard must treat that entry as a change of rights.
            out.guard.note_vote_sequence(principal, since, admitted_count(replica));
            Why::Lacks(Right::Act, Some(service))
        }
    };
    // The two counts show the guard whether a request from before the last change of rights is still in flight.
    let admitted = admitted_count(replica);
    let in_flight = wide(replica.requests_in_flight());
    let is_refusal_safe = out.guard.may_forbid(principal, admitted, in_flight);
    if !is_refusal_safe {
        // The request is dropped without an answer, and its client retries.
        return Access::Denied;
    }
    refuse_unless_known(replica, now, new, slot, waiter, why, out)
}

/// Refuses a request that lacks a right, and notes `why` for the log. But a retry of a request that was admitted
/// earlier is still owed its outcome, so it goes on to the replica.
#[cold]
fn refuse_unless_known(
    replica: &mut Replica<Waiter>,
    now: LocalTime,
    new: &Submission<'_>,
    slot: &RequestSlot,
    waiter: Waiter,
    why: Why,
    out: &mut Out,
) -> Access {
    // The refusal names the packet that it answers, because a later attempt may meet other rights.
    out.forbidden_packet = slot.arrival().packet;
    let is_refused = replica.forbid(new, waiter, out);
    if !is_refused {
        // The request is in flight or has its outcome, or the ledger is behind. In each case the replica only replies
        // to a submission, and orders nothing new.
        return Access::Submit;
    }
    out.guard.denials.note(now, new.request.principal, waiter.reply.address, why);
    Access::Denied
}
