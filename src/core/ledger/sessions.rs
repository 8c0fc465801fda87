//! The session table remembers the outcome of each request number, so that a retry gets the original answer (R-DEDUP).
//!
//! **Why a window of slots.** A client has at most [`WINDOW`] requests in flight per session, so 64 slots, indexed by
//! request number modulo 64, cover every possible retry. A slot is one word. It holds zero (not answered yet), an order
//! number, or, with a top byte that is not zero, a refusal code (8 bits) and a 56-bit fingerprint of the body. The
//! fingerprint makes the refusal final for that body.
//! **Invariants**: the slots cover (highest - 64, highest]. An evicted session cannot be created again: it was unused
//! for its time to live, plus the second by which its creation may have been ahead of ledger time.
//! **Limits**: `sessions` in total, `sessions_per_key` per principal. A principal at its limit may lose its own least
//! recently used session, on the same condition as in a full table. Otherwise a client that opens new sessions for
//! every run would lock itself out for ever.
//! **Snapshots** see every session as it was at one position of the order, by copy-on-write: a row is copied before its
//! first change. That costs a delivery one comparison, and occasionally a copy of half a kilobyte. **Not here**: the
//! contents of answers (`records`), how a snapshot is sent (`snapshot`).

mod tombstones;

use alloc::vec;
use alloc::vec::Vec;

use ordain_types::{
    Cause, Mutation, OrderNo, Principal, Refusal, RequestNo, SessionId, Span, Timestamp, WINDOW, mutate, prefetch,
};
use ordain_wire::snapshot::{HALF, SessionRow, Slots};

use self::tombstones::Tombstones;
use super::hash::TableHasher;
use super::index::{self, Index};
use super::limits::{CREATED_AHEAD_MAX, Limits};
use super::lru::{Link, List};
use super::state::verdict::Why;

/// The size in bytes of the tables for this many sessions.
pub(super) const fn bytes(sessions: usize) -> usize {
    // Each session has its state and a snapshot's copy, a version, two links, and room for a principal of its own. The
    // three `u32` are its places in `free`, `keys_free` and `sorted`.
    let row = 2 * size_of::<Kept>() + size_of::<u64>() + 2 * size_of::<Link>() + size_of::<KeyRow>();
    sessions * (row + 3 * size_of::<u32>()) + 2 * index::bytes(sessions) + Tombstones::bytes(sessions)
}

const WINDOW_U64: u64 = WINDOW as u64;
/// No order number has one of these bits, and every code of a refusal has.
const REFUSED: u64 = 0xff << BODY_BITS;
const BODY_BITS: u32 = 56;

/// The code in a slot for `quota_too_small`, plus the index of the participant.
const QUOTA_TOO_SMALL: u8 = 64;
/// The same for a plain refusal, plus its code on the wire.
const PLAIN: u8 = 128;
/// The code of [`RequestOutcome::Foreign`], whose slot holds an order number instead of a body.
const FOREIGN: u8 = 185;
const FORBIDDEN: u8 = 186;
const ROLES_FULL: u8 = 187;
const OTHER_ROLE: u8 = 188;
/// `no_role` for the first participant. For any other the code is its index, which cannot be 0.
const FIRST_HAS_NO_ROLE: u8 = 189;
const ORDER_QUOTA_TOO_SMALL: u8 = 190;
const ORDER_BACKLOGGED: u8 = 191;
/// The same for `backlogged`, plus the index of the participant.
const BACKLOGGED: u8 = 192;

