//! Lets a retry that may be older than the ledger's records wait until the archive has looked for it (R-LATE).
//!
//! **Invariant**: a request that was refused here meanwhile does not go on, since its client may rely on the refusal.
//! **Limits**: [`PER_CHUNK`] requests for each chunk wait, a quarter of them of one principal. Clients repeat the others.
//! **Not here**: what becomes of it (`ordain_archive::rules::late`).
//!
//! **Terms.** A request's *place* is where it stands in the order. Its *token* (`since`) is the last order number that
//! its client knew before sending it.

use std::collections::VecDeque;

use ordain_archive::rules::late::{Action, Finding, InLedger, Match, judge_match, judge_retry, search_after};
use ordain_os::simulated::Fix;
use ordain_protocol::mutations::RemovedRule;
use ordain_protocol::replica::{Now, Replica, Submission};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{LocalTime, NodeId, OrderNo, Participants, Principal, Span, TxId};
use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
use ordain_wire::command::Declined;
use ordain_wire::transaction::TransactionView;

use super::cache::{Search, Unread};
use crate::messages::RequestSlot;
use crate::order::{Order, Out, Waiter, runs};

const PER_CHUNK: usize = 32;
/// So many of the oldest are looked at in one poll.
const AT_ONCE: usize = 32;
/// A request that its client has not repeated for this long is dropped.
const WAIT_MAX: Span = Span::secs(10);

#[derive(Clone, Debug)]
struct Waiting {
    slot: RequestSlot,
    waiter: Waiter,
    /// The archive has no place for it up to this number.
    after: OrderNo,
    /// Another transaction has used its id. Older builds may have numbered it all the same, so the search goes on.
    is_id_taken: bool,
    until: LocalTime,
    /// Entries that were to tell its session the place.
    entries: u8,
}

impl Waiting {
    fn has_transaction(&self, tx: TxId, participants: impl Iterator<Item = NodeId>, data: &[u8]) -> bool {
        self.slot.tx == tx
            && participants.eq(Participants::new(self.slot.payload()).iter())
            && self.slot.run().0 == data
    }

