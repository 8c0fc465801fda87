//! The requests that this server has stamped but not yet delivered, each with the waiter for its answer.
//!
//! **Why.** A retry of a request in flight must not be stamped again (one copy per server is enough), but the answer
//! must go to the newest attempt. A server delivers its own entries in the order it stamped them, so a queue parallel
//! to its stream finds each waiter without a look-up.
//! **Invariants**: an entry of the own stream and its waiter leave together, first in, first out.
//! **Limits**: the capacity is fixed at construction. When the table is full, requests are refused as `overloaded`.
//! **Not here**: whether a request was answered before (the ledger knows).
use alloc::boxed::Box;
use alloc::vec;

use ordain_flow::shares::Share;
use ordain_types::{OrderNo, Principal, RequestNo, SessionId, TxId, prefetch};

use crate::ledger::hash::TableHasher;

/// Identifies a request. All attempts have the same key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestKey {
    /// Whose session it is.
    pub principal: Principal,
    /// The session.
    pub session: SessionId,
    /// The request's number in it.
    pub request: RequestNo,
}

/// Which answer a waiting client has received, or may receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerState {
    /// No answer yet. A provisional answer is allowed.
    Nothing,
    /// A provisional answer, which will be confirmed or corrected.
    Provisionally,
    /// The client retried, so it may only receive a certain answer.
    Certainty,
}

/// One request in flight.
#[derive(Clone, Copy, Debug)]
pub struct Waiting<W> {
    /// Which request.
    pub key: RequestKey,
    /// Its transaction.
    pub tx: TxId,
    /// A digest of the participants, to detect a retry with different content.
    pub body: u64,
    /// How deep a history the newest attempt asked for.
    pub depth: u8,
    /// Which answer the client has received, or may receive.
    pub told: AnswerState,
    /// Where the newest attempt's answer goes; none once answered.
    pub waiter: Option<W>,
    /// Whose share of the window it takes.
    pub share: Share,
}

/// Under load a slot has left the cache when it is filled, and again when it is emptied. So prefetch this far ahead.
const AHEAD: usize = 3;

/// A request, the ticket of the one that entered its bucket before it, and the number that its entry names (R-ONCE).
type Slot<W> = Option<(Waiting<W>, u32, OrderNo)>;

/// The requests in flight: a queue with a hash index that nothing is ever deleted from.
///
/// Each request draws the next ticket, and a bucket chains its tickets from the newest to the oldest. Requests leave in
/// order, so a search ends at the first ticket that is older than the queue. Tickets wrap around, and a stale one may
/// then name a request of another bucket. That only prolongs a search.
#[derive(Debug)]
pub struct InFlight<W> {
    /// A ring. It starts anew when it is empty, so a light load stays in the cache.
    slots: Box<[Slot<W>]>,
    /// The newest ticket of each bucket.
    index: Box<[u32]>,
    /// The oldest request's slot and ticket.
    head: usize,
    first: u32,
    len: usize,
    /// Seeded: a client names its sessions and numbers its requests, and must not be able to make them meet in one bucket.
    hasher: TableHasher,
    /// The group of requests that was hashed last, and its hash.
    hashed: (RequestKey, u32),
}

fn hashed(hasher: TableHasher, group: RequestKey) -> (RequestKey, u32) {
    (group, hasher.request(group.principal, group.session, group.request))
}

impl<W: Copy> InFlight<W> {
    /// Creates a table for `capacity` requests (at least 1), hashed with `seed`. Allocates all its memory here.
    #[must_use]
    pub fn new(capacity: usize, seed: u64) -> Self {
        let capacity = capacity.clamp(1, 1 << 24);
        Self {
            slots: vec![None; capacity].into_boxed_slice(),
            index: vec![0; (capacity * 2).next_power_of_two()].into_boxed_slice(),
            head: 0,
            first: 1,
            len: 0,
            hasher: TableHasher::new(seed),
            hashed: hashed(TableHasher::new(seed), RequestKey::default()),
        }
    }

    /// Memory that a table for `capacity` requests takes.
    #[must_use]
    pub fn memory(capacity: usize) -> usize {
        capacity * size_of::<Slot<W>>() + (capacity * 2).next_power_of_two() * 4
    }