/// Decodes the refusal in a slot; `None` if its code is unknown.
fn why_of(slot: u64) -> Option<Why> {
    let code = u8::try_from(slot >> BODY_BITS).ok()?;
    match code {
        0 => None,
        1..QUOTA_TOO_SMALL => Some(Cause::NoRole(code).into()),
        QUOTA_TOO_SMALL..PLAIN => Some(Cause::QuotaTooSmall(code - QUOTA_TOO_SMALL).into()),
        PLAIN..FOREIGN => Refusal::from_code(code - PLAIN).map(Why::Plain),
        FOREIGN => Some(Refusal::TxDiffers.into()),
        FORBIDDEN => Some(Cause::Forbidden.into()),
        ROLES_FULL => Some(Cause::RolesFull.into()),
        OTHER_ROLE => Some(Cause::OtherRole.into()),
        FIRST_HAS_NO_ROLE => Some(Cause::NoRole(0).into()),
        ORDER_QUOTA_TOO_SMALL => Some(Cause::OrderQuotaTooSmall.into()),
        ORDER_BACKLOGGED => Some(Cause::OrderBacklogged.into()),
        BACKLOGGED.. => Some(Cause::Backlogged(code - BACKLOGGED).into()),
    }
}

fn code_of(why: Why) -> u8 {
    match why {
        Why::Cause(Cause::QuotaTooSmall(index)) => QUOTA_TOO_SMALL + index,
        Why::Cause(Cause::OrderQuotaTooSmall) => ORDER_QUOTA_TOO_SMALL,
        Why::Cause(Cause::OrderBacklogged) => ORDER_BACKLOGGED,
        Why::Cause(Cause::Backlogged(index)) => BACKLOGGED + index,
        Why::Cause(Cause::Forbidden) => FORBIDDEN,
        Why::Cause(Cause::RolesFull) => ROLES_FULL,
        Why::Cause(Cause::OtherRole) => OTHER_ROLE,
        Why::Cause(Cause::NoRole(0)) => FIRST_HAS_NO_ROLE,
        Why::Cause(Cause::NoRole(index)) => index,
        _ => PLAIN + why.refusal().code(),
    }
}

/// What a session remembers of a request number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    /// Not answered yet.
    Open,
    /// Its answer is this record.
    Answered(OrderNo),
    /// It was refused, with this body.
    Refused(Why, u64),
    /// It was refused because its id is that of this record, which another principal has sent (R-SENDER).
    Foreign(OrderNo),
    /// It is below the window.
    TooOld,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    id: SessionId,
    last_used: Timestamp,
    highest: RequestNo,
    principal: Principal,
    /// The position of the last delivery that used it. Breaks ties in `last_used`.
    touched: u64,
    /// The row of its principal in `keys`.
    key: u32,
    used: bool,
}

/// A session's complete state.
type Kept = (Row, [u64; WINDOW]);

/// The sessions of one principal.
#[derive(Clone, Copy, Debug)]
struct KeyRow {
    principal: Principal,
    sessions: u32,
    by_use: List,
}

impl Row {
    const FREE: Self = Self {
        id: SessionId { created: Timestamp::new(0), nonce: 0 },
        last_used: Timestamp::new(0),
        highest: RequestNo::new(0),
        principal: Principal::new(0),
        touched: 0,
        key: 0,
        used: false,
    };
}

/// All sessions. A row's `last_used` is the time of the last delivery that touched it, and so follows delivery order.
#[derive(Debug)]
pub(super) struct Sessions {
    rows: Vec<Row>,
    windows: Vec<[u64; WINDOW]>,
    free: Vec<u32>,
    index: Index,
    by_use: List,
    links: Vec<Link>,
    /// The principals that have sessions, each with a list of its sessions.
    keys: Vec<KeyRow>,
    keys_free: Vec<u32>,
    keys_index: Index,
    key_links: Vec<Link>,
    hasher: TableHasher,
    /// The session limits: in total and per principal.
    len_max: usize,
    per_key: usize,
    ttl: Span,
    /// A session created before this time is too old, whatever the time to live.
    oldest: Timestamp,
    evicted: u64,
    tombstones: Tombstones,
    pub(super) mutation: Mutation,
    /// The number of the snapshot in progress, or zero. `kept` holds the original of each row whose version equals it.
    keeping: u64,
    kept: Vec<Kept>,
    versions: Vec<u64>,
    /// Scratch space for sorting.
    sorted: Vec<u32>,
}

