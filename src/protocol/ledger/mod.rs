//! The ledger derives order numbers, answers to retries, sequences and histories from the delivered entries alone.
//!
//! **Why here.** Every server feeds its ledger the same entries in the same order, so all give the same answers without
//! further messages. The ledger's only time is the entries' time stamps. It is deterministic: a table's seed affects
//! only where rows are stored.
//!
//! **An entry passes these steps in order.** The first that yields an outcome decides, and only the last uses a number:
//! 1. Content: request number from 1, 1 to 64 distinct participants. Else `malformed`, and the session is not touched.
//! 2. Session: an existing session must belong to this principal (else `session_unknown`). A new one is created if it
//!    is young enough (else `session_unknown`) and there is room (else `sessions_full`). The session now counts as
//!    used, whatever the outcome.
//! 3. Window: a request number below the window gets `window_exceeded`. An answered number in the window gets the same
//!    answer (`Repeated`) for the same transaction and participants, `request_differs` for others, and
//!    `window_exceeded` if its record is past retention. A refused number gets the same refusal for the same body, and
//!    is evaluated afresh for another body. A slot remembers only the last refusal.
//! 4. Transaction: if it has a retained record, that is the answer (`Repeated`). If the participants or their order
//!    differ, the outcome is `tx_differs`. If only its id is remembered, or may have been forgotten (`once`), it is
//!    `window_exceeded`. The session remembers each of these outcomes.
//! 5. Participants: room for all new ones, within the principal's share (`quota`), else `participants_full`, remembered.
//! 6. The entry gets the next order number, and the next sequence number of each participant.
//!
//! Without a session, a refusal cannot be remembered, and need not be. A session that was too old stays too old.
//! `sessions_full`, and `session_unknown` for a session too far in the future, are temporary, so a retry may succeed.
//!
//! **Invariants**, asserted in release: stamps rise from delivery to delivery; order numbers and sequences are dense;
//! a request has at most one number, and so has a transaction, within retention or under R-ONCE.
//! **Limits**: [`Limits`], all allocated by [`Ledger::new`]. Tables grow only through an entry that raises a limit
//! (`force`).
//! **Reading**: [`Ledger::page`] returns a transaction's record, a participant's sequence, or the order.
//! [`Ledger::begin_snapshot`] copies the ledger to a server that has none. [`Overlay::foresee`] predicts the outcomes
//! of the next entries.
//! **Not here**: bytes of answers (`wire`), when an entry is delivered.

use alloc::boxed::Box;

use crate::types::{NodeId, OrderNo, ParticipantSeq, Principal, Refusal, RequestNo, SessionId, Span, Timestamp, TxId};
/// A delivered request, in the form in which a stream stores it.
pub use crate::wire::frame::EntryView as Entry;
use crate::wire::frame::{IdShare, Since};

pub(crate) mod hash;
mod idempotency;
mod index;
mod limits;
mod limits_in_force;
mod lru;
mod participants;
mod queries;
mod quota;
mod records;
mod session_tombstones;
mod sessions;
mod simd;
mod snapshot;
mod speculation;
mod tx_index;

pub use crate::types::{Participants, ParticipantsError, ParticipantsIter};
pub use limits::{Limits, LimitsError, ROWS_MAX};
pub use queries::{Filled, PAGE_RECORDS_MAX};
pub use records::{History, Part, Record, RecordParts};
pub use snapshot::{Overtaken, Snapshot, SnapshotError, Taking};
pub use speculation::{Foreseen, Overlay};

use self::hash::TableHasher;
use self::participants::Nodes;
use self::quota::Quota;
use self::records::{Records, Spare};
use self::sessions::{RequestOutcome, Sessions};
#[cfg(target_arch = "x86_64")]
use self::simd::Avx2;
use self::simd::{Plain, Search};

