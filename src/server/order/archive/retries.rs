//! R-LATE: a retry whose token is older than the ledger's ids waits until the archive has looked for its transaction.
//!
//! If that is there, its place is the answer. If the archive has all after the token and not this one, the request goes
//! on with the archive's last number as its token, unless another transaction has used the id: then it is `tx_differs`.
//! Otherwise it goes on as it came, and is `window_exceeded`.
//! **Invariant**: a request that was refused here meanwhile does not go on, since its client may rely on the refusal.
//! **Limits**: [`PER_CHUNK`] requests for each chunk wait, a quarter of them of one principal. Clients repeat the others.

use std::collections::VecDeque;

use ordain_protocol::mutations::RemovedRule;
use ordain_protocol::replica::{Now, Submission};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{LocalTime, NodeId, OrderNo, Participants, Span, TxId};
use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
use ordain_wire::command::Declined;
use ordain_wire::transaction::TransactionView;

use super::cache::Unread;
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
    fn is(&self, tx: TxId, participants: impl Iterator<Item = NodeId>, data: &[u8]) -> bool {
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
}

impl Out {
    #[inline]
    pub(super) fn has_late_retries(&self) -> bool {
        self.late.as_ref().is_some_and(|late| !late.waiting.is_empty())
    }

    pub(in crate::order) fn forget_late_retries(&mut self) {
        self.late.iter_mut().for_each(|late| late.waiting.clear());
    }

    #[inline]
    pub(in crate::order) fn forget_late_retry(&mut self, key: &RequestKey) {
        if let Some(late) = &mut self.late
            && let Some(at) = late.waiting.iter().position(|it| it.key() == *key)
        {
            late.waiting.remove(at);
        }
    }

    /// Lets one request of a slot wait. `after` is the number after which to look for it.
    #[cold]
    pub(in crate::order) fn hold_late_retry(
        &mut self,
        slot: &RequestSlot,
        &Submission { request, data, .. }: &Submission<'_>,
        after: OrderNo,
        waiter: Waiter,
    ) {
        let Some(LateRetries { waiting }) = &mut self.late else { return };
        let until = self.now.plus(WAIT_MAX);
        let mut new = Waiting { slot: slot.clone(), waiter, after, is_id_taken: false, until, entries: 0 };
        (new.slot.number, new.slot.tx) = (request.request.get(), request.tx);
        new.slot.set_payload(request.participants.bytes());
        new.slot.set_run(data, |_| (0, 0));
        if let Some(known) = waiting.iter_mut().find(|it| it.key() == new.key()) {
            if known.is(request.tx, request.participants.iter(), data) {
                (new.after, new.is_id_taken) = (known.after, known.is_id_taken);
            }
            *known = Waiting { entries: known.entries, ..new };
        } else if waiting.len() < waiting.capacity()
            && waiting.iter().filter(|it| it.slot.reply.principal == request.principal).count() < waiting.capacity() / 4
        {
            waiting.push_back(new);
        } else {
            self.metrics.late_retries_dropped.add(1);
        }
    }

    fn answer_from_archive(&mut self, it: &Waiting, found: &TransactionView<'_>) {
        let (instance, total) = (it.slot.instance, u8::try_from(found.parts().len()).unwrap_or(u8::MAX));
        let head =
            AnswerHead { request: it.slot.request(), order: found.order, ts: found.ts, instance, provisional: false };
        let mut next = 0;
        while next < total {
            let first = std::mem::replace(&mut next, total);
            self.reply(it.waiter, instance, 0, |body| {
                let parts = found.parts().skip(first.into()).map(|(id, seq)| (id, seq, std::iter::empty()));
                next = put_parts(body, AnswerKind::Answer, &head, first..total, parts).unwrap_or(total);
            });
        }
        self.metrics.late_retries_answered.add(1);
    }
}

impl Order {
    pub(super) fn answer_late_retries(&mut self, now: Now) {
        // While it is away, no request is held a second time.
        let Some(mut late) = self.out.late.take_if(|late| !late.waiting.is_empty()) else { return };
        (self.readers.cache().now, self.out.instance) = (now.local, self.replica.instance());
        let mut at = 0;
        while at < late.waiting.len().min(AT_ONCE) {
            let key = late.waiting[at].key();
            let is_before =
                |it: &Waiting| Some(it.key()) == key.request.predecessor().map(|request| RequestKey { request, ..key });
            let is_next = !late.waiting.iter().take(at).any(is_before);
            if now.local >= late.waiting[at].until || (is_next && self.settle(now, &mut late.waiting[at])) {
                late.waiting.remove(at);
            } else {
                at += 1;
            }
        }
        self.out.late = Some(late);
    }

    /// Returns false if the request waits on.
    fn settle(&mut self, now: Now, it: &mut Waiting) -> bool {
        let (may_number, key) = (self.may_number(), it.key());
        let Self { replica, out, readers, .. } = self;
        let serves = may_number && !replica.turns_requests_away() && it.slot.instance == replica.instance();
        let (bytes, found) = match readers.cache().find(it.slot.tx, Some(it.after)) {
            Err(Unread::Pending) => return false,
            Ok(found) if serves => found.unwrap_or_default(),
            _ => {
                // A refusal would say that nothing was begun here.
                return it.entries > 0
                    || replica.waiter(&key).is_some()
                    || (replica.turn_away(key, it.waiter, out), true).1;
            }
        };
        // After a hole it may be a second use of the id.
        if let (Ok(Some((found, _))), true) = (TransactionView::split(bytes), found.is_whole) {
            if replica.ledger().by_tx(found.tx).is_some() {
                // Another attempt has been numbered meanwhile. The ledger's answer has the histories too.
                runs::submit(replica, now, &it.slot, it.waiter, out);
                return true;
            }
            if !it.is(found.tx, found.parts().map(|(id, _)| id), found.data) {
                (it.after, it.is_id_taken) = (found.order, true);
                return false;
            }
            match replica.confirm_place(now, key, found.order, &mut it.entries) {
                Ok(true) => out.answer_from_archive(it, &found),
                Err(Declined::NotNow) => return false,
                Err(Declined::Stale) => replica.refuse_late(key, it.waiter, false, out),
                Ok(false) | Err(_) => runs::submit(replica, now, &it.slot, it.waiter, out),
            }
            return true;
        }
        if found.is_whole || (found.through.get() > 0 && replica.omits(RemovedRule::RetryAcrossHoles)) {
            let ledger = replica.ledger();
            it.after = it.after.max(found.through);
            let is_known = it.after.next() >= ledger.retained_from() || !ledger.has_id(it.slot.tx);
            if it.after.next() < ledger.ids_from() || !is_known {
                readers.cache().forget(it.slot.tx);
                return false;
            }
            if !it.is_id_taken {
                it.slot.since = it.slot.since.max(Some(it.after));
            } else if ledger.by_tx(it.slot.tx).is_none() {
                // Until older builds are kept out, R-ONCE may be suspended, and another copy numbered.
                match replica.require_archive_format(now) {
                    Ok(()) => return (replica.refuse_late(key, it.waiter, true, out), true).1,
                    Err(Declined::NotNow) => return false,
                    Err(_) => {}
                }
            }
        }
        runs::submit(replica, now, &it.slot, it.waiter, out);
        true
    }
}
