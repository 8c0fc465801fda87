//! Passes a run of requests to the replica (R-RUN). Wherever it is split, the next request is the head of the rest.

use ordain_protocol::replica::{Consent, Now, Replica, Request};
use ordain_protocol::requests::digests::Digests;
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{Participants, RequestNo};
use ordain_wire::frame::Tail;
use ordain_wire::history::Landmark;

use super::{Order, Out, Waiter, access};
use crate::config::schema::Runs;
use crate::messages::{Reply, RequestSlot, Trust};
use crate::rights::Right;

impl Order {
    pub(crate) fn with_runs(mut self, setting: Runs) -> Self {
        self.replica.consent_to_runs(match setting {
            Runs::Auto => Consent::IfNew,
            Runs::On => Consent::Given,
            Runs::Off => Consent::Never,
        });
        self
    }
}

#[inline(always)]
pub(super) fn submit(replica: &mut Replica<Waiter>, now: Now, slot: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let RequestSlot { reply: Reply { principal, session, .. }, tx, depth, instance, is_retry, .. } = *slot;
    let (request, participants) = (slot.request(), Participants::new(slot.participants()));
    let mut head = Request { principal, session, request, tx, participants, depth, instance, is_retry };
    let (mut data, mut tail, mut digests) = slot.run();
    loop {
        let taken = submit_part(replica, now, slot, (&head, data, tail.clone()), digests, waiter, out);
        let Some(next) = (taken < tail.most()).then(|| tail.nth(taken)).flatten() else { return };
        head.request = RequestNo::new(head.request.get() + 1 + taken as u64);
        digests = digests.after(1 + taken);
        (head.tx, head.participants, data) = (next.tx, next.participants, next.data);
    }
}

/// Handles the head. Returns how many requests of the tail went with it.
#[inline(always)]
fn submit_part(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    (head, data, mut tail): (&Request<'_>, &[u8], Tail<'_>),
    digests: Digests<'_>,
    waiter: Waiter,
    out: &mut Out,
) -> usize {
    let Reply { address, principal, session, trust, .. } = slot.reply;
    let key = RequestKey { principal, session, request: head.request };
    if trust != Trust::Proved && replica.waiter(&key).is_some_and(|first| first.reply.address != address) {
        // This copy may be a replay. A client that has really moved gets the answer when it retries.
        out.metrics.copies_from_elsewhere.add(1);
        return 0;
    }
    if slot.arrival().is_overtaken && !out.guard.admits_overtaken(principal) {
        return 0;
    }
    if let Some(&landmark) = slot.landmark() {
        if !replica.check_landmark(now, &{ *head }, (slot.since, landmark), waiter, out) {
            return 0;
        }
        if landmark == Landmark::only_through(landmark.order) {
            // This kind is judged for each transaction.
            tail.limit(0);
        }
    }
    let writers = out.guard.rights.to(Right::Write);
    if !writers.is_open() {
        if writers.permits_naming(principal, head.participants) {
            tail.limit(tail.clone().take_while(|it| writers.permits_naming(principal, it.participants)).count());
        } else if access::forbid(replica, now.local, &{ *head }, (slot, data), waiter, out) {
            return 0;
        } else {
            tail.limit(0);
        }
    }
    if let Some(since) = slot.since.filter(|since| since.get() < replica.ledger().retained_from().get().wrapping_sub(1))
        && out.late.is_some()
    {
        std::hint::cold_path();
        if let Some(after) = replica.late_retry_after(&{ *head }, since, data) {
            out.hold_late_retry(slot, (&{ *head }, data), after, waiter);
            return 0;
        }
        // Any of the others may be late.
        tail.limit(tail.clone().take_while(|it| replica.ledger().is_unknown_since(it.tx, since)).count());
    }
    replica.request_run(now, (head, data, tail), digests, slot.since, waiter, out)
}
