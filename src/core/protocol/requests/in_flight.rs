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
    /// The key of the request that came `steps` before this one in its session.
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

/// What the requests of a run share.
#[derive(Clone, Copy, Debug)]
struct Row<W> {
    /// The last request of the run.
    waiting: Waiting<W>,
    /// The retry token that its entries name (R-ONCE).
    since: OrderNo,
}

/// What each request has for itself.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    tx: TxId,
    body: u64,
    /// The ticket of the request that entered its bucket before it.
    older_ticket: u32,
    /// How many requests of its run follow.
    followers: u32,
}

/// The last request so far of a run that is being appended.
struct RunEnd {
    key: RequestKey,
    slot: usize,
    bucket: usize,
    /// The ticket that the request after it draws.
    next_ticket: u32,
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
    rows: Box<[Option<Row<W>>]>,
    /// The newest ticket of each bucket.
    index: Box<[u32]>,
    /// The oldest request's slot and ticket.
    head: usize,
    oldest_ticket: u32,
    len: usize,
    /// Seeded: a client names its sessions and numbers its requests, and must not be able to make them meet in one
    /// bucket.
    hasher: TableHasher,
    last_group: HashedGroup,
}

/// The [group](GROUP) of requests that was hashed last. The next request is usually in the same.
#[derive(Debug)]
struct HashedGroup {
    key: RequestKey,
    hash: u32,
}

