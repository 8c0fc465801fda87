//! R-RUN in the ledger: the head of a run passes the checks of content, session and window for its whole tail.
//!
//! **Why that is right.** If a request is its session's newest and has got a number, the next passes those checks too.
//! After any other verdict the run is split.
//! **Invariant**: the ledger, with its hash, does not depend on where a run is split.
//!
//! **Where a run is split** (R-RUN). At admission: where credit, rights or the frame end, and at a request that is
//! known or in flight. At delivery: at a promise, at another stream's entry, after an entry that gets no new
//! number, and around a service's message, which decisions may follow. In a state transfer: wherever its source has
//! stopped. Past a cut: into single entries, which are stamped again. Nothing waits for a run to fill.

use ordain_types::{DATA_MAX, LONG_DATA_MAX, OrderNo, Principal, RequestNo, SessionId};
use ordain_wire::data::votes;
use ordain_wire::frame::{Entries, EntryView as Entry, IdShare, Tail};
use ordain_wire::snapshot::CELL;

use super::Ledger;
use crate::data::ring::cells_of;
use crate::hash::Format;
#[cfg(target_arch = "x86_64")]
use crate::simd::Avx2;
use crate::state::verdict::DetailedOutcome;
use crate::tx_index::{Scalar, Search};

/// How many entries ahead a line of the index is prefetched.
const AHEAD: u64 = 8;
/// With this much data in each, an Ethernet frame has at most twice [`AHEAD`] entries.
const MUCH_DATA: usize = 64;