impl Sessions {
    /// An empty table with room for `limits.sessions`, and for a snapshot's copy of each.
    pub(super) fn new(limits: &Limits, hasher: TableHasher) -> Self {
        let rows = limits.sessions;
        let free = || (0..u32::try_from(rows).expect("limits are checked to fit 32 bits")).rev().collect::<Vec<_>>();
        Self {
            rows: vec![Row::FREE; rows],
            windows: vec![[0; WINDOW]; rows],
            free: free(),
            index: Index::new(rows),
            by_use: List::EMPTY,
            links: vec![Link::FREE; rows],
            keys: vec![KeyRow { principal: Principal::new(0), sessions: 0, by_use: List::EMPTY }; rows],
            keys_free: free(),
            keys_index: Index::new(rows),
            key_links: vec![Link::FREE; rows],
            hasher,
            len_max: rows,
            per_key: limits.sessions_per_key,
            ttl: limits.session_ttl,
            oldest: Timestamp::new(0),
            evicted: 0,
            tombstones: Tombstones::new(rows),
            mutation: Mutation::NONE,
            keeping: 0,
            kept: vec![(Row::FREE, [0; WINDOW]); rows],
            versions: vec![0; rows],
            sorted: Vec::with_capacity(rows),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.index.len()
    }

    pub(super) const fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Sets the limits from `now` on. Excess sessions stay until they have been unused for long enough.
    pub(super) fn limit(&mut self, limits: &Limits, now: Timestamp) {
        // A session may be forgotten once it is older than the time to live, since a late duplicate of its requests can
        // then no longer create it anew. A longer time to live must not allow that again, so the bound is kept.
        let earliest_allowed = now.get().checked_sub(self.ttl.get()).map_or(0, |last_expired| last_expired + 1);
        self.oldest = self.oldest.max(Timestamp::new(earliest_allowed));
        self.len_max = limits.sessions;
        self.per_key = limits.sessions_per_key;
        self.ttl = limits.session_ttl;
    }

    /// The earliest creation time that a new session may have.
    pub(super) const fn oldest(&self) -> Timestamp {
        self.oldest
    }

    /// Restores `oldest` from a snapshot.
    pub(super) const fn restore_oldest(&mut self, oldest: Timestamp) {
        self.oldest = oldest;
    }

    /// Finds or creates the session for delivery `position` at time `now`, and marks it as most recently used.
    #[inline(always)]
    pub(super) fn enter(
        &mut self,
        principal: Principal,
        id: SessionId,
        now: Timestamp,
        position: u64,
    ) -> Result<u32, Refusal> {
        // Requests of one session mostly follow each other. The one used last of all is also its principal's last.
        // During a snapshot, the row may have to be copied first.
        let newest = self.by_use.newest();
        if self.keeping == 0
            && let Some(row) = self.rows.get_mut(newest as usize)
            && row.id == id
            && row.principal == principal
        {
            row.last_used = now;
            row.touched = position;
            return Ok(newest);
        }
        self.find_or_create(principal, id, now, position)
    }

    /// Notes a later use of the session that was entered last.
    #[inline(always)]
    pub(super) fn touch(&mut self, row: u32, now: Timestamp, position: u64) {
        let row = &mut self.rows[row as usize];
        row.last_used = now;
        row.touched = position;
    }

    /// The slow path of `enter`. Returns the session's row.
    #[inline(never)]
    fn find_or_create(
        &mut self,
        principal: Principal,
        id: SessionId,
        now: Timestamp,
        position: u64,
    ) -> Result<u32, Refusal> {
        match self.find(principal, id) {
            Some(Err(refusal)) => Err(refusal),
            Some(Ok(row)) => {
                let index = row as usize;
                self.copy_for_snapshot(row);
                self.rows[index].last_used = now;
                self.rows[index].touched = position;
                self.by_use.touch(&mut self.links, row);
                self.keys[self.rows[index].key as usize].by_use.touch(&mut self.key_links, row);
                Ok(row)
            }
            None => self.create(principal, id, now, position),
        }
    }

    /// The session, if there is one: `session_unknown` if it is another principal's. Changes nothing.
    #[inline(always)]
    pub(super) fn find(&self, principal: Principal, id: SessionId) -> Option<Result<u32, Refusal>> {
        let row = self.index.find(self.hasher.session(id), |row| self.rows[row as usize].id == id)?;
        Some(if self.rows[row as usize].principal == principal { Ok(row) } else { Err(Refusal::SessionUnknown) })
    }

    /// Starts copy-on-write for the snapshot `number`, which must be new. The current rows stay readable until another
    /// snapshot begins. Zero stops it.
    pub(super) const fn keep_for(&mut self, number: u64) {
        self.keeping = number;
    }

    /// Rows of the table, used or not.
    pub(super) const fn rows(&self) -> usize {
        self.rows.len()
    }

    /// A row as it was when the snapshot began, if there was a session in it: the session and both halves of its
    /// window.
    pub(super) fn row(&self, index: usize) -> Option<(SessionRow, Slots)> {
        // `keeping` is the number of the snapshot in progress, or 0. A row that has changed since has a copy in `kept`.
        let is_kept = self.versions[index] == self.keeping && self.keeping != 0;
        let (row, window) = if is_kept { self.kept[index] } else { (self.rows[index], self.windows[index]) };
        let (halves, _) = window.as_chunks::<HALF>();
        let Row { id, last_used, highest, principal, touched, used, .. } = row;
        let saved = SessionRow { id, principal, last_used, touched, highest, slots: halves[0] };
        used.then_some((saved, halves[1]))
    }

    /// Restores a session from a snapshot. Returns `None` if it already exists, is invalid, or the table is full.
    pub(super) fn restore(&mut self, saved: &SessionRow) -> Option<u32> {
        let SessionRow { id, principal, last_used, touched, highest, slots } = *saved;
        if self.find(principal, id).is_some() {
            return None;
        }
        if !slots.iter().all(is_valid_slot) {
            return None;
        }
        let row = self.free.pop()?;
        let key = self.find_key(principal).unwrap_or_else(|| self.add_key(principal));
        let index = row as usize;
        self.rows[index] = Row { id, last_used, highest, principal, touched, key, used: true };
        self.windows[index] = [0; WINDOW];
        // The snapshot's next row brings the second half of the window, for `restore_slots`.
        self.windows[index][..HALF].copy_from_slice(&slots);
        self.index.insert(self.hasher.session(id), row);
        Some(row)
    }

    /// Restores the second half of a just restored session's window. Returns false if the slots are invalid.
    pub(super) fn restore_slots(&mut self, row: u32, slots: &Slots) -> bool {
        self.windows[row as usize][HALF..].copy_from_slice(slots);
        slots.iter().all(is_valid_slot)
    }

    /// Rebuilds the least-recently-used lists after all sessions are restored. Returns false if their order of use is
    /// inconsistent.
    pub(super) fn settle(&mut self, evicted: u64) -> bool {
        self.evicted = evicted;
        self.sorted.clear();
        self.sorted.extend((0_u32..).zip(&self.rows).filter(|(_, row)| row.used).map(|(index, _)| index));
        let rows = &self.rows;
        self.sorted.sort_unstable_by_key(|row| rows[*row as usize].touched);
        let is_in_order = |pair: &[u32]| {
            let earlier = &rows[pair[0] as usize];
            let later = &rows[pair[1] as usize];
            earlier.touched < later.touched && earlier.last_used <= later.last_used
        };
        if !self.sorted.windows(2).all(is_in_order) {
            return false;
        }
        for index in 0..self.sorted.len() {
            self.list(self.sorted[index]);
        }
        true
    }

    /// Forgets all sessions.
    pub(super) fn clear(&mut self) {
        let rows = u32::try_from(self.rows.len()).expect("limits are checked to fit 32 bits");
        for free in [&mut self.free, &mut self.keys_free] {
            free.clear();
            free.extend((0..rows).rev());
        }
        self.rows.fill(Row::FREE);
        self.index.clear();
        self.keys_index.clear();
        self.by_use = List::EMPTY;
        self.keys.fill(KeyRow { principal: Principal::new(0), sessions: 0, by_use: List::EMPTY });
        self.tombstones.clear();
        self.evicted = 0;
        self.keeping = 0;
        self.oldest = Timestamp::new(0);
    }

    /// Prefetches the session's probable row, and the request's slot in it.
    #[inline]
    pub(super) fn warm(&self, id: SessionId, request: RequestNo) {
        if let Some(row) = self.index.warm(self.hasher.session(id)) {
            prefetch(&self.rows[row as usize].highest);
            prefetch(&self.windows[row as usize][slot_of(request)]);
        }
    }

    /// Whether a session created then is too old at `now` to enter the table, now or ever.
    pub(super) fn too_old(&self, created: Timestamp, now: Timestamp) -> bool {
        created <= now && (now.since(created) >= self.ttl || created < self.oldest)
    }

    /// Whether its client has ended this session: it can not be created again.
    pub(super) fn has_ended(&self, id: SessionId) -> bool {
        mutate!(LedgerForgetsEnds in self.mutation => return false);
        self.tombstones.has(self.hasher, id)
    }

    /// Ends a session by an entry with time `now`: frees its row, and leaves a tombstone so that duplicates of its
    /// requests cannot create it again. Does nothing if the session does not exist or the ring of tombstones is full.
    pub(super) fn end(&mut self, principal: Principal, id: SessionId, now: Timestamp) {
        let Some(Ok(row)) = self.find(principal, id) else { return };
        self.expire_tombstones(now);
        // Without a tombstone the session has to stay, or a late duplicate would get a second number.
        let has_tombstone = self.tombstones.push(self.hasher, id, self.len_max);
        if has_tombstone {
            self.remove(row);
        }
    }

    /// Drops the tombstones of sessions that are too old to be created. This changes no outcome.
    pub(super) fn expire_tombstones(&mut self, now: Timestamp) {
        let ttl = self.ttl;
        let oldest = self.oldest;
        let is_too_old = |id: SessionId| now.since(id.created) >= ttl || id.created < oldest;
        self.tombstones.forget(self.hasher, |id| id.created <= now && is_too_old(id));
    }

    /// The tombstones, by position, for a snapshot.
    pub(super) const fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Restores a tombstone from a snapshot. Returns false if the ring is full or it is a duplicate.
    pub(super) fn restore_tombstone(&mut self, id: SessionId) -> bool {
        !self.has_ended(id) && self.tombstones.push(self.hasher, id, self.rows.len())
    }

    /// Whether this session could be created at `now` without an eviction, after `others` more sessions.
    pub(super) fn has_room(&self, principal: Principal, id: SessionId, now: Timestamp, others: usize) -> bool {
        let of_principal = self.find_key(principal).map_or(0, |key| self.keys[key as usize].sessions as usize);
        let is_timely = !self.too_old(id.created, now) && id.created.since(now) <= CREATED_AHEAD_MAX;
        is_timely && !self.has_ended(id) && of_principal + others < self.per_key && self.len() + others < self.len_max
    }

    /// Whether a request number is above all that the session has seen.
    #[inline]
    pub(super) fn is_new(&self, row: u32, request: RequestNo) -> bool {
        request > self.rows[row as usize].highest
    }

    pub(super) fn highest(&self, row: u32) -> RequestNo {
        self.rows[row as usize].highest
    }

    /// What is remembered of a request number.
    #[inline]
    pub(super) fn recall(&self, row: u32, request: RequestNo) -> RequestOutcome {
        let highest = self.rows[row as usize].highest;
        if request > highest {
            return RequestOutcome::Open;
        }
        if highest.get() - request.get() >= WINDOW_U64 {
            return RequestOutcome::TooOld;
        }
        let slot = self.windows[row as usize][slot_of(request)];
        if slot == 0 {
            RequestOutcome::Open
        } else if slot & REFUSED == 0 {
            RequestOutcome::Answered(OrderNo::new(slot))
        } else if slot >> BODY_BITS == u64::from(FOREIGN) {
            RequestOutcome::Foreign(OrderNo::new(slot & !REFUSED))
        } else {
            let why = why_of(slot).expect("only codes of refusals are put there");
            RequestOutcome::Refused(why, slot & !REFUSED)
        }
    }

    /// Remembers how a request was answered. The caller has seen that it is within the window or above it.
    #[inline(always)]
    pub(super) fn remember(&mut self, row: u32, request: RequestNo, remembered: RequestOutcome) {
        let slot = match remembered {
            RequestOutcome::Answered(order) => order.get(),
            RequestOutcome::Refused(why, body) => (u64::from(code_of(why)) << BODY_BITS) | body,
            RequestOutcome::Foreign(order) => (u64::from(FOREIGN) << BODY_BITS) | order.get(),
            RequestOutcome::Open | RequestOutcome::TooOld => return,
        };
        let index = row as usize;
        let highest = self.rows[index].highest;
        debug_assert!(highest.get().saturating_sub(request.get()) < WINDOW_U64, "the slot belongs to a later request");
        let window = &mut self.windows[index];
        if request > highest {
            if request.get() != highest.get() + 1 {
                clear_skipped(window, highest, request);
            }
            self.rows[index].highest = request;
        }
        window[slot_of(request)] = slot;
    }

    /// Remembers that new requests have got the numbers after `order`, one each.
    #[inline(always)]
    pub(super) fn remember_run(&mut self, row: u32, requests: core::ops::Range<RequestNo>, order: OrderNo) {
        let highest = &mut self.rows[row as usize].highest;
        let window = &mut self.windows[row as usize];
        debug_assert!(requests.start > *highest, "a run begins with a new request");
        if requests.start.get() - 1 != highest.get() {
            clear_skipped(window, *highest, requests.start);
        }
        *highest = RequestNo::new(requests.end.get() - 1);
        let mut order = order.get();
        for request in requests.start.get()..requests.end.get() {
            order += 1;
            window[slot_of(RequestNo::new(request))] = order;
        }
    }

    /// Adds a session, and returns its row. At a limit, it first evicts sessions that are no longer in use.
    #[cold]
    fn create(&mut self, principal: Principal, id: SessionId, now: Timestamp, position: u64) -> Result<u32, Refusal> {
        if self.too_old(id.created, now) || id.created.since(now) > CREATED_AHEAD_MAX || self.has_ended(id) {
            return Err(Refusal::SessionUnknown);
        }
        // This loops more than once only after the limit was lowered.
        while let Some(victim) = self.eviction_victim(principal) {
            if self.is_in_use(victim, now) {
                return Err(Refusal::SessionsFull);
            }
            self.evict(victim);
        }
        // Look the principal up again: the evicted session may have been its only one.
        let key = self.find_key(principal).unwrap_or_else(|| self.add_key(principal));
        let row = self.free.pop().expect("below the limit, so a row is free");
        let index = row as usize;
        self.copy_for_snapshot(row);
        self.rows[index] =
            Row { id, last_used: now, highest: RequestNo::new(0), principal, touched: position, key, used: true };
        self.windows[index] = [0; WINDOW];
        self.index.insert(self.hasher.session(id), row);
        self.list(row);
        Ok(row)
    }

    /// Whether a session was used too recently to be evicted.
    fn is_in_use(&self, row: u32, now: Timestamp) -> bool {
        now.since(self.rows[row as usize].last_used).get() < self.ttl.get() + CREATED_AHEAD_MAX.get()
    }

    /// How many sessions are in use: in all, and of the principal that has the most. Visits only those.
    pub(super) fn in_use(&self, now: Timestamp) -> (usize, usize) {
        let used = |list: List, links| list.newest_first(links).take_while(move |row| self.is_in_use(*row, now));
        let mut total = 0;
        let mut largest = 0;
        for row in used(self.by_use, &self.links) {
            total += 1;
            // Each principal's sessions are counted once, at its newest.
            let of_principal = self.keys[self.rows[row as usize].key as usize].by_use;
            if of_principal.newest() == row {
                largest = largest.max(used(of_principal, &self.key_links).count());
            }
        }
        (total, largest)
    }

    /// The session that must be evicted before this principal can create another, if any.
    fn eviction_victim(&self, principal: Principal) -> Option<u32> {
        let owner = self.find_key(principal).map(|key| &self.keys[key as usize]);
        match owner.filter(|owner| owner.sessions as usize >= self.per_key) {
            Some(owner) => Some(owner.by_use.oldest()),
            None => (self.len() >= self.len_max).then(|| self.by_use.oldest()),
        }
    }

    /// Adds a session to the global list and to its principal's list, as the most recently used.
    fn list(&mut self, row: u32) {
        self.by_use.push(&mut self.links, row);
        let owner = &mut self.keys[self.rows[row as usize].key as usize];
        owner.by_use.push(&mut self.key_links, row);
        owner.sessions += 1;
    }

    /// Copies a row before it changes, if a snapshot may need the original.
    #[inline]
    fn copy_for_snapshot(&mut self, row: u32) {
        let index = row as usize;
        if self.keeping != 0 && self.versions[index] != self.keeping {
            self.versions[index] = self.keeping;
            self.kept[index] = (self.rows[index], self.windows[index]);
        }
    }

    fn evict(&mut self, row: u32) {
        self.remove(row);
        self.evicted += 1;
    }

    fn remove(&mut self, row: u32) {
        self.copy_for_snapshot(row);
        self.rows[row as usize].used = false;
        let Row { id, key, .. } = self.rows[row as usize];
        self.index.remove(self.hasher.session(id), row);
        self.by_use.unlink(&mut self.links, row);
        let owner = &mut self.keys[key as usize];
        owner.by_use.unlink(&mut self.key_links, row);
        owner.sessions -= 1;
        if owner.sessions == 0 {
            self.keys_index.remove(self.hasher.word(owner.principal.get()), key);
            self.keys_free.push(key);
        }
        self.free.push(row);
    }

    fn find_key(&self, principal: Principal) -> Option<u32> {
        let hash = self.hasher.word(principal.get());
        self.keys_index.find(hash, |key| self.keys[key as usize].principal == principal)
    }

    fn add_key(&mut self, principal: Principal) -> u32 {
        let key = self.keys_free.pop().expect("no more principals than sessions");
        self.keys[key as usize] = KeyRow { principal, sessions: 0, by_use: List::EMPTY };
        self.keys_index.insert(self.hasher.word(principal.get()), key);
        key
    }
}

/// Empties the slots of the numbers between `highest` and `request`.
#[cold]
fn clear_skipped(window: &mut [u64; WINDOW], highest: RequestNo, request: RequestNo) {
    for skipped in (highest.get() + 1..request.get()).take(WINDOW) {
        window[slot_of(RequestNo::new(skipped))] = 0;
    }
}

/// Whether a slot holds a valid value.
fn is_valid_slot(slot: &u64) -> bool {
    slot & REFUSED == 0 || why_of(*slot).is_some()
}

const fn slot_of(request: RequestNo) -> usize {
    (request.get() % WINDOW_U64) as usize
}
