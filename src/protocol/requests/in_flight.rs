//! The requests that this server has stamped but not yet delivered, each with the waiter for its answer.
//!
//! **Why.** A retry of a request in flight must not be stamped again (one copy per server is enough), but the answer
//! must go to the newest attempt. A server delivers its own entries in the order it stamped them, so a queue parallel
//! to its stream finds each waiter without a look-up.
//! **Runs.** The requests of a run share one row, which lies with the last of them. A retry may change what one of
//! them waits for, so each then gets its own.
//! **Invariants**: an entry of the own stream and its waiter leave together, first in, first out.
//! **Limits**: the capacity is fixed at construction. When the table is full, requests are refused as `overloaded`.
//! **Not here**: whether a request was answered before (the ledger knows).
use alloc::boxed::Box;
use alloc::vec;

use ordain_flow::shares::Share;
use ordain_types::prefetch::prefetch_item;
use ordain_types::{OrderNo, Principal, RequestNo, SessionId, TxId, prefetch};
use ordain_wire::frame::Tail;

use super::digests::Digests;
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

impl RequestKey {
    /// Of the request that came so many before it in its session.
    #[inline(always)]
    fn back(self, steps: u32) -> Self {
        Self { request: RequestNo::new(self.request.get() - u64::from(steps)), ..self }
    }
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

/// The last request of a run, and the number that its entries name (R-ONCE).
type Row<W> = Option<(Waiting<W>, OrderNo)>;

/// What each request has for itself.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    tx: TxId,
    body: u64,
    /// The ticket of the request that entered its bucket before it.
    before: u32,
    /// How many requests of its run follow.
    more: u32,
}

/// So many consecutive requests of a session get neighbouring buckets, which share a hash and cache lines.
const GROUP: u64 = 64;

/// The requests in flight: a queue with a hash index that nothing is ever deleted from.
///
/// Each request draws the next ticket, and a bucket chains its tickets from the newest to the oldest. Requests leave in
/// order, so a search ends at the first ticket that is older than the queue. Tickets wrap around, and a stale one may
/// then name a request of another bucket. That only prolongs a search.
#[derive(Debug)]
pub struct InFlight<W> {
    /// A ring. It starts anew when it is empty, so a light load stays in the cache.
    slots: Box<[Slot]>,
    rows: Box<[Row<W>]>,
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
            slots: vec![Slot::default(); capacity].into_boxed_slice(),
            rows: vec![None; capacity].into_boxed_slice(),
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
        capacity * (size_of::<Slot>() + size_of::<Row<W>>()) + (capacity * 2).next_power_of_two() * 4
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

    #[inline(always)]
    fn bucket(&mut self, key: &RequestKey) -> usize {
        let (group, within) = (RequestNo::new(key.request.get() / GROUP), (key.request.get() % GROUP) as usize);
        let group = RequestKey { request: group, ..*key };
        if self.hashed.0 != group {
            self.hashed = hashed(self.hasher, group);
        }
        (self.hashed.1 as usize ^ within) & (self.index.len() - 1)
    }

    /// Steps from a key and its bucket to those of the next request.
    #[inline(always)]
    fn next_bucket(&mut self, key: &mut RequestKey, bucket: usize) -> usize {
        let before = key.request.get();
        key.request = RequestNo::new(before + 1);
        if key.request.get().is_multiple_of(GROUP) {
            core::hint::cold_path();
            return self.bucket(key);
        }
        (bucket ^ ((before ^ key.request.get()) % GROUP) as usize) & self.index.len().wrapping_sub(1)
    }

    /// Finds the request in flight with this key.
    #[inline(always)]
    pub fn find(&mut self, key: &RequestKey) -> Option<&mut Waiting<W>> {
        let steps = self.position(key)?;
        self.own_row(steps)
    }

    /// The number from before the first attempt at the request in flight with this key.
    pub(crate) fn since(&mut self, key: &RequestKey) -> Option<OrderNo> {
        let steps = self.position(key)?;
        self.row(steps).map(|(_, (_, since))| *since)
    }

    /// How many requests are older than the one with this key, if that is in flight.
    #[inline(always)]
    pub(crate) fn position(&mut self, key: &RequestKey) -> Option<usize> {
        let bucket = self.bucket(key);
        self.search(bucket, key)
    }

    #[inline(always)]
    fn search(&self, bucket: usize, key: &RequestKey) -> Option<usize> {
        let (mut ticket, mut newer) = (self.index[bucket], self.len);
        loop {
            let steps = Some(ticket.wrapping_sub(self.first) as usize).filter(|steps| *steps < newer)?;
            core::hint::cold_path();
            if self.row(steps)?.0 == *key {
                return Some(steps);
            }
            (ticket, newer) = (self.slots[self.after_head(steps)].before, steps);
        }
    }

    /// The key of the request at a position, and the row of its run.
    #[inline(always)]
    fn row(&self, steps: usize) -> Option<(RequestKey, &(Waiting<W>, OrderNo))> {
        let more = self.slots[self.after_head(steps)].more;
        let row = self.rows[self.after_head(steps + more as usize)].as_ref()?;
        Some((row.0.key.back(more), row))
    }

    /// Gives each request of a run its own row, and returns that of the one at this position.
    #[inline(never)]
    fn own_row(&mut self, steps: usize) -> Option<&mut Waiting<W>> {
        let last = steps + self.slots[self.after_head(steps)].more as usize;
        let (waiting, since) = self.rows[self.after_head(last)]?;
        for earlier in (0..last).rev() {
            let at = self.after_head(earlier);
            let Slot { tx, body, more: more @ 1.., .. } = self.slots[at] else { break };
            self.rows[at] = Some((Waiting { key: waiting.key.back(more), tx, body, ..waiting }, since));
            self.slots[at].more = 0;
        }
        self.rows[self.after_head(steps)].as_mut().map(|(waiting, _)| waiting)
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
        self.slots[tail] = Slot { tx: waiting.tx, body: waiting.body, before, more: 0 };
        self.rows[tail] = Some((waiting, since));
        if let Some(slot) = self.rows.get(tail + AHEAD) {
            prefetch(slot);
        }
        self.len += 1;
        true
    }