impl Ledger {
    /// Delivers a transaction, and entries of its tail. Returns the verdict of the last; all before it got new numbers.
    ///
    /// # Panics
    /// If `head` is older than the last entry, or has more data than a transaction can have.
    #[inline(always)]
    pub fn deliver_run<'a>(
        &mut self,
        head: &Entry<'a>,
        data: &'a [u8],
        mut tail: Option<&mut Tail<'a>>,
        format: Format,
    ) -> DetailedOutcome {
        assert!(head.ts >= self.time, "delivered {} after {}", head.ts, self.time);
        let is_allowed = data.len() <= DATA_MAX || (data.len() <= LONG_DATA_MAX && self.has_long_data());
        assert!(is_allowed, "{} bytes of data", data.len());
        if !data.is_empty() && self.may_grow_for_data() {
            self.grow_for_data(data.len());
            // The next entry may need the ring to grow too, so the run is split here.
            tail = None;
        }
        let may_be_message = votes::has_magic(data);
        if may_be_message {
            tail = None;
        }
        self.note_delivery(head);
        let frame_has_quota = format.share != IdShare::ALL;
        if self.quota.is_in_force() != frame_has_quota {
            self.switch_quota(format.share);
        }
        let verdict = self.evaluate_best(head, data, tail, format);
        if let DetailedOutcome::Refused(why) = verdict {
            core::hint::cold_path();
            self.counters.refused[usize::from(why.refusal().code()) - 1] += 1;
        }
        if may_be_message && matches!(verdict, DetailedOutcome::Numbered(_)) {
            self.on_message(head, data);
        }
        verdict
    }

    /// Puts data in force if it is not yet, and enlarges the ring if `len` more bytes need that.
    #[cold]
    pub(crate) fn grow_for_data(&mut self, len: usize) {
        if self.data_limits().is_none() {
            self.apply_offers();
        }
        if let Some(limits) = self.room_for_data(len) {
            self.reserve_data(limits);
        }
    }

    #[inline(always)]
    pub(super) const fn note_delivery(&mut self, entry: &Entry<'_>) {
        self.time = entry.ts;
        self.counters.delivered = self.counters.delivered.wrapping_add(1);
    }

    /// Evaluates a run with the best code for this processor.
    #[inline(always)]
    fn evaluate_best<'a>(
        &mut self,
        head: &Entry<'a>,
        data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        format: Format,
    ) -> DetailedOutcome {
        #[cfg(target_arch = "x86_64")]
        if let Some(avx2) = self.avx2 {
            #[expect(unsafe_code, reason = "code for instructions that not every processor has")]
            // SAFETY: `avx2` proves that this processor has them.
            return unsafe {
                let evaluate = if tail.is_some() { Self::evaluate_avx2::<true> } else { Self::evaluate_avx2::<false> };
                evaluate(self, avx2, head, data, tail, format)
            };
        }
        self.evaluate_scalar(head, data, tail, format)
    }

    #[inline(never)]
    fn evaluate_scalar<'a>(
        &mut self,
        head: &Entry<'a>,
        data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        format: Format,
    ) -> DetailedOutcome {
        self.evaluate(Scalar, head, data, tail, format)
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2,bmi1,bmi2")]
    fn evaluate_avx2<'a, const HAS_TAIL: bool>(
        &mut self,
        search: Avx2,
        head: &Entry<'a>,
        data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        format: Format,
    ) -> DetailedOutcome {
        // Compiled twice: a run of one need not prepare for a loop, and only a frame with runs has tails.
        assert!(tail.is_some() == HAS_TAIL && (format.has_runs || !HAS_TAIL));
        self.evaluate(search, head, data, tail, format)
    }

    /// Numbers the newest request of the session in `row`, and its tail, until one gets no new number.
    #[inline(always)]
    pub(super) fn number_run<'a>(
        &mut self,
        search: impl Search,
        row: u32,
        mut entry: Entry<'a>,
        mut data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        format: Format,
    ) -> DetailedOutcome {
        let prefix = format.prefix(&entry);
        let Some(tail) = tail else {
            let verdict = self.number(search, &entry, format.share, prefix, data);
            return self.remember(row, &entry, data, verdict);
        };
        let first_request = entry.request;
        let last_before_run = self.records.last();
        let verdict = loop {
            let verdict = self.number(search, &entry, format.share, prefix, data);
            let DetailedOutcome::Numbered(_) = verdict else { break verdict };
            let rest = tail.clone();
            let Some(next) = tail.next() else { break verdict };
            if votes::has_magic(next.data) {
                core::hint::cold_path();
                *tail = rest;
                break verdict;
            }
            entry = next.behind(&entry, 1);
            data = next.data;
            self.note_delivery(&entry);
        };
        // All requests before the last one got consecutive numbers, so the session learns of them at once.
        self.sessions.remember_run(row, first_request..entry.request, last_before_run);
        self.sessions.touch(row, self.time, self.counters.delivered);
        self.remember(row, &entry, data, verdict)
    }

    /// Shortens a tail so that it cannot push its head out of retention before that is answered.
    #[inline]
    pub fn limit_to_retention(&self, head: &Entry<'_>, tail: &mut Tail<'_>) {
        // The data of so many transactions is retained even if each has the most. The head counts as one of them.
        let with_data = self.data_limits().map_or(usize::MAX, |it| it.retain_data / (cells_of(DATA_MAX) * CELL));
        tail.limit(self.limits.retain_entries.min(with_data).saturating_sub(1));
        // Each participant takes four bytes of the tail, so this bounds their number.
        tail.limit_bytes(4 * self.limits.retain_parts.saturating_sub(head.participants.len()));
    }

    /// Whether no request of a session from this number on was delivered.
    #[inline]
    #[must_use]
    pub fn is_new(&self, principal: Principal, session: SessionId, request: RequestNo) -> bool {
        self.sessions.find(principal, session).is_none_or(|row| row.is_ok_and(|row| self.sessions.is_new(row, request)))
    }

    /// Prefetches for the answers to the newest records, from `order` on.
    #[inline]
    pub fn warm_answers(&self, order: OrderNo) {
        self.records.warm_histories(order);
    }

    /// Prefetches the index for a frame that is delivered later, if it has much data. Such a frame has too few entries
    /// to hide the latency of the prefetches that `warm_frame` issues just before delivery.
    #[inline(never)]
    pub fn warm_later_frame(&self, frame: &[u8]) {
        let mut entries = Entries::of(frame);
        while let Some((head, data)) = entries.next_with_data()
            && data.len() >= MUCH_DATA
        {
            self.records.warm(head.tx);
            if entries.is_in_tail() {
                let mut tail = entries.tail();
                for entry in &mut tail {
                    self.records.warm(entry.tx);
                }
                entries.catch_up(&tail);
            }
        }
    }

    /// As [`Ledger::warm`], for the frame that is delivered next.
    #[inline(never)]
    pub fn warm_frame(&mut self, frame: &[u8]) {
        let mut entries = Entries::of(frame);
        let last_order = self.records.last().get();
        let mut entries_seen = 0_u64;
        while let Some(head) = entries.next() {
            self.warm(core::iter::once(head));
            entries_seen = entries_seen.wrapping_add(1);
            if !entries.is_in_tail() {
                continue;
            }
            let mut tail = entries.tail();
            for entry in &mut tail {
                entries_seen = entries_seen.wrapping_add(1);
                // The first few are needed at once. Each later one is prefetched `AHEAD` entries before its turn.
                if entries_seen <= AHEAD {
                    self.records.warm(entry.tx);
                } else {
                    self.records.warm_at(last_order.wrapping_add(entries_seen - AHEAD), entry.tx);
                }
                self.participants.warm(entry.participants);
            }
            entries.catch_up(&tail);
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{OrderNo, Participants, Span, Timestamp, TxId};
    use ordain_wire::frame::TailEntry;

    use super::*;
    use crate::Limits;

    /// Delivers runs with repeated ids and numbers, and too many participants, in pieces of at most `1 + most`.
    fn deliver(most: usize) -> (Ledger, Vec<DetailedOutcome>) {
        let sessions = 4;
        let session_ttl = Span::secs(10);
        let limits = Limits {
            retain_entries: 30,
            retain_parts: 64,
            sessions,
            sessions_per_key: 4,
            session_ttl,
            participants: 22,
        };
        let mut ledger = Ledger::new(limits);
        let mut verdicts = Vec::new();
        let mut random = fastrand::Rng::with_seed(1);
        for run in 1..100 {
            let mut bytes = [0; 4_000];
            let mut len = 0;
            for _ in 0..20 {
                let ids: Vec<_> =
                    (random.u32(0..20)..).take(random.u8(1..6).into()).flat_map(u32::to_le_bytes).collect();
                let data: Vec<_> = (0..if run % 3 == 0 { random.u8(1..100) } else { 0 }).collect();
                let tx = TxId::new([random.u8(..); 16]);
                let participants = Participants::new(&ids);
                len += TailEntry { tx, participants, data: &data }.write(&mut bytes[len..]).unwrap();
            }
            let ts = Timestamp::new(100 * run);
            let request = RequestNo::new(10 * run + random.u64(0..5));
            let session = SessionId { created: Timestamp::new(1), nonce: run % 2 };
            let tx = Default::default();
            let participants = Default::default();
            let first = Entry { ts, principal: Principal::new(3), session, request, tx, participants };
            let mut rest = Tail::new(&bytes[..len], 20);
            let mut done = 0;
            while let Some(head) = rest.next() {
                let mut tail = Tail::new(rest.rest(), most);
                let before = ledger.last_order().get();
                let format = Format { share: IdShare::ALL, has_runs: true };
                let last =
                    ledger.deliver_run(&head.behind(&first, done), head.data, (most > 0).then_some(&mut tail), format);
                let from = ledger.retained_from();
                let parts = (from.get()..).map_while(|at| ledger.record(OrderNo::new(at))).flat_map(|it| it.parts());
                assert!(ledger.sequences_from(from).unwrap().eq(parts.map(|part| (part.id, part.seq))));
                let more = most - tail.most();
                verdicts
                    .extend((before + 1..).take(more).map(OrderNo::new).map(DetailedOutcome::Numbered).chain([last]));
                rest = Tail::new(tail.rest(), 20);
                done = done + 1 + u8::try_from(more).unwrap();
            }
        }
        (ledger, verdicts)
    }

    #[test]
    fn a_ledger_does_not_depend_on_where_runs_are_split() {
        let [singles, pieces, whole] = [0, 2, 63].map(deliver).map(|(mut ledger, verdicts)| {
            let snapshot = ledger.begin_snapshot();
            let mut rows = Vec::new();
            let keep = |row: &_| {
                rows.push(*row);
                true
            };
            ledger.tell(&snapshot, 0, u64::MAX, keep).unwrap();
            (rows, verdicts)
        });
        assert!(singles == pieces && singles == whole);
    }

    /// Journals store it, and servers compare it during an upgrade.
    #[test]
    fn the_prefix_hash_of_runs_never_changes() {
        let (ledger, _) = deliver(63);
        assert_eq!((ledger.last_order().get(), ledger.hash()), (1_689, 15_220_753_537_079_804_225));
    }
}
