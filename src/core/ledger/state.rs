//! The [`Ledger`] itself: its tables, and the steps that deliver an entry (listed in `lib.rs`).

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use ordain_types::{
    Cause, NodeId, OrderNo, ParticipantSeq, Participants, Principal, Refusal, RequestNo, SessionId, Timestamp, TxId,
    mutate,
};
use ordain_wire::frame::{EntryView as Entry, IdShare, Since, Tail};
use ordain_wire::history::Ancestry;
use ordain_wire::transaction::TRANSACTION_MAX;

use self::verdict::{DetailedOutcome, Why};
use super::data::state::DataState;
use super::hash::{self, Format, Prefix, TableHasher};
use super::limits::Limits;
use super::participants::{self, ParticipantTable};
use super::quota::{self, Quota};
use super::records::{self, History, Part, Record, Records, Spare};
use super::services::Services;
use super::sessions::{self, RequestOutcome, Sessions};
#[cfg(target_arch = "x86_64")]
use super::simd::Avx2;
use super::tx_index::{Scalar, Search};

mod harness;
mod replay;
mod run;
pub(super) mod verdict;

/// How many of the last prefix hashes are kept for comparison with other servers.
pub const HASHES_KEPT: usize = 1024;

/// Up to this many sessions fit a cache of half a megabyte, so prefetching them gains nothing.
const CACHED_SESSIONS: usize = 256;
const HASHES_MASK: u64 = HASHES_KEPT as u64 - 1;
pub(super) const INITIAL_HASH: u64 = 0x6F72_6461_696E;
const _: () = assert!(HASHES_KEPT.is_power_of_two());

/// What a ledger has counted since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Entries delivered: the sum of the next three without decisions, of the refusals, and of the ends of sessions.
    pub delivered: u64,
    /// Entries that got a number, and the decisions that the ledger has appended.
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