impl HashedGroup {
    fn new(hasher: TableHasher, key: RequestKey) -> Self {
        Self { key, hash: hasher.request(key.principal, key.session, key.request) }
    }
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
            oldest_ticket: 1,
            len: 0,
            hasher: TableHasher::new(seed),
            last_group: HashedGroup::new(TableHasher::new(seed), RequestKey::default()),
        }
    }

    /// Memory that a table for `capacity` requests takes.
    #[must_use]
    pub fn memory(capacity: usize) -> usize {
        capacity * (size_of::<Slot>() + size_of::<Option<Row<W>>>()) + (capacity * 2).next_power_of_two() * 4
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
    fn after_head(&self, position: usize) -> usize {
        let slot = self.head + position;
        slot.checked_sub(self.slots.len()).unwrap_or(slot)
    }

    /// The bucket of `index` for a key. `GROUP` consecutive requests of a session share a hash, and the last is cached.
    #[inline(always)]
    fn bucket(&mut self, key: &RequestKey) -> usize {
        let group = RequestKey { request: RequestNo::new(key.request.get() / GROUP), ..*key };
        let within_group = (key.request.get() % GROUP) as usize;
        if self.last_group.key != group {
            self.last_group = HashedGroup::new(self.hasher, group);
        }
        (self.last_group.hash as usize ^ within_group) & (self.index.len() - 1)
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
        // Within a group, two buckets differ in the same bits as their request numbers.
        let changed_bits = ((before ^ key.request.get()) % GROUP) as usize;
        (bucket ^ changed_bits) & self.index.len().wrapping_sub(1)
    }

    /// Finds the request in flight with this key.
    #[inline(always)]
    pub fn find(&mut self, key: &RequestKey) -> Option<&mut Waiting<W>> {
        let position = self.position(key)?;
        self.split_run(position)
    }

    /// The retry token of the request in flight with this key.
    pub(crate) fn since(&mut self, key: &RequestKey) -> Option<OrderNo> {
        let position = self.position(key)?;
        self.row(position).map(|(_, row)| row.since)
    }

    /// Whether a request with this key is in flight.
    #[inline(always)]
    pub(crate) fn contains(&mut self, key: &RequestKey) -> bool {
        self.position(key).is_some()
    }

    /// How many requests are older than the one with this key, if that is in flight.
    #[inline(always)]
    fn position(&mut self, key: &RequestKey) -> Option<usize> {
        let bucket = self.bucket(key);
        self.search(bucket, key)
    }

    /// The position of `key` in the queue, counted from the oldest request. `bucket` must be the key's own.
    #[inline(always)]
    fn search(&self, bucket: usize, key: &RequestKey) -> Option<usize> {
        let mut ticket = self.index[bucket];
        let mut previous_position = self.len;
        loop {
            // A chain leads to ever older requests. Any other ticket belongs to a request that has left.
            let position = ticket.wrapping_sub(self.oldest_ticket) as usize;
            if position >= previous_position {
                return None;
            }
            core::hint::cold_path();
            let (found, _) = self.row(position)?;
            if found == *key {
                return Some(position);
            }
            ticket = self.slots[self.after_head(position)].older_ticket;
            previous_position = position;
        }
    }

    /// The key of the request at a position, and the row of its run.
    #[inline(always)]
    fn row(&self, position: usize) -> Option<(RequestKey, &Row<W>)> {
        let followers = self.slots[self.after_head(position)].followers;
        let row = self.rows[self.after_head(position + followers as usize)].as_ref()?;
        Some((row.waiting.key.back(followers), row))
    }

    /// Gives each request of a run its own row, and returns that of the one at this position.
    #[inline(never)]
    fn split_run(&mut self, position: usize) -> Option<&mut Waiting<W>> {
        let last = position + self.slots[self.after_head(position)].followers as usize;
        let Row { waiting, since } = self.rows[self.after_head(last)]?;
        for earlier in (0..last).rev() {
            let slot = self.after_head(earlier);
            let Slot { tx, body, followers, .. } = self.slots[slot];
            if followers == 0 {
                // This request ends the run before.
                break;
            }
            let waiting = Waiting { key: waiting.key.back(followers), tx, body, ..waiting };
            self.rows[slot] = Some(Row { waiting, since });
            self.slots[slot].followers = 0;
        }
        self.rows[self.after_head(position)].as_mut().map(|row| &mut row.waiting)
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
        let bucket = self.bucket(&waiting.key);
        let slot = self.after_head(self.len);
        let ticket = self.oldest_ticket.wrapping_add(self.len as u32);
        let older_ticket = core::mem::replace(&mut self.index[bucket], ticket);
        self.slots[slot] = Slot { tx: waiting.tx, body: waiting.body, older_ticket, followers: 0 };
        self.rows[slot] = Some(Row { waiting, since });
        if let Some(row) = self.rows.get(slot + AHEAD) {
            prefetch(row);
        }
        self.len += 1;
        true
    }

    /// The request that was appended last.
    #[inline]
    pub(crate) fn newest(&self) -> Option<&Waiting<W>> {
        self.rows[self.after_head(self.len.checked_sub(1)?)].as_ref().map(|row| &row.waiting)
    }

    /// How many of the `most` requests after `key` can be appended in a row: they fit, and are not in flight.
    #[inline]
    pub(crate) fn room_after(&mut self, mut key: RequestKey, most: usize) -> usize {
        let most = most.min(self.slots.len() - self.len);
        let mut bucket = self.bucket(&key);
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
        let slot = self.after_head(self.len - 1);
        // A ticket is a request's serial number in this queue. The hash index refers to requests by their tickets.
        let next_ticket = self.oldest_ticket.wrapping_add(self.len as u32);
        let Row { waiting: head, since } = self.rows[slot].expect("the head is in flight");
        let mut end = RunEnd { key: head.key, slot, bucket: self.bucket(&head.key), next_ticket };
        // `tail.most()` is the number of entries that remain in the tail, so it falls by one with each `next()`.
        self.slots[slot].followers = tail.most() as u32;
        self.len += tail.most();
        while let Some(entry) = tail.next() {
            let older_ticket = self.advance_and_index(&mut end);
            let body = digests.take(entry.participants, entry.data);
            self.slots[end.slot] = Slot { tx: entry.tx, body, older_ticket, followers: tail.most() as u32 };
        }
        assert!(tail.most() == 0 && self.len <= self.slots.len(), "a run must fit into the in-flight table");
        // The requests of a run share one row, which is stored at the slot of the last.
        let Slot { tx, body, .. } = self.slots[end.slot];
        self.rows[end.slot] = Some(Row { waiting: Waiting { key: end.key, tx, body, ..head }, since });
    }

    /// Moves `end` to the next request of its run, and makes that the newest of its bucket. Returns the ticket that was
    /// the newest before.
    #[inline(always)]
    fn advance_and_index(&mut self, end: &mut RunEnd) -> u32 {
        end.slot = if end.slot.wrapping_add(1) < self.slots.len() { end.slot.wrapping_add(1) } else { 0 };
        end.bucket = self.next_bucket(&mut end.key, end.bucket);
        let older_ticket = core::mem::replace(&mut self.index[end.bucket], end.next_ticket);
        end.next_ticket = end.next_ticket.wrapping_add(1);
        older_ticket
    }

    /// Prefetches the row of the oldest run, and the slot after that run.
    #[inline]
    pub(crate) fn warm_oldest(&self) {
        let slot = self.after_head(self.slots[self.head].followers as usize);
        prefetch(&self.rows[slot]);
        prefetch_item(&self.slots, slot + 1);
    }

    /// Removes the oldest.
    pub fn pop(&mut self) -> Option<Waiting<W>> {
        self.pop_run(1).map(|(waiting, _)| waiting)
    }

    /// Removes the oldest, and more of its run, up to `most` in all. Returns the oldest, and their number.
    #[inline(always)]
    pub(crate) fn pop_run(&mut self, most: u32) -> Option<(Waiting<W>, u32)> {
        // A run shares one row, which lies with its last request, and so has that one's key, id and body.
        let Slot { tx, body, followers, .. } = self.slots[self.head];
        let slot = self.after_head(followers as usize);
        let count = most.min(followers + 1);
        self.len = self.len.checked_sub(count as usize)?;
        if let Some(row) = self.rows.get(slot + AHEAD) {
            prefetch(row);
        }
        self.head = if self.len == 0 { 0 } else { self.after_head(count as usize) };
        self.oldest_ticket = self.oldest_ticket.wrapping_add(count);
        let Row { waiting, .. } = self.rows[slot].as_ref()?;
        Some((Waiting { key: waiting.key.back(followers), tx, body, ..*waiting }, count))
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
        let mut table = InFlight::<u64>::new(4_096, 5);
        let mut filled = vec![0; 8_192];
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
        let mut table = InFlight::new(23, 5);
        let mut plain = VecDeque::new();
        let mut next = 1;
        let mut random = fastrand::Rng::with_seed(1);
        for step in 0..3_000 {
            if table.push(Waiting { key: key(next), tx: tx(next), ..waiting(step) }) {
                let more = table.room_after(key(next), random.usize(0..9));
                let mut bytes = [[0; 22]; 8];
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
                let Some((first, count)) = table.pop_run(random.u32(1..9)) else { break };
                assert_eq!(first.tx, tx(first.key.request.get()));
                let popped = (first.key.request.get()..).take(count as usize).map(|n| (n, first.waiter.unwrap()));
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
            table.oldest_ticket = u32::MAX - 20;
            table.index = stale.into();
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
