//! Passes a run of requests to the replica (R-RUN). Wherever it is split, the next request is the head of the rest.
//!
//! A *run* is consecutive requests of one session. Its first is the *head*, and the others are its *tail*. A request's
//! `since` is an order number from before its first attempt.
//!
//! **Why `&{ *head }`.** Rare paths get a copy of the head. Its own address is then never taken, so the usual path can
//! keep it in registers.
use ordain_protocol::replica::{Now, Replica, Request, Submission};
use ordain_types::{Participants, RequestNo};
use ordain_wire::data::votes;
use ordain_wire::frame::Tail;

use super::access::{self, Access};
use super::{Out, Waiter};
use crate::messages::{Reply, RequestSlot};
use crate::rights::Right;

/// What a check has done with the head of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Passed,
    /// It was refused, or left to its retry. It must not be submitted now.
    Stopped,
}

/// Submits all requests of a slot, in as few parts as their rights and the replica allow.
#[inline(always)]
pub(super) fn submit(replica: &mut Replica<Waiter>, now: Now, slot: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let (data, mut tail, digests) = slot.run();
    let mut head = Submission::new(first_request(slot), slot.since, data);
    head.digests = digests;
    loop {
        let taken = submit_part(replica, now, slot, &head, tail.clone(), waiter, out);
        if taken >= tail.most() {
            return;
        }
        // The head and `taken` requests of the tail are done. The one after them becomes the head.
        let Some(next) = tail.nth(taken) else { return };
        head.request.request = RequestNo::new(head.request.request.get() + 1 + taken as u64);
        head.digests = head.digests.after(1 + taken);
        head.request.tx = next.tx;
        head.request.participants = next.participants;
        head.data = next.data;
    }
}

/// Submits a request whose data has come in pieces, and which so belongs to no run. `slot` has one of its pieces.
#[inline(never)]
pub(super) fn submit_joined(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    data: &[u8],
    waiter: Waiter,
    out: &mut Out,
) {
    let head = Submission::new(first_request(slot), slot.since, data);
    submit_part(replica, now, slot, &head, Tail::default(), waiter, out);
}

#[inline(always)]
fn first_request(slot: &RequestSlot) -> Request<'_> {
    let RequestSlot { reply: Reply { principal, session, .. }, tx, depth, instance, is_retry, .. } = *slot;
    let participants = Participants::new(slot.payload());
    Request { principal, session, request: slot.request(), tx, participants, depth, instance, is_retry }
}

/// Submits the head, with as much of the tail as needs no check of its own. Or else the head alone is dropped or
/// refused.
///
/// Returns how many requests of the tail went with it. The head is dealt with in any case, so 0 is no failure.
#[inline(always)]
fn submit_part(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    head: &Submission<'_>,
    mut tail: Tail<'_>,
    waiter: Waiter,
    out: &mut Out,
) -> usize {
    if slot.arrival().is_overtaken && !out.guard.admits_overtaken(slot.reply.principal) {
        // A later attempt may have been forbidden under the old rights, and then this one must not be ordered.
        return 0;
    }
    if check_history(replica, now, slot, head, &mut tail, waiter, out) == Check::Stopped {
        return 0;
    }
    if check_rights(replica, now, slot, head, &mut tail, waiter, out) == Check::Stopped {
        return 0;
    }
    replica.submit(now, head, tail, waiter, out)
}

/// R-LANDMARK: checks that this order still has the last transaction that the client has seen, its *landmark*.
///
/// Requests that were first sent before a restore name a *cut* instead, which is the last number that the restore has
/// kept. They may only be told a place up to the cut. `tail` is emptied for them.
#[inline(always)]
fn check_history(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    head: &Submission<'_>,
    tail: &mut Tail<'_>,
    waiter: Waiter,
    out: &mut Out,
) -> Check {
    let Some(&landmark) = slot.landmark() else { return Check::Passed };
    if landmark.cut().is_some() {
        // A restore may have lost some transactions of the run and kept others, so each is judged by itself.
        tail.limit(0);
    }
    // `&{ *head }` lends a copy, so that the usual path can keep `head` in registers.
    let fits = replica.check_landmark(now, &{ *head }, landmark, waiter, out);
    if fits { Check::Passed } else { Check::Stopped }
}

/// Checks that the head may name its participants. Ends `tail` before a request that is not known to be permitted.
#[inline(always)]
fn check_rights(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    head: &Submission<'_>,
    tail: &mut Tail<'_>,
    waiter: Waiter,
    out: &mut Out,
) -> Check {
    let principal = slot.reply.principal;
    let writers = out.guard.rights.to(Right::Write);
    // Only a head can name a reserved id, since ingress ends a run before such a request.
    if votes::any_reserved(head.request.participants) || !writers.permits_naming(principal, head.request.participants) {
        let access = access::judge(replica, now.local, &{ *head }, slot, waiter, out);
        if access == Access::Denied {
            return Check::Stopped;
        }
        // Only the head was judged, so it goes alone.
        tail.limit(0);
    } else if !writers.is_open() {
        // The first request that is not permitted becomes the next head, and is judged then.
        let permitted_count =
            tail.clone().take_while(|entry| writers.permits_naming(principal, entry.participants)).count();
        tail.limit(permitted_count);
    }
    Check::Passed
}