/// The ledger of one server. `lib.rs` lists what it does with an entry.
#[derive(Debug)]
pub struct Ledger {
    /// The limits in force, the capacity of the tables, and the limits given at construction.
    pub(super) limits: Limits,
    pub(super) capacity: Limits,
    pub(super) configured: Limits,
    pub(super) hasher: TableHasher,
    pub(super) sessions: Sessions,
    pub(super) participants: ParticipantTable,
    pub(super) quota: Quota,
    pub(super) records: Records,
    pub(super) data: DataState,
    pub(super) services: Services,
    pub(super) ancestry: Ancestry,
    /// The number that the entry being delivered names.
    pub(super) since: Since,
    pub(super) hash: u64,
    pub(super) hashes: Box<[u64; HASHES_KEPT]>,
    /// Hashes from this number on are known.
    pub(super) hashes_from: OrderNo,
    pub(super) time: Timestamp,
    pub(super) counters: Counters,
    /// Snapshots begun here.
    pub(super) snapshots: u64,
    /// Space for the transaction that is being copied into backlogs, or loaded from a snapshot. It grows when the
    /// ledger allocates for long data.
    pub(super) encoded: Vec<u8>,
    #[cfg(target_arch = "x86_64")]
    avx2: Option<Avx2>,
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
        Self::with_hasher(limits, TableHasher::new(seed))
    }

    /// An empty ledger whose tables are sized for `limits`, which are also the limits in force.
    pub(super) fn with_hasher(limits: Limits, hasher: TableHasher) -> Self {
        let mut hashes = Box::new([0; HASHES_KEPT]);
        hashes[0] = INITIAL_HASH;
        Self {
            limits,
            capacity: limits,
            configured: limits,
            hasher,
            sessions: Sessions::new(&limits, hasher),
            participants: ParticipantTable::growing(limits.participants, hasher),
            quota: Quota::new(),
            records: Records::new(limits.retain_entries, limits.retain_parts, Spare::Eighth, hasher),
            data: DataState::default(),
            services: Services::default(),
            ancestry: Ancestry::default(),
            since: Since::default(),
            hash: INITIAL_HASH,
            hashes,
            hashes_from: OrderNo::new(0),
            time: Timestamp::new(0),
            counters: Counters::default(),
            snapshots: 0,
            encoded: vec![0; TRANSACTION_MAX],
            #[cfg(target_arch = "x86_64")]
            avx2: Avx2::detect(),
        }
    }

    /// Counts an entry that is no transaction, and advances the ledger's time to it.
    pub(super) fn begin_control_entry(&mut self, ts: Timestamp) {
        assert!(ts >= self.time, "delivered {ts} after {}", self.time);
        self.time = ts;
        self.counters.delivered += 1;
    }

    /// Delivers an entry that ends a session. Its slot is freed at once, and later duplicates of its requests are
    /// refused (`session_unknown`).
    ///
    /// # Panics
    /// If the entry's timestamp is below the previous one. The order can then no longer be trusted.
    pub fn end_session(&mut self, ts: Timestamp, principal: Principal, session: SessionId) {
        self.begin_control_entry(ts);
        self.sessions.end(principal, session, ts);
        if !self.data.backlogs.is_empty() {
            self.data.tick(ts);
        }
    }

    /// Delivers an entry that forgets idle participants: those named neither in a record after `through` nor in a
    /// retained record, unless they are registered or have a role. Their sequences restart at 1. Returns their number.
    ///
    /// # Panics
    /// If the entry's timestamp is below the previous one. The order can then no longer be trusted.
    pub fn forget_idle(&mut self, ts: Timestamp, through: OrderNo) -> u64 {
        self.begin_control_entry(ts);
        let before = self.participants.len();
        let through = through.min(OrderNo::new(self.retained_from().get() - 1));
        let backlogs = &self.data.backlogs;
        let is_needed = |id| backlogs.get(id).is_some() || self.services.needs_sequence(id);
        self.quota.forget(&mut self.participants, |id, last| last <= through && !is_needed(id));
        let forgotten = before - self.participants.len();
        if forgotten > 0 {
            // Rows have moved, so a snapshot that is being sent is overtaken.
            self.snapshots += 1;
        }
        forgotten as u64
    }

    /// Prefetches the memory that delivery will read for these entries. Affects only speed.
    ///
    /// A ledger is larger than the caches, so each entry costs several cache misses in a row. Prefetching lets the
    /// processor overlap the misses of the next few entries.
    #[inline]
    pub fn warm<'a>(&self, entries: impl Iterator<Item = Entry<'a>> + Clone) {
        for entry in entries.clone() {
            self.records.warm(entry.tx);
            self.participants.warm(entry.participants);
        }
        if self.sessions.len() > CACHED_SESSIONS {
            for entry in entries {
                self.sessions.warm(entry.session, entry.request);
            }
        }
    }

    /// Looks up a request's known verdict, so that a server need not order it again. Changes nothing.
    ///
    /// Returns only outcomes remembered for this same request. A transaction that got its place under another request
    /// is unknown. The request must be ordered so that its session remembers the answer; otherwise it could
    /// get a new number once the record is past retention.
    #[inline(always)]
    #[must_use]
    pub fn known(
        &self,
        principal: Principal,
        session: SessionId,
        request: RequestNo,
        tx: TxId,
        participants: Participants<'_>,
        data: &[u8],
    ) -> Option<Result<OrderNo, Why>> {
        if request.get() == 0 || participants.check().is_err() {
            return Some(Err(Refusal::Malformed.into()));
        }
        let row = match self.sessions.find(principal, session) {
            Some(Ok(row)) => row,
            Some(Err(refusal)) => return Some(Err(refusal.into())),
            None if self.sessions.too_old(session.created, self.time) || self.sessions.has_ended(session) => {
                return Some(Err(Refusal::SessionUnknown.into()));
            }
            None => return None,
        };
        if self.sessions.is_new(row, request) {
            return None;
        }
        self.recall_earlier(row, request, tx, participants, data)
    }

    /// Whether this session exists and belongs to this principal.
    #[must_use]
    pub fn has_session(&self, principal: Principal, session: SessionId) -> bool {
        matches!(self.sessions.find(principal, session), Some(Ok(_)))
    }

    /// Whether the client has ended this session, and it is still young enough to be created again.
    #[must_use]
    pub fn has_ended(&self, session: SessionId) -> bool {
        self.sessions.has_ended(session)
    }

    /// The record of an order number: `None` if there is none yet, or none any more.
    #[must_use]
    #[inline]
    pub fn record(&self, order: OrderNo) -> Option<Record<'_>> {
        self.records.record(order)
    }

    /// Every sequence number that was given from `order` on, oldest first; `None` unless that record is retained.
    #[must_use]
    #[inline]
    pub fn sequences_from(&self, order: OrderNo) -> Option<impl Iterator<Item = (NodeId, ParticipantSeq)>> {
        Some(self.records.parts_from(order)?.map(|part| (part.id, part.seq)))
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
        self.participants.sequence_end(id).map(|end| (end.seq, end.last.order()))
    }

    /// How many entries were delivered, duplicates and refused ones included (`pos`).
    #[must_use]
    #[inline]
    pub const fn delivered(&self) -> u64 {
        self.counters.delivered
    }

    /// The last number given (`N`); zero before the first.
    #[must_use]
    #[inline]
    pub const fn last_order(&self) -> OrderNo {
        self.records.last()
    }

    /// The oldest number whose record is retained; one past [`Ledger::last_order`] if none is.
    #[must_use]
    #[inline]
    pub const fn retained_from(&self) -> OrderNo {
        self.records.first()
    }

    /// Hash of all records so far: equal at equal `N`, or one of the servers is wrong.
    #[must_use]
    #[inline]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// The hash when `order` was the last number, for the last [`HASHES_KEPT`] of them that were given here.
    #[must_use]
    #[inline]
    pub fn hash_at(&self, order: OrderNo) -> Option<u64> {
        let back = self.last_order().get().checked_sub(order.get())?;
        (back <= HASHES_MASK && order >= self.hashes_from).then(|| self.hashes[hash_slot(order)])
    }

    /// Ledger time: the stamp of the last entry delivered.
    #[must_use]
    #[inline]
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
    #[inline]
    pub const fn sessions_len(&self) -> usize {
        self.sessions.len()
    }

    /// How many sessions could not be evicted at `now`: in all, and of the principal that has the most.
    #[must_use]
    pub fn sessions_in_use(&self, now: Timestamp) -> (usize, usize) {
        self.sessions.in_use(now.max(self.time()))
    }

    /// The most participant ids that one principal has introduced, and how many it may have with this share.
    #[must_use]
    pub fn largest_quota(&self, share: IdShare) -> (usize, usize) {
        let held = self.quota.largest();
        let free = self.limits().participants.saturating_sub(self.participants.len());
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
        self.participants.len()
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

    #[cold]
    fn switch_quota(&mut self, share: IdShare) {
        if self.quota.follow(share) {
            self.participants.disown_all();
        }
    }

    /// Checks an entry's content, session and request number, and then numbers it or repeats its earlier outcome. The
    /// checks are steps 1 to 3 of the list in `lib.rs`.
    #[inline(always)]
    fn evaluate<'a>(
        &mut self,
        search: impl Search,
        entry: &Entry<'a>,
        data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        format: Format,
    ) -> DetailedOutcome {
        if entry.request.get() == 0 || entry.participants.check().is_err() {
            return DetailedOutcome::Refused(Refusal::Malformed.into());
        }
        let row = match self.sessions.enter(entry.principal, entry.session, entry.ts, self.counters.delivered) {
            Ok(row) => row,
            Err(refusal) => return DetailedOutcome::Refused(refusal.into()),
        };
        if self.sessions.is_new(row, entry.request) {
            if self.is_out_of_turn(row, entry.request) {
                return DetailedOutcome::Refused(Cause::OutOfTurn.into());
            }
            self.number_run(search, row, *entry, data, tail, format)
        } else {
            self.evaluate_earlier(row, entry, format, data)
        }
    }

    /// Step 3 for a request that is not its session's newest.
    #[inline(never)]
    fn evaluate_earlier(&mut self, row: u32, entry: &Entry<'_>, format: Format, data: &[u8]) -> DetailedOutcome {
        match self.recall_earlier(row, entry.request, entry.tx, entry.participants, data) {
            Some(Ok(order)) => {
                self.counters.requests_repeated += 1;
                DetailedOutcome::Repeated(order)
            }
            Some(Err(why)) => DetailedOutcome::Refused(why),
            None => {
                let verdict = self.number(Scalar, entry, format.share, format.prefix(entry), data);
                self.remember(row, entry, data, verdict)
            }
        }
    }

    /// Lets the session in `row` remember a verdict, so that a retry gets the same. Returns the verdict.
    #[inline(always)]
    fn remember(&mut self, row: u32, entry: &Entry<'_>, data: &[u8], verdict: DetailedOutcome) -> DetailedOutcome {
        let remembered = match verdict {
            DetailedOutcome::Numbered(order) | DetailedOutcome::Repeated(order) => RequestOutcome::Answered(order),
            // The backlog is about to get room, so a retry must be evaluated afresh.
            DetailedOutcome::Refused(Why::NoRoomYet { .. }) => return verdict,
            DetailedOutcome::Refused(why) => self.refusal_to_remember(why, entry, data),
        };
        self.sessions.remember(row, entry.request, remembered);
        verdict
    }

    /// R-SENDER: a server may answer the repeat of another principal's transaction with its place. So that refusal must
    /// last only as long as the record, like an answer. The id may get another place later, or the data may be the same.
    #[cold]
    fn refusal_to_remember(&self, why: Why, entry: &Entry<'_>, data: &[u8]) -> RequestOutcome {
        let is_foreign = |order: &OrderNo| self.record(*order).is_some_and(|record| self.is_foreign(record, entry));
        if why == Refusal::TxDiffers.into()
            && !entry.request.is_in_order()
            && let Some(order) = self.by_tx(entry.tx).filter(is_foreign)
        {
            return RequestOutcome::Foreign(order);
        }
        RequestOutcome::Refused(why, hash::body(entry.tx, entry.participants, data))
    }

    /// R-SENDER: whether an entry may not repeat this record, because another principal has sent it.
    #[inline]
    fn is_foreign(&self, record: Record<'_>, entry: &Entry<'_>) -> bool {
        record.is_of_other_than(entry.principal) && self.data.rules.keeps_senders_apart()
    }

    /// The outcome that the session remembers for a request; `None` if it must be evaluated afresh. Changes nothing.
    #[inline(never)]
    fn recall_earlier(
        &self,
        row: u32,
        request: RequestNo,
        tx: TxId,
        participants: Participants<'_>,
        data: &[u8],
    ) -> Option<Result<OrderNo, Why>> {
        // A client that keeps its order numbers its requests in a chain, and begins a new chain after a failure
        // (R-TURN). That overrides the session's window for a request of an earlier chain, or one below the window.
        let in_chain = self.recall_in_chain(row, request, tx, participants, data);
        let outcome = in_chain.unwrap_or(self.sessions.recall(row, request));
        mutate!(LedgerKeepsDuplicates in self.sessions.mutation, if matches!(outcome, RequestOutcome::Answered(_)) => return None);
        match outcome {
            RequestOutcome::Open => None,
            RequestOutcome::TooOld => Some(Err(Refusal::WindowExceeded.into())),
            RequestOutcome::Answered(order) => Some(match self.records.record(order) {
                None => Err(Refusal::WindowExceeded.into()),
                Some(record) if record.matches(tx, participants, data) => Ok(order),
                Some(_) => Err(Refusal::RequestDiffers.into()),
            }),
            RequestOutcome::Foreign(order) => match self.records.record(order) {
                None => Some(Err(Refusal::WindowExceeded.into())),
                Some(record) => (record.tx() == tx).then_some(Err(Refusal::TxDiffers.into())),
            },
            // A refusal holds only for the same body.
            RequestOutcome::Refused(why, body) => (hash::body(tx, participants, data) == body).then_some(Err(why)),
        }
    }

    /// Gives an entry the next order number, unless its transaction has one already or it must be refused. These are
    /// steps 4 to 6 of the list in `lib.rs`.
    #[inline(always)]
    fn number(
        &mut self,
        search: impl Search,
        entry: &Entry<'_>,
        share: IdShare,
        prefix: Prefix,
        data: &[u8],
    ) -> DetailedOutcome {
        let tx = self.records.hashed(entry.tx);
        let known = self.records.find_hashed(search, tx);
        mutate!(LedgerKeepsDuplicates in self.sessions.mutation => let known = None);
        if let Some(order) = known {
            core::hint::cold_path();
            return self.repeat(order, entry, data);
        }
        // This judges the entry's retry token, which `expect` has stored in `self.since`.
        if self.may_have_forgotten() {
            // An earlier attempt may have a place whose id is forgotten, and this would be its second (R-ONCE).
            return DetailedOutcome::Refused(Why::TokenTooOld);
        }
        if self.may_concern_services(entry.participants, data)
            && let Some(why) = self.objection_of_services(entry.participants, data)
        {
            return DetailedOutcome::Refused(why);
        }
        if !self.data.backlogs.is_empty()
            && let Some(why) = self.first_full(entry.participants, data.len())
        {
            return DetailedOutcome::Refused(why);
        }
        let order = self.records.last().next();
        let first_part = self.records.parts_next();
        // `prefix` is the function that extends the running hash of the order: by head, parts and data, in turn.
        let head_digest = prefix.head(self.hash, order, entry);
        // Where the compiler knows the length, it unrolls the loops over participants.
        let unrolled = match entry.participants.len() {
            2 => self.put_known_parts::<2>(entry.participants, order, prefix, head_digest),
            1 => self.put_known_parts::<1>(entry.participants, order, prefix, head_digest),
            3 => self.put_known_parts::<3>(entry.participants, order, prefix, head_digest),
            _ => None,
        };
        let digest = match unrolled {
            // The fast path does not apply. The general path fails only if new participants lack room.
            None => self.put_parts(entry.participants, entry.principal, share, prefix, head_digest),
            Some(digest) => Some(digest),
        };
        let Some(mut digest) = digest else {
            return DetailedOutcome::Refused(Refusal::ParticipantsFull.into());
        };
        // The sequences have advanced, so nothing may refuse the entry from here on.
        let dropped = self.records.put_row(entry.ts, tx, first_part, entry.participants.len());
        debug_assert_eq!(self.records.last(), order, "order numbers are dense");
        self.counters.records_dropped = self.counters.records_dropped.wrapping_add(dropped);
        if !data.is_empty() {
            digest = prefix.data(digest, data);
            self.counters.records_dropped += self.records.attach(entry.principal, data);
        }
        if !self.data.backlogs.is_empty() {
            self.copy_to_backlogs(order);
        }
        self.hash = digest;
        self.hashes[hash_slot(order)] = digest;
        self.counters.numbered = self.counters.numbered.wrapping_add(1);
        DetailedOutcome::Numbered(order)
    }

    /// Step 6 for a transaction that has no request, and that nothing may refuse: a decision, or one from an archive.
    /// The caller has made room for its participants, and copies it into the backlogs.
    pub(super) fn append_without_session(
        &mut self,
        principal: Principal,
        tx: TxId,
        participants: Participants<'_>,
        data: &[u8],
    ) {
        let ts = self.time;
        let entry = Entry { ts, principal, session: Default::default(), request: Default::default(), tx, participants };
        let order = self.records.last().next();
        let prefix = Prefix::Plain;
        let first_part = self.records.parts_next();
        let head_digest = prefix.head(self.hash, order, &entry);
        let digest =
            self.put_parts(participants, principal, IdShare::ALL, prefix, head_digest).expect("the table has room");
        let tx = self.records.hashed(tx);
        self.counters.records_dropped += self.records.put_row(ts, tx, first_part, participants.len());
        if !data.is_empty() {
            self.counters.records_dropped += self.records.attach(principal, data);
        }
        self.hash = prefix.data(digest, data);
        self.hashes[hash_slot(order)] = self.hash;
        self.counters.numbered += 1;
    }

    /// Step 4 for an entry whose transaction id has the number `order` already.
    #[inline(always)]
    fn repeat(&mut self, order: OrderNo, entry: &Entry<'_>, data: &[u8]) -> DetailedOutcome {
        let Some(record) = self.records.record(order) else {
            // Only the id is remembered, and an answer needs the record.
            return DetailedOutcome::Refused(Refusal::WindowExceeded.into());
        };
        // R-SENDER: another principal is refused whatever it sends, or it could test its guesses of the data.
        if self.is_foreign(record, entry) || !record.matches(entry.tx, entry.participants, data) {
            return DetailedOutcome::Refused(Refusal::TxDiffers.into());
        }
        self.counters.txs_repeated += 1;
        DetailedOutcome::Repeated(order)
    }

    /// Gives the next record its parts, and adds them to `digest` with the hash function `prefix`. Returns `None` if
    /// new participants lack room.
    #[inline(never)]
    fn put_parts(
        &mut self,
        participants: Participants<'_>,
        principal: Principal,
        share: IdShare,
        prefix: Prefix,
        mut digest: u64,
    ) -> Option<u64> {
        let found = self.participants.find_all(participants);
        let order = self.records.last().next();
        if found.new > 0 && !self.claim_ids(principal, share, found.new) {
            return None;
        }
        for (id, index) in participants.iter().zip(0..u8::MAX) {
            let part = self.participants.advance(&found, index, id, order);
            digest = prefix.part(digest, id, part.seq);
            self.records.put_part(part);
        }
        if found.new > 0 {
            self.participants.own_new(participants, self.quota.owner(principal));
            // Once the participants outgrow their small table, this moves them all into the full-size one.
            let have_rows_moved = self.participants.spread();
            if have_rows_moved {
                // A snapshot in progress reads rows by index, so it must be aborted. Raising `snapshots` does that,
                // because only the snapshot with the current number is valid.
                self.snapshots += 1;
            }
        }
        Some(digest)
    }

    /// Like `put_parts`, for exactly `N` participants. Returns the new digest, or `None` without any change if this
    /// fast path does not apply, as when a participant has no sequence yet.
    #[inline(always)]
    fn put_known_parts<const N: usize>(
        &mut self,
        participants: Participants<'_>,
        order: OrderNo,
        prefix: Prefix,
        digest: u64,
    ) -> Option<u64> {
        let ids: &[_; N] = participants.bytes().as_chunks().0.first_chunk()?;
        self.records.put_parts(
            #[inline(always)]
            |parts| {
                self.participants.advance_known(ids.map(|id| NodeId::new(u32::from_le_bytes(id))), order, parts)?;
                // `fold` would not be inlined into the vector code.
                let mut digest = digest;
                for part in parts {
                    digest = prefix.part(digest, part.id, part.seq);
                }
                Some(digest)
            },
        )
    }

    /// Counts `new` participant ids for a principal, unless they exceed the table or its share.
    #[cold]
    fn claim_ids(&mut self, principal: Principal, share: IdShare, new: u8) -> bool {
        let free = self.participants.available();
        if usize::from(new) > free {
            return false;
        }
        self.quota.take(principal, share, new, free)
    }
}