/// How far a session's creation time may be ahead of ledger time. It comes from a server's clock, not from the ledger.
pub const CREATED_AHEAD_MAX: Span = Span::secs(1);
/// How many of the last prefix hashes are kept for comparison with other servers.
pub const HASHES_KEPT: usize = 1024;

/// Up to this many sessions fit a cache of half a megabyte, so prefetching them gains nothing.
const CACHED_SESSIONS: usize = 256;
/// Stands for any number of participants.
const ANY: usize = 0;
const HASHES_MASK: u64 = HASHES_KEPT as u64 - 1;
const HASH_OF_NOTHING: u64 = 0x6F72_6461_696E;
const _: () = assert!(HASHES_KEPT.is_power_of_two());

/// What became of a delivered entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has got this number, the next one.
    Numbered(OrderNo),
    /// The request, or its transaction, had a place already: that record is the answer. No number was used.
    Repeated(OrderNo),
    /// No number, no sequence. Final for this body, unless it is `sessions_full` or a session too far ahead.
    Refused(Refusal),
}

/// What a ledger already knows of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// That record is the answer.
    Answered(OrderNo),
    /// It can not be numbered any more: delivering it would refuse it, now and later.
    Refused(Refusal),
    /// The outcome is unknown until the request is ordered.
    Unknown,
}

/// What a ledger has counted since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Entries delivered: the sum of the next three, of the refusals, and of the ends of sessions.
    pub delivered: u64,
    /// Entries that got a number.
    pub numbered: u64,
    /// Entries whose request was answered before.
    pub requests_repeated: u64,
    /// Entries whose transaction had a place under another request.
    pub txs_repeated: u64,
    /// Entries refused, by [`Refusal::code`] less one.
    pub refused: [u64; Refusal::ALL.len()],
    /// Records dropped at the end of retention.
    pub records_dropped: u64,
}

/// The ledger of one server. See the module for what it does with an entry.
#[derive(Debug)]
pub struct Ledger {
    /// The limits in force, the capacity of the tables, and the limits given at construction.
    limits: Limits,
    room: Limits,
    configured: Limits,
    places: TableHasher,
    sessions: Sessions,
    nodes: Nodes,
    quota: Quota,
    records: Records,
    /// The number that the entry being delivered names.
    since: Since,
    hash: u64,
    hashes: Box<[u64; HASHES_KEPT]>,
    /// Hashes from this number on are known.
    hashes_from: OrderNo,
    time: Timestamp,
    counters: Counters,
    /// Snapshots begun here.
    snapshots: u64,
    #[cfg(target_arch = "x86_64")]
    avx2: Option<Avx2>,
    #[cfg(test)]
    forget_duplicates: bool,
}

