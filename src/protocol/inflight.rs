//! The requests that this server has stamped but not yet delivered, each with the waiter for its answer.
//!
//! **Why.** A retry of a request in flight must not be stamped again (one copy per server is enough), but the answer
//! must go to the newest attempt. A server delivers its own entries in the order it stamped them, so a queue parallel
//! to its stream finds each waiter without a look-up.
//! **Invariants**: an entry of the own stream and its waiter leave together, first in, first out.
//! **Limits**: the capacity is fixed at construction. When the table is full, requests are refused as `overloaded`.
//! **Not here**: whether a request was answered before (the ledger knows).
use super::ledger::hash::TableHasher;
use super::{Principal, RequestNo, SessionId, TxId};
use crate::flow::shares::Share;
use alloc::boxed::Box;
use alloc::vec;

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

/// One request under way.
#[derive(Clone, Copy, Debug)]
pub struct Waiting<W> {
    /// Which request.
    pub key: RequestKey,
    /// Its transaction.
    pub tx: TxId,
    /// A digest of the transaction and participants, to detect a retry with different content.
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

const NONE: u32 = u32::MAX;

/// The requests in flight, as a hash table and a FIFO queue.
#[derive(Debug)]
pub struct Inflight<W> {
    /// The requests. The most recently freed slot is reused first, so few slots are used and they stay in the cache.
    slots: Box<[Option<Waiting<W>>]>,
    /// A stack of free slots.
    free: Box<[u32]>,
    free_len: usize,
    /// A ring of slot indices, in the order the entries were stamped.
    queue: Box<[u32]>,
    /// A hash index of the slots, with open addressing and backward-shift deletion.
    index: Box<[u32]>,
    head: usize,
    len: usize,
    /// Seeded: a client names its sessions and numbers its requests, and must not be able to make them meet in one bucket.
    places: TableHasher,
}

impl<W: Copy> Inflight<W> {
    /// Creates a table for `most` requests (at least 1), hashed with `seed`. Allocates all its memory here.
    #[must_use]
    pub fn new(most: usize, seed: u64) -> Self {
        let most = most.clamp(1, 1 << 24);
        Self {
            slots: vec![None; most].into_boxed_slice(),
            free: (0..most).rev().map(|place| u32::try_from(place).unwrap_or(NONE)).collect(),
            free_len: most,
            queue: vec![NONE; most].into_boxed_slice(),
            index: vec![NONE; (most * 2).next_power_of_two()].into_boxed_slice(),
            head: 0,
            len: 0,
            places: TableHasher::new(seed),
        }
    }

    /// Memory that a table for `most` requests takes.
    #[must_use]
    pub fn memory(most: usize) -> usize {
        most * (size_of::<Option<Waiting<W>>>() + 8) + (most * 2).next_power_of_two() * 4
    }

    /// How many are under way.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Nothing is under way.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// No room for another.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len == self.slots.len()
    }

    /// The queue index at a given distance from the head, computed without a division.
    fn after_head(&self, steps: usize) -> usize {
        let at = self.head + steps;
        at.checked_sub(self.queue.len()).unwrap_or(at)
    }

    fn mask(&self) -> usize {
        self.index.len() - 1
    }

    #[inline(always)]
    fn bucket(&self, key: &RequestKey) -> usize {
        self.places.request(key.principal, key.session, key.request) as usize & self.mask()
    }

    fn at(&self, bucket: usize) -> Option<&Waiting<W>> {
        let place = self.index[bucket];
        if place == NONE { None } else { self.slots[place as usize].as_ref() }
    }

    #[inline(always)]
    fn find_bucket(&self, key: &RequestKey) -> Option<usize> {
        let mut bucket = self.bucket(key);
        while let Some(waiting) = self.at(bucket) {
            if waiting.key == *key {
                return Some(bucket);
            }
            bucket = (bucket + 1) & self.mask();
        }
        None
    }

    /// Finds the request in flight with this key.
    #[inline(always)]
    pub fn find(&mut self, key: &RequestKey) -> Option<&mut Waiting<W>> {
        let bucket = self.find_bucket(key)?;
        let place = self.index[bucket];
        self.slots[place as usize].as_mut()
    }

    /// Appends a newly stamped request. Returns false if the table is full. The key must not be in the table already.
    #[inline(always)]
    pub fn push(&mut self, waiting: Waiting<W>) -> bool {
        if self.is_full() {
            return false;
        }
        self.free_len -= 1;
        let place = self.free[self.free_len];
        let mut bucket = self.bucket(&waiting.key);
        while self.index[bucket] != NONE {
            bucket = (bucket + 1) & self.mask();
        }
        self.index[bucket] = place;
        self.slots[place as usize] = Some(waiting);
        let tail = self.after_head(self.len);
        self.queue[tail] = place;
        self.len += 1;
        true
    }

    /// Removes the oldest, when its entry is delivered.
    #[inline(always)]
    pub fn pop(&mut self) -> Option<Waiting<W>> {
        if self.len == 0 {
            return None;
        }
        let place = self.queue[self.head];
        let home = self.bucket(&self.slots[place as usize].as_ref()?.key);
        self.forget(home, place);
        self.free[self.free_len] = place;
        self.free_len += 1;
        self.head = self.after_head(1);
        self.len -= 1;
        self.slots[place as usize].take()
    }

    /// Takes a place out of the index; the search begins at `bucket`.
    fn forget(&mut self, mut bucket: usize, place: u32) {
        while self.index[bucket] != place {
            if self.index[bucket] == NONE {
                return;
            }
            bucket = (bucket + 1) & self.mask();
        }
        self.vacate(bucket);
    }

    /// Empties a bucket, and shifts back the elements that the hole would make unreachable.
    fn vacate(&mut self, bucket: usize) {
        let mut hole = bucket;
        let mut next = (bucket + 1) & self.mask();
        while let Some(waiting) = self.at(next) {
            let home = self.bucket(&waiting.key);
            // Compare probe distances: an element may move back unless the hole is before its home bucket.
            if (next.wrapping_sub(home) & self.mask()) >= (next.wrapping_sub(hole) & self.mask()) {
                self.index[hole] = self.index[next];
                hole = next;
            }
            next = (next + 1) & self.mask();
        }
        self.index[hole] = NONE;
    }
}

#[cfg(test)]
mod tests {
    use super::super::Timestamp;
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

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
        let mut table = Inflight::new(4_096, 5);
        for n in 1..=2_048_u64 {
            let nonce = n.wrapping_mul(0xA076_1D64_78BD_642F);
            let key = RequestKey { session: SessionId { nonce, ..SessionId::default() }, ..waiting(n).key };
            assert!(table.push(Waiting { key, ..waiting(n) }));
            let past_home = table.find_bucket(&key).unwrap().wrapping_sub(table.bucket(&key)) & table.mask();
            assert!(past_home < 64, "request {n} lies {past_home} buckets past its own");
        }
    }

    proptest! {
        #[test]
        fn finds_what_a_queue_holds_and_nothing_else(steps in prop::collection::vec(0_u8..3, 1..400)) {
            let mut table = Inflight::new(13, 5);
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