impl Limits {
    /// Bytes a ledger of these limits takes, all of them at construction.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        records::bytes(self.retain_entries, self.retain_parts, Spare::Eighth)
            + sessions::bytes(self.sessions)
            + participants::bytes(self.participants)
            + quota::BYTES
    }
}

pub(super) const fn hash_slot(order: OrderNo) -> usize {
    (order.get() & HASHES_MASK) as usize
}

#[cfg(test)]
mod tests {
    use ordain_types::{Mutation, RemovedRule};

    use super::*;
    use crate::Outcome;

    /// Few transactions and a short retention, so that many entries repeat a transaction or differ from it.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn scalar_and_vector_code_give_the_same_order() {
        let limits = Limits { retain_entries: 200, retain_parts: 500, ..Limits::laptop() };
        let mut best = Ledger::new(limits);
        let mut scalar = Ledger { avx2: None, ..Ledger::new(limits) };
        let mut random = fastrand::Rng::with_seed(3);
        for number in 1..=50_000 {
            let tx = random.u32(..600);
            let ids = [0, 1, 2, 3, 4].map(|index| (index * 10 + tx % 10_u32).to_le_bytes());
            let entry = Entry {
                ts: Timestamp::new(number),
                principal: Principal::new(1),
                session: SessionId { created: Timestamp::new(1), nonce: random.u64(..3) },
                request: RequestNo::new(number),
                tx: TxId::new(u128::from(tx).to_le_bytes()),
                participants: Participants::held(&ids[..random.usize(1..=ids.len())]),
            };
            assert_eq!((best.deliver_entry(&entry), best.hash()), (scalar.deliver_entry(&entry), scalar.hash()));
        }
        assert!(best.counters().txs_repeated > 1_000 && best.counters().records_dropped > 1_000);
    }

    /// S27's mutation: without deduplication, a duplicate of a request gets a number of its own.
    #[test]
    fn s27_mutation_numbers_a_duplicate_again() {
        let ids = [[1, 0, 0, 0]];
        let entry = |ts| Entry {
            ts: Timestamp::new(ts),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(7),
            tx: TxId::new([7; 16]),
            participants: Participants::held(&ids),
        };
        let without_rule = Mutation::new(RemovedRule::LedgerKeepsDuplicates);
        for (mutation, second) in
            [(Mutation::NONE, Outcome::Repeated(OrderNo::new(1))), (without_rule, Outcome::Numbered(OrderNo::new(2)))]
        {
            let mut ledger = Ledger::new(Limits::laptop()).with_mutation(mutation);
            assert_eq!(ledger.deliver_entry(&entry(10)), Outcome::Numbered(OrderNo::new(1)));
            assert_eq!(ledger.deliver_entry(&entry(11)), second);
        }
    }
}