    /// How many are in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Nothing is in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// No room for another.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len == self.slots.len()
    }

    /// The slot at a given distance from the head, computed without a division.
    fn after_head(&self, steps: usize) -> usize {
        let at = self.head + steps;
        at.checked_sub(self.slots.len()).unwrap_or(at)
    }

    /// Consecutive requests of a session get consecutive buckets, which share a hash and cache lines.
    #[inline(always)]
    fn bucket(&mut self, key: &RequestKey) -> usize {
        let (group, within) = (RequestNo::new(key.request.get() / 64), (key.request.get() % 64) as usize);
        let group = RequestKey { request: group, ..*key };
        if self.hashed.0 != group {
            self.hashed = hashed(self.hasher, group);
        }
        (self.hashed.1 as usize ^ within) & (self.index.len() - 1)
    }

    /// Finds the request in flight with this key.
    #[inline(always)]
    pub fn find(&mut self, key: &RequestKey) -> Option<&mut Waiting<W>> {
        self.slot(key).map(|(waiting, ..)| waiting)
    }

    /// The number from before the first attempt at the request in flight with this key.
    pub(crate) fn since(&mut self, key: &RequestKey) -> Option<OrderNo> {
        self.slot(key).map(|(.., since)| *since)
    }

    #[inline(always)]
    fn slot(&mut self, key: &RequestKey) -> Option<&mut (Waiting<W>, u32, OrderNo)> {
        let bucket = self.bucket(key);
        let (mut ticket, mut newer) = (self.index[bucket], self.len);
        let at = loop {
            let steps = Some(ticket.wrapping_sub(self.first) as usize).filter(|steps| *steps < newer)?;
            let at = self.after_head(steps);
            let (waiting, before, _) = self.slots[at].as_ref()?;
            if waiting.key == *key {
                break at;
            }
            (ticket, newer) = (*before, steps);
        };
        self.slots[at].as_mut()
    }

    /// Appends a newly stamped request. Returns false if the table is full. The key must not be in the table already.
    #[inline(always)]
    pub fn push(&mut self, waiting: Waiting<W>) -> bool {
        self.push_since(waiting, OrderNo::default())
    }

    /// Like [`InFlight::push`], with a number from before the request's first attempt.
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "a table holds at most 2^24 requests")]
    pub(crate) fn push_since(&mut self, waiting: Waiting<W>, since: OrderNo) -> bool {
        if self.is_full() {
            return false;
        }
        let (bucket, tail) = (self.bucket(&waiting.key), self.after_head(self.len));
        let before = core::mem::replace(&mut self.index[bucket], self.first.wrapping_add(self.len as u32));
        self.slots[tail] = Some((waiting, before, since));
        if let Some(slot) = self.slots.get(tail + AHEAD) {
            prefetch(slot);
        }
        self.len += 1;
        true
    }

    /// Removes the oldest, when its entry is delivered.
    #[inline(always)]
    pub fn pop(&mut self) -> Option<Waiting<W>> {
        self.pop_in_place().copied()
    }

    /// The same without a copy.
    #[inline(always)]
    pub(crate) fn pop_in_place(&mut self) -> Option<&Waiting<W>> {
        self.len = self.len.checked_sub(1)?;
        let at = self.head;
        if let Some(slot) = self.slots.get(at + AHEAD) {
            prefetch(slot);
        }
        self.head = if self.len == 0 { 0 } else { self.after_head(1) };
        self.first = self.first.wrapping_add(1);
        self.slots[at].as_ref().map(|(waiting, ..)| waiting)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use ordain_types::Timestamp;
    use proptest::prelude::*;

    use super::*;

    fn waiting(n: u64) -> Waiting<u64> {
        let session = SessionId { created: Timestamp::new(n / 3), nonce: n % 3 };
        let key = RequestKey { principal: Principal::new(1), session, request: RequestNo::new(n) };
        Waiting {
            key,
            tx: TxId::default(),
            body: 0,
            depth: 0,
            told: AnswerState::Nothing,
            waiter: Some(n),
            share: Share::default(),
        }
    }

    /// Uses ids that would all collide under a simple hash (exclusive or with the multiplied request number).
    #[test]
    fn chosen_ids_do_not_crowd_one_bucket() {
        let (mut table, mut filled) = (InFlight::<u64>::new(4_096, 5), vec![0; 8_192]);
        for n in 1..=2_048_u64 {
            let nonce = n.wrapping_mul(0xA076_1D64_78BD_642F);
            let key = RequestKey { session: SessionId { nonce, ..SessionId::default() }, ..waiting(n).key };
            let bucket = &mut filled[table.bucket(&key)];
            *bucket += 1;
            assert!(*bucket < 8, "request {n} is the eighth in its bucket");
        }
    }

    proptest! {
        #[test]
        fn finds_what_a_queue_holds_and_nothing_else(
            steps in prop::collection::vec(0_u8..3, 1..400),
            stale in prop::collection::vec(0_u32..40, 32),
        ) {
            let mut table = InFlight::new(13, 5);
            // The tickets are about to wrap around, and will meet those of the last lap.
            (table.first, table.index) = (u32::MAX - 20, stale.into());
            let mut plain = VecDeque::new();
            for (n, step) in steps.into_iter().enumerate() {
                let n = n as u64;
                if step == 0 {
                    prop_assert_eq!(table.pop().and_then(|got| got.waiter), plain.pop_front());
                } else {
                    let pushed = table.push(waiting(n));
                    prop_assert_eq!(pushed, plain.len() < 13);
                    if pushed { plain.push_back(n); }
                }
                for other in 0..=n {
                    let found = table.find(&waiting(other).key).and_then(|got| got.waiter);
                    prop_assert_eq!(found, plain.contains(&other).then_some(other));
                }
            }
        }
    }
}