impl Ledger {
    /// An empty ledger: no number given, everything allocated.
    ///
    /// # Panics
    /// If the limits do not pass [`Limits::check`].
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self::seeded(limits, 0)
    }

    /// Like [`Ledger::new`], with a hash seed that keeps clients from causing collisions in the tables. Nothing else
    /// depends on `seed`, and each server has a different one.
    ///
    /// # Panics
    /// If the limits do not pass [`Limits::check`].
    #[must_use]
    pub fn seeded(limits: Limits, seed: u64) -> Self {
        if let Err(error) = limits.check() {
            panic!("{error}");
        }
        Self::with_places(limits, TableHasher::new(seed))
    }

    fn with_places(limits: Limits, places: TableHasher) -> Self {
        let mut hashes = Box::new([0; HASHES_KEPT]);
        hashes[0] = HASH_OF_NOTHING;
        Self {
            limits,
            room: limits,
            configured: limits,
            places,
            sessions: Sessions::new(&limits, places),
            nodes: Nodes::growing(limits.participants, places),
            quota: Quota::new(),
            records: Records::new(limits.retain_entries, limits.retain_parts, Spare::Eighth, places),
            since: Since::default(),
            hash: HASH_OF_NOTHING,
            hashes,
            hashes_from: OrderNo::new(0),
            time: Timestamp::new(0),
            counters: Counters::default(),
            snapshots: 0,
            #[cfg(target_arch = "x86_64")]
            avx2: Avx2::detect(),
            #[cfg(test)]
            forget_duplicates: false,
        }
    }

    /// Takes the next entry of the total order (R-DELIVER).
    ///
    /// # Panics
    /// If the entry's time stamp is below the previous one: the order can no longer be trusted, so the server must
    /// stop. (Equal time stamps come from different servers; the merge asserts their order.)
    pub fn deliver(&mut self, entry: &Entry<'_>) -> Outcome {
        self.deliver_with(entry, IdShare::ALL)
    }

    /// As [`Ledger::deliver`], for an entry whose frame limits its principal to `share` of the participant ids.
    ///
    /// # Panics
    /// As [`Ledger::deliver`].
    #[inline(always)]
    pub fn deliver_with(&mut self, entry: &Entry<'_>, share: IdShare) -> Outcome {
        assert!(entry.ts >= self.time, "delivered {} after {}", entry.ts, self.time);
        self.time = entry.ts;
        self.counters.delivered = self.counters.delivered.wrapping_add(1);
        if self.quota.is_in_force() == (share == IdShare::ALL) {
            self.switch_quota(share);
        }
        match entry.participants.len() {
            1 => self.evaluate_with::<1>(entry, share),
            2 => self.evaluate_with::<2>(entry, share),
            3 => self.evaluate_with::<3>(entry, share),
            _ => self.evaluate_with::<ANY>(entry, share),
        }
    }

    /// Delivers an entry that ends a session. Its slot is freed at once, and later copies of its requests are refused
    /// (`session_unknown`).
    ///
    /// # Panics
    /// As [`Ledger::deliver`].
    pub fn end_session(&mut self, ts: Timestamp, principal: Principal, session: SessionId) {
        assert!(ts >= self.time, "delivered {ts} after {}", self.time);
        self.time = ts;
        self.counters.delivered += 1;
        self.sessions.end(principal, session, ts);
    }

    /// Delivers an entry that forgets idle participants: those named neither in a record after `through` nor in a
    /// retained record. Their sequences restart at 1. Returns their number.
    ///
    /// # Panics
    /// As [`Ledger::deliver`].
    pub fn forget_idle(&mut self, ts: Timestamp, through: OrderNo) -> u64 {
        assert!(ts >= self.time, "delivered {ts} after {}", self.time);
        self.time = ts;
        self.counters.delivered += 1;
        let (before, through) = (self.nodes.len(), through.min(OrderNo::new(self.retained_from().get() - 1)));
        self.quota.forget(&mut self.nodes, through);
        let forgotten = before - self.nodes.len();
        // Rows have moved, so a snapshot that is being given is overtaken.
        self.snapshots += u64::from(forgotten > 0);
        forgotten as u64
    }

    /// Prefetches the memory that [`Ledger::deliver`] will read for these entries. Affects only speed.
    ///
    /// A ledger is larger than the caches, so each entry costs several cache misses in a row. Prefetching lets the
    /// processor overlap the misses of the next few entries.
    #[inline]
    pub fn warm<'a>(&self, entries: impl Iterator<Item = Entry<'a>> + Clone) {
        entries.clone().for_each(|entry| self.records.warm(entry.tx));
        if self.nodes.is_spread() {
            entries.clone().for_each(|entry| self.nodes.warm(entry.participants));
        }
        if self.sessions.len() > CACHED_SESSIONS {
            entries.for_each(|entry| self.sessions.warm(entry.session, entry.request));
        }
    }

    /// Looks up a request's known outcome, so that a server need not order it again. Changes nothing.
    ///
    /// Returns only outcomes remembered for this same request. A transaction that got its place under another request
    /// is [`Lookup::Unknown`]. The request must be ordered so that its session remembers the answer; otherwise it could
    /// get a new number once the record is past retention.
    #[must_use]
    #[inline]
    pub fn lookup(
        &self,
        principal: Principal,
        session: SessionId,
        request: RequestNo,
        tx: TxId,
        participants: Participants<'_>,
    ) -> Lookup {
        if request.get() == 0 || participants.check().is_err() {
            return Lookup::Refused(Refusal::Malformed);
        }
        let row = match self.sessions.find(principal, session) {
            Some(Ok(row)) => row,
            Some(Err(refusal)) => return Lookup::Refused(refusal),
            None if self.sessions.too_old(session.created, self.time) || self.sessions.has_ended(session) => {
                return Lookup::Refused(Refusal::SessionUnknown);
            }
            None => return Lookup::Unknown,
        };
        match self.recall(row, request, tx, participants) {
            Some(Ok(order)) => Lookup::Answered(order),
            Some(Err(refusal)) => Lookup::Refused(refusal),
            None => Lookup::Unknown,
        }
    }

    /// Whether this session exists and belongs to this principal.
    #[must_use]
    pub fn has_session(&self, principal: Principal, session: SessionId) -> bool {
        matches!(self.sessions.find(principal, session), Some(Ok(_)))
    }

    /// Whether the client has ended this session, and it is still young enough to be created again.
    pub(super) fn has_ended(&self, session: SessionId) -> bool {
        self.sessions.has_ended(session)
    }

    /// The record of an order number: `None` if there is none yet, or none any more.
    #[must_use]
    #[inline]
    pub fn record(&self, order: OrderNo) -> Option<Record<'_>> {
        self.records.record(order)
    }

    /// The participant's transactions before `part`, newest first: at most `depth`, and only within retention.
    #[must_use]
    #[inline]
    pub fn history(&self, part: Part, depth: usize) -> History<'_> {
        History::new(&self.records, part, depth)
    }

    /// The number of a transaction, while its record is retained.
    #[must_use]
    pub fn by_tx(&self, tx: TxId) -> Option<OrderNo> {
        self.records.find(tx).filter(|order| *order >= self.retained_from())
    }

    /// A participant's latest sequence number, and the order number of its record (which may be past retention).
    #[must_use]
    pub fn participant(&self, id: NodeId) -> Option<(ParticipantSeq, OrderNo)> {
        self.nodes.stand(id).map(|stand| (stand.seq, stand.last.order()))
    }

    /// How many entries were delivered, duplicates and refused ones included (`pos`).
    #[must_use]
    pub const fn delivered(&self) -> u64 {
        self.counters.delivered
    }

    /// The last number given (`N`); zero before the first.
    #[must_use]
    pub const fn last_order(&self) -> OrderNo {
        self.records.last()
    }

    /// The oldest number whose record is retained; one past [`Ledger::last_order`] if none is.
    #[must_use]
    pub const fn retained_from(&self) -> OrderNo {
        self.records.first()
    }

    /// Hash of all records so far: equal at equal `N`, or one of the servers is wrong.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// The hash when `order` was the last number, for the last [`HASHES_KEPT`] of them that were given here.
    #[must_use]
    pub fn hash_at(&self, order: OrderNo) -> Option<u64> {
        let back = self.last_order().get().checked_sub(order.get())?;
        (back <= HASHES_MASK && order >= self.hashes_from).then(|| self.hashes[hash_place(order)])
    }

    /// Ledger time: the stamp of the last entry delivered.
    #[must_use]
    pub const fn time(&self) -> Timestamp {
        self.time
    }

    /// Whether ledgers use vector instructions on this processor.
    #[must_use]
    pub fn has_vector_step() -> bool {
        #[cfg(target_arch = "x86_64")]
        return Avx2::detect().is_some();
        #[cfg(not(target_arch = "x86_64"))]
        false
    }

    /// How many sessions there are.
    #[must_use]
    pub const fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// How many sessions could not be evicted at `now`: in all, and of the principal that has the most.
    pub(crate) fn sessions_in_use(&self, now: Timestamp) -> (usize, usize) {
        self.sessions.in_use(now.max(self.time()))
    }

    /// The most participant ids that one principal has introduced, and how many it may have with this share.
    pub(crate) fn largest_quota(&self, share: IdShare) -> (usize, usize) {
        let (held, free) = (self.quota.largest(), self.limits().participants.saturating_sub(self.nodes.len()));
        (held, held + share.room(held, free))
    }

    /// How many sessions were evicted.
    #[must_use]
    pub const fn sessions_evicted(&self) -> u64 {
        self.sessions.evicted()
    }

    /// How many participants there are.
    #[must_use]
    pub fn participants_len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether a quota of participant ids applied to the last request.
    #[must_use]
    pub const fn has_quota(&self) -> bool {
        self.quota.is_in_force()
    }

    /// How many records are retained.
    #[must_use]
    pub const fn records_len(&self) -> usize {
        self.records.len()
    }

    /// What has been counted.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.counters
    }

    /// Planted fault of scenario S27: from now on every copy of a request gets a number.
    #[cfg(test)]
    pub fn plant_forget_duplicates(&mut self, planted: bool) {
        self.forget_duplicates = planted;
    }

    /// Planted fault of scenario S50.
    #[cfg(test)]
    pub const fn plant_forget_ends(&mut self, planted: bool) {
        self.sessions.plant_forget_ends(planted);
    }

    #[cfg(test)]
    const fn forgets_duplicates(&self) -> bool {
        self.forget_duplicates
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "the same call as under cfg(test)")]
    const fn forgets_duplicates(&self) -> bool {
        false
    }

    #[cold]
    fn switch_quota(&mut self, share: IdShare) {
        if self.quota.follow(share) {
            self.nodes.disown_all();
        }
    }

    /// Evaluates an entry with the best code for this processor.
    #[inline(always)]
    fn evaluate_with<const PARTICIPANTS: usize>(&mut self, entry: &Entry<'_>, share: IdShare) -> Outcome {
        #[cfg(target_arch = "x86_64")]
        if let Some(avx2) = self.avx2 {
            #[expect(unsafe_code, reason = "code for instructions that not every processor has")]
            // SAFETY: `avx2` proves that this processor has them.
            return unsafe { self.evaluate_avx2::<PARTICIPANTS>(avx2, entry, share) };
        }
        self.evaluate_plain::<PARTICIPANTS>(entry, share)
    }

    #[inline(never)]
    fn evaluate_plain<const PARTICIPANTS: usize>(&mut self, entry: &Entry<'_>, share: IdShare) -> Outcome {
        self.evaluate_and_count::<PARTICIPANTS>(Plain, entry, share)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2,bmi1,bmi2")]
    fn evaluate_avx2<const PARTICIPANTS: usize>(&mut self, way: Avx2, entry: &Entry<'_>, share: IdShare) -> Outcome {
        self.evaluate_and_count::<PARTICIPANTS>(way, entry, share)
    }

    #[inline(always)]
    fn evaluate_and_count<const PARTICIPANTS: usize>(
        &mut self,
        way: impl Search,
        entry: &Entry<'_>,
        share: IdShare,
    ) -> Outcome {
        // Where the compiler knows the length, it unrolls the loops over participants.
        assert!(PARTICIPANTS == ANY || entry.participants.len() == PARTICIPANTS);
        let outcome = self.evaluate(way, entry, share);
        if let Outcome::Refused(refusal) = outcome {
            core::hint::cold_path();
            self.counters.refused[usize::from(refusal.code()) - 1] += 1;
        }
        outcome
    }

    /// Steps 1 to 3 of the module's list.
    #[inline(always)]
    fn evaluate(&mut self, way: impl Search, entry: &Entry<'_>, share: IdShare) -> Outcome {
        if entry.request.get() == 0 || entry.participants.check().is_err() {
            return Outcome::Refused(Refusal::Malformed);
        }
        let row = match self.sessions.enter(entry.principal, entry.session, entry.ts, self.counters.delivered) {
            Ok(row) => row,
            Err(refusal) => return Outcome::Refused(refusal),
        };
        if self.sessions.is_new(row, entry.request) {
            self.place_and_remember(way, row, entry, share)
        } else {
            self.evaluate_earlier(row, entry, share)
        }
    }

    /// Step 3 for a request that is not its session's newest.
    #[inline(never)]
    fn evaluate_earlier(&mut self, row: u32, entry: &Entry<'_>, share: IdShare) -> Outcome {
        match self.recall_earlier(row, entry.request, entry.tx, entry.participants) {
            Some(Ok(order)) => {
                self.counters.requests_repeated += 1;
                Outcome::Repeated(order)
            }
            Some(Err(refusal)) => Outcome::Refused(refusal),
            None => self.place_and_remember(Plain, row, entry, share),
        }
    }

    #[inline(always)]
    fn place_and_remember(&mut self, way: impl Search, row: u32, entry: &Entry<'_>, share: IdShare) -> Outcome {
        let outcome = self.place(way, entry, share);
        let memory = match outcome {
            Outcome::Numbered(order) | Outcome::Repeated(order) => RequestOutcome::Answered(order),
            Outcome::Refused(refusal) => RequestOutcome::Refused(refusal, hash::body(entry.tx, entry.participants)),
        };
        self.sessions.remember(row, entry.request, memory);
        outcome
    }

    /// The outcome that the session remembers for a request; `None` if it must be evaluated afresh. Changes nothing.
    #[inline(always)]
    fn recall(
        &self,
        row: u32,
        request: RequestNo,
        tx: TxId,
        participants: Participants<'_>,
    ) -> Option<Result<OrderNo, Refusal>> {
        if self.sessions.is_new(row, request) { None } else { self.recall_earlier(row, request, tx, participants) }
    }

    #[inline(never)]
    fn recall_earlier(
        &self,
        row: u32,
        request: RequestNo,
        tx: TxId,
        participants: Participants<'_>,
    ) -> Option<Result<OrderNo, Refusal>> {
        match self.sessions.recall(row, request) {
            RequestOutcome::Open => None,
            RequestOutcome::TooOld => Some(Err(Refusal::WindowExceeded)),
            RequestOutcome::Answered(_) if self.forgets_duplicates() => None,
            RequestOutcome::Answered(order) => Some(match self.records.record(order) {
                None => Err(Refusal::WindowExceeded),
                Some(record) if record.answers(tx, participants) => Ok(order),
                Some(_) => Err(Refusal::RequestDiffers),
            }),
            RequestOutcome::Refused(refusal, body) => (hash::body(tx, participants) == body).then_some(Err(refusal)),
        }
    }

    /// Steps 4 to 6 of the module's list.
    #[inline(always)]
    fn place(&mut self, way: impl Search, entry: &Entry<'_>, share: IdShare) -> Outcome {
        let tx = self.records.hashed(entry.tx);
        let known = if self.forgets_duplicates() { None } else { self.records.find_hashed(way, tx) };
        if let Some(order) = known {
            let Some(record) = self.records.record(order) else { return Outcome::Refused(Refusal::WindowExceeded) };
            if !record.answers(entry.tx, entry.participants) {
                return Outcome::Refused(Refusal::TxDiffers);
            }
            self.counters.txs_repeated += 1;
            return Outcome::Repeated(order);
        }
        if self.may_have_forgotten() {
            return Outcome::Refused(Refusal::WindowExceeded);
        }
        let found = self.nodes.find_all(entry.participants);
        if found.new > 0 && !self.take_ids(entry.principal, share, found.new) {
            return Outcome::Refused(Refusal::ParticipantsFull);
        }
        let order = self.records.last().next();
        let mut digest = head_hash(self.hash, order, entry);
        let nodes = &mut self.nodes;
        let dropped = self.records.append(
            entry.ts,
            tx,
            entry.participants,
            #[inline(always)]
            |place, id| {
                let part = nodes.advance(&found, place, id, order);
                digest = hash::fold(hash::fold(digest, u64::from(id.get())), part.seq.get());
                part
            },
        );
        if found.new > 0 {
            self.nodes.own_new(entry.participants, self.quota.owner(entry.principal));
            // If rows have moved, a snapshot that is being given is overtaken.
            self.snapshots += u64::from(self.nodes.spread());
        }
        self.hash = digest;
        self.hashes[hash_place(order)] = digest;
        self.counters.records_dropped = self.counters.records_dropped.wrapping_add(dropped);
        self.counters.numbered = self.counters.numbered.wrapping_add(1);
        Outcome::Numbered(order)
    }

    /// Counts `new` participant ids for a principal, unless they exceed the table or its share.
    #[cold]
    fn take_ids(&mut self, principal: Principal, share: IdShare, new: u8) -> bool {
        usize::from(new) <= self.nodes.room() && self.quota.take(principal, share, new, self.nodes.room())
    }
}