    /// The request that was appended last.
    #[inline]
    pub(crate) fn newest(&self) -> Option<&Waiting<W>> {
        self.rows[self.after_head(self.len.checked_sub(1)?)].as_ref().map(|(waiting, _)| waiting)
    }

    /// How many of the `most` requests after `key` can be appended in a row: they fit, and are not in flight.
    #[inline]
    pub(crate) fn room_after(&mut self, mut key: RequestKey, most: usize) -> usize {
        let (most, mut bucket) = (most.min(self.slots.len() - self.len), self.bucket(&key));
        for count in 0..most {
            bucket = self.next_bucket(&mut key, bucket);
            if self.search(bucket, &key).is_some() {
                return count;
            }
        }
        most
    }

    /// Makes the request that was just pushed the head of a run, for which there is [room](Self::room_after).
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "a table holds at most 2^24 requests")]
    pub(crate) fn push_tail(&mut self, mut tail: Tail<'_>, mut digests: Digests<'_>) {
        let (mut at, mut ticket) = (self.after_head(self.len - 1), self.first.wrapping_add(self.len as u32));
        let (head, since) = self.rows[at].expect("the head is in flight");
        let (mut key, mut bucket) = (head.key, self.bucket(&head.key));
        self.slots[at].more = tail.most() as u32;
        self.len += tail.most();
        while let Some(entry) = tail.next() {
            at = if at.wrapping_add(1) < self.slots.len() { at.wrapping_add(1) } else { 0 };
            bucket = self.next_bucket(&mut key, bucket);
            let before = core::mem::replace(&mut self.index[bucket], ticket);
            let body = digests.take(entry.participants, entry.data);
            self.slots[at] = Slot { tx: entry.tx, body, before, more: tail.most() as u32 };
            ticket = ticket.wrapping_add(1);
        }
        assert!(tail.most() == 0 && self.len <= self.slots.len(), "a run must fit into the in-flight table");
        let Slot { tx, body, .. } = self.slots[at];
        self.rows[at] = Some((Waiting { key, tx, body, ..head }, since));
    }

    /// Prefetches the row of the oldest run, and the slot after that run.
    #[inline]
    pub(crate) fn warm_oldest(&self) {
        let at = self.after_head(self.slots[self.head].more as usize);
        prefetch(&self.rows[at]);
        prefetch_item(&self.slots, at + 1);
    }

    /// Removes the oldest.
    pub fn pop(&mut self) -> Option<Waiting<W>> {
        self.len.checked_sub(1)?;
        let waiting = *self.own_row(0)?;
        self.pop_run(1).map(|_| waiting)
    }

    /// Removes the oldest, and more of its run, up to `most` in all. Returns its key, their number and their row.
    #[inline(always)]
    pub(crate) fn pop_run(&mut self, most: u32) -> Option<(RequestKey, u32, &Waiting<W>)> {
        let more = self.slots[self.head].more;
        let (at, count) = (self.after_head(more as usize), most.min(more + 1));
        self.len = self.len.checked_sub(count as usize)?;
        if let Some(row) = self.rows.get(at + AHEAD) {
            prefetch(row);
        }
        self.head = if self.len == 0 { 0 } else { self.after_head(count as usize) };
        self.first = self.first.wrapping_add(count);
        self.rows[at].as_ref().map(|(waiting, _)| (waiting.key.back(more), count, waiting))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use ordain_types::Timestamp;
    use ordain_wire::frame::TailEntry;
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

    #[test]
    fn a_run_acts_like_its_requests_through_retries_and_partial_deliveries() {
        let key = |n| RequestKey { request: RequestNo::new(n), ..RequestKey::default() };
        let tx = |n: u64| TxId::new(u128::from(n).to_le_bytes());
        let (mut table, mut plain, mut next) = (InFlight::new(23, 5), VecDeque::new(), 1);
        let mut random = fastrand::Rng::with_seed(1);
        for step in 0..3_000 {
            if table.push(Waiting { key: key(next), tx: tx(next), ..waiting(step) }) {
                let (more, mut bytes) = (table.room_after(key(next), random.usize(0..9)), [[0; 22]; 8]);
                for (n, space) in (next + 1..).zip(&mut bytes) {
                    TailEntry { tx: tx(n), participants: Default::default(), data: &[] }.write(space).unwrap();
                }
                table.push_tail(Tail::new(bytes.as_flattened(), more), Digests::default());
                plain.extend((next..).take(1 + more).map(|n| (n, step)));
                next += 1 + more as u64;
            }
            if let Some((n, waiter)) = plain.get_mut(random.usize(0..60)) {
                assert_eq!(table.room_after(key(*n - 1), 5), 0);
                let found = table.find(&key(*n)).unwrap();
                assert_eq!((found.key, found.tx, found.waiter.replace(!step)), (key(*n), tx(*n), Some(*waiter)));
                *waiter = !step;
            }
            for _ in 0..random.usize(0..5) {
                let Some((first, count, row)) = table.pop_run(random.u32(1..9)) else { break };
                let popped = (first.request.get()..).take(count as usize).map(|n| (n, row.waiter.unwrap()));
                assert!(plain.drain(..count as usize).eq(popped));
            }
            for n in next.saturating_sub(30)..next + 2 {
                assert_eq!(table.position(&key(n)), plain.iter().position(|(held, _)| *held == n));
            }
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
