//! Passes a run of requests to the replica (R-RUN). Wherever it is split, the next request is the head of the rest.

use ordain_protocol::replica::{Consent, Now, Replica, Request, Submission};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{OrderNo, Participants, RequestNo};
use ordain_wire::data::votes;
use ordain_wire::frame::Tail;

use super::access::{self, Access};
use super::{Order, Out, Waiter};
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
    let (request, participants) = (slot.request(), Participants::new(slot.payload()));
    let request = Request { principal, session, request, tx, participants, depth, instance, is_retry };
    let (data, mut tail, digests) = slot.run();
    let mut head = Submission::new(request, slot.since, data);
    head.digests = digests;
    loop {
        let taken = submit_part(replica, now, slot, &head, tail.clone(), waiter, out);
        let Some(next) = (taken < tail.most()).then(|| tail.nth(taken)).flatten() else { return };
        head.request.request = RequestNo::new(head.request.request.get() + 1 + taken as u64);
        head.digests = head.digests.after(1 + taken);
        (head.request.tx, head.request.participants, head.data) = (next.tx, next.participants, next.data);
    }
}

/// Handles the head. Returns how many requests of the tail went with it.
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
    let Reply { address, principal, session, trust, .. } = slot.reply;
    let key = RequestKey { principal, session, request: head.request.request };
    if trust != Trust::Proved && replica.waiter(&key).is_some_and(|first| first.reply.address != address) {
        // This copy may be a replay. A client that has really moved gets the answer when it retries.
        out.metrics.copies_from_elsewhere.add(1);
        return 0;
    }
    if slot.arrival().is_overtaken && !out.guard.admits_overtaken(principal) {
        return 0;
    }
    if let Some(&landmark) = slot.landmark() {
        if let Some(cut) = slot.cut() {
            // This kind is judged for each transaction.
            tail.limit(0);
            if let Some(after) = search_before_cut(replica, &{ *head }, cut, out) {
                // Unless the archive has its place, it comes here again, and its landmark is checked then.
                if access::judge(replica, now.local, &{ *head }, slot, waiter, out) == Access::Submit {
                    out.hold_late_retry(replica, slot, &{ *head }, after, waiter);
                }
                return 0;
            }
        }
        if !replica.check_landmark(now, &{ *head }, landmark, waiter, out) {
            return 0;
        }
    }
    let writers = out.guard.rights.to(Right::Write);
    // Only a head can name a reserved id, since ingress ends a run before such a request.
    if votes::any_reserved(head.request.participants) || !writers.permits_naming(principal, head.request.participants) {
        if access::judge(replica, now.local, &{ *head }, slot, waiter, out) == Access::Denied {
            return 0;
        }
        tail.limit(0);
    } else if !writers.is_open() {
        tail.limit(tail.clone().take_while(|it| writers.permits_naming(principal, it.participants)).count());
    }
    if let Some(since) = slot.since.filter(|since| since.get() < replica.ledger().retained_from().get().wrapping_sub(1))
        && out.late.is_some()
    {
        std::hint::cold_path();
        if let Some(after) = replica.late_retry_after(&{ *head }) {
            out.hold_late_retry(replica, slot, &{ *head }, after, waiter);
            return 0;
        }
        // Any of the others may be late.
        tail.limit(tail.clone().take_while(|it| replica.ledger().is_unknown_since(it.tx, since)).count());
    }
    replica.submit(now, head, tail, waiter, out)
}

/// R-LATE: if only an archive can tell whether a request has survived a restore, the number after which to look.
#[cold]
fn search_before_cut(replica: &mut Replica<Waiter>, head: &Submission<'_>, cut: OrderNo, out: &Out) -> Option<OrderNo> {
    if out.late.is_none() || replica.turns_requests_away() {
        return None;
    }
    replica.late_retry_after(head).filter(|token| *token < cut)
}