/// The prefix hash goes over number, stamp, principal, session, request, transaction; then id and sequence number of
/// each participant, in their order.
#[inline(always)]
fn head_hash(before: u64, order: OrderNo, entry: &Entry<'_>) -> u64 {
    let [one, two] = hash::tx_words(entry.tx);
    let words = [
        order.get(),
        entry.ts.get(),
        entry.principal.get(),
        entry.session.created.get(),
        entry.session.nonce,
        entry.request.get(),
        one,
        two,
    ];
    words.into_iter().fold(before, hash::fold)
}

const fn hash_place(order: OrderNo) -> usize {
    (order.get() & HASHES_MASK) as usize
}

#[doc(hidden)]
pub use RecordParts as Parts;

#[cfg(test)]
mod tests {
    use super::*;

    /// Few transactions and a short retention, so that many entries repeat a transaction or differ from it.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_plain_step_and_this_processors_give_the_same_order() {
        let limits = Limits { retain_entries: 200, retain_parts: 500, ..Limits::laptop() };
        let (mut best, mut plain) = (Ledger::new(limits), Ledger { avx2: None, ..Ledger::new(limits) });
        let mut random = fastrand::Rng::with_seed(3);
        for number in 1..=50_000 {
            let tx = random.u32(..600);
            let ids = [0, 1, 2, 3, 4].map(|place| (place * 10 + tx % 10_u32).to_le_bytes());
            let entry = Entry {
                ts: Timestamp::new(number),
                principal: Principal::new(1),
                session: SessionId { created: Timestamp::new(1), nonce: random.u64(..3) },
                request: RequestNo::new(number),
                tx: TxId::new(u128::from(tx).to_le_bytes()),
                participants: Participants::held(&ids[..random.usize(1..=ids.len())]),
            };
            assert_eq!((best.deliver(&entry), best.hash()), (plain.deliver(&entry), plain.hash()));
        }
        assert!(best.counters().txs_repeated > 1_000 && best.counters().records_dropped > 1_000);
    }

    /// S27's planted fault: with "drops duplicates" removed, the second copy of a request gets a number of its own.
    #[test]
    fn s27_planted_a_copy_is_numbered_again() {
        let ids = [[1, 0, 0, 0]];
        let entry = |ts| Entry {
            ts: Timestamp::new(ts),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(7),
            tx: TxId::new([7; 16]),
            participants: Participants::held(&ids),
        };
        for (planted, second) in
            [(false, Outcome::Repeated(OrderNo::new(1))), (true, Outcome::Numbered(OrderNo::new(2)))]
        {
            let mut ledger = Ledger::new(Limits::laptop());
            ledger.plant_forget_duplicates(planted);
            assert_eq!(ledger.deliver(&entry(10)), Outcome::Numbered(OrderNo::new(1)));
            assert_eq!(ledger.deliver(&entry(11)), second);
        }
    }
}