    fn key(&self) -> RequestKey {
        RequestKey {
            principal: self.slot.reply.principal,
            session: self.slot.reply.session,
            request: self.slot.request(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct LateRetries {
    waiting: VecDeque<Waiting>,
}

impl LateRetries {
    pub(super) const fn bytes(chunks: usize) -> usize {
        chunks * PER_CHUNK * size_of::<Waiting>()
    }

    pub(super) fn new(chunks: usize) -> Self {
        Self { waiting: VecDeque::with_capacity(chunks * PER_CHUNK) }
    }

    /// For a server that leaves late retries to the archives of its peers. It takes no memory.
    pub(super) const fn without_archive() -> Self {
        Self { waiting: VecDeque::new() }
    }
}

/// If only an archive can tell whether a request with this token has a place, the number after which to look.
#[inline(never)]
pub(in crate::order) fn late_retry_after(replica: &mut Replica<Waiter>, new: &Submission<'_>) -> Option<OrderNo> {
    let token = new.since?;
    if !replica.may_be_late(new, token) {
        return None;
    }
    let request = &new.request;
    let key = RequestKey { principal: request.principal, session: request.session, request: request.request };
    search_after(token, InLedger::of(replica.ledger(), key, request.tx, replica.mutation()))
}

/// A copy of `run` that has only this one of its requests.
fn slot_with_only(submission: &Submission<'_>, run: &RequestSlot) -> RequestSlot {
    let request = &submission.request;
    let mut slot = run.clone();
    slot.number = request.request.get();
    slot.tx = request.tx;
    slot.set_payload(request.participants.bytes());
    let no_tail = |_: &mut [u8]| (0, 0);
    slot.set_run(submission.data, no_tail);
    slot
}

/// Whether one more retry of `principal` may wait. Each principal may fill a quarter of the queue.
fn has_room_for(waiting: &VecDeque<Waiting>, principal: Principal) -> bool {
    let of_principal = waiting.iter().filter(|retry| retry.slot.reply.principal == principal);
    waiting.len() < waiting.capacity() && of_principal.count() < waiting.capacity() / 4
}

impl Out {
    #[inline]
    pub(super) fn has_late_retries(&self) -> bool {
        self.late.as_ref().is_some_and(|late| !late.waiting.is_empty())
    }

    pub(in crate::order) fn forget_late_retries(&mut self) {
        if let Some(late) = &mut self.late {
            late.waiting.clear();
        }
    }

    #[inline]
    pub(in crate::order) fn forget_late_retry(&mut self, key: &RequestKey) {
        if let Some(late) = &mut self.late
            && let Some(at) = late.waiting.iter().position(|retry| retry.key() == *key)
        {
            late.waiting.remove(at);
        }
    }

    /// Lets one request of a slot wait. `after` is the number after which to look for it.
    #[cold]
    pub(in crate::order) fn hold_late_retry(
        &mut self,
        replica: &mut Replica<Waiter>,
        now: Now,
        slot: &RequestSlot,
        submission: &Submission<'_>,
        after: OrderNo,
        waiter: Waiter,
    ) {
        let Submission { request, data, .. } = *submission;
        if self.feed.is_none() {
            // Only other servers have an archive. This refusal makes the client try one of them.
            let key = RequestKey { principal: request.principal, session: request.session, request: request.request };
            replica.turn_away(key, waiter, self);
            return;
        }
        // `late` is taken out only while `answer_late_retries` runs, and callers let no request wait then.
        let Some(LateRetries { waiting }) = &mut self.late else { return };
        let until = self.now.plus(WAIT_MAX);
        let slot = slot_with_only(submission, slot);
        let mut new = Waiting { slot, waiter, after, is_id_taken: false, until, entries: 0 };
        if let Some(known) = waiting.iter_mut().find(|retry| retry.key() == new.key()) {
            if known.has_transaction(request.tx, request.participants.iter(), data) {
                // The search need not begin again.
                new.after = known.after;
                new.is_id_taken = known.is_id_taken;
            }
            *known = Waiting { entries: known.entries, ..new };
            if !Fix::TellHeldRetryNoQuorum.is_undone() {
                replica.refuse_repeat_without_quorum(now, known.key(), waiter, self);
            }
        } else if has_room_for(waiting, request.principal) {
            waiting.push_back(new);
        } else {
            self.metrics.late_retries_dropped.add(1);
        }
    }

    /// Sends a retry the place that the archive has found, without histories, in as many replies as its participants
    /// take.
    fn answer_from_archive(&mut self, retry: &Waiting, found: &TransactionView<'_>) {
        let instance = retry.slot.instance;
        let total = u8::try_from(found.parts().len()).unwrap_or(u8::MAX);
        let head = AnswerHead {
            request: retry.slot.request(),
            order: found.order,
            ts: found.ts,
            instance,
            provisional: false,
        };
        let mut first = 0;
        while first < total {
            // If no reply can be sent, the client asks again.
            let mut next = total;
            self.reply(retry.waiter, instance, 0, |body| {
                let parts = found.parts().skip(first.into()).map(|(id, seq)| (id, seq, std::iter::empty()));
                next = put_parts(body, AnswerKind::Answer, &head, first..total, parts).unwrap_or(total);
            });
            first = next;
        }
        self.metrics.late_retries_answered.add(1);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Waits,
    Settled,
}

impl Order {
    /// Tries to settle the first `AT_ONCE` waiting retries. One whose time is up ends without a reply.
    pub(super) fn answer_late_retries(&mut self, now: Now) {
        if !self.out.has_late_retries() {
            return;
        }
        // While `out.late` is taken out, a retry that is submitted below cannot be made to wait a second time.
        let Some(mut late) = self.out.late.take() else { return };
        self.readers.cache().now = now.local;
        self.out.instance = self.replica.instance();
        let mut index = 0;
        while index < late.waiting.len().min(AT_ONCE) {
            let key = late.waiting[index].key();
            let predecessor = key.request.predecessor().map(|request| RequestKey { request, ..key });
            let progress = if now.local >= late.waiting[index].until {
                Progress::Settled
            } else if late.waiting.iter().take(index).any(|other| Some(other.key()) == predecessor) {
                // It would be refused as out of turn.
                Progress::Waits
            } else {
                self.settle(now, &mut late.waiting[index])
            };
            if progress == Progress::Settled {
                late.waiting.remove(index);
            } else {
                index += 1;
            }
        }
        self.out.late = Some(late);
    }

    /// Searches the archive for the place of a late retry, and then answers, submits or refuses it.
    fn settle(&mut self, now: Now, retry: &mut Waiting) -> Progress {
        let may_number = self.may_number();
        let Self { replica, out, readers, .. } = self;
        let can_serve = may_number && !replica.turns_requests_away() && retry.slot.instance == replica.instance();
        let tx = retry.slot.tx;
        let in_ledger = InLedger::of(replica.ledger(), retry.key(), tx, replica.mutation());
        let search = match readers.cache().find(replica.ledger(), tx, Some(retry.after)) {
            Err(Unread::Pending) => return Progress::Waits,
            _ if !can_serve => return send_elsewhere(replica, retry, out),
            Ok(Search::Gone) | Err(_) if replica.mutation().is(RemovedRule::RetryAcrossHoles) => {
                Search::Absent { through: in_ledger.least_token }
            }
            Err(_) => return send_elsewhere(replica, retry, out),
            Ok(search) => search,
        };
        let mut place = None;
        let finding = match search {
            Search::Gone => Finding::Gone,
            Search::Absent { through } => Finding::Absent(through.max(retry.after)),
            Search::Found(bytes) => {
                let Ok(Some((found, _))) = TransactionView::split(bytes) else {
                    return send_elsewhere(replica, retry, out);
                };
                place = Some(found);
                let is_same = retry.has_transaction(found.tx, found.parts().map(|(id, _)| id), found.data);
                judge_match(Match { order: found.order, is_same }, retry.slot.since, retry.slot.cut(), in_ledger)
            }
        };
        retry.is_id_taken |= matches!(finding, Finding::Taken(_));
        match judge_retry(finding, in_ledger, retry.is_id_taken) {
            Action::Answer => answer(replica, now, retry, &place.expect("only a place is answered"), out),
            Action::SearchAfter(order) => {
                retry.after = order;
                readers.cache().forget(tx);
                Progress::Waits
            }
            Action::Submit => submit(replica, now, retry, out),
            Action::SubmitWithToken(token) => {
                retry.slot.since = retry.slot.since.max(Some(token));
                submit(replica, now, retry, out)
            }
            Action::Refuse => refuse(replica, now, retry, out),
        }
    }
}

fn send_elsewhere(replica: &mut Replica<Waiter>, retry: &Waiting, out: &mut Out) -> Progress {
    // A refusal says that nothing was begun here, so a retry that was begun ends without one.
    let was_begun = retry.entries > 0 || replica.waiter(&retry.key()).is_some();
    if !was_begun {
        replica.turn_away(retry.key(), retry.waiter, out);
    }
    Progress::Settled
}

fn submit(replica: &mut Replica<Waiter>, now: Now, retry: &Waiting, out: &mut Out) -> Progress {
    runs::submit(replica, now, &retry.slot, retry.waiter, out);
    Progress::Settled
}

/// Tells a retry its place, once its session remembers that.
fn answer(
    replica: &mut Replica<Waiter>,
    now: Now,
    retry: &mut Waiting,
    place: &TransactionView<'_>,
    out: &mut Out,
) -> Progress {
    match replica.confirm_place(now, retry.key(), place.order, &mut retry.entries) {
        Ok(true) => out.answer_from_archive(retry, place),
        Err(Declined::NotNow) => return Progress::Waits,
        Err(Declined::Stale) => {
            // The request is out of turn.
            let contents_differ = false;
            replica.refuse_late(retry.key(), retry.waiter, contents_differ, out);
        }
        // The session disagrees with this place, or cannot be told of it. So the ledger decides.
        Ok(false) | Err(_) => return submit(replica, now, retry, out),
    }
    Progress::Settled
}

/// Refuses a retry whose id the archive has with other contents, once it is certain that no copy gets a number.
fn refuse(replica: &mut Replica<Waiter>, now: Now, retry: &Waiting, out: &mut Out) -> Progress {
    // Until older builds are kept out, R-ONCE may be suspended, and another copy numbered.
    match replica.require_archive_format(now) {
        Ok(()) => {
            let contents_differ = true;
            replica.refuse_late(retry.key(), retry.waiter, contents_differ, out);
            Progress::Settled
        }
        Err(Declined::NotNow) => Progress::Waits,
        // A member is too old for that certainty, so the ledger decides, as it does without an archive.
        Err(_) => submit(replica, now, retry, out),
    }
}
